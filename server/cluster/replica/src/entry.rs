//! The payloads of Raft log entries: a batch of commands that share one timestamp, or a membership change.

use std::{convert::Infallible, sync::Arc};

use minicbor::{Decode, Decoder, Encode, Encoder};
use tollgate_history::{QueueLength, audit::Actor};
use tollgate_limiter::{Command, Founding, LogVersion, LostCalls, Stamp, WallTime};
use tollgate_monitor::{ProxyId, ProxyRecord, WatchedProxy};

use super::members::{Incarnation, Member, NodeId};

/// The id of the only Raft group.
pub const GROUP: u64 = 0;

/// The maximum number of commands in one log entry.
pub const COMMANDS_MAX: u64 = 4_096;

/// The size at which a log entry accepts no more commands. This keeps it well below the size limit of a
/// message.
pub const BYTES_FULL: usize = 512 << 10;

/// Records a member's [`Incarnation`], on first contact with that member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Registration {
    /// The member's id.
    #[n(0)]
    pub id: NodeId,
    /// The member's incarnation.
    #[n(1)]
    pub incarnation: Incarnation,
    /// The highest log version that the member supports. Recorded since
    /// log version 2.
    #[n(2)]
    pub log_version: Option<LogVersion>,
}

/// A fact that the leader writes to the log, so that later leaders know it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Record {
    /// Sets the random identity that distinguishes this cluster from others with the same name. Ignored if
    /// the identity is already set.
    #[n(0)]
    Founding(#[n(0)] Founding),
    /// Starts monitoring a proxy. The proxy is listed as gone if its reports stop.
    #[n(1)]
    WatchProxy(#[n(0)] ProxyId, #[n(1)] WatchedProxy),
    /// Stops monitoring a proxy that shut down cleanly, or that has been gone for a long time.
    #[n(2)]
    ForgetProxy(#[n(0)] ProxyId),
    /// Adds calls to the tally.
    #[n(3)]
    LostCalls(#[n(0)] LostCalls),
}

impl From<ProxyRecord> for Record {
    fn from(record: ProxyRecord) -> Record {
        match record {
            ProxyRecord::Watch(id, proxy) => Record::WatchProxy(id, proxy),
            ProxyRecord::Forget(id) => Record::ForgetProxy(id),
            ProxyRecord::LostCalls(lost) => Record::LostCalls(lost),
        }
    }
}

/// The payload of a Raft log entry. Applying it first advances the time to its timestamp, then runs the
/// commands, and then stores the registrations and records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// The log version under which the entry is applied. It never decreases within a log. A node stops at a
    /// version that it does not support, because it cannot know how the other nodes apply such an entry.
    #[n(0)]
    pub log_version: LogVersion,
    /// The Raft group, which is always [`GROUP`].
    #[n(1)]
    pub group_id: u64,
    /// The time at which the leader proposed the log entry.
    #[n(2)]
    pub stamp: Stamp,
    /// The commands for the limiter.
    #[cbor(n(3), decode_with = "decode_commands")]
    pub commands: Vec<Command>,
    /// The members whose data directories this entry registers.
    #[n(4)]
    pub registrations: Vec<Registration>,
    /// An upper bound on the wall time at which the entry was proposed. It is used to measure the length of
    /// an outage: see [`super::cluster_time`].
    #[n(5)]
    pub wall_at_most: WallTime,
    /// The lengths of the longest waiting queues, sampled periodically for the history. Added in
    /// [`LogVersion::HISTORY`].
    #[cbor(n(6), default, skip_if = "Vec::is_empty")]
    pub queues: Vec<QueueLength>,
    /// The caller of each audited command, with the command's position in `commands`. Added in
    /// log version 3.
    #[cbor(n(7), default, skip_if = "Vec::is_empty")]
    pub actors: Vec<(u32, Actor)>,
    /// The cluster's identity, and changes to the set of monitored proxies. Added in
    /// log version 4.
    #[cbor(n(8), default, skip_if = "Vec::is_empty")]
    pub records: Vec<Record>,
}

impl Entry {
    /// Decodes an entry whose log version is at most `highest_supported`. The error is a human-readable
    /// reason.
    pub fn decode(bytes: &[u8], highest_supported: LogVersion) -> Result<Entry, String> {
        // Check the log version first, because a newer version may encode entries differently.
        check_log_version(decode_log_version(bytes)?, highest_supported)?;
        minicbor::decode(bytes).map_err(|e| e.to_string())
    }
}

/// Reads only the log version of an encoded entry.
pub fn decode_log_version(bytes: &[u8]) -> Result<LogVersion, String> {
    let mut head = Decoder::new(bytes);
    head.array().and_then(|_| head.decode()).map_err(|e| e.to_string())
}

/// Checks that this node can apply data that was written under `log_version`.
pub fn check_log_version(log_version: LogVersion, highest_supported: LogVersion) -> Result<(), String> {
    if log_version > highest_supported {
        return Err(format!(
            "it follows rules {log_version}, but this node supports only rules up to {highest_supported}"
        ));
    }
    Ok(())
}

/// Decodes commands like the derived decoder, but clones a command whose bytes equal those of the previous
/// command, so that both share memory. This is common: workers request many permits at a time, and their
/// requests are equal if they have no ids.
fn decode_commands<'b, C>(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Vec<Command>, minicbor::decode::Error> {
    let count =
        d.array()?.ok_or_else(|| minicbor::decode::Error::message("the array of commands has no length"))?;
    let mut commands = Vec::with_capacity(count.min(COMMANDS_MAX) as usize);
    let mut previous_bytes: &[u8] = &[];
    for _ in 0..count {
        let begin = d.position();
        let command = match commands.last() {
            // A CBOR item encodes its own end, so a matching prefix is the whole command.
            Some(previous) if d.input()[begin..].starts_with(previous_bytes) => {
                d.set_position(begin + previous_bytes.len());
                Command::clone(previous)
            }
            _ => d.decode_with(ctx)?,
        };
        previous_bytes = &d.input()[begin..d.position()];
        commands.push(command);
    }
    Ok(commands)
}

/// Builds a log entry. Each command is encoded when it is added, so that the size is known.
#[derive(Debug)]
pub struct EntryBuilder {
    commands: Vec<Command>,
    encoded: Vec<u8>,
    /// The offset of the last command in `encoded`.
    last_offset: usize,
    queues: Vec<QueueLength>,
    actors: Vec<(u32, Actor)>,
    records: Vec<Record>,
}

/// The bytes to preallocate for each encoded command. Most commands need less.
const COMMAND_BYTES: usize = 64;

impl EntryBuilder {
    /// Creates a builder with capacity for the given number of commands.
    pub fn with_capacity(commands: usize) -> EntryBuilder {
        let encoded = Vec::with_capacity(commands * COMMAND_BYTES);
        EntryBuilder {
            commands: Vec::with_capacity(commands),
            encoded,
            last_offset: 0,
            queues: Vec::new(),
            actors: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Adds a command. If it repeats the previous request, copies the bytes of that request instead of
    /// encoding it again.
    pub fn push(&mut self, command: Command) {
        let begin = self.encoded.len();
        match self.commands.last() {
            Some(last) if share_one_request(last, &command) => {
                self.encoded.extend_from_within(self.last_offset..)
            }
            _ => minicbor::encode(&command, &mut self.encoded).expect(INTO_MEMORY),
        }
        self.last_offset = begin;
        self.commands.push(command);
    }

    /// Records the caller of the next command, for the audit log.
    pub fn attribute_next(&mut self, actor: Actor) {
        // The cast cannot overflow, because a log entry has at most `COMMANDS_MAX` commands.
        self.actors.push((self.commands.len() as u32, actor));
    }

    /// Returns the commands added so far.
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Adds the current lengths of the waiting queues to the log entry.
    pub fn record_queue_lengths(&mut self, queues: Vec<QueueLength>) {
        self.queues = queues;
    }

    /// Adds a [`Record`] to the log entry: the cluster's identity, or a change to the set of monitored
    /// proxies.
    pub fn record(&mut self, record: Record) {
        self.records.push(record);
    }

    /// Whether the log entry has reached its maximum number of commands or bytes.
    pub fn is_full(&self) -> bool {
        self.commands.len() as u64 >= COMMANDS_MAX || self.encoded.len() >= BYTES_FULL
    }

    /// Returns the entry together with its encoding for the log, so that the leader can apply the entry
    /// without decoding it.
    pub fn finish(
        self,
        log_version: LogVersion,
        stamp: Stamp,
        registrations: Vec<Registration>,
        wall_at_most: WallTime,
    ) -> (Entry, Vec<u8>) {
        let EntryBuilder { commands, encoded, queues, actors, records, .. } = self;
        let entry = Entry {
            log_version,
            group_id: GROUP,
            stamp,
            commands,
            registrations,
            wall_at_most,
            queues,
            actors,
            records,
        };
        let bytes = encode_entry(&entry, &encoded).expect(INTO_MEMORY);
        (entry, bytes)
    }
}

/// Whether both commands point to the same acquire request in memory.
fn share_one_request(one: &Command, other: &Command) -> bool {
    matches!((one, other), (Command::Acquire(one), Command::Acquire(other)) if Arc::ptr_eq(one, other))
}

/// Encodes `entry`, whose commands are already in `encoded_commands`. The output must equal that of the
/// derived encoder of [`Entry`], which a test checks.
fn encode_entry(
    entry: &Entry,
    encoded_commands: &[u8],
) -> Result<Vec<u8>, minicbor::encode::Error<Infallible>> {
    let mut e = Encoder::new(Vec::with_capacity(encoded_commands.len() + 64));
    // Write the six required fields, and then the optional fields up to the last that is not empty. Fields
    // are identified by their position, so an empty field must be written if another field follows it.
    let writes_records = !entry.records.is_empty();
    let writes_actors = writes_records || !entry.actors.is_empty();
    let writes_queues = writes_actors || !entry.queues.is_empty();
    e.array(6 + u64::from(writes_queues) + u64::from(writes_actors) + u64::from(writes_records))?
        .encode(entry.log_version)?
        .u64(entry.group_id)?
        .encode(entry.stamp)?;
    e.array(entry.commands.len() as u64)?;
    e.writer_mut().extend_from_slice(encoded_commands);
    e.encode(&entry.registrations)?.encode(entry.wall_at_most)?;
    if writes_queues {
        e.encode(&entry.queues)?;
    }
    if writes_actors {
        e.encode(&entry.actors)?;
    }
    if writes_records {
        e.encode(&entry.records)?;
    }
    Ok(e.into_writer())
}

/// The message for `expect` on an encoding into memory.
pub(super) const INTO_MEMORY: &str = "encoding into a vector cannot fail";

/// Encodes a value by its numbered fields.
pub fn encode<T: Encode<()>>(value: &T) -> Vec<u8> {
    minicbor::to_vec(value).expect(INTO_MEMORY)
}

/// A membership change. It is stored in the context of a Raft configuration change.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// Adds a new member as a learner.
    #[n(0)]
    Add(#[n(0)] Member),
    /// Promotes a learner to voter.
    #[n(1)]
    Promote(#[n(0)] NodeId),
    /// Removes a member.
    #[n(2)]
    Remove(#[n(0)] NodeId),
    /// Promotes a learner, and removes the voter that has the same address. Added in
    /// log version 3.
    #[n(3)]
    Replace {
        /// The voter to remove.
        #[n(0)]
        old: NodeId,
        /// The learner to promote.
        #[n(1)]
        new: NodeId,
    },
}

#[cfg(test)]
mod tests {

    use tollgate_history::audit::Identity;
    use tollgate_limiter::{Acquire, ClusterTime, Label, PermitId, Renew, ResourceName};

    use super::*;

    #[test]
    fn the_entry_builder_matches_the_derived_encoding() {
        let commands: Vec<_> =
            (0..300).map(|id| Command::Renew(Renew { permit: PermitId(id), lease: None })).collect();
        let registrations = vec![Registration { id: 3, incarnation: u64::MAX, log_version: None }];
        let stamp = Stamp { cluster: ClusterTime(7), wall: WallTime(-9) };
        let log_version = LogVersion::FIRST;
        let wall_at_most = WallTime(5);
        let queue = QueueLength { resource: ResourceName::new("acme").unwrap(), waiting: 3 };
        let actor = (0, Actor::from(Identity::Administrator));
        let record = Record::Founding(Founding { at: WallTime(1), id: 2 });
        for (queues, actors, records) in [
            (vec![], vec![], vec![]),
            (vec![queue], vec![], vec![]),
            (vec![], vec![actor], vec![]),
            (vec![], vec![], vec![record]),
        ] {
            let mut builder = EntryBuilder::with_capacity(1);
            records.iter().for_each(|record| builder.record(record.clone()));
            actors.iter().for_each(|(_, actor)| builder.attribute_next(actor.clone()));
            commands.iter().cloned().for_each(|command| builder.push(command));
            builder.record_queue_lengths(queues.clone());
            let (finished, bytes) = builder.finish(log_version, stamp, registrations.clone(), wall_at_most);
            let entry = Entry {
                log_version,
                group_id: GROUP,
                stamp,
                commands: commands.clone(),
                registrations: registrations.clone(),
                wall_at_most,
                queues,
                actors,
                records,
            };
            assert_eq!(finished, entry);
            assert_eq!(bytes, minicbor::to_vec(&entry).unwrap());
            assert_eq!(Entry::decode(&bytes, log_version), Ok(entry));
        }
    }

    #[test]
    fn equal_consecutive_requests_share_memory_after_decoding() {
        let acquire = |consumer: &str| {
            Arc::new(Acquire {
                consumer: Label::new(consumer).unwrap(),
                ..Acquire::new(ResourceName::new("acme").unwrap())
            })
        };
        let sync = acquire("sync");
        let import = acquire("import");
        let from = |acquire: &Arc<Acquire>, alternative| Command::AcquireFrom {
            acquire: acquire.clone(),
            alternative,
        };
        // The fourth command equals the third, but has its own allocation. The sixth and seventh differ only
        // in their last byte.
        let commands = vec![
            Command::Acquire(sync.clone()),
            Command::Acquire(sync.clone()),
            Command::Acquire(import.clone()),
            Command::Acquire(acquire("import")),
            from(&import, 0),
            from(&import, 0),
            from(&import, 1),
            Command::Acquire(sync),
        ];
        let mut builder = EntryBuilder::with_capacity(1);
        commands.iter().cloned().for_each(|command| builder.push(command));
        let (entry, bytes) = builder.finish(LogVersion::FIRST, Stamp::default(), Vec::new(), WallTime(0));
        assert_eq!(bytes, minicbor::to_vec(&entry).unwrap());
        let decoded = Entry::decode(&bytes, LogVersion::FIRST).unwrap();
        assert_eq!(decoded.commands, commands);
        let is_shared_with_previous =
            decoded.commands.windows(2).map(|pair| share_one_request(&pair[0], &pair[1]));
        assert!(is_shared_with_previous.eq([true, false, true, false, false, false, false]));
        for end in 0..bytes.len() {
            assert!(Entry::decode(&bytes[..end], LogVersion::FIRST).is_err(), "cut off at {end}");
        }
    }

    #[test]
    fn an_entry_with_an_unknown_log_version_is_rejected() {
        // Decode the CBOR array `[2, null]`, whose first item is the log version.
        let error = Entry::decode(&[0x82, 0x02, 0xf6], LogVersion::FIRST).unwrap_err();
        assert!(error.contains("rules 2"), "{error}");
    }
}
