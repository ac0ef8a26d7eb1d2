//! The calls that a replica accepts, with their replies and errors. They pass through the replica's handle,
//! and over the stream on which a follower forwards calls to the leader. Like log entries, they are encoded
//! by `minicbor` with numbered fields.

mod error;
mod heartbeat;
mod query;
mod reply;
mod work_report;

use std::{fmt, sync::Arc};

use minicbor::{Decode, Encode};
use tollgate_history::audit::{Action, Actor};
use tollgate_limiter::{Command, LogVersion, Nanos, Priority, RequestId, SessionId, TokenId};
use tollgate_monitor::{ProxyReport, ProxyRequest};

pub use tollgate_scheduler::{CallNumber, FullQueue, Wait};

pub use self::{
    error::{MemberRefusal, ReplicaError, TransferObstacle},
    heartbeat::Heartbeat,
    query::Query,
    reply::{ClusterView, MemberChange, MemberView, Reply},
    work_report::WorkReport,
};
use super::members::{Member, NodeId};

/// The number of a request's first attempt. The number 0 means the same.
const FIRST_ATTEMPT: u32 = 1;

/// Identifies a call that has no reply yet, within the node that decides it.
#[derive(Debug)]
pub struct OpenCall<C> {
    /// Identifies the call when its client cancels it.
    pub number: CallNumber,
    /// Where the reply goes.
    pub caller: C,
}

impl<C> OpenCall<C> {
    /// Identifies a call that has just arrived.
    pub fn new(number: CallNumber, caller: C) -> OpenCall<C> {
        OpenCall { number, caller }
    }
}

