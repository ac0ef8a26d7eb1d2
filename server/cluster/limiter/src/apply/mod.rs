//! Defines `Limiter`, the replicated state machine, and applies the commands of the Raft log to it.
//!
//! Each folder is a topic. An acquire request passes through these files, which are in `acquiring/` unless
//! they name a folder:
//!
//! 1. `administration/instances.rs` creates its resource from a template, if necessary. `acquire.rs` checks
//!    whether it is a retry of a granted request.
//! 2. `results/coalesce.rs` checks whether another request is making the same call.
//! 3. `alternatives.rs` chooses among several resources.
//! 4. `request.rs` validates it, and finds the limits that apply to its operation (`operations/`) and the
//!    amount for each.
//! 5. `evaluate.rs` checks that it fits, or computes when it will. `budgets/` applies the budgets.
//! 6. `headroom.rs` chooses the key with the most room.
//! 7. `grant.rs` debits the limits.
//!
//! The leader's denial without a log write ([`Limiter::precheck`]) runs the same code up to the debit, so the
//! two can never disagree. So do the queries of the waiting queue (`waiting/`).
//!
//! After the call, `permits/` releases the permit, and `feedback/` applies the vendor's response.

mod digest;

use std::convert::Infallible;

use minicbor::{Decode, Encode, encode::Write};

use crate::{
    catalog::{READ_AHEAD, Resources, Restore, Templates},
    collections::{CowMap, TeamIndex},
    counter::WallStep,
    limits::{CounterBytes, UncountedLimit},
    model::{
        CallChange, CircuitChange, CircuitState, ClusterTime, Command, CommandOutcome, CommandResult,
        LogVersion, PermitId, QuotaChange, RefreshClaim, RequestId, ResourceName, ResourcePattern, Stamp,
        StoredResource, TokenId, Tokens,
    },
    permits::{LastEntry, Permits, RequestIds},
    resource::ResourceState,
    results::{Invalidations, RefreshClaims, ResultEnds},
};

/// The limiter's state machine. Cloning is cheap because clones share unchanged memory, so a snapshot can be
/// encoded in the background while grants continue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Limiter {
    /// The timestamp of the last applied log entry.
    #[n(0)]
    pub(crate) now: Stamp,
    /// A running hash of all results, which shows whether nodes have diverged.
    #[n(1)]
    pub(crate) digest: u64,
    /// The number of permits ever granted, which is also the last permit id.
    #[n(2)]
    pub(crate) permits_granted: u64,
    /// The number of resource definitions ever stored, and of other changes of templates. Each definition
    /// takes the next number as its generation (version number).
    #[n(3)]
    pub(crate) definitions_stored: u64,
    #[n(4)]
    pub(crate) leases_expired: u64,
    #[n(5)]
    pub(crate) resources: Resources,
    #[n(6)]
    pub(crate) permits: Permits,
    /// The ids of recently granted requests, so that a retried request gets the same permit again.
    #[n(7)]
    pub(crate) request_ids: RequestIds,
    /// An index of the cached call results by expiry time.
    #[cbor(skip)]
    pub(crate) result_ends: ResultEnds,
    #[cbor(n(8), default)]
    pub(crate) circuits_opened: u64,
    /// The restore in progress, or the last one that finished.
    #[n(16)]
    pub(crate) restore: Option<Restore>,
    /// The memory that all counters use.
    #[cbor(skip)]
    pub(crate) counter_bytes: CounterBytes,
    /// The resources that each team has created.
    #[cbor(skip)]
    pub(crate) created: TeamIndex<ResourceName>,
    /// The names of all resources that were not created from a template, so that they can be listed without a
    /// full scan.
    #[cbor(skip)]
    pub(crate) defined: CowMap<ResourceName, ()>,
    /// The resource at which the last sweep for idle counters stopped.
    #[n(9)]
    pub(crate) swept: Option<ResourceName>,
    /// The log version. It selects how commands behave where Tollgate versions differ, so that all nodes
    /// compute the same results. The first log version is omitted from snapshots, because its snapshots had
    /// no such field.
    #[cbor(n(10), default, skip_if = "LogVersion::is_first")]
    pub(crate) log_version: LogVersion,
    /// The access tokens. Omitted from the encoding until the first token is created.
    #[cbor(n(11), default, skip_if = "Tokens::are_unused")]
    pub(crate) tokens: Tokens,
    /// The last permit that was granted before [`LogVersion::TEAMS`] introduced teams, if there was one.
    #[n(12)]
    pub(crate) last_before_teams: Option<PermitId>,
    /// The last token that was created before [`LogVersion::TEAMS`], if there was one.
    #[n(13)]
    pub(crate) last_token_before_teams: Option<TokenId>,
    /// Records which responses in the proxies' caches are stale.
    #[cbor(n(17), default, skip_if = "Invalidations::is_unused")]
    pub(crate) invalidations: Invalidations,
    #[cbor(n(18), default, skip_if = "Templates::have_no_changes")]
    pub(crate) templates: Templates,
    /// Coordinates the refreshes of OAuth tokens.
    #[cbor(n(19), default, skip_if = "RefreshClaims::is_empty")]
    pub(crate) refresh_claims: RefreshClaims,
    /// The latest step back of the wall time, which decides the window of counters that it has not seen.
    #[n(20)]
    pub(crate) last_wall_step: Option<WallStep>,
    /// The events of the last applied entry, for logs and statistics.
    #[cbor(skip)]
    pub(crate) last_entry: LastEntry,
}

