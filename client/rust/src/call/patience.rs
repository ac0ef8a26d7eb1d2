//! Permits that are waited for through pauses and outages.

use std::time::Duration;

use tokio::time::sleep;

use super::Limiter;
use crate::{
    acquire::{
        coalesced::Coalesced,
        in_flight::InFlight,
        request::Acquire,
        rest::{passes, rest},
    },
    clock::SleepAwareInstant,
    error::Error,
};

/// How long the batches of a [`Batcher`](crate::Batcher) and the tasks of a [`Pipeline`](crate::Pipeline) go on asking if nobody says
/// otherwise: a day's quota that is used up is there again within it.
pub const PATIENCE_DEFAULT: Duration = Duration::from_secs(25 * 3_600);

impl Limiter {
    /// A permit that can be used now, or what another's call came to, within what is left of the call's patience. Each time that it is
    /// asked for, it waits for its turn at the server for as long as the request says. After an unknown outcome the same request id is asked
    /// for again, as it may have been granted; if it is given up then, so is what it was granted.
    pub(super) async fn patiently(&self, request: &Acquire, left: &mut Duration) -> Result<Coalesced, Error> {
        let mut denials = 0;
        let mut asked = request.times(1);
        loop {
            let asked_at = SleepAwareInstant::now();
            let error = match self.permit(&asked).await {
                Ok(granted) => return Ok(granted),
                Err(error) => error,
            };
            asked = match &error {
                Error::OutcomeUnknown { request_id: Some(id), .. } => asked.again_as(id),
                _ => request.times(1),
            };
            let in_flight = (asked.tries_before > 0).then(|| InFlight::after_unknown_outcome(&asked));
            let rest = rest(&error, denials);
            let spent = asked_at.elapsed() + rest;
            if !passes(&error) || spent >= *left {
                return Err(error);
            }
            tracing::info!(%error, ?rest, "there is no permit yet; it is asked for again");
            *left -= spent;
            denials += 1;
            sleep(rest).await;
            if let Some(in_flight) = in_flight {
                in_flight.settled();
            }
        }
    }
}
