//! `tollgate resource pause`, `resume` and `key`.
//!
//! Only a template has `Resource::instances`.

use std::time::Duration;

use tollgate_client::{
    Client,
    v1::{self, Pause, PauseResourceRequest, Resource},
};

use tollgate_definitions::json;

use super::{
    super::{Failure, Output, duration},
    condition, template,
};

#[derive(Debug, clap::Args)]
pub struct Pausing {
    /// The resource, such as salesforce/acme.
    name: String,

    /// Pause only this key.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    key: String,

    /// How long to pause [default: until you resume].
    #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
    lasts: Option<Duration>,

    /// The reason for the pause, shown in denials.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    /// Replace an operator's pause even if it ends later. Without this option, the command then fails. For a
    /// template's key, this also replaces each instance's pause of that key.
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, clap::Args)]
pub struct Resumption {
    /// The resource.
    name: String,

    /// Resume only this key, even if an operator paused it.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    key: String,
}

#[derive(Debug, clap::Args)]
pub struct KeyChange {
    /// The resource.
    name: String,

    /// One of the resource's keys.
    key: String,

    /// The key's new state.
    #[arg(value_enum)]
    state: State,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum State {
    /// New permits can use the key.
    Active,
    /// New permits do not use the key; existing permits can finish.
    Draining,
    /// New permits do not use the key, and existing permits cannot be renewed.
    Disabled,
}

pub async fn pause(client: &Client, output: Output, args: Pausing) -> Result<(), Failure> {
    let Pausing { name, key, lasts, reason, replace } = args;
    // Clamp a duration that overflows the protobuf type. The server then rejects it as too long.
    let longest = prost_types::Duration { seconds: i64::MAX, nanos: 0 };
    let duration = lasts.map(|lasts| prost_types::Duration::try_from(lasts).unwrap_or(longest));
    let request = PauseResourceRequest { name, key, duration, reason, never_shorten: !replace };
    let resource = client.resources().pause(request).await?;
    // The proxy may count an LLM model's calls under its family, the models that share a limit.
    template::warn_if_counted_as_family(&resource);
    show(output, &resource)
}

pub async fn resume(client: &Client, output: Output, args: Resumption) -> Result<(), Failure> {
    let resource = client.resources().resume(&args.name, &args.key).await?;
    output.print(|| resumed_text(&resource), || json::write(&resource))
}

pub async fn key(client: &Client, output: Output, args: KeyChange) -> Result<(), Failure> {
    let state = match args.state {
        State::Active => v1::KeyState::Active,
        State::Draining => v1::KeyState::Draining,
        State::Disabled => v1::KeyState::Disabled,
    };
    show(output, &client.resources().set_key_state(&args.name, &args.key, state).await?)
}

/// Describes the resource's pauses, its key states and the vendor's condition, one per line. Empty if all is
/// normal.
pub fn lines(resource: &Resource) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(pause) = &resource.pause {
        lines.push(pause_text(pause));
    }
    for status in &resource.key_statuses {
        let state = match status.state() {
            v1::KeyState::Active => "active",
            v1::KeyState::Draining => "draining",
            v1::KeyState::Disabled => "disabled",
            v1::KeyState::Unspecified => "unknown",
        };
        lines.push(match &status.pause {
            Some(pause) => format!("key {}: {state}, {}", status.key, pause_text(pause)),
            None => format!("key {}: {state}", status.key),
        });
    }
    lines.extend(condition::lines(resource));
    lines
}

fn show(output: Output, resource: &Resource) -> Result<(), Failure> {
    output.print(|| text(resource), || json::write(resource))
}

fn text(resource: &Resource) -> String {
    let mut lines = lines(resource);
    if lines.is_empty() {
        return format!("{}: nothing is paused, and all keys are active", resource.name);
    }
    if let Some(number) = resource.instances {
        let instances = template::instances(number);
        lines.push(format!("this applies to its {instances} and to new ones, but not to overrides"));
    }
    format!("{}\n  {}", resource.name, lines.join("\n  "))
}

/// The output of `resume`. If pauses remain that the command did not cover, it says how to end them.
fn resumed_text(resource: &Resource) -> String {
    let name = &resource.name;
    let mut lines = lines(resource);
    if lines.is_empty() && resource.instances.is_some() {
        return format!(
            "{name} and its instances are resumed, except for instances that were paused by name or for a spent balance; \
             `tollgate resource why '{name}'` lists those"
        );
    }
    if lines.is_empty() {
        return format!("{name} is resumed: nothing is held back any more");
    }
    if resource.pause.is_some() {
        lines.push("the resource is still paused: resume it without --key".to_owned());
    }
    for status in resource.key_statuses.iter().filter(|status| status.pause.is_some()) {
        let key = &status.key;
        lines.push(format!("key {key} is still paused: resume it with --key {key}"));
    }
    format!("{name}\n  {}", lines.join("\n  "))
}

pub(super) fn pause_text(pause: &Pause) -> String {
    let lasts = match pause.left {
        Some(_) => format!("paused for {}", duration::wire(pause.left)),
        None => "paused until it is resumed".to_owned(),
    };
    if pause.reason.is_empty() { lasts } else { format!("{lasts} ({})", pause.reason) }
}