/// The error for a snapshot that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limiter's snapshot cannot be read: {0}")]
pub struct Corrupt(pub String);

/// Totals across all resources, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of resources.
    pub resources: u64,
    /// Permits that hold slots, or whose cost a release can still correct.
    pub permits_live: u64,
    /// Permits that have a lease, or whose lease has expired but whose slots are not reclaimed yet.
    pub permits_leased: u64,
    /// The number of leases that have ever expired.
    pub leases_expired: u64,
    /// The number of cached results of coalesced calls.
    pub results: u64,
    /// The approximate memory use of the cached results.
    pub result_bytes: u64,
    /// The memory use of all counters, with each counter at its largest possible size.
    pub counter_bytes: u64,
    /// How often a circuit breaker has opened to stop calls, including each time that it opened again because
    /// a test call failed.
    pub circuits_opened: u64,
}

impl Limiter {
    /// Creates a limiter without resources.
    pub fn new(log_version: LogVersion) -> Limiter {
        Limiter { log_version, ..Limiter::default() }
    }

    /// The log version. It selects how commands behave where Tollgate versions differ, so that all nodes
    /// compute the same results.
    pub fn log_version(&self) -> LogVersion {
        self.log_version
    }

    /// Raises the log version for all later commands. A lower version is ignored.
    pub fn raise_log_version(&mut self, log_version: LogVersion) {
        // Remember which permits and access tokens were created before teams existed.
        if self.log_version < LogVersion::TEAMS && log_version >= LogVersion::TEAMS {
            self.last_before_teams = (self.permits_granted > 0).then_some(PermitId(self.permits_granted));
            self.last_token_before_teams = self.tokens.last_created();
        }
        // Drop the reduced rates and slots that the limiter has inferred itself. From log version 6, the
        // leader's controller decides them.
        if self.log_version < LogVersion::CONTROLLER_RESTRICTS
            && log_version >= LogVersion::CONTROLLER_RESTRICTS
        {
            self.drop_all_legacy_restrictions();
        }
        if log_version > self.log_version {
            self.log_version = log_version;
            // Convert the recorded use by programs outside Tollgate to the new version's format.
            self.adopt_use_by_others();
        }
    }

