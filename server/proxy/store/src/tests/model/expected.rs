//! An in-memory model of the store, without SQL, batches or stored counts. Most methods predict the result of
//! the store's method with the same name.
//!
//! Calls, sending tasks and proxy incarnations (one per start of a proxy) are numbered from 0 in the order in
//! which they appear.

use std::collections::BTreeMap;

use super::steps::{QueueKey, Request};
use crate::tests::*;

/// The bounds on unfinished calls are low enough to be reached.
pub const CALLS_MAX: u64 = 10;
pub const TEAM_CALLS_MAX: u64 = 6;

/// A proxy is declared dead after this time without a heartbeat.
const HEARTBEAT_TIMEOUT_MS: Millis = 10_000;

/// If all proxies are silent for longer than this, the database may have been down, so only this much of the
/// silence counts.
const OUTAGE_SILENCE_MS: Millis = 5_000;

#[derive(Default)]
pub struct Model {
    pub now: Millis,
    /// The calls that have not been erased.
    pub calls: BTreeMap<usize, Call>,
    pub queues: BTreeMap<QueueKey, QueueState>,
    paused_teams: BTreeMap<String, bool>,
    pub tasks: Vec<Task>,
    next_call_number: usize,
    /// The last heartbeat of each incarnation of a proxy that counts as alive.
    heartbeat_by_incarnation: BTreeMap<usize, Millis>,
}

pub struct Call {
    /// Its idempotency key becomes `None` once it is free for another call.
    pub request: Request,
    pub state: State,
    pub accepted_at: Millis,
    pub due_at: Millis,
    /// Grows with each attempt and each retry, which makes all earlier tasks stale.
    pub version: u64,
    /// The task that may end the last attempt.
    sending_task: Option<usize>,
    pub tries: u32,
    pub result: Option<StoredResult>,
    pub callback: CallbackState,
}

pub struct StoredResult {
    pub reason: String,
    pub finished_at: Millis,
    pub expires_at: Millis,
    /// When the callback is due, if it is pending.
    pub callback_at: Option<Millis>,
    pub deliveries: u32,
}

#[derive(Default)]
pub struct QueueState {
    /// The incarnation of the proxy that has claimed the queue.
    pub owner: Option<usize>,
    /// An operator has paused the queue.
    pub is_paused: bool,
    /// A proxy has met a problem, and has stopped the queue until `paused_until`.
    pub has_problem: bool,
    pub paused_until: Millis,
}

/// A task that has loaded a call in order to send it: the model of an [`Attempt`].
pub struct Task {
    pub call: usize,
    pub incarnation: usize,
    pub is_begun: bool,
    /// The call's version when the task loaded it or last put it back.
    version: u64,
}

/// The result of accepting a call, with the number of the new call or of the earlier call that has its
/// idempotency key.
#[derive(Debug, PartialEq, Eq)]
pub enum AcceptResult {
    Stored(usize),
    Repeated(usize),
    KeyReused(usize),
    Full(CapacityLimit),
}

/// Calls and their attempts.
impl Model {
    pub fn accept(&mut self, request: Request) -> AcceptResult {
        let team = request.queue.team;
        let has_same_key = |call: &Call| {
            request.key.is_some() && call.request.key == request.key && call.request.queue.team == team
        };
        if let Some((&number, earlier)) = self.calls.iter().find(|(_, call)| has_same_key(call)) {
            let is_repeat = earlier.request.body == request.body;
            return if is_repeat { AcceptResult::Repeated(number) } else { AcceptResult::KeyReused(number) };
        }
        if self.count_unfinished_calls(|_| true) >= CALLS_MAX {
            return AcceptResult::Full(CapacityLimit::Calls(CALLS_MAX));
        }
        if self.count_unfinished_calls(|queue| queue.team == team) >= TEAM_CALLS_MAX {
            return AcceptResult::Full(CapacityLimit::TeamCalls(TEAM_CALLS_MAX));
        }

        let is_paused = self.paused_teams.get(team) == Some(&true);
        self.queues.entry(request.queue).or_insert(QueueState { is_paused, ..QueueState::default() });
        let number = self.next_call_number;
        let first_version = 0;
        self.calls.insert(number, Call::new(request, self.now, first_version));
        self.next_call_number += 1;
        AcceptResult::Stored(number)
    }

