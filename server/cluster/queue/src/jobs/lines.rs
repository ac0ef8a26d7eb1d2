//! Remembers the places of denied jobs, and counts the load that is ahead of each.
//!
//! A *group* holds the jobs of one consumer and priority in one line, in the order of their first denials.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use tollgate_limiter::{
    Acquire, JobId, JobsInLine, Label, Limiter, Load, Nanos, Priority, ResourceName, TokenId, WaitLine,
};

use super::rank_tree::RankTree;

/// The most jobs that a leader remembers. A further job gets the time of its line's end, but no place.
pub const MAX_JOBS: usize = 1_000_000;

/// The most groups, each of which needs about as much memory as ten jobs.
const MAX_GROUPS: usize = 50_000;

/// A job loses its place when it is this much overdue.
const OVERDUE_MAX: Nanos = Nanos::from_secs(15 * 60);

/// How many jobs one sweep checks.
const SWEPT_JOBS: usize = 1_000;

/// The loads of further consumers are extrapolated from so many.
const SAMPLED_CONSUMERS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct JobLines {
    jobs: BTreeMap<JobId, Job>,
    resources: BTreeMap<ResourceName, BTreeMap<Option<WaitLine>, Line>>,
    group_count: usize,
    count_by_team: BTreeMap<TokenId, u64>,
    /// The latest `since` of any job.
    newest: Nanos,
    next_to_sweep: JobId,
}

#[derive(Debug)]
struct Job {
    group: Arc<GroupKey>,
    /// The time of the first denial. No two jobs have the same.
    since: Nanos,
    returns_at: Nanos,
    team: Option<TokenId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupKey {
    resource: ResourceName,
    /// See `Forecast::line`.
    line: Option<WaitLine>,
    priority: Priority,
    consumer: Label,
}

/// The jobs of a line by priority, from low to high.
type Line = [Level; 3];

#[derive(Debug, Default)]
struct Level {
    load: Load,
    groups: BTreeMap<Label, Box<Group>>,
}

#[derive(Debug)]
struct Group {
    key: Arc<GroupKey>,
    jobs: RankTree,
    /// The forecast for the last job, as of the group's latest denial. `Nanos::MAX` if an operator must act
    /// first, and `None` if the resource has changed since.
    last_runs_at: Option<Nanos>,
    last_returns_at: Nanos,
}

/// Where a denied job stands.
pub(super) struct Place {
    pub group: GroupKey,
    pub since: Nanos,
    pub load: Load,
    pub team: Option<TokenId>,
    /// The forecast for the last job of the group.
    pub last_runs_at: Nanos,
}

#[derive(Default)]
pub(super) struct Rank {
    pub ahead: Load,
    /// The load ahead of the group's last job, unless this job is the last.
    pub ahead_of_last: Option<Load>,
}

impl JobLines {
    /// The time of the job's first denial, which is now for a job without a place.
    pub(super) fn in_line_since(&self, id: JobId, now: Nanos) -> Nanos {
        self.jobs.get(&id).map_or(now.max(self.newest + Nanos(1)), |job| job.since)
    }

    /// Counts what is ahead of a job with the load `own`: the earlier jobs of its group, all jobs of higher
    /// priority, and the fair shares of other consumers. It counts only the consumers that `competes`
    /// selects.
    pub(super) fn rank(
        &self,
        key: &GroupKey,
        since: Nanos,
        own: Load,
        competes: impl Fn(&Label) -> bool,
        limiter: &Limiter,
    ) -> Rank {
        let Some(line) = self.resources.get(&key.resource).and_then(|lines| lines.get(&key.line)) else {
            return Rank::default();
        };
        let level = &line[key.priority as usize];
        let higher_levels = line[key.priority as usize + 1..].iter();
        let more_urgent = higher_levels.fold(Load::default(), |sum, level| sum + level.load_of(&competes));
        let behind =
            |earlier: Load| more_urgent + earlier + level.fair_shares(key, earlier + own, &competes, limiter);

        let jobs = level.groups.get(&key.consumer).map(|group| &group.jobs);
        let earlier = jobs.map(|jobs| jobs.load_before(since)).unwrap_or_default();
        let all = jobs.map(RankTree::load).filter(|all| all.calls > earlier.calls + 1);
        Rank {
            ahead: behind(earlier),
            ahead_of_last: all.map(|all| behind(all.scaled(all.calls - 1, all.calls))),
        }
    }

