//! Calls that wait in this process, because enough of their kind wait at the cluster.
//!
//! A resource's queue takes 5,000 requests of a consumer by default, and a connection 15,360. The cluster refuses the rest, which then poll,
//! get in by chance, and keep out requests for other resources. The cluster serves requests of one kind in order anyway, so only the first
//! of them need to be there.
//!
//! Those that follow do not claim their time in line as `waited_for`: they would overtake the first ones, whose way to the cluster took longer.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tollgate_proto::v1::AcquirePermitRequest;

use crate::{acquire::request::Acquire, clock::Moment};

/// Calls of one kind that wait at the cluster, at most.
const ASKING_MAX: usize = 1_000;

/// The lines of a client, by kind of request. One that is empty is forgotten.
#[derive(Default)]
pub(crate) struct Lines(Mutex<BTreeMap<u64, Line>>);

struct Line {
    turns: Arc<Semaphore>,
    /// Those that ask included.
    length: usize,
}

/// A place in a line, until it is dropped.
pub(crate) struct Place<'a> {
    lines: &'a Lines,
    kind: u64,
    turn: Option<OwnedSemaphorePermit>,
    /// How long it stood in line.
    pub(crate) waited: Duration,
}

impl Lines {
    /// Waits until the request may go to the cluster, or its wait is over: then the cluster decides it at once.
    pub(crate) async fn enter(&self, acquire: &Acquire) -> Place<'_> {
        let kind = kind(&acquire.request);
        let turns = {
            let mut lines = self.0.lock();
            let empty = || Line { turns: Arc::new(Semaphore::new(ASKING_MAX)), length: 0 };
            let line = lines.entry(kind).or_insert_with(empty);
            line.length += 1;
            line.turns.clone()
        };
        let mut place =
            Place { lines: self, kind, turn: turns.clone().try_acquire_owned().ok(), waited: Duration::ZERO };
        if place.turn.is_none() && acquire.request.max_wait.is_some() {
            let since = Moment::now();
            place.turn = timeout(acquire.wait_left(), turns.acquire_owned()).await.ok().and_then(Result::ok);
            place.waited = since.elapsed();
        }
        place
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.lines.0.lock();
        let Some(line) = lines.get_mut(&self.kind) else { return };
        line.length -= 1;
        if line.length == 0 {
            lines.remove(&self.kind);
        }
    }
}

/// What lets the cluster serve one request before another that came earlier.
fn kind(request: &AcquirePermitRequest) -> u64 {
    let AcquirePermitRequest { resource, operation, consumer, subject, key, priority, coalesce_key, .. } =
        request;
    let mut hasher = DefaultHasher::new();
    (resource, operation, consumer, subject, key, priority, coalesce_key).hash(&mut hasher);
    request.alternatives.iter().for_each(|other| other.resource.hash(&mut hasher));
    hasher.finish()
}
