//! Builds histories by hand, to test that each checker accepts valid runs and rejects invalid runs.
//!
//! The free functions below build a history's commands
//! and their results. For example:
//!
//! ```text
//! let mut run = HistoryBuilder::new(resource_with_slots(1));
//! run.logged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0)); // sent at 0 ms, answered at 5 ms
//! run.logged_call_ms(20..25, release_permit(1), released());
//! run.passes(check);
//! ```

#![allow(clippy::unwrap_used, reason = "invalid test input should fail the test")]

use std::ops::Range;

use tollgate_limiter::{Retries, *};

use super::{Check, Verdict};
use crate::{
    fleet::Account,
    history::{Call, Entry, Event, EventKind, FinalState, History, OpId, Reply},
};

/// The name of the resource in every run.
pub const RESOURCE_NAME: &str = "crm/acme";

/// How much clocks may drift, in parts per million.
const DRIFT_PPM: u64 = 100;

/// The client that sends all requests.
pub const ONLY_CLIENT: u64 = 1;
/// The node that applies all log entries.
pub const ONLY_NODE: u64 = 1;
/// The Raft term of all log entries.
pub const ONLY_TERM: u64 = 1;

/// A history that a test builds step by step. Real time equals cluster time, and is given in milliseconds.
pub struct HistoryBuilder {
    /// The history so far.
    pub history: History,
    /// The log version of the next entries.
    pub log_version: LogVersion,
    /// The index of the last log entry.
    index: u64,
}

/// The state at the end of a run.
pub struct RunEnd<'a> {
    /// When the run ends.
    pub at_ms: u64,
    /// When the last fault ended.
    pub healed_ms: u64,
    /// The permits that still hold a slot.
    pub held_permits: &'a [u64],
}

/// The usage of a limit, as a grant reports it.
pub struct Usage {
    /// The size of the limit.
    pub amount: u64,
    /// The amount that remains after the grant.
    pub available: i64,
}

impl HistoryBuilder {
    /// A cluster that has just this resource.
    pub fn new(resource: Resource) -> HistoryBuilder {
        let mut run =
            HistoryBuilder { history: History::new(DRIFT_PPM), log_version: LogVersion::LATEST, index: 1 };
        let create = Command::from(resource.clone());
        // The resource is created between 0 and 1 ms, with generation 1: the first version of its definition.
        let stored = Ok(CommandOutcome::Stored(StoredResource::new(resource, 1)));
        run.logged_call_ms(0..1, create, stored);
        run
    }

    /// A cluster whose only resource is an account at a simulated vendor.
    pub fn with_vendor_account() -> HistoryBuilder {
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.history.account = Some((resource_name(), Account::Strict));
        run
    }

    /// Records a client's request at the start of `span_ms` and its reply at the end, without a log entry.
    pub fn unlogged_call_ms(&mut self, span_ms: Range<u64>, command: Command, answer: CommandResult) -> OpId {
        let op = self.request_at_ms(span_ms.start, Call::new(command));
        self.reply_at_ms(span_ms.end, op, Reply::Command(answer));
        op
    }

    /// Records a client's request.
    pub fn request_at_ms(&mut self, at_ms: u64, call: Call) -> OpId {
        self.history.invoke(ms(at_ms), ONLY_CLIENT, call)
    }

    /// Records the reply to a request.
    pub fn reply_at_ms(&mut self, at_ms: u64, op: OpId, reply: Reply) {
        self.history.reply(ms(at_ms), op, reply);
    }

    /// Records a log entry, without a client's request.
    pub fn log_at_ms(&mut self, at_ms: u64, command: Command, answer: CommandResult) {
        self.index += 1;
        let stamp = Stamp { cluster: ClusterTime(ms(at_ms).0), wall: WallTime(ms(at_ms).0.cast_signed()) };
        let entry = Entry {
            index: self.index,
            term: ONLY_TERM,
            stamp: Some(stamp),
            log_version: self.log_version,
            commands: vec![command],
            answers: vec![answer],
            digest: self.index,
        };
        self.history.apply(ms(at_ms), ONLY_NODE, entry);
    }

    /// Records a client's request and its log entry at the start of `span_ms`, and the reply at the end.
    pub fn logged_call_ms(&mut self, span_ms: Range<u64>, command: Command, answer: CommandResult) -> OpId {
        self.log_at_ms(span_ms.start, command.clone(), answer.clone());
        self.unlogged_call_ms(span_ms, command, answer)
    }

