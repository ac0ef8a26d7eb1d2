//! The thread that computes plans: one at a time, so that they take at most one core from the requests for permits.

use std::{
    sync::mpsc::{SyncSender, TrySendError, sync_channel},
    thread,
};

use tollgate_limiter::Nanos;

use super::super::{call::ReplicaError, replica::Planning, replies::ReplySender};

/// Plans that wait for the thread; beyond it, calls are refused as overload.
const WAITING_MAX: usize = 32;

/// When a refused caller may try again: most plans take some milliseconds.
const RETRY_AFTER: Nanos = Nanos::from_secs(1);

/// Sends plans to the thread, which ends when this value is dropped.
pub(super) struct Planner {
    plans: SyncSender<(Box<Planning>, ReplySender)>,
}

impl Planner {
    pub fn start() -> std::io::Result<Planner> {
        let (plans, waiting) = sync_channel::<(Box<Planning>, ReplySender)>(WAITING_MAX);
        thread::Builder::new().name("planner".to_owned()).spawn(move || {
            for (planning, caller) in waiting {
                if !caller.is_closed() {
                    // A caller that has gone meanwhile needs no reply.
                    let _ = caller.send(Ok(planning.carry_out()));
                }
            }
        })?;
        Ok(Planner { plans })
    }

    pub fn plan(&self, planning: Box<Planning>, caller: ReplySender) {
        if let Err(TrySendError::Full((_, caller)) | TrySendError::Disconnected((_, caller))) =
            self.plans.try_send((planning, caller))
        {
            // A caller that has gone meanwhile needs no reply.
            let _ = caller.send(Err(ReplicaError::Overloaded { retry_after: RETRY_AFTER }));
        }
    }
}