    fn drop_all_legacy_restrictions(&mut self) {
        let names: Vec<_> = self.resources.names_after(None).cloned().collect();
        for name in &names {
            if let Some(state) = self.resources.get_mut(name) {
                state.drop_legacy_restrictions(self.now.cluster);
            }
        }
    }

    /// Applies one log entry: advances time to `stamp`, expires leases, and runs the commands in order.
    /// Pushes one result per command to `answers`. The same entries in the same order produce the same
    /// results, state and digest on every node.
    ///
    /// Each entry cleans up a bounded number of expired leases. No decision depends on that cleanup.
    pub fn apply(&mut self, stamp: Stamp, commands: &[Command], answers: &mut Vec<CommandResult>) {
        self.now = self.now.max(stamp);
        self.digest = digest::fold_stamp(self.digest, self.now);
        self.last_entry.clear();
        self.expire();
        for chunk in commands.chunks(READ_AHEAD) {
            // Prefetch memory for these commands, and for the old permits that their grants may evict. This
            // affects only speed.
            self.read_ahead(chunk.iter());
            let evicted = self.permits.evicted_after(chunk.len());
            self.resources.prefetch_for_eviction(evicted.map(|permit| &permit.resource));
            for command in chunk {
                answers.push(self.apply_command(command));
                let answer = answers.last().expect("it was pushed just now");
                self.digest = digest::fold_answer(self.digest, answer);
            }
        }
    }

