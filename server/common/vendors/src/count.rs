//! Parses counts: decimal integers. Only a cost may have a fraction.

use tollgate_model::MAX_AMOUNT;

use crate::Problem;

/// The largest valid count. The limiter supports no larger amount.
pub const COUNT_MAX: u64 = MAX_AMOUNT;

/// Parses an amount from 1 to [`COUNT_MAX`].
pub fn amount(text: &str) -> Result<u64, Problem> {
    match count(text)? {
        0 => Err(Problem::Zero),
        amount => Ok(amount),
    }
}

/// Parses a count from 0 to [`COUNT_MAX`].
pub fn count(text: &str) -> Result<u64, Problem> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text),
    };
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Problem::Malformed("a whole number"));
    }
    if negative {
        return Err(Problem::Negative);
    }
    // The text has only digits, so parsing can fail only by overflow.
    digits.parse().ok().filter(|count| *count <= COUNT_MAX).ok_or(Problem::Implausible)
}

/// Parses a cost. A fraction is rounded up, so half a credit counts as one.
pub fn cost(text: &str) -> Result<u64, Problem> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    // Read only 12 decimals, so that `count` does not reject a long fraction as too large.
    let has_fraction = count(fraction.get(..12).unwrap_or(fraction))? > 0;
    Ok((count(whole)? + u64::from(has_fraction)).min(COUNT_MAX))
}

/// Parses `used/limit`, and returns the remaining amount and the limit. Some vendors let `used` exceed the
/// limit, in which case the remaining amount is 0.
pub fn used_of_limit(text: &str) -> Result<(u64, u64), Problem> {
    let (used, limit) = text.split_once('/').ok_or(Problem::Malformed("used/limit, such as 10018/100000"))?;
    let used = count(used.trim())?;
    let limit = amount(limit.trim())?;
    Ok((limit.saturating_sub(used), limit))
}
