//! Properties of administrative requests: key states, pauses, invalidations, work reports and members.
//!
//! The parser must either reject a random request with an error that names a field, or return a command with
//! the request's values. That command must also round-trip: it is unchanged after it is encoded as CBOR and
//! decoded.

use proptest::{prelude::*, test_runner::TestCaseError};
use tollgate_definitions::message::duration as wire_duration;
use tollgate_limiter::{CoalesceKeys, Command, KeyState, Pause};
use tollgate_net::address::ADDRESS_MAX_BYTES;
use tollgate_proto::v1;
use tollgate_replica::call::Call;

use super::{
    super::{availability, cluster, coalesce, work_report::work_report},
    check_cbor_round_trip, check_error_names_field, duration, enum_value, name, number, text,
};

// How a generated invalidation selects results.
const NO_KEYS: u8 = 0;
const BY_KEY: u8 = 1;
const BY_PREFIX: u8 = 2;

/// Generates node addresses, most of them valid.
fn address() -> impl Strategy<Value = String> {
    prop_oneof![
        10 => "[a-z][a-z0-9.-]{0,11}:[1-9][0-9]{0,3}",
        3 => "[0-9]{1,3}(\\.[0-9]{1,3}){3}:[0-9]{1,5}",
        2 => "\\[[0-9a-f:]{1,20}\\]:[0-9]{1,5}",
        1 => Just(format!("{}:7600", "h".repeat(ADDRESS_MAX_BYTES))),
        1 => text(),
        1 => Just(String::new()),
    ]
}

prop_compose! {
    fn new_member()(
        id in prop_oneof![Just(0), 1..9u64, any::<u64>()],
        peer_address in address(),
        client_address in address(),
        http_address in address(),
    ) -> v1::AddMemberRequest {
        v1::AddMemberRequest { id, peer_address, client_address, http_address, existing: false }
    }
}

