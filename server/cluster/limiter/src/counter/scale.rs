//! Integer arithmetic that the counters share: amounts times periods, and division that rounds up or down.

use crate::model::Nanos;

/// Converts `value` to a `u64`, saturating at `u64::MAX`.
pub(super) fn saturating_u64(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Multiplies `amount` by the period in ns. The result is below 2^95.
///
/// Buckets count in these scaled units to avoid division: a rate of 5 tokens per period becomes exactly 5
/// units per nanosecond.
pub(super) fn scaled(amount: u64, period: Nanos) -> u128 {
    u128::from(amount) * u128::from(period.as_nanos())
}

/// `value / divisor`, rounded down. Uses a 64-bit division if the value fits, which it nearly always does,
/// because that is several times as fast as a 128-bit division.
pub(super) fn div_floor(value: i128, divisor: u64) -> i128 {
    match u64::try_from(value) {
        Ok(value) => i128::from(value / divisor),
        Err(_) => value.div_euclid(i128::from(divisor)),
    }
}

/// `value · numerator / denominator`, rounded down. No intermediate product overflows unless the result does.
pub(super) fn rescale_down(value: u128, numerator: u64, denominator: u64) -> u128 {
    let numerator = u128::from(numerator);
    let denominator = u128::from(denominator);
    let whole = value / denominator;
    let rest = value % denominator;
    whole.saturating_mul(numerator).saturating_add(rest * numerator / denominator)
}

/// Like `rescale_down`, but rounds up.
pub(super) fn rescale_up(value: u128, numerator: u64, denominator: u64) -> u128 {
    let numerator = u128::from(numerator);
    let denominator = u128::from(denominator);
    let whole = value / denominator;
    let rest = value % denominator;
    whole.saturating_mul(numerator).saturating_add((rest * numerator).div_ceil(denominator))
}