    /// Records a job's place, unless a bound is reached.
    pub(super) fn put(&mut self, id: JobId, place: Place, returns_at: Nanos, limiter: &Limiter) {
        let Place { group: key, since, load, team, last_runs_at } = place;
        match self.jobs.get_mut(&id) {
            Some(job) if *job.group == key => job.returns_at = returns_at,
            known => {
                if known.is_some() {
                    self.remove(id);
                }
                if !self.has_room(&key, team, limiter) {
                    return;
                }
                let group = self.add_to_group(&key, since, load);
                self.jobs.insert(id, Job { group, since, returns_at, team });
                self.newest = self.newest.max(since);
                if let Some(team) = team {
                    *self.count_by_team.entry(team).or_default() += 1;
                }
            }
        }
        if let Some(group) = self.group_mut(&key) {
            group.last_runs_at = Some(last_runs_at);
            group.last_returns_at = group.last_returns_at.max(returns_at);
        }
    }

    pub(super) fn remove(&mut self, id: JobId) {
        let Some(Job { group: key, since, team, .. }) = self.jobs.remove(&id) else { return };
        if let Some(team) = team
            && let Entry::Occupied(mut count) = self.count_by_team.entry(team)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }

        let Some(lines) = self.resources.get_mut(&key.resource) else { return };
        let Some(line) = lines.get_mut(&key.line) else { return };
        let level = &mut line[key.priority as usize];
        let Some(group) = level.groups.get_mut(&key.consumer) else { return };
        level.load = level.load - group.jobs.remove(since);
        if group.jobs.load().calls == 0 {
            level.groups.remove(&key.consumer);
            self.group_count -= 1;
        }
        if line.iter().all(|level| level.groups.is_empty()) {
            lines.remove(&key.line);
        }
        if lines.is_empty() {
            self.resources.remove(&key.resource);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn drop_forecasts(&mut self, resource: &ResourceName) {
        let Some(lines) = self.resources.get_mut(resource) else { return };
        for group in lines.values_mut().flatten().flat_map(|level| level.groups.values_mut()) {
            group.last_runs_at = None;
        }
    }

    /// Checks the next few jobs, and removes those that are long overdue.
    pub(super) fn sweep(&mut self, now: Nanos) {
        let mut jobs = self.jobs.range(self.next_to_sweep..);
        let overdue = jobs.by_ref().take(SWEPT_JOBS).filter(|(_, job)| job.returns_at + OVERDUE_MAX <= now);
        let overdue: Vec<_> = overdue.map(|(id, _)| *id).collect();
        self.next_to_sweep = jobs.next().map(|(id, _)| *id).unwrap_or_default();
        for id in overdue {
            self.remove(id);
        }
    }

    /// Visits every group, so use it only for monitoring.
    pub(super) fn by_resource(&self, now: Nanos) -> impl Iterator<Item = (&ResourceName, JobsInLine)> {
        self.resources.iter().map(move |(resource, lines)| {
            let groups = lines.values().flatten().flat_map(|level| level.groups.values());
            (resource, groups.map(|group| group.summary(now)).fold(JobsInLine::default(), JobsInLine::merge))
        })
    }

    fn has_room(&mut self, key: &GroupKey, team: Option<TokenId>, limiter: &Limiter) -> bool {
        let of_team = team.and_then(|team| self.count_by_team.get(&team));
        self.jobs.len() < MAX_JOBS
            && of_team.is_none_or(|count| *count < limiter.view().share(team, MAX_JOBS as u64))
            && (self.group_count < MAX_GROUPS || self.group_mut(key).is_some())
    }

    /// Adds a job to its group, and returns the key that the group's jobs share.
    fn add_to_group(&mut self, key: &GroupKey, since: Nanos, load: Load) -> Arc<GroupKey> {
        let line =
            self.resources.entry(key.resource.clone()).or_default().entry(key.line.clone()).or_default();
        let level = &mut line[key.priority as usize];
        level.load = level.load + load;
        let group = level.groups.entry(key.consumer.clone()).or_insert_with(|| {
            self.group_count += 1;
            let key = Arc::new(key.clone());
            Box::new(Group { key, jobs: RankTree::default(), last_runs_at: None, last_returns_at: since })
        });
        group.jobs.insert(since, load);
        group.key.clone()
    }

    fn group_mut(&mut self, key: &GroupKey) -> Option<&mut Group> {
        let line = self.resources.get_mut(&key.resource)?.get_mut(&key.line)?;
        line[key.priority as usize].groups.get_mut(&key.consumer).map(Box::as_mut)
    }
}

impl Level {
    /// The load of the consumers that `competes` selects.
    fn load_of(&self, competes: impl Fn(&Label) -> bool) -> Load {
        let mut sampled_calls = 0;
        let mut competing_calls = 0;
        for (consumer, group) in self.groups.iter().take(SAMPLED_CONSUMERS) {
            let calls = group.jobs.load().calls;
            sampled_calls += calls;
            if competes(consumer) {
                competing_calls += calls;
            }
        }
        self.load.scaled(competing_calls, sampled_calls)
    }