    /// Records the end of the run.
    pub fn finish(&mut self, RunEnd { at_ms, healed_ms, held_permits }: RunEnd) {
        let held = held_permits.iter().map(|permit| crate::history::HeldSlot {
            resource: resource_name(),
            limit: LimitName::new("slots").unwrap(),
            scope_value: Label::default(),
            index: 0,
            permit: PermitId(*permit),
        });
        let at = ms(at_ms);
        let healed_at = Some(ms(healed_ms));
        self.history.final_state =
            Some(FinalState { at, healed_at, held: Some(held.collect()), nodes: vec![] });
    }

    /// Sorts the events by time, and runs the checker on them.
    pub fn run_checker(mut self, check: Check) -> Verdict {
        self.history.events.sort_by_key(|event: &Event| {
            let follows_invocation = !matches!(event.kind, EventKind::Invoke { .. });
            (event.at, event.op, follows_invocation)
        });
        let mut verdict = Verdict::default();
        check(&self.history, &mut verdict);
        verdict
    }

    /// Asserts that the checker examines at least one case and finds no violation.
    pub fn passes(self, check: Check) {
        let verdict = self.run_checker(check);
        assert!(verdict.is_good(), "{verdict}");
        assert!(verdict.case_counts.values().any(|count| *count > 0), "the checker examined no cases");
    }

    /// Asserts that the checker finds violations of this property and of no other.
    pub fn violates(self, property: &str, check: Check) {
        let verdict = self.run_checker(check);
        let violated: Vec<_> = verdict.violations.iter().map(|violation| violation.property).collect();
        assert!(!violated.is_empty() && violated.iter().all(|found| *found == property), "{verdict}");
    }
}

fn ms(ms: u64) -> Nanos {
    Nanos::from_millis(ms)
}

/// Returns [`RESOURCE_NAME`] as a resource name.
pub fn resource_name() -> ResourceName {
    ResourceName::new(RESOURCE_NAME).unwrap()
}

/// A resource with one resource-wide limit, which is named `slots` whatever its kind.
pub fn resource_with_limit(kind: LimitKind) -> Resource {
    let limit = Limit::new(LimitName::new("slots").unwrap(), kind);
    Resource::new(resource_name(), vec![limit])
}

/// A resource that allows this many concurrent calls. A lease lasts 10 s, and its slot is freed 1 s later
/// (the *grace*).
pub fn resource_with_slots(slots: u32) -> Resource {
    resource_with_limit(LimitKind::Concurrency(Concurrency {
        lease_max: Nanos::from_secs(3600),
        grace: Nanos::from_secs(1),
        ..Concurrency::new(slots, Nanos::from_secs(10))
    }))
}

/// Turns the definition into a template that matches [`RESOURCE_NAME`], and allows `max` instances.
pub fn template_with_max(resource: Resource, max: u32) -> Resource {
    let instances = Some(InstanceRules { max, ..InstanceRules::default() });
    Resource { name: ResourceName::or_template("crm/*").unwrap(), instances, ..resource }
}

/// A request of cost 1 with this request id.
pub fn acquire(id: &str) -> Command {
    acquire_with_cost(id, 1)
}

/// A request with the given cost.
pub fn acquire_with_cost(id: &str, cost: u64) -> Command {
    Command::from(Acquire {
        cost,
        request_id: Some(RequestId::new(id).unwrap()),
        ..Acquire::new(resource_name())
    })
}

/// A request for a call to this endpoint.
pub fn acquire_endpoint(endpoint: &str) -> Command {
    let endpoint = Label::new(endpoint).unwrap();
    Command::from(Acquire { endpoint, ..Acquire::new(resource_name()) })
}

/// A grant without slots.
pub fn granted(permit: u64) -> CommandResult {
    Ok(CommandOutcome::Granted(grant(permit)))
}

/// A grant of slot `index`, with a lease of 10 s. The slot's generation is the permit's number.
pub fn permit_with_slot(permit: u64, index: u32) -> CommandResult {
    let slot = Slot { limit: LimitName::new("slots").unwrap(), index, generation: permit };
    Ok(CommandOutcome::Granted(Grant {
        lease: Some(Nanos::from_secs(10)),
        slots: [slot].into(),
        ..grant(permit)
    }))
}

