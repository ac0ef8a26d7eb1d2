//! Computes statistics about deferred calls for `/_calls/backlogs`, the metrics, the log and the proxy's
//! reports to the cluster.
//!
//! `keep_refreshing_snapshot` periodically reads all queues from the store, and `sum` adds them up into a
//! `Backlog` for each resource. Metrics and reports use the resulting `Snapshot`, so they never wait for the
//! store.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tollgate_client::v1::{DeadLetter, DeferredCalls, Import};
use tollgate_definitions::text::plain_text;
use tollgate_presentation::text::thousands;
use tollgate_proxy::{Proxy, Reason, Upstreams, toolkit::Context};
use tollgate_proxy_api::Problem;
use tollgate_store::{CallQueue, Counts, QueueId, Record, State};
use tracing::{debug, warn};

use crate::{
    Deferred,
    competitors::CompetingQueues,
    failure_counts::{FailureCounts, error_of},
    forecast::{Forecast, needs_usage},
    pauses::waits_for,
    upstreams::QueueUpstreams,
};

const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// After a snapshot, the proxy sleeps this many times as long as the snapshot took, so that a large store is
/// read less often.
const SLEEP_PER_READ_TIME: u32 = 10;

/// The cluster's bounds on the dead letters and imports in a report, and on their texts.
const LETTERS_PER_UPSTREAM: usize = 5;
const LETTERS_MAX: usize = 100;
const ERRORS_PER_UPSTREAM: usize = 8;
const IMPORTS_PER_UPSTREAM: usize = 10;
const IMPORTS_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 200;
const NOTICE_BYTES_MAX: usize = 500;

/// The totals of a group of queues, such as all queues of one resource.
#[derive(Default)]
pub struct Backlog {
    pub counts: Counts,
    /// The calls that have finished since the queues were last idle.
    pub finished: u64,
    pub oldest_age: Duration,
    /// The expected time until the queues that are not paused are empty.
    slowest_queue_ends_in: Duration,
    is_end_unknown: bool,
    /// The requests that were sent to the vendor. A batch counts once.
    pub requests: u64,
    /// The number of unfinished calls in paused queues.
    pub paused: u64,
    /// The failed calls that are reads with a 404. Only a snapshot counts them.
    pub not_found: u64,
    /// Only a snapshot counts these too.
    failed_by_error: BTreeMap<String, u64>,
    /// Why one of the paused queues is paused.
    pub pause: Option<Problem>,
    pub warning: Option<String>,
    /// A sentence that names the cause of a queue's wait, such as a limit or a budget.
    pub waits_for: Option<String>,
    /// At most `LETTERS_PER_UPSTREAM` queues, which is enough to fill a report.
    queues_with_dead_letters: Vec<QueueId>,
}

/// The state of the store a moment ago.
#[derive(Default)]
pub struct Snapshot {
    /// By the resource of the upstream, which may be a template.
    pub(crate) backlogs: BTreeMap<String, Backlog>,
    dead_letters: BTreeMap<String, Vec<Record>>,
    failures: FailureCounts,
    /// By the resource of the upstream. Running imports come first.
    imports: BTreeMap<String, Vec<Import>>,
    /// The queues that compete for each resource's limits.
    pub(crate) competitors: CompetingQueues,
    /// The resources that have a backlog, and a long limit or a schedule. The largest backlog comes first.
    pub(crate) needing_usage: Vec<String>,
    /// How full the store is, from 0 to 1.
    pub(crate) used_share: f64,
    /// The number of results that are still to be delivered by a callback.
    pub(crate) pending_callbacks: u64,
    /// The number of pending callbacks that have failed at least three times.
    failing_callbacks: u64,
}

impl Backlog {
    /// The expected time until no call waits. `None` if all waiting calls are paused, or if the time is
    /// unknown.
    pub fn ends_in(&self) -> Option<Duration> {
        let are_all_paused = self.paused > 0 && self.paused >= self.counts.open();
        if self.is_end_unknown || are_all_paused { None } else { Some(self.slowest_queue_ends_in) }
    }

    /// The text for the dashboard that says why the calls are paused or slow.
    fn notice(&self) -> String {
        let mut notices = Vec::new();
        match &self.pause {
            Some(pause) => {
                notices.push(format!("{} calls are paused: {}", thousands(self.paused), pause.message))
            }
            None => notices.extend(self.warning.clone()),
        }
        notices.extend(self.waits_for.clone());
        plain_text(&notices.join("; "), NOTICE_BYTES_MAX)
    }

