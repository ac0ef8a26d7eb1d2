//! Checks the guarantees S2 and S3 of `docs/reference/guarantees.md` from the clients' view.
//!
//! S2: the clients that believe they hold a slot never outnumber the slots, and no two of them hold the same
//! slot. A client believes so from the reply until it releases the permit or the lease ends. It counts the
//! lease from its request, allowing for drift.
//!
//! S3: no two clients receive the same permit.

use std::collections::BTreeMap;

use tollgate_limiter::{
    Command, CommandOutcome, Grant, LimitName, Nanos, PermitId, Resource, ResourceName, Scope,
};

use super::{
    Verdict, debits::Target, definitions::unchanged_definitions, replies::earliest_lease_end, sessions,
};
use crate::history::{History, Operation};

/// A client that was granted a permit.
struct Holder<'a> {
    operation: &'a Operation<'a>,
    grant: &'a Grant,
    /// The start and the end of each time span in which the client believes that it holds the permit.
    spans: Vec<(Nanos, Nanos)>,
}

impl Holder<'_> {
    /// Cuts off every span at the given time.
    fn end_by(&mut self, end: Nanos) {
        for (_, to) in &mut self.spans {
            *to = end.min(*to);
        }
    }
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    let holders = holders_by_permit(history, &operations, verdict);
    let definitions = unchanged_definitions(&operations);
    let mut by_resource = BTreeMap::<&ResourceName, Vec<&Holder>>::new();
    for holder in holders.values() {
        if let Command::Acquire(acquire) = &holder.operation.call.command {
            by_resource.entry(Target::from_grant(acquire, holder.grant).resource).or_default().push(holder);
        }
    }
    for (name, holders) in by_resource {
        // Skip a resource whose definition changed during the run.
        let Some(resource) = definitions.get(name) else { continue };
        verdict.count("S2 slots held according to clients", holders.len() as u64);
        for (limit, slots) in checked_limits(resource) {
            check_holders_of_limit(name, limit, slots, &holders, verdict);
        }
    }
}

/// Returns the name and slot count of each enforced, resource-wide concurrency limit that counts calls from
/// their grant.
fn checked_limits(resource: &Resource) -> impl Iterator<Item = (&LimitName, u32)> {
    let enforced = resource.limits.iter().filter(|limit| !limit.shadow && limit.scope == Scope::Resource);
    enforced.filter_map(|limit| {
        let concurrency =
            limit.kind.concurrency().filter(|concurrency| concurrency.counts_after.is_zero())?;
        Some((&limit.name, concurrency.slots))
    })
}

/// Returns the holder of each permit. Reports a permit that was granted twice (S3).
fn holders_by_permit<'a>(
    history: &History,
    operations: &'a [Operation<'a>],
    verdict: &mut Verdict,
) -> BTreeMap<PermitId, Holder<'a>> {
    let mut holders = holders_from_grants(operations, history.drift_ppm, verdict);
    add_renewals(&mut holders, operations, history.drift_ppm);
    end_at_release_or_silence(&mut holders, history, operations);
    for holder in holders.values_mut() {
        holder.spans = merge_spans(std::mem::take(&mut holder.spans));
    }
    holders
}

/// Starts a span for each grant, and for each replay, which answers a retried request with the same permit.
fn holders_from_grants<'a>(
    operations: &'a [Operation<'a>],
    drift_ppm: u64,
    verdict: &mut Verdict,
) -> BTreeMap<PermitId, Holder<'a>> {
    let mut holders = BTreeMap::<PermitId, Holder>::new();
    for operation in operations {
        let Some((replied_at, Ok(CommandOutcome::Granted(grant)))) = operation.answer() else { continue };
        let span = (replied_at, earliest_lease_end(operation, grant.lease.unwrap_or_default(), drift_ppm));
        match holders.get_mut(&grant.permit) {
            None => {
                holders.insert(grant.permit, Holder { operation, grant, spans: vec![span] });
            }
            Some(known) if grant.replayed || known.grant.replayed => known.spans.push(span),
            Some(known) => {
                let evidence = vec![format!("{:?}", known.operation), format!("{operation:?}")];
                verdict.add_violation("S3", format!("{:?} was granted twice", grant.permit), evidence);
            }
        }
    }
    holders
}

/// Adds a span for each renewal.
fn add_renewals(holders: &mut BTreeMap<PermitId, Holder>, operations: &[Operation], drift_ppm: u64) {
    for operation in operations {
        if let (Command::Renew(renew), Some((replied_at, Ok(CommandOutcome::Renewed(lease))))) =
            (&operation.call.command, operation.answer())
            && let Some(holder) = holders.get_mut(&renew.permit)
        {
            holder.spans.push((replied_at, earliest_lease_end(operation, *lease, drift_ppm)));
        }
    }
}

fn end_at_release_or_silence(
    holders: &mut BTreeMap<PermitId, Holder>,
    history: &History,
    operations: &[Operation],
) {
    // A release ends all spans, even if a retried renewal overtakes it.
    for operation in operations {
        if let Command::Release(release) = &operation.call.command
            && let Some(holder) = holders.get_mut(&release.permit)
        {
            holder.end_by(operation.invoked_at);
        }
    }

    // When a worker's heartbeats stop, the leader marks its permits as silent. It may reassign their slots
    // after that.
    for (permit, marked_at) in sessions::marked_silent_at(history) {
        if let Some(holder) = holders.get_mut(&permit) {
            holder.end_by(marked_at);
        }
    }
}

