//! Detects a lockout: the node requires tokens, but no caller is able to create a token.

use tokio::sync::watch;
use tollgate_replica::handle::Status;
use tollgate_runtime::clock;
use tracing::error;

/// The error message for a node that requires tokens although no caller can create one. It is logged, and
/// sent to rejected callers.
pub const NO_ADMINISTRATOR: &str = "this node requires tokens, but there is no way to create one: set \
    access.administrator_token_file (--administrator-token-file), and restart the node";

/// Whether an unexpired token has permission to create tokens.
fn has_administrator(status: &Status) -> bool {
    let mut unexpired_tokens =
        status.tokens.iter().map(|(_, token)| token).filter(|token| !token.has_ended(clock::wall()));
    unexpired_tokens.any(|token| token.permissions.administration && token.covers_everything())
}

/// Waits until the node has applied the committed Raft log, then logs an error if no token can create tokens.
/// Call it only if the node requires tokens and has no administrator token configured.
pub async fn warn_if_locked_out(mut status: watch::Receiver<Status>) {
    let has_caught_up = |status: &Status| {
        status.leader.is_some()
            && status.members.by_id.contains_key(&status.id)
            && status.applied_index == status.commit_index
    };
    if status.wait_for(has_caught_up).await.is_ok_and(|status| !has_administrator(&status)) {
        error!("{NO_ADMINISTRATOR}");
    }
}
