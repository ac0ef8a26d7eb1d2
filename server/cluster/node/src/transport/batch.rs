//! Batching: all items that are queued when the stream is ready to send go into one message.

use futures_util::{Stream, stream};
use tokio::sync::mpsc;
use tollgate_replica::wake;

/// A batch is sent once it has this many bytes, even if more items are queued. The size amortizes overhead
/// without delaying a heartbeat that is queued behind the batch.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum number of items in one message to another node. It must be much smaller than the leader's queue of
/// incoming calls, because the leader rejects all calls of a message unless they all fit into that queue.
const BATCH_ITEMS: usize = 4_096;

/// A stream of the queued items, in batches. `add` puts one item into the batch and returns how many bytes it
/// takes. The stream ends when all senders of the queue are dropped.
pub fn batches<T, B: Default>(
    queue: mpsc::Receiver<T>,
    add: fn(&mut B, T) -> usize,
) -> impl Stream<Item = B> {
    stream::unfold(queue, move |mut queue| async move {
        // `wake::batched` lets the sender's thread finish its other ready tasks first, so that their items
        // join this batch.
        let first = wake::batched(queue.recv()).await?;
        let mut batch = B::default();
        let mut bytes = add(&mut batch, first);
        for _ in 1..BATCH_ITEMS {
            if bytes >= BATCH_BYTES {
                break;
            }
            let Ok(item) = queue.try_recv() else { break };
            bytes += add(&mut batch, item);
        }
        Some((batch, queue))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn queued_items_are_batched_up_to_the_size_limit() {
        let (sender, queue) = mpsc::channel(16);
        let mut stream = std::pin::pin!(batches(queue, |batch: &mut Vec<usize>, bytes: usize| {
            batch.push(bytes);
            bytes
        }));
        for bytes in [1, 2, BATCH_BYTES, 4] {
            sender.send(bytes).await.unwrap();
        }
        assert_eq!(stream.next().await, Some(vec![1, 2, BATCH_BYTES]));
        assert_eq!(stream.next().await, Some(vec![4]));
        sender.send(5).await.unwrap();
        drop(sender);
        assert_eq!(stream.next().await, Some(vec![5]));
        assert_eq!(stream.next().await, None);
    }
}