    /// Adds a task if the call waits.
    pub fn load(&mut self, number: usize, incarnation: usize) -> Option<&Call> {
        let call = self.calls.get(&number).filter(|call| call.state == State::Waiting)?;
        self.tasks.push(Task { call: number, incarnation, is_begun: false, version: call.version });
        Some(call)
    }

    /// Begins the attempt of a task. Returns whether the task may send its call.
    pub fn begin(&mut self, task_number: usize, tries: u32) -> bool {
        let task = &mut self.tasks[task_number];
        let Some(call) = self.calls.get_mut(&task.call) else { return false };
        task.is_begun = call.is_waiting_for(task) && !self.queues[&call.request.queue].is_paused;
        if task.is_begun {
            call.state = State::Sending;
            call.version += 1;
            call.sending_task = Some(task_number);
            call.tries = tries;
        }
        task.is_begun
    }

    /// Queues the call of a task again, to be retried after `delay`. A stale task does not change the call.
    pub fn put_back(&mut self, task_number: usize, delay: Duration, tries: u32) {
        let task = &mut self.tasks[task_number];
        if let Some(call) = self.calls.get_mut(&task.call) {
            let is_sending = call.sending_task == Some(task_number) && call.state == State::Sending;
            let applies = if task.is_begun { is_sending } else { call.is_waiting_for(task) };
            if applies {
                call.state = State::Waiting;
                call.sending_task = None;
                call.tries = tries;
                call.due_at = self.now + millis(delay);
                task.version = call.version;
            }
        }
        task.is_begun = false;
    }

    /// Ends the call of a task. The result counts even if the task's proxy was declared dead, unless the call
    /// has since been retried, cancelled or sent again.
    pub fn finish(&mut self, task_number: usize, state: State, reason: &str, tries: u32) {
        let task = &self.tasks[task_number];
        let Some(call) = self.calls.get_mut(&task.call) else { return };
        let holds_attempt = call.sending_task == Some(task_number) && call.state != State::Cancelled;
        let applies = if task.is_begun { holds_attempt } else { call.is_waiting_for(task) };
        if applies {
            call.sending_task = None;
            call.tries = tries;
            call.end(state, reason, self.now);
        }
    }

    /// Applies the rules that hold after every operation.
    pub fn restore_invariants(&mut self) {
        self.unblock_chain_heads();
        self.clean_up_queues();
    }

    /// Only the first call of a chain may be waiting or sending. If a chain has no such call, unblock its
    /// oldest call. A call without a chain is always unblocked.
    fn unblock_chain_heads(&mut self) {
        for number in self.calls.keys().copied().collect::<Vec<_>>() {
            let chain = self.calls[&number].request.chain;
            let is_first = |call: &Call| matches!(call.state, State::Waiting | State::Sending);
            let has_first = chain.is_some()
                && self.calls.values().any(|other| other.request.chain == chain && is_first(other));
            if let Some(call) =
                self.calls.get_mut(&number).filter(|call| call.state == State::Blocked && !has_first)
            {
                call.state = State::Waiting;
            }
        }
    }

    /// A queue without unfinished calls has no problem, and a queue without calls is deleted.
    fn clean_up_queues(&mut self) {
        self.queues.retain(|key, queue| {
            let calls = || self.calls.values().filter(|call| call.request.queue == *key);
            if !calls().any(|call| call.state.is_open()) {
                queue.has_problem = false;
                queue.paused_until = 0;
            }
            calls().next().is_some()
        });
    }

    pub fn state(&self, number: usize) -> Option<State> {
        self.calls.get(&number).map(|call| call.state)
    }

