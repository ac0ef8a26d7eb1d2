//! Turns that came while nothing was applied, where a bucket would lose the rate of that time.

use tollgate_limiter::{ClusterTime, Limiter, ResourceName};

use super::{
    super::{QueueTime, Turn, WaitingQueue},
    Round,
};

impl<C> WaitingQueue<C> {
    /// The turns that came after `since` where a bucket [loses its rate](Limiter::loses_rate), each as of the moment when it came, in the order of these
    /// moments. `ahead` gives a copy of a resource as it will be when what was proposed for it is applied, if that is known. Call this
    /// before [`take_turns`](Self::take_turns), which grants as of now, and so at such a limit only what it has saved up.
    pub fn catch_up(
        &mut self,
        limiter: &Limiter,
        since: QueueTime,
        now: QueueTime,
        ahead: &dyn Fn(&ResourceName) -> Option<Limiter>,
        max: usize,
    ) -> Vec<Turn<C>> {
        self.now = now;
        self.wake_due();
        let lost = now.monotonic.saturating_sub(since.monotonic);
        let loses_much = |resource: &ResourceName| limiter.loses_rate(resource, lost);
        let mut round = Round::new(limiter, now, max);
        let last = self.last_caught_up.take();
        for resource in self.resources_to_serve(&loses_much, last.as_ref()) {
            round.at = since;
            if let Some(rehearsal) = ahead(&resource)
                && !self.serve(&resource, Some(rehearsal), &mut round)
            {
                self.last_caught_up = Some(resource);
                break;
            }
        }
        self.needs_turn |= !self.ready.is_empty();
        round.turns.sort_by_key(Turn::granted_at);
        round.turns
    }
}

impl<C> Turn<C> {
    fn granted_at(&self) -> ClusterTime {
        match self {
            Turn::Go { at, .. } => at.stamp.cluster,
            Turn::Done { .. } => ClusterTime::default(),
        }
    }
}
