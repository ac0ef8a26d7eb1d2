//! When lines are checked: when they are due, and when something changes.

use std::ops::Bound::{Excluded, Unbounded};

use tollgate_limiter::{CallScope, ClusterTime, Label, Line, Nanos};

use super::{Lines, Task};
use crate::QueueTime;

impl Lines {
    /// The next request of the line was checked and is blocked. The line is checked again when what blocks
    /// that request frees by itself, or when something changes.
    pub fn mark_checked(&mut self, line: &Line, frees_in: Option<Nanos>) {
        let next = self.next(line).map(|next| next.arrival);
        let Some(state) = self.lines.get_mut(line) else { return };
        state.checked = next;
        if let Some(urgency) = state.on_agenda.take() {
            self.agenda.remove(&(urgency, Task::Line(line.clone())));
        }
        self.set_due(line, frees_in.map(|span| self.now.stamp.after(span).cluster));
        self.expect_ageing(line);
        self.review_holder(line);
    }

    /// How long until the line is due.
    pub fn due_in(&self, line: &Line) -> Option<Nanos> {
        let due = self.lines.get(line)?.due?;
        Some(due.since(self.now.stamp.cluster))
    }

    /// When the next line is due.
    pub fn next_due(&self) -> Option<ClusterTime> {
        self.dues.first().map(|(due, _)| *due)
    }

    /// Puts the lines that are due on the agenda.
    pub fn wake_due(&mut self, now: QueueTime) {
        self.now = now;
        while let Some((due, line)) = self.dues.first()
            && *due <= self.now.stamp.cluster
        {
            let line = line.clone();
            self.put_on_agenda(&line);
        }
    }

    /// Puts a line that is given without a budget on the agenda, and with it the lines of all budgets.
    pub fn wake(&mut self, line: &Line) {
        let is_same = |other: &Line| match line {
            Line::Gate { key: same, .. } => matches!(other, Line::Gate { key, .. } if key == same),
            Line::Limit { limit: l, scope_value: v, .. } => {
                matches!(other, Line::Limit { limit, scope_value, .. } if (limit, scope_value) == (l, v))
            }
            Line::Call { .. } | Line::Ration { .. } => other == line,
        };
        let lines = self.lines.range(line.clone()..).map(|(other, _)| other);
        let lines: Vec<_> = lines.take_while(|other| is_same(other)).cloned().collect();
        lines.iter().for_each(|line| self.put_on_agenda(line));
    }

    /// Puts all lines on the agenda.
    pub fn wake_all(&mut self) {
        let lines: Vec<_> = self.lines.keys().cloned().collect();
        lines.iter().for_each(|line| self.put_on_agenda(line));
    }

    /// Puts the line on the agenda unless its next request is still the one that was checked last.
    pub fn check(&mut self, line: &Line) {
        self.review_holder(line);
        let next = self.next(line).map(|next| next.arrival);
        let Some(state) = self.lines.get(line) else { return };
        match state.on_agenda.is_some() || next.is_none() || next != state.checked {
            true => self.put_on_agenda(line),
            false => self.expect_ageing(line),
        }
    }

    /// Makes the line due when its oldest request has aged, if that will then be the next one.
    fn expect_ageing(&mut self, line: &Line) {
        let Some(state) = self.lines.get(line) else { return };
        let Some(oldest) = state.queue.next_by_age(self.aged) else { return };
        let ages_in = Nanos(u64::try_from(oldest.0.saturating_sub(self.aged.0)).unwrap_or(0));
        let ages_at = self.now.stamp.after(ages_in).cluster;
        if state.due.is_none_or(|due| ages_at < due) {
            self.set_due(line, Some(ages_at));
        }
    }

    fn set_due(&mut self, line: &Line, due: Option<ClusterTime>) {
        let Some(state) = self.lines.get_mut(line) else { return };
        if let Some(before) = std::mem::replace(&mut state.due, due) {
            self.dues.remove(&(before, line.clone()));
        }
        self.dues.extend(due.map(|due| (due, line.clone())));
    }

    /// A change in one line may let requests in others pass: those that take any key, by way of the key that
    /// the limiter would choose; and those whose budget has a share of its own, where they gave way to
    /// others.
    pub(super) fn check_related(&mut self, line: &Line) {
        if let Line::Ration { calls } = line
            && !calls.key.is_empty()
        {
            self.wake(&Line::Ration { calls: CallScope { key: Label::default(), ..calls.clone() } });
        }
        let Line::Limit { limit, scope_value, budget } = line else { return };
        let (limit, scope_value) = (limit.clone(), scope_value.clone());
        if budget.is_none() {
            let is_share = |other: &Line| {
                let Line::Limit { limit: same, scope_value: value, .. } = other else { return false };
                (same, value) == (&limit, &scope_value)
            };
            let shares = self.lines.range((Excluded(line), Unbounded)).map(|(other, _)| other);
            let shares: Vec<_> = shares.take_while(|other| is_share(other)).cloned().collect();
            shares.iter().for_each(|share| self.put_on_agenda(share));
        }
        if !scope_value.is_empty() {
            self.wake(&Line::Limit { limit, scope_value: Label::default(), budget: None });
        }
    }

    /// Puts the line on the agenda with the urgency of its next request; takes it off if it is empty.
    pub fn put_on_agenda(&mut self, line: &Line) {
        let urgency = self.next(line).map(|next| next.urgency());
        self.set_due(line, None);
        let Some(state) = self.lines.get_mut(line) else { return };
        if state.on_agenda != urgency {
            let task = |urgency| (urgency, Task::Line(line.clone()));
            let before = std::mem::replace(&mut state.on_agenda, urgency);
            before.map(|before| self.agenda.remove(&task(before)));
            self.agenda.extend(urgency.map(task));
        }
    }
}
