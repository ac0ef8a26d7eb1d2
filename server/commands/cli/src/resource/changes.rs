//! Carries out the changes of `tollgate resource apply`, in an order that refills no quota.
//!
//! The most specific definition applies, so each change can move instances between definitions.

use std::{cell::Cell, cmp::Reverse, collections::BTreeMap, future::ready};

use futures_util::{StreamExt, stream};
use tollgate_client::Client;

use super::{plan::ResourcePlan, template::is_template};
use crate::Failure;

/// The maximum number of calls in flight, which is as many as a node serves at once. Concurrent calls share
/// log entries, and therefore the wait for disk writes.
pub const CALLS_MAX: usize = 32;

/// Creates and updates the most specific names first. Otherwise an instance could briefly follow a template
/// before its override exists, and lose its usage of any limit that the template lacks.
pub async fn define(client: &Client, plans: &[ResourcePlan]) -> Result<(), Failure> {
    apply_in_phases(client, plans, |plan| Reverse(specificity(plan))).await
}

/// Deletes the least specific names first, so that no instance passes through a template that is about to be
/// deleted.
pub async fn delete(client: &Client, plans: &[ResourcePlan]) -> Result<(), Failure> {
    apply_in_phases(client, plans, specificity).await
}

/// An exact name is more specific than any template, and a template is more specific than one with fewer
/// parts.
fn specificity(plan: &ResourcePlan) -> usize {
    let name = &plan.resource().name;
    if is_template(name) { name.matches('/').count() } else { usize::MAX }
}

/// Finishes all plans of one phase before it starts those of the next.
async fn apply_in_phases<P: Ord>(
    client: &Client,
    plans: &[ResourcePlan],
    phase: impl Fn(&ResourcePlan) -> P,
) -> Result<(), Failure> {
    let mut phases = BTreeMap::<P, Vec<_>>::new();
    for plan in plans {
        phases.entry(phase(plan)).or_default().push(plan);
    }

    let mut done = Vec::new();
    for plans in phases.into_values() {
        if let Err(failure) = apply_concurrently(client, plans, &mut done).await {
            // Show the deletions that have succeeded, because a second run will not list them.
            for plan in done.iter().filter(|plan| matches!(plan, ResourcePlan::Delete(_))) {
                eprintln!("{}", plan.applied_text());
            }
            return Err(failure);
        }
    }
    Ok(())
}

/// Runs the plans and adds the successful ones to `done`. After a failure, it starts no more plans and waits
/// for the calls in flight.
async fn apply_concurrently<'a>(
    client: &Client,
    plans: Vec<&'a ResourcePlan>,
    done: &mut Vec<&'a ResourcePlan>,
) -> Result<(), Failure> {
    // `buffered` takes plans from the stream only as room frees up, so the flag stops those that have not
    // started.
    let has_failed = &Cell::new(false);
    let changes = stream::iter(plans).take_while(|_| ready(!has_failed.get())).map(|plan| async move {
        let result = plan.apply(client).await;
        if result.is_err() {
            has_failed.set(true);
        }
        (plan, result)
    });
    let results: Vec<_> = changes.buffered(CALLS_MAX).collect().await;
    done.extend(results.iter().filter(|(_, result)| result.is_ok()).map(|(plan, _)| *plan));
    for (plan, result) in results {
        if let Err(error) = result {
            let advice =
                "Fix this and run the command again. Changes that were already applied stay in place.";
            return Err(Failure::from(error).about(&plan.resource().name).advise(advice));
        }
    }
    Ok(())
}
