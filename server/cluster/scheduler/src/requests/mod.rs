//! The table of all requests. This file makes every change of stage, and has the only exit.
//!
//! | [`Stage`] | the request waits | until | and then |
//! |---|---|---|---|
//! | `Queued` | in the [`CommandQueue`] | a batch with room is built | it is `Proposed` or `Held`, goes to wait, or is denied |
//! | `Held` | among the held retries | the entries before it are applied | it is `Proposed`, or goes to wait |
//! | `Waiting` | in the [`WaitingQueue`] | it is next and has room | it is `Proposed`, or refused if its token has ended |
//! | | | its time is up, or it can never fit | it is denied |
//! | | | its worker falls silent | it is `Parked` |
//! | | | its instance is removed | it is `Queued` |
//! | | | its next long poll arrives | it ends, and that poll has its place |
//! | `Parked` | with its silent worker | the worker sends anything | it goes to wait |
//! | | | its time is up | it is denied |
//! | `Proposed` | in a [`Batch`] | its entry is applied | it ends, or goes to wait if it found no room and has time left |
//! | | | its entry is dropped | it is refused, or goes to wait if it has time left |
//!
//! Each request begins as `Queued`, and a command other than a permit request is only ever `Queued` and
//! `Proposed`. A request that *goes to wait* becomes `Waiting`, with the exceptions that
//! [`Scheduler::send_to_wait`] lists. Only `Waiting` and `Parked` requests time out. The end of the leader's
//! term ends the requests of all stages.
//!
//! The place in which a request waits owns its [`Ticket`]. Other files take a ticket out of its place to
//! decide the request, and must hand it back to this file, for the next stage or for [`Requests::exit`]. A
//! ticket cannot be copied, so a request is in one place at a time, and cannot end twice.
//!
//! A client can cancel a request that has asked to wait. The request leaves at once if it is `Waiting`. In
//! any other stage it is marked, and leaves without a reply instead of its next step. Only a final result
//! from the log still goes out, because the node gives back the permit of a reply that it cannot deliver.
//!
//! [`Scheduler::send_to_wait`]: crate::Scheduler::send_to_wait

mod command_queue;
mod exit;
mod request;
mod wait;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque, btree_map::Entry},
    mem,
    ops::{Index, IndexMut},
    sync::Arc,
};

use foldhash::fast::FixedState;
use tollgate_limiter::{Acquire, Command, Nanos, TokenId};
use tollgate_queue::{Bound, Full, Waiter, WaiterId, WaitingQueue};

pub use self::{
    command_queue::{CommandQueue, QueuedCommand},
    exit::{Ending, Exit, FullQueue, QueueFull, Refusal},
    request::{Request, WaitTimer, Worker},
    wait::Wait,
};
use crate::{Batch, Context};

/// Identifies a client's call within the node that decides it. A process never uses a number twice.
pub type CallNumber = u64;

/// The message for `expect` on a lookup by ticket.
const HAS_ROW: &str = "a request is in the table until its ticket is consumed";

/// Stands for one request in the place where it waits. It cannot be copied.
#[derive(Debug)]
#[must_use = "a request without its ticket gets no reply"]
pub struct Ticket(CallNumber);

/// A permit request on its way from one place to the next.
pub struct OpenAcquire {
    pub acquire: Arc<Acquire>,
    pub ticket: Ticket,
}

/// Where a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    /// A retry, whose earlier attempt may be granted by an entry that is not applied yet.
    Held,
    Waiting(WaiterId),
    /// Its worker sends no heartbeats, so it must not get a slot.
    Parked,
    /// It may take effect, even if this leader is deposed.
    Proposed,
}

/// All requests, and the places in which they wait. Only the batches are kept elsewhere.
pub struct Requests<C> {
    /// Nothing depends on the order of this map. Its rows are boxed, so that it grows without a long copy.
    table: HashMap<CallNumber, Box<Row<C>>, FixedState>,
    pub queued: CommandQueue,
    /// The held retries, oldest first, each with the index of the log entry that it awaits.
    held: VecDeque<(u64, OpenAcquire)>,
    pub waiting: WaitingQueue<Ticket>,
    by_worker: BTreeMap<Worker, WorkerRequests>,
    /// The number of each team's requests that may wait and are not cancelled.
    count_by_team: BTreeMap<TokenId, u64>,
    exits: Vec<Exit<C>>,
}

