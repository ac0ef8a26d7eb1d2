//! Malformed Raft messages must not cause a panic, change the state, or keep the cluster from serving. A
//! heartbeat that commits missing entries stops the node with an error, as the loss of a disk would.

use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use tollgate_limiter::Limiter;
use tollgate_replica::{handle::PeerEvent, machine::Machine, members::Members, replica::Event};

use crate::{builders::*, cluster::Cluster};

const KINDS: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// A seeded generator of edge cases: 0, 1, the maximum, and numbers near a given value.
struct EdgeCases(u64);

impl EdgeCases {
    fn near(&mut self, near: u64) -> u64 {
        // Advance a linear congruential generator, whose upper bits are the most random.
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        match (self.0 >> 33) % 8 {
            0 => 0,
            1 => 1,
            2 => near,
            3 => near + 1,
            4 => near.saturating_sub(1),
            5 => near + 1_000,
            6 => u64::MAX,
            _ => (self.0 >> 40) % (near + 3),
        }
    }
}

/// Builds a message whose fields are edge cases around the recipient's real `term` and `last_index`.
fn malformed_message(
    numbers: &mut EdgeCases,
    kind: MessageType,
    to: u64,
    term: u64,
    last_index: u64,
) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.from = numbers.near(2);

    // Sometimes address the message to node 9, which does not exist.
    message.to = if numbers.near(9) == 0 { 9 } else { to };
    message.term = numbers.near(term);
    message.index = numbers.near(last_index);
    message.log_term = numbers.near(term);
    message.commit = numbers.near(last_index);
    message.commit_term = numbers.near(term);
    message.reject = numbers.near(2) == 1;
    message.reject_hint = numbers.near(last_index);
    message.request_snapshot = numbers.near(0);
    message.context = b"garbage".to_vec().into();
    for _ in 0..numbers.near(2).min(3) {
        let index = numbers.near(message.index.min(1 << 40));
        let mut entry = Entry { index, term: numbers.near(term), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChange);
        message.entries.push(entry);
    }
    let mut snapshot = Snapshot::default();
    snapshot.mut_metadata().index = numbers.near(last_index);
    snapshot.mut_metadata().term = numbers.near(term);
    snapshot.mut_metadata().mut_conf_state().voters = vec![numbers.near(1), numbers.near(1)];
    snapshot.data = b"garbage".to_vec().into();
    message.set_snapshot(snapshot);
    message
}

/// The machines of all nodes, once they are at the same entry.
fn converged_state_machines(cluster: &mut Cluster) -> Vec<Machine> {
    cluster.assert_converges();
    (1..=3).map(|id| cluster.replica(id).machine().clone()).collect()
}

/// Checks that only time has changed the state. Malformed messages may cause elections, so new leaders may
/// also have registered incarnations and log versions.
fn assert_only_time_passed(cluster: &Cluster, before: &Machine, after: &Machine) {
    let expected = advance_time(cluster, before);
    assert_eq!(after.limiter().digest(), expected.digest(), "the limiter digest changed");
    assert!(after.limiter().encode() == expected.encode(), "the limits, or what they have counted, differ");
    assert_eq!(without_registrations(after.members()), without_registrations(before.members()));
    assert_eq!((after.voters(), after.learners()), (before.voters(), before.learners()));
    assert!(!after.is_joint());
}

/// Returns the limiter of `before`, advanced by the timestamps of all later entries.
fn advance_time(cluster: &Cluster, before: &Machine) -> Limiter {
    let mut limiter = before.limiter().clone();
    for entry in cluster.entries_after(before.index()) {
        assert_eq!(entry.commands, 0, "the log contains a command that no client sent");
        limiter.apply(entry.stamp, &[]);
    }
    limiter
}

/// The members, without their incarnations and log versions.
fn without_registrations(members: &Members) -> Members {
    let mut members = members.clone();
    for member in members.by_id.values_mut() {
        member.incarnation = None;
        member.log_version = None;
    }
    members
}

#[test]
fn malformed_raft_messages_do_not_change_the_state() {
    for seed in 1..=10 {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(10));

        // Grant some permits, so that there is state to lose.
        for request_id in ["kept", "kept, too"] {
            expect_grant(&cluster.call_leader(acquire(Some(request_id))));
        }
        let before = converged_state_machines(&mut cluster);

        // Send malformed messages to each node in turn.
        let mut numbers = EdgeCases(seed);
        for round in 0..3_000 {
            let to = round % 3 + 1;
            if cluster.exit_result(to).is_some() {
                // A heartbeat that commits missing entries stops the node, as it should.
                cluster.restart(to);
            }
            let status = cluster.replica(to).status();
            let kind = KINDS[(numbers.near(1 << 30) % 19) as usize];
            let message = malformed_message(&mut numbers, kind, to, status.term, status.applied_index);
            cluster.inject(to, Event::Peer(PeerEvent::Message(Box::new(message))));
            cluster.run_ms(1);
        }

        // Let the cluster recover, and compare its state.
        cluster.run_ms(3_000);
        for id in 1..=3 {
            if cluster.exit_result(id).is_some() {
                cluster.restart(id);
            }
        }
        let after = converged_state_machines(&mut cluster);
        for (before, after) in before.iter().zip(&after) {
            assert_only_time_passed(&cluster, before, after);
        }
        cluster.acquire_permit();
        cluster.assert_converges();
    }
}

#[test]
fn an_unknown_type_of_message_or_entry_is_a_decoding_error() {
    // The type is field 1 of both messages, and the tag of that varint is 8.
    assert_eq!(Message::parse_from_bytes(&[8, 3]).unwrap().msg_type, MessageType::MsgAppend);
    assert!(Message::parse_from_bytes(&[8, 99]).is_err());
    assert_eq!(Entry::parse_from_bytes(&[8, 1]).unwrap().entry_type, EntryType::EntryConfChange);
    assert!(Entry::parse_from_bytes(&[8, 99]).is_err());
}
