//! A reference model of the queue for one limit. It keeps the requests in a plain list, and searches the
//! whole list each time.
//!
//! The property tests compare the real queue's grants with this model. Requests are served by priority, then
//! by fair queueing, then by arrival. In fair queueing, each consumer has a tag, which grows by cost divided
//! by weight with each grant, and the smallest tag goes first. A request has aged once it has waited for
//! `ageing`. The oldest aged request gets every fourth permit.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::*;

use super::leader::CallerId;
use crate::QueueTime;

/// The virtual time of one unit of cost. It equals the queue's value, so that ties break in the same way.
const VIRTUAL_TIME_PER_COST: u128 = 1 << 32;

/// After this many grants, the oldest request goes next if it has aged.
const GRANTS_BEFORE_OLDEST: u64 = 3;

pub(super) struct Model {
    limit: Limit,
    budgets: Vec<Budget>,
    ageing: Nanos,
    requests: Vec<Request>,
    /// By priority and consumer: the virtual time at which its next request begins.
    tags: BTreeMap<(Priority, Label), u128>,
    /// For each priority, the smallest tag at which a consumer that begins to wait can start.
    virtual_times: BTreeMap<Priority, u128>,
    /// The number of grants since the oldest aged request was last served.
    grants_since_oldest: u64,
}

#[derive(Clone)]
struct Request {
    caller: CallerId,
    acquire: Acquire,
    arrival: Arrival,
    /// Whether the request was checked and now waits in the line.
    is_in_line: bool,
    /// The number of permits that were granted since this request aged.
    grants_since_aged: u64,
    /// The older requests that have waited since this request aged.
    older_requests: BTreeSet<CallerId>,
}

/// Orders requests by arrival time. The caller's sequence number breaks ties.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    at_ns: i64,
    caller: CallerId,
}

impl Model {
    pub fn new(resource: &Resource) -> Model {
        Model {
            limit: resource.limits[0].clone(),
            budgets: resource.budgets.clone(),
            ageing: resource.queueing.ageing,
            requests: Vec::new(),
            tags: BTreeMap::new(),
            virtual_times: BTreeMap::new(),
            grants_since_oldest: 0,
        }
    }

    pub fn enter(&mut self, caller: CallerId, acquire: &Acquire, now: QueueTime, waited_for: Nanos) {
        let arrival = Arrival { at_ns: now.monotonic.0 as i64 - waited_for.0 as i64, caller };
        self.requests.push(Request {
            caller,
            acquire: acquire.clone(),
            arrival,
            is_in_line: false,
            grants_since_aged: 0,
            older_requests: BTreeSet::new(),
        });
    }

    pub fn leave(&mut self, caller: CallerId) {
        self.requests.retain(|request| request.caller != caller);
        // Forget the fairness state, because the real queue drops a resource's state when its last request
        // leaves.
        if self.requests.is_empty() {
            self.tags.clear();
            self.virtual_times.clear();
            self.grants_since_oldest = 0;
        }
    }

    /// Removes the requests that can be granted now, and returns them in order. The grants are applied to a
    /// copy of the limiter.
    pub fn dequeue(&mut self, limiter: &Limiter, now: QueueTime) -> Vec<CallerId> {
        let mut limiter = limiter.clone();
        let mut granted = Vec::new();
        loop {
            // A new request is compared with the next one in the line.
            let newcomer = self.requests.iter().find(|request| !request.is_in_line).cloned();
            let next = self.front_of_line(now);
            let candidate = match (newcomer, next) {
                (Some(newcomer), Some(next)) if self.queues_behind(&newcomer, &next, now) => {
                    self.join_line(&newcomer);
                    continue;
                }
                (Some(newcomer), _) => newcomer,
                (None, Some(next)) => next,
                (None, None) => return granted,
            };
            let results = limiter.apply(now.stamp, &[Command::from(candidate.acquire.clone())]).results;
            match results[0] {
                Ok(CommandOutcome::Granted(_)) => {
                    self.charge_grant(&candidate, now);
                    self.leave(candidate.caller);
                    granted.push(candidate.caller);
                }
                // The front of the line is denied, and no request may overtake it.
                _ if candidate.is_in_line => return granted,
                _ => self.join_line(&candidate),
            }
        }
    }

    /// Asserts that the real queue's next wake-up, `wake`, is no later than the time at which the limit has
    /// room for the next request.
    pub fn assert_wakes_in_time(&self, limiter: &Limiter, now: QueueTime, wake: Option<Nanos>) {
        let Some(next) = self.front_of_line(now) else { return };
        if let Some(Ok(CommandOutcome::Denied(denial))) = limiter.at(now.stamp).denial_or_error(&next.acquire)
        {
            let frees_at = now.monotonic + denial.retry_after.unwrap();
            assert!(wake.is_some_and(|wake| wake <= frees_at), "wake-up at {wake:?}, but room at {frees_at}");
        }
    }

    fn front_of_line(&self, now: QueueTime) -> Option<Request> {
        let in_line = || self.requests.iter().filter(|request| request.is_in_line);
        let oldest = in_line().min_by_key(|request| request.arrival)?;
        if self.grants_since_oldest >= GRANTS_BEFORE_OLDEST && self.has_aged(oldest, now) {
            return Some(oldest.clone());
        }
        in_line().min_by_key(|request| self.rank(request)).cloned()
    }

