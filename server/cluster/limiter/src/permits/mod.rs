//! A permit after its grant: its renewal, its release, and the correction of its debits.

mod acquire;
mod expire;
mod release;
mod renew;
#[path = "../replay/permits.rs"]
mod replay;
mod report;
mod silence;
mod statistics;
mod store;
#[cfg(test)]
mod tests;
mod unanswered;

pub use self::expire::ExpiredLease;
pub(crate) use self::{
    acquire::{DebitPlan, Decision, candidates, choose_key, is_sooner, new_permit::NewPermit},
    silence::free_silent_slots,
    statistics::LastEntry,
    store::{
        Permits,
        durations::Durations,
        record::{Debited, Permit, PermitSlot},
        released::ReleasedCalls,
        request_ids::RequestIds,
    },
    unanswered::{end_of_hold, free_kept_slots},
};
