//! The replicated state machine, which holds the limiter and the cluster's members. It applies log entries
//! and returns their results.

use std::{collections::BTreeMap, sync::Arc};

use minicbor::{Decode, Encode, bytes::ByteVec};
use raft::eraftpb::ConfState;
use tollgate_history::{
    History, Tally,
    audit::{self, Action, Actor, Audit},
};
use tollgate_limiter::{CommandOutcome, CommandResult, Events, Limiter, LogVersion, WallTime};
use tollgate_monitor::{Replicated, WatchedProxies};

use super::{
    chunked_buffer::ChunkedBuffer,
    entry::{Change, Entry, Record, Registration, check_log_version, decode_log_version, encode},
    members::{Member, Members, NodeId},
};

/// The index at which a new cluster's log begins. All founders write the same snapshot at this index.
pub const FOUNDING_INDEX: u64 = 1;

/// The term of the log entry at [`FOUNDING_INDEX`].
pub const FOUNDING_TERM: u64 = 1;

/// The replicated state. Cloning is cheap, because clones share all data that neither has modified.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    limiter: Limiter,
    history: History,
    tally: Tally,
    audit: Audit,
    proxies: Arc<WatchedProxies>,
    members: Arc<Members>,
    /// The hash of `members`, which `set_members` keeps up to date.
    members_digest: u64,
    configuration: Configuration,
    /// An upper bound on the wall time at which the last applied entry was proposed.
    wall_at_most: WallTime,
    /// The index and term of the last applied entry.
    index: u64,
    term: u64,
}

/// Raft's `ConfState`: voters and learners. While the voters change, the configuration is *joint*: a decision
/// needs a majority of both the new `voters` and the old `voters_outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Configuration {
    #[n(0)]
    voters: Vec<NodeId>,
    #[n(1)]
    learners: Vec<NodeId>,
    #[n(2)]
    voters_outgoing: Vec<NodeId>,
    #[n(3)]
    learners_next: Vec<NodeId>,
    #[n(4)]
    auto_leave: bool,
}

/// The replicated state in the form in which it is written into a snapshot. `L` holds the encoded limiter.
#[derive(Encode, Decode)]
pub struct Image<L> {
    /// The log version in effect when the snapshot was taken. A node that does not support this version
    /// stops.
    #[n(0)]
    log_version: LogVersion,
    #[n(1)]
    index: u64,
    #[n(2)]
    term: u64,
    #[n(3)]
    configuration: Configuration,
    #[n(4)]
    members: Members,
    #[n(5)]
    limiter: L,
    #[n(6)]
    wall_at_most: WallTime,
    /// The history of vendor calls, errors and queue lengths. Omitted from the encoding while empty, which it
    /// always is under the first log version.
    #[cbor(n(7), default, skip_if = "History::is_empty")]
    history: History,
    #[cbor(n(8), default, skip_if = "Audit::is_empty")]
    audit: Audit,
    #[cbor(n(9), default, skip_if = "BTreeMap::is_empty")]
    proxies: WatchedProxies,
    #[cbor(n(10), default, skip_if = "Tally::is_empty")]
    tally: Tally,
}

/// The result of registering a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// The identity of the member's data directory was recorded, by this log entry or by an earlier entry.
    Recorded,
    /// A different data directory is already recorded for the member, so the member has lost its disk.
    Differs(NodeId),
    /// There is no such member.
    NoMember(NodeId),
}

impl Machine {
    /// Returns the initial state of a new cluster, with these members as voters and no other data.
    pub fn founded(members: Members) -> Machine {
        let voters = members.by_id.keys().copied().collect();
        let configuration = Configuration { voters, ..Configuration::default() };
        let mut machine =
            Machine { configuration, index: FOUNDING_INDEX, term: FOUNDING_TERM, ..Machine::default() };
        machine.set_members(members);
        machine
    }

    /// Applies a log entry, and returns what its commands have done. If the entry registers members'
    /// data directories, appends those results to `registered`.
    pub fn apply(
        &mut self,
        (index, term): (u64, u64),
        entry: &Entry,
        registered: &mut Vec<Registered>,
    ) -> Events {
        self.index = index;
        self.term = term;
        self.wall_at_most = entry.wall_at_most;
        self.limiter.raise_log_version(entry.log_version);
        let events = self.limiter.apply(entry.stamp, &entry.commands);
        self.audit_commands(entry, &events.results);

        // Record no history under older log versions, whose nodes have none. All nodes must reach the same
        // state.
        if entry.log_version >= LogVersion::HISTORY {
            let now = self.limiter.now().cluster;
            let version = self.limiter.log_version();
            let view = self.limiter.view();
            self.history.record_calls(now, version, &events.calls, |name| view.series_name(name));
            self.history.record_queues(now, version, &entry.queues);
            self.tally.sweep(now, |name| view.has_resource(name));
            for change in &events.calls {
                self.tally.record(now, change, view.series_name(&change.resource));
            }
        }
        for registration in &entry.registrations {
            registered.push(self.register(registration));
        }
        for record in &entry.records {
            self.apply_record(record);
        }
        events
    }

