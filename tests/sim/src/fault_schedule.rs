//! Draws the faults of a run and their times. They are drawn in advance, so that a failing scenario can be
//! minimised.
//!
//! Most functions use their own random stream, so that adding a kind of fault does not change the other
//! faults of a seed.

use super::{
    faults::{Fault, PlannedFault, Target},
    random::Random,
};

/// The fault-free time at the start of a run.
const FAULT_FREE_START_MS: u64 = 1_500;

const HOUR_MS: u64 = 3_600_000;

/// A follower is selected by a number below this, modulo the number of followers.
const FOLLOWER_NUMBERS: u64 = 16;

/// Draws the faults until `end_ms`. Each run uses a random subset of the kinds and a random frequency.
pub fn draw(random: &mut Random, end_ms: u64, resource_count: usize) -> Vec<PlannedFault> {
    let kinds: Vec<u64> = (0..KINDS).filter(|_| random.chance_per_mille(350)).collect();
    let mut faults = Vec::new();
    if kinds.is_empty() {
        return faults;
    }
    let pause_ms = *random.pick(&[400, 1_000, 2_500, 6_000]);
    let mut at_ms = FAULT_FREE_START_MS + random.below(pause_ms);
    while at_ms < end_ms {
        let kind = *random.pick(&kinds);
        faults.push(PlannedFault { at_ms, fault: draw_fault(random, kind, resource_count) });
        at_ms += random.between(pause_ms / 4, pause_ms * 2);
    }
    faults
}

/// Draws crashes during snapshot installation, which random crashes rarely hit.
pub fn draw_snapshot_install_crashes(seed: u64, end_ms: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed, "installations");
    let count = if random.chance_per_mille(150) { random.between(1, 4) } else { 0 };
    let mut planned = Vec::new();
    for _ in 0..count {
        let fault = Fault::CrashDuringSnapshotInstall {
            downtime_ms: *random.pick(&[50, 500, 3_000]) + random.below(500),
        };
        planned.push(at_random_time(&mut random, end_ms, fault));
    }
    planned
}

/// Draws rare faults that destroy a node or simulate an operator's mistake.
pub fn draw_rare_faults(seed: u64, end_ms: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed, "mishaps");
    let target = Target::Follower(random.below(FOLLOWER_NUMBERS));
    let duration_ms = random.between(1_000, 5_000);
    let rare_faults = [
        (Fault::LoseLog { target: Target::Newest }, end_ms),
        (Fault::RemoveWrongMember { target }, end_ms),
        // Early in the run, the log is so short that even an empty member seems nearly caught up.
        (Fault::AddPhantomMember { duration_ms }, 2 * FAULT_FREE_START_MS),
    ];
    let mut planned = Vec::new();
    for (fault, until_ms) in rare_faults {
        if random.chance_per_mille(80) {
            planned.push(at_random_time(&mut random, until_ms, fault));
        }
    }
    planned
}

/// Draws starts from stale disks, sometimes two at once.
pub fn draw_stale_disks(seed: u64, end_ms: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed, "stale disks");
    let mut planned = Vec::new();
    let count = if random.chance_per_mille(150) { random.between(1, 3) } else { 0 };
    for _ in 0..count {
        let at_ms = random.between(100, end_ms - 1);
        for _ in 0..random.between(1, 2) {
            let target = draw_target(&mut random, 400);
            planned.push(PlannedFault {
                at_ms,
                fault: Fault::StaleDisk { target, duration_ms: random.between(300, 3_000) },
            });
        }
    }
    planned
}

/// Draws temporary reductions of the fleet's dispatch tolerance, for half of the seeds.
pub fn draw_tolerance_reductions(seed: u64, end_ms: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed, "hurries");
    let count = if random.chance_per_mille(500) { random.between(2, 8) } else { 0 };
    let mut planned = Vec::new();
    for _ in 0..count {
        let fault = Fault::LowerDispatchTolerance { duration_ms: random.between(500, 4_000) };
        planned.push(at_random_time(&mut random, end_ms, fault));
    }
    planned
}

/// Draws edits and resumes of the account that a fleet calls, for four runs in ten.
pub fn draw_restriction_lifts(seed: u64, end_ms: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed, "lifts");
    let count = if random.chance_per_mille(400) { random.between(2, 10) } else { 0 };
    let mut planned = Vec::new();
    for _ in 0..count {
        let fault = Fault::LiftRestrictions { by_edit: random.chance_per_mille(500) };
        planned.push(at_random_time(&mut random, end_ms, fault));
    }
    planned
}

/// Adapts the faults to a cluster whose nodes begin without ids: no operator changes the members, and more
/// disks are wiped. `must_heal` says that the run checks liveness, which rules out `WipeMajority`.
pub fn adapt_to_newcomers(planned: &mut Vec<PlannedFault>, seed: u64, end_ms: u64, must_heal: bool) {
    use Fault::{AddPhantomMember, CorruptLog, LoseLog, RemoveMember, RemoveWrongMember};
    planned.retain(|planned| {
        !matches!(
            planned.fault,
            AddPhantomMember { .. }
                | LoseLog { .. }
                | RemoveWrongMember { .. }
                | CorruptLog { .. }
                | RemoveMember { .. }
        )
    });
    let mut random = Random::new(seed, "wipes");
    for _ in 0..random.between(2, 8) {
        let target = draw_target(&mut random, 400);
        let fault = if random.chance_per_mille(300) { Fault::AddMember } else { Fault::WipeDisk { target } };
        planned.push(at_random_time(&mut random, end_ms, fault));
    }
    if !must_heal && random.chance_per_mille(500) {
        let fault = Fault::WipeMajority { downtime_ms: random.between(0, 8_000) };
        planned.push(PlannedFault { at_ms: random.between(end_ms / 2, end_ms - 1), fault });
    }
    planned.sort_by_key(|planned| planned.at_ms);
}

