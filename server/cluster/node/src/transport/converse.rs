//! The `Converse` stream, which carries Raft messages and beats (periodic status reports) to another node.
//! Messages that cannot be sent are dropped, and Raft resends them.

use bytes::Bytes;
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tollgate_limiter::{LogVersion, Nanos, WallTime};
use tollgate_proto::peer::v1::{self, Beat, Expiring, PeerBatch};
use tollgate_replica::{
    echoes::{ClockEcho, Echoes},
    handle::{NodeHealth, PeerEvent, ReplicaHandle, SyncTime},
    members::NodeId,
};
use tollgate_runtime::clock;
use tonic::{Code, Status, Streaming};
use tracing::warn;

use crate::expiry::ExpiryWatch;

/// The Raft group id in messages between nodes. A cluster has only one Raft group so far.
pub const RAFT_GROUP_ID: u64 = 0;

/// An item that is queued for a peer.
pub enum Outgoing {
    /// A Raft message.
    Message(Message),
    /// The periodic status report that this node sends to each peer. The report also contains the current
    /// time, which is read only at the moment of sending, so that a delay in the outgoing queue does not
    /// distort it.
    Beat {
        /// The index of a log entry that this node has applied.
        digest_index: u64,
        /// A hash of this node's state after the log entry at `digest_index`. Nodes compare it to detect that
        /// their states have diverged.
        digest: u64,
        /// This node's health.
        health: NodeHealth,
        /// A random id of this process, which changes with each restart.
        process: u64,
        /// The clock reading from the peer's last status report, sent back so that the peer can compare the
        /// two nodes' clocks.
        echo: Option<ClockEcho>,
        /// The certificates and tokens that expire soon at this node.
        expiring: Expiring,
        /// Whether this node's own settings require tokens.
        requires_tokens: bool,
    },
}

/// Puts one item into a batch, and returns how many bytes it takes.
pub fn add_to_batch(batch: &mut PeerBatch, outgoing: Outgoing) -> usize {
    batch.group_id = RAFT_GROUP_ID;
    match outgoing {
        Outgoing::Message(message) => match message.write_to_bytes() {
            Ok(bytes) => {
                let length = bytes.len();
                batch.messages.push(Bytes::from(bytes));
                length
            }
            Err(error) => {
                warn!(%error, to = message.to, "a Raft message cannot be encoded; it is dropped");
                0
            }
        },
        Outgoing::Beat { digest_index, digest, health, process, echo, expiring, requires_tokens } => {
            let now = clock::read();
            batch.beat = Some(Beat {
                wall_unix_ns: now.wall.0,
                digest_index,
                digest,
                disk_is_low: health.disk_is_low,
                disk_is_slow: health.disk_is_slow,
                is_stalled: health.is_stalled,
                connections_lag: health.connections_lag,
                sync_ticks: health.sync_time.map(|time| time.ticks),
                sync_stays_slow: health.sync_time.is_some_and(|time| time.stays_slow),
                told_at: Some(to_wire(ClockEcho { process, boot: now.boot })),
                heard: echo.map(to_wire),
                rules: LogVersion::LATEST.0,
                expiring: Some(expiring),
                requires_tokens,
            });
            size_of::<Beat>()
        }
    }
}

/// Why a peer's message stream ended.
pub enum StreamEnd {
    /// The peer was removed from the cluster.
    Removed,
    /// The peer closed the stream, or the connection was lost.
    Closed,
    /// The peer sent a message that is too large or cannot be decoded.
    Refused(Status),
}