struct Row<C> {
    request: Request,
    caller: C,
    stage: Stage,
    is_cancelled: bool,
}

/// The requests of one worker that may wait, as far as they are `Waiting` or `Parked`.
#[derive(Default)]
struct WorkerRequests {
    waiting: BTreeSet<CallNumber>,
    parked: Vec<OpenAcquire>,
}

/// The changes of stage.
impl<C> Requests<C> {
    /// Adds a new request, as `Queued`.
    pub fn admit(&mut self, number: CallNumber, caller: C, request: Request, command: Command) {
        if let Some(team) = request.team_if_may_wait() {
            *self.count_by_team.entry(team).or_default() += 1;
        }
        let row = Box::new(Row { request, caller, stage: Stage::Queued, is_cancelled: false });
        let replaced = self.table.insert(number, row);
        assert!(replaced.is_none(), "call {number} was submitted twice");
        self.queued.push(command, Ticket(number));
    }

    /// Makes a request `Queued` again, so that it is decided anew.
    pub fn return_to_command_queue(&mut self, open: OpenAcquire) {
        self.set_stage(open.ticket.0, Stage::Queued);
        self.queued.push(Command::Acquire(open.acquire), open.ticket);
    }

    /// Makes a retry `Held`, until the log is applied up to `awaited_index`.
    pub fn hold(&mut self, open: OpenAcquire, awaited_index: u64) {
        self.set_stage(open.ticket.0, Stage::Held);
        self.held.push_back((awaited_index, open));
    }

    /// Makes a request `Waiting`, for at most `max_wait`. Returns it if the waiting queue is full.
    pub fn make_waiting(
        &mut self,
        open: OpenAcquire,
        max_wait: Nanos,
        context: Context<'_>,
    ) -> Result<(), (OpenAcquire, Bound)> {
        let number = open.ticket.0;
        let request = &self[&open.ticket];
        let waiter = Waiter {
            acquire: open.acquire,
            waited_for: request.waited_by(context.now.monotonic),
            max_wait,
            asks_again: request.wait().is_some_and(|wait| wait.asks_again),
            is_in_batch: request.wait().is_some_and(|wait| wait.is_in_batch),
            caller: open.ticket,
        };
        let entered = self.waiting.enter(waiter, context.limiter, context.now);
        let id = entered.map_err(|Full { waiter, bound }| (waiter.into(), bound))?;
        self.set_stage(number, Stage::Waiting(id));
        Ok(())
    }

    /// If the request is the next attempt of a long poll that is `Waiting`, gives it that place, and ends the
    /// poll. Otherwise returns the request.
    pub fn take_over_long_poll(&mut self, open: OpenAcquire, now: Nanos) -> Result<(), OpenAcquire> {
        let number = open.ticket.0;
        let request_of = |ticket: &Ticket| &self.table.get(&ticket.0).expect(HAS_ROW).request;
        let is_followed =
            |earlier: &Ticket| request_of(&open.ticket).follows_long_poll(request_of(earlier), now);
        let Some((id, place)) = self.waiting.earlier_attempt(&open.acquire, is_followed) else {
            return Err(open);
        };
        let poll = mem::replace(place, open.ticket);
        self.row_mut(number).request.attempt = self[&poll].attempt;
        self.set_stage(number, Stage::Waiting(id));
        self.exit(poll, Ending::NextPollArrived);
        Ok(())
    }

    /// Makes a request of a silent worker `Parked`.
    pub fn park(&mut self, worker: &Worker, open: OpenAcquire) {
        self.set_stage(open.ticket.0, Stage::Parked);
        self.by_worker.entry(worker.clone()).or_default().parked.push(open);
    }

    /// Makes all `Waiting` requests of a worker `Parked`.
    pub fn park_waiting(&mut self, worker: &Worker) {
        let Some(requests) = self.by_worker.get(worker) else { return };
        for number in requests.waiting.clone() {
            if let Some(open) = self.take_waiting(number) {
                self.park(worker, open);
            }
        }
    }

