//! The leader decides calls, proposes log entries and replies. A [`Leader`] exists only while its node leads.
//!
//! # The path of a call
//!
//! 1. [`dispatch`] authorises the call and queues it. [`attribution`] notes its caller for the audit log.
//! 2. [`proposing`] packs the queued commands into a log entry, and proposes it.
//! 3. [`waiting`] keeps the permit requests that cannot be granted yet, until they are next.
//! 4. [`apply`] replies once the entry is applied, and runs the controller.
//!
//! A query needs no entry: [`reads`] answers it once a quorum has confirmed that this node still leads.
//! [`planning`] computes work estimates in the background.
//!
//! # Other duties
//!
//! * [`sessions`] frees the slots of workers that send no heartbeats.
//! * [`late_attempts`] gives back the permits of attempts that their clients have abandoned.
//! * [`membership`] adds, promotes and removes members, advances upgrades, and hands over leadership.
//! * [`closing`] records that the cluster requires tokens.
//! * [`monitoring`] feeds the monitor, and writes its records to the log.
//! * [`wall_step`] lets the wall time follow corrected clocks.
//!
//! # The end of a term
//!
//! The leader's state is not replicated, and ends with the leadership. A call that was not proposed had no
//! effect, and its reply says so. The next leader may still commit a proposal, so its callers get
//! `OutcomeUnknown`.

mod apply;
mod attribution;
mod closing;
mod dispatch;
mod late_attempts;
mod membership;
mod monitoring;
mod planning;
mod proposing;
mod reads;
mod sessions;
mod waiting;
mod wall_step;

use std::collections::VecDeque;

use tollgate_control::Controller;
use tollgate_limiter::{Command, LogVersion, PermitId};
use tollgate_runtime::clock::ClockReading;

use self::{
    attribution::Attribution,
    late_attempts::LateAttempts,
    membership::{DiskLag, PendingChange, RequestedRemoval},
    proposing::{CommandQueue, Proposal},
    reads::Reads,
    sessions::Sessions,
    waiting::{CallTimes, Waiters},
    wall_step::WallStep,
};
use super::{
    Effect,
    node::{ReplicaState, view::Role},
};
use crate::{call::ReplicaError, entry::Registration};

/// The maximum number of queued commands and queries. Further calls wait in the handle's queue.
const QUEUED_MAX: usize = 8_192;

/// One term of this node as the leader. Its methods borrow the [`ReplicaState`] for the state that outlasts
/// the term.
pub struct Leader<C> {
    term: u64,
    /// Whether the first log entry of the term was applied. The state then contains everything that earlier
    /// leaders acknowledged.
    is_established: bool,
    reads: Reads<C>,
    /// The membership change that was proposed and has not completed.
    change: Option<PendingChange<C>>,
    /// A request to remove a member, which is not proposed until the remaining voters have proved that they
    /// are alive.
    removal: Option<RequestedRemoval<C>>,
    /// The commands for the next log entries.
    command_queue: CommandQueue<C>,
    /// The permit requests that wait for capacity.
    waiters: Waiters<C>,
    late_attempts: LateAttempts,
    /// The workers that send heartbeats.
    sessions: Sessions<C>,
    /// Decides to pause or slow down a resource when its vendor refuses or fails calls.
    controller: Controller,
    /// The callers of administrative changes, for the audit log.
    attribution: Attribution,
    proposals: VecDeque<Proposal<C>>,
    /// Members' data directories and log versions to record in the next log entry, each with its caller, if
    /// any.
    registrations: Vec<(Registration, Option<C>)>,
    /// Whether a log entry must be proposed even without commands, for example to expire a lease or to record
    /// a new cluster's first timestamp.
    needs_entry: bool,
    /// Whether the command that closes the cluster is queued or proposed.
    is_closing: bool,
    disk_lag: DiskLag,
    wall_step: WallStep,
    call_times: CallTimes,
}

impl<C> Leader<C> {
    pub fn new(term: u64) -> Leader<C> {
        Leader {
            term,
            is_established: false,
            reads: Reads::new(term),
            change: None,
            removal: None,
            command_queue: CommandQueue::default(),
            waiters: Waiters::default(),
            late_attempts: LateAttempts::default(),
            sessions: Sessions::default(),
            controller: Controller::default(),
            attribution: Attribution::default(),
            proposals: VecDeque::new(),
            registrations: Vec::new(),
            needs_entry: false,
            is_closing: false,
            disk_lag: DiskLag::default(),
            wall_step: WallStep::NotNeeded,
            call_times: CallTimes::default(),
        }
    }