    fn add_counts(&mut self, queue: &CallQueue) {
        self.counts.add(&queue.counts);
        self.finished += queue.finished;
        self.requests += queue.requests;
        if queue.counts.sum(State::is_dead) > 0 && self.queues_with_dead_letters.len() < LETTERS_PER_UPSTREAM
        {
            self.queues_with_dead_letters.push(queue.id);
        }
    }

    /// Adds the forecast for the last call of `queue`. The backlog ends when its slowest queue does, apart
    /// from paused queues.
    fn add_forecast(&mut self, queue: &CallQueue, forecast: Forecast) {
        match forecast.pause {
            Some(pause) => {
                self.paused += queue.counts.open();
                self.pause = Some(pause);
            }
            None => {
                match forecast.sent_in {
                    Some(time) => self.slowest_queue_ends_in = self.slowest_queue_ends_in.max(time),
                    None => self.is_end_unknown = true,
                }
                self.waits_for = self.waits_for.take().or_else(|| waits_for(queue));
            }
        }
        self.warning = self.warning.take().or(forecast.warning);
    }
}

/// Sums the queues by the key from `group`, which returns `None` for queues to leave out. The queues come
/// from `Store::queues`.
pub fn sum<K: Ord>(
    deferred: &Deferred,
    queues: &[CallQueue],
    upstreams: &Upstreams,
    group: impl Fn(&CallQueue) -> Option<K>,
) -> BTreeMap<K, Backlog> {
    let competitors = CompetingQueues::new(queues.iter());
    let mut backlogs = BTreeMap::<K, Backlog>::new();
    let by_id: HashMap<_, _> = queues.iter().map(|queue| (queue.id, queue)).collect();
    let now = deferred.store.now();
    for queue in queues {
        let Some(key) = group(queue) else { continue };
        let backlog = backlogs.entry(key).or_default();
        let open = queue.counts.open();
        backlog.add_counts(queue);
        if open == 0 {
            continue;
        }
        let age = Duration::from_millis(
            queue.oldest_accepted_at.map_or(0, |accepted_at| now - accepted_at).max(0) as u64,
        );
        backlog.oldest_age = backlog.oldest_age.max(age);

        // Estimate when the queue will be empty, from the forecast for its last call.
        let definition = upstreams.definition_of(&queue.labels);
        let calls_ahead = open - 1;
        let forecast =
            deferred.forecast_within_queue(queue, calls_ahead, &competitors, definition.as_deref());
        // The calls may have to wait for earlier writes in another queue.
        let blocking_queue = queue.blocker.and_then(|id| by_id.get(&id).copied());
        let mut forecast = forecast.blocked_by(blocking_queue);
        if upstreams.of_queue(&queue.labels).is_none() {
            forecast.pause = Some(unknown_upstream(queue));
        }
        backlog.add_forecast(queue, forecast);
    }
    backlogs
}

fn unknown_upstream(queue: &CallQueue) -> Problem {
    let message =
        format!("this proxy has no upstream for {} at {}/", queue.labels.resource, queue.labels.upstream);
    Problem { reason: Reason::UnknownUpstream.code().to_owned(), message }
}

/// The resource of a queue's upstream, or the queue's path if this proxy has no such upstream.
fn upstream_resource(upstreams: &Upstreams, queue: &CallQueue) -> String {
    match upstreams.of_queue(&queue.labels) {
        Some(instances) => instances.upstream.resource().to_owned(),
        None => queue.labels.upstream.trim_start_matches('/').to_owned(),
    }
}

/// The resources that have a backlog, and a long limit or a schedule. The largest backlog comes first.
fn needing_usage(queues: &[CallQueue], upstreams: &Upstreams) -> Vec<String> {
    let mut open_by_resource = HashMap::<String, u64>::new();
    let mut resources = Vec::new();
    for queue in queues {
        let open = queue.counts.open();
        *open_by_resource.entry(queue.labels.resource.clone()).or_default() += open;
        if open > 0
            && let Some(definition) = upstreams.definition_of(&queue.labels)
            && needs_usage(&definition)
        {
            resources.push(queue.labels.resource.clone());
        }
    }
    resources.sort_by_cached_key(|resource| (Reverse(open_by_resource[resource]), resource.clone()));
    resources.dedup();
    resources
}

