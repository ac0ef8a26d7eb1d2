//! The command, outcome and errors for restoring a backup.

use minicbor::{Decode, Encode};

use super::{Nanos, WallTime, is_zero};
use crate::backup::Unusable;

/// The next chunk of a backup file that is being restored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RestorePiece {
    /// Identifies the restore. All pieces of one restore have the same id.
    #[n(0)]
    pub restore_id: u64,
    /// The position of the bytes in the file.
    #[n(1)]
    pub offset: u64,
    /// The contents of the piece, at most [`RestorePiece::BYTES_MAX`] bytes.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub bytes: Vec<u8>,
    /// Whether to account for calls that were granted after the backup was taken. If set, the restore debits
    /// the most that those calls could have used. If that has no bound, it pauses the resource until those
    /// calls no longer count against any limit.
    #[n(3)]
    pub pause: bool,
}

impl RestorePiece {
    /// The maximum size of a piece. The public API documents this value.
    ///
    /// It does not bound the time that a piece takes to apply: a resource is decoded as a whole when its last
    /// piece arrives, so one with very many counters can delay Raft heartbeats.
    pub const BYTES_MAX: usize = 256 << 10;
}

/// The summary of a completed restore.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    /// The number of resources after the restore.
    #[n(0)]
    pub resources: u64,
    /// The number of access tokens that were added.
    #[n(1)]
    pub tokens: u64,
    /// The number of tokens that were skipped, because their name or credential was taken or the cluster has
    /// too many tokens.
    #[n(2)]
    pub tokens_skipped: u64,
    /// Until this time, the vendor may count more usage than the cluster knows of. That usage comes from
    /// calls that were granted after the backup was taken, and that the restore did not debit.
    #[n(3)]
    pub use_unknown_until: WallTime,
    /// How much older the restored usage appears than it really is. This is nonzero if this cluster's time
    /// was already ahead of the time of the backup's cluster, because cluster time cannot be set back.
    #[n(4)]
    pub use_aged_by: Nanos,
    /// The number of limits from which the restore debited the maximum possible usage since the backup.
    #[cbor(n(5), default, skip_if = "is_zero")]
    pub limits_debited: u64,
}

/// Why a piece of a backup was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum RestoreError {
    /// The cluster already has resources. The value is their number.
    #[error("a backup can only be restored into a cluster without resources, and this one has {0}")]
    #[n(0)]
    NotEmpty(#[n(0)] u64),
    /// The piece does not continue the restore that is under way.
    #[error("another restore has begun, or a piece of this one is missing: start again")]
    #[n(1)]
    Interrupted,
    /// The file cannot be restored.
    #[error("the backup {0}")]
    #[n(2)]
    Unusable(
        #[from]
        #[n(0)]
        Unusable,
    ),
}
