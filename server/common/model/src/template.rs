//! The settings that only a template has. A template grants no permits itself.
//! Each of its instances has its own counters, queue and circuit breaker.

use minicbor::{Decode, Encode};

use super::{Nanos, Resource, validate::Validator};

/// How many instances a template may have, and how long it keeps them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InstanceRules {
    /// The maximum number of instances at a time.
    #[n(0)]
    pub max: u32,
    /// How long after its last permit an instance is kept at least.
    #[n(1)]
    pub idle_timeout: Nanos,
}

impl InstanceRules {
    /// The upper bound for `max`, which is the number of resources that a cluster can have.
    pub const MAX: u32 = 100_000;
    /// The lower bound for `idle_timeout`.
    pub const IDLE_TIMEOUT_MIN: Nanos = Nanos::from_secs(1);
    /// The upper bound for `idle_timeout`.
    pub const IDLE_TIMEOUT_MAX: Nanos = Nanos::from_secs(30 * 24 * 3600);
}

impl Default for InstanceRules {
    /// The default `max` stays below the default quota of one access token, which is 25 % of the cluster's
    /// 100,000 resources.
    fn default() -> InstanceRules {
        InstanceRules { max: 20_000, idle_timeout: Nanos::from_secs(60) }
    }
}

impl Resource {
    /// Checks that a template has valid instance settings, and that any other resource has none.
    pub(super) fn check_instances(&self, check: &mut Validator) {
        // These are top-level fields of the resource, so the second part of each field path is empty.
        match (self.instances, self.name.is_template()) {
            (Some(InstanceRules { max, idle_timeout }), true) => {
                check.range("max_instances", None, max, 1, InstanceRules::MAX);
                let shortest = InstanceRules::IDLE_TIMEOUT_MIN;
                let longest = InstanceRules::IDLE_TIMEOUT_MAX;
                check.range("instance_idle_timeout", None, idle_timeout, shortest, longest);
            }
            (Some(rules), false) => {
                // Report the field that the user has set. A timeout at its default was probably left out.
                let has_timeout = rules.idle_timeout != InstanceRules::default().idle_timeout;
                let field = if has_timeout { "instance_idle_timeout" } else { "max_instances" };
                check.contradiction(field, None, "is only for a template, whose name ends in `/*`");
            }
            (None, true) => check.contradiction("max_instances", None, "is required for a template"),
            (None, false) => {}
        }
    }
}
