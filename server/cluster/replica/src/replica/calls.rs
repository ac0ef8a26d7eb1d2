//! Receives each new call. Any node answers a few kinds of call. The others go to the
//! [`Leader`](super::leader::Leader), or are rejected if this node does not lead.
//!
//! A call may arrive inside two wrappers: `OfActor` names its sender for the audit log, and `OfToken` names
//! its access token.

use tollgate_limiter::{CommandError, WallTime};
use tollgate_runtime::clock::ClockReading;

use super::{Replica, node::view::Role};
use crate::{
    call::{Call, OpenCall, Query, ReplicaError, Reply},
    observer::Observation,
};

impl<C> Replica<C> {
    /// Answers, queues or rejects a new call. Commands are proposed later, by [`Replica::flush`].
    pub(super) fn handle_call(&mut self, call: Call, open: OpenCall<C>, now: ClockReading) {
        let (call, actor) = match call {
            Call::OfActor { actor, call } => (*call, Some(actor)),
            call => (call, None),
        };
        if let Some(reply) = self.answer_locally(&call, now) {
            return self.node.reply(open.caller, Ok(reply));
        }
        if call.counts_work() {
            return self.count_work(call, open.caller, now.wall);
        }
        if let Err(refusal) = self.node.check_log_version_allows(&call) {
            return self.node.reply(open.caller, Err(refusal));
        }
        if self.node.is_shutting_down {
            return self.node.reply(open.caller, Err(ReplicaError::ShuttingDown));
        }
        match &mut self.leader {
            Some(leader) if leader.role(&self.node) == Role::Serving => {
                leader.handle_call(&mut self.node, call, actor, open, now)
            }
            _ => self.redirect(open.caller),
        }
    }

    /// Answers the queries whose names end in `Here`, which any node may answer. Returns `None` if the call
    /// needs the leader.
    fn answer_locally(&self, call: &Call, now: ClockReading) -> Option<Reply> {
        let Call::Query(query) = call else { return None };
        match query {
            Query::ClusterHere => {
                Some(Reply::Cluster(Box::new(self.node.view_with_clocks(self.role(), now))))
            }
            // If this node does not know the permit, let the leader answer, because this node may not have
            // applied the grant yet. Returning default feedback rules instead would make nodes interpret the
            // same vendor response differently.
            Query::FeedbackRulesHere(target) => {
                let rules = self.node.releases.feedback_rules(target, self.node.machine.limiter())?;
                Some(Reply::FeedbackRules(Box::new(rules)))
            }
            _ => None,
        }
    }

    /// Authorises a `Call::CountWork`, passes its counts of failed tasks and batched records to this node's
    /// metrics, and replies. Nothing is written to the log.
    fn count_work(&mut self, call: Call, caller: C, now: WallTime) {
        let call = match call {
            Call::OfToken { token, call } => match self.node.access().authorise(token, *call, now) {
                Ok(authorised_call) => authorised_call,
                Err(rejection_reply) => return self.node.reply(caller, *rejection_reply),
            },
            call => call,
        };
        match call {
            Call::CountWork(work) if self.node.machine.limiter().view().has_resource(&work.resource) => {
                self.node.observe(Observation::WorkReported(work));
                self.node.reply(caller, Ok(Reply::WorkCounted));
            }
            _ => self.refuse_work_for_unknown_resource(caller),
        }
    }

    /// This node's state may be outdated, so it reports the resource as missing only once a quorum confirms
    /// that it is the leader.
    fn refuse_work_for_unknown_resource(&mut self, caller: C) {
        match &mut self.leader {
            Some(leader) if leader.is_established() => {
                // The limiter's errors travel inside a `Reply`. The outer `Result` is only for the replica's
                // own errors.
                let not_found: Reply = Err(CommandError::ResourceNotFound).into();
                leader.reject_once_confirmed(Box::new(Ok(not_found)), caller);
            }
            _ => self.redirect(caller),
        }
    }

    /// Rejects a call that needs the leader, and names the leader if it is known.
    fn redirect(&mut self, caller: C) {
        let leader = self.node.known_leader(self.role());
        self.node.reply(caller, Err(ReplicaError::NotLeader { leader }));
    }
}
