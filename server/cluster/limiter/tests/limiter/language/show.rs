//! Formats the limiter's results for the scripts. Each result is one line, so that the output reads as a
//! trace.

use tollgate_limiter::{
    BudgetCause, BudgetFigures, CallScope, CircuitChange, CircuitState, CircuitStatus, CommandOutcome,
    CommandResult, ConsumerFigures, CounterFigures, Denial, DenialReason, Grant, HeldSlot, KeyStatus, Label,
    PaceStatus, Pause, ResourceUsage, StoredResource, TightenedLimit,
};

/// Formats the result of any command.
pub fn command_result(result: &CommandResult) -> String {
    match result {
        Ok(CommandOutcome::Granted(granted)) => grant(granted),
        Ok(CommandOutcome::Denied(denied)) => denial(denied),
        Ok(CommandOutcome::Renewed(lease)) => format!("renewed for {lease}"),
        Ok(CommandOutcome::Released(held_for, tollgate_limiter::Retries::Denied)) => {
            format!("released after {held_for}, no retry")
        }
        Ok(CommandOutcome::Released(held_for, _)) => format!("released after {held_for}"),
        Ok(CommandOutcome::Stored(stored)) => {
            let suffixes = status_lines(stored).into_iter().map(|status| format!(", {status}"));
            format!("stored as generation {}{}", stored.generation, suffixes.collect::<String>())
        }
        Ok(CommandOutcome::SlotsReset(_, counts)) => {
            format!("{} freed, {} still held", counts.freed, counts.still_held)
        }
        Ok(CommandOutcome::Deleted) => "deleted".into(),
        Ok(CommandOutcome::Kept) => "kept".into(),
        Ok(CommandOutcome::Shared(result)) => {
            format!("result {:?}, {} old", String::from_utf8_lossy(result.bytes.as_slice()), result.age)
        }
        Ok(CommandOutcome::WriteReported(count, versions)) => {
            format!("{count} results are gone; version {} becomes {}", versions.before, versions.after)
        }
        Ok(CommandOutcome::Invalidated(1)) => "a result is gone".into(),
        Ok(CommandOutcome::Invalidated(count)) => format!("{count} results are gone"),
        Ok(CommandOutcome::TokenCreated(id)) => format!("token {}", id.0),
        Ok(CommandOutcome::Restoring(restored)) => format!("restored {restored:?}"),
        Ok(CommandOutcome::Marked) => "marked".into(),
        Ok(CommandOutcome::WallSteppedBack) => "stepped back".into(),
        Ok(CommandOutcome::Restricted) => "restricted".into(),
        Ok(CommandOutcome::TenantChangeRecorded) => "recorded".into(),
        Ok(CommandOutcome::RefreshClaimed(None)) => "claimed".into(),
        Ok(CommandOutcome::RefreshClaimed(Some(conflict))) => {
            format!("{} by {}", if conflict.is_spent { "spent" } else { "in use" }, conflict.proxy)
        }
        Ok(CommandOutcome::TokenRevoked) => "revoked".into(),
        Ok(CommandOutcome::TokensRequired(are_required)) => format!("tokens required: {are_required}"),
        Ok(CommandOutcome::Reported(_, tollgate_limiter::Retries::Denied)) => "reported, no retry".into(),
        Ok(CommandOutcome::Reported(blocked_for, _)) if blocked_for.is_zero() => "reported".into(),
        Ok(CommandOutcome::Reported(blocked_for, _)) => format!("reported, shut for {blocked_for}"),
        Err(rejection) => format!("rejected: {rejection}"),
    }
}

