//! Remembers recently released permits, so that a client that retries a release after a lost reply gets the
//! original reply.
//!
//! This cache is not part of the replicated state. Each replica fills it from the entries that it applies,
//! and snapshots do not contain it. It changes the reply that a caller gets, but never the decision.

use tollgate_limiter::{
    CallTarget, Command, CommandError, CommandOutcome, CommandResult, FeedbackRules, Holder, Label, Limiter,
    Nanos, PermitId, Retries,
};

/// The capacity of the cache of released permits. The cache is indexed by permit id modulo this number, so
/// newer permits overwrite older permits. At the highest measured rates, a permit stays for 6 s.
const CAPACITY: u64 = 1 << 17;

/// A cache of recently released permits.
#[derive(Debug, Default)]
pub struct ReleaseCache {
    /// Indexed by permit id modulo [`CAPACITY`]. Grows on demand up to that length.
    by_index: Vec<Option<RecentRelease>>,
}

#[derive(Debug)]
struct RecentRelease {
    permit: PermitId,
    held_for: Nanos,
    /// What the resource's retry budget said about the call.
    retries: Retries,
    /// The permit's resource, consumer and team, which are needed to interpret feedback, count calls and
    /// check tokens.
    holder: Option<Holder>,
}

impl ReleaseCache {
    /// Returns the holder of each permit that a log entry's `commands` release, with the position of the
    /// command. Call this before applying the log entry, which removes the permits.
    pub fn holders(commands: &[Command], limiter: &Limiter) -> Vec<(usize, Holder)> {
        let releases = commands.iter().filter(|command| matches!(command, Command::Release(_)));
        let mut holders = Vec::with_capacity(releases.count());
        for (position, command) in commands.iter().enumerate() {
            if let Command::Release(release) = command
                && let Some(holder) = limiter.view().holder(release.permit)
            {
                holders.push((position, holder));
            }
        }
        holders
    }

    /// Records the releases of a log entry that was applied. `holders` is what `ReleaseCache::holders`
    /// returned for it.
    pub fn record(&mut self, commands: &[Command], results: &[CommandResult], holders: Vec<(usize, Holder)>) {
        let mut holders = holders.into_iter().peekable();
        for (position, (command, result)) in commands.iter().zip(results).enumerate() {
            // `holders` is sorted by position, so it advances in step with the commands.
            let holder = holders
                .next_if(|(holder_position, _)| *holder_position == position)
                .map(|(_, holder)| holder);
            if let (Command::Release(release), Ok(CommandOutcome::Released(held_for, retries))) =
                (command, result)
            {
                self.insert(RecentRelease {
                    permit: release.permit,
                    held_for: *held_for,
                    retries: *retries,
                    holder,
                });
            }
        }
    }

    /// Returns the result for a retried release: the original result if the permit was recently released, and
    /// otherwise `result`.
    pub fn result_for_retry(&self, permit: PermitId, result: CommandResult) -> CommandResult {
        match (&result, self.find(permit)) {
            (Err(CommandError::PermitEnded), Some(released)) => {
                Ok(CommandOutcome::Released(released.held_for, released.retries))
            }
            _ => result,
        }
    }

    /// Returns the feedback rules for a call, even if the call's permit was recently released.
    pub fn feedback_rules(&self, called: &CallTarget, limiter: &Limiter) -> Option<FeedbackRules> {
        if let Some(rules) = limiter.view().feedback_rules(called) {
            return Some(rules.clone());
        }
        // The limiter does not know the target. If it is a released permit, use the rules of its resource,
        // without an API key.
        let CallTarget::Permit(permit) = called else { return None };
        let resource = self.holder(*permit)?.resource.clone();
        limiter.view().feedback_rules(&CallTarget::Resource { resource, key: Label::default() }).cloned()
    }

    /// Returns the holder of a recently released permit, if it was recorded.
    pub fn holder(&self, permit: PermitId) -> Option<&Holder> {
        self.find(permit)?.holder.as_ref()
    }

    /// Whether the permit was recently released.
    pub fn contains(&self, permit: PermitId) -> bool {
        self.find(permit).is_some()
    }

    fn insert(&mut self, released: RecentRelease) {
        let index = index(released.permit);
        if self.by_index.len() <= index {
            self.by_index.resize_with(index + 1, || None);
        }
        self.by_index[index] = Some(released);
    }

    fn find(&self, permit: PermitId) -> Option<&RecentRelease> {
        self.by_index.get(index(permit))?.as_ref().filter(|released| released.permit == permit)
    }
}

fn index(permit: PermitId) -> usize {
    (permit.0 % CAPACITY) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a cache of these permits. Each was held for as many nanoseconds as its id.
    fn releases(permits: &[u64]) -> ReleaseCache {
        let mut releases = ReleaseCache::default();
        for &permit in permits {
            releases.insert(RecentRelease {
                permit: PermitId(permit),
                held_for: Nanos(permit),
                retries: Retries::Allowed,
                holder: None,
            });
        }
        releases
    }

    #[test]
    fn a_retried_release_of_an_ended_permit_succeeds_only_if_an_earlier_release_ended_it() {
        let releases = releases(&[7, 9]);
        let ended = || Err(CommandError::PermitEnded);
        assert_eq!(
            releases.result_for_retry(PermitId(7), ended()),
            Ok(CommandOutcome::Released(Nanos(7), Retries::Allowed))
        );
        assert_eq!(releases.result_for_retry(PermitId(8), ended()), ended());
        let never_granted = || Err(CommandError::PermitNotFound);
        assert_eq!(releases.result_for_retry(PermitId(9), never_granted()), never_granted());
    }

    #[test]
    fn a_newer_release_overwrites_an_older_release_in_the_cache() {
        let releases = releases(&[5, 5 + CAPACITY, 5 + 7 * CAPACITY]);
        assert_eq!(releases.by_index.len(), 6, "all three permits map to index 5");
        assert!(releases.find(PermitId(5)).is_none());
        assert!(releases.find(PermitId(5 + 7 * CAPACITY)).is_some());
    }
}
