//! Property tests: the queue's invariants must hold for any sequence of events.
//!
//! `PROPTEST_CASES=10000 cargo test` runs more cases.

mod consistency;
mod generate;
mod leader;
mod model;
mod regressions;

use proptest::prelude::*;

use self::{
    generate::{any_resources, events, single_limit_resource},
    leader::SimulatedLeader,
};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Checks that no grantable request is left waiting, and that the limiter grants every request that the
    /// queue chooses. Each request must get exactly one response by its deadline, and the queue must be empty
    /// in the end.
    #[test]
    fn no_request_keeps_waiting_when_it_could_be_granted(resources in any_resources(), events in events(80)) {
        let mut leader = SimulatedLeader::new(resources);
        for event in &events {
            leader.handle(event);
            leader.check_invariants();
        }
        leader.drain_and_assert_empty();
    }

    /// With a single limit, there is only one correct order of grants, so the queue must match the simple
    /// model in `model.rs`. The model also checks that no long-waiting request is starved.
    #[test]
    fn the_order_of_grants_matches_the_reference_model(resource in single_limit_resource(), events in events(120)) {
        let mut leader = SimulatedLeader::new(vec![resource.clone()]).with_model();
        for event in &events {
            leader.handle(event);
        }
        leader.drain_and_assert_empty();
    }
}
