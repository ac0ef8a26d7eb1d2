//! Permits that are waited for through pauses and outages.

use std::time::Duration;

use tokio::time::sleep;
use tollgate_proto::v1::Outcome;

use crate::{
    acquire::{
        ask,
        coalesced::Coalesced,
        decide::ByCall,
        in_flight::InFlight,
        request::Acquire,
        rest::{passes, rest},
    },
    clock::SleepAwareInstant,
    error::Error,
};

/// Permits in a row that may be too old for a call.
const LATE_MAX: u32 = 3;

/// A permit that can be used now, or what another's call came to, within what is left of the call's patience. Each time that it is
/// asked for, it waits for its turn at the server for as long as the request says. After an unknown outcome the same request id is asked
/// for again, as it may have been granted; if it is given up then, so is what it was granted.
pub(super) async fn patiently(request: &Acquire, left: &mut Duration) -> Result<Coalesced, Error> {
    let mut denials = 0;
    let mut asked = request.times(1);
    loop {
        let asked_at = SleepAwareInstant::now();
        let error = match usable_permit(&asked).await {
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

/// A permit that can be used now, or what another's call came to, or why there is neither.
async fn usable_permit(request: &Acquire) -> Result<Coalesced, Error> {
    let place = request.client.lines().enter(&request.request, request.wait_left()).await;
    let mut asked = request.same().wait_up_to(request.wait_left().saturating_sub(place.waited));
    for _ in 1..LATE_MAX {
        match usable(ask::ask_coalesced(asked, ByCall).await) {
            Err(Error::Unusable(_)) => asked = request.same().anew(),
            Err(Error::Denied(mut denial)) => {
                denial.waited += place.waited;
                return Err(Error::Denied(denial));
            }
            decided => return decided,
        }
    }
    usable(ask::ask_coalesced(asked, ByCall).await)
}

/// The system may have stopped the thread for a moment since the permit was taken: then it goes back.
fn usable(decided: Result<Coalesced, Error>) -> Result<Coalesced, Error> {
    match decided {
        Ok(Coalesced::Permit(permit)) => match permit.ensure_usable() {
            Ok(()) => Ok(Coalesced::Permit(permit)),
            Err(unusable) => {
                permit.release().outcome(Outcome::NotSent).detach();
                Err(unusable.into())
            }
        },
        other => other,
    }
}
