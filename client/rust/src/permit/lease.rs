//! Until when a permit may be used, by the clock rule; and the task that keeps its lease alive.

use std::time::Duration;

use tokio::{sync::watch, task::AbortHandle, time::sleep};

use crate::{
    client::Client,
    clock::{End, SleepAwareInstant},
    error::Error,
};

/// The client stops this fraction (one part in so many: ρ = 0.001) before the end that the server states, because the
/// monotonic clocks of two machines may run at different rates. Crystals differ by less than 1 in 10,000, and NTP slews
/// by at most 1 in 2,000.
pub const CLOCK_RATE_TOLERANCE: u32 = 1_000;

/// How long the cluster lets a permit hold its slots without a renewal where a resource says nothing else.
pub(crate) const LEASE_DEFAULT: Duration = Duration::from_secs(60);

/// A lease is renewed when this part of it has passed: two more tries fit in before it ends.
const RENEW_AFTER: u32 = 3;

/// Between two calls to renew a lease that failed, each of which is a whole row of tries.
const RENEW_PAUSE: Duration = Duration::from_millis(100);

/// How much of `span` on the server's clock has certainly not passed before it is over on this machine's.
pub(crate) fn safe(span: Duration) -> Duration {
    (span - span / CLOCK_RATE_TOLERANCE).saturating_sub(Duration::from_nanos(1))
}

/// What is known of a lease.
#[derive(Clone, Copy, Debug)]
enum Hold {
    Until(End),
    /// The server says so, or could not be asked in time. It never comes back.
    Lost,
}

/// A lease, renewed in the background unless that was not wanted.
pub(crate) struct Lease {
    hold: watch::Sender<Hold>,
    renewal: Option<AbortHandle>,
}

impl Lease {
    /// A lease that ends by itself.
    pub(crate) fn fixed(granted_from: SleepAwareInstant, span: Duration) -> Lease {
        Lease { hold: watch::Sender::new(Hold::Until(granted_from.lasting(safe(span)))), renewal: None }
    }

    /// A lease that a task renews until [`Lease::stop_renewing`], for `asked` each time (by default the resource's).
    pub(crate) fn renewed(
        client: Client,
        permit_id: String,
        asked: Option<Duration>,
        granted_from: SleepAwareInstant,
        span: Duration,
    ) -> Lease {
        let end = granted_from.lasting(safe(span));
        let hold = watch::Sender::new(Hold::Until(end));
        let renewal = Renewal { client, permit_id, asked, hold: hold.clone() };
        let task = renewal.client.runtimes().returning.clone().spawn(renewal.keep(granted_from, span));
        Lease { hold, renewal: Some(task.abort_handle()) }
    }

    /// How much longer the slots are held for certain. Reads the clock beside what the task last said: the task is late
    /// when the runtime is blocked, or the machine has slept.
    pub(crate) fn left(&self) -> Duration {
        match *self.hold.borrow() {
            Hold::Until(end) => end.left(),
            Hold::Lost => Duration::ZERO,
        }
    }

    /// Waits until it is not held any more.
    pub(crate) async fn lost(&self) {
        let mut hold = self.hold.subscribe();
        loop {
            let Hold::Until(end) = *hold.borrow_and_update() else { return };
            tokio::select! {
                // First, because both are ready when a blocked runtime wakes up after a renewal.
                biased;
                Ok(()) = hold.changed() => {}
                () = end.reached() => return,
            }
        }
    }

    pub(crate) fn is_renewed(&self) -> bool {
        self.renewal.is_some()
    }

    /// Its permit is given back.
    pub(crate) fn lose(&self) {
        self.stop_renewing();
        self.hold.send_replace(Hold::Lost);
    }

    pub(crate) fn stop_renewing(&self) {
        if let Some(task) = &self.renewal {
            task.abort();
        }
    }
}

/// Keeps a lease alive.
struct Renewal {
    client: Client,
    permit_id: String,
    asked: Option<Duration>,
    hold: watch::Sender<Hold>,
}

impl Renewal {
    async fn keep(self, mut from: SleepAwareInstant, mut span: Duration) {
        loop {
            from.lasting(span / RENEW_AFTER).reached().await;
            let end = from.lasting(safe(span));
            let renewed = self.renew(end).await;
            // What was over for a moment may have been taken for lost, so it stays lost.
            let Some((asked_at, lease)) = renewed.filter(|_| !end.is_over()) else {
                self.hold.send_replace(Hold::Lost);
                return;
            };
            (from, span) = (asked_at, lease);
            self.hold.send_replace(Hold::Until(from.lasting(safe(span))));
        }
    }

    /// Tries for as long as the lease lasts; none when it is lost. A node that cannot renew it takes nothing of what is sure.
    async fn renew(&self, end: End) -> Option<(SleepAwareInstant, Duration)> {
        while !end.is_over() {
            let renewal = self.client.renew(&self.permit_id).lease_if(self.asked).deadline(end.left());
            match renewal.ask().await {
                Ok(renewed) => return Some((renewed.asked_at, renewed.message)),
                Err(
                    error @ (Error::PermitEnded { .. } | Error::NotFound { .. } | Error::Conflict { .. }),
                ) => {
                    tracing::warn!(permit_id = self.permit_id, %error, "lease lost: stop using the permit");
                    return None;
                }
                Err(error) => {
                    tracing::debug!(permit_id = self.permit_id, %error, "a lease is not renewed yet");
                    sleep(RENEW_PAUSE.min(end.left())).await;
                }
            }
        }
        tracing::warn!(permit_id = self.permit_id, "lease over, and not renewed: stop using the permit");
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_before_the_servers_clock_can_say_so() {
        for span in [Duration::ZERO, Duration::from_nanos(1), Duration::from_secs(60), Duration::MAX] {
            assert!(safe(span) < span.mul_f64(0.999_001) || safe(span).is_zero());
        }
        assert!(safe(Duration::from_secs(60)) > Duration::from_millis(59_939));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fixed_lease_is_lost_at_its_end() {
        let lease = Lease::fixed(SleepAwareInstant::now(), Duration::from_secs(60));
        assert!(!lease.left().is_zero());
        lease.lost().await;
        assert!(lease.left().is_zero());
    }
}