    /// Takes back the events of an entry, so that the next entry reuses their memory.
    pub fn recycle(&mut self, events: Events) {
        self.limiter.recycle(events);
    }

    /// Adds the entry's successful administrative commands to the audit log.
    fn audit_commands(&mut self, entry: &Entry, results: &[CommandResult]) {
        for (position, actor) in &entry.actors {
            let Some(command) = entry.commands.get(*position as usize) else { continue };
            let Some(Ok(outcome)) = results.get(*position as usize) else { continue };
            let Some(action) = Action::from_command(command) else { continue };
            // A backup is restored in chunks. Audit only the last chunk, because only that chunk makes the
            // restore take effect.
            if *outcome == CommandOutcome::Restoring(None) {
                continue;
            }
            let has_detail = entry.log_version >= LogVersion::AUDIT_HAS_DETAILS;
            let detail = if has_detail { audit::detail(command, outcome) } else { String::new() };
            self.audit.record(self.limiter.now().wall, actor.clone(), action, detail);
        }
    }

    /// Applies an empty entry, such as the no-op with which a new leader begins its term.
    pub fn skip(&mut self, (index, term): (u64, u64)) {
        self.index = index;
        self.term = term;
    }

    /// Applies a membership change. `position` is the index and term of its entry, and `conf_state` is Raft's
    /// configuration after the change.
    ///
    /// A member that is being removed stays in the member list until Raft has left the joint configuration.
    /// Until then its vote counts, so its address is needed.
    pub fn reconfigure(&mut self, position: (u64, u64), change: Option<Change>, conf_state: &ConfState) {
        (self.index, self.term) = position;
        self.configuration = Configuration::from(conf_state);
        let mut members = Members::clone(&self.members);
        if let Some(Change::Add(member)) = change {
            members.by_id.insert(member.id, member);
        }
        let gone: Vec<_> =
            members.by_id.keys().copied().filter(|id| !self.configuration.contains(*id)).collect();
        for id in gone {
            members.by_id.remove(&id);
            members.removed.insert(id);
        }
        self.set_members(members);
    }

    /// Records a change of the members in the audit log, before it is applied.
    pub fn audit_change(&mut self, change: &Change, at: WallTime, actor: Actor) {
        let action = match change {
            // A change of address is logged as an `Add` of an existing member.
            Change::Add(member) if self.has_node(member.id) => {
                Action::MoveMember(member.id, member.peer_address.clone())
            }
            Change::Add(member) => Action::AddMember(member.id, member.peer_address.clone()),
            Change::Remove(id) => Action::RemoveMember(*id),
            Change::Replace { old, new } => Action::ReplaceMember(*old, *new),
            Change::Promote(_) => return,
        };
        self.audit.record(at, actor, action, String::new());
    }

    /// The audit log.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// The limiter.
    pub fn limiter(&self) -> &Limiter {
        &self.limiter
    }

    /// The history of vendor calls, errors and queue lengths.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// How the recent calls have ended.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The log version under which the last entry was applied.
    pub fn log_version(&self) -> LogVersion {
        self.limiter.log_version()
    }

    /// An upper bound on the wall time at which the last applied entry was proposed. See
    /// [`super::cluster_time`].
    pub fn wall_at_most(&self) -> WallTime {
        self.wall_at_most
    }

