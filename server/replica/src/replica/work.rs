//! Reports of work outcomes. The node that receives a report counts it in its metrics if it knows the resource, whether it leads or not.
//! Nothing is written.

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
    pub(super) fn count_work(&mut self, call: Call, caller: C, now: WallTime) {
        let allowed = match call {
            Call::OfToken { token, call } => self.allow(token, *call, now),
            call => Ok(call),
        };
        let result = match allowed {
            Ok(Call::CountWork(work)) if self.machine.limiter().has_resource(&work.resource) => {
                self.observe(Observation::WorkReported(work));
                Ok(Reply::WorkCounted)
            }
            // The leader may have created it a moment ago, or the next one, if this node was deposed without knowing it.
            Ok(_) => {
                let unknown = Read::Refused(Box::new(Ok(Err(CommandError::ResourceNotFound).into())));
                match &mut self.leadership {
                    Some(leadership) if leadership.is_established => {
                        return leadership.reads.queue(unknown, caller);
                    }
                    _ => Err(ReplicaError::NotLeader { leader: self.known_leader() }),
                }
            }
            Err(refused) => *refused,
        };
        self.reply(caller, result);
    }
}
