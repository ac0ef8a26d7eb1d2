//! Builds the JSON that is posted to a webhook: `text` for Slack, `alerts` for programs, and the fields of
//! other chats.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::{
    kind::{CALLBACKS_FAIL, Kind, TENANTS_FAIL},
    lifecycle::Status,
    tracker::Event,
    wording::plural,
};
use crate::json;

/// The maximum number of events in a message's text, because Slack truncates long texts.
const EVENTS_IN_TEXT_MAX: usize = 10;

/// If an event is older than this when it is sent, its text includes the time at which it happened.
const LATE: Duration = Duration::from_secs(60);

/// The kind of receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Slack, and any program.
    Standard,
    /// Google Chat refuses fields that it does not know.
    GoogleChat,
    /// Discord shows `content`, or `text` at its URL for Slack's format.
    Discord,
    /// A workflow of Microsoft Teams posts the Adaptive Cards in `attachments`.
    Teams,
}

impl Format {
    /// How many of the first events fit into one message. The first event always does.
    pub fn count_events_that_fit(self, events: &[Event], now: SystemTime) -> usize {
        // Programs get all events in one message.
        if self == Format::Standard {
            return events.len();
        }
        let mut count = events.len().min(EVENTS_IN_TEXT_MAX);
        while count > 1
            && escape_for_slack(&text_of_events(&events[..count], now)).len() > self.text_bytes_max()
        {
            count -= 1;
        }
        count
    }

    fn text_bytes_max(self) -> usize {
        match self {
            Format::Standard => 40_000,
            // Teams allows 28 KB for the whole message.
            Format::GoogleChat | Format::Teams => 4_096,
            Format::Discord => 2_000,
        }
    }

    fn truncate(self, mut text: String) -> String {
        while text.len() > self.text_bytes_max() {
            text.pop();
        }
        text
    }
}

/// One message for all events.
pub fn message(events: &[Event], format: Format, now: SystemTime) -> Value {
    let text = format.truncate(text_of_events(events, now));
    let alerts: Vec<_> = events.iter().map(event_json).collect();
    // Keep the standard fields for Discord and Teams too, because a custom receiver may have a URL that looks
    // like theirs. Escaping can lengthen the text, so it is truncated again.
    let mut body = json!({"text": format.truncate(escape_for_slack(&text)), "alerts": alerts});
    match format {
        // The standard fields suffice.
        Format::Standard => {}
        Format::GoogleChat => body = json!({"text": text}),
        Format::Discord => {
            body["content"] = text.into();
            // Keep a text such as `@everyone` from notifying anyone.
            body["allowed_mentions"] = json!({"parse": []});
        }
        Format::Teams => {
            let card = adaptive_card(&text);
            body["type"] = "message".into();
            body["attachments"] = json!([{
                "contentType": "application/vnd.microsoft.card.adaptive",
                "contentUrl": null,
                "content": card,
            }]);
        }
    }
    body
}

/// The text as a card for Microsoft Teams, with one block per line.
///
/// The card and its attachment follow the example in Microsoft's "Create and send messages" (dated
/// 2022-12-09, read 2027-01-01):
/// <https://learn.microsoft.com/microsoftteams/platform/webhooks-and-connectors/how-to/connectors-using>.
fn adaptive_card(text: &str) -> Value {
    let lines = text.lines().filter(|line| !line.is_empty());
    let blocks: Vec<_> = lines.map(|line| json!({"type": "TextBlock", "text": line, "wrap": true})).collect();
    json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": blocks,
    })
}

fn event_json(event: &Event) -> Value {
    let mut item = json::alert(&event.alert);
    item["status"] = if event.status == Status::Firing { "firing" } else { "resolved" }.into();
    item["at"] = humantime::format_rfc3339_seconds(event.at).to_string().into();
    item
}

fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn text_of_events(events: &[Event], now: SystemTime) -> String {
    let mut lines: Vec<_> =
        events.iter().take(EVENTS_IN_TEXT_MAX).map(|event| text_of_event(event, now)).collect();
    if events.len() > EVENTS_IN_TEXT_MAX {
        lines.push(format!(
            "And {}. `tollgate alerts` lists the open alerts.",
            plural((events.len() - EVENTS_IN_TEXT_MAX) as u64, "more change")
        ));
    }
    lines.join("\n\n")
}

fn text_of_event(Event { status, alert, at }: &Event, now: SystemTime) -> String {
    let is_late = now.duration_since(*at).is_ok_and(|age| age > LATE);
    let when =
        if is_late { format!(" (at {})", humantime::format_rfc3339_seconds(*at)) } else { String::new() };
    let kind = Kind::of(alert);

    if *status == Status::Resolved {
        // Say "Ended" instead of "Resolved" for these two kinds, because they can end without any proof of a
        // recovery.
        if kind == TENANTS_FAIL {
            return format!(
                "Ended{when}: the failing tenants of {} have recovered, or have stopped calling.",
                alert.resource
            );
        }
        if kind == CALLBACKS_FAIL {
            return format!(
                "Ended{when}: the failing callbacks were delivered, or the proxy has given them up."
            );
        }
        return format!("Resolved{when}. This is no longer so: {}", alert.summary);
    }

    let title = if kind.is_notice() {
        "Tollgate"
    } else if alert.severity == "critical" {
        "Critical"
    } else {
        "Warning"
    };
    format!("{title}{when}: {}\n{}", alert.summary, alert.detail)
}
