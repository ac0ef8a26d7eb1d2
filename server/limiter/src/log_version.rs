//! The rules by which commands are applied.
//!
//! Nodes of two versions apply the same log while a cluster is upgraded, and a node applies old entries anew after each
//! start. Both must come to the answers that clients were given. So each entry of the log names the rules by which it is
//! applied, and whatever [`Limiter::apply`](crate::Limiter::apply) decides differently than an earlier version asks
//! [`Limiter::rules`](crate::Limiter::rules) which of the two holds. A change has a constant here: search for its name to
//! find all that depends on it, and to delete the old way when no supported version writes it any more.

use std::fmt;

use minicbor::{Decode, Encode};

/// A number that rises with each released version that applies commands differently, or knows new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct LogVersion(#[n(0)] pub u32);

impl LogVersion {
    /// Those of version 0.1.0, and of every entry that names no others.
    pub const FIRST: LogVersion = LogVersion(1);

    /// The highest that this build knows.
    pub const LATEST: LogVersion = LogVersion(3);

    /// The addresses of a member can be changed.
    pub const MEMBERS_MOVE: LogVersion = LogVersion(2);

    /// Fixed windows can follow the months and weeks of the calendar.
    pub const WINDOWS_FOLLOW_MONTHS: LogVersion = LogVersion(2);

    /// Resources say which operations they know.
    pub const OPERATIONS_ARE_KNOWN: LogVersion = LogVersion(2);

    /// The replicated state has which rules each member knows.
    pub const OF_MEMBERS_ARE_RECORDED: LogVersion = LogVersion(2);

    /// A window that opens with a request stays open until the vendor's is over even if that call never arrived.
    pub const CALLS_MAY_NOT_ARRIVE: LogVersion = LogVersion(2);

    /// What was granted under a longer dispatch tolerance still counts by that one.
    pub const OLD_TOLERANCE_COUNTS: LogVersion = LogVersion(2);

    /// What a vendor has left is compared with what was left here when the call was granted, and is believed whole once a
    /// second call confirms it.
    pub const REMAINING_IS_OF_THE_CALL: LogVersion = LogVersion(2);

    /// A refusal halves the true rate of a load that is younger than ten seconds.
    pub const YOUNG_LOADS_ARE_MEASURED: LogVersion = LogVersion(2);

    /// A call that was never sent counts neither for the rate that a refusal halves nor for the pace.
    pub const UNSENT_CALLS_HAVE_NO_RATE: LogVersion = LogVersion(2);

    /// A resource with keys remembers for a while which key a released permit had.
    pub const RELEASED_KEYS_ARE_REMEMBERED: LogVersion = LogVersion(2);

    /// Results are kept for up to 30 days, not 7.
    pub const RESULTS_LAST_A_MONTH: LogVersion = LogVersion(2);

    /// The cluster has tokens.
    pub const TOKENS: LogVersion = LogVersion(2);

    /// The replicated state has the history of calls, and entries tell how many requests wait.
    pub const HISTORY: LogVersion = LogVersion(2);

    /// Windows count a call for a period from its end if it was fast, or if programs are late.
    pub const CALLS_COUNT_FROM_THEIR_END: LogVersion = LogVersion(3);

    /// A refusal makes only those calls wait that it concerns.
    pub const REFUSALS_HAVE_A_SCOPE: LogVersion = LogVersion(3);

    /// Token buckets count their calls wherever they may arrive, and all rate limits bound how late that is.
    pub const BUCKETS_EXPECT_LATE_CALLS: LogVersion = LogVersion(3);

    /// A limit that is renamed keeps its state.
    pub const RENAMED_LIMITS_KEEP_THEIR_STATE: LogVersion = LogVersion(3);

    pub(crate) fn are_first(&self) -> bool {
        *self == LogVersion::FIRST
    }
}

impl Default for LogVersion {
    fn default() -> LogVersion {
        LogVersion::FIRST
    }
}

impl fmt::Display for LogVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
