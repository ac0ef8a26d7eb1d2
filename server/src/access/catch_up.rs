//! Waits until this node has applied what the leader had, so that it knows the tokens that were created elsewhere.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{Mutex, Semaphore, watch},
    time::{sleep, timeout},
};
use tollgate_replica::{
    call::{Call, Query, ReplicaError, Reply},
    handle::{OVERLOADED_RETRY_AFTER, Status},
};

use crate::router::Router;

/// The pause before each question to the leader. Requests that arrive meanwhile share the question, and a flood of wrong tokens costs
/// the leader fifty questions a second.
const PAUSE: Duration = Duration::from_millis(20);

/// How long all of it may take.
const PATIENCE: Duration = Duration::from_secs(3);

/// Requests that wait at a time; beyond it they are refused as overload.
const WAITING_MAX: usize = 4_096;

pub struct CatchUp {
    status: watch::Receiver<Status>,
    router: Router,
    places: Semaphore,
    /// Questions that were begun.
    begun: AtomicU64,
    /// The number of the last one that was answered. The task that holds the lock asks the leader.
    answered: Mutex<u64>,
}

impl CatchUp {
    pub fn new(status: watch::Receiver<Status>, router: Router) -> CatchUp {
        let places = Semaphore::new(WAITING_MAX);
        CatchUp { status, router, places, begun: AtomicU64::new(0), answered: Mutex::new(0) }
    }

    /// Returns once this node has applied all that was answered before the call.
    pub async fn wait(&self) -> Result<(), ReplicaError> {
        let overloaded = |_| ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };
        let _place = self.places.try_acquire().map_err(overloaded)?;
        let before = self.begun.load(Ordering::Relaxed);
        let mut answered = self.answered.lock().await;
        if *answered > before {
            return Ok(());
        }
        sleep(PAUSE).await;
        let number = self.begun.fetch_add(1, Ordering::Relaxed) + 1;
        self.ask(PATIENCE).await?;
        *answered = number;
        Ok(())
    }

    /// The same, with a question of its own, in the name of who calls.
    pub async fn ask(&self, patience: Duration) -> Result<(), ReplicaError> {
        let Reply::Cluster(view) = self.router.call(Call::Query(Query::Cluster), patience).await? else {
            return Err(ReplicaError::NoLeader);
        };
        let has_caught_up = |status: &Status| status.applied_index >= view.applied_index;
        let mut status = self.status.clone();
        match timeout(patience, status.wait_for(has_caught_up)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReplicaError::ShuttingDown),
            Err(_) => Err(ReplicaError::NoLeader),
        }
    }
}