fn grant(grant: &Grant) -> String {
    let verb = if grant.replayed { "replayed" } else { "granted" };
    let mut parts = vec![format!("{verb} p{}", grant.permit.0)];
    if grant.alternative > 0 {
        parts[0].push_str(&format!(" (alternative {})", grant.alternative));
    }
    if !grant.key.is_empty() {
        parts.push(format!("key {}", grant.key));
    }
    parts.extend(grant.use_within.map(|duration| format!("use within {duration}")));
    parts.extend(grant.lease.map(|duration| format!("lease {duration}")));
    for slot in &grant.slots {
        parts.push(format!("slot {} of {} (generation {})", slot.index, slot.limit, slot.generation));
    }
    for usage in &grant.usage {
        let shadow = match (usage.shadow, usage.would_deny) {
            (false, _) => "",
            (true, false) => " (shadow)",
            (true, true) => " (shadow, would deny)",
        };
        parts.push(format!("{} {}/{} left{shadow}", usage.limit, usage.available, usage.amount));
    }
    parts.join(", ")
}

/// Formats a denial: its main cause, when to retry, and then each exhausted limit.
fn denial(denial: &Denial) -> String {
    let by = denial_cause(denial);
    let retry = match denial.retry_after {
        Some(retry_after) => format!("retry after {retry_after}"),
        None => "no time to retry".into(),
    };
    let alternative =
        if denial.alternative > 0 { format!(" (alternative {})", denial.alternative) } else { String::new() };
    let mut parts = vec![format!("denied by {by}{alternative}, {retry}")];
    for limit in &denial.exhausted {
        let scope = scope_suffix(&limit.scope_value);
        let cause = match limit.budget {
            Some(BudgetCause::Ceiling) => " (its budget's ceiling)",
            Some(BudgetCause::Reserve) => " (kept for other budgets)",
            Some(BudgetCause::Schedule) => " (its budget is closed)",
            None => "",
        };
        parts.push(format!(
            "{}{scope} {}/{} left, {} wanted, free in {}{}",
            limit.limit, limit.available, limit.amount, limit.requested, limit.retry_after, cause
        ));
    }
    parts.join("; ")
}

fn denial_cause(denial: &Denial) -> String {
    match (&denial.reason, &denial.limit) {
        (DenialReason::LimitExhausted, Some(limit)) => limit.to_string(),
        (DenialReason::LimitExhausted, None) => "no limit".into(),
        (DenialReason::Paused { pause: paused, calls: Some(calls), .. }, _) => {
            prefixed_with_calls(calls, &pause(paused))
        }
        (DenialReason::Paused { key, pause: paused, .. }, _) => prefixed_with_key(key, &pause(paused)),
        (DenialReason::KeyUnavailable, _) => "no key in use".into(),
        (DenialReason::BudgetExhausted { budget }, _) => match budget {
            Some(budget) => format!("budget {budget}{}", limit_suffix(denial)),
            None => format!("the budgets of others{}", limit_suffix(denial)),
        },
        (DenialReason::OthersWait, _) => "others that wait".into(),
        (DenialReason::CallUnderWay, _) => "the call of another".into(),
        (DenialReason::CircuitOpen { key, circuit }, _) => prefixed_with_key(key, &self::circuit(circuit)),
        (DenialReason::Paced { pace, calls: Some(calls), .. }, None) => {
            prefixed_with_calls(calls, &self::pace(pace))
        }
        (DenialReason::Paced { key, pace, .. }, None) => prefixed_with_key(key, &self::pace(pace)),
        (DenialReason::Paced { pace, .. }, Some(limit)) => format!("{limit} {}", self::pace(pace)),
    }
}

fn scope_suffix(scope_value: &Label) -> String {
    if scope_value.is_empty() { String::new() } else { format!(" of {scope_value}") }
}

/// Prefixes `text` with the API key that it applies to, if any.
fn prefixed_with_key(key: &Label, text: &str) -> String {
    if key.is_empty() { text.to_owned() } else { format!("key {key} {text}") }
}

/// Prefixes `text` with the labels of the calls that it applies to, such as `operation search, subject jane`.
fn prefixed_with_calls(calls: &CallScope, text: &str) -> String {
    let CallScope { key, operation, consumer, subject } = calls;
    let labels = [("key", key), ("operation", operation), ("consumer", consumer), ("subject", subject)];
    let labels = labels.iter().filter(|(_, label)| !label.is_empty());
    let labels: Vec<_> = labels.map(|(name, label)| format!("{name} {label}")).collect();
    format!("{} {text}", labels.join(", "))
}

