//! Packs the next entry: the queued commands in the order of their arrival, then the waiting requests whose turn it is.
//!
//! If nobody waits for its resource, a request is refused by the applied state, or proposed. If somebody waits, a new request
//! enters the queue, even if it may not wait: then it gets its reply at the next turn.

use std::sync::Arc;

use tollgate_limiter::{
    Acquire, Command, CommandOutcome, CommandResult, Nanos, PermitId, ResourceName, Stamp, seeded_bug,
    state::READ_AHEAD,
};
use tollgate_queue::QueueTime;

use crate::clock::ClockReading;

use super::{
    super::{
        call::Reply,
        entry::{COMMANDS_MAX, EntryBuilder},
    },
    About, Effect, Replica,
    in_flight::CommandsByResource,
    waiters::WaitingCaller,
};

/// A command that is to be proposed, or denied without the log.
pub(super) struct Queued<C> {
    pub command: Command,
    pub attempt: u32,
    // `None` for commands of the leader itself.
    pub caller: Option<WaitingCaller<C>>,
}

impl<C> Queued<C> {
    /// A command that the leader itself proposes, without a caller.
    pub fn of_the_leader(command: Command) -> Queued<C> {
        Queued { command, attempt: 0, caller: None }
    }
}

/// A request for a permit that is to be decided.
pub(super) struct Request<C> {
    pub acquire: Arc<Acquire>,
    pub attempt: u32,
    pub caller: WaitingCaller<C>,
}

/// The caller of a proposed command.
pub(super) struct CommandCaller<C> {
    pub about: About,
    /// The permit, if this is a release that the client may have sent before.
    pub released_again: Option<PermitId>,
    /// How long it had waited for its turn when it was proposed.
    pub waited: Nanos,
    pub caller: WaitingCaller<C>,
}

/// An entry in the making.
pub(super) struct Draft<C> {
    pub entry: EntryBuilder,
    /// The caller of each command.
    pub callers: Vec<Option<CommandCaller<C>>>,
    /// What it does to resources.
    pub claims: CommandsByResource,
    /// The last request that the applied state did not refuse. While an entry is packed neither the state nor the time changes, so
    /// the same request would not be refused if it came again.
    passed: Option<Arc<Acquire>>,
}

impl<C> Draft<C> {
    pub fn with_room(commands: usize) -> Draft<C> {
        let (entry, callers) = (EntryBuilder::with_room(commands), Vec::with_capacity(commands));
        Draft { entry, callers, claims: CommandsByResource::default(), passed: None }
    }

    /// Adds anything but an acquire.
    fn push(&mut self, command: Command, attempt: u32, caller: Option<WaitingCaller<C>>) {
        let about = About::of(&command);
        let released_again = match &command {
            Command::Release(release) if attempt > 1 => Some(release.permit),
            _ => None,
        };
        let command_caller = |caller| CommandCaller { about, released_again, waited: Nanos::ZERO, caller };
        self.callers.push(caller.map(command_caller));
        self.entry.push(command);
    }

    /// Adds a request: for whichever of its resources has room, or for one `alternative`.
    pub fn push_acquire(
        &mut self,
        acquire: Arc<Acquire>,
        alternative: Option<u32>,
        waited: Nanos,
        caller: WaitingCaller<C>,
    ) {
        let position = self.entry.commands().len();
        named(&acquire).for_each(|resource| self.claims.add(resource, position));
        let about = About::Acquire(acquire.clone());
        self.callers.push(Some(CommandCaller { about, released_again: None, waited, caller }));
        self.entry.push(match alternative {
            None => Command::Acquire(acquire),
            Some(alternative) => Command::AcquireFrom { acquire, alternative },
        });
    }
}

/// The resource of a request, and its alternatives.
pub(super) fn named(acquire: &Acquire) -> impl Iterator<Item = &ResourceName> {
    std::iter::once(&acquire.resource).chain(acquire.alternatives.iter().map(|other| &other.resource))
}

impl<C> Replica<C> {
    /// Takes commands from the queue until the entry is full, then the waiting requests whose turn it is.
    pub(super) fn pack(&mut self, now: ClockReading, stamp: Stamp) -> Draft<C> {
        let moment = QueueTime { monotonic: now.monotonic, stamp };
        let queued = self.leadership.as_ref().map_or(0, |leadership| leadership.queue.len());
        let mut draft = Draft::with_room(queued.min(COMMANDS_MAX as usize));
        self.decide_retries(moment, &mut draft);
        let mut packed = 0;
        while !draft.entry.is_full()
            && let Some(leadership) = &mut self.leadership
        {
            if packed % READ_AHEAD == 0 {
                self.machine.limiter().read_ahead(leadership.queue.iter().map(|queued| &queued.command));
            }
            let Some(queued) = leadership.queue.pop_front() else { break };
            self.pack_command(queued, moment, &mut draft);
            packed += 1;
        }
        self.take_turns(moment, &mut draft);
        draft
    }

