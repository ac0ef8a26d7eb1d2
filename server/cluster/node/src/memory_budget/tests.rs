//! The arithmetic of the budget. The tests of the services show who reserves what.

use std::future::pending;

use prometheus_client::registry::Registry;
use tokio::time::timeout;

use super::*;

fn budget() -> Arc<MemoryBudget> {
    MemoryBudget::new(&Metrics::new(&mut Registry::default()))
}

/// Reserves single calls until one is refused.
fn flood(budget: &Arc<MemoryBudget>, purpose: Purpose, token: Option<TokenId>) -> Vec<Reservation> {
    let reserve = || {
        let mut reservation = budget.reservation(purpose, token);
        reservation.try_resize(CALL_BYTES).then_some(reservation)
    };
    iter::from_fn(reserve).collect()
}

impl MemoryBudget {
    /// Reserves all that `purpose` may use.
    pub(crate) fn fill(self: &Arc<Self>, purpose: Purpose) -> Reservation {
        let mut reservation = self.reservation(purpose, None);
        reservation.resize(purpose.limit() - self.room(purpose).reserved());
        reservation
    }

    /// The bytes that are reserved in the room of `purpose`.
    pub(crate) fn reserved_for(&self, purpose: Purpose) -> usize {
        self.room(purpose).reserved()
    }

    /// The bytes that are reserved in both rooms.
    pub(crate) fn reserved(&self) -> usize {
        self.permits.reserved() + self.others.reserved()
    }
}

#[test]
fn a_flood_of_permit_requests_leaves_room_for_other_calls_and_for_reading_a_batch() {
    let budget = budget();
    let requests = flood(&budget, Purpose::Permits, None);
    assert_eq!(requests.len(), 20_000);
    assert_eq!(budget.permits.refusals.get(), 1);
    assert!(budget.reservation(Purpose::Other, None).try_resize(CALL_BYTES));
    assert!(budget.reservation(Purpose::Batch, None).try_resize(PROTOBUF_FACTOR << 20));
    drop(requests);
    assert_eq!(budget.reserved(), 0);
}

#[test]
fn no_token_takes_all_the_room() {
    let budget = budget();
    let floods = [1, 2, 3].map(|id| flood(&budget, Purpose::Permits, Some(TokenId(id))));
    assert_eq!(floods.each_ref().map(Vec::len), [15_000, 3_750, 937]);
    drop(floods);
    assert_eq!(flood(&budget, Purpose::Permits, Some(TokenId(3))).len(), 15_000);
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_is_refused_only_while_its_room_is_short() {
    let budget = budget();
    let read_for_an_hour =
        || timeout(Duration::from_secs(3_600), budget.unless_stalled(Purpose::Other, pending::<()>()));
    let _other_room = budget.fill(Purpose::Permits);
    assert!(read_for_an_hour().await.is_err());
    let _own_room = budget.fill(Purpose::Other);
    assert_eq!(read_for_an_hour().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn refusing_a_call_that_may_be_a_heartbeat_counts_as_lag_for_a_moment() {
    let budget = budget();
    let (threads_lag, lag) = watch::channel(false);
    let mut lag = budget.add_refusals_to(lag);
    let mut becomes = async |expected| {
        timeout(Duration::from_secs(60), lag.wait_for(|lags| *lags == expected)).await.is_ok()
    };
    drop(flood(&budget, Purpose::Permits, None));
    assert!(!becomes(true).await);
    drop(flood(&budget, Purpose::Other, None));
    assert!(becomes(true).await && becomes(false).await);
    threads_lag.send_replace(true);
    assert!(becomes(true).await && !becomes(false).await);
}

#[test]
fn a_response_counts_until_its_last_bytes_are_dropped() {
    let budget = budget();
    let mut response = budget.reservation(Purpose::Permits, None).count_unsent(vec![0; 20_000].into(), None);
    let unsent_rest = response.split_off(1);
    drop(response);
    assert!(budget.reserved() > 20_000);
    drop(unsent_rest);
    assert_eq!(budget.reserved(), 0);
}
