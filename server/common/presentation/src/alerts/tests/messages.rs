//! The messages that chat services receive.

use super::*;

#[test]
fn a_teams_card_has_the_fields_of_microsofts_example() {
    let at = SystemTime::UNIX_EPOCH;
    let body = message(&[Event { status: Status::Firing, alert: test_alert(), at }], Format::Teams, at);
    let attachment = &body["attachments"][0];
    assert!(attachment.get("contentUrl").unwrap().is_null());
    assert_eq!(attachment["content"]["$schema"], "http://adaptivecards.io/schemas/adaptive-card.json");
}

#[test]
fn chat_mentions_in_a_consumer_name_are_escaped_in_an_alert_message() {
    let used =
        Quota { heaviest: Some(("<!channel> @here & `co`".to_owned(), 7_000)), ..daily_quota(7_000, None) };
    let alerts = quota_alerts("crm", &[&used], &Traffic::default());
    let event = Event { status: Status::Firing, alert: alerts[0].clone(), at: SystemTime::UNIX_EPOCH };
    let body = message(&vec![event; 1_000], Format::Standard, SystemTime::UNIX_EPOCH + DAY);
    let text = body["text"].as_str().unwrap();
    assert!(
        text.starts_with(
            "Warning (at 1970-01-01T00:00:00Z): The quota `daily` of crm is 70 % used.\n7,000 of 10,000"
        ),
        "{text}"
    );
    assert!(
        text.contains("The heaviest consumer is `‹!channel› @\u{200b}here &amp; 'co'` (100 %).")
            && text.len() < 4_000
    );
    assert!(!body.to_string().contains("<!"));
    assert_eq!(body["alerts"].as_array().unwrap().len(), 1_000);
}

#[test]
fn a_chat_message_fits_the_size_limit_of_its_service_without_truncating_an_alert() {
    let now = SystemTime::UNIX_EPOCH;
    let alert = Alert { detail: "é".repeat(300) + ".", ..test_alert() };
    let events = vec![Event { status: Status::Firing, alert, at: now }; 30];
    for (format, pointer, bytes_max) in [
        (Format::GoogleChat, "/text", 4_096),
        (Format::Discord, "/content", 2_000),
        (Format::Teams, "/attachments/0/content/body/1/text", 4_096),
    ] {
        let body = message(&events[..format.count_events_that_fit(&events, now)], format, now);
        let text = body.pointer(pointer).unwrap().as_str().unwrap();
        assert!(text.len() <= bytes_max);
        assert!(text.ends_with("é."), "the last alert was cut off");
        assert!(body.to_string().len() < 25_000);
        assert_eq!(body.get("alerts").is_none(), format == Format::GoogleChat);
    }
}
