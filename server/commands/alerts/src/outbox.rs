//! Queues alert events for the webhook. Messages that the webhook refuses (4xx) go to a separate queue, so
//! that they do not block later messages.

use std::{collections::VecDeque, time::SystemTime};

use tollgate_presentation::alerts::{Event, Format};

/// The bound on the unsent events, and also on the refused events. The oldest are dropped.
const EVENTS_MAX: usize = 1_000;

#[derive(Default)]
pub struct Outbox {
    unsent: Vec<Event>,
    /// The refused messages. They are retried, because the cause may be a wrong URL that a person will
    /// correct.
    refused: VecDeque<Vec<Event>>,
}

pub struct Message {
    pub events: Vec<Event>,
    pub was_refused: bool,
}

impl Outbox {
    pub fn add(&mut self, events: Vec<Event>) {
        self.unsent.extend(events);
        let excess = self.unsent.len().saturating_sub(EVENTS_MAX);
        self.unsent.drain(..excess);
    }

    pub fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.refused.is_empty()
    }

    /// Takes the next unsent events that fit into a message.
    pub fn take_unsent(&mut self, format: Format, now: SystemTime) -> Option<Message> {
        if self.unsent.is_empty() {
            return None;
        }
        let count = format.count_events_that_fit(&self.unsent, now);
        let events: Vec<_> = self.unsent.drain(..count).collect();
        // Drop refused events that these events make obsolete. Otherwise a retry could deliver an alert's
        // beginning after its end.
        for refused in &mut self.refused {
            refused.retain(|event| !is_outdated(event, &events));
        }
        self.refused.retain(|refused| !refused.is_empty());
        Some(Message { events, was_refused: false })
    }

    pub fn take_refused(&mut self) -> Option<Message> {
        Some(Message { events: self.refused.pop_front()?, was_refused: true })
    }

    /// Keeps a message that has failed because the receiver is down or busy.
    pub fn requeue(&mut self, message: Message) {
        if message.was_refused {
            self.refused.push_back(message.events);
        } else {
            // Insert at the front, so that the events keep their order.
            self.unsent.splice(..0, message.events);
        }
    }

    /// Keeps a refused message in two halves, because its size or one of its events may be the cause.
    pub fn split_and_requeue_refused(&mut self, message: &Message) {
        // Keep only the last event of each alert, because the halves may be delivered in any order.
        let mut up_to_date = Vec::new();
        for (position, event) in message.events.iter().enumerate() {
            if !is_outdated(event, &message.events[position + 1..]) {
                up_to_date.push(event.clone());
            }
        }
        let half = up_to_date.len().div_ceil(2);
        self.refused.extend(up_to_date.chunks(half).map(<[Event]>::to_vec));
        while self.refused.iter().map(Vec::len).sum::<usize>() > EVENTS_MAX {
            self.refused.pop_front();
        }
    }
}

/// Whether `later` has a newer event about the same alert.
fn is_outdated(event: &Event, later: &[Event]) -> bool {
    later.iter().any(|other| {
        other.alert.resource == event.alert.resource && other.alert.subject == event.alert.subject
    })
}

#[cfg(test)]
mod tests {
    use tollgate_client::v1::Alert;
    use tollgate_presentation::alerts::Status;

    use super::*;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;
    const REFUSE_NOTHING: &str = "";

    fn event(resource: &str, status: Status) -> Event {
        Event { status, alert: Alert { resource: resource.into(), ..Alert::default() }, at: NOW }
    }

    /// Returns the resources that reach a receiver that refuses every message about `refused_resource`.
    fn deliver(outbox: &mut Outbox, refused_resource: &str) -> Vec<String> {
        let mut delivered = Vec::new();
        for _ in 0..20 {
            let Some(message) = outbox.take_unsent(Format::Standard, NOW).or_else(|| outbox.take_refused())
            else {
                break;
            };
            if message.events.iter().any(|event| event.alert.resource == refused_resource) {
                outbox.split_and_requeue_refused(&message);
            } else {
                delivered.extend(message.events.into_iter().map(|event| event.alert.resource));
            }
        }
        delivered
    }

    #[test]
    fn an_alert_that_the_webhook_refuses_is_retried_without_blocking_other_alerts() {
        let mut outbox = Outbox::default();
        outbox.add(["a", "b", "c", "d"].map(|name| event(name, Status::Firing)).into());
        assert_eq!(deliver(&mut outbox, "c"), ["a", "b", "d"]);
        outbox.add(vec![event("e", Status::Firing)]);
        assert_eq!(deliver(&mut outbox, REFUSE_NOTHING), ["e", "c"]);
    }

    #[test]
    fn a_refused_alert_is_not_retried_once_it_is_resolved() {
        let mut outbox = Outbox::default();
        outbox.add(vec![event("a", Status::Firing)]);
        assert!(deliver(&mut outbox, "a").is_empty());
        outbox.add(vec![event("a", Status::Resolved)]);
        assert_eq!(deliver(&mut outbox, REFUSE_NOTHING), ["a"]);
    }
}
