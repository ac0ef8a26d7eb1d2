//! Records what a resource's shadow limits would have done with a granted request.

use super::{Limits, operations, request};
use crate::model::{Acquire, Grant, Limit, LimitUsage, LogVersion};

impl Limits {
    /// Counts the call at each shadow limit that applies. If such a limit would reject the request as
    /// invalid, also says so in the grant.
    pub(crate) fn count_in_shadow(&mut self, acquire: &Acquire, grant: &mut Grant, log_version: LogVersion) {
        let Limits { effective: definition, states, .. } = self;
        for (index, limit) in definition.limits.iter().enumerate().filter(|(_, limit)| limit.is_on_trial()) {
            let is_invalid = log_version >= LogVersion::SHADOW_PREDICTS_ENFORCING
                && request::check_limit(definition, limit, acquire, operations::cost(definition, acquire))
                    .is_err();
            if is_invalid {
                mark_as_denied(grant, limit);
            }
            if let Some(usage) = grant.usage.iter().find(|usage| usage.limit == limit.name) {
                let calls = states[index].shadow_calls.get_or_insert_default();
                calls.all += 1;
                calls.excess += u64::from(usage.would_deny);
                calls.invalid += u64::from(is_invalid);
            }
        }
    }
}

fn mark_as_denied(grant: &mut Grant, limit: &Limit) {
    match grant.usage.iter_mut().find(|usage| usage.limit == limit.name) {
        Some(usage) => usage.would_deny = true,
        // The request names no counter of the limit, and so has used none.
        None => grant.usage.push(LimitUsage {
            limit: limit.name.clone(),
            amount: limit.kind.amount(),
            available: limit.kind.amount().cast_signed(),
            shadow: true,
            would_deny: true,
        }),
    }
}