/// Marks a grant as *replayed*: the repeated answer to a retried request.
pub fn replayed(answer: CommandResult) -> CommandResult {
    match answer {
        Ok(CommandOutcome::Granted(grant)) => Ok(CommandOutcome::Granted(Grant { replayed: true, ..grant })),
        other => other,
    }
}

/// Adds the usage of the resource's only limit to a grant.
pub fn with_usage(result: CommandResult, Usage { amount, available }: Usage) -> CommandResult {
    let Ok(CommandOutcome::Granted(mut grant)) = result else { panic!("expected a grant") };
    let limit = LimitName::new("slots").unwrap();
    grant.usage.push(LimitUsage { limit, amount, available, shadow: false, would_deny: false });
    Ok(CommandOutcome::Granted(grant))
}

fn grant(permit: u64) -> Grant {
    Grant {
        vendor: Default::default(),
        permit: PermitId(permit),
        key: Label::default(),
        use_within: None,
        lease: None,
        slots: Default::default(),
        usage: Default::default(),
        replayed: false,
        alternative: 0,
    }
}

/// A denial because no slot is free.
pub fn denied() -> CommandResult {
    Ok(CommandOutcome::Denied(Denial {
        limit: Some(LimitName::new("slots").unwrap()),
        exhausted: vec![],
        retry_after: Some(Nanos::from_secs(1)),
        reason: DenialReason::LimitExhausted,
        alternative: 0,
        waiting_ahead: 0,
    }))
}

/// A denial for this reason.
pub fn denied_because(reason: DenialReason) -> CommandResult {
    let Ok(CommandOutcome::Denied(denial)) = denied() else { unreachable!("expected a denial") };
    Ok(CommandOutcome::Denied(Denial { reason, ..denial }))
}

/// The release of a permit whose call the vendor refused.
pub fn release_as_refused(permit: u64, call_id: u64, answer: VendorAnswer) -> Command {
    let release = Release::with_outcome(PermitId(permit), CallOutcome::Throttled);
    Command::Release(Release { answer: Some(Box::new(answer)), call_id: Some(CallId(call_id)), ..release })
}

/// The release of a permit whose call succeeded.
pub fn release_permit(permit: u64) -> Command {
    release_with_outcome(permit, CallOutcome::Ok, None)
}

/// The release of a permit with the given outcome and actual cost.
pub fn release_with_outcome(permit: u64, outcome: CallOutcome, cost: Option<u64>) -> Command {
    let permit = PermitId(permit);
    let amounts = Default::default();
    Command::Release(Release { cost, amounts, ..Release::with_outcome(permit, outcome) })
}

/// The result of a release.
pub fn released() -> CommandResult {
    Ok(CommandOutcome::Released(Nanos::from_secs(1), Retries::Allowed))
}

/// A command that renews the permit.
pub fn renew_permit(permit: u64) -> Command {
    Command::Renew(Renew { permit: PermitId(permit), lease: None })
}

/// The result of a renewal: a new lease of 10 s.
pub fn renewed() -> CommandResult {
    Ok(CommandOutcome::Renewed(Nanos::from_secs(10)))
}

/// A command that deletes the resource.
pub fn delete_resource() -> Command {
    Command::DeleteResource(DeleteResource { name: resource_name(), generation: 0, force: false })
}

/// A command that replaces the definition of the given generation.
pub fn update_from_generation(resource: Resource, generation: u64) -> Command {
    Command::from(UpdateResource { resource, generation, changes: String::new() })
}

/// A command that pauses the resource for `ms` milliseconds.
pub fn pause_for_ms(ms: u64) -> Command {
    let pause = Pause { left: Some(Nanos::from_millis(ms)), reason: Label::default() };
    let resource = resource_name();
    let key = Label::default();
    Command::PauseResource(PauseResource::new(resource, key, pause))
}

/// A command that resumes the resource.
pub fn resume_resource() -> Command {
    let resource = resource_name();
    let key = Label::default();
    Command::ResumeResource(ResumeResource { resource, key, all_keys: true })
}

/// A command that sets the state of the key `blue`.
pub fn set_key_state(state: KeyState) -> Command {
    let resource = resource_name();
    let key = Label::new("blue").unwrap();
    Command::SetKeyState(SetKeyState { resource, key, state })
}

/// The result of an admin command that leaves the resource at this generation.
pub fn stored_generation(generation: u64) -> CommandResult {
    Ok(CommandOutcome::Stored(StoredResource::new(resource_with_slots(2), generation)))
}
