//! Resumes queues, and finds out which of them stay paused.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tollgate_proxy::{ProxyError, Reason, toolkit::Action};
use tollgate_proxy_api::calls::Changed;
use tollgate_store::{CallQueue, Millis, Selector};

use super::{Api, query::Query, viewer::Viewer};
use crate::{Deferred, store_error};

/// How long a request waits for the next attempt of the queues that had a problem.
const ATTEMPT_AWAITED_FOR: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// Resumes the selected queues that the viewer may change. Fails if an administrator's pause keeps all of
/// them stopped.
pub(super) async fn resume_queues(
    Api { deferred, context, viewer, .. }: &Api<'_>,
    query: &Query,
) -> Result<Changed, ProxyError> {
    query.check_selects_queues()?;
    let Some(mut selector) = viewer.narrow(query.queues.clone()) else { return Ok(Changed::default()) };
    let ends_any_pause = viewer.authorise(context, Action::EndAnyPause).await;
    selector.by_administrator = ends_any_pause.is_ok();
    let viewer = viewer.clone();
    let resumed_at = deferred.store.now();
    let resuming = deferred.store.resume(selector.clone(), move |queue| replacement_token(&viewer, queue));
    let mut changed = Changed { calls: resuming.await.map_err(store_error)?, ..Changed::default() };

    deferred.has_work.notify_one();

    let paused_again = paused_after_next_attempt(deferred, &selector, resumed_at).await?;
    changed.still_paused = paused_again.iter().map(|queue| queue.counts.open()).sum();
    changed.calls = changed.calls.saturating_sub(changed.still_paused);
    changed.warning = paused_again.first().map(|queue| format!("calls stay paused: {}", queue.detail));

    let Err(error) = ends_any_pause else { return Ok(changed) };
    let mut queues = deferred.store.queues().await.map_err(store_error)?;
    queues
        .retain(|queue| !queue.hold.is_empty() && queue.counts.open() > 0 && selector.selects(&queue.labels));
    if !queues.is_empty() {
        if changed.calls == 0 {
            return Err(error);
        }
        changed.warning = Some("the calls that an administrator has paused stay paused".to_owned());
    }
    Ok(changed)
}

/// The selected queues whose problem has outlasted their next attempt. A full limit is no problem.
async fn paused_after_next_attempt(
    deferred: &Deferred,
    selector: &Selector,
    resumed_at: Millis,
) -> Result<Vec<CallQueue>, ProxyError> {
    let deadline = Instant::now() + ATTEMPT_AWAITED_FOR;
    let has_problem =
        |queue: &CallQueue| !queue.problem.is_empty() && queue.problem != Reason::RateLimited.code();
    // For such a problem, `next_permit_at` is the time of the last pause.
    let is_paused = |queue: &CallQueue| queue.next_permit_at >= resumed_at;
    loop {
        let mut queues = deferred.store.queues().await.map_err(store_error)?;
        queues.retain(|queue| {
            has_problem(queue)
                && queue.hold.is_empty()
                && queue.counts.open() > 0
                && selector.selects(&queue.labels)
        });
        if queues.iter().all(is_paused) || Instant::now() >= deadline {
            // An attempt that waits for the cluster takes longer than this request may wait.
            queues.retain(|queue| is_paused(queue) || queue.problem == Reason::ClusterUnavailable.code());
            return Ok(queues);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the viewer's Tollgate token for the queue's calls to use, if the queue is paused because their own
/// token was rejected.
fn replacement_token(viewer: &Viewer, queue: &CallQueue) -> Option<String> {
    let is_rejected =
        [Reason::Unauthenticated, Reason::NotPermitted].iter().any(|reason| queue.problem == reason.code());
    if is_rejected { viewer.token_for(&queue.labels) } else { None }
}
