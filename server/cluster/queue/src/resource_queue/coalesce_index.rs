//! Finds the waiting requests that can share one vendor call, because they have the same coalesce key. When
//! that call ends, all of them are checked again, so that no request waits for a limit when it could have the
//! call's result.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::CoalesceKey;

use crate::flow::{FlowId, FlowKey};

/// An index of the groups of waiting requests (flows) by coalesce key, the name under which requests share
/// one vendor call.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FlowsByCoalesceKey(BTreeMap<CoalesceKey, BTreeSet<FlowId>>);

impl FlowsByCoalesceKey {
    pub fn add(&mut self, flow_key: &FlowKey, flow: FlowId) {
        if let Some(coalesce_key) = flow_key.blocking_key.coalesce_key() {
            self.0.entry(coalesce_key.clone()).or_default().insert(flow);
        }
    }

    pub fn remove(&mut self, flow_key: &FlowKey, flow: FlowId) {
        let Some(coalesce_key) = flow_key.blocking_key.coalesce_key() else { return };
        if let Some(flows) = self.0.get_mut(coalesce_key) {
            flows.remove(&flow);
            if flows.is_empty() {
                self.0.remove(coalesce_key);
            }
        }
    }

    pub fn of(&self, coalesce_key: &CoalesceKey) -> impl Iterator<Item = FlowId> {
        self.0.get(coalesce_key).into_iter().flatten().copied()
    }
}
