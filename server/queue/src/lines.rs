//! All lines of a resource: which of them to check, and when.
//!
//! Of each line only the next request is checked: either it is granted, or the limiter says what blocks it
//! and until when. Other requests are checked when the call that they wait for has ended, or when they become
//! the first of their flow: they may need nothing of what blocks the line.
//!
//! **Invariant:** if somebody stands in a line, then either the line is on the agenda, or its next request is
//! the one that was checked last, and the line is due when what blocks that request frees by itself.

#[cfg(test)]
mod consistency;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{ClusterTime, Line, Nanos, Priority};

use super::{
    QueueTime,
    arrival::{Arrival, ArrivedAt},
    flow::{FlowId, FlowKey},
    line::{Contender, LineQueue, Next},
};

/// Empty lines whose fair shares are remembered; beyond this, the one that was passed the longest ago is
/// forgotten. Where limits bind in turn, shares are fair only if what a consumer took at one limit is
/// remembered while another binds.
const EMPTY_LINES_MAX: usize = 256;

/// The lines of one resource.
#[derive(Debug)]
pub(crate) struct Lines {
    lines: BTreeMap<Line, LineState>,
    agenda: BTreeSet<(Urgency, Task)>,
    dues: BTreeSet<(ClusterTime, Line)>,
    emptied: BTreeSet<(u64, Line)>,
    times_emptied: u64,
    holder: Option<Holder>,
    now: QueueTime,
    aged: ArrivedAt,
}

/// The order in which lines and flows are checked: the smaller first.
pub(crate) type Urgency = (std::cmp::Reverse<Priority>, Arrival);

/// Something to check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    /// A new flow, which stands in no line yet.
    NewFlow(FlowId),
    /// The next request of a line.
    Line(Line),
    /// A flow, wherever it stands: the call that others make for it has ended, or it has a new head.
    Recheck(FlowId),
}

#[derive(Debug, Default)]
struct LineState {
    queue: LineQueue,
    checked: Option<Arrival>,
    due: Option<ClusterTime>,
    on_agenda: Option<Urgency>,
    emptied: Option<u64>,
}

/// A waiter whose turn it was in one line when another limit blocked it for a moment. It keeps its place in
/// both, so two limits that are never free together cannot starve it. Nobody passes one that has aged; others
/// are passed by what is more urgent.
#[derive(Debug)]
struct Holder {
    next: Next,
    lines: Vec<Line>,
    /// It keeps its places from requests of its own priority, too: it lost a turn before, and is next where it
    /// stands. Were it not, its other limits would lie idle while it waits for those before it.
    among_equals: bool,
}

impl Lines {
    /// No lines yet. Requests that have waited for `ageing` by `now` have aged.
    pub fn new(now: QueueTime, ageing: Nanos) -> Lines {
        Lines {
            lines: BTreeMap::new(),
            agenda: BTreeSet::new(),
            dues: BTreeSet::new(),
            emptied: BTreeSet::new(),
            times_emptied: 0,
            holder: None,
            now,
            aged: ArrivedAt::before(now, ageing),
        }
    }

    /// Moves the time on.
    pub fn set_time(&mut self, now: QueueTime, ageing: Nanos) {
        (self.now, self.aged) = (now, ArrivedAt::before(now, ageing));
    }

    pub fn now(&self) -> QueueTime {
        self.now
    }

    /// Removes and returns the first task.
    pub fn take_task(&mut self) -> Option<Task> {
        while let Some((urgency, task)) = self.agenda.pop_first() {
            let Task::Line(line) = &task else { return Some(task) };
            if let Some(state) = self.lines.get_mut(line) {
                (state.on_agenda, state.checked) = (None, None);
            }
            match self.next(line) {
                None => {}
                // The request that was next when the line was put on the agenda has left: other tasks may be
                // more urgent now.
                Some(next) if next.urgency() > urgency => self.put_on_agenda(line),
                Some(_) => return Some(task),
            }
        }
        None
    }

    /// Whether there is anything to check.
    pub fn has_tasks(&self) -> bool {
        !self.agenda.is_empty()
    }

    /// Puts a new flow on the agenda.
    pub fn add_new_flow(&mut self, flow: FlowId, key: &FlowKey, head: Arrival) {
        self.agenda.insert(((std::cmp::Reverse(key.priority), head), Task::NewFlow(flow)));
    }

    /// Takes a new flow off the agenda.
    pub fn remove_new_flow(&mut self, flow: FlowId, key: &FlowKey, head: Arrival) {
        self.agenda.remove(&((std::cmp::Reverse(key.priority), head), Task::NewFlow(flow)));
    }

    /// Puts a flow on the agenda, to be checked where it stands.
    pub fn schedule_recheck(&mut self, flow: FlowId, key: &FlowKey, head: Arrival) {
        self.agenda.insert(((std::cmp::Reverse(key.priority), head), Task::Recheck(flow)));
    }

    /// Takes a flow off the agenda: it was checked, or its first request has left.
    pub fn cancel_recheck(&mut self, flow: FlowId, key: &FlowKey, head: Arrival) {
        self.agenda.remove(&((std::cmp::Reverse(key.priority), head), Task::Recheck(flow)));
    }

    /// The next request of the line.
    pub fn next(&self, line: &Line) -> Option<Next> {
        let queue = &self.lines.get(line)?.queue;
        let holder = self.holder.as_ref().map(|holder| holder.next).filter(|holder| holder.is_aged);
        holder.filter(|holder| queue.stands(holder.arrival)).or_else(|| queue.next(self.aged))
    }

