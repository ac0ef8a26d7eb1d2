//! Writes the state into a [backup](crate::backup).
//!
//! Permits, request ids and shared results are left out. After the backup a permit may have been released and a result
//! invalidated, and neither may come back. Slots that were held stay taken until their leases have run out.

use super::Limiter;
use crate::{
    backup::{self, Head},
    state::LazyDefault,
};

impl Limiter {
    /// The backup file of this state, which the cluster of this name has at this log entry. Takes as long as a snapshot.
    pub fn back_up(&self, cluster: &str, entry: u64) -> Vec<u8> {
        let tokens = self.tokens.iter().map(|(_, token)| token);
        let head = Head {
            rules: self.rules,
            cluster: cluster.to_owned(),
            entry,
            now: self.now,
            resources: self.resources.len() as u64,
            tokens: tokens.filter(|token| !token.has_ended(self.now.wall)).cloned().collect(),
            permits_granted: self.permits_granted,
            definitions_stored: self.definitions_stored,
        };
        let mut file = backup::begin();
        backup::push_record(&mut file, &head);
        for state in self.resources.iter() {
            let mut state = state.without_permits();
            state.coalesced = LazyDefault::default();
            backup::push_record(&mut file, &state);
        }
        file
    }
}