    /// Makes a request `Proposed`, as the next command of `batch`.
    pub fn propose(&mut self, command: Command, ticket: Ticket, batch: &mut Batch) {
        let actor = self.set_stage(ticket.0, Stage::Proposed).request.actor.take();
        batch.push(command, Some(ticket), actor.map(|actor| *actor));
    }

    /// Marks a request as cancelled, and ends it if it is `Waiting`. Only a request that may wait can be
    /// cancelled.
    pub fn cancel(&mut self, number: CallNumber, now: Nanos) {
        let Some(row) = self.table.get_mut(&number) else { return };
        if !row.request.may_wait() || row.is_cancelled {
            return;
        }
        row.is_cancelled = true;
        let team = row.request.team_if_may_wait();
        self.uncount(team);
        if let Some(open) = self.take_waiting(number) {
            self[&open.ticket].count_wait(now);
            self.exit(open.ticket, Ending::Cancelled { was_waiting: true });
        }
    }

    /// Ends the request if it is cancelled, and otherwise returns it.
    pub fn unless_cancelled(&mut self, open: OpenAcquire) -> Option<OpenAcquire> {
        if self.row(open.ticket.0).is_cancelled {
            self.exit(open.ticket, Ending::Cancelled { was_waiting: false });
            return None;
        }
        Some(open)
    }

    /// Ends all requests, in the order of their numbers, and drops the places with their tickets.
    pub fn exit_all(mut self) -> Vec<Exit<C>> {
        let mut numbers = Vec::from_iter(self.table.keys().copied());
        numbers.sort_unstable();
        for number in numbers {
            let was_proposed = self.row(number).stage == Stage::Proposed;
            let refusal = if was_proposed { Refusal::OutcomeUnknown } else { Refusal::NotLeader };
            self.exit(Ticket(number), Ending::Refused(refusal));
        }
        self.exits
    }

    /// The only exit. Removes a request from the table and from every index, and hands its caller out.
    pub fn exit(&mut self, ticket: Ticket, ending: Ending) {
        let Row { request, caller, stage, is_cancelled } = *self.table.remove(&ticket.0).expect(HAS_ROW);
        if let (Stage::Waiting(_), Some(worker)) = (stage, request.worker_if_may_wait()) {
            update_worker(&mut self.by_worker, worker, |requests| requests.waiting.remove(&ticket.0));
        }
        if !is_cancelled {
            self.uncount(request.team_if_may_wait());
        }
        // A refusal holds no permit, so a client that has gone does not need it.
        let ending = match ending {
            Ending::Refused(_) if is_cancelled => Ending::Cancelled { was_waiting: false },
            ending => ending,
        };
        let was_proposed = stage == Stage::Proposed;
        self.exits.push(Exit {
            caller,
            ending,
            was_proposed,
            waited: request.waited,
            wait: request.into_wait(),
        });
    }

    /// Records the new stage, and keeps the index of the workers' `Waiting` requests in step.
    fn set_stage(&mut self, number: CallNumber, stage: Stage) -> &mut Row<C> {
        let row = self.table.get_mut(&number).expect(HAS_ROW);
        let previous = mem::replace(&mut row.stage, stage);
        if let Some(worker) = row.request.worker_if_may_wait() {
            if let Stage::Waiting(_) = stage {
                self.by_worker.entry(worker.clone()).or_default().waiting.insert(number);
            } else if let Stage::Waiting(_) = previous {
                update_worker(&mut self.by_worker, worker, |requests| requests.waiting.remove(&number));
            }
        }
        row
    }