    /// The number of unfinished calls in the selected queues.
    pub fn count_unfinished_calls(&self, is_selected: impl Fn(QueueKey) -> bool) -> u64 {
        self.calls.values().filter(|call| call.state.is_open() && is_selected(call.request.queue)).count()
            as u64
    }
}

/// An operator's changes.
impl Model {
    pub fn retry(&mut self, number: usize) -> bool {
        let Some(call) = self.calls.get_mut(&number) else { return false };
        let is_retried = matches!(call.state, State::Failed | State::Unknown | State::Cancelled);
        if is_retried {
            *call = Call::new(call.request, call.accepted_at, call.version + 1);
        }
        is_retried
    }

    pub fn cancel(&mut self, number: usize) -> bool {
        let Some(call) = self.calls.get_mut(&number) else { return false };
        if matches!(call.state, State::Sending | State::Succeeded | State::Cancelled) {
            return false;
        }
        // Free the idempotency key, unless the vendor may have performed the call.
        if call.state != State::Unknown {
            call.request.key = None;
        }
        call.end(State::Cancelled, "CANCELLED", self.now);
        true
    }

    pub fn pause(&mut self, team: &str) -> u64 {
        self.paused_teams.insert(team.to_owned(), true);
        let paused = self.count_unfinished_calls(|key| key.team == team && !self.queues[&key].is_paused);
        for (key, queue) in &mut self.queues {
            if key.team == team {
                queue.is_paused = true;
            }
        }
        paused
    }

    pub fn resume(&mut self, team: &str) -> u64 {
        self.paused_teams.insert(team.to_owned(), false);
        let resumed = self.count_unfinished_calls(|key| {
            key.team == team && (self.queues[&key].is_paused || self.queues[&key].has_problem)
        });
        for (key, queue) in self.queues.iter_mut().filter(|(key, _)| key.team == team) {
            queue.is_paused = false;
            queue.paused_until = 0;
            // Resuming a queue with a problem also ends the retry delays of its calls.
            let calls = self.calls.values_mut().filter(|call| call.request.queue == *key);
            for call in calls {
                if queue.has_problem && call.state == State::Waiting {
                    call.due_at = 0;
                }
            }
        }
        resumed
    }
}

/// Queues and callbacks.
impl Model {
    /// The waiting calls of a queue that are due at `time`, in their order.
    pub fn due_calls(&self, queue: QueueKey, time: Millis) -> Vec<usize> {
        let is_due =
            |call: &Call| call.request.queue == queue && call.state == State::Waiting && call.due_at <= time;
        self.calls.iter().filter(|(_, call)| is_due(call)).map(|(number, _)| *number).collect()
    }

    /// The queues that are open to a claim by `incarnation`, and have a call that is due at `time`.
    pub fn claimable(&self, incarnation: usize, time: Millis) -> Vec<QueueKey> {
        let is_free = |queue: &QueueState| {
            queue.owner.is_none_or(|owner| owner == incarnation)
                && !queue.is_paused
                && queue.paused_until <= self.now
        };
        let free = self.queues.iter().filter(|(_, queue)| is_free(queue)).map(|(key, _)| *key);
        free.filter(|key| !self.due_calls(*key, time).is_empty()).collect()
    }

    pub fn release(&mut self, key: QueueKey, incarnation: usize, pause: Option<Duration>) {
        let Some(queue) = self.queues.get_mut(&key).filter(|queue| queue.owner == Some(incarnation)) else {
            return;
        };
        queue.owner = None;
        if let Some(pause) = pause {
            queue.has_problem = true;
            queue.paused_until = self.now + millis(pause);
        }
    }

    /// Returns the number of earlier deliveries for each call whose callback was due.
    pub fn claim_callbacks(&mut self, lease: Duration) -> BTreeMap<usize, u32> {
        let mut claimed = BTreeMap::new();
        for (number, call) in &mut self.calls {
            if let Some(result) = call
                .result
                .as_mut()
                .filter(|result| result.callback_at.is_some_and(|due_at| due_at <= self.now))
            {
                claimed.insert(*number, result.deliveries);
                result.callback_at = Some(self.now + millis(lease));
                result.deliveries += 1;
            }
        }
        claimed
    }