    pub fn has_room(&self) -> bool {
        self.command_queue.len() + self.reads.queued_count() < QUEUED_MAX
    }

    /// Whether this leader has no unapplied proposal and no pending membership change.
    pub fn is_idle(&self) -> bool {
        self.proposals.is_empty() && self.change.is_none()
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn is_established(&self) -> bool {
        self.is_established
    }

    pub fn role(&self, node: &ReplicaState<C>) -> Role {
        // A new cluster, or one with the data of an older release, serves only after this leader's first
        // entry. That entry starts the clock, which needs wall clock readings from a quorum, and raises the
        // log version.
        let has_current_rules = node.machine.log_version() >= LogVersion::OLDEST_PEER;
        if self.is_established && !node.is_shutting_down && has_current_rules {
            Role::Serving
        } else {
            Role::Elected
        }
    }

    /// Marks this leader as established once it has applied the first entry of its term.
    pub fn establish_if_ready(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        let has_applied_own_entry = node.machine.term() == self.term;
        if !self.is_established && has_applied_own_entry {
            self.is_established = true;
            // Give clients time to resend the requests from the previous leader's queue, so that they regain
            // their order.
            self.waiters.begin_grace_period(now.monotonic);
            // The transport registers the peers' data directories, but not the leader's own.
            self.register_incarnation(node, node.config.id, node.config.incarnation, None);
        }
    }

    /// Queues a command that frees an undelivered permit.
    pub fn give_back(&mut self, permit: PermitId) {
        self.command_queue.push_own(Command::GiveBack(permit));
    }

    /// Runs the leader's periodic checks.
    pub fn tick(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        self.request_entry_if_lease_is_due(node, now);
        self.check_session_timeouts(node, now);
        self.sample_queues_if_due(node, now);
        self.waiters.queue.sweep_jobs(now.monotonic);
        self.call_times.tick(now.monotonic);
        self.advance_upgrade(node);
        self.close_if_all_require_tokens(node);
        self.step_wall_back_if_due(node, now);
        self.decide_removal(node);
        self.promote_learners(node);
        self.propose_after_change(node);
        self.transfer_if_disk_is_low(node);
        self.transfer_if_disk_is_slow(node, now.monotonic);
        self.sweep_monitor_if_due(node, now);
    }

    /// Passes the queued commands and queries to Raft, and a transfer of leadership that is due.
    pub fn flush(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        self.propose(node, now);
        self.begin_read_round(node);
        self.advance_transfer(node);
    }

    /// Ends the leadership, and replies to all open calls.
    pub fn step_down(self, node: &mut ReplicaState<C>) {
        let leader = node.known_leader(Role::NotLeader);
        self.forward_undelivered_permits(node);
        node.monitor.step_down();

        // A command that was not proposed had no effect. The next leader may still commit the proposals.
        let not_proposed = self
            .command_queue
            .into_calls()
            .chain(self.waiters.into_calls())
            .chain(self.sessions.into_calls());
        let mut commands: Vec<_> =
            not_proposed.map(|call| (call, ReplicaError::NotLeader { leader })).collect();
        let mut registering = Vec::new();
        for Proposal { calls, registration_callers, .. } in self.proposals {
            commands.extend(calls.into_iter().flatten().map(|call| (call, ReplicaError::OutcomeUnknown)));
            registering.extend(registration_callers.into_iter().flatten());
        }
        commands.sort_by_key(|(call, _)| call.number);
        for (call, error) in commands {
            node.reply(call.caller, Err(error));
        }

        let mut not_proposed = Vec::from_iter(self.reads.into_callers());
        not_proposed.extend(self.removal.map(|removal| removal.caller));
        not_proposed.extend(self.registrations.into_iter().filter_map(|(_, caller)| caller));
        for caller in not_proposed {
            node.reply(caller, Err(ReplicaError::NotLeader { leader }));
        }
        for caller in registering {
            node.reply(caller, Err(ReplicaError::OutcomeUnknown));
        }
        if let Some(caller) = self.change.and_then(|change| change.caller) {
            node.reply(caller, Err(ReplicaError::OutcomeUnknown));
        }
    }

    /// Forwards the permits that are still to be given back to the next leader. Commands that were already
    /// proposed may still commit, but giving a permit back twice is harmless.
    fn forward_undelivered_permits(&self, node: &mut ReplicaState<C>) {
        let proposed = self.proposals.iter().flat_map(|proposal| &proposal.entry.commands);
        for command in proposed.chain(self.command_queue.commands()) {
            if let Command::GiveBack(permit) = command {
                node.effects.push(Effect::GiveBack(*permit));
            }
        }
    }
}
