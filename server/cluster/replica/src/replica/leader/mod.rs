//! The leader proposes log entries and replies. A [`Leader`] exists only while its node leads.
//!
//! # The path of a call
//!
//! 1. [`dispatch`] authorises the call. It passes a command to the [`Scheduler`], which decides when the
//!    command goes into the log, and keeps it until it ends. [`attribution`] names its caller for the audit
//!    log.
//! 2. [`proposing`] stamps the scheduler's next batch, and proposes it as a log entry.
//! 3. [`apply`] applies the committed entry, and returns the results to the scheduler.
//! 4. [`exits`] turns the commands that have ended into replies.
//!
//! A query needs no entry: [`reads`] answers it once a quorum has confirmed that this node still leads. A
//! final error without an entry waits there too. [`planning`] computes work estimates in the background.
//!
//! # Other duties
//!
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
mod exits;
mod membership;
mod monitoring;
mod planning;
mod proposing;
mod reads;
mod wall_step;

use std::collections::VecDeque;

use tollgate_limiter::{Command, LogVersion, PermitId};
use tollgate_runtime::clock::ClockReading;
use tollgate_scheduler::{Reachability, Scheduler};

use self::{
    membership::{DiskLag, Membership},
    proposing::Proposal,
    reads::Reads,
    wall_step::WallStep,
};
use super::{
    Effect,
    node::{ReplicaState, view::Role},
};
use crate::{
    call::{CallNumber, ReplicaError},
    observer::Observation,
};

/// The maximum number of queued commands and queries. Further calls wait in the handle's queue.
const QUEUED_MAX: usize = 8_192;

/// One term of this node as the leader. Its methods borrow the [`ReplicaState`] for the state that outlasts
/// the term.
pub struct Leader<C> {
    term: u64,
    /// Whether the first log entry of the term was applied. The state then contains everything that earlier
    /// leaders acknowledged.
    is_established: bool,
    /// The commands that are not applied yet.
    scheduler: Scheduler<C>,
    /// The entries that are proposed and not applied yet, one for each of the scheduler's batches in flight.
    proposals: VecDeque<Proposal<C>>,
    reads: Reads<C>,
    membership: Membership<C>,
    /// Whether a log entry must be proposed even without commands, for example to expire a lease or to record
    /// a new cluster's first timestamp.
    needs_entry: bool,
    /// Whether the command that closes the cluster is queued or proposed.
    is_closing: bool,
    disk_lag: DiskLag,
    wall_step: WallStep,
}

impl<C> Leader<C> {
    pub fn new(term: u64) -> Leader<C> {
        Leader {
            term,
            is_established: false,
            scheduler: Scheduler::default(),
            proposals: VecDeque::new(),
            reads: Reads::new(term),
            membership: Membership::default(),
            needs_entry: false,
            is_closing: false,
            disk_lag: DiskLag::default(),
            wall_step: WallStep::NotNeeded,
        }
    }

    pub fn has_room(&self) -> bool {
        self.scheduler.queued_count() + self.reads.queued_count() < QUEUED_MAX
    }

    /// Whether this leader has no unapplied proposal and no pending membership change.
    pub fn is_idle(&self) -> bool {
        self.proposals.is_empty() && !self.membership.is_changing()
    }

    pub fn scheduler(&self) -> &Scheduler<C> {
        &self.scheduler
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
            self.scheduler.begin_grace_period(now.monotonic);
            // The transport registers the peers' data directories, but not the leader's own.
            self.register_incarnation(node, node.config.id, node.config.incarnation, None);
        }
    }

    /// Queues a command that frees an undelivered permit.
    pub fn give_back(&mut self, permit: PermitId) {
        self.scheduler.submit_own(Command::GiveBack(permit));
    }

    /// Handles a client's cancellation of a permit request.
    pub fn cancel(&mut self, node: &mut ReplicaState<C>, number: CallNumber, now: ClockReading) {
        self.scheduler.cancel(number, now.monotonic);
        self.send_exits(node, now.monotonic);
    }

    /// Runs the leader's periodic checks.
    pub fn tick(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        self.request_entry_if_lease_is_due(node, now);
        self.check_workers(node, now);
        self.sample_queues_if_due(node, now);
        self.scheduler.sweep_jobs(now.monotonic);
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
    pub fn step_down(mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        // The next leader gives these permits back. A proposed return may still commit, but giving a permit
        // back twice is harmless.
        node.effects.extend(self.scheduler.undelivered_permits().map(Effect::GiveBack));
        for exit in self.scheduler.step_down() {
            exits::send(node, &mut self.reads, exit, now.monotonic);
        }
        node.monitor.step_down();

        let leader = node.known_leader(Role::NotLeader);
        let (not_proposed, changing) = self.membership.into_callers();
        for caller in self.reads.into_callers().chain(not_proposed) {
            node.reply(caller, Err(ReplicaError::NotLeader { leader }));
        }
        let registering = self.proposals.into_iter().flat_map(|proposal| proposal.registration_callers);
        for caller in registering.flatten().chain(changing) {
            node.reply(caller, Err(ReplicaError::OutcomeUnknown));
        }
    }

    /// Lets the scheduler look for workers whose heartbeats have stopped.
    fn check_workers(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        let members = node.machine.members().by_id.keys();
        let reachability = Reachability {
            peers_in_contact: members.filter(|id| node.recent_peer(**id).is_some()).count(),
            is_overloaded: !self.has_room() || node.has_lagging_connections(),
        };
        let permits = self.scheduler.check_workers(reachability, node.context(node.queue_time(now)));
        self.send_exits(node, now.monotonic);
        if permits > 0 {
            node.observe(Observation::WorkersSilent { permits });
        }
    }
}
