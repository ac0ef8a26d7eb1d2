//! Delivers many replies with one wake-up for each thread that waits for any of them.

use tokio::runtime::Handle;

use super::{ReplyResult, ReplySender};

/// Replies on their way to their callers, grouped by the runtime on which the callers wait.
#[derive(Default)]
pub struct Delivery {
    /// The replies, grouped by Tokio runtime. A linear search is fast enough, because a node has few
    /// runtimes.
    by_runtime: Vec<(Handle, Vec<(ReplySender, ReplyResult)>)>,
}

impl Delivery {
    /// Adds a reply. If its caller waits outside any runtime, delivers it at once.
    pub fn push(&mut self, caller: ReplySender, result: ReplyResult) {
        let Some(runtime) = caller.channel.as_ref().and_then(|channel| channel.runtime.as_ref()) else {
            return deliver(caller, result);
        };
        match self.by_runtime.iter_mut().find(|(known, _)| known.id() == runtime.id()) {
            Some((_, replies)) => replies.push((caller, result)),
            None => self.by_runtime.push((runtime.clone(), vec![(caller, result)])),
        }
    }

    /// Spawns one task per runtime to deliver its replies. That task gives back the permits of callers that
    /// have stopped waiting.
    pub fn send(&mut self) {
        for (runtime, replies) in &mut self.by_runtime {
            if !replies.is_empty() {
                let replies = std::mem::replace(replies, Vec::with_capacity(replies.len()));
                runtime.spawn(async {
                    for (caller, result) in replies {
                        deliver(caller, result);
                    }
                });
            }
        }
    }
}

/// Sends one reply. If the caller has stopped waiting, gives back the permit in it.
fn deliver(mut caller: ReplySender, result: ReplyResult) {
    if let Some(channel) = caller.channel.take()
        && let Some(undelivered) = channel.complete(caller.index, result)
    {
        channel.give_back(&undelivered);
    }
}
