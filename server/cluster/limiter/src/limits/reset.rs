//! Makes rate limits unused again, as after buying more credits, or states their use. Resetting a
//! concurrency limit frees the slots of calls that were given up.

use super::{Counters, Limits, limit::counter_params_of};
use crate::{
    Limiter,
    counter::RateCounter,
    model::{
        CommandError, CommandResult, Label, Limit, LimitName, LogVersion, ResetResource, Scope, Stamp,
        Violation,
    },
};

impl Limiter {
    pub(crate) fn reset(&mut self, command: &ResetResource) -> CommandResult {
        let invalid = |field: &str, problem: String| CommandError::Invalid(Violation::new(field, problem));
        if command.resource.is_template() {
            return Err(invalid("name", "is a template: reset one of its instances".to_owned()));
        }
        let at = self.log_point();
        let state = self.resources.get_mut(&command.resource).ok_or(CommandError::ResourceNotFound)?;
        if self.log_version >= LogVersion::RESETS_FREE_KEPT_SLOTS
            && command.used.is_none()
            && let Some(position) = concurrency_limit(&state.limits, command.limit.as_ref())
        {
            return self.reset_slots(&command.resource, position);
        }

        let is_rate = |limit: &&Limit| limit.kind.concurrency().is_none();
        let mut names: Vec<_> =
            state.definition().limits.iter().filter(is_rate).map(|limit| limit.name.clone()).collect();
        if let Some(only) = &command.limit {
            if !names.contains(only) {
                let known: Vec<_> = names.iter().map(ToString::to_string).collect();
                return Err(invalid(
                    "limit",
                    format!("must be one of the resource's rate limits ({})", known.join(", ")),
                ));
            }
            names = vec![only.clone()];
        }

        let written = &state.limits.written_definition().limits;
        let stated =
            written.iter().position(|limit| Some(&limit.name) == command.limit.as_ref()).zip(command.used);
        if let Some((index, used)) = stated {
            check_stated_use(&written[index], used).map_err(|problem| invalid("used", problem))?;
        }

        let memory_before = state.limits.counter_memory();
        state.health.reset(&mut state.limits, at, &mut self.events);
        state.limits.reset(&names, self.now);
        if let Some((index, used @ 1..)) = stated {
            debit_stated_use(&mut state.limits, index, used, self.now);
        }
        self.counter_bytes.change(memory_before, state.limits.counter_memory());
        self.stored_outcome(&command.resource)
    }
}

impl Limits {
    /// Forgets the use of these limits. They get new ids, so that earlier permits refund nothing.
    fn reset(&mut self, names: &[LimitName], now: Stamp) {
        let definition = self.effective.clone();
        for (index, limit) in
            definition.limits.iter().enumerate().filter(|(_, limit)| names.contains(&limit.name))
        {
            self.states[index] = self.fresh_limit(&definition, limit, now);
        }
        // A later edit must not bring back the use from before a full reset.
        if definition
            .limits
            .iter()
            .all(|limit| names.contains(&limit.name) || limit.kind.concurrency().is_some())
        {
            self.dropped_limits.clear();
        }
    }
}

/// The position of the limit with this name, if it is a concurrency limit.
fn concurrency_limit(limits: &Limits, name: Option<&LimitName>) -> Option<usize> {
    let is_named = |limit: &Limit| Some(&limit.name) == name && limit.kind.concurrency().is_some();
    limits.effective.limits.iter().position(is_named)
}

fn check_stated_use(limit: &Limit, used: u64) -> Result<(), String> {
    if limit.scope != Scope::Resource {
        return Err(format!(
            "cannot be stated for `{}`, which counts each key, consumer or subject",
            limit.name
        ));
    }
    let amount = limit.kind.amount();
    if used > amount {
        return Err(format!("must be at most {amount}, the amount of `{}`, not {used}", limit.name));
    }
    Ok(())
}

fn debit_stated_use(limits: &mut Limits, index: usize, used: u64, now: Stamp) {
    let params = counter_params_of(&limits.effective, &limits.effective.limits[index]);
    if let Counters::Rate(counters) = &mut limits.states[index].counters {
        counters
            .get_or_insert(&Label::default(), || RateCounter::fresh(params, now))
            .debit_carried(params, used, now);
    }
}
