//! Remembers at which resources low priority has something to yield to.
//!
//! This is not replicated. A leader that finds a window in use cannot know who has used it, so it expects
//! urgent traffic there for one period.

use std::collections::BTreeMap;

use tollgate_limiter::{ClusterTime, Command, Limiter, Nanos, Priority, ResourceName, UrgentTraffic};

const MEMORY: Nanos = Nanos::from_secs(3_600);
/// So many urgent calls within [`MEMORY`] do not count, because they may be a test by hand.
const FEW_CALLS: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct UrgentUse {
    resources: BTreeMap<ResourceName, ResourceUse>,
    /// When this leader began to observe.
    began_at: Option<ClusterTime>,
    next_sweep_at: ClusterTime,
}

#[derive(Debug)]
struct ResourceUse {
    /// When each of the latest urgent calls is forgotten, oldest first.
    forgotten_at: [ClusterTime; FEW_CALLS + 1],
    assumed_until: ClusterTime,
    last_used_at: ClusterTime,
}

impl UrgentUse {
    /// Takes in the commands of a log entry that `limiter` has not applied yet.
    pub fn observe(&mut self, commands: &[Command], limiter: &Limiter, now: ClusterTime) {
        self.began_at.get_or_insert(now);
        if self.next_sweep_at <= now {
            self.resources.retain(|_, resource| now < resource.last_used_at + MEMORY);
            self.next_sweep_at = now + MEMORY;
        }
        for command in commands {
            let (acquire, alternative) = match command {
                Command::Acquire(acquire) => (acquire, 0),
                Command::AcquireFrom { acquire, alternative } => (acquire, *alternative),
                _ => continue,
            };
            let Some(name) = acquire.resources().nth(alternative as usize) else { continue };
            if let Some(resource) = self.resources.get_mut(name) {
                resource.record(acquire.priority, now);
            } else {
                let mut resource = self.unseen(name, limiter, now);
                resource.record(acquire.priority, now);
                self.resources.insert(name.clone(), resource);
            }
        }
    }

    /// The traffic that low priority must expect at a resource.
    pub fn at(&self, name: &ResourceName, limiter: &Limiter, now: ClusterTime) -> UrgentTraffic {
        let expected_until = match self.resources.get(name) {
            Some(resource) => resource.forgotten_at[0].max(resource.assumed_until),
            None => self.unseen(name, limiter, now).assumed_until,
        };
        if now < expected_until { UrgentTraffic::Expected } else { UrgentTraffic::Absent }
    }

    /// The state of a resource at which this leader has granted nothing.
    fn unseen(&self, name: &ResourceName, limiter: &Limiter, now: ClusterTime) -> ResourceUse {
        let period = limiter.view().period_of_used_windows(name);
        ResourceUse {
            forgotten_at: Default::default(),
            assumed_until: period.map(|period| self.began_at.unwrap_or(now) + period).unwrap_or_default(),
            last_used_at: now,
        }
    }
}

impl ResourceUse {
    fn record(&mut self, priority: Priority, now: ClusterTime) {
        self.last_used_at = now;
        if priority != Priority::Low {
            self.forgotten_at.copy_within(1.., 0);
            self.forgotten_at[FEW_CALLS] = now + MEMORY;
        }
    }
}