/// A request to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Call {
    /// Change the limiter's state, through the log.
    #[n(0)]
    Command {
        /// The command to apply.
        #[n(0)]
        command: Command,
        /// The attempt number: 0 or 1 for the first attempt of a request. A retry is always decided through
        /// the Raft log, because an earlier attempt may already have been granted.
        #[n(1)]
        attempt: u32,
        /// How long an acquire may wait in the queue. If `None`, the command is decided immediately.
        #[n(2)]
        wait: Option<Wait>,
        /// The session of the worker that requests a permit or cancels a call, if it has named one.
        #[n(3)]
        session: Option<SessionId>,
    },
    /// Tell the leader that a worker is alive.
    #[n(22)]
    Heartbeat(#[n(0)] Heartbeat),
    /// Read state with a linearizable query.
    #[n(1)]
    Query(#[n(0)] Query),
    /// Add a member as a learner. The leader promotes it to voter once it has caught up.
    #[n(2)]
    AddMember(#[n(0)] Member),
    /// Remove a member.
    #[n(3)]
    RemoveMember(#[n(0)] NodeId),
    /// Transfer leadership to this voter. With 0, the leader chooses the fittest voter.
    #[n(4)]
    TransferLeadership(#[n(0)] NodeId),
    /// Record the data directory of a member. Only the leader's own transport calls this, when it first
    /// connects to a member whose data directory is not known yet.
    #[n(5)]
    RegisterIncarnation {
        /// The member's id.
        #[n(0)]
        id: NodeId,
        /// The member's [incarnation](crate::members::Incarnation).
        #[n(1)]
        incarnation: u64,
    },
    /// Change the addresses of a member.
    #[n(6)]
    MoveMember(#[n(0)] Member),
    /// A call made with an access token, executed only if the token allows it. The call is wrapped so that a
    /// version without token support rejects it, instead of executing it unchecked.
    #[n(7)]
    OfToken {
        /// The caller's token.
        #[n(0)]
        token: TokenId,
        /// The wrapped call.
        #[n(1)]
        call: Box<Call>,
    },
    /// Add a client's counts of finished and failed work to the metrics of the called node, leader or not. A
    /// node that does not know the resource rejects the call with [`ReplicaError::NotLeader`].
    #[n(8)]
    CountWork(#[n(0)] WorkReport),
    /// Assign an id to a node that has none, and add the node as a learner. Only the leader's own transport
    /// makes this call, after it has verified that the node's data directory is reachable at the given peer
    /// address.
    #[n(16)]
    Admit(#[n(0)] Member),
    /// Report a proxy's statistics to the leader, which shows them in its
    /// [`Activity`](tollgate_monitor::Activity) for a few seconds. The log records only which proxies should
    /// be running, and the backlogs and problems that they may leave behind.
    #[n(12)]
    ReportProxy(#[n(0)] Box<ProxyReport>),
    /// Ask a resource's proxies to resend failed deferred calls, or to change an import. The leader keeps the
    /// request in memory, and delivers it in the reply to a proxy's next report.
    #[n(21)]
    AskProxies(#[n(0)] ProxyRequest),
    /// A call that the audit log records, together with who made it. Only the node's request router adds this
    /// wrapper, always outside the token wrapper. Of the methods in this file, only [`Call::token`] looks
    /// inside it.
    #[n(20)]
    OfActor {
        /// The caller to record in the audit log.
        #[n(0)]
        actor: Box<Actor>,
        /// The wrapped call.
        #[n(1)]
        call: Box<Call>,
    },
}

/// Wraps a command as a first attempt that does not wait in the queue.
impl From<Command> for Call {
    fn from(command: Command) -> Call {
        Call::Command { command, attempt: 0, wait: None, session: None }
    }
}

impl Call {
    /// Returns the caller's token, if the call has one.
    pub fn token(&self) -> Option<TokenId> {
        match self {
            Call::OfToken { token, .. } => Some(*token),
            Call::OfActor { call, .. } => call.token(),
            _ => None,
        }
    }

    /// Returns how long the call may wait in the queue, or `None` if it must be decided immediately.
    pub fn wait(&self) -> Option<Wait> {
        match self {
            Call::OfToken { call, .. } => call.wait(),
            Call::Command { wait, .. } => *wait,
            _ => None,
        }
    }

    /// Whether the call asks for a permit.
    pub fn is_acquire(&self) -> bool {
        match self {
            Call::OfToken { call, .. } => call.is_acquire(),
            call => matches!(call, Call::Command { command: Command::Acquire(_), .. }),
        }
    }

    /// Whether the call is a read-only query.
    pub fn is_query(&self) -> bool {
        match self {
            Call::OfToken { call, .. } => call.is_query(),
            call => matches!(call, Call::Query(_)),
        }
    }

    /// Whether the call is idempotent, so that it may be repeated when its outcome is unknown.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Call::OfToken { call, .. } => call.is_repeatable(),
            Call::Query(_) | Call::ReportProxy(_) | Call::Heartbeat(_) => true,
            Call::Command { command, .. } => is_repeatable_command(command),
            // A repeated removal finds that the member is already removed.
            Call::RemoveMember(_) => true,
            _ => false,
        }
    }

    /// Adds `times` to the call's attempt number. Use it when the client's gRPC library has resent the call
    /// automatically, because the client's own attempt number does not count those retries.
    pub fn count_automatic_retries(&mut self, times: u32) {
        if let Call::Command { attempt, .. } = self.without_token_mut()
            && times > 0
        {
            *attempt = (*attempt).max(FIRST_ATTEMPT).saturating_add(times);
        }
    }

    /// Lets a request of low priority skip its turns, because it is part of a batch.
    pub fn mark_as_in_batch(&mut self) {
        if let Call::Command { command: Command::Acquire(acquire), wait: Some(wait), .. } =
            self.without_token_mut()
        {
            wait.is_in_batch = acquire.priority == Priority::Low;
        }
    }

    /// Marks the call as a retry by increasing its attempt number. The leader always decides a retry through
    /// the Raft log, because an earlier attempt may have been granted.
    pub fn count_attempt(&mut self) {
        if let Call::Command { attempt, .. } = self.without_token_mut() {
            *attempt = attempt.saturating_add(1).max(FIRST_ATTEMPT + 1);
        }
    }

    /// Before a retry, records how long the request has already waited, so that it keeps its position in the
    /// queue.
    ///
    /// `first_wait` holds the wait settings of the first attempt, which got no reply. `elapsed` is the time
    /// since that attempt began.
    pub fn record_time_waited(&mut self, first_wait: Wait, elapsed: Nanos) {
        if let Call::Command { wait: Some(wait), .. } = self.without_token_mut() {
            wait.waited_for = first_wait.before() + elapsed;
        }
    }

    /// Whether the call is [`Call::CountWork`], with or without a token.
    pub fn counts_work(&self) -> bool {
        match self {
            Call::OfToken { call, .. } => call.counts_work(),
            call => matches!(call, Call::CountWork(_)),
        }
    }

    /// Whether the audit log records the call when it succeeds.
    pub fn is_audited(&self) -> bool {
        match self {
            Call::OfToken { call, .. } => call.is_audited(),
            Call::Command { command, .. } => Action::from_command(command).is_some(),
            call => matches!(
                call,
                Call::AddMember(_) | Call::Admit(_) | Call::MoveMember(_) | Call::RemoveMember(_)
            ),
        }
    }

    /// Returns the call without its token wrapper.
    fn without_token_mut(&mut self) -> &mut Call {
        match self {
            Call::OfToken { call, .. } => call,
            call => call,
        }
    }

    /// Returns the log version that all members must support before this call can be executed.
    pub fn required_log_version(&self) -> LogVersion {
        match self {
            Call::Command { command, .. } => command.required_log_version(),
            Call::OfToken { call, .. } => call.required_log_version(),
            _ => LogVersion::OLDEST_PEER,
        }
    }

    /// Assigns a request id to a request that may wait and has no id. The leader may change during a long
    /// wait, and the id makes the retry safe.
    pub fn assign_request_id_if_waiting(&mut self, generate_id: impl FnOnce() -> RequestId) {
        if let Call::Command { command: Command::Acquire(acquire), wait: Some(_), .. } =
            self.without_token_mut()
            && acquire.request_id.is_none()
        {
            // Each team has its own namespace of request ids.
            let id = match acquire.team {
                Some(team) => generate_id().of_team(team),
                None => generate_id(),
            };
            Arc::make_mut(acquire).request_id = Some(id);
        }
    }
}

/// Whether applying the command twice is harmless.
fn is_repeatable_command(command: &Command) -> bool {
    match command {
        Command::Acquire(acquire) => acquire.request_id.is_some(),
        // Repeating a renewal is safe. The client measures the lease from its first attempt, so after a
        // repeat the lease only lasts longer than the client assumes.
        Command::Renew(_) => true,
        // This command drops vendor responses that were stored for other workers to reuse. Dropping them
        // twice is harmless.
        Command::InvalidateResults(_) => true,
        // Repeating these commands has the same effect as applying them once.
        Command::WatchCache(_) | Command::ReportWrite(_) | Command::ClaimRefresh(_) => true,
        // Each chunk of a backup that is being restored has an id and an offset, by which a duplicate is
        // recognised.
        Command::Restore(_) => true,
        // Feedback is safe to repeat only if it names its permit, because a duplicate is recognised by the
        // permit's id.
        Command::Report(report) => report.permit.is_some(),
        _ => false,
    }
}

/// A permission that a token can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Permission {
    /// Acquire, renew, report and release permits.
    #[n(0)]
    Permits,
    /// Read resource definitions and usage.
    #[n(1)]
    Reading,
    /// Change resources, members and tokens.
    #[n(2)]
    Administration,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Permission::Permits => "permits",
            Permission::Reading => "reading",
            Permission::Administration => "administration",
        })
    }
}