/// Passes the messages of a peer to the replica, until the stream ends or `is_accepted` says that the peer
/// was removed.
pub async fn receive(
    mut inbound: Streaming<PeerBatch>,
    from: NodeId,
    own_id: NodeId,
    replica: &ReplicaHandle,
    echoes: &Mutex<Echoes>,
    expiry: &ExpiryWatch,
    is_accepted: impl Fn() -> bool,
) -> StreamEnd {
    loop {
        let mut batch = match inbound.message().await {
            Ok(Some(batch)) => batch,
            Ok(None) => return StreamEnd::Closed,
            Err(status) if is_invalid_message(&status) => return StreamEnd::Refused(status),
            Err(_) => return StreamEnd::Closed,
        };
        if !is_accepted() {
            return StreamEnd::Removed;
        }
        if batch.group_id != RAFT_GROUP_ID {
            warn!(from, group = batch.group_id, "messages of an unknown Raft group are dropped");
            continue;
        }
        if let Some(beat) = &mut batch.beat {
            expiry.record_beat(from, beat.expiring.take().unwrap_or_default());
        }
        deliver(batch, from, own_id, replica, echoes);
    }
}

/// Whether the status means that a message was too large or could not be decoded. Any other status means a
/// lost connection.
pub fn is_invalid_message(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::Internal)
}

/// Passes a batch's valid Raft messages and its status report to the replica.
fn deliver(batch: PeerBatch, from: NodeId, own_id: NodeId, replica: &ReplicaHandle, echoes: &Mutex<Echoes>) {
    for bytes in &batch.messages {
        match decode(bytes, from, own_id).and_then(check_type) {
            // If the replica's queue is full the message is lost, as on any network.
            Ok(message) => _ = replica.deliver(PeerEvent::Message(Box::new(message))),
            Err(malformed) => warn!(from, %malformed, "a Raft message is dropped"),
        }
    }
    if let Some(beat) = batch.beat {
        deliver_beat(beat, from, replica, echoes);
    }
}

fn deliver_beat(beat: Beat, from: NodeId, replica: &ReplicaHandle, echoes: &Mutex<Echoes>) {
    let Beat { wall_unix_ns, digest_index, digest, told_at, heard, rules, requires_tokens, .. } = beat;
    let health = NodeHealth {
        disk_is_low: beat.disk_is_low,
        disk_is_slow: beat.disk_is_slow,
        is_stalled: beat.is_stalled,
        connections_lag: beat.connections_lag,
        sync_time: beat.sync_ticks.map(|ticks| SyncTime { ticks, stays_slow: beat.sync_stays_slow }),
    };
    let wall = WallTime(wall_unix_ns);
    // Record the peer's clock reading (`told_at`), to echo it in the next report. `heard` is the peer's echo
    // of this node's clock, which gives `since`: the earliest time at which the peer can have sent this
    // report.
    let since = echoes.lock().receive(from, told_at.map(from_wire), heard.map(from_wire));
    let log_version = LogVersion(rules);
    replica.deliver(PeerEvent::Beat {
        from,
        wall,
        since,
        digest_index,
        digest,
        health,
        log_version,
        requires_tokens,
    });
}

fn to_wire(ClockEcho { process, boot }: ClockEcho) -> v1::Moment {
    v1::Moment { process, monotonic_ns: boot.0 }
}

fn from_wire(v1::Moment { process, monotonic_ns }: v1::Moment) -> ClockEcho {
    ClockEcho { process, boot: Nanos(monotonic_ns) }
}

/// Why a Raft message is dropped before it reaches the replica. Some of these faults would make the raft
/// crate panic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The bytes are not a valid Raft message.
    #[error("it cannot be decoded: {0}")]
    Undecodable(String),
    /// The message's sender is not the connected peer, or its receiver is not this node.
    #[error("it has the wrong sender or receiver: from node {from} to node {to}")]
    Misdirected {
        /// The sender that the message names.
        from: NodeId,
        /// The receiver that the message names.
        to: NodeId,
    },
    /// This message type is not allowed on the `Converse` stream.
    #[error("its type {0:?} is not allowed on this stream")]
    UnexpectedType(MessageType),
    /// The message has no term, although every message between nodes must have a term.
    #[error("it has no term")]
    NoTerm,
    /// The message's entries are not consecutive, or have a later term than the message.
    #[error("its entries are not consecutive, or have a later term than the message")]
    DisorderedEntries,
}