    pub fn record_delivery(&mut self, number: usize, finished_at: Millis, delivery: Delivery) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let Some(result) = &mut call.result else { return };
        if result.finished_at == finished_at && result.callback_at.is_some() {
            (call.callback, result.callback_at) = match delivery {
                Delivery::Delivered => (CallbackState::Delivered, None),
                Delivery::RetryIn(delay) => (CallbackState::Pending, Some(self.now + millis(delay))),
                Delivery::Abandoned => (CallbackState::Failed, None),
            };
        }
    }
}

/// Upkeep.
impl Model {
    pub fn erase(&mut self) {
        let has_expired =
            |result: &StoredResult| result.expires_at <= self.now && result.callback_at.is_none();
        self.calls.retain(|_, call| !call.result.as_ref().is_some_and(has_expired));
    }

    /// Records a heartbeat, and recovers the work of proxies that have timed out.
    pub fn heartbeat(&mut self, incarnation: usize) {
        if self
            .heartbeat_by_incarnation
            .values()
            .all(|heartbeat_at| *heartbeat_at < self.now - OUTAGE_SILENCE_MS)
        {
            for heartbeat_at in self.heartbeat_by_incarnation.values_mut() {
                *heartbeat_at = self.now - OUTAGE_SILENCE_MS;
            }
        }
        self.heartbeat_by_incarnation.insert(incarnation, self.now);
        self.heartbeat_by_incarnation
            .retain(|_, heartbeat_at| *heartbeat_at >= self.now - HEARTBEAT_TIMEOUT_MS);
        self.recover();
    }

    /// Declares an incarnation dead at once, because it has left or its successor has started.
    pub fn declare_dead(&mut self, incarnation: usize) {
        self.heartbeat_by_incarnation.remove(&incarnation);
        self.recover();
    }

    /// Frees the queues of dead proxies, and requeues or ends their calls in flight.
    fn recover(&mut self) {
        let is_dead = |incarnation: usize| !self.heartbeat_by_incarnation.contains_key(&incarnation);
        for queue in self.queues.values_mut() {
            if queue.owner.is_some_and(is_dead) {
                queue.owner = None;
            }
        }
        for call in self.calls.values_mut() {
            if call.state == State::Sending
                && call.sending_task.is_some_and(|task| is_dead(self.tasks[task].incarnation))
            {
                if call.request.is_repeatable {
                    call.state = State::Waiting;
                } else {
                    call.end(State::Unknown, "OUTCOME_UNKNOWN", self.now);
                }
            }
        }
    }
}

impl Call {
    /// The call is blocked until [`Model::restore_invariants`] finds that no other call of its chain goes
    /// first.
    fn new(request: Request, accepted_at: Millis, version: u64) -> Call {
        Call {
            request,
            state: State::Blocked,
            accepted_at,
            due_at: 0,
            version,
            sending_task: None,
            tries: 0,
            result: None,
            callback: if request.has_callback { CallbackState::Pending } else { CallbackState::None },
        }
    }

    /// Whether the call is waiting, and has been neither attempted nor retried since `task` last saw it.
    fn is_waiting_for(&self, task: &Task) -> bool {
        self.state == State::Waiting && self.version == task.version
    }

    fn end(&mut self, state: State, reason: &str, now: Millis) {
        let is_dead_letter = matches!(state, State::Failed | State::Unknown);
        self.state = state;
        self.result = Some(StoredResult {
            reason: reason.to_owned(),
            finished_at: now,
            expires_at: now + millis(if is_dead_letter { KEEP_DEAD_LETTERS } else { KEEP_RESULTS }),
            callback_at: self.request.has_callback.then_some(now),
            deliveries: 0,
        });
        if self.request.has_callback {
            self.callback = CallbackState::Pending;
        }
    }
}
