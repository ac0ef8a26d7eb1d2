//! Makes rate limits unused again, as after buying more credits, or states their use. Resetting a
//! concurrency limit frees the slots of calls that were given up.

use super::limit::{Counters, counter_params_of};
use crate::{
    Limiter,
    counter::RateCounter,
    model::{
        CommandError, CommandOutcome, CommandResult, Label, Limit, LimitName, LogVersion, PermitId,
        ResetResource, ResourceName, Scope, SlotsReset, Stamp, Violation,
    },
    permits::{free_kept_slots, free_silent_slots},
    resource::ResourceState,
};

impl Limiter {
    pub(crate) fn reset(&mut self, command: &ResetResource) -> CommandResult {
        let invalid = |field: &str, problem: String| CommandError::Invalid(Violation::new(field, problem));
        if command.resource.is_template() {
            return Err(invalid("name", "is a template: reset one of its instances".to_owned()));
        }
        let state = self.resources.get_mut(&command.resource).ok_or(CommandError::ResourceNotFound)?;
        if self.log_version >= LogVersion::RESETS_FREE_KEPT_SLOTS
            && command.used.is_none()
            && let Some(position) = concurrency_limit(state, command.limit.as_ref())
        {
            return self.reset_slots(&command.resource, position);
        }

        let is_rate = |limit: &&Limit| limit.kind.concurrency().is_none();
        let mut names: Vec<_> =
            state.effective.limits.iter().filter(is_rate).map(|limit| limit.name.clone()).collect();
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

        let written = &state.written_definition().limits;
        let stated =
            written.iter().position(|limit| Some(&limit.name) == command.limit.as_ref()).zip(command.used);
        if let Some((index, used)) = stated {
            check_stated_use(&written[index], used).map_err(|problem| invalid("used", problem))?;
        }

        let memory_before = state.counter_memory();
        let closed_circuits = state.reset(&names, PermitId(self.permits_granted), self.log_version, self.now);
        if let Some((index, used @ 1..)) = stated {
            debit_stated_use(state, index, used, self.now);
        }
        if self.log_version >= LogVersion::RESETS_END_BALANCE_PAUSES {
            state.availability.end_balance_pauses();
        }
        self.counter_bytes.change(memory_before, state.counter_memory());
        self.note_circuit_changes(closed_circuits);
        self.stored_outcome(&command.resource)
    }

    /// Frees the slots that ended permits and silent workers keep of the concurrency limit at `position`.
    fn reset_slots(&mut self, name: &ResourceName, position: usize) -> CommandResult {
        let now = self.now.cluster;
        let state = self.resources.get(name).ok_or(CommandError::ResourceNotFound)?;
        let mut counts = SlotsReset::default();
        for slot in self.held_slots_of_limit(state, position, now) {
            if slot.lease_left.is_zero() || slot.free_in.is_some() {
                counts.freed += 1;
            } else {
                counts.still_held += 1;
            }
        }

        let state = self.resources.get_mut(name).ok_or(CommandError::ResourceNotFound)?;
        let limit = state.limits[position].id;
        free_kept_slots(state, &mut self.permits, limit, now);
        if self.log_version < LogVersion::RESETS_COUNT_FREED_SLOTS {
            return self.stored_outcome(name);
        }
        free_silent_slots(state, &self.permits, limit, now);
        let stored = self.resource(self.now, name).ok_or(CommandError::ResourceNotFound)?;
        Ok(CommandOutcome::SlotsReset(stored, counts))
    }
}

/// The position of the limit with this name, if it is a concurrency limit.
fn concurrency_limit(state: &ResourceState, name: Option<&LimitName>) -> Option<usize> {
    let is_named = |limit: &Limit| Some(&limit.name) == name && limit.kind.concurrency().is_some();
    state.effective.limits.iter().position(is_named)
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

fn debit_stated_use(state: &mut ResourceState, index: usize, used: u64, now: Stamp) {
    let params = counter_params_of(&state.effective, &state.effective.limits[index]);
    if let Counters::Rate(counters) = &mut state.limits[index].counters {
        counters
            .get_or_insert(&Label::default(), || RateCounter::fresh(params, now))
            .debit_carried(params, used, now);
    }
}
