//! Pings on a permit stream. A load balancer answers HTTP/2 pings itself, so they neither reveal a frozen
//! node nor keep the balancer from ending a silent stream. A call with only an id does both, because every
//! node answers it at once.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tollgate_proto::v1;
use tonic::Status;

/// Time is counted in ticks, so that a pause of this process counts only once.
const TICK: Duration = Duration::from_secs(1);
const TICKS_BETWEEN_PINGS: u32 = 5;
const TICKS_UNTIL_TIMEOUT: u32 = 3;

/// The id of every ping. No other call has it.
pub(crate) const PING_ID: u64 = u64::MAX;

pub(crate) fn ping() -> v1::StreamCall {
    v1::StreamCall { id: PING_ID, ..Default::default() }
}

/// Says when to ping, and notices a ping without an answer.
pub(crate) struct PingTimer {
    ticks: Interval,
    ticks_since_ping: u32,
    awaits_message: bool,
}

impl PingTimer {
    pub(crate) fn start() -> PingTimer {
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        PingTimer { ticks, ticks_since_ping: 0, awaits_message: false }
    }

    /// Records any message of the node.
    pub(crate) fn record_message(&mut self) {
        self.awaits_message = false;
    }

    /// Waits until the next ping is due. Fails if the node has sent nothing since the last ping. Cancel safe.
    pub(crate) async fn due(&mut self) -> Result<(), Status> {
        while self.ticks_since_ping < TICKS_BETWEEN_PINGS {
            self.ticks.tick().await;
            self.ticks_since_ping += 1;
            if self.awaits_message && self.ticks_since_ping >= TICKS_UNTIL_TIMEOUT {
                return Err(Status::unavailable("the node did not respond to a ping"));
            }
        }
        self.ticks_since_ping = 0;
        self.awaits_message = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_ping_without_any_message_after_it_fails_the_stream() {
        let mut timer = PingTimer::start();
        timer.due().await.unwrap();
        timer.record_message();
        timer.due().await.unwrap();
        timer.due().await.unwrap_err();
    }
}