/// Merges overlapping spans and drops empty spans.
fn merge_spans(mut spans: Vec<(Nanos, Nanos)>) -> Vec<(Nanos, Nanos)> {
    spans.retain(|(from, to)| from < to);
    spans.sort_unstable();
    let mut merged = Vec::<(Nanos, Nanos)>::new();
    for (from, to) in spans {
        match merged.last_mut() {
            Some(last) if from <= last.1 => last.1 = last.1.max(to),
            _ => merged.push((from, to)),
        }
    }
    merged
}

/// One of the two edges of a time span.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    End,
    Start,
}

/// Reports each moment at which two clients believe they hold the same slot, or the holders outnumber the
/// slots.
fn check_holders_of_limit(
    resource: &ResourceName,
    limit: &LimitName,
    slots: u32,
    holders: &[&Holder],
    verdict: &mut Verdict,
) {
    let mut span_edges = Vec::new();
    for holder in holders {
        let Some(slot) = holder.grant.slots.iter().find(|slot| slot.limit == *limit) else { continue };
        for (from, to) in &holder.spans {
            span_edges.push((*from, Edge::Start, slot, *holder));
            span_edges.push((*to, Edge::End, slot, *holder));
        }
    }
    // At equal times, ends sort before beginnings, because a span does not contain its end.
    span_edges.sort_by_key(|(at, edge, slot, _)| (*at, *edge, slot.generation));

    // The slot index of each current holder. The key is the slot's generation, which is new for each grant.
    let mut held = BTreeMap::<u64, (u32, &Holder)>::new();
    for (at, edge, slot, holder) in span_edges {
        if edge == Edge::End {
            held.remove(&slot.generation);
            continue;
        }
        let others = held.values().filter(|(index, _)| *index == slot.index);
        let holders_of_same_slot: Vec<_> =
            others.map(|(_, other)| format!("{:?}", other.operation)).collect();
        held.insert(slot.generation, (slot.index, holder));
        let name = format!("limit {limit} of {resource} at {} ns", at.0);
        let new_holder = format!("{:?}", holder.operation);
        if !holders_of_same_slot.is_empty() {
            let message = format!("{name}: two clients believe that they hold slot {}", slot.index);
            verdict.add_violation(
                "S2",
                message,
                holders_of_same_slot.into_iter().chain([new_holder]).collect(),
            );
        } else if held.len() > slots as usize {
            let message =
                format!("{name}: {} clients believe that they hold one of {slots} slots", held.len());
            let holders = held.values().map(|(_, holder)| format!("{:?}", holder.operation));
            verdict.add_violation("S2", message, holders.collect());
        }
    }
}

// In these tests, each grant or renewal gives a lease of 10 s, which the client counts from its request.
#[cfg(test)]
mod tests {
    use super::{super::history_builder::*, check};

    #[test]
    fn a_client_stops_holding_a_slot_at_lease_end_or_release() {
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(2_000..2_005, release_permit(1), released());
        run.unlogged_call_ms(2_000..2_006, acquire("b"), permit_with_slot(2, 0));
        // Permit 2 is never released, but its lease from 2 s has ended when this reply arrives at 12 s.
        run.unlogged_call_ms(11_000..12_000, acquire("c"), permit_with_slot(3, 0));
        run.passes(check);
    }

    #[test]
    fn two_clients_must_not_hold_the_only_slot() {
        // The first lease still runs at 9.9 s. Index 0 gives the same slot away twice, and index 1 exceeds
        // the number of slots.
        for index in [0, 1] {
            let mut run = HistoryBuilder::new(resource_with_slots(1));
            run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
            run.unlogged_call_ms(9_000..9_900, acquire("b"), permit_with_slot(2, index));
            run.violates("S2", check);
        }

        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        // The renewal extends the lease to 19 s, so the slot is still held at 12 s.
        run.unlogged_call_ms(9_000..9_005, renew_permit(1), renewed());
        run.unlogged_call_ms(12_000..12_005, acquire("b"), permit_with_slot(2, 0));
        run.violates("S2", check);
    }

    #[test]
    fn a_late_renewal_does_not_extend_a_released_permit() {
        let mut run = HistoryBuilder::new(resource_with_slots(1));
        run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(9_000..9_010, release_permit(1), released());
        // The renewal is sent after the release, but is answered first.
        run.unlogged_call_ms(9_002..9_008, renew_permit(1), renewed());
        run.unlogged_call_ms(9_100..9_105, acquire("b"), permit_with_slot(2, 0));
        run.passes(check);
    }

    #[test]
    fn a_permit_must_not_be_granted_to_two_requests() {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        run.unlogged_call_ms(0..5, acquire("a"), permit_with_slot(1, 0));
        run.unlogged_call_ms(6..7, acquire("b"), permit_with_slot(1, 0));
        run.violates("S3", check);
    }
}
