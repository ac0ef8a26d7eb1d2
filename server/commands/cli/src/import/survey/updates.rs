//! Decides whether an import must resend updates that an earlier run has already sent.
//!
//! Suppose that one run sets a contact's city to Paris, a second run sets it to Rome, and the file now says
//! Paris again. The row was sent before, but skipping it would leave Rome. So a record's rows are skipped
//! only if they were the last writes to that record. Otherwise they are all sent again, in file order.

use std::collections::HashMap;

use tollgate_import::{Digest, IdentifiedBy};
use tollgate_proxy_api::imports::LaterCalls;
use tollgate_store::CallId;

/// A row that updates a record.
#[derive(Clone, Copy)]
pub struct Update {
    /// The row's position among all rows.
    pub index: usize,
    /// A hash that is equal for rows that update the same record.
    pub record: Option<Digest>,
    /// How the request identifies its record, which says how reliably other writes to that record can be
    /// detected.
    pub identified_by: IdentifiedBy,
    /// The earlier call with the row's request.
    pub write: Option<Write>,
}

/// A call with which an earlier run has sent an update.
#[derive(Clone, Copy)]
pub struct Write {
    pub id: CallId,
    /// The next write to the record, if the proxy knows one.
    pub followed_by: Option<CallId>,
}

/// Groups the rows by record, each group in file order. A row whose record is unknown forms a group of its
/// own.
pub fn by_record(updates: &[Update]) -> Vec<Vec<Update>> {
    let mut alone = Vec::new();
    let mut records = HashMap::<Digest, Vec<Update>>::new();
    for update in updates {
        match update.record {
            Some(record) => records.entry(record).or_default().push(*update),
            None => alone.push(vec![*update]),
        }
    }
    alone.into_iter().chain(records.into_values()).collect()
}

/// Whether the already sent `rows` of one record are still its latest writes, so that they need not be sent
/// again. `others` counts the import's later calls that belong to no row of the file.
pub fn are_last_writes(rows: &[Update], others: LaterCalls) -> bool {
    // Require all sent rows to come before all unsent rows.
    let writes: Vec<_> = rows.iter().map_while(|row| row.write).collect();
    if rows[writes.len()..].iter().any(|row| row.write.is_some()) {
        return false;
    }
    // Require that they were sent in file order, with no other write between or after them. Call ids grow
    // over time.
    for (index, write) in writes.iter().enumerate() {
        let next = writes.get(index + 1).map(|next| next.id);
        let is_out_of_order = next.is_some_and(|next| next < write.id);
        let is_followed_by_other_write = write.followed_by.is_some_and(|id| Some(id) != next);
        if is_out_of_order || is_followed_by_other_write {
            return false;
        }
    }
    // Rule out later calls that may have written to this record unnoticed. The less reliably a row identifies
    // its record, the more calls are suspect. `unordered` counts the calls that the proxy cannot assign to a
    // record.
    rows.iter().all(|row| match row.identified_by {
        IdentifiedBy::Key => true,
        IdentifiedBy::Id => others.unordered == 0,
        IdentifiedBy::Uncertain => others.calls == 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(seq: u64) -> CallId {
        format!("call_{seq:012}{:016}", 0).parse().unwrap()
    }

    /// A row that was sent as call number `seq`. `followed_by` is the number of the next call to its record.
    fn sent(seq: u64, followed_by: Option<u64>) -> Update {
        let write = Write { id: id(seq), followed_by: followed_by.map(id) };
        Update { index: 0, record: None, identified_by: IdentifiedBy::Id, write: Some(write) }
    }

    #[test]
    fn update_rows_are_treated_as_applied_only_if_they_match_the_latest_writes_in_order() {
        let new = Update { write: None, ..sent(0, None) };
        let cases = [
            ("unchanged rows", vec![sent(1, Some(2)), sent(2, None)], true),
            ("an interrupted run", vec![sent(1, None), new], true),
            ("a return to an earlier value", vec![sent(1, Some(2))], false),
            ("a corrected first row", vec![new, sent(2, None)], false),
            ("swapped rows", vec![sent(2, None), sent(1, None)], false),
            ("a write between the rows", vec![sent(1, Some(2)), sent(3, None)], false),
        ];
        for (case, rows, expected) in cases {
            assert_eq!(are_last_writes(&rows, LaterCalls::default()), expected, "{case}");
        }
    }

    #[test]
    fn an_update_is_resent_if_a_later_call_may_have_written_to_its_record() {
        let is_resent =
            |identified_by, others| !are_last_writes(&[Update { identified_by, ..sent(1, None) }], others);

        let call_to_other_record = LaterCalls { calls: 1, unordered: 0 };
        assert!(!is_resent(IdentifiedBy::Key, call_to_other_record));
        assert!(!is_resent(IdentifiedBy::Id, call_to_other_record));
        assert!(is_resent(IdentifiedBy::Uncertain, call_to_other_record));

        let call_to_unknown_record = LaterCalls { calls: 1, unordered: 1 };
        assert!(!is_resent(IdentifiedBy::Key, call_to_unknown_record));
        assert!(is_resent(IdentifiedBy::Id, call_to_unknown_record));
        assert!(is_resent(IdentifiedBy::Uncertain, call_to_unknown_record));
    }
}