/// Plans the fault for a time between the fault-free start and `end_ms`.
fn at_random_time(random: &mut Random, end_ms: u64, fault: Fault) -> PlannedFault {
    PlannedFault { at_ms: random.between(FAULT_FREE_START_MS, end_ms - 1), fault }
}

/// Picks the leader with this probability, and otherwise a follower.
fn draw_target(random: &mut Random, leader_permille: u64) -> Target {
    if random.chance_per_mille(leader_permille) {
        Target::Leader
    } else {
        Target::Follower(random.below(FOLLOWER_NUMBERS))
    }
}

/// The number of kinds of fault that `draw_fault` can return.
const KINDS: u64 = 23;

fn draw_fault(random: &mut Random, kind: u64, resource_count: usize) -> Fault {
    let target = draw_target(random, 500);
    let duration_ms = *random.pick(&[200, 800, 1_500, 4_000]) + random.below(500);
    let downtime_ms = *random.pick(&[50, 500, 3_000]) + random.below(500);
    let resource = random.below(resource_count as u64) as usize;
    let ppm_max = super::clock::DRIFT_PPM_MAX as i64;
    match kind {
        0 => Fault::Crash { target, downtime_ms },
        1 => Fault::CrashAll { downtime_ms },
        2 => Fault::Freeze { target, duration_ms },
        3 => Fault::Isolate { target, duration_ms },
        4 => Fault::BlockIncoming { target, duration_ms },
        5 => Fault::BlockOutgoing { target, duration_ms },
        6 => Fault::DegradeNetwork { duration_ms },
        7 => Fault::SlowDisk { target, duration_ms, delay_ms: random.between(20, 400) },
        8 => Fault::FailSync { target },
        9 => Fault::LowDisk { target, duration_ms },
        10 => Fault::WipeDisk { target },
        11 => Fault::CorruptLog { target },
        12 => Fault::JumpWallClock { offset_ms: random.below(2 * HOUR_MS) as i64 - HOUR_MS as i64 },
        13 => Fault::Drift { target, ppm: *random.pick(&[-ppm_max, -ppm_max / 2, 0, ppm_max]) },
        14 => Fault::Transfer,
        15 => Fault::AddMember,
        16 => Fault::RemoveMember { target },
        17 => Fault::RollingRestart { pause_ms: random.between(300, 2_000) },
        18 => Fault::Redefine { resource, seed: random.seed() },
        19 => Fault::Recreate { resource },
        20 => Fault::Pause { resource, duration_ms },
        // An election takes some time.
        21 => Fault::InterruptElection { duration_ms: duration_ms + 2_000 },
        _ => Fault::WithdrawKey { resource, duration_ms },
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, mem::discriminant};

    use super::*;

    const END_MS: u64 = 40_000;
    const RESOURCE_COUNT: usize = 2;

    #[test]
    fn the_random_fault_generator_can_produce_every_kind_of_fault() {
        let mut random = Random::new(1, "faults");
        let drawn: BTreeSet<_> = (0..KINDS)
            .map(|kind| format!("{:?}", discriminant(&draw_fault(&mut random, kind, RESOURCE_COUNT))))
            .collect();
        assert_eq!(drawn.len() as u64, KINDS);
    }

    #[test]
    fn some_runs_crash_a_node_during_snapshot_installation() {
        let drawn: Vec<_> = (0..200).map(|seed| draw_snapshot_install_crashes(seed, END_MS)).collect();
        assert!(drawn.iter().any(Vec::is_empty) && drawn.iter().any(|faults| faults.len() > 1));
        assert!(drawn.iter().flatten().all(|planned| (FAULT_FREE_START_MS..END_MS).contains(&planned.at_ms)));
    }

    #[test]
    fn every_rare_fault_is_generated_for_some_seed_but_most_seeds_have_no_rare_fault() {
        let drawn: Vec<_> = (0..200).map(|seed| draw_rare_faults(seed, END_MS)).collect();
        let kinds: BTreeSet<_> =
            drawn.iter().flatten().map(|planned| format!("{:?}", discriminant(&planned.fault))).collect();
        assert_eq!(kinds.len(), 3);
        assert!(drawn.iter().filter(|faults| faults.is_empty()).count() > 100);
        assert!(drawn.iter().flatten().all(|planned| (FAULT_FREE_START_MS..END_MS).contains(&planned.at_ms)));
    }

    #[test]
    fn faults_are_sorted_and_lie_within_the_fault_period() {
        for seed in 0..50 {
            let faults = draw(&mut Random::new(seed, "faults"), END_MS, RESOURCE_COUNT);
            assert!(faults.is_sorted_by_key(|planned| planned.at_ms));
            assert!(faults.iter().all(|planned| (FAULT_FREE_START_MS..END_MS).contains(&planned.at_ms)));
        }
    }
}
