//! Converts a resource's circuit breaker and feedback rules from and to messages. Both say how it reacts to
//! the vendor's responses.

use tollgate_model::{CircuitBreaker, FeedbackRules, Label, Scope};
use tollgate_proto::v1;

use super::{
    duration,
    fields::{Fields, or_default},
    scope::{read_scope, scope_to_wire},
};
use crate::text::visible;

/// Reads a circuit breaker. The limiter crate checks its rules.
pub fn circuit_breaker(fields: &mut Fields, wire: &v1::CircuitBreaker) -> CircuitBreaker {
    const PATH: &str = "circuit_breaker";
    let default = CircuitBreaker::default();

    let scope = read_scope(fields, &format!("{PATH}.scope"), wire.scope).unwrap_or(Scope::Resource);
    let mut duration_or =
        |field: &str, given, default| fields.span_or(&format!("{PATH}.{field}"), given, default);
    let open_for = duration_or("open_for", wire.open_for, default.open_for);
    // A user who sets `open_for` gets another default for its maximum, which is never below `open_for`.
    let default_max_open_for = match wire.open_for {
        Some(_) => CircuitBreaker::MAX_OPEN_FOR_IF_TUNED.max(open_for),
        None => default.max_open_for,
    };

    CircuitBreaker {
        scope,
        consecutive_failures: wire.consecutive_failures.unwrap_or(default.consecutive_failures),
        failure_percent: wire.failure_percent.unwrap_or(default.failure_percent),
        minimum_calls: or_default(wire.minimum_calls, default.minimum_calls),
        window: duration_or("window", wire.window, default.window),
        open_for,
        max_open_for: duration_or("max_open_for", wire.max_open_for, default_max_open_for),
        probes: or_default(wire.probes, default.probes),
        probe_timeout: duration_or("probe_timeout", wire.probe_timeout, default.probe_timeout),
    }
}

/// Reads the feedback rules. The node that receives the request checks that the vendor has a preset.
pub fn feedback_rules(fields: &mut Fields, wire: &v1::FeedbackRules) -> FeedbackRules {
    let default = FeedbackRules::default();
    // An invalid name is recorded in `fields`.
    let vendor = fields.name("feedback.vendor", Label::new(&visible(&wire.vendor))).unwrap_or_default();
    let mut duration_or =
        |field: &str, given, default| fields.span_or(&format!("feedback.{field}"), given, default);
    FeedbackRules {
        vendor,
        ramp: duration_or("ramp", wire.ramp, default.ramp),
        ramp_from_percent: wire.ramp_from_percent.unwrap_or(default.ramp_from_percent),
        pace_recovery: duration_or("pace_recovery", wire.pace_recovery, default.pace_recovery),
        pace_floor_percent: wire.pace_floor_percent.unwrap_or(default.pace_floor_percent),
        trusted_percent: wire.trusted_percent.unwrap_or(default.trusted_percent),
        longest_wait: duration_or("longest_wait", wire.longest_wait, default.longest_wait),
    }
}

/// A circuit breaker with all its defaults spelt out.
pub fn circuit_breaker_to_wire(breaker: &CircuitBreaker) -> v1::CircuitBreaker {
    v1::CircuitBreaker {
        scope: scope_to_wire(breaker.scope).into(),
        consecutive_failures: Some(breaker.consecutive_failures),
        failure_percent: Some(breaker.failure_percent),
        minimum_calls: breaker.minimum_calls,
        window: Some(duration(breaker.window)),
        open_for: Some(duration(breaker.open_for)),
        max_open_for: Some(duration(breaker.max_open_for)),
        probes: breaker.probes,
        probe_timeout: Some(duration(breaker.probe_timeout)),
    }
}

/// Rules of feedback with all their defaults spelt out.
pub fn feedback_rules_to_wire(rules: &FeedbackRules) -> v1::FeedbackRules {
    v1::FeedbackRules {
        ramp: Some(duration(rules.ramp)),
        ramp_from_percent: Some(rules.ramp_from_percent),
        pace_recovery: Some(duration(rules.pace_recovery)),
        pace_floor_percent: Some(rules.pace_floor_percent),
        trusted_percent: Some(rules.trusted_percent),
        longest_wait: Some(duration(rules.longest_wait)),
        vendor: rules.vendor.to_string(),
    }
}
