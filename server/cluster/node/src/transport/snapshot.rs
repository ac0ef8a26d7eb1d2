//! Sends a Raft snapshot to a follower: in chunks, so that neither node holds it in one message, and with a
//! checksum over all of it, so that the follower detects damage.

use std::{
    fs::File,
    io::{self, Read},
};

use bytes::{Bytes, BytesMut};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::{sync::mpsc, task};
use tokio_stream::wrappers::ReceiverStream;
use tollgate_proto::peer::v1::SnapshotChunk;
use tollgate_replica::members::NodeId;
use tonic::{Status, Streaming};

use super::converse::{RAFT_GROUP_ID, decode};

/// Bytes of data in one chunk.
pub const CHUNK_BYTES: usize = 1 << 20;

/// Maximum size of a received snapshot, which is held in memory. The largest possible state is smaller, as
/// docs/operating/sizing.md works out.
const SNAPSHOT_BYTES_MAX: usize = 2 << 30;

/// Number of chunks to read ahead from disk while sending.
const CHUNKS_AHEAD: usize = 2;

/// Streams the snapshot file in chunks, which are read on a blocking thread. After a read error, the stream
/// ends without its checksum, so the receiver rejects the snapshot.
pub fn chunks(message: &Message, file: File) -> io::Result<ReceiverStream<SnapshotChunk>> {
    let message = Bytes::from(message.write_to_bytes().map_err(io::Error::other)?);
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    task::spawn_blocking(move || {
        if let Err(error) = send_chunks(message, file, &sender) {
            tracing::warn!(%error, "cannot read the snapshot that is being sent");
        }
    });
    Ok(ReceiverStream::new(chunks))
}

/// Sends the Raft message as the first chunk, then the file's data, and the checksum as the last chunk.
fn send_chunks(message: Bytes, mut file: File, chunks: &mpsc::Sender<SnapshotChunk>) -> io::Result<()> {
    let mut crc = crc32fast::Hasher::new();
    let first = SnapshotChunk { message, group_id: RAFT_GROUP_ID, ..SnapshotChunk::default() };
    let mut is_receiver_open = chunks.blocking_send(first).is_ok();
    while is_receiver_open {
        let mut buffer = Vec::with_capacity(CHUNK_BYTES);
        (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut buffer)?;
        if buffer.is_empty() {
            let last = SnapshotChunk { crc: Some(crc.finalize()), ..SnapshotChunk::default() };
            // Ignore a send error: it means that the RPC that transfers the snapshot has failed, and that
            // RPC's status says why.
            let _ = chunks.blocking_send(last);
            break;
        }
        crc.update(&buffer);
        is_receiver_open =
            chunks.blocking_send(SnapshotChunk { data: buffer.into(), ..SnapshotChunk::default() }).is_ok();
    }
    Ok(())
}

/// Reassembles the chunks: returns the `MsgSnapshot` with its data, or why it is refused.
pub async fn assemble(
    mut chunks: Streaming<SnapshotChunk>,
    from: NodeId,
    own_id: NodeId,
) -> Result<Message, Status> {
    let mut assembly = match chunks.message().await? {
        Some(first) => Assembly::begin(first, from, own_id)?,
        None => return Err(Status::invalid_argument("the snapshot stream is empty")),
    };
    loop {
        if let Some(crc) = assembly.crc {
            return assembly.end(crc);
        }
        match chunks.message().await? {
            Some(chunk) => assembly.add(&chunk)?,
            None => return Err(Status::data_loss("the snapshot ends without its checksum")),
        }
    }
}

/// A snapshot that is being received. `crc` is set when the last chunk arrives.
struct Assembly {
    message: Message,
    data: BytesMut,
    crc: Option<u32>,
}

impl Assembly {
    fn begin(first: SnapshotChunk, from: NodeId, own_id: NodeId) -> Result<Assembly, Status> {
        if first.group_id != RAFT_GROUP_ID {
            return Err(Status::invalid_argument(format!("Raft group {} is unknown", first.group_id)));
        }
        let message = decode(&first.message, from, own_id)
            .map_err(|malformed| Status::invalid_argument(format!("the snapshot's message: {malformed}")))?;
        if message.msg_type != MessageType::MsgSnapshot {
            return Err(Status::invalid_argument("the snapshot's Raft message is not a MsgSnapshot"));
        }
        let mut assembly = Assembly { message, data: BytesMut::new(), crc: None };
        assembly.add(&first)?;
        Ok(assembly)
    }

    fn add(&mut self, chunk: &SnapshotChunk) -> Result<(), Status> {
        if self.data.len() + chunk.data.len() > SNAPSHOT_BYTES_MAX {
            let text = format!("the snapshot is larger than {SNAPSHOT_BYTES_MAX} bytes");
            return Err(Status::resource_exhausted(text));
        }
        self.data.extend_from_slice(&chunk.data);
        self.crc = chunk.crc;
        Ok(())
    }

    fn end(mut self, expected: u32) -> Result<Message, Status> {
        let crc = crc32fast::hash(&self.data);
        if crc != expected {
            let text = format!("the snapshot's checksum is {crc:08x}, not {expected:08x}: it was damaged");
            return Err(Status::data_loss(text));
        }
        self.message.mut_snapshot().data = self.data.freeze();
        Ok(self.message)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, Write};

    use futures_util::StreamExt;

    use super::*;

    const SENDER: NodeId = 1;
    const RECEIVER: NodeId = 2;

    fn message() -> Message {
        Message {
            msg_type: MessageType::MsgSnapshot,
            from: SENDER,
            to: RECEIVER,
            term: 3,
            ..Message::default()
        }
    }

    async fn chunked(data: &[u8]) -> Vec<SnapshotChunk> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(data).unwrap();
        file.rewind().unwrap();
        chunks(&message(), file).unwrap().collect().await
    }

    fn assembled(mut chunks: Vec<SnapshotChunk>) -> Result<Message, Status> {
        let mut assembly = Assembly::begin(chunks.remove(0), SENDER, RECEIVER)?;
        for chunk in &chunks {
            assembly.add(chunk)?;
        }
        let crc = assembly.crc.expect("the last chunk has the checksum");
        assembly.end(crc)
    }

    #[tokio::test]
    async fn a_chunked_snapshot_is_reassembled_unchanged() {
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let data: Vec<u8> = (0..length).map(|i| (i * 31 % 251) as u8).collect();
            let chunks = chunked(&data).await;
            assert!(chunks.iter().all(|chunk| chunk.data.len() <= CHUNK_BYTES));
            assert_eq!(assembled(chunks).unwrap().get_snapshot().data, data);
        }
    }

    #[tokio::test]
    async fn a_damaged_snapshot_is_refused() {
        let mut chunks = chunked(b"resources and permits").await;
        // Chunk 0 has only the Raft message, and chunk 1 has the data.
        chunks[1].data = Bytes::from_static(b"resources and pfrmits");
        assert_eq!(assembled(chunks).unwrap_err().code(), tonic::Code::DataLoss);
    }

    #[tokio::test]
    async fn a_snapshot_for_another_node_is_refused() {
        let chunks = chunked(b"x").await;
        let refused = Assembly::begin(chunks[0].clone(), SENDER, RECEIVER + 1).map(|_| ()).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
}