    /// The members of the cluster.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// The parts of the state that the monitor reads.
    pub fn for_monitor(&self) -> Replicated<'_> {
        Replicated { limiter: &self.limiter, proxies: &self.proxies, tally: &self.tally, audit: &self.audit }
    }

    /// The voters. During a joint configuration, these are the incoming voters.
    pub fn voters(&self) -> &[NodeId] {
        &self.configuration.voters
    }

    /// The learners, which replicate the log but do not vote.
    pub fn learners(&self) -> &[NodeId] {
        &self.configuration.learners
    }

    /// Whether the configuration has this node in any role.
    pub fn has_node(&self, id: NodeId) -> bool {
        self.configuration.contains(id)
    }

    /// Whether this node is a learner, or the joint configuration is making it a voter.
    pub fn is_joining(&self, id: NodeId) -> bool {
        self.learners().contains(&id)
            || (self.is_joint() && !self.configuration.voters_outgoing.contains(&id))
    }

    /// Whether the configuration is joint: a change of the voters is in progress.
    pub fn is_joint(&self) -> bool {
        !self.configuration.voters_outgoing.is_empty()
    }

    /// The last log entry applied.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The term of the last log entry applied.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The configuration as Raft's `ConfState`.
    pub fn conf_state(&self) -> ConfState {
        ConfState::from(&self.configuration)
    }

    /// Returns a checksum (digest) of the state. If two nodes have different digests at the same log index,
    /// they have diverged.
    ///
    /// The digest covers the members, to detect founders that were configured with different member lists. It
    /// also covers the log version. The first log version leaves the digest unchanged, as stored
    /// digests need.
    pub fn digest(&self) -> u64 {
        let upgrades = u64::from(self.log_version().0 - LogVersion::FIRST.0);
        // The rotation moves the small number of upgrades into the digest's top byte.
        self.limiter.digest() ^ self.members_digest ^ upgrades.rotate_right(8)
    }

    /// Encodes the whole state as a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        encode(&self.image(|| ()))
    }

    /// Returns the whole state as an [`Image`], ready to be encoded. Calls `pause` every few tenths of a
    /// millisecond, so that the caller can throttle the work.
    pub fn image(&self, pause: impl FnMut()) -> Image<ChunkedBuffer> {
        Image {
            log_version: self.log_version(),
            index: self.index,
            term: self.term,
            configuration: self.configuration.clone(),
            members: Members::clone(&self.members),
            limiter: ChunkedBuffer::from_writer(|sink| self.limiter.encode_into(sink), pause),
            wall_at_most: self.wall_at_most,
            history: self.history.clone(),
            tally: self.tally.clone(),
            audit: self.audit.clone(),
            proxies: WatchedProxies::clone(&self.proxies),
        }
    }

    /// Frees the memory of a copy in steps, and calls `pause` after each.
    pub fn drop_incrementally(self, pause: impl FnMut()) {
        self.limiter.drop_incrementally(pause);
    }

    /// Decodes the state from a snapshot. The error is a human-readable reason.
    pub fn decode(bytes: &[u8]) -> Result<Machine, String> {
        check_log_version(decode_log_version(bytes)?, LogVersion::LATEST)?;
        let image: Image<ByteVec> = minicbor::decode(bytes).map_err(|e| e.to_string())?;
        let Image {
            index,
            term,
            configuration,
            members,
            limiter,
            wall_at_most,
            history,
            tally,
            audit,
            proxies,
            ..
        } = image;
        let limiter = Limiter::decode(&limiter).map_err(|e| e.to_string())?;
        let mut machine = Machine {
            limiter,
            history,
            tally,
            audit,
            proxies: Arc::new(proxies),
            configuration,
            wall_at_most,
            index,
            term,
            ..Machine::default()
        };
        machine.set_members(members);
        Ok(machine)
    }

    /// Stores the cluster's identity if it has none yet, or changes the set of monitored proxies.
    fn apply_record(&mut self, record: &Record) {
        match record {
            Record::Founding(founding) => {
                let founding = self.members.founding.or(Some(*founding));
                self.set_members(Members { founding, ..Members::clone(&self.members) });
            }
            Record::WatchProxy(id, proxy) => {
                Arc::make_mut(&mut self.proxies).insert(id.clone(), proxy.clone());
            }
            Record::LostCalls(lost) => {
                let series_name = self.limiter.view().series_name(&lost.resource);
                self.tally.record_lost(self.limiter.now().cluster, lost, series_name);
            }
            Record::ForgetProxy(id) => {
                Arc::make_mut(&mut self.proxies).remove(id);
            }
        }
    }

    /// Records a member's data directory and its highest log version, unless the member is known to have
    /// another directory.
    fn register(&mut self, registration: &Registration) -> Registered {
        let Registration { id, incarnation, log_version } = *registration;
        let Some(known) = self.members.by_id.get(&id) else { return Registered::NoMember(id) };
        if known.incarnation.is_some_and(|recorded| recorded != incarnation) {
            return Registered::Differs(id);
        }
        let updated = Member {
            incarnation: Some(incarnation),
            log_version: log_version.or(known.log_version),
            ..known.clone()
        };
        if updated != *known {
            let mut members = Members::clone(&self.members);
            members.by_id.insert(id, updated);
            self.set_members(members);
        }
        Registered::Recorded
    }

    fn set_members(&mut self, members: Members) {
        self.members_digest = fnv1a(&encode(&members));
        self.members = Arc::new(members);
    }
}

impl Configuration {
    fn contains(&self, id: NodeId) -> bool {
        [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next]
            .iter()
            .any(|ids| ids.contains(&id))
    }
}

impl From<&ConfState> for Configuration {
    fn from(state: &ConfState) -> Configuration {
        // Raft keeps the ids in hash sets. They are sorted so that all nodes write the same snapshot.
        let sorted = |ids: &[NodeId]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        Configuration {
            voters: sorted(&state.voters),
            learners: sorted(&state.learners),
            voters_outgoing: sorted(&state.voters_outgoing),
            learners_next: sorted(&state.learners_next),
            auto_leave: state.auto_leave,
        }
    }
}

impl From<&Configuration> for ConfState {
    fn from(configuration: &Configuration) -> ConfState {
        let mut state = ConfState::default();
        state.set_voters(configuration.voters.clone());
        state.set_learners(configuration.learners.clone());
        state.set_voters_outgoing(configuration.voters_outgoing.clone());
        state.set_learners_next(configuration.learners_next.clone());
        state.set_auto_leave(configuration.auto_leave);
        state
    }
}

/// The FNV-1a hash (Fowler, Noll, Vo). It detects accidental differences between states, but is not
/// cryptographic.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