    fn pack_command(&mut self, queued: Queued<C>, moment: QueueTime, draft: &mut Draft<C>) {
        let Queued { command, attempt, caller } = queued;
        match (command, caller) {
            (Command::Acquire(acquire), Some(caller)) => {
                self.decide(Request { acquire, attempt, caller }, moment, draft);
            }
            (command, caller) => {
                self.give_on_slots(&command, draft);
                draft.push(command, attempt, caller);
            }
        }
    }

    fn decide(&mut self, request: Request<C>, moment: QueueTime, draft: &mut Draft<C>) {
        let Some(leadership) = &mut self.leadership else { return };
        let waiters = &mut leadership.waiters;
        if !waiters.is_expected(&request.caller) {
            return;
        }
        let others_wait = named(&request.acquire).any(|resource| waiters.has_waiters(resource));
        if request.attempt < 2 {
            self.decide_by_state(request, others_wait, moment, draft);
        } else if others_wait || request.caller.patience.is_some() {
            // An earlier try may have been granted by an entry that is not applied yet.
            let in_this_entry = u64::from(!draft.callers.is_empty());
            let after = self.node.raft.raft_log.last_index() + in_this_entry;
            waiters.hold_retry(request, after);
            if in_this_entry == 0 {
                self.decide_retries(moment, draft);
            }
        } else {
            propose(request, draft);
        }
    }

    /// Decides retries by the applied state, as soon as it contains everything that was proposed before they arrived.
    fn decide_retries(&mut self, moment: QueueTime, draft: &mut Draft<C>) {
        while !draft.entry.is_full()
            && let Some(leadership) = &mut self.leadership
            && let Some(request) = leadership.take_retry(self.machine.index())
        {
            if !leadership.waiters.is_expected(&request.caller) {
                continue;
            }
            let limiter = self.machine.limiter();
            let prospect = limiter.prospect(moment.stamp, &request.acquire, 0);
            let is_patient = request.caller.is_patient(moment.monotonic);
            match prospect {
                // It was granted before, or overtakes no waiter: it is proposed at once.
                Ok(Ok(passages)) if passages.is_empty() => propose(request, draft),
                // The state refuses it. Another leader may know better, so the denial goes through the log. If an alternative
                // has room, the request enters the queue instead: those who wait there go first.
                _ if !is_patient && limiter.refusal(moment.stamp, &request.acquire).is_some() => {
                    propose(request, draft);
                }
                _ => self.enter(request, moment),
            }
        }
    }

    fn decide_by_state(
        &mut self,
        request: Request<C>,
        others_wait: bool,
        moment: QueueTime,
        draft: &mut Draft<C>,
    ) {
        let has_passed = draft.passed.as_ref().is_some_and(|passed| Arc::ptr_eq(passed, &request.acquire));
        let refuse = || self.machine.limiter().refusal(moment.stamp, &request.acquire);
        match if has_passed { None } else { refuse() } {
            Some(Ok(CommandOutcome::Denied(_))) if request.caller.is_patient(moment.monotonic) => {
                self.enter(request, moment);
            }
            Some(answer) => {
                let waited = request.caller.waited_before();
                let about = About::Acquire(request.acquire);
                self.send_answer(request.caller, Box::new(answer), waited, about);
            }
            None if others_wait && !seeded_bug!("newcomer-overtakes") => self.enter(request, moment),
            None => {
                draft.passed = Some(request.acquire.clone());
                propose(request, draft);
            }
        }
    }

    /// Sends the limiter's answer to the caller of a command.
    pub(super) fn send_answer(
        &mut self,
        caller: WaitingCaller<C>,
        answer: Box<CommandResult>,
        waited: Nanos,
        about: About,
    ) {
        if let Some(leadership) = &mut self.leadership {
            leadership.waiters.forget(&caller);
        }
        let result = Ok(Reply::Command { result: answer, waited });
        self.effects.push(Effect::Reply { caller: caller.reply_to, result, about });
    }
}

fn propose<C>(request: Request<C>, draft: &mut Draft<C>) {
    let Request { acquire, caller, .. } = request;
    draft.push_acquire(acquire, None, caller.waited_before(), caller);
}
