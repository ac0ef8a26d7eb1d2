//! Feeds damaged and random bytes to the decoders, which must report errors and never panic.

use std::{collections::BTreeMap, fs};

use proptest::prelude::*;
use tollgate_limiter::*;
use tollgate_replica::{
    call::{Call, ReplicaError, Reply},
    entry::{Entry, GROUP, encode},
    machine::Machine,
    members::{Member, Members},
    storage::{data_dir::DataDir, snapshot_file},
};
use tollgate_server::config::{Config, Flags, Settings};
use tollgate_vendors::preset::{self, Presets};

const PRESET: &str = include_str!("../../common/vendors/presets/github.toml");
const RESOURCES: &str = include_str!("../../../deploy/resources.example.toml");
const CONFIGURATION: &str = include_str!("../../../deploy/tollgate.toml");

/// A change to a byte string. Each `f64` is a position, as a fraction of the length.
#[derive(Clone, Debug)]
enum Damage {
    FlipBits(f64, u8),
    Insert(f64, Vec<u8>),
    DeleteRange(f64, f64),
    Truncate(f64),
}

impl Damage {
    fn apply(&self, bytes: &mut Vec<u8>) {
        let offset_at = |fraction: &f64| (bytes.len() as f64 * fraction) as usize;
        match self {
            Damage::FlipBits(position, bits) => {
                let position = offset_at(position);
                if let Some(byte) = bytes.get_mut(position) {
                    *byte ^= bits;
                }
            }
            Damage::Insert(position, new) => {
                let position = offset_at(position);
                bytes.splice(position..position, new.iter().copied());
            }
            Damage::DeleteRange(from, to) => {
                let start = offset_at(from).min(offset_at(to));
                let end = offset_at(from).max(offset_at(to));
                bytes.drain(start..end);
            }
            Damage::Truncate(position) => bytes.truncate(offset_at(position)),
        }
    }
}

fn damage() -> impl Strategy<Value = Vec<Damage>> {
    let position = || 0.0..1.0;
    let single_change = prop_oneof![
        6 => (position(), 1..=u8::MAX).prop_map(|(position, bits)| Damage::FlipBits(position, bits)),
        3 => (position(), prop::collection::vec(any::<u8>(), 1..9)).prop_map(|(position, new)| Damage::Insert(position, new)),
        2 => (position(), position()).prop_map(|(from, to)| Damage::DeleteRange(from, to)),
        1 => position().prop_map(Damage::Truncate),
    ];
    prop::collection::vec(single_change, 1..5)
}

/// Generates damaged copies of `whole`, and sometimes random bytes.
fn damaged(original: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let changed = damage().prop_map(move |damage| {
        let mut bytes = original.clone();
        damage.iter().for_each(|damage| damage.apply(&mut bytes));
        bytes
    });
    prop_oneof![8 => changed, 1 => prop::collection::vec(any::<u8>(), 0..300)]
}

fn resource() -> Resource {
    let limit = |name: &str, scope, kind| Limit {
        operations: vec![Label::new("search/*").expect("a valid name")],
        scope,
        max_scope_values: 10,
        ..Limit::new(LimitName::new(name).expect("a valid name"), kind)
    };
    let second = Nanos::from_secs(1);
    let slots = Concurrency { grace: second, quarantine: second, ..Concurrency::new(3, second) };
    let window = SlidingWindow::new(9, second, 10);
    Resource {
        keys: vec![Label::new("key").expect("a valid name")],
        dispatch_tolerance: second,
        settle_within: second,
        ..Resource::new(
            ResourceName::new("vendor/account").expect("a valid name"),
            vec![
                limit("slots", Scope::Resource, LimitKind::Concurrency(slots)),
                limit("window", Scope::Consumer, LimitKind::SlidingWindow(window)),
            ],
        )
    }
}

fn request(number: u64) -> Acquire {
    let label = |text: &str| Label::new(text).expect("a valid name");
    Acquire {
        operation: label("search/contacts"),
        consumer: label("sync"),
        subject: label("jane"),
        priority: Priority::High,
        request_id: Some(RequestId::new(&number.to_string()).expect("a valid name")),
        ..Acquire::new(resource().name)
    }
}

/// A valid Raft log entry with several kinds of command, for the tests to damage. Its values are arbitrary.
fn entry() -> Entry {
    let mut commands = vec![Command::from(resource())];
    commands.extend((0..5).map(|number| Command::from(request(number))));
    commands.push(Command::Renew(Renew { permit: PermitId(1), lease: None }));
    let stamp = Stamp { cluster: ClusterTime(7), wall: WallTime(9) };
    Entry {
        log_version: LogVersion::FIRST,
        group_id: GROUP,
        stamp,
        commands,
        registrations: vec![],
        wall_at_most: WallTime(9),
        queues: vec![],
        actors: vec![],
        records: vec![],
    }
}