    /// Prefetches the memory that the first [`READ_AHEAD`] commands will read, so that their cache misses
    /// overlap. It does not affect any result.
    pub fn read_ahead<'a>(&self, commands: impl Iterator<Item = &'a Command> + Clone) {
        let next = commands.take(READ_AHEAD);
        self.resources.prefetch(next.clone().filter_map(requested_resource));
        self.request_ids.prefetch(next.filter_map(request_id));
    }

    /// Returns the denial or error for a permit request that would fail. Such a request changes no state, so
    /// the leader can respond without writing to the Raft log. Returns `None` if the command must go through
    /// the log.
    ///
    /// Never call this for a retried request, or before the leader has applied a log entry of its own term.
    /// In both cases, an entry that is not applied yet could change the answer.
    pub fn precheck(&self, stamp: Stamp, command: &Command) -> Option<CommandResult> {
        let now = self.now.max(stamp);
        match command {
            // The range selects the resources to try: 0 is the request's own, and 1 its first alternative.
            Command::Acquire(acquire) => self.precheck_acquire(acquire, acquire.choices(), now),
            Command::AcquireFrom { acquire, alternative } => {
                self.precheck_acquire(acquire, *alternative..=*alternative, now)
            }
            _ => None,
        }
    }

    /// When a log entry is needed next, even without commands: to expire a lease, or to update or remove
    /// instances of templates.
    pub fn next_due(&self) -> Option<ClusterTime> {
        self.permits.next_due().into_iter().chain(self.instances_due()).min()
    }

    /// The timestamp of the last log entry that was applied.
    pub fn now(&self) -> Stamp {
        self.now
    }

    /// A running hash of all results so far. Nodes whose digests differ at the same entry have diverged.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// One resource, with the pauses that are in force at the time `stamp`.
    pub fn resource(&self, stamp: Stamp, name: &ResourceName) -> Option<StoredResource> {
        let now = self.now.max(stamp).cluster;
        self.up_to_date_state(name).map(|state| self.describe_resource(&state, now))
    }

    /// Describes a resource for the API. For a template, this includes the number of its instances.
    pub(crate) fn describe_resource(&self, state: &ResourceState, now: ClusterTime) -> StoredResource {
        StoredResource { instances: self.templates.instances_of(&state.effective.name), ..state.stored(now) }
    }

    /// Returns a page of at most `max` resources in name order, and whether more follow. The names sort after
    /// `after`, start with `prefix`, and match one of the patterns in `within` unless that is empty.
    /// Instances of templates are listed only `with_instances`.
    pub fn resources(
        &self,
        stamp: Stamp,
        after: Option<&ResourceName>,
        prefix: &str,
        within: &[ResourcePattern],
        with_instances: bool,
        max: usize,
    ) -> (Vec<StoredResource>, bool) {
        let names: &mut dyn Iterator<Item = &ResourceName> = if with_instances {
            &mut self.resources.names_after(after)
        } else {
            &mut self.defined.iter_after(after).map(|(name, ())| name)
        };
        let mut matching = names
            .skip_while(|name| name.as_str() < prefix)
            .take_while(|name| name.as_str().starts_with(prefix))
            .filter(|name| within.is_empty() || within.iter().any(|pattern| pattern.matches(name)))
            .filter_map(|name| self.resource(stamp, name));
        let page = matching.by_ref().take(max).collect();
        (page, matching.next().is_some())
    }

    /// The names of the defined resources that a later state no longer has.
    pub fn resources_missing_in<'a>(&'a self, later: &'a Limiter) -> impl Iterator<Item = &'a ResourceName> {
        self.defined.iter().map(|(name, ())| name).filter(|name| !later.defined.contains_key(name))
    }

    /// Totals for metrics, such as the number of resources, of live permits, and of leases that have ever
    /// expired.
    pub fn totals(&self) -> Totals {
        Totals {
            resources: self.resources.len() as u64,
            permits_live: self.permits.len() as u64,
            permits_leased: self.permits.leased_count() as u64,
            leases_expired: self.leases_expired,
            results: self.result_ends.len() as u64,
            result_bytes: self.result_ends.bytes(),
            counter_bytes: self.counter_bytes.get(),
            circuits_opened: self.circuits_opened,
        }
    }

    /// The circuit breakers that the last log entry opened or closed, in order.
    pub fn circuit_changes(&self) -> &[CircuitChange] {
        &self.last_entry.circuit_changes
    }

    /// The limits that need a warning after the last log entry: each counts a dimension, such as LLM tokens,
    /// for which several calls in a row have stated no amount.
    pub fn uncounted_limits(&self) -> &[UncountedLimit] {
        &self.last_entry.uncounted
    }

    /// The changes that the last log entry made to the statistics of vendor calls, in order.
    pub fn call_changes(&self) -> &[CallChange] {
        &self.last_entry.calls
    }

    /// The last entry's changes to the consumers' use of quotas.
    pub fn quota_changes(&self) -> &[QuotaChange] {
        &self.last_entry.quotas
    }

    /// The whole state, for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes);
        bytes
    }

    /// Encodes the whole state into an infallible sink. A background writer can pause inside the sink.
    pub fn encode_into<W: Write<Error = Infallible>>(&self, sink: W) {
        if let Err(e) = minicbor::encode(self, sink) {
            unreachable!("the sink takes every write, and no type of the state refuses to be encoded: {e}")
        }
    }

    /// Drops a clone of the state in steps, and calls `pause` after each step. The clone may be the last
    /// owner of much memory, if the state has changed since it was made.
    pub fn drop_incrementally(self, mut pause: impl FnMut()) {
        self.resources.drop_incrementally(&mut pause);
        self.permits.drop_incrementally(&mut pause);
        self.request_ids.drop_incrementally(&mut pause);
    }

    /// Decodes the state from a snapshot.
    pub fn decode(bytes: &[u8]) -> Result<Limiter, Corrupt> {
        let mut decoder = minicbor::Decoder::new(bytes);
        let mut limiter: Limiter = decoder.decode().map_err(|e| Corrupt(e.to_string()))?;
        if decoder.position() != bytes.len() {
            return Err(Corrupt(format!("{} bytes too many", bytes.len() - decoder.position())));
        }
        if let Some(state) = limiter.resources.iter().find(|state| !state.is_consistent()) {
            let name = &state.effective.name;
            return Err(Corrupt(format!("the counters of {name} are not those of its limits")));
        }
        // Rebuild the indexes, which snapshots do not contain.
        limiter.result_ends = limiter.collect_result_ends();
        limiter.index_resources();
        limiter.permits.rebuild_indexes();
        Ok(limiter)
    }

    fn apply_command(&mut self, command: &Command) -> CommandResult {
        // Create or update the resources that the command names, if they come from a template.
        self.prepare_instances(command)?;
        match command {
            // `Acquire` tries the request's own resource and then its fallbacks, while `AcquireFrom` tries
            // only one of them. `without_unsupported_fields` removes the request's endpoint if the log
            // version predates that field.
            Command::Acquire(acquire) => {
                self.acquire(&self.without_unsupported_fields(acquire), acquire.choices())
            }
            Command::AcquireFrom { acquire, alternative } => {
                self.acquire(&self.without_unsupported_fields(acquire), *alternative..=*alternative)
            }
            Command::Renew(renew) => self.renew(renew),
            Command::Release(release) => self.release(release),
            Command::CreateResource(resource, token) => self.create_resource(resource, *token),
            Command::UpdateResource(update) => self.update_resource(update),
            Command::DeleteResource(delete) => self.delete_resource(delete),
            Command::GiveBack(permit) => self.give_back(*permit),
            Command::MarkSilent { permit, is_unused } => self.mark_silent(*permit, *is_unused),
            Command::StepWallBack(to) => self.step_wall_back(*to),
            Command::MarkAlive(permit) => self.mark_alive(*permit),
            Command::PauseResource(request) => self.pause(request),
            Command::ResumeResource(request) => self.resume(request),
            Command::ResetResource(request) => self.reset(request),
            Command::SetKeyState(request) => self.set_key_state(request),
            Command::InvalidateResults(request) => self.invalidate_results(request),
            Command::WatchCache(request) => self.watch_cache(request),
            Command::ReportWrite(report) => self.report_write(report),
            Command::ClaimRefresh(claim) => self.apply_refresh_claim(claim),
            // This command exists only for the audit log.
            Command::RecordTenantChange(..) => Ok(CommandOutcome::TenantChangeRecorded),
            Command::Report(report) => self.report(report),
            Command::Restrict(restrict) => self.restrict(restrict),
            Command::Restore(piece) => self.restore(piece),
            Command::CreateToken(token) => self.create_token(token),
            Command::RevokeToken(name) => self.revoke_token(name),
            Command::CloseCluster => Ok(self.set_tokens_required(true)),
            Command::OpenCluster => Ok(self.set_tokens_required(false)),
        }
    }

    /// Decides whether a proxy may refresh an OAuth token. Each team may use only its share of the table of
    /// claims.
    fn apply_refresh_claim(&mut self, claim: &RefreshClaim) -> CommandResult {
        let max_for_team = self.share(claim.team, RefreshClaim::GRANTS_MAX);
        Ok(CommandOutcome::RefreshClaimed(self.refresh_claims.claim(claim, max_for_team, self.now.cluster)))
    }

    pub(crate) fn note_circuit_changes(&mut self, changes: impl IntoIterator<Item = CircuitChange>) {
        for change in changes {
            self.circuits_opened += u64::from(change.circuit.state == CircuitState::Open);
            self.last_entry.circuit_changes.push(change);
        }
    }

    /// Whether a permit of that id was ever granted.
    pub fn was_granted(&self, permit: PermitId) -> bool {
        (1..=self.permits_granted).contains(&permit.0)
    }
}

/// If the command requests a permit from the request's own resource, returns that resource's name.
fn requested_resource(command: &Command) -> Option<&ResourceName> {
    match command {
        Command::Acquire(acquire) | Command::AcquireFrom { acquire, alternative: 0 } => {
            Some(&acquire.resource)
        }
        _ => None,
    }
}

fn request_id(command: &Command) -> Option<&RequestId> {
    match command {
        Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. } => acquire.request_id.as_ref(),
        _ => None,
    }
}
