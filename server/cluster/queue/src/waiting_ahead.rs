//! Counts the waiting requests that would get a permit before a request that was denied.
//!
//! The leader includes this count in the denial that it sends to the client.

use tollgate_limiter::{Acquire, Denial, Limiter, Nanos};

use super::{WaitingQueue, queue::flow_key};

/// How many of the newest requests in a group of similar requests are sampled to estimate the group's
/// shortest `max_wait`. Sampling keeps denials fast.
const MAX_WAIT_SAMPLE_SIZE: usize = 16;

impl<C> WaitingQueue<C> {
    /// Estimates how many waiting requests would be served before a denied request. Only requests with the
    /// same consumer, priority and limits count. The estimate is capped at the number that the limit can
    /// grant before they time out.
    ///
    /// Returns 0 for a request with a coalesce key, because such requests share one vendor call and need no
    /// permits of their own.
    pub fn waiting_ahead(&self, acquire: &Acquire, denial: &Denial, limiter: &Limiter) -> u32 {
        if acquire.coalesce_key.is_some() {
            return 0;
        }
        let count = self.count_ahead(acquire, denial, limiter).unwrap_or(0);
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns `None` if no similar request waits.
    fn count_ahead(&self, acquire: &Acquire, denial: &Denial, limiter: &Limiter) -> Option<u64> {
        // A request can accept several resources, and `denial.alternative` is the index of the one that the
        // denial is about. Find the waiting requests with the same consumer, priority and limits, which
        // together form the `flow_key`.
        let choice = acquire.choice(denial.alternative)?;
        let resource_queue = self.resource_queues.get(&choice.resource)?;
        let members = resource_queue.members_of(&flow_key(limiter, acquire, denial.alternative))?;
        let waiting = members.len() as u64;

        let newest = members
            .iter()
            .rev()
            .take(MAX_WAIT_SAMPLE_SIZE)
            .filter_map(|arrival| self.waiters.get(&arrival.id));
        let max_waits = newest.map(|queued| queued.waiter.max_wait);
        let shortest_max_wait = max_waits.filter(|max_wait| !max_wait.is_zero()).min()?;

        // Leave out the requests that will time out before the limit has room for them.
        let Some(limit) = &denial.limit else { return Some(waiting) };
        let time_until_room = denial.retry_after.unwrap_or(Nanos::ZERO);
        let time_for_grants = shortest_max_wait.saturating_sub(time_until_room);
        match limiter.view().most_granted_within(&choice.resource, limit, time_for_grants) {
            // Count all requests for a concurrency limit, because its slots can be released at any time.
            None => Some(waiting),
            Some(_) if shortest_max_wait < time_until_room => Some(0),
            Some(grantable) => Some(waiting.min(grantable)),
        }
    }
}
