//! Handles clients' reports of work outcomes. Any node that knows the resource counts the report in its own metrics. Nothing is
//! written to the log.

use tollgate_limiter::{CommandError, WallTime};

use super::{
    super::{
        call::{Call, ReplicaError, Reply},
        observer::Observation,
    },
    Replica,
    reads::Read,
};

impl<C> Replica<C> {
    /// Authorises a `Call::CountWork`, passes its counts of failed tasks and batched records to the metrics, and replies.
    pub(super) fn count_work(&mut self, call: Call, caller: C, now: WallTime) {
        let call = match call {
            Call::OfToken { token, call } => match self.authorise(token, *call, now) {
                Ok(authorised_call) => authorised_call,
                Err(rejection_reply) => return self.reply(caller, *rejection_reply),
            },
            call => call,
        };
        match call {
            Call::CountWork(work) if self.machine.limiter().has_resource(&work.resource) => {
                self.observe(Observation::WorkReported(work));
                self.reply(caller, Ok(Reply::WorkCounted));
            }
            _ => self.refuse_work_for_unknown_resource(caller),
        }
    }

    /// This node's state may be outdated, so it reports the resource as missing only once a quorum confirms that it is the leader.
    fn refuse_work_for_unknown_resource(&mut self, caller: C) {
        if let Some(leadership) = &mut self.leadership
            && leadership.is_established
        {
            // The limiter's errors travel inside a `Reply`. The outer `Result` is only for the replica's own errors.
            let not_found: Reply = Err(CommandError::ResourceNotFound).into();
            let prepared_reply: Result<Reply, ReplicaError> = Ok(not_found);
            // The queue of reads holds the reply back until that confirmation.
            leadership.reads.queue(Read::Refused(Box::new(prepared_reply)), caller);
        } else {
            let leader = self.known_leader();
            self.reply(caller, Err(ReplicaError::NotLeader { leader }));
        }
    }
}