    fn uncount(&mut self, team: Option<TokenId>) {
        if let Some(team) = team
            && let Entry::Occupied(mut count) = self.count_by_team.entry(team)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Taking requests out of their places. A request keeps its stage until its ticket is used again.
impl<C> Requests<C> {
    /// Takes the `Queued` permit requests that are not cancelled and pass `is_wanted`.
    pub fn take_queued(
        &mut self,
        is_wanted: impl Fn(&Acquire, &Request, &WaitingQueue<Ticket>) -> bool,
    ) -> Vec<OpenAcquire> {
        self.queued.take_acquires(|acquire, ticket| {
            let row = self.table.get(&ticket.0).expect(HAS_ROW);
            !row.is_cancelled && is_wanted(acquire, &row.request, &self.waiting)
        })
    }

    /// Takes the oldest `Held` retry, if it awaits no entry after `applied_index`.
    pub fn take_held(&mut self, applied_index: u64) -> Option<OpenAcquire> {
        let (_, open) = self.held.pop_front_if(|(awaited_index, _)| *awaited_index <= applied_index)?;
        Some(open)
    }

    /// Takes a worker's `Parked` requests that are cancelled or pass `is_wanted`.
    pub fn take_parked(&mut self, worker: &Worker, is_wanted: impl Fn(&Request) -> bool) -> Vec<OpenAcquire> {
        let is_taken = |open: &mut OpenAcquire| {
            let row = self.table.get(&open.ticket.0).expect(HAS_ROW);
            row.is_cancelled || is_wanted(&row.request)
        };
        let take = |requests: &mut WorkerRequests| requests.parked.extract_if(.., is_taken).collect();
        update_worker(&mut self.by_worker, worker, take).unwrap_or_default()
    }

    pub fn take_exits(&mut self) -> impl ExactSizeIterator<Item = Exit<C>> {
        self.exits.drain(..)
    }

    /// Takes a request out of the waiting queue, if it is `Waiting`.
    fn take_waiting(&mut self, number: CallNumber) -> Option<OpenAcquire> {
        let Stage::Waiting(id) = self.row(number).stage else { return None };
        self.waiting.leave(id).map(OpenAcquire::from)
    }
}

/// Lookups.
impl<C> Requests<C> {
    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub fn has_parked(&self, worker: &Worker) -> bool {
        self.by_worker.get(worker).is_some_and(|requests| !requests.parked.is_empty())
    }

    /// The number of a team's requests that may wait.
    pub fn count_of_team(&self, team: TokenId) -> u64 {
        self.count_by_team.get(&team).copied().unwrap_or(0)
    }

    /// Whether no request is left, in the table or in any place or index.
    #[cfg(test)]
    pub fn is_clear(&self) -> bool {
        let has_no_index = self.by_worker.is_empty() && self.count_by_team.is_empty();
        self.table.is_empty() && self.held.is_empty() && self.waiting.is_empty() && has_no_index
    }

    fn row(&self, number: CallNumber) -> &Row<C> {
        self.table.get(&number).expect(HAS_ROW)
    }

    fn row_mut(&mut self, number: CallNumber) -> &mut Row<C> {
        self.table.get_mut(&number).expect(HAS_ROW)
    }
}

impl<C> Index<&Ticket> for Requests<C> {
    type Output = Request;

    fn index(&self, ticket: &Ticket) -> &Request {
        &self.row(ticket.0).request
    }
}

impl<C> IndexMut<&Ticket> for Requests<C> {
    fn index_mut(&mut self, ticket: &Ticket) -> &mut Request {
        &mut self.row_mut(ticket.0).request
    }
}

impl<C> Default for Requests<C> {
    fn default() -> Self {
        Requests {
            table: HashMap::default(),
            queued: CommandQueue::default(),
            held: VecDeque::new(),
            waiting: WaitingQueue::default(),
            by_worker: BTreeMap::new(),
            count_by_team: BTreeMap::new(),
            exits: Vec::new(),
        }
    }
}

impl From<Waiter<Ticket>> for OpenAcquire {
    fn from(waiter: Waiter<Ticket>) -> OpenAcquire {
        OpenAcquire { acquire: waiter.acquire, ticket: waiter.caller }
    }
}

/// Changes the requests of a worker, if it has any, and forgets a worker that is left with none.
fn update_worker<T>(
    by_worker: &mut BTreeMap<Worker, WorkerRequests>,
    worker: &Worker,
    update: impl FnOnce(&mut WorkerRequests) -> T,
) -> Option<T> {
    let requests = by_worker.get_mut(worker)?;
    let updated = update(requests);
    if requests.waiting.is_empty() && requests.parked.is_empty() {
        by_worker.remove(worker);
    }
    Some(updated)
}
