//! The error for a record that was not accepted.

use std::{error, fmt, sync::Arc};

use crate::call::CallError;

/// Why there is no result for a record. `E` is the error of one record, and `C` the error of the call for a
/// whole batch.
#[derive(Debug)]
#[non_exhaustive]
pub enum BatchError<E, C> {
    /// The vendor processed the batch, but returned an error for this record.
    Record(E),
    /// The batch failed as a whole, with all of its records.
    Batch(Arc<CallError<C>>),
    /// The number of results differs from the number of records, so results cannot be matched to records.
    #[non_exhaustive]
    Mismatched {
        /// The number of records that were sent.
        records: usize,
        /// The number of results that the vendor returned.
        results: usize,
    },
    /// The batcher was already closed, so the record was not sent.
    Closed,
    /// The batch's task panicked, or its runtime shut down. The record may have been sent.
    Aborted,
}

impl<E: fmt::Display, C: fmt::Display> fmt::Display for BatchError<E, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BatchError::Record(error) => error.fmt(f),
            BatchError::Batch(error) => write!(f, "the batch failed: {error}"),
            BatchError::Mismatched { records, results } => {
                write!(f, "the vendor answered {results} results to a batch of {records} records")
            }
            BatchError::Closed => f.write_str("the batcher is closed"),
            BatchError::Aborted => f.write_str("sending the batch was aborted"),
        }
    }
}

impl<E: error::Error + 'static, C: error::Error + 'static> error::Error for BatchError<E, C> {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            BatchError::Record(error) => Some(error),
            BatchError::Batch(error) => Some(error.as_ref()),
            _ => None,
        }
    }
}