impl Deferred {
    /// Refreshes the snapshot periodically. Never returns.
    pub(crate) async fn keep_refreshing_snapshot(&self, proxy: &Proxy) {
        loop {
            let began = Instant::now();
            self.refresh_snapshot(proxy).await;
            sleep((began.elapsed() * SLEEP_PER_READ_TIME).clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX))
                .await;
        }
    }

    /// Replaces the snapshot, and logs new warnings. Keeps the previous snapshot if the store does not work.
    pub(crate) async fn refresh_snapshot(&self, proxy: &Proxy) {
        let snapshot = match self.tidy_and_take_snapshot(&proxy.context, &proxy.upstreams()).await {
            Ok(snapshot) => Arc::new(snapshot),
            Err(error) => return debug!(%error, "could not read the backlogs"),
        };
        let previous = std::mem::replace(&mut *self.snapshot.lock(), snapshot.clone());
        for (resource, backlog) in &snapshot.backlogs {
            let had_warning = previous.backlogs.get(resource).is_some_and(|old| old.warning.is_some());
            if !had_warning && let Some(warning) = &backlog.warning {
                warn!(resource, "deferred calls: {warning}");
            }
        }
    }

    /// Pauses the queues whose tenant has no credential, forgets the rate-limited calls that have finished,
    /// and builds a snapshot.
    async fn tidy_and_take_snapshot(
        &self,
        context: &Context,
        upstreams: &Upstreams,
    ) -> tollgate_store::Result<Snapshot> {
        let queues = self.store.queues().await?;
        self.hold_queues_without_credential(context, upstreams, &queues).await?;
        self.forget_finished_rate_limited_calls().await?;

        let mut backlogs = sum(self, &queues, upstreams, |queue| Some(upstream_resource(upstreams, queue)));
        // An upstream without calls reports zeros.
        for upstream in upstreams.iter() {
            backlogs.entry(upstream.resource().to_owned()).or_default();
        }
        let previous = self.snapshot.lock().clone();
        let failures = previous.failures.advanced(&self.store, &queues).await?;
        for queue in &queues {
            if let Some(backlog) = backlogs.get_mut(&upstream_resource(upstreams, queue)) {
                backlog.not_found += failures.not_found(queue);
                for (error, count) in failures.by_error(queue) {
                    *backlog.failed_by_error.entry(error.clone()).or_default() += count;
                }
            }
        }
        let dead_letters = self.newest_dead_letters(&backlogs).await?;
        let imports = listed_imports(sum(self, &queues, upstreams, |queue| ImportName::of(queue, upstreams)));
        Ok(Snapshot {
            backlogs,
            failures,
            dead_letters,
            imports,
            competitors: CompetingQueues::new(queues.iter()),
            needing_usage: needing_usage(&queues, upstreams),
            used_share: self.store.used_share().await?,
            pending_callbacks: self.store.pending_callbacks().await?,
            failing_callbacks: self.store.failing_callbacks().await?,
        })
    }

    async fn newest_dead_letters(
        &self,
        backlogs: &BTreeMap<String, Backlog>,
    ) -> tollgate_store::Result<BTreeMap<String, Vec<Record>>> {
        let mut by_resource = BTreeMap::new();
        for (resource, backlog) in backlogs {
            if backlog.queues_with_dead_letters.is_empty() {
                continue;
            }
            let mut dead_letters = self
                .store
                .dead_letters(backlog.queues_with_dead_letters.clone(), LETTERS_PER_UPSTREAM)
                .await?;
            dead_letters.sort_by_key(|letter| Reverse((letter.finished_at, letter.id)));
            dead_letters.truncate(LETTERS_PER_UPSTREAM);
            by_resource.insert(resource.clone(), dead_letters);
            if by_resource.len() == LETTERS_MAX / LETTERS_PER_UPSTREAM {
                break;
            }
        }
        Ok(by_resource)
    }

    /// Keeps warnings from naming a rate-limited call that has finished. This proxy is not notified if an
    /// operator cancels such a call or another proxy finishes it, so this checks the store.
    async fn forget_finished_rate_limited_calls(&self) -> tollgate_store::Result<()> {
        // Each recently active queue has a history of its successes and failures in memory.
        let histories: Vec<_> = self.histories.lock().values().cloned().collect();
        for history in histories {
            // A forecast uses the oldest rate-limited call that blocks later writes, and the oldest of
            // all.
            let blocker = history.lock().throttled_calls.blocker(Instant::now());
            let oldest = history.lock().throttled_calls.oldest(Instant::now());
            for id in blocker.into_iter().chain(oldest) {
                let is_open = self.store.records(vec![id]).await?.iter().any(|record| record.state.is_open());
                if !is_open {
                    history.lock().forget(id);
                }
            }
        }
        Ok(())
    }

    /// The deferred calls of an upstream's resource, for the cluster. `None` until the store has been read.
    /// `with_lists` adds the dead letters and the imports.
    pub(crate) fn report(&self, resource: &str, with_lists: bool) -> Option<DeferredCalls> {
        let snapshot = self.snapshot.lock().clone();
        let backlog = snapshot.backlogs.get(resource)?;
        let mut dead_letters = Vec::new();
        if with_lists && let Some(records) = snapshot.dead_letters.get(resource) {
            dead_letters.extend(records.iter().map(dead_letter));
        }
        let mut imports = Vec::new();
        if with_lists && let Some(listed) = snapshot.imports.get(resource) {
            imports.clone_from(listed);
        }
        let mut errors = Vec::from_iter(backlog.failed_by_error.clone());
        errors.sort_by_key(|(_, count)| Reverse(*count));
        errors.truncate(if with_lists { ERRORS_PER_UPSTREAM } else { 0 });
        Some(DeferredCalls {
            store_id: self.store.id(),
            waiting: backlog.counts.open(),
            paused: backlog.paused,
            finished: backlog.finished,
            oldest_age: backlog.oldest_age.try_into().ok(),
            ends_in: backlog.ends_in().and_then(|time| time.try_into().ok()),
            failed: backlog.counts[State::Failed] as u64,
            unknown: backlog.counts[State::Unknown] as u64,
            not_found: backlog.not_found,
            failed_by_error: errors.into_iter().collect(),
            notice: backlog.notice(),
            failing_callbacks: snapshot.failing_callbacks,
            store_used_percent: (snapshot.used_share * 100.0) as u32,
            dead_letters,
            imports,
        })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ImportName {
    resource: String,
    consumer: String,
    team: String,
}

impl ImportName {
    /// The import to which a queue belongs, if any.
    fn of(queue: &CallQueue, upstreams: &Upstreams) -> Option<ImportName> {
        if !queue.labels.is_import() {
            return None;
        }
        Some(ImportName {
            resource: upstream_resource(upstreams, queue),
            consumer: queue.labels.consumer.clone(),
            team: queue.labels.team.clone(),
        })
    }
}

/// The imports for the proxy's report, by the resource of their upstream. The report is limited in size, so
/// running imports come first, followed by imports with dead letters.
fn listed_imports(backlogs: BTreeMap<ImportName, Backlog>) -> BTreeMap<String, Vec<Import>> {
    let mut backlogs = Vec::from_iter(backlogs);
    backlogs.sort_by_key(|(_, backlog)| {
        let is_running = backlog.counts.open() > 0;
        let has_dead_letters = backlog.counts.sum(State::is_dead) > 0;
        Reverse((is_running, has_dead_letters))
    });
    let mut imports = BTreeMap::<String, Vec<Import>>::new();
    let mut listed = 0;
    for (ImportName { resource, consumer, team }, backlog) in backlogs {
        let upstream_imports = imports.entry(resource).or_default();
        if listed < IMPORTS_MAX && upstream_imports.len() < IMPORTS_PER_UPSTREAM {
            listed += 1;
            upstream_imports.push(import_report(consumer, team, &backlog));
        }
    }
    imports
}

fn import_report(consumer: String, team: String, backlog: &Backlog) -> Import {
    let count = |state| backlog.counts.sum(|other| other == state);
    Import {
        consumer,
        team,
        waiting: backlog.counts.open(),
        paused: backlog.paused,
        succeeded: count(State::Succeeded),
        failed: count(State::Failed),
        unknown: count(State::Unknown),
        cancelled: count(State::Cancelled),
        ends_in: backlog.ends_in().and_then(|time| time.try_into().ok()),
    }
}

fn dead_letter(record: &Record) -> DeadLetter {
    // The call has no outcome if it was retried while it was being read.
    let outcome = record.outcome.clone().unwrap_or_default();
    DeadLetter {
        id: record.id.to_string(),
        is_unknown: record.state == State::Unknown,
        consumer: plain_text(&record.position.queue.labels.consumer, TEXT_BYTES_MAX),
        endpoint: plain_text(&record.head.endpoint, TEXT_BYTES_MAX),
        error: error_of(&outcome),
        message: plain_text(&outcome.message, TEXT_BYTES_MAX),
    }
}
