//! The thread that estimates how long a given amount of work would take under the limits. It computes one
//! estimate at a time, so that estimates take at most one core away from permit requests.

use std::{
    sync::mpsc::{SyncSender, TrySendError, sync_channel},
    thread,
};

use tollgate_limiter::Nanos;

use super::super::{call::ReplicaError, replica::EstimateJob, replies::ReplySender};

/// The maximum number of work estimates queued for the thread. Further requests get an overload error.
const WAITING_MAX: usize = 32;

/// The retry delay suggested to a client when too many work estimates are queued. Most estimates take a few
/// milliseconds.
const RETRY_AFTER: Nanos = Nanos::from_secs(1);

/// Sends requests for work estimates to the thread that computes them. The thread ends when this value is
/// dropped.
pub(super) struct Planner {
    plans: SyncSender<(Box<EstimateJob>, ReplySender)>,
}

impl Planner {
    pub fn start() -> std::io::Result<Planner> {
        let (plans, waiting) = sync_channel::<(Box<EstimateJob>, ReplySender)>(WAITING_MAX);
        thread::Builder::new().name("planner".to_owned()).spawn(move || {
            for (planning, caller) in waiting {
                if !caller.is_closed() {
                    // The send fails only if the caller has disconnected, and then no reply is needed.
                    let _ = caller.send(Ok(planning.run()));
                }
            }
        })?;
        Ok(Planner { plans })
    }

    pub fn plan(&self, planning: Box<EstimateJob>, caller: ReplySender) {
        if let Err(TrySendError::Full((_, caller)) | TrySendError::Disconnected((_, caller))) =
            self.plans.try_send((planning, caller))
        {
            // The send fails only if the caller has disconnected, and then no reply is needed.
            let _ = caller.send(Err(ReplicaError::Overloaded { retry_after: RETRY_AFTER }));
        }
    }
}
