//! Parses the golden script command `restrict`. A restriction temporarily pauses or slows a group of calls.
//! In production, the leader's controller sets restrictions when vendor calls fail. Scripts have no
//! controller, so they set restrictions directly.

use goldenscript::ArgumentConsumer;
use tollgate_limiter::{
    CallScope, Epoch, LimitName, Limiter, Observed, ProbedPause, ReducedRate, ReducedSlots, Restrict,
    Restriction, Stamp,
};

use super::{Parsed, duration, label_or_empty, optional_arg, optional_arg_with, required, resource_name};

/// Parses one of these commands. Each needs `for=SPAN`, and can select calls by `key=`, `operation=`,
/// `consumer=` and `subject=`.
///
/// * `restrict acme pause probe_in=1s gap=100ms [broken=true] [failing_for=20s]`
/// * `restrict acme rate rate=4 full=10`, in units per second
/// * `restrict acme slots limit=calls slots=2 full=5 [value=jane]`
/// * `restrict acme own_waits`, after which a vendor's `Retry-After` by default delays only the call that
///   received it
///
/// The limiter rejects a restriction that predates an edit or a resume. Scripts test that with `generation=`
/// and `resumes=`.
pub fn restrict(args: &mut ArgumentConsumer, limiter: &Limiter, stamp: Stamp) -> Parsed<Restrict> {
    let resource = resource_name(args)?;
    let now = stamp.cluster;
    // Make up the evidence for the restriction: 4 of 6 calls failed.
    let observed = Observed { failed: 4, calls: 6, at: now };
    let restriction = match required(args.next_pos(), "a restriction")? {
        "pause" => Restriction::Pause(ProbedPause {
            probe_at: now + optional_arg_with(args, "probe_in", duration)?.ok_or("probe_in is missing")?,
            probe_gap: optional_arg_with(args, "gap", duration)?.ok_or("gap is missing")?,
            is_broken: optional_arg(args, "broken")?.unwrap_or(false),
            // A pause follows failures in a row, so all its observed calls have failed.
            observed: Observed { calls: 4, ..observed },
            began: now - optional_arg_with(args, "failing_for", duration)?.unwrap_or_default(),
        }),
        "rate" => {
            // Convert to the limiter's unit for rates, which is millionths per second.
            let rate = u64::from(required_number(args, "rate")?) * 1_000_000;
            let full = u64::from(required_number(args, "full")?) * 1_000_000;
            Restriction::Rate(ReducedRate { rate, estimate: rate, full, observed })
        }
        "slots" => Restriction::Slots(ReducedSlots {
            limit: LimitName::new(required(args.take_key("limit"), "limit")?)?,
            scope_value: label_or_empty(args, "value")?,
            slots: required_number(args, "slots")?,
            full: required_number(args, "full")?,
            observed,
        }),
        "tolerance" => {
            Restriction::Tolerance(optional_arg_with(args, "to", duration)?.ok_or("to is missing")?)
        }
        "own_waits" => Restriction::OwnWaits,
        other => return Err(format!("unknown restriction {other}").into()),
    };

    let current_generation = limiter.at(stamp).resource(&resource).map_or(0, |stored| stored.generation);
    let epoch = Epoch {
        generation: optional_arg(args, "generation")?.unwrap_or(current_generation),
        resumes: optional_arg(args, "resumes")?.unwrap_or(0),
    };
    let calls = CallScope {
        key: label_or_empty(args, "key")?,
        operation: label_or_empty(args, "operation")?,
        consumer: label_or_empty(args, "consumer")?,
        subject: label_or_empty(args, "subject")?,
    };
    let until = now + optional_arg_with(args, "for", duration)?.ok_or("for is missing")?;
    Ok(Restrict { resource, epoch, calls, restriction, until })
}

fn required_number(args: &mut ArgumentConsumer, key: &str) -> Parsed<u32> {
    Ok(required(args.take_key(key), key)?.parse()?)
}