    /// Adds a flow to the line.
    pub fn stand(&mut self, line: &Line, contender: Contender) {
        let state = self.lines.entry(line.clone()).or_default();
        if let Some(since) = state.emptied.take() {
            self.emptied.remove(&(since, line.clone()));
        }
        state.queue.stand(contender);
        self.check(line);
    }

    /// The flow stands in another line, and keeps the place that it would have in this one.
    pub fn keep_place(&mut self, line: &Line, contender: Contender) {
        if let Some(state) = self.lines.get_mut(line) {
            state.queue.keep_place(contender);
        }
    }

    /// Removes a flow from the line.
    pub fn leave(&mut self, line: &Line, key: &FlowKey, head: Arrival) {
        let Some(state) = self.lines.get_mut(line) else { return };
        state.queue.leave(key, head);
        if state.queue.is_empty() {
            self.mark_empty(line);
        }
        self.check(line);
        self.check_related(line);
    }

    /// The flow stays in the line, with another head.
    pub fn follow(&mut self, line: &Line, key: &FlowKey, old: Arrival, new: Arrival) {
        let Some(state) = self.lines.get_mut(line) else { return };
        state.queue.follow(key, old, new);
        self.check(line);
        self.check_related(line);
    }

    /// Whether somebody with precedence over the contender stands in the line, or keeps a place in it.
    pub fn is_before(&self, line: &Line, contender: Contender, has_right_of_way: bool) -> bool {
        let holds = |holder: &&Holder| {
            let (priority, other) = (holder.next.priority, contender.key.priority);
            let outranks = priority > other || holder.among_equals && priority == other;
            holder.lines.contains(line) && (holder.next.is_aged || outranks && !has_right_of_way)
        };
        if let Some(holder) = self.holder.as_ref().filter(holds) {
            return holder.next.flow != contender.flow;
        }
        let aged = self.aged;
        !has_right_of_way && self.lines.get(line).is_some_and(|state| state.queue.is_before(contender, aged))
    }

    /// The contender gets a permit for which it passes the line. Recorded for empty lines too, because
    /// somebody may come to wait there.
    pub fn pass(&mut self, line: &Line, contender: Contender, amount: u64, weight: u32) {
        let aged = self.aged;
        let state = self.lines.entry(line.clone()).or_default();
        state.queue.pass(contender, amount, weight, aged);
        if state.queue.is_empty() {
            self.mark_empty(line);
        }
        self.check(line);
        self.check_related(line);
    }

    /// A waiter whose turn it was is blocked by another limit, which frees soon: it keeps its place in all
    /// lines that it has come to. At most one waiter does so: one that has aged, else the most urgent.
    pub fn hold_places(&mut self, next: Next, from: &Line, at: &Line) {
        let rank = |next: &Next| (next.is_aged, (!next.is_aged).then_some(next.priority));
        self.release_holder(|holder| holder.next.flow != next.flow && rank(&holder.next) < rank(&next));
        match &mut self.holder {
            None => {
                let lines = vec![from.clone(), at.clone()];
                self.holder = Some(Holder { next, lines, among_equals: false });
            }
            Some(holder) if holder.next.flow == next.flow => {
                // It may have aged since it began to keep them.
                holder.next.is_aged |= next.is_aged;
                if !holder.lines.contains(at) {
                    holder.lines.push(at.clone());
                }
            }
            Some(_) => {}
        }
    }

    /// The flow stands in the line, and keeps its places from requests of its own priority while it is next there.
    pub fn hold_among_equals(&mut self, flow: FlowId, line: &Line) {
        let is_next = self.next(line).is_some_and(|next| next.flow == flow);
        if let Some(holder) = self.holder.as_mut().filter(|holder| holder.next.flow == flow) {
            holder.among_equals = is_next;
        }
    }

    /// Whether a waiter keeps its places from requests of its own priority.
    pub fn is_held_among_equals(&self) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.among_equals)
    }

    /// Others may have come before the waiter that keeps places.
    fn review_holder(&mut self, line: &Line) {
        let Some(holder) = self.holder.as_ref().filter(|holder| holder.among_equals) else { return };
        let stands = self.lines.get(line).is_some_and(|state| state.queue.stands(holder.next.arrival));
        if stands
            && self.next(line).is_some_and(|next| next.flow != holder.next.flow)
            && let Some(holder) = &mut self.holder
        {
            holder.among_equals = false;
            let lines = holder.lines.clone();
            lines.iter().for_each(|line| self.put_on_agenda(line));
        }
    }

    /// The waiter gives up the places that it keeps, if it keeps any.
    pub fn release_places(&mut self, arrival: Arrival) {
        self.release_holder(|holder| holder.next.arrival == arrival);
    }

    fn release_holder(&mut self, is_to_go: impl Fn(&Holder) -> bool) {
        if let Some(holder) = self.holder.take_if(|holder| is_to_go(holder)) {
            holder.lines.iter().for_each(|line| self.put_on_agenda(line));
        }
    }

    /// Whether the waiter keeps places in several lines.
    pub fn holds_places(&self, arrival: Arrival) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.next.arrival == arrival)
    }

    /// The line is empty: of all empty lines it will be forgotten last.
    fn mark_empty(&mut self, line: &Line) {
        let Some(state) = self.lines.get_mut(line) else { return };
        self.times_emptied += 1;
        if let Some(before) = state.emptied.replace(self.times_emptied) {
            self.emptied.remove(&(before, line.clone()));
        }
        self.emptied.insert((self.times_emptied, line.clone()));
        if self.emptied.len() > EMPTY_LINES_MAX
            && let Some((_, first)) = self.emptied.pop_first()
        {
            self.lines.remove(&first);
        }
    }
}

impl Next {
    fn urgency(&self) -> Urgency {
        (std::cmp::Reverse(self.priority), self.arrival)
    }
}