    /// The smallest rank is served first. A consumer's requests share one tag, so they are served in order of
    /// arrival.
    fn rank(&self, request: &Request) -> (std::cmp::Reverse<Priority>, u128, Arrival) {
        (std::cmp::Reverse(request.acquire.priority), self.tag(request), request.arrival)
    }

    /// Whether the new request `newcomer` must join the line without a check against the limit. `next` is at
    /// the front of the line.
    fn queues_behind(&self, newcomer: &Request, next: &Request, now: QueueTime) -> bool {
        // A request always joins the waiting requests of its own consumer, and is checked once it is the
        // first of them.
        if self.requests.iter().any(|request| request.is_in_line && has_same_fairness_key(request, newcomer))
        {
            return true;
        }
        let is_next_by_age = self.grants_since_oldest >= GRANTS_BEFORE_OLDEST
            && self.has_aged(next, now)
            && self.is_oldest(next);
        if is_next_by_age { next.arrival < newcomer.arrival } else { self.rank(next) < self.rank(newcomer) }
    }

    fn join_line(&mut self, newcomer: &Request) {
        let tag = self.tag(newcomer);
        self.tags.insert(fairness_key(newcomer), tag);
        for request in &mut self.requests {
            if request.caller == newcomer.caller {
                request.is_in_line = true;
            }
        }
    }

    /// The fair-queueing tag of the request's consumer. A consumer that is not waiting yet gets no credit for
    /// having been idle.
    fn tag(&self, request: &Request) -> u128 {
        let stored_tag = self.tags.get(&fairness_key(request)).copied().unwrap_or(0);
        if self.requests.iter().any(|other| other.is_in_line && has_same_fairness_key(other, request)) {
            return stored_tag;
        }
        let time = self.virtual_times.get(&request.acquire.priority).copied().unwrap_or(0);
        stored_tag.max(time).max(self.smallest_waiting_tag(request.acquire.priority).unwrap_or(0))
    }

    /// The smallest tag among the consumers that wait at this priority.
    fn smallest_waiting_tag(&self, priority: Priority) -> Option<u128> {
        let in_line =
            self.requests.iter().filter(|other| other.is_in_line && other.acquire.priority == priority);
        in_line.map(|other| self.tags[&fairness_key(other)]).min()
    }

    /// Charges a granted request to its consumer's fair share.
    fn charge_grant(&mut self, granted: &Request, now: QueueTime) {
        let start = self.tag(granted);
        let priority = granted.acquire.priority;
        let smallest_tag = self.smallest_waiting_tag(priority).map_or(start, |first| first.min(start));
        let virtual_time = self.virtual_times.entry(priority).or_default();
        *virtual_time = smallest_tag.max(*virtual_time);
        let cost = self.limit.weight(granted.acquire.cost, &granted.acquire.amounts);
        let consumer = &granted.acquire.consumer;
        let budget = self.budgets.iter().find(|budget| budget.consumers.contains(consumer));
        let consumer_weight = budget.map_or(1, |budget| budget.weight);
        self.tags.insert(
            fairness_key(granted),
            start + u128::from(cost) * VIRTUAL_TIME_PER_COST / u128::from(consumer_weight),
        );

        let is_granted_by_age = self.is_oldest(granted) && self.has_aged(granted, now);
        self.grants_since_oldest = if is_granted_by_age { 0 } else { self.grants_since_oldest + 1 };
        self.count_grant_and_check_starvation(granted, now);
    }

    /// Checks that an aged request behind k older requests is granted within 4·(k + 1) permits.
    fn count_grant_and_check_starvation(&mut self, granted: &Request, now: QueueTime) {
        let all: Vec<_> = self.requests.iter().map(|request| (request.caller, request.arrival)).collect();
        let aged: Vec<_> = self.requests.iter().map(|request| self.has_aged(request, now)).collect();
        for (request, has_aged) in self.requests.iter_mut().zip(aged) {
            if !has_aged || !request.is_in_line {
                continue;
            }
            for (caller, arrival) in &all {
                if *arrival < request.arrival {
                    request.older_requests.insert(*caller);
                }
            }
            request.grants_since_aged += 1;
            let bound = (GRANTS_BEFORE_OLDEST + 1) * (request.older_requests.len() as u64 + 1);
            let is_granted_now = request.caller == granted.caller;
            let is_within =
                request.grants_since_aged < bound || (is_granted_now && request.grants_since_aged == bound);
            assert!(
                is_within,
                "an aged request was not among {} grants; the bound is {bound}",
                request.grants_since_aged
            );
        }
    }

    fn is_oldest(&self, request: &Request) -> bool {
        self.requests.iter().filter(|other| other.is_in_line).all(|other| request.arrival <= other.arrival)
    }

    fn has_aged(&self, request: &Request, now: QueueTime) -> bool {
        request.arrival.at_ns <= now.monotonic.0 as i64 - self.ageing.0 as i64
    }
}

/// The key under which fair queueing accounts for a request: its priority and consumer.
fn fairness_key(request: &Request) -> (Priority, Label) {
    (request.acquire.priority, request.acquire.consumer.clone())
}

fn has_same_fairness_key(one: &Request, other: &Request) -> bool {
    fairness_key(one) == fairness_key(other)
}
