//! The queue of one resource: its flows, and the lines that they stand in.

mod calls;
#[cfg(test)]
mod consistency;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tollgate_limiter::{
    Acquire, CallScope, ClusterTime, Grouping, Label, Line, Nanos, Obstacle, Passage, Priority, seeded_bug,
};

use self::calls::Calls;
use super::{
    QueueTime, WaiterId,
    arrival::Arrival,
    flow::{Flow, FlowId, FlowKey, SharedStrings},
    line::{Contender, Next},
    lines::{Lines, Task},
    waiter_counts::WaiterCounts,
};

/// A waiter that is blocked by another limit keeps its place in both lines if that limit frees within
/// this time, or within the time that the waiter has stood in the first line. Where two limits block it in
/// turn, it does so at the second limit at the latest; and no limit stays idle for its sake for longer than
/// it has waited for that limit.
const KEEP_PLACES_WITHIN: Nanos = Nanos::from_secs(1);

/// How soon to check a waiter again that gave way, where time alone may let it pass the others and no event
/// announces that: it takes any key, and which key it would get may change as keys refill; or permits are
/// rationed, which ends when the vendor's pace does.
pub(crate) const RECHECK_AFTER: Nanos = Nanos::from_millis(100);

/// The waiters of one resource.
#[derive(Debug)]
pub(crate) struct ResourceQueue {
    /// By what the flows were formed.
    pub grouping: Grouping,
    pub counts: WaiterCounts,
    /// Waiters without patience that have not had their turn here yet.
    pub impatient: BTreeSet<WaiterId>,
    /// When [`WaitingQueue::dues`](super::WaitingQueue) has this resource due.
    pub scheduled: Option<ClusterTime>,
    lines: Lines,
    flows: BTreeMap<FlowId, Flow>,
    by_key: BTreeMap<Arc<FlowKey>, FlowId>,
    calls: Calls,
}

/// The first request of a flow, to be checked against the limiter.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub flow: FlowId,
    pub arrival: Arrival,
    pub key: Arc<FlowKey>,
    /// The line that it was taken from; absent for a new flow, which stands in none yet.
    from: Option<Line>,
    is_aged: bool,
}

