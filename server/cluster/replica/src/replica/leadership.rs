//! The state that only a leader has: queued calls, waiting requests and proposals.
//!
//! This state ends with the leadership. A call that was not proposed had no effect, and its reply says so. The next
//! leader may still commit a proposal, so its callers get `OutcomeUnknown`.
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

use std::{collections::VecDeque, sync::Arc};

use raft::StateRole;
use tollgate_control::Controller;
use tollgate_limiter::{Acquire, Command, PermitId, seeded_bug};
use tollgate_runtime::clock::ClockReading;

use super::{
    super::{
        call::{MemberChange, MemberRefusal, OpenCall, ReplicaError, Reply},
        entry::Registration,
        members::{Incarnation, NodeId},
    },
    Effect, Replica,
    attribution::Attribution,
    command_queue::CommandQueue,
    membership::PendingChange,
    proposal::Proposal,
    proxies::Proxies,
    reads::Reads,
    removal::RequestedRemoval,
    sessions::Sessions,
    waiters::Waiters,
};

/// The maximum number of queued commands and queries. Further calls wait in the handle's queue.
const QUEUED_MAX: usize = 8_192;

/// The state of this node during one term as leader. `C` identifies the caller that a reply goes to.
pub(super) struct Leadership<C> {
    pub term: u64,
    /// Whether the first log entry of the term was applied. The state then contains everything that earlier leaders acknowledged.
    pub is_established: bool,
    pub reads: Reads<C>,
    /// The membership change that was proposed and has not completed.
    pub change: Option<PendingChange<C>>,
    /// A request to remove a member, which is not proposed until the remaining voters have proved that they are alive.
    pub removal: Option<RequestedRemoval<C>>,
    /// The commands for the next log entries.
    pub command_queue: CommandQueue<C>,
    /// The permit requests that wait for capacity.
    pub waiters: Waiters<C>,
    /// The workers that send heartbeats.
    pub sessions: Sessions<C>,
    /// Decides to pause or slow down a resource when its vendor refuses or fails calls.
    pub controller: Controller,
    /// The latest reports of the running proxies.
    pub proxies: Proxies,
    /// The callers of administrative changes, for the audit log.
    pub attribution: Attribution,
    pub proposals: VecDeque<Proposal<C>>,
    /// Members' data directories and log versions to record in the next log entry, each with its caller, if any.
    pub registrations: Vec<(Registration, Option<C>)>,
    /// Whether a log entry must be proposed even without commands, for example to expire a lease or to record a new cluster's
    /// first timestamp.
    pub needs_entry: bool,
}

impl<C> Leadership<C> {
    pub fn new(term: u64) -> Leadership<C> {
        Leadership {
            term,
            is_established: false,
            reads: Reads::new(term),
            change: None,
            removal: None,
            command_queue: CommandQueue::default(),
            waiters: Waiters::default(),
            sessions: Sessions::default(),
            controller: Controller::default(),
            proxies: Proxies::default(),
            attribution: Attribution::default(),
            proposals: VecDeque::new(),
            registrations: Vec::new(),
            needs_entry: false,
        }
    }

    pub fn has_room(&self) -> bool {
        self.command_queue.len() + self.reads.queued_count() < QUEUED_MAX
    }

    /// Whether this leader has no unapplied proposal and no pending membership change.
    pub fn is_idle(&self) -> bool {
        self.proposals.is_empty() && self.change.is_none()
    }

    /// Takes the proposal of the log entry with this index and term, if this leader made it.
    pub fn take_proposal(&mut self, index: u64, term: u64) -> Option<Proposal<C>> {
        if self.term != term || self.proposals.front()?.index != index {
            return None;
        }
        self.proposals.pop_front()
    }

    /// Removes and returns the oldest held retry, if all log entries proposed before its arrival have been applied or dropped.
    /// `applied` is the index of the last applied entry. A retry is held because those entries may grant its earlier attempt.
    pub fn take_retry(&mut self, applied: u64) -> Option<(Arc<Acquire>, OpenCall<C>)> {
        let awaited_index = self.waiters.index_awaited_by_oldest_retry()?;
        // Without pending proposals, nothing is left that could grant the earlier attempt.
        if applied < awaited_index && !self.proposals.is_empty() {
            return None;
        }
        self.waiters.pop_oldest_retry()
    }

    /// Whether anything may have to go into a new log entry.
    pub fn has_work(&self, now: ClockReading) -> bool {
        self.needs_entry
            || !self.command_queue.is_empty()
            || !self.registrations.is_empty()
            || self.waiters.are_due(now.monotonic)
    }
}