fn limit_suffix(denial: &Denial) -> String {
    match &denial.limit {
        Some(limit) => format!(" at {limit}"),
        None => String::new(),
    }
}

/// Describes the resource's pauses, key states, circuits, reduced rates and lowered limits.
fn status_lines(stored: &StoredResource) -> Vec<String> {
    let mut lines = Vec::new();
    lines.extend(stored.pause.as_ref().map(pause));
    lines.extend(stored.keys.iter().map(key_status));
    for condition in &stored.vendor.conditions {
        if let Some(status) = &condition.circuit {
            lines.push(prefixed_with_key(
                &condition.key,
                &format!("{}{}", circuit(status), opening_cause(status)),
            ));
        }
    }
    for condition in &stored.vendor.conditions {
        if let Some(status) = &condition.pace {
            lines.push(prefixed_with_key(&condition.key, &pace_with_cause(status)));
        }
    }
    for refused in &stored.vendor.refused {
        let mut parts = Vec::new();
        parts.extend(refused.pause.as_ref().map(pause));
        parts.extend(refused.pace.as_ref().map(pace_with_cause));
        lines.push(prefixed_with_calls(&refused.calls, &parts.join(", ")));
    }
    lines.extend(stored.vendor.tightened.iter().map(tightened));
    lines
}

fn key_status(status: &KeyStatus) -> String {
    let state = format!("{:?}", status.state).to_lowercase();
    match &status.pause {
        Some(key_pause) => format!("key {} {state} {}", status.key, pause(key_pause)),
        None => format!("key {} {state}", status.key),
    }
}

/// Describes a limit for which the vendor reported a different amount. The limit is "tightened" if it was
/// lowered as a result.
fn tightened(limit: &TightenedLimit) -> String {
    let TightenedLimit { limit, defined, amount, reported } = limit;
    let reported = reported
        .map_or_else(String::new, |report| format!(", the vendor said {} {} ago", report.amount, report.ago));
    if amount < defined {
        format!("{limit} tightened from {defined} to {amount}{reported}")
    } else {
        format!("{limit} is {defined}{reported}")
    }
}

fn circuit(status: &CircuitStatus) -> String {
    let CircuitStatus { state, left, times_opened, .. } = status;
    match state {
        CircuitState::Closed => format!(
            "circuit closed, {} failures in a row, {} of {} calls failed",
            status.failures_in_row, status.failures, status.calls
        ),
        CircuitState::Open => format!("circuit open for {left} (opened {times_opened} times)"),
        CircuitState::HalfOpen => {
            format!(
                "circuit half-open, {} probes out, {} succeeded",
                status.probes_out, status.probes_succeeded
            )
        }
    }
}

/// Describes when and why a circuit opened.
fn opening_cause(status: &CircuitStatus) -> String {
    let CircuitStatus { open_for: Some(open_for), opened_by: Some(by), .. } = status else {
        return String::new();
    };
    let CircuitStatus { failures_in_row, failures, calls, .. } = status;
    format!(
        ", first {open_for} ago after {failures_in_row} failures in a row, {failures} of {calls} calls (last: {by:?})"
    )
}

fn pace_with_cause(status: &PaceStatus) -> String {
    match status.cause {
        Some(cause) => format!("{} ({cause:?})", pace(status)),
        None => pace(status),
    }
}

/// Describes a circuit that has opened or closed.
pub fn circuit_change(change: &CircuitChange) -> String {
    let status = match change.circuit.state {
        CircuitState::Closed => format!("circuit closed (opened {} times)", change.circuit.times_opened),
        _ => circuit(&change.circuit),
    };
    prefixed_with_key(&change.key, &format!("{status}{}", opening_cause(&change.circuit)))
}

/// Describes a reduced rate, in units per second with three decimals.
fn pace(pace: &PaceStatus) -> String {
    let rate = |millionths: u64| format!("{}.{:03}/s", millionths / 1_000_000, millionths / 1_000 % 1_000);
    format!("paced at {} of {}, full in {}", rate(pace.rate), rate(pace.full_rate), pace.full_in)
}

