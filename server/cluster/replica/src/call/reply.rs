//! The replies to calls.

use minicbor::{Decode, Encode};
use tollgate_history::{HistoryView, audit::AuditPage};
use tollgate_limiter::{
    CacheStatus, ClusterTime, CommandOutcome, CommandResult, Denial, FeedbackRules, LogVersion, Nanos,
    PermitId, ResourceUsage, StoredResource, WorkEstimate, WorkRejection,
};
use tollgate_monitor::{Activity, ProxyRequest, Troubles};

use super::MemberRefusal;
use crate::members::{Member, NodeId};

/// The reply to a call. It is moved many times, so large parts are boxed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// The reply to a command: the limiter's result from applying it. A denial may also be decided without a
    /// log entry.
    #[n(0)]
    Command {
        /// The outcome of the command, or its rejection.
        #[n(0)]
        result: Box<CommandResult>,
        /// How long the request waited for a leader and in the queue, including earlier attempts. Zero if it
        /// was decided immediately.
        #[cbor(n(1), default)]
        waited: Nanos,
    },
    /// The reply to [`Query::Resource`](super::Query::Resource).
    #[n(1)]
    Resource(#[n(0)] Option<Box<StoredResource>>),
    /// The reply to [`Query::Resources`](super::Query::Resources).
    #[n(2)]
    Resources {
        /// The resources, ordered by name.
        #[n(0)]
        page: Vec<StoredResource>,
        /// Whether more resources follow this page.
        #[n(1)]
        more: bool,
    },
    /// The reply to [`Query::Usage`](super::Query::Usage): the usage, which is `None` if the resource does
    /// not exist, and the resource's failed calls and proxy reports.
    #[n(3)]
    Usage(#[n(0)] Option<Box<ResourceUsage>>, #[n(1)] Option<Box<Troubles>>),
    /// The reply to [`Query::Cluster`](super::Query::Cluster) and
    /// [`Query::ClusterHere`](super::Query::ClusterHere).
    #[n(4)]
    Cluster(#[n(0)] Box<ClusterView>),
    /// The reply to a membership change or a leadership transfer.
    #[n(5)]
    Changed(#[n(0)] Result<MemberChange, MemberRefusal>),
    /// The reply to [`Query::Estimate`](super::Query::Estimate).
    #[n(6)]
    Estimate(#[n(0)] Box<Result<WorkEstimate, WorkRejection>>),
    /// The reply to [`Query::FeedbackRulesHere`](super::Query::FeedbackRulesHere). Holds the default rules if
    /// the resource is unknown.
    #[n(7)]
    FeedbackRules(#[n(0)] Box<FeedbackRules>),
    /// The reply to [`Query::History`](super::Query::History).
    #[n(8)]
    History(#[n(0)] Box<HistoryView>),
    /// The reply to [`Call::CountWork`](super::Call::CountWork).
    #[n(9)]
    WorkCounted,
    /// The reply to [`Query::Activity`](super::Query::Activity).
    #[n(12)]
    Activity(#[n(0)] Box<Activity>),
    /// The reply to [`Call::ReportProxy`](super::Call::ReportProxy).
    #[n(13)]
    ProxyListed,
    /// The reply to [`Call::ReportProxy`](super::Call::ReportProxy) if people have asked the proxy to resend
    /// failed calls or to change an import.
    #[n(22)]
    ProxyListedWith(#[n(0)] Vec<ProxyRequest>),
    /// The reply to [`Call::AskProxies`](super::Call::AskProxies): whether a proxy will get the request.
    #[n(23)]
    ProxiesAsked(#[n(0)] bool),
    /// The reply to [`Call::Heartbeat`](super::Call::Heartbeat).
    #[n(24)]
    HeartbeatReceived,
    /// The reply to [`Query::Audit`](super::Query::Audit).
    #[n(20)]
    Audit(#[n(0)] AuditPage),
    /// The reply to [`Query::Cache`](super::Query::Cache). `None` if the resource does not exist.
    #[n(21)]
    Cache(#[n(0)] Option<Box<CacheStatus>>),
}

/// Wraps the result of a command that did not wait.
impl From<CommandResult> for Reply {
    fn from(answer: CommandResult) -> Reply {
        Reply::Command { result: Box::new(answer), waited: Nanos::ZERO }
    }
}

impl Reply {
    /// The reply to a long poll whose request still waits: a denial that allows the next attempt at once.
    pub fn end_of_long_poll(waited: Nanos) -> Reply {
        let denial = Denial::others_wait(None, Nanos::ZERO);
        Reply::Command { result: Box::new(Ok(CommandOutcome::Denied(denial))), waited }
    }

    /// Whether a denial is the [end of a long poll](Self::end_of_long_poll). Any other denial asks for a
    /// pause.
    pub fn ends_long_poll(denial: &Denial) -> bool {
        *denial == Denial::others_wait(None, Nanos::ZERO)
    }

    /// Returns the permit that this reply grants, so that it can be given back if the reply cannot be
    /// delivered.
    ///
    /// Returns `None` if the reply only repeats the grant of an earlier attempt, because the client may
    /// already be using that permit.
    pub fn permit_to_give_back(&self) -> Option<PermitId> {
        match self.answer()? {
            Ok(CommandOutcome::Granted(grant)) if !grant.replayed => Some(grant.permit),
            _ => None,
        }
    }

    /// Returns the limiter's result, if the call was a command.
    pub fn answer(&self) -> Option<&CommandResult> {
        match self {
            Reply::Command { result, .. } => Some(result),
            _ => None,
        }
    }
}

/// The result of a successful membership change or leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MemberChange {
    /// The member was added as a learner.
    #[n(0)]
    Added(#[n(0)] Box<MemberView>),
    /// The member was removed.
    #[n(1)]
    Removed,
    /// Leadership was transferred to the given node.
    #[n(2)]
    Transferred(#[n(0)] NodeId),
    /// The member's incarnation was recorded.
    #[n(3)]
    Registered,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClusterView {
    /// The leader's id, or 0 if no leader is known.
    #[n(0)]
    pub leader: NodeId,
    /// The Raft term.
    #[n(1)]
    pub term: u64,
    /// The index of the last log entry that is known to be committed.
    #[n(2)]
    pub commit_index: u64,
    /// The index of the last log entry that the responding node applied.
    #[n(3)]
    pub applied_index: u64,
    /// The digest of all applied log entries.
    #[n(4)]
    pub digest: u64,
    /// The cluster time of the last applied log entry.
    #[n(5)]
    pub cluster_time: ClusterTime,
    /// The node that produced this view.
    #[n(6)]
    pub answered_by: NodeId,
    /// The members, ordered by id.
    #[n(7)]
    pub members: Vec<MemberView>,
    /// The log version that is currently in effect.
    #[cbor(n(8), default)]
    pub log_version: LogVersion,
    /// How far the log's wall time is ahead of the clocks, if that is a lot.
    #[n(9)]
    pub wall_lead: Option<Nanos>,
    /// Whether the cluster has recorded that it requires tokens.
    #[cbor(n(10), default)]
    pub requires_tokens: bool,
}

/// One member as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MemberView {
    /// The member.
    #[n(0)]
    pub member: Member,
    /// Whether the member is a voter, as opposed to a learner.
    #[n(1)]
    pub voter: bool,
    /// Whether this node had contact with the member within an election timeout. A follower can reach only
    /// itself and the leader.
    #[n(2)]
    pub reachable: bool,
    /// The index of the last log entry on the member's disk, as far as the leader knows. 0 in a follower's
    /// view.
    #[n(3)]
    pub matched_index: u64,
    /// The highest log version that the member supports, or `None` if it has not announced one.
    #[n(4)]
    pub log_version: Option<LogVersion>,
    /// Whether the member is reachable and its free disk space is below its reserve.
    #[cbor(n(5), default)]
    pub disk_is_low: bool,
    /// How far the member's wall clock is ahead of this node's (negative if it is behind). Network delay
    /// makes this uncertain, so it is the possible value closest to zero. `None` if this node has no recent
    /// reading of that clock.
    #[n(6)]
    pub clock_offset_ns: Option<i64>,
    /// Whether the member's own settings require tokens, or `None` if it has not reported them.
    #[n(7)]
    pub requires_tokens: Option<bool>,
    /// Whether the member has stopped applying the log.
    #[cbor(n(8), default)]
    pub is_stalled: bool,
    /// Whether the member's disk is far slower than the others' and than the election timeout, or is one of
    /// the slow disks that keep the cluster from electing a leader.
    #[cbor(n(9), default)]
    pub disk_is_slow: bool,
}
