//! Permits in advance, for frequent calls that are far from their limits.
//!
//! A permit costs a write to the disks of a quorum, which takes longer than all else that the proxy does. So equal calls that come
//! often get a lane: one permit for many calls, debited before any of them is sent. The lane closes when the calls slow down, a
//! limit has no room, or the vendor fails. Each call then gets its own permit again, and waits for it in the cluster's queue.

use std::{num::NonZeroUsize, time::Duration};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_client::{
    Acquire, Permit, Prefetch, PrefetchBounds,
    v1::{LimitUsage, limit::Kind},
};

use crate::call::{Call, Labels};

/// A lane opens after so many calls without a longer gap than [`HOLD`]…
const CALLS_MIN: u32 = 32;

/// …if each limit has half of its amount left, and at least this much.
const ROOM_MIN: i64 = 1_000;

/// How long permits are held. A pause reaches a lane at most this much later.
const HOLD: Duration = Duration::from_millis(50);

const LANES_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("it is not 0");

pub struct Lanes(Mutex<LruCache<Labels, Lane>>);

struct Lane {
    calls: u32,
    last_call: Instant,
    prefetch: Option<Prefetch>,
}

impl Default for Lanes {
    fn default() -> Lanes {
        Lanes(Mutex::new(LruCache::sparse(LANES_MAX)))
    }
}

impl Lanes {
    /// The open lane for this call.
    pub(super) fn find(call: &Call) -> Option<Prefetch> {
        if needs_own_permit(call) {
            return None;
        }
        let (mut lanes, now) = (call.upstream.lanes.0.lock(), Instant::now());
        let lane = lanes.get_mut(&call.labels)?;
        if now - lane.last_call > HOLD {
            lanes.pop(&call.labels);
            return None;
        }
        lane.last_call = now;
        lane.prefetch.clone()
    }

    /// Counts a call that got a permit of its own.
    pub(super) fn note(call: &Call, permit: &Permit, request: impl FnOnce(&Call) -> Acquire) {
        let has_room =
            |limit: &LimitUsage| limit.available >= ROOM_MIN && limit.available as u64 >= limit.amount / 2;
        let resource = &call.definition.0;
        let is_divisible = permit.slots().is_empty()
            && !resource.limits.iter().any(|limit| matches!(limit.kind, Some(Kind::LeakyBucket(_))))
            && (resource.operation_costs.is_empty() || call.labels.cost.is_some());
        if needs_own_permit(call) || !is_divisible || !permit.usage().iter().all(has_room) {
            return;
        }
        let (mut lanes, now) = (call.upstream.lanes.0.lock(), Instant::now());
        let lane = lanes.get_or_insert_mut(call.labels.clone(), || Lane {
            calls: 0,
            last_call: now,
            prefetch: None,
        });
        lane.calls = lane.calls.saturating_add(1);
        if lane.calls >= CALLS_MIN && lane.prefetch.is_none() {
            lane.prefetch = request(call).prefetch(PrefetchBounds::default().hold(HOLD)).ok();
        }
    }

    /// What the lane has not used goes back to the cluster.
    pub(super) fn close(&self, labels: &Labels) {
        self.0.lock().pop(labels);
    }
}

fn needs_own_permit(call: &Call) -> bool {
    !call.amounts.is_empty() || call.sharing.cache_key().is_some()
}
