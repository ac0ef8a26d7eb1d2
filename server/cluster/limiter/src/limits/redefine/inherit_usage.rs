//! Keeps an operator's edit from refilling a limit by replacing it, or by shortening its period and
//! lengthening it again.
//!
//! For example, an edit replaces an hourly limit that has counted 70 calls with a daily limit. The daily
//! limit then starts with 70 calls used. The hourly limit is remembered until those calls expire, because a
//! later edit may bring it back.

use std::mem;

use super::past_use::{PastUse, is_removed};
use crate::{
    limits::Limits,
    model::{LogVersion, Resource, Stamp, counts_against},
};

impl Limits {
    /// After an update, gives new and changed limits the use that removed or shortened limits have counted.
    /// `old_uses` has the rate limits of the earlier definition, with their positions. For each new limit,
    /// `predecessors` holds the position of the old limit whose counters it has inherited.
    pub(super) fn inherit_usage(
        &mut self,
        old_uses: Vec<(usize, PastUse)>,
        predecessors: &[Option<usize>],
        version: LogVersion,
        now: Stamp,
    ) {
        let new = self.effective.clone();
        let dropped_earlier = mem::take(&mut self.dropped_limits);
        for (limit_index, (limit, predecessor)) in new.limits.iter().zip(predecessors).enumerate() {
            let of_predecessor = old_uses.iter().find(|(old_index, _)| Some(*old_index) == *predecessor);
            // Skip a limit that keeps its period, because its inherited counters already hold all the
            // relevant use.
            if of_predecessor.is_some_and(|(_, past)| past.limit.kind.period() == limit.kind.period()) {
                continue;
            }
            for (old_index, past) in &old_uses {
                let is_replaced = predecessor.is_none() && is_removed(*old_index, predecessors);
                if is_replaced && counts_against(&past.limit, limit, is_replaced) {
                    self.count_past_use(limit_index, past, version, now);
                }
            }
            // Add the use of limits that earlier edits dropped.
            for past in &dropped_earlier {
                let is_replaced = false;
                if counts_against(&past.limit, limit, is_replaced) {
                    self.count_past_use(limit_index, past, version, now);
                }
            }
        }

        let dropped = removed_or_shortened(old_uses, &new, predecessors);
        self.remember_dropped_limits(dropped.into_iter().chain(dropped_earlier), now);
    }
}

/// The old limits that the definition `new` lacks, or has with a shorter period.
fn removed_or_shortened(
    old_uses: Vec<(usize, PastUse)>,
    new: &Resource,
    predecessors: &[Option<usize>],
) -> Vec<PastUse> {
    let mut dropped = Vec::new();
    for (old_index, past) in old_uses {
        let successor = predecessors.iter().position(|predecessor| *predecessor == Some(old_index));
        if successor.is_none_or(|index| new.limits[index].kind.period() < past.limit.kind.period()) {
            dropped.push(past);
        }
    }
    dropped
}
