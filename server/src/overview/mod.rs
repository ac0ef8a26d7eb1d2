//! One overview for each node and moment, however many people watch.
//!
//! A node computes it from a copy of its own state, on a thread for blocking work ([`census`]). The leader adds only what is not in
//! the log. Each request then selects its page from that, with what its token may see ([`page`]). So the ordered thread gives away
//! one copy a second, and answers one small query for each request.

mod census;
mod page;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::{JoinHandle, spawn_blocking},
    time::sleep,
};
use tollgate_limiter::{Token, TokenId};
use tollgate_proto::v1::GetOverviewResponse;
use tollgate_replica::{
    call::{Call, Permission, Query, ReplicaError, Reply},
    clock::{self, Deadline},
    handle::OVERLOADED_RETRY_AFTER,
};

use self::census::Census;
pub use self::page::{Position, Selection};
use crate::{bearer, node::Node, status::Failure};

/// How long a census is shared, at least.
const SHARED_FOR: Duration = Duration::from_secs(1);

/// A slow census is shared this many times as long as it took, so that watching takes at most a tenth of a core.
const SHARED_FOR_PER_COST: u32 = 10;

/// Gives out pages of the node's current census.
pub struct SharedOverview {
    node: Node,
    /// A timer owns the census, so that no copy of the state is kept while nobody watches. One request at a time holds the lock.
    current: Arc<Mutex<Weak<Census>>>,
}

impl SharedOverview {
    /// The overview of a node.
    pub fn new(node: Node) -> SharedOverview {
        SharedOverview { node, current: Arc::default() }
    }

    /// The page that the current request's bearer may see. Fails unless the leader answers now.
    pub async fn page(
        &self,
        selection: Selection,
        timeout: Duration,
    ) -> Result<GetOverviewResponse, Failure> {
        let deadline = Deadline::after(timeout);
        // A new task has no bearer: it asks in the name of the node.
        let access = self.node.access.clone();
        joined(tokio::spawn(async move { access.catch_up(timeout).await })).await??;
        let token = bearer::token().map(|id| self.reading_token(id)).transpose()?;
        let page = async {
            let current = self.current.clone().lock_owned().await;
            // The task goes on if the caller gives up, so that the next caller finds the census.
            joined(tokio::spawn(select(self.node.clone(), current, selection, token, deadline))).await?
        };
        deadline.bound(page).await.unwrap_or_else(|| Err(ReplicaError::NoAnswer.into()))
    }

    /// The token, if it allows reading. This node has caught up, so it knows every revocation that was answered before the request.
    fn reading_token(&self, id: TokenId) -> Result<Token, ReplicaError> {
        let token = self.node.status.borrow().tokens.get(id).cloned();
        let token = token.filter(|token| !token.has_ended(clock::wall())).ok_or(ReplicaError::TokenEnded)?;
        match token.permissions.reading {
            true => Ok(token),
            false => Err(ReplicaError::NotPermitted {
                permission: Permission::Reading,
                on: "any resource".to_owned(),
            }),
        }
    }
}

async fn select(
    node: Node,
    mut current: OwnedMutexGuard<Weak<Census>>,
    selection: Selection,
    token: Option<Token>,
    deadline: Deadline,
) -> Result<GetOverviewResponse, Failure> {
    let census = match current.upgrade() {
        Some(census) => census,
        None => take_census(node, deadline.left()).await?,
    };
    *current = Arc::downgrade(&census);
    Ok(joined(spawn_blocking(move || page::select(&census, &selection, token.as_ref()))).await?)
}

async fn take_census(node: Node, timeout: Duration) -> Result<Arc<Census>, Failure> {
    let activity = match node.router.call(Call::Query(Query::Activity), timeout).await {
        Ok(Reply::Activity(activity)) => Some(*activity),
        Ok(other) => return Err(Failure::mismatch(&other)),
        Err(ReplicaError::NotAllUpgraded { .. }) => None,
        Err(error) => return Err(error.into()),
    };
    let taken = spawn_blocking(move || {
        let figures = node.router.figures_here()?;
        let began = Deadline::now();
        let census = Arc::new(Census::new(figures, activity));
        Some((census, Deadline::now().since(began)))
    });
    let busy = ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };
    let (census, cost) = joined(taken).await?.ok_or(busy)?;
    let kept = census.clone();
    tokio::spawn(async move {
        sleep(SHARED_FOR.max(cost * SHARED_FOR_PER_COST)).await;
        // Freeing a large one takes too long for a thread that serves connections.
        spawn_blocking(move || drop(kept));
    });
    Ok(census)
}

/// A task is cancelled only when the node stops.
async fn joined<T>(task: JoinHandle<T>) -> Result<T, ReplicaError> {
    task.await.map_err(|_| ReplicaError::ShuttingDown)
}