impl ResourceQueue {
    pub fn new(grouping: Grouping, now: QueueTime, ageing: Nanos) -> ResourceQueue {
        ResourceQueue {
            grouping,
            counts: WaiterCounts::default(),
            impatient: BTreeSet::new(),
            scheduled: None,
            lines: Lines::new(now, ageing),
            flows: BTreeMap::new(),
            by_key: BTreeMap::new(),
            calls: Calls::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    /// Whether any waiter could be checked or answered now.
    pub fn has_work(&self) -> bool {
        self.lines.has_tasks() || !self.impatient.is_empty()
    }

    pub fn set_time(&mut self, now: QueueTime, ageing: Nanos) {
        self.lines.set_time(now, ageing);
    }

    /// The lines, to be woken.
    pub fn lines(&mut self) -> &mut Lines {
        &mut self.lines
    }

    /// When a line frees by itself.
    pub fn next_due(&self) -> Option<ClusterTime> {
        self.lines.next_due()
    }

    /// Drops all flows and lines. Returns the waiters by arrival, each with the flow that it was in.
    pub fn start_over(
        &mut self,
        grouping: Grouping,
        now: QueueTime,
        ageing: Nanos,
    ) -> Vec<(FlowId, Arrival)> {
        let flows = std::mem::take(&mut self.flows).into_iter();
        let members = flows.flat_map(|(id, flow)| flow.members.into_iter().map(move |arrival| (id, arrival)));
        let mut members: Vec<_> = members.collect();
        members.sort_unstable_by_key(|(_, arrival)| *arrival);
        (self.grouping, self.lines) = (grouping, Lines::new(now, ageing));
        (self.by_key, self.calls) = (BTreeMap::new(), Calls::default());
        members
    }

    /// The heads of all flows, each with its consumer. The oldest waiter of every consumer is among them.
    pub fn heads(&self) -> impl Iterator<Item = (&FlowKey, Arrival)> {
        self.flows.values().filter_map(|flow| Some((&*flow.key, flow.head()?)))
    }

    /// Who waits in the flow of that key.
    pub fn members_of(&self, key: &FlowKey) -> Option<&BTreeSet<Arrival>> {
        Some(&self.flows.get(self.by_key.get(key)?)?.members)
    }

    /// Adds a request to the flow of that key, or to a new flow named `fresh` if there is none. Returns the
    /// flow.
    pub fn join(
        &mut self,
        key: FlowKey,
        arrival: Arrival,
        acquire: &mut Arc<Acquire>,
        fresh: FlowId,
    ) -> FlowId {
        if let Some(&id) = self.by_key.get(&key)
            && let Some(flow) = self.flows.get_mut(&id)
        {
            flow.strings.intern(acquire);
            let before = flow.head();
            flow.members.insert(arrival);
            self.follow_head(id, before);
            return id;
        }
        let (key, strings) = (Arc::new(key), SharedStrings::of(acquire));
        self.lines.add_new_flow(fresh, &key, arrival);
        self.calls.add(&key, fresh);
        self.by_key.insert(key.clone(), fresh);
        let members = [arrival].into();
        self.flows.insert(
            fresh,
            Flow { key, members, stands: None, since: Nanos::ZERO, lost_turn: false, strings },
        );
        fresh
    }

    /// Removes a request from its flow, for whatever reason.
    pub fn quit(&mut self, id: FlowId, arrival: Arrival) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        let before = flow.head();
        flow.members.remove(&arrival);
        self.follow_head(id, before);
    }

    /// The next request to check.
    pub fn take_candidate(&mut self) -> Option<Candidate> {
        loop {
            let (flow, from, is_aged) = match self.lines.take_task()? {
                Task::NewFlow(flow) => (flow, None, false),
                Task::Recheck(flow) => match self.flows.get(&flow).map(|flow| flow.stands.clone()) {
                    Some(from @ Some(_)) => (flow, from, false),
                    _ => continue,
                },
                Task::Line(line) => {
                    let Some(next) = self.lines.next(&line) else { continue };
                    (next.flow, Some(line), next.is_aged)
                }
            };
            let Some(Flow { key, members, .. }) = self.flows.get(&flow) else { continue };
            let Some(arrival) = members.first().copied() else { continue };
            self.lines.cancel_recheck(flow, key, arrival);
            return Some(Candidate { flow, arrival, key: key.clone(), from, is_aged });
        }
    }

    /// The limiter has denied the candidate: it goes into the line of what blocks it.
    pub fn stop(&mut self, candidate: &Candidate, obstacle: Obstacle) {
        let Obstacle { line, frees_in } = obstacle;
        let now = self.lines.now().monotonic;
        let since = self.flows.get(&candidate.flow).map_or(now, |flow| flow.since);
        let stood = Nanos(now.0.saturating_sub(since.0));
        let is_soon = frees_in.is_some_and(|span| span <= KEEP_PLACES_WITHIN.max(stood));
        let lost_turn = self.flows.get(&candidate.flow).is_some_and(|flow| flow.lost_turn);
        let may_keep_places = is_soon && candidate.may_keep_places(lost_turn);
        match &candidate.from {
            // Those who wait for another request's call may need no capacity at all.
            Some(from) if may_keep_places && !matches!(line, Line::Call { .. }) => {
                if *from != line || self.lines.holds_places(candidate.arrival) {
                    self.lines.hold_places(candidate.as_next(), from, &line);
                }
            }
            _ => self.lines.release_places(candidate.arrival),
        }
        self.stand(candidate, &line, frees_in);
        if lost_turn {
            self.lines.hold_among_equals(candidate.flow, &line);
        }
        if let Some(from @ Line::Limit { .. }) = &candidate.from
            && *from != line
            && let Some(flow) = self.flows.get_mut(&candidate.flow)
        {
            flow.lost_turn = true;
        }
    }

    /// Of the lines that the candidate would pass, the first in which a waiter has precedence.
    pub fn blocked_at<'a>(&self, candidate: &Candidate, passages: &'a [Passage]) -> Option<&'a Line> {
        let is_blocked =
            |line: &&Line| self.lines.is_before(line, candidate.at(line, passages), candidate.is_aged);
        passages.iter().map(|passage| &passage.line).find(is_blocked)
    }

    /// The candidate has to wait behind others that stand in the line. Its passages are those of so long ago.
    pub fn give_way(&mut self, candidate: &Candidate, line: &Line, passages: &[Passage], ago: Nanos) {
        let due = self.lines.due_in(line);
        let soon = Some(due.map_or(RECHECK_AFTER, |due| due.min(RECHECK_AFTER)));
        let (line, due) = match candidate.any_key_instead_of(line, passages) {
            Some(home) => (home, soon),
            None if matches!(line, Line::Ration { .. }) => (line, soon),
            None => (line, due),
        };
        match own_share_instead_of(line, passages) {
            Some((home, covered_in)) => {
                let covered_in = covered_in.saturating_sub(ago);
                self.lines.keep_place(line, candidate.at(line, passages));
                self.stand(candidate, home, Some(due.map_or(covered_in, |due| due.min(covered_in))))
            }
            None => self.stand(candidate, line, due),
        }
    }

    /// The candidate gets a permit, and its consumer is charged in every line that it passes. The candidate
    /// still has to leave its flow.
    pub fn pass(&mut self, candidate: &Candidate, passages: &[Passage], weight: u32) {
        for Passage { line, amount, .. } in passages {
            self.lines.pass(line, candidate.at(line, passages), *amount, weight);
        }
        let is_passed = |line: &Line| passages.iter().any(|passage| passage.line == *line);
        match &candidate.from {
            // The vendor has recovered: permits that are no longer rationed are not charged either, but still
            // granted in order.
            Some(line @ Line::Ration { .. }) if is_passed(line) => {}
            Some(line @ (Line::Gate { .. } | Line::Call { .. } | Line::Ration { .. })) => {
                self.lines.pass(line, candidate.as_contender(), 1, weight);
            }
            Some(Line::Limit { .. }) | None => {}
        }
    }

    /// The line in which the flow stands, and how long until that line is due.
    pub fn line_of(&self, id: FlowId) -> (Option<&Line>, Option<Nanos>) {
        let line = self.flows.get(&id).and_then(|flow| flow.stands.as_ref());
        (line, line.and_then(|line| self.lines.due_in(line)))
    }

    fn stand(&mut self, candidate: &Candidate, line: &Line, frees_in: Option<Nanos>) {
        let Some(flow) = self.flows.get_mut(&candidate.flow) else { return };
        let was_held = self.lines.is_held_among_equals();
        if candidate.from.as_ref() != Some(line) {
            (flow.stands, flow.since) = (Some(line.clone()), self.lines.now().monotonic);
            if let Some(from) = &candidate.from {
                self.lines.leave(from, &candidate.key, candidate.arrival);
            }
            self.lines.stand(line, candidate.as_contender());
        }
        match self.lines.next(line).filter(|next| next.flow == candidate.flow) {
            // Here its age gives it precedence, which it did not have in the line that it came from.
            Some(next) if next.is_aged && !candidate.is_aged => self.lines.put_on_agenda(line),
            // It may have given way to a claim that has ended because it stands here.
            Some(_) if was_held && !self.lines.is_held_among_equals() => self.lines.put_on_agenda(line),
            Some(_) => self.lines.mark_checked(line, frees_in),
            None => self.lines.check(line),
        }
    }

    /// Updates the lines after the head of the flow may have changed; drops the flow when it is empty.
    fn follow_head(&mut self, id: FlowId, before: Option<Arrival>) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        let (key, head) = (flow.key.clone(), flow.head());
        let (Some(before), true) = (before, before != head) else { return };
        (flow.since, flow.lost_turn) = (self.lines.now().monotonic, false);
        self.lines.cancel_recheck(id, &key, before);
        match (&flow.stands, head) {
            (Some(line), Some(head)) => {
                self.lines.follow(line, &key, before, head);
                // The new head may not need what blocked the one before it: there is a result, or its reserve
                // covers it.
                self.lines.schedule_recheck(id, &key, head);
            }
            (Some(line), None) => self.lines.leave(line, &key, before),
            (None, _) => {
                self.lines.remove_new_flow(id, &key, before);
                head.into_iter().for_each(|head| self.lines.add_new_flow(id, &key, head));
            }
        }
        self.lines.release_places(before);
        if head.is_none() {
            self.flows.remove(&id);
            self.by_key.remove(&key);
            self.calls.remove(&key, id);
        }
    }
}