/// Decodes a message and checks what can be checked without the replica's state.
pub fn decode(bytes: &[u8], from: NodeId, own_id: NodeId) -> Result<Message, Malformed> {
    let message = Message::parse_from_bytes(bytes).map_err(|e| Malformed::Undecodable(e.to_string()))?;
    if message.from != from || message.to != own_id {
        return Err(Malformed::Misdirected { from: message.from, to: message.to });
    }
    if message.term == 0 {
        return Err(Malformed::NoTerm);
    }
    // `message.index` is the index of the log entry just before the first one in the message.
    let mut expected_index = message.index;
    for entry in message.get_entries() {
        expected_index = expected_index.checked_add(1).ok_or(Malformed::DisorderedEntries)?;
        if entry.index != expected_index || entry.term > message.term {
            return Err(Malformed::DisorderedEntries);
        }
    }
    Ok(message)
}

/// Accepts only the Raft message types that followers and leaders send to each other, except snapshots, which
/// have their own RPC. Proposals, reads and leadership transfers reach the leader as forwarded calls instead.
/// All other types are for use inside a node.
fn check_type(message: Message) -> Result<Message, Malformed> {
    match message.msg_type {
        MessageType::MsgAppend
        | MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow => Ok(message),
        other => Err(Malformed::UnexpectedType(other)),
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    /// A message from node 2 to node 1 in term 5, whose entries must follow index 7.
    fn message(kind: MessageType) -> Message {
        Message { msg_type: kind, from: 2, to: 1, term: 5, index: 7, ..Message::default() }
    }

    fn checked(message: &Message) -> Result<Message, Malformed> {
        decode(&message.write_to_bytes().unwrap(), 2, 1).and_then(check_type)
    }

    /// An append message with entries given as `(index, term)`.
    fn with_entries(entries: &[(u64, u64)]) -> Message {
        let entry = |&(index, term): &(u64, u64)| Entry { index, term, ..Entry::default() };
        let entries: Vec<Entry> = entries.iter().map(entry).collect();
        Message { entries: entries.into(), ..message(MessageType::MsgAppend) }
    }

    #[test]
    fn valid_raft_messages_are_accepted() {
        let append = with_entries(&[(8, 4), (9, 5)]);
        assert_eq!(checked(&append), Ok(append));
        assert!(checked(&message(MessageType::MsgRequestPreVote)).is_ok());
    }

    #[test]
    fn unexpected_raft_message_types_from_a_peer_are_rejected() {
        for kind in [
            MessageType::MsgHup,
            MessageType::MsgPropose,
            MessageType::MsgSnapshot,
            MessageType::MsgUnreachable,
            MessageType::MsgTransferLeader,
            MessageType::MsgReadIndex,
        ] {
            assert_eq!(checked(&message(kind)), Err(Malformed::UnexpectedType(kind)));
        }
    }

    #[test]
    fn misaddressed_or_malformed_raft_messages_are_rejected() {
        let forged = Message { from: 3, ..message(MessageType::MsgHeartbeat) };
        assert_eq!(checked(&forged), Err(Malformed::Misdirected { from: 3, to: 1 }));
        let elsewhere = Message { to: 3, ..message(MessageType::MsgHeartbeat) };
        assert_eq!(checked(&elsewhere), Err(Malformed::Misdirected { from: 2, to: 3 }));
        let termless = Message { term: 0, ..message(MessageType::MsgHeartbeat) };
        assert_eq!(checked(&termless), Err(Malformed::NoTerm));
        // A gap between the entries, a gap before them, and a term from the future.
        for entries in [[(8, 5), (10, 5)], [(9, 5), (10, 5)], [(8, 5), (9, 6)]] {
            assert_eq!(checked(&with_entries(&entries)), Err(Malformed::DisorderedEntries));
        }
        assert!(matches!(decode(b"\xff\xff", 2, 1), Err(Malformed::Undecodable(_))));
    }
}