impl<C> Replica<C> {
    /// Frees a permit whose client disconnected before receiving it. A leader queues a command for that, and any other node
    /// forwards the permit to the leader.
    pub(super) fn give_back(&mut self, permit: PermitId) {
        match &mut self.leadership {
            Some(leadership) => leadership.command_queue.push_own(Command::GiveBack(permit)),
            None => self.effects.push(Effect::GiveBack(permit)),
        }
    }

    /// Records the random id (incarnation) of a member's data directory, unless an id is already recorded.
    pub(super) fn register_incarnation(&mut self, id: NodeId, incarnation: Incarnation, caller: Option<C>) {
        let changed = match self.machine.members().by_id.get(&id) {
            None => Err(MemberRefusal::NotFound(id)),
            Some(member) if member.incarnation == Some(incarnation) => Ok(MemberChange::Registered),
            Some(member) if member.incarnation.is_some() => Err(MemberRefusal::WipedData(id)),
            Some(_) => {
                // Nothing is recorded yet. The caller gets its reply when the log entry is applied.
                if let Some(leadership) = &mut self.leadership {
                    leadership
                        .registrations
                        .push((Registration { id, incarnation, log_version: None }, caller));
                }
                return;
            }
        };
        if let Some(caller) = caller {
            self.reply(caller, Ok(Reply::Changed(changed)));
        }
    }

    /// Updates the leader state when this node has won an election, begun to serve as leader, or lost leadership. Call this after
    /// every step that can change Raft's role.
    pub(super) fn update_leadership(&mut self, now: ClockReading) {
        let leads = self.node.raft.state == StateRole::Leader;
        let term = self.node.raft.term;
        if let Some(lost) = self.leadership.take_if(|leadership| !leads || leadership.term != term) {
            self.end_leadership(lost);
        }
        if !leads {
            return;
        }
        let leadership = self.leadership.get_or_insert_with(|| Leadership::new(term));
        let has_applied_own_entry = self.machine.term() == term;
        if !leadership.is_established && (has_applied_own_entry || seeded_bug!("answers-before-its-noop")) {
            leadership.is_established = true;
            // Give clients time to resend the requests from the previous leader's queue, so that they regain their order.
            leadership.waiters.begin_grace_period(now.monotonic);
            // The transport registers the peers' data directories, but not the leader's own.
            self.register_incarnation(self.config.id, self.config.incarnation, None);
        }
    }

    /// Replies to all open calls of a leadership that has ended.
    pub(super) fn end_leadership(&mut self, lost: Leadership<C>) {
        let leader = self.known_leader();
        self.forward_undelivered_permits(&lost);

        // Calls that were not proposed had no effect.
        let mut not_proposed = Vec::new();
        not_proposed.extend(lost.command_queue.into_callers());
        not_proposed.extend(lost.waiters.into_callers());
        not_proposed.extend(lost.sessions.into_callers());
        not_proposed.extend(lost.reads.into_callers());
        not_proposed.extend(lost.removal.map(|removal| removal.caller));
        not_proposed.extend(lost.registrations.into_iter().filter_map(|(_, caller)| caller));
        for caller in not_proposed {
            self.reply(caller, Err(ReplicaError::NotLeader { leader }));
        }

        // The next leader may still commit the proposals.
        for Proposal { calls, registration_callers, .. } in lost.proposals {
            let callers = calls.into_iter().flatten().map(|call| call.caller);
            for caller in callers.chain(registration_callers.into_iter().flatten()) {
                let refusal = if seeded_bug!("unknown-is-told-as-definite") {
                    ReplicaError::NotLeader { leader }
                } else {
                    ReplicaError::OutcomeUnknown
                };
                self.reply(caller, Err(refusal));
            }
        }
        if let Some(caller) = lost.change.and_then(|change| change.caller) {
            self.reply(caller, Err(ReplicaError::OutcomeUnknown));
        }
    }

    /// Forwards the permits that are still to be given back to the next leader. Commands that were already proposed may still
    /// commit, but giving a permit back twice is harmless.
    fn forward_undelivered_permits(&mut self, lost: &Leadership<C>) {
        let proposed = lost.proposals.iter().flat_map(|proposal| &proposal.entry.commands);
        for command in proposed.chain(lost.command_queue.commands()) {
            if let Command::GiveBack(permit) = command {
                self.effects.push(Effect::GiveBack(*permit));
            }
        }
    }
}
