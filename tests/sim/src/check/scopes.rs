//! S13: a refusal of one operation holds that operation for as long as the vendor says, and no other.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandOutcome, DenialReason, Release};

use super::{Verdict, replay::steps};
use crate::{
    fleet::{Account, REFUSED_OPERATION},
    history::History,
};

/// See the module.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((resource, Account::ByOperation)) = &history.account else { return };
    let (mut keys, mut held_until) = (BTreeMap::new(), BTreeMap::new());
    for step in steps(history) {
        if let Some((target, grant)) = step.fresh_grant()
            && target.resource == resource
            && step.acquire().is_some_and(|acquire| acquire.operation.as_str() == REFUSED_OPERATION)
        {
            keys.insert(grant.permit, &grant.key);
            if held_until.get(&grant.key).is_some_and(|until| step.now.cluster < *until) {
                verdict.accuse("S13", "a refused operation is granted".to_owned(), vec![step.to_string()]);
            }
        }
        if let Command::Release(Release { answer: Some(answer), .. }) = step.command
            && let Some((key, wait)) = step.ended().and_then(|permit| keys.get(&permit)).zip(answer.wait)
        {
            verdict.saw("S13 refusals of an operation", 1);
            held_until.insert(*key, step.now.cluster + wait);
        }
    }
    for operation in history.operations() {
        if let Command::Acquire(acquire) = &operation.call.command
            && acquire.resource == *resource
            && acquire.operation.as_str() != REFUSED_OPERATION
            && let Some((_, Ok(CommandOutcome::Denied(denial)))) = operation.answer()
            && matches!(denial.reason, DenialReason::Paused { .. } | DenialReason::Paced { .. })
        {
            let what = "an operation is held that the vendor has not refused".to_owned();
            verdict.accuse("S13", what, vec![format!("{operation:?}")]);
        }
    }
}
