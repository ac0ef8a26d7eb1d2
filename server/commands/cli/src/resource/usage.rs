//! `tollgate resource usage`: shows how much of each limit is used, and by whom.
//!
//! A scoped limit has a separate counter for each key, consumer or subject. That name is the counter's scope
//! value.

use tollgate_client::{
    Client,
    v1::{GetResourceUsageRequest, GetResourceUsageResponse, HeldSlot, InstancesOverview, LimitFigures},
};
use tollgate_presentation::{
    json,
    why::{
        call_times, guessed_wait, instance_sentences, lowered_slots, next_check, shadow_sentences,
        stop_sentence,
    },
};

use super::{
    super::{
        Failure, Output, duration,
        table::{table, thousands},
    },
    availability, condition, shares, template,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The resource, such as salesforce/acme.
    name: String,

    /// Show only this key, consumer or subject of scoped limits.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    scope_value: String,

    /// How many keys, consumers or subjects to show for each limit: 1 to 1,000. Those with the least room
    /// come first.
    #[arg(long, value_name = "NUMBER", default_value_t = 20)]
    max_scope_values: u32,
}

pub async fn run(client: &Client, output: Output, args: Args) -> Result<(), Failure> {
    let Args { name, scope_value, max_scope_values } = args;
    let request = GetResourceUsageRequest { name: name.clone(), scope_value, max_scope_values };
    let usage = client.resources().usage(request).await?;
    // Only a template, such as `hubspot/*`, has a summary of instances.
    let Some(instances) = template::summary(client, &name).await? else {
        return output.print(|| text(&name, &usage), || json::usage(&name, &usage));
    };
    let mut value = json::usage(&name, &usage);
    value["instance_summary"] = json::instances(&instances);
    output.print(|| template_text(&name, &usage, &instances), || value)
}

/// A template's own counters show only what a new instance starts with, so the text also summarises the
/// instances.
fn template_text(name: &str, usage: &GetResourceUsageResponse, instances: &InstancesOverview) -> String {
    let own = text(name, usage);
    let instances = instance_sentences(instances).join("\n");
    format!(
        "{own}\n\nA new instance starts with these figures.\n{instances}\n`tollgate top --template '{name}'` lists the instances."
    )
}

fn text(name: &str, usage: &GetResourceUsageResponse) -> String {
    let mut lines = vec![name.to_owned()];
    if let Some(resource) = &usage.resource {
        lines.extend(template::kind(resource));
        lines.extend(availability::lines(resource));
    }
    let limits = usage.resource.iter().flat_map(|resource| &resource.limits);
    let in_shadow: Vec<_> = limits.filter(|limit| limit.shadow).map(|limit| limit.name.as_str()).collect();
    lines.extend(counter_lines(usage));
    lines.extend(usage.stopped_consumers.iter().map(stop_sentence));
    lines.extend(slot_lines(usage));
    if !in_shadow.is_empty() {
        lines.push(format!("in shadow, and so not enforced: {}", in_shadow.join(", ")));
    }
    lines.extend(shadow_sentences(usage));

    let mut text = format!("{}\n\n{}", lines.join("\n  "), counters_table(&usage.limits));
    // The response has only the fullest counters of a limit, while `scope_values` counts them all.
    for limit in usage.limits.iter().filter(|limit| limit.scope_values > limit.counters.len() as u64) {
        let others = limit.scope_values - limit.counters.len() as u64;
        text += &format!("\n{}: {} others with at least as much left", limit.limit, thousands(others));
    }
    if !usage.held.is_empty() {
        text += &format!("\n\n{}", held_slots_table(&usage.held));
    }
    text += &shares::text(usage);
    if let Some(times) = usage.times.and_then(call_times) {
        text += &format!("\n\n{times}");
    }
    text
}

fn counters_table(limits: &[LimitFigures]) -> String {
    let mut rows = Vec::new();
    for limit in limits {
        for counter in &limit.counters {
            rows.push([
                limit.limit.clone(),
                counter.scope_value.clone(),
                thousands(counter.used),
                thousands(counter.available),
                thousands(counter.amount),
                duration::wire(counter.full_in),
            ]);
        }
    }
    let headings = ["LIMIT", "SCOPE", "USED", "AVAILABLE", "AMOUNT", "RESETS IN"];
    table(headings, &rows)
}

/// Says when full counters have room, and describes the vendor's reports that restrict permits. The table
/// alone would suggest that a limit has room, or that Tollgate's own clients had used it up.
fn counter_lines(usage: &GetResourceUsageResponse) -> Vec<String> {
    let mut lines = Vec::new();
    let definitions = usage.resource.iter().flat_map(|resource| &resource.limits);
    for (definition, limit) in definitions.zip(&usage.limits) {
        for counter in &limit.counters {
            let name = counter_name(&limit.limit, &counter.scope_value);
            if let Some(held_for) = counter.held_for.map(duration::from_wire)
                && !held_for.is_zero()
            {
                lines.push(format!("{name}: held by the vendor for {}", duration::human(held_for)));
            }
            let is_enforced = !definition.shadow;
            if is_enforced && let Some(wait) = guessed_wait(definition, counter) {
                lines.push(format!("{name}: used up. {}.", next_check(wait)));
            } else if is_enforced && counter.room_in.is_some() && counter.room_in != counter.held_for {
                lines.push(format!("{name}: used up, next permit in {}", duration::wire(counter.room_in)));
            }
            if let Some(pace) = &counter.pace {
                lines.push(format!("{name}: {}", condition::pace_text(pace)));
            }
            if counter.used_by_others > 0 {
                lines.push(format!("{name}: {} used by others", thousands(counter.used_by_others)));
            }
        }
    }
    lines
}

/// Describes the limits whose slot count was lowered after vendor refusals. The table shows only the usable
/// slots.
fn slot_lines(usage: &GetResourceUsageResponse) -> impl Iterator<Item = String> {
    lowered_slots(usage).map(|slots| {
        let name = counter_name(slots.limit, slots.scope_value);
        format!(
            "{name}: {} of {} slots are usable, an estimate after refusals",
            thousands(slots.usable),
            thousands(slots.defined)
        )
    })
}

fn counter_name(limit: &str, scope_value: &str) -> String {
    if scope_value.is_empty() { limit.to_owned() } else { format!("{limit} of {scope_value}") }
}

fn held_slots_table(held: &[HeldSlot]) -> String {
    let mut rows = Vec::new();
    for slot in held {
        rows.push([
            slot.limit.clone(),
            slot.scope_value.clone(),
            slot.index.to_string(),
            slot.permit_id.clone(),
            slot.consumer.clone(),
            slot.operation.clone(),
            duration::wire(slot.held_for),
            match slot.free_in {
                Some(_) if slot.lease_expired => format!("expired, free in {}", duration::wire(slot.free_in)),
                Some(_) => format!("unanswered, free in {}", duration::wire(slot.free_in)),
                None => duration::wire(slot.lease_left),
            },
        ]);
    }
    let headings = ["LIMIT", "SCOPE", "SLOT", "PERMIT", "CONSUMER", "OPERATION", "HELD FOR", "LEASE LEFT"];
    table(headings, &rows)
}