    /// The load that the competing consumers are granted while the consumer of `key` is granted `own`.
    fn fair_shares(
        &self,
        key: &GroupKey,
        own: Load,
        competes: impl Fn(&Label) -> bool,
        limiter: &Limiter,
    ) -> Load {
        let weight = |consumer| u64::from(limiter.view().weight(&key.resource, consumer));
        let others = self.groups.iter().filter(|(consumer, _)| **consumer != key.consumer);
        let mut shares = Load::default();
        for (consumer, group) in others.take(SAMPLED_CONSUMERS).filter(|(consumer, _)| competes(consumer)) {
            let load = group.jobs.load();
            let share = own.scaled(weight(consumer), weight(&key.consumer));
            shares = shares + load.scaled(share.amount.min(load.amount), load.amount);
        }
        let other_count = self.groups.len() - usize::from(self.groups.contains_key(&key.consumer));
        shares.scaled(other_count as u64, other_count.min(SAMPLED_CONSUMERS) as u64)
    }
}

impl Group {
    fn summary(&self, now: Nanos) -> JobsInLine {
        let last_in = match self.last_runs_at {
            Some(Nanos::MAX) => Nanos::MAX,
            Some(runs_at) => runs_at.max(self.last_returns_at).saturating_sub(now),
            None => self.last_returns_at.saturating_sub(now),
        };
        JobsInLine { count: self.jobs.load().calls, last_in, last_only_returns: self.last_runs_at.is_none() }
    }
}

impl GroupKey {
    pub fn new(acquire: &Acquire, line: Option<&WaitLine>) -> GroupKey {
        GroupKey {
            resource: acquire.resource.clone(),
            line: line.cloned(),
            priority: acquire.priority,
            consumer: acquire.consumer.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::LogVersion;

    use super::*;

    #[test]
    fn groups_are_bounded_and_overdue_jobs_leave_nothing_behind() {
        let limiter = Limiter::new(LogVersion::LATEST);
        let mut acquire = Acquire::new(ResourceName::new("crm").unwrap());
        let mut lines = JobLines::default();
        let load = Load { calls: 1, amount: 1 };
        for number in 0..MAX_GROUPS as u64 + 10 {
            acquire.consumer = Label::new(&number.to_string()).unwrap();
            let since = lines.in_line_since(JobId(number), Nanos::ZERO);
            let place =
                Place { group: GroupKey::new(&acquire, None), since, load, team: None, last_runs_at: since };
            lines.put(JobId(number), place, Nanos::ZERO, &limiter);
        }
        assert_eq!(lines.jobs.len(), MAX_GROUPS);
        let without_place = lines.rank(&GroupKey::new(&acquire, None), Nanos::MAX, load, |_| true, &limiter);
        assert_eq!(without_place.ahead.calls, MAX_GROUPS as u64);

        for _ in 0..MAX_GROUPS / SWEPT_JOBS {
            lines.sweep(OVERDUE_MAX);
        }
        assert!(lines.jobs.is_empty() && lines.resources.is_empty() && lines.group_count == 0);
    }
}
