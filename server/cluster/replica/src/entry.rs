//! The payloads of Raft log entries: a batch of commands that share one timestamp, or a membership change.

use std::convert::Infallible;

use minicbor::{Decode, Decoder, Encode, Encoder};
use tollgate_history::{QueueLength, audit::Actor};
use tollgate_limiter::{Command, Founding, LogVersion, LostCalls, Stamp, WallTime};
use tollgate_monitor::{ProxyId, ProxyRecord, WatchedProxy};
use tollgate_scheduler::{Batch, COMMANDS_MAX};

use super::members::{Incarnation, Member, NodeId};

/// The id of the only Raft group.
pub const GROUP: u64 = 0;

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

    /// Encodes this entry with the commands of `batch`, which has their bytes already.
    pub fn encode_with(&self, batch: &Batch) -> Vec<u8> {
        encode_with_batch(self, batch).expect(INTO_MEMORY)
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
    let mut commands = Vec::with_capacity(count.min(COMMANDS_MAX as u64) as usize);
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

/// Encodes `entry` with the commands of `batch` in place of its own. The output must equal that of the
/// derived encoder of [`Entry`], which a test checks.
fn encode_with_batch(entry: &Entry, batch: &Batch) -> Result<Vec<u8>, minicbor::encode::Error<Infallible>> {
    let encoded_commands = batch.encoded_commands();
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
    e.array(batch.commands().len() as u64)?;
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
    use std::sync::Arc;

    use tollgate_history::{ReleaseCache, audit::Identity};
    use tollgate_limiter::{Acquire, ClusterTime, Label, Limiter, PermitId, Renew, ResourceName};
    use tollgate_queue::QueueTime;
    use tollgate_scheduler::{Context, Scheduler};

    use super::*;

    fn batch_of(commands: &[Command]) -> Batch {
        let mut scheduler = Scheduler::<()>::default();
        commands.iter().cloned().for_each(|command| scheduler.submit_own(command));
        scheduler.next_batch(Context {
            limiter: &Limiter::new(LogVersion::LATEST),
            releases: &ReleaseCache::default(),
            now: QueueTime::default(),
            applied_index: 0,
            last_index: 0,
            disk_is_low: false,
        })
    }

    fn entry_of(commands: &[Command]) -> Entry {
        Entry {
            log_version: LogVersion::FIRST,
            group_id: GROUP,
            stamp: Stamp { cluster: ClusterTime(7), wall: WallTime(-9) },
            commands: commands.to_vec(),
            registrations: vec![Registration { id: 3, incarnation: u64::MAX, log_version: None }],
            wall_at_most: WallTime(5),
            queues: Vec::new(),
            actors: Vec::new(),
            records: Vec::new(),
        }
    }

    fn share_one_request(one: &Command, other: &Command) -> bool {
        matches!((one, other), (Command::Acquire(one), Command::Acquire(other)) if Arc::ptr_eq(one, other))
    }

    #[test]
    fn encoding_an_entry_with_a_batch_matches_the_derived_encoding() {
        let commands: Vec<_> =
            (0..300).map(|id| Command::Renew(Renew { permit: PermitId(id), lease: None })).collect();
        let queue = QueueLength { resource: ResourceName::new("acme").unwrap(), waiting: 3 };
        let actor = (0, Actor::from(Identity::Administrator));
        let record = Record::Founding(Founding { at: WallTime(1), id: 2 });
        for (queues, actors, records) in [
            (vec![], vec![], vec![]),
            (vec![queue], vec![], vec![]),
            (vec![], vec![actor], vec![]),
            (vec![], vec![], vec![record]),
        ] {
            let without_commands = Entry { queues, actors, records, ..entry_of(&[]) };
            let bytes = without_commands.encode_with(&batch_of(&commands));
            let entry = Entry { commands: commands.clone(), ..without_commands };
            assert_eq!(bytes, minicbor::to_vec(&entry).unwrap());
            assert_eq!(Entry::decode(&bytes, LogVersion::FIRST), Ok(entry));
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
        let bytes = entry_of(&[]).encode_with(&batch_of(&commands));
        assert_eq!(bytes, minicbor::to_vec(entry_of(&commands)).unwrap());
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
