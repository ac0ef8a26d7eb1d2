//! Generates random `Restrict` commands for the property tests. They pause a group of calls, or reduce its
//! rate or concurrency. In production, the leader's controller proposes them after failed calls. Some
//! generated commands are ones that it would never propose.

use proptest::{prelude::*, sample::select};

use super::{label, resource_name};
use crate::model::*;

pub(crate) fn restrict() -> impl Strategy<Value = Command> + Clone {
    let calls =
        (label(&["", "", "blue"]), label(&["", "search", "GET /a"]), label(&["", "", "jane"])).prop_map(
            |(key, operation, subject)| CallScope { key, operation, subject, consumer: Label::default() },
        );
    // An epoch is the generation (version number) of a resource and the number of its resumes. A command with
    // the wrong epoch is rejected, so choose one that often matches: the two test resources start with the
    // generations 1 and 2, and no resumes.
    let epoch =
        (1u64..3, select(vec![0, 0, 1])).prop_map(|(generation, resumes)| Epoch { generation, resumes });
    (resource_name(), epoch, calls, restriction(), time()).prop_map(
        |(resource, epoch, calls, restriction, until)| {
            Command::from(Restrict { resource, epoch, calls, restriction, until })
        },
    )
}

fn restriction() -> impl Strategy<Value = Restriction> + Clone {
    let observed = Observed::default();
    let pause = (time(), 1u64..2_000, any::<bool>()).prop_map(move |(probe_at, gap, is_broken)| {
        Restriction::Pause(ProbedPause {
            probe_at,
            probe_gap: Nanos::from_millis(gap),
            is_broken,
            observed,
            began: ClusterTime::default(),
        })
    });
    // The rates are tiny, moderate, and above the `full` rate.
    let rate = select(vec![1, 500_000, 80_000_000]).prop_map(move |rate| {
        Restriction::Rate(ReducedRate { rate, estimate: rate, full: 10_000_000, observed })
    });
    let slots = (0usize..3, 1u32..4).prop_map(move |(index, slots)| {
        // Use a name that `limit_name` in `generate.rs` produces, so that the limit sometimes exists.
        let limit = LimitName::new(&format!("concurrency-resource-cost-{index}")).unwrap();
        Restriction::Slots(ReducedSlots { limit, scope_value: Label::default(), slots, full: 3, observed })
    });
    prop_oneof![2 => pause, 2 => rate, 3 => slots, 1 => Just(Restriction::OwnWaits)]
}

fn time() -> impl Strategy<Value = ClusterTime> + Clone {
    select(vec![0, 1, 20, 600, 100_000])
        .prop_map(|seconds| ClusterTime::default() + Nanos::from_secs(seconds))
}
