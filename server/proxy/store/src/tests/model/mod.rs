//! Runs random operations, failed commits and crashes against a store and against a model in memory.
//!
//! [`steps`] draws the operations, [`harness`] applies each to both sides and compares their answers, and
//! [`check`] then compares everything that can be read. The model is in [`expected`]. SQLite has one proxy at
//! a time, and PostgreSQL has two.
//!
//! The store's clock is the test's, so a failure repeats with the same `PROPTEST_RNG_SEED`. Proptest prints
//! the shortest list of steps that it can find. `PROPTEST_CASES` sets the number of runs.

mod check;
mod expected;
mod harness;
mod steps;

use proptest::{collection::vec, prelude::*};

use self::{harness::Harness, steps::Step};
use super::TestDatabase;

const STEPS_MAX: usize = 120;

const SQLITE_CASES: u32 = 24;
/// A case takes about four times as long with PostgreSQL.
const POSTGRES_CASES: u32 = 8;

proptest! {
    #![proptest_config(config(SQLITE_CASES))]

    #[test]
    fn the_store_on_sqlite_agrees_with_its_model(steps in vec(steps::any_step(), 1..STEPS_MAX)) {
        run_all(TestDatabase::sqlite(), steps);
    }
}

proptest! {
    #![proptest_config(config(POSTGRES_CASES))]

    #[test]
    #[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
    fn the_store_on_postgres_agrees_with_its_model(steps in vec(steps::any_step(), 1..STEPS_MAX)) {
        run_all(TestDatabase::postgres(), steps);
    }
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, max_shrink_iters: 300, failure_persistence: None, ..ProptestConfig::default() }
}

#[tokio::main(flavor = "current_thread")]
async fn run_all(database: TestDatabase, steps: Vec<Step>) {
    let mut harness = Harness::new(&database);
    for step in steps {
        harness.apply(step).await;
    }
    harness.assert_recovers_and_drains().await;
}