impl Candidate {
    fn as_contender(&self) -> Contender<'_> {
        Contender { flow: self.flow, key: &self.key, arrival: self.arrival, is_new: self.from.is_none() }
    }

    /// The candidate as a contender in this line. In the lines of single keys, a request that takes any key
    /// counts as new every time.
    fn at(&self, line: &Line, passages: &[Passage]) -> Contender<'_> {
        let is_new = self.from.is_none() || self.any_key_instead_of(line, passages).is_some();
        Contender { is_new, ..self.as_contender() }
    }

    /// The line for any key, in which a request that takes any key stands instead of the line of the key that
    /// it would get now: time alone can change that key.
    fn any_key_instead_of<'a>(&self, line: &Line, passages: &'a [Passage]) -> Option<&'a Line> {
        if self.key.signature.pins_key() {
            return None;
        }
        let any_key = match line {
            Line::Limit { limit, scope_value, budget } if !scope_value.is_empty() => {
                Line::Limit { limit: limit.clone(), scope_value: Label::default(), budget: budget.clone() }
            }
            Line::Ration { calls } if !calls.key.is_empty() => {
                Line::Ration { calls: CallScope { key: Label::default(), ..calls.clone() } }
            }
            _ => return None,
        };
        passages.iter().map(|passage| &passage.line).find(|line| **line == any_key)
    }

    /// One that neither has aged nor lost a turn keeps places only from requests of lower priority, which the lowest do not have
    /// behind them.
    fn may_keep_places(&self, lost_turn: bool) -> bool {
        !seeded_bug!("one-place-at-a-time")
            && (self.is_aged || lost_turn || self.key.priority > Priority::Low)
    }

    fn as_next(&self) -> Next {
        let Candidate { flow, arrival, is_aged, .. } = *self;
        Next { flow, priority: self.key.priority, arrival, is_aged }
    }
}

/// The line of a budget's own share, in which a request stands instead of the shared line, while others there
/// have precedence; and how long until its reserve covers it, so that it needs none of the shared part. In
/// the shared line it would miss capacity that is reserved for it. It loses nothing by that: if it is granted
/// from the shared part after all, its place there is that of a request that waited in the shared line.
fn own_share_instead_of<'a>(line: &Line, passages: &'a [Passage]) -> Option<(&'a Line, Nanos)> {
    let blocked = passages.iter().find(|passage| passage.line == *line)?;
    let Line::Limit { limit, scope_value, budget: None } = line else { return None };
    let is_own = |other: &&Line| match other {
        Line::Limit { limit: same, scope_value: value, budget: Some(_) } => {
            (same, value) == (limit, scope_value)
        }
        _ => false,
    };
    let own = passages.iter().map(|passage| &passage.line).find(is_own)?;
    Some((own, blocked.covered_in?))
}