fn pause(pause: &Pause) -> String {
    let left = pause.left.map_or("until resumed".into(), |left| format!("for {left}"));
    let reason = if pause.reason.is_empty() { String::new() } else { format!(" ({})", pause.reason) };
    format!("paused {left}{reason}")
}

/// Formats the output of the `usage` command, with one line for each counter and held slot.
pub fn usage(usage: &ResourceUsage) -> String {
    let mut lines = status_lines(&usage.stored);
    for limit in &usage.limits {
        if limit.counters.is_empty() {
            lines.push(format!("{}: no counters", limit.limit));
        }
        lines.extend(limit.counters.iter().map(|figures| format!("{}{}", limit.limit, counter(figures))));
        if limit.uncounted_calls > 0 {
            lines.push(format!("{}: {} calls counted nothing", limit.limit, limit.uncounted_calls));
        }
    }
    lines.extend(usage.held.iter().map(held_slot));
    lines.push(format!("{} permits can be settled", usage.settleable_permits));
    lines.extend(usage.budgets.iter().flat_map(budget));
    // Without budgets, the consumers are just the holders of slots, which are listed above.
    if !usage.budgets.is_empty() {
        lines.extend(usage.consumers.iter().map(consumer));
    }
    lines.join("\n")
}

fn budget(figures: &BudgetFigures) -> Vec<String> {
    let BudgetFigures { budget, open, changes_in, uses } = figures;
    let mut lines = Vec::new();
    if let Some(duration) = changes_in {
        let state = if *open { "open" } else { "closed" };
        lines.push(format!("budget {budget} is {state} for {duration}"));
    }
    for usage in uses {
        let scope = scope_suffix(&usage.scope_value);
        lines.push(format!(
            "budget {budget}, {}{scope}: {} used of at most {}, {}/{} reserved left",
            usage.limit, usage.used, usage.ceiling, usage.reserve_left, usage.reserve
        ));
    }
    lines
}

fn consumer(figures: &ConsumerFigures) -> String {
    let uses: Vec<_> =
        figures.uses.iter().map(|usage| format!("{} of {}", usage.used, usage.limit)).collect();
    let budget = match &figures.budget {
        Some(budget) => format!(" (budget {budget})"),
        None => String::new(),
    };
    format!("consumer {:?}{budget} uses {}", figures.consumer.as_str(), uses.join(", "))
}

fn counter(figures: &CounterFigures) -> String {
    let CounterFigures { scope_value, amount, used, available, full_in, .. } = figures;
    let scope = scope_suffix(scope_value);
    let mut text = format!("{scope}: {used} used, {available}/{amount} left, full in {full_in}");
    if figures.used_by_others > 0 {
        text.push_str(&format!(", {} used by others", figures.used_by_others));
    }
    if !figures.held_for.is_zero() {
        text.push_str(&format!(", held for {}", figures.held_for));
    }
    if let Some(pace) = &figures.pace {
        text.push_str(&format!(", {}", self::pace(pace)));
    }
    text
}

fn held_slot(slot: &HeldSlot) -> String {
    let labels: Vec<_> = [&slot.consumer, &slot.subject, &slot.operation]
        .into_iter()
        .filter(|part| !part.is_empty())
        .map(|part| part.as_str())
        .collect();
    let holder = labels.join(" ");
    let scope = scope_suffix(&slot.scope_value);
    let by = if holder.is_empty() { String::new() } else { format!(" by {holder}") };
    let left = match slot.free_in {
        Some(left) if slot.lease_expired => format!("lease expired, free in {left}"),
        Some(left) => format!("unanswered, free in {left}"),
        None => format!("lease left {}", slot.lease_left),
    };
    format!(
        "{}{scope}: slot {} held by p{}{by} for {}, {left}",
        slot.limit, slot.index, slot.permit.0, slot.held_for
    )
}
