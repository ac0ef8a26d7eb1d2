//! `PeerService` for a node that has no id yet. It answers other nodes that are looking for a cluster, and
//! takes no part in Raft.

use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use tokio_stream::Empty;
use tollgate_net::address;
use tollgate_proto::peer::v1::{
    DiscoverRequest, DiscoverResponse, ForwardBatch, ForwardReply, PeerAck, PeerBatch, SnapshotChunk,
    SnapshotReceipt, peer_service_server::PeerService,
};
use tollgate_replica::{
    discovery::{DiscoveryRequest, Newcomer},
    storage::data_dir::persist_incarnation,
};
use tonic::{Request, Response, Status, Streaming};

use super::{discover, handshake::read_introduction};

/// Implements `PeerService` until the node has an id.
pub struct NewcomerService {
    /// The cluster's name.
    pub cluster: String,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The state of this node's search for a cluster, shared with the task that repeatedly asks its peers.
    pub newcomer: Arc<Mutex<Newcomer>>,
}

impl NewcomerService {
    /// Refuses a Raft message stream or a forwarded call, because this node is not a member yet. The sender
    /// must be a member of an existing cluster, so its address is recorded for this node's search for a
    /// cluster.
    fn refuse<T>(&self, request: &Request<T>) -> Status {
        if let Ok(caller) = read_introduction(request.metadata())
            && caller.cluster == self.cluster
            && address::check(&caller.address).is_ok()
        {
            self.newcomer.lock().record_caller(&caller.address);
        }
        Status::unavailable("the node there has an empty disk, and no id yet")
    }
}

#[tonic::async_trait]
impl PeerService for NewcomerService {
    type ConverseStream = Empty<Result<PeerAck, Status>>;
    type ForwardStream = Empty<Result<ForwardReply, Status>>;

    async fn converse(
        &self,
        request: Request<Streaming<PeerBatch>>,
    ) -> Result<Response<Self::ConverseStream>, Status> {
        Err(self.refuse(&request))
    }

    async fn forward(
        &self,
        request: Request<Streaming<ForwardBatch>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        Err(self.refuse(&request))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotReceipt>, Status> {
        Err(self.refuse(&request))
    }

    async fn discover(
        &self,
        request: Request<DiscoverRequest>,
    ) -> Result<Response<DiscoverResponse>, Status> {
        let question = discover::decode_question(request.get_ref(), &self.cluster)?;
        let mut newcomer = self.newcomer.lock();
        // After a confirmation, the asking node may found a cluster that lists this node's incarnation (the
        // random id of its data directory). So make the incarnation survive restarts first.
        if question == DiscoveryRequest::Confirm {
            persist_incarnation(&self.data_dir).map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Ok(discover::encode_response(&newcomer.answer(&question)))
    }
}
