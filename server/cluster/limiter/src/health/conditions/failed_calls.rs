//! Remembers recently failed calls, so that a call and its retries count as a single failure.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::model::{CallId, ClusterTime, Label, Nanos, PermitId};

/// How long a failed call is remembered. It exceeds the longest retry delay of Tollgate's clients. Documented
/// in the public API.
const REMEMBERED_FOR: Nanos = Nanos::from_secs(120);

/// The maximum number of failed calls that are remembered; the oldest is evicted first. This many failures
/// indicate an outage anyway.
const CALLS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct FailedCalls(#[n(0)] BTreeMap<CallId, LastFailure>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct LastFailure {
    #[n(0)]
    at: ClusterTime,
    /// The last permit that had been granted when the call failed.
    #[n(1)]
    last_granted: PermitId,
    /// The keys with which the vendor has refused the call, the most recent last.
    #[cbor(n(2), default, skip_if = "Vec::is_empty")]
    refused_keys: Vec<Label>,
}

impl FailedCalls {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a failure, and returns whether the attempt was a retry: its permit was granted after the same
    /// call last failed. Identical calls that were in flight together count separately.
    pub fn failed(
        &mut self,
        call: CallId,
        permit: Option<PermitId>,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> bool {
        self.0.retain(|_, failure| now.since(failure.at) < REMEMBERED_FOR);
        let refused_keys = self.refused_keys(call).to_vec();
        let previous_failure = self.0.insert(call, LastFailure { at: now, last_granted, refused_keys });
        if self.0.len() > CALLS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, failure)| failure.at).map(|(call, _)| *call);
            if let Some(oldest) = oldest {
                self.0.remove(&oldest);
            }
        }

        let Some(previous_failure) = previous_failure else { return false };
        // Without a permit id the order is unknown, so any repeated failure is taken for a retry.
        permit.is_none_or(|permit| permit > previous_failure.last_granted)
    }

    /// Adds the key to the failure that was just recorded.
    pub fn note_refused_key(&mut self, call: CallId, key: &Label) {
        if let Some(failure) = self.0.get_mut(&call) {
            failure.refused_keys.retain(|other| other != key);
            failure.refused_keys.push(key.clone());
        }
    }

    pub fn refused_keys(&self, call: CallId) -> &[Label] {
        self.0.get(&call).map_or(&[], |failure| &failure.refused_keys)
    }

    /// Forgets the call's last failure, so that its next failure is not treated as a retry.
    pub fn succeeded(&mut self, call: CallId) {
        self.0.remove(&call);
    }
}