/// A valid state machine of a one-node cluster that has applied `entry()`.
fn machine() -> Machine {
    let address = |port: u16| format!("127.0.0.1:{port}");
    let member = Member {
        id: 1,
        peer_address: address(1),
        client_address: address(2),
        http_address: String::new(),
        incarnation: Some(7),
        log_version: None,
    };
    let members = Members { by_id: BTreeMap::from([(1, member)]), ..Members::default() };
    let mut machine = Machine::founded(members);
    let (index, term) = (2, 1);
    machine.apply((index, term), &entry(), &mut Vec::new());
    machine
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_log_entry_that_still_decodes_is_unchanged_by_reencoding(bytes in damaged(encode(&entry()))) {
        // Every node must decode an accepted entry to the same value.
        if let Ok(entry) = Entry::decode(&bytes, LogVersion::LATEST) {
            prop_assert_eq!(Entry::decode(&encode(&entry), LogVersion::LATEST), Ok(entry));
        }
    }

    #[test]
    fn a_damaged_snapshot_is_refused(bytes in damaged(snapshot_file::seal(&machine().encode()).to_vec())) {
        if bytes != *snapshot_file::seal(&machine().encode()) {
            prop_assert!(snapshot_file::unseal(&bytes).is_err());
        }
    }

    // Damage the state without a checksum around it, because another version could write unexpected state
    // with a valid checksum.
    #[test]
    fn a_damaged_state_machine_that_still_decodes_can_apply_an_entry(bytes in damaged(machine().encode())) {
        if let Ok(mut machine) = Machine::decode(&bytes) {
            let (index, term) = (3, 1);
            machine.apply((index, term), &entry(), &mut Vec::new());
            Machine::decode(&machine.encode()).map(|_| ()).map_err(TestCaseError::fail)?;
        }
    }

    #[test]
    fn decoding_a_damaged_call_between_nodes_does_not_panic(
        call in damaged(encode(&Call::Command { command: Command::from(request(1)), attempt: 1, wait: None, session: None })),
        refusal in damaged(encode(&ReplicaError::NotLeader { leader: Some(2) })),
    ) {
        let _ = minicbor::decode::<Call>(&call);
        let _ = minicbor::decode::<Reply>(&call);
        let _ = minicbor::decode::<ReplicaError>(&refusal);
    }

    #[test]
    fn parsing_a_damaged_preset_does_not_panic(bytes in damaged(PRESET.into())) {
        if let Err(errors) = preset::read(&String::from_utf8_lossy(&bytes)) {
            prop_assert!(!errors.0.is_empty());
        }
    }

    #[test]
    fn parsing_a_damaged_resource_file_does_not_panic(bytes in damaged(RESOURCES.into())) {
        if let Err(errors) = Presets::embedded().read_resources(&String::from_utf8_lossy(&bytes)) {
            prop_assert!(!errors.0.is_empty());
        }
    }
}

proptest! {
    // Run fewer cases, because these tests write files.
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn loading_a_damaged_configuration_does_not_panic(bytes in damaged(CONFIGURATION.into())) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), &bytes).unwrap();
        let flags = Flags { config: Some(file.path().to_owned()), settings: Settings::default() };
        if let Err(errors) = Config::load(flags) {
            prop_assert!(!errors.to_string().is_empty());
        }
    }

    #[test]
    fn a_damaged_identity_file_is_never_overwritten(damage in damage()) {
        let directory = tempfile::tempdir().unwrap();
        let (cluster_name, node_id) = ("garbage", 1);
        // The first opening writes the identity file. Dropping it unlocks the directory.
        drop(DataDir::open(directory.path(), cluster_name, node_id).unwrap());

        let path = directory.path().join("identity.toml");
        let mut bytes = fs::read(&path).unwrap();
        damage.iter().for_each(|damage| damage.apply(&mut bytes));
        fs::write(&path, &bytes).unwrap();

        let opened = DataDir::open(directory.path(), cluster_name, node_id);
        // A node must never mistake a used directory for a new one.
        prop_assert_eq!(fs::read(&path).unwrap(), bytes);
        if let Ok(opened) = opened {
            prop_assert_eq!((opened.identity().cluster.as_str(), opened.identity().node), (cluster_name, node_id));
        }
    }
}
