//! An in-memory copy of the newest tokens that this proxy has seen for each OAuth grant. Calls fall back to
//! it while the durable token storage cannot be reached.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::record::{GrantId, Record};

#[derive(Default)]
pub struct LastSeen(Mutex<HashMap<GrantId, Record>>);

impl LastSeen {
    pub fn get(&self, id: &GrantId) -> Option<Record> {
        self.0.lock().get(id).cloned()
    }

    /// Keeps the record, unless a newer record of its grant is known. Of two records with the same version of
    /// the refresh token, the one with the later attempt to refresh is newer.
    pub fn update(&self, record: &Record) {
        let mut by_id = self.0.lock();
        let recency = |record: &Record| (record.version, record.tried_at);
        if by_id.get(&record.id).is_none_or(|known| recency(known) <= recency(record)) {
            by_id.insert(record.id.clone(), record.clone());
        }
    }

    pub fn forget(&self, id: &GrantId) {
        self.0.lock().remove(id);
    }

    pub fn retain(&self, is_kept: impl Fn(&Record) -> bool) {
        self.0.lock().retain(|_, record| is_kept(record));
    }
}
