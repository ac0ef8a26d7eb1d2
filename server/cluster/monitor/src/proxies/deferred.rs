//! The deferred calls that proxies report, and the requests that the leader passes back to them.
//!
//! A *deferred call* is a vendor call that a proxy saves in a database, its *store*, and sends later. If the
//! call fails permanently or its outcome is unknown, it becomes a *dead letter*.

use minicbor::{Decode, Encode};
use tollgate_limiter::{Nanos, ResourceName};

/// The deferred calls of one upstream in one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DeferredCalls {
    /// The store's random id.
    #[n(0)]
    pub store: u64,
    /// The number of calls that have not finished.
    #[n(1)]
    pub waiting: u64,
    /// The number of calls that have finished since the backlog began.
    #[n(2)]
    pub finished: u64,
    /// The age of the oldest waiting call.
    #[n(3)]
    pub oldest_age: Nanos,
    /// The expected time until no call waits. `None` if a person must act first.
    #[n(4)]
    pub ends_in: Option<Nanos>,
    /// The number of dead letters that have ended with an error.
    #[n(5)]
    pub failed: u64,
    /// The number of dead letters that the vendor may have performed.
    #[n(6)]
    pub unknown: u64,
    /// Why calls are paused, or another warning.
    #[n(7)]
    pub notice: String,
    /// The newest dead letters.
    #[n(8)]
    pub dead_letters: Vec<DeadLetter>,
    /// The progress of each bulk import.
    #[cbor(n(9), default, skip_if = "Vec::is_empty")]
    pub imports: Vec<Import>,
    /// The number of waiting calls that are paused. `None` if there are none.
    #[n(10)]
    pub paused: Option<u64>,
    /// The number of the store's callbacks that keep failing.
    #[cbor(n(11), default)]
    pub failing_callbacks: u64,
    /// How full the store is, as a percentage of the size limit that it is closest to reaching.
    #[cbor(n(12), default)]
    pub store_used_percent: u32,
    /// How many of the `failed` calls are reads that have ended with 404.
    #[cbor(n(13), default)]
    pub not_found: u64,
    /// How many of the failed calls have each error.
    #[cbor(n(14), default, skip_if = "Vec::is_empty")]
    pub failed_by_error: Vec<(String, u64)>,
}

/// A bulk import: the deferred calls that one team has submitted under one consumer name that begins with
/// `import/`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Import {
    /// The consumer name, such as `import/contacts`.
    #[n(0)]
    pub consumer: String,
    /// The team that has submitted the calls.
    #[n(1)]
    pub team: String,
    /// The numbers of calls that wait, are paused, have succeeded, have failed, are unknown, and were
    /// cancelled.
    #[n(2)]
    pub counts: [u64; 6],
    /// The expected time until no call waits.
    #[n(3)]
    pub ends_in: Option<Nanos>,
}

/// A deferred call that is not sent again unless a person retries it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeadLetter {
    /// The call's id.
    #[n(0)]
    pub id: String,
    /// Whether the vendor may have performed the call.
    #[n(1)]
    pub is_unknown: bool,
    /// The call's consumer.
    #[n(2)]
    pub consumer: String,
    /// The call's HTTP method and URL path, with record ids left out.
    #[n(3)]
    pub endpoint: String,
    /// The vendor's status, or the proxy's reason code.
    #[n(4)]
    pub error: String,
    /// The start of the error's text.
    #[n(5)]
    pub message: String,
}

/// A person's request to send dead letters again, or to change an import.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProxyRequest {
    /// The upstream's resource.
    #[n(0)]
    pub resource: ResourceName,
    /// The id of one dead letter. If empty, the request is for all dead letters that ended with an error.
    #[n(1)]
    pub id: String,
    /// If set, the request changes this import instead of resending dead letters.
    #[n(2)]
    pub import: Option<ImportChange>,
}

/// An action that a person orders for an import.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ImportChange {
    /// The import's consumer.
    #[n(0)]
    pub consumer: String,
    /// The import's team.
    #[n(1)]
    pub team: String,
    /// The number of a `tollgate.v1.ImportAction`.
    #[n(2)]
    pub action: i32,
}

impl DeferredCalls {
    /// Whether this store has calls that the request could act on: the import that it names, or otherwise any
    /// dead letter.
    pub fn has_calls_for(&self, request: &ProxyRequest) -> bool {
        match &request.import {
            Some(change) => self
                .imports
                .iter()
                .any(|import| import.consumer == change.consumer && import.team == change.team),
            None => self.failed > 0 || self.unknown > 0,
        }
    }
}
