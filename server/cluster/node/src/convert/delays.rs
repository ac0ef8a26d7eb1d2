//! Converts the leader's observations about waits and denials into wire types.

use tollgate_definitions::message::duration;
use tollgate_monitor::{Blocked, Blocker, Delays, StoppedConsumer};
use tollgate_proto::v1;

/// Converts the statistics of how long recent requests waited for a permit, and how long their vendor calls
/// took.
pub fn times(Delays { waits, calls, late_permits, .. }: &Delays) -> v1::CallTimes {
    v1::CallTimes {
        mean_wait: waits.mean().map(duration),
        longest_wait: waits.longest().map(duration),
        mean_call: calls.mean().map(duration),
        longest_call: calls.longest().map(duration),
        calls: calls.count(),
        late_permits: late_permits.count(),
        mean_late_permit: late_permits.mean().map(duration),
    }
}

/// The limit that the vendor has stated in its headers, if any.
pub fn advertised_limit(delays: &Delays) -> Option<v1::AdvertisedLimit> {
    let limit = delays.advertised_limit?;
    Some(v1::AdvertisedLimit { amount: limit.amount, period: limit.period.map(duration) })
}

/// Converts the number of a consumer's requests that are waiting or were denied for one cause, such as a
/// limit or a pause.
pub fn blocked(blocked: Blocked) -> v1::BlockedRequests {
    let Blocked { consumer, by, waiting, denied, turned_away, is_yielding } = blocked;
    let (blocker, limit, budget) = match by {
        Blocker::Limit(limit) => (v1::Blocker::Limit, limit, None),
        Blocker::Budget(limit, budget) => (v1::Blocker::Budget, limit, budget),
        Blocker::Pause => (v1::Blocker::Pause, None, None),
        Blocker::Restriction => (v1::Blocker::Restriction, None, None),
        Blocker::OtherCall => (v1::Blocker::OtherCall, None, None),
    };
    v1::BlockedRequests {
        consumer: consumer.to_string(),
        blocker: blocker.into(),
        limit: limit.map_or(String::new(), |limit| limit.to_string()),
        budget: budget.map_or(String::new(), |budget| budget.to_string()),
        waiting,
        denied,
        yielding: is_yielding,
        turned_away: turned_away > 0,
    }
}

/// The consumers whose leases have run out.
pub fn expired_leases(delays: &Delays) -> Vec<v1::ExpiredLeases> {
    let by_consumer = delays.expired_leases.iter().map(|(consumer, expired)| v1::ExpiredLeases {
        consumer: consumer.to_string(),
        // A late release can belong to a lease that ran out before the recorded time.
        permits: expired.permits.max(expired.outlasted),
        outlasted: expired.outlasted,
        far_longer_than_calls: expired.far_longer_than_calls,
    });
    by_consumer.collect()
}

/// The consumers that a budget keeps denying.
pub fn stopped_consumers(delays: &Delays) -> Vec<v1::StoppedConsumer> {
    let to_wire = |stopped: &StoppedConsumer| v1::StoppedConsumer {
        consumer: stopped.consumer.to_string(),
        limit: stopped.limit.to_string(),
        budget: stopped.at_ceiling_of.as_ref().map(ToString::to_string).unwrap_or_default(),
        denied: stopped.denied,
        room_in: Some(duration(stopped.room_in)),
    };
    delays.stopped_consumers.iter().map(to_wire).collect()
}
