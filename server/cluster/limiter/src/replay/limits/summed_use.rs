//! The use of a limit by programs outside Tollgate, as log versions before 6 store it: one sum per period,
//! which cannot be refunded. Old Raft log entries must replay with this behaviour. Later versions use
//! `use_by_others.rs`.

use crate::{
    limits::vendor::reported::VendorReported,
    model::{ClusterTime, Label, Nanos, PermitId},
};

/// The use by others that an older log version has debited from one counter.
pub(crate) struct SummedUse {
    pub scope_value: Label,
    pub amount: u64,
    /// No part of the amount was debited before this time.
    pub since: ClusterTime,
}

impl VendorReported {
    /// The use in the current period that was attributed to callers outside Tollgate.
    pub(crate) fn by_others(&self, scope_value: &Label, period: Nanos, now: ClusterTime) -> u64 {
        let entry = self.by_scope_value.get(scope_value).filter(|entry| now < entry.period_began + period);
        entry.map_or(0, |entry| entry.by_others)
    }

    pub(crate) fn has_use_by_others(&self) -> bool {
        self.by_scope_value.values().any(|entry| entry.by_others > 0)
    }

    /// Removes and returns the sums of [`add_summed_use`](Self::add_summed_use).
    pub(crate) fn take_use_by_others(&mut self) -> Vec<SummedUse> {
        let mut sums = Vec::new();
        for (scope_value, entry) in &mut self.by_scope_value {
            let amount = std::mem::take(&mut entry.by_others);
            if amount > 0 {
                sums.push(SummedUse { scope_value: scope_value.clone(), amount, since: entry.period_began });
            }
        }
        sums
    }

    /// Handles a vendor response which shows that programs outside Tollgate have used `amount` of the limit.
    /// Returns how much of that amount to debit. `permit` is the permit of the call that received the
    /// response. Only older log versions call this.
    ///
    /// At most `cap` is debited per `period`. However, if `may_confirm` is set and two reports in a row
    /// exceed that cap, the second is debited in full. Returns 0 if a newer permit's response was already
    /// handled, or if the table is full.
    pub(crate) fn add_summed_use(
        &mut self,
        scope_value: &Label,
        (permit, amount): (PermitId, u64),
        (cap, period): (u64, Nanos),
        may_confirm: bool,
        now: ClusterTime,
    ) -> u64 {
        let Some(entry) =
            self.get_or_insert(scope_value, now).filter(|entry| permit.0 > entry.last_figure_permit)
        else {
            return 0;
        };
        entry.last_figure_permit = permit.0;
        entry.begin_period_if_over(period, now);
        let trusted = cap.saturating_sub(entry.by_others);
        let awaits_confirmation = may_confirm && amount > trusted;
        let awaited_confirmation = std::mem::replace(&mut entry.awaits_confirmation, awaits_confirmation);
        let is_confirmed = awaited_confirmation && awaits_confirmation;
        let to_debit = if is_confirmed { amount } else { amount.min(trusted) };
        entry.by_others = entry.by_others.saturating_add(to_debit);
        to_debit
    }
}
