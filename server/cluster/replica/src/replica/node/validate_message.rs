//! Checks a peer's message before it is passed to Raft. Raft trusts its peers, and panics if they break the
//! protocol, so such a message is dropped here.

use raft::eraftpb::{EntryType, Message, MessageType};

use super::ReplicaState;
use crate::fatal::Fatal;

/// The largest term or log index accepted from a peer. Real values never come close, and the limit prevents
/// overflows.
const NUMBER_MAX: u64 = 1 << 60;

type DropReason = &'static str;

impl<C> ReplicaState<C> {
    /// Validates a message from the network. If it carries a snapshot, also takes the snapshot's data out of
    /// the message.
    pub(super) fn validate_message(&mut self, message: &mut Message) -> Result<(), DropReason> {
        self.validate_header(message)?;
        if message.term < self.raw.raft.term {
            // The message is from an earlier term, so Raft will read nothing but its term. Discard any
            // snapshot in it instead of validating it.
            message.take_snapshot();
            return Ok(());
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => self.validate_leader(message).and_then(|()| validate_entries(message)),
            MessageType::MsgHeartbeat => self.validate_leader(message),
            MessageType::MsgSnapshot => {
                self.validate_leader(message).and_then(|()| self.validate_and_stage_snapshot(message))
            }
            MessageType::MsgTimeoutNow => self.validate_leadership_handover(message),
            MessageType::MsgAppendResponse => self.validate_append_response(message),
            _ => Ok(()),
        }
    }

    fn validate_header(&self, message: &Message) -> Result<(), DropReason> {
        if message.to != self.config.id || message.from == raft::INVALID_ID || message.from == self.config.id
        {
            return Err("its sender or recipient id is wrong");
        }
        if self.machine.members().removed.contains(&message.from) {
            return Err("its sender was removed from the cluster");
        }
        let Message { term, index, log_term, commit, commit_term, reject_hint, .. } = message;
        if [term, index, log_term, commit, commit_term, reject_hint].iter().any(|n| **n > NUMBER_MAX) {
            return Err("a term or an index is too large");
        }
        if !is_sent_between_peers(message.get_msg_type()) || message.term == 0 {
            return Err("its type or term is not valid in a message from a peer");
        }
        Ok(())
    }

    /// Rejects a message from a second leader in the current term.
    fn validate_leader(&self, message: &Message) -> Result<(), DropReason> {
        let raft = &self.raw.raft;
        let is_rival =
            message.term == raft.term && raft.leader_id != raft::INVALID_ID && raft.leader_id != message.from;
        if is_rival { Err("the term has another leader") } else { Ok(()) }
    }

    /// Checks a `MsgTimeoutNow`, with which a leader that hands over tells this node to start an election at
    /// once.
    fn validate_leadership_handover(&self, message: &Message) -> Result<(), DropReason> {
        let raft = &self.raw.raft;
        let is_from_leader = message.term == raft.term && message.from == raft.leader_id;
        if !is_from_leader {
            return Err("only the leader can transfer leadership");
        }
        if self.snapshots.is_installing() {
            return Err("this node cannot take over leadership while it installs a snapshot");
        }
        Ok(())
    }

    fn validate_append_response(&self, message: &Message) -> Result<(), DropReason> {
        let is_ahead = !message.reject && message.index > self.last_index();
        if message.term == self.raw.raft.term && is_ahead {
            return Err("it acknowledges entries that were never sent");
        }
        if message.request_snapshot != raft::INVALID_INDEX {
            return Err("snapshot requests are not supported");
        }
        Ok(())
    }

    /// Fails if a heartbeat's commit index is beyond this node's log. The leader never sends a commit index
    /// above what this node has acknowledged, so entries were lost. Call this only for a valid message.
    pub(super) fn check_nothing_was_lost(&self, message: &Message) -> Result<(), Fatal> {
        let last = self.last_index();
        let is_current_heartbeat =
            message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.raw.raft.term;
        if is_current_heartbeat && message.commit > last {
            return Err(Fatal::LostEntries { last, acknowledged: message.commit, leader: message.from });
        }
        Ok(())
    }
}

/// Whether peers exchange this type of message. Proposals and reads reach the leader as calls, never as Raft
/// messages. All remaining types are local to a node.
fn is_sent_between_peers(message_type: MessageType) -> bool {
    matches!(
        message_type,
        MessageType::MsgAppend
            | MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgSnapshot
            | MessageType::MsgTimeoutNow
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
    )
}

/// Checks that the log entries have consecutive indexes, and that their terms never decrease.
fn validate_entries(message: &Message) -> Result<(), DropReason> {
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in message.get_entries() {
        if entry.index != index + 1 || entry.term < term || entry.term > message.term {
            return Err("its entries have non-consecutive indexes or invalid terms");
        }
        if entry.get_entry_type() == EntryType::EntryConfChange {
            return Err("it has an entry of a kind that is not used");
        }
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}