proptest! {
    #[test]
    fn parsing_preserves_the_fields_of_a_valid_request_to_change_a_keys_state(name in name(), key in text(), state in enum_value()) {
        let request = v1::SetKeyStateRequest { name, key, state };
        let command = match availability::key_state_command(&request) {
            Ok(command) => command,
            Err(invalid) => return check_error_names_field(invalid, "SetKeyStateRequest"),
        };
        check_cbor_round_trip(&command)?;
        let Command::SetKeyState(parsed) = command else { return Err(TestCaseError::fail("wrong command type")) };
        prop_assert_eq!(parsed.resource.as_str(), &request.name);
        prop_assert!(!request.key.is_empty());
        prop_assert_eq!(parsed.key.as_str(), &request.key);
        let state = match parsed.state {
            KeyState::Active => v1::KeyState::Active,
            KeyState::Draining => v1::KeyState::Draining,
            KeyState::Disabled => v1::KeyState::Disabled,
        };
        prop_assert_eq!(i32::from(state), request.state);
    }

    #[test]
    fn parsing_preserves_the_fields_of_a_valid_pause_request(
        name in name(),
        key in text(),
        duration in duration(),
        reason in text(),
        never_shorten in any::<bool>(),
    ) {
        let request = v1::PauseResourceRequest { name, key, duration, reason, never_shorten };
        let command = match availability::pause_command(&request) {
            Ok(command) => Command::PauseResource(command),
            Err(invalid) => return check_error_names_field(invalid, "PauseResourceRequest"),
        };
        check_cbor_round_trip(&command)?;
        let Command::PauseResource(parsed) = command else { return Err(TestCaseError::fail("wrong command type")) };
        prop_assert_eq!(parsed.resource.as_str(), &request.name);
        prop_assert_eq!(parsed.key.as_str(), &request.key);
        prop_assert!(parsed.pause.left.is_none_or(|left| (Pause::SHORTEST..=Pause::LONGEST).contains(&left)));
        prop_assert_eq!(parsed.pause.left.map(wire_duration), request.duration);
        prop_assert_eq!(parsed.pause.reason.as_str(), &request.reason);
        prop_assert_eq!(parsed.never_shorten, never_shorten);
    }

    #[test]
    fn parsing_preserves_the_fields_of_a_valid_resume_request(name in name(), key in prop_oneof![Just(String::new()), text()]) {
        let request = v1::ResumeResourceRequest { name, key };
        let command = match availability::resume_command(&request) {
            Ok(command) => command,
            Err(invalid) => return check_error_names_field(invalid, "ResumeResourceRequest"),
        };
        check_cbor_round_trip(&command)?;
        let Command::ResumeResource(parsed) = command else { return Err(TestCaseError::fail("wrong command type")) };
        prop_assert_eq!((parsed.resource.as_str(), parsed.key.as_str()), (request.name.as_str(), request.key.as_str()));
        prop_assert_eq!(parsed.all_keys, request.key.is_empty());
    }

    #[test]
    fn parsing_preserves_the_key_or_prefix_of_a_valid_cache_invalidation(resource in name(), text in text(), selector in 0..3u8) {
        use v1::invalidate_results_request::Keys;
        let keys = match selector {
            NO_KEYS => None,
            BY_KEY => Some(Keys::Key(text.clone())),
            _ => Some(Keys::Prefix(text.clone())),
        };
        let request = v1::InvalidateResultsRequest { resource, keys };
        let command = match coalesce::invalidation(&request) {
            Ok(command) => command,
            Err(invalid) => return check_error_names_field(invalid, "InvalidateResultsRequest"),
        };
        check_cbor_round_trip(&command)?;
        let Command::InvalidateResults(parsed) = command else { return Err(TestCaseError::fail("wrong command type")) };
        let actual = match &parsed.keys {
            CoalesceKeys::One(key) => (BY_KEY, key.as_str()),
            CoalesceKeys::WithPrefix(prefix) => (BY_PREFIX, prefix.as_str()),
        };
        prop_assert_eq!(actual, (selector, text.as_str()));
    }

    #[test]
    fn parsing_preserves_the_fields_of_a_valid_work_report(resource in name(), counts in [number(), number(), number()]) {
        let [dead_letters, batch_records_done, batch_records_failed] = counts;
        let request = v1::ReportWorkRequest { resource, dead_letters, batch_records_done, batch_records_failed };
        let work = match work_report(&request) {
            Ok(work) => work,
            Err(invalid) => return check_error_names_field(invalid, "ReportWorkRequest"),
        };
        check_cbor_round_trip(&Call::CountWork(work.clone()))?;
        prop_assert_eq!(work.resource.as_str(), &request.resource);
        prop_assert_eq!([work.dead_letters, work.batch_records_done, work.batch_records_failed], counts);
        prop_assert!(counts.iter().all(|count| *count <= 1_000_000_000));
    }

    #[test]
    fn parsing_preserves_the_fields_of_a_valid_request_to_add_a_member(request in new_member()) {
        let member = match cluster::new_member(request.clone()) {
            Ok(member) => member,
            Err(invalid) => return check_error_names_field(invalid, "AddMemberRequest"),
        };
        check_cbor_round_trip(&Call::AddMember(member.clone()))?;
        let actual = v1::AddMemberRequest {
            id: member.id,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            http_address: member.http_address.clone(),
            existing: false,
        };
        prop_assert_eq!(&actual, &request);
        prop_assert!(member.id > 0 && member.incarnation.is_none());
        let [peer, client, http] = [&member.peer_address, &member.client_address, &member.http_address];
        // The addresses are sent in headers.
        prop_assert!([peer, client, http].iter().all(|text| text.is_ascii() && text.len() <= ADDRESS_MAX_BYTES));
        prop_assert!(!peer.is_empty() && !client.is_empty());
        prop_assert!(peer != client && peer != http && client != http);
    }

    #[test]
    fn a_member_id_must_be_at_least_one(id in prop_oneof![Just(0), any::<u64>()]) {
        match cluster::member_id("id", id) {
            Ok(actual) => prop_assert!(actual == id && id > 0),
            Err(invalid) => check_error_names_field(invalid, "RemoveMemberRequest")?,
        }
    }
}
