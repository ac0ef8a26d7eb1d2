//! The digest with which replicas detect that they have diverged.
//!
//! It hashes the values in each result that soon reveal any difference in state: permit ids, slots, remaining
//! amounts and retry times. It costs a few multiplications per command, and is the same on every machine. It
//! detects faults and bugs, but not forged results.

use crate::model::{
    CommandError, CommandOutcome, CommandResult, Denial, DenialReason, Grant, Pause, Retries, Stamp,
    StoredResource,
};

/// Mixes `value` into the digest with the finalizer of SplitMix64 (Steele, Lea, Flood, 2014, "Fast splittable
/// pseudorandom number generators"). Each input bit flips about half of the output bits.
fn fold(digest: u64, value: u64) -> u64 {
    let mut z = digest.rotate_left(5).wrapping_add(value).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Mixes several values into the digest, in order.
fn fold_all(digest: u64, values: &[u64]) -> u64 {
    values.iter().copied().fold(digest, fold)
}

pub(super) fn fold_stamp(digest: u64, stamp: Stamp) -> u64 {
    fold_all(digest, &[stamp.cluster.0, stamp.wall.0.cast_unsigned()])
}

/// Mixes in a tag for the kind of result, and then its values. The tags must never change, because nodes of
/// different versions compare their digests.
pub(super) fn fold_answer(digest: u64, answer: &CommandResult) -> u64 {
    match answer {
        Ok(CommandOutcome::Granted(grant)) => fold_grant(fold(digest, 1), grant),
        Ok(CommandOutcome::Denied(denial)) => fold_denial(fold(digest, 2), denial),
        Ok(CommandOutcome::Renewed(lease)) => fold_all(digest, &[3, lease.0]),
        Ok(CommandOutcome::Released(held_for, retries)) => {
            fold_retries(fold_all(digest, &[4, held_for.0]), *retries)
        }
        Ok(CommandOutcome::Stored(stored)) => fold_stored(fold(digest, 5), stored),
        Ok(CommandOutcome::SlotsReset(stored, counts)) => {
            fold_all(fold_stored(fold(digest, 5), stored), &[counts.freed, counts.still_held])
        }
        Ok(CommandOutcome::Deleted) => fold(digest, 6),
        Ok(CommandOutcome::Kept) => fold(digest, 7),
        Ok(CommandOutcome::Shared(result)) => {
            fold_all(digest, &[8, result.bytes.as_slice().len() as u64, result.age.0])
        }
        Ok(CommandOutcome::Invalidated(count)) => fold_all(digest, &[9, *count]),
        Ok(CommandOutcome::WriteReported(count, versions)) => {
            fold_all(digest, &[15, *count, versions.before, versions.after])
        }
        Ok(CommandOutcome::Reported(shut_for, retries)) => {
            fold_retries(fold_all(digest, &[10, shut_for.0]), *retries)
        }
        Ok(CommandOutcome::TokenCreated(id)) => fold_all(digest, &[11, id.0]),
        Ok(CommandOutcome::TokenRevoked) => fold(digest, 12),
        Ok(CommandOutcome::Restoring(None)) => fold(digest, 13),
        Ok(CommandOutcome::Restoring(Some(restored))) => {
            let use_unknown_until = restored.use_unknown_until.0.cast_unsigned();
            fold_all(digest, &[13, restored.resources, restored.tokens, use_unknown_until])
        }
        Ok(CommandOutcome::RefreshClaimed(None)) => fold_all(digest, &[14, 0]),
        Ok(CommandOutcome::RefreshClaimed(Some(conflict))) => {
            // 0 stands for no conflict, so the two kinds of conflict are 1 and 2.
            fold_all(digest, &[14, 1 + u64::from(conflict.is_spent)])
        }
        // The tags 1 to 15 are taken, so these outcomes share a tag with another. `u64::MAX` tells them
        // apart.
        Ok(CommandOutcome::Restricted) => fold_all(digest, &[5, u64::MAX]),
        Ok(CommandOutcome::TenantChangeRecorded) => fold_all(digest, &[14, u64::MAX]),
        Ok(CommandOutcome::WallSteppedBack) => fold_all(digest, &[4, u64::MAX]),
        Ok(CommandOutcome::Marked) => fold_all(digest, &[3, u64::MAX]),
        Ok(CommandOutcome::TokensRequired(are_required)) => {
            fold_all(digest, &[11, u64::MAX, u64::from(*are_required)])
        }
        // Start the tags of errors at 16, above the tags of all successful outcomes.
        Err(rejection) => fold(digest, 16 + error_tag(rejection)),
    }
}

/// Mixes in whether the retry budget has denied a retry. An allowed retry leaves the digest unchanged, to
/// match older nodes, which have no retry budget.
fn fold_retries(digest: u64, retries: Retries) -> u64 {
    if retries == Retries::Denied { fold(digest, 1) } else { digest }
}

fn fold_grant(mut digest: u64, grant: &Grant) -> u64 {
    let lease = grant.lease.map_or(0, |lease| lease.0);
    digest = fold_all(digest, &[grant.permit.0, lease ^ u64::from(grant.replayed)]);
    digest = fold_alternative(digest, grant.alternative);
    for slot in &grant.slots {
        digest = fold(digest, u64::from(slot.index));
    }
    for usage in &grant.usage {
        digest = fold(digest, usage.available.cast_unsigned());
    }
    digest
}

fn fold_denial(digest: u64, denial: &Denial) -> u64 {
    let digest = fold(digest, denial.retry_after.map_or(u64::MAX, |retry_after| retry_after.0));
    let digest = fold_alternative(digest, denial.alternative);
    // The numbers are tags for the reasons, and must never change.
    let mut digest = match &denial.reason {
        DenialReason::LimitExhausted => digest,
        DenialReason::Paused { pause, .. } => fold_pause(fold(digest, 1), pause),
        DenialReason::KeyUnavailable => fold(digest, 2),
        DenialReason::BudgetExhausted { .. } => fold(digest, 3),
        DenialReason::OthersWait => fold(digest, 4),
        DenialReason::CallUnderWay => fold(digest, 9),
        DenialReason::CircuitOpen { circuit, .. } => fold_all(digest, &[5, circuit.left.0]),
        DenialReason::Paced { pace, .. } => fold_all(digest, &[6, pace.next_in.0]),
    };
    for limit in &denial.exhausted {
        digest = fold_all(digest, &[limit.available.cast_unsigned(), limit.retry_after.0]);
    }
    digest
}

/// Mixes the index of the chosen alternative resource into the digest. Index 0, the request's own resource,
/// is skipped, so that the digest matches that of older nodes, which do not support alternatives.
fn fold_alternative(digest: u64, alternative: u32) -> u64 {
    if alternative == 0 { digest } else { fold(digest, u64::from(alternative)) }
}

fn fold_stored(digest: u64, stored: &StoredResource) -> u64 {
    let mut digest = fold(digest, stored.generation);
    if let Some(pause) = &stored.pause {
        digest = fold_pause(digest, pause);
    }
    // Of the amounts that the vendor reported, hash only those that lowered a limit. Older nodes store no
    // other reported amounts, and must compute the same digest.
    for limit in &stored.vendor.tightened {
        if limit.amount < limit.defined {
            digest = fold(digest, limit.amount);
        }
    }
    for status in &stored.keys {
        digest = fold(digest, status.state as u64);
        if let Some(pause) = &status.pause {
            digest = fold_pause(digest, pause);
        }
    }
    digest
}

fn fold_pause(digest: u64, pause: &Pause) -> u64 {
    fold(digest, pause.left.map_or(u64::MAX, |left| left.0))
}

/// The tag of an error. The numbers are arbitrary, but must never change.
fn error_tag(rejection: &CommandError) -> u64 {
    match rejection {
        CommandError::ResourceNotFound => 0,
        CommandError::ResourceExists => 1,
        CommandError::StaleGeneration { .. } => 2,
        CommandError::TooManyResources { .. } => 3,
        CommandError::TooManyScopeValues { .. } => 4,
        CommandError::Invalid(_) => 5,
        CommandError::RequestIdReused => 6,
        CommandError::PermitNotFound => 7,
        CommandError::PermitEnded => 8,
        CommandError::PermitWithoutLease => 9,
        CommandError::KeyDisabled => 10,
        CommandError::AlternativeNotFound { .. } => 11,
        CommandError::TooManyCoalescedCalls { .. } => 14,
        CommandError::TooManyLeases { .. } => 15,
        CommandError::TooManyCounters { .. } => 16,
        CommandError::Restore(_) => 30,
        CommandError::TooManyInstances { .. } => 31,
        CommandError::InstanceInUse(_) => 32,
        CommandError::PausedForLonger(_) => 33,
        CommandError::TokenExists => 17,
        CommandError::TokenNotFound => 18,
        CommandError::TooManyTokens { .. } => 19,
        CommandError::TokenQuotaExceeded { .. } => 20,
    }
}
