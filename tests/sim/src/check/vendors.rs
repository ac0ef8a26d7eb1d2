//! Checks S1 (no limit is exceeded) at the simulated vendor itself.
//!
//! Calls that arrive within their dispatch tolerance never exceed the vendor's limit, even if the definition
//! changes. Calls that a latency spike delays are outside the guarantee.
//!
//! `docs/reference/guarantees.md` defines S1.

use super::Verdict;
use crate::{fleet::Account, history::History};

const EARLIER_CALLS_SHOWN: usize = 30;

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    // Skip accounts that have other users, or whose vendor allows less than the defined limit.
    let Some((resource, Account::Private | Account::Bucket | Account::StatedHold)) = &history.account else {
        return;
    };
    verdict.count("S1 calls at vendors", history.vendor_calls.len() as u64);
    for (position, _) in history.vendor_calls.iter().enumerate().filter(|(_, call)| call.exceeds_limit) {
        let evidence = &history.vendor_calls[position.saturating_sub(EARLIER_CALLS_SHOWN)..=position];
        let message = format!("punctual calls exceed the limit of {resource}'s vendor");
        verdict.add_violation("S1", message, evidence.iter().map(|call| format!("{call:?}")).collect());
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{Nanos, PermitId};

    use super::{super::history_builder::*, *};
    use crate::{history::VendorCall, vendor::VendorResponse};

    #[test]
    fn exceeding_the_vendors_limit_is_a_violation_only_if_nobody_else_uses_the_account() {
        for (account, is_valid) in [(Account::Private, false), (Account::Shared, true)] {
            let mut run = HistoryBuilder::new(resource_with_slots(1));
            run.history.account = Some((resource_name(), account));
            for is_served in [true, false] {
                let response = VendorResponse {
                    is_served,
                    remaining: None,
                    retry_after: None,
                    is_for_operation: false,
                    rejects_key: false,
                };
                run.history.vendor_calls.push(VendorCall {
                    at: Nanos(1),
                    permit: PermitId(1),
                    response,
                    is_late: false,
                    exceeds_limit: !is_served,
                });
            }
            assert_eq!(run.run_checker(check).is_good(), is_valid);
        }
    }
}
