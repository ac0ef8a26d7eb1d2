//! The test harness for the gRPC services. `TestNode` serves them over a real connection, but replaces the
//! replica (Raft and the limiter) with a function that the test supplies.

mod alternatives;
mod assertions;
mod availability;
mod circuits;
mod coalesce;
mod fake_replicas;
mod fast_path;
mod feedback;
mod health;
mod invalid_input;
mod life_cycles;
mod memory;
mod names;
mod plan;
mod random_messages;
mod responses;
mod routes;
mod stream;
mod waiting;

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::{metrics::counter::Counter, registry::Registry};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc, watch},
    task::JoinHandle,
};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tollgate_limiter::{
    Command, CommandError, CommandOutcome, Denial, DenialReason, Grant, Label, LimitName, Nanos, PermitId,
};
use tollgate_net::traces::Traces;
use tollgate_proto::v1::{self, acquire_permit_response::Decision};
use tollgate_replica::{
    call::{Call, OpenCall, Query, ReplicaError, Reply},
    handle::{Abandoned, ReplicaHandle, Status, replica_handle},
    members::{Member, Members, NodeId},
    replies::{Replies, ReplySender},
};
use tollgate_vendors::preset::Presets;
use tonic::transport::{Channel, Endpoint, Server};

pub(crate) use self::fake_replicas::{NOT_FOUND_COST, never_reply, reply_by_cost};
use self::{
    assertions::{assert_invalid, code_and_reason, describe_decision, error_summary},
    fake_replicas::{DENIED_COST, queue_waiters_forever, real_limiter, reply_not_found},
};
use super::services;
use crate::{
    access::{Access, AccessRules},
    memory_budget::MemoryBudget,
    metrics::Metrics,
    node::{Node, UnknownVendors},
    router::{Forward, Router},
    transport::connectivity::Connectivity,
    version::Versions,
};

/// The id of the node under test.
const NODE_ID: NodeId = 1;

/// The node rejects this cost before the request reaches the replica.
const INVALID_COST: u64 = 0;

/// The reply of a scripted replica. `None` means that the call never gets a reply.
pub(crate) type ScriptedReply = Option<Result<Reply, ReplicaError>>;

/// A call, and the handle through which a test can still reply to it.
type Unanswered = (Call, OpenCall<ReplySender>);

/// A running node, and the calls that reached its replica. Dropping it stops the node.
pub(crate) struct TestNode {
    channel: Channel,
    /// The state that the services share.
    pub(crate) state: Node,
    pub(crate) replica_calls: Arc<Mutex<Vec<Call>>>,
    /// Calls to which the replica does not reply.
    pub(crate) unanswered_calls: Arc<Mutex<Vec<Unanswered>>>,
    /// Lets a test change the replica's status, such as the leader.
    status: watch::Sender<Status>,
    /// Receives the requests and permits that the node asks the replica to clean up because their client has
    /// disconnected.
    abandoned: mpsc::UnboundedReceiver<Abandoned>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl TestNode {
    /// Starts a leader. The function `replica` supplies the reply to each call.
    pub(crate) async fn leader(replica: impl FnMut(&Call) -> ScriptedReply + Send + 'static) -> TestNode {
        let node = TestNode::leaderless(replica).await;
        node.status.send_modify(|status| status.leader = Some(NODE_ID));
        node
    }

    /// Starts a leader with a real limiter, and creates the resources that `toml` defines.
    async fn with_resources(toml: &str) -> TestNode {
        let node = TestNode::leader(real_limiter()).await;
        for resource in Presets::embedded().read_resources(toml).unwrap() {
            let request = v1::CreateResourceRequest { resource: Some(resource) };
            node.resources().create_resource(request).await.unwrap();
        }
        node
    }

    /// Starts a node that knows no leader.
    pub(crate) async fn leaderless(replica: impl FnMut(&Call) -> ScriptedReply + Send + 'static) -> TestNode {
        TestNode::with_presets(Presets::embedded().clone(), replica).await
    }

    /// As [`leaderless`](TestNode::leaderless), but with the given presets.
    async fn with_presets(
        presets: Presets,
        mut replica: impl FnMut(&Call) -> ScriptedReply + Send + 'static,
    ) -> TestNode {
        let (handle, mut inbox) = replica_handle();
        inbox.status.send_replace(Status { id: NODE_ID, members: Arc::new(members()), ..Status::default() });
        let state = build_node(&handle, presets);

        // Serve gRPC on a free port.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let services = services(state.clone());
        let server_task = tokio::spawn(async move {
            let incoming = TcpListenerStream::new(listener);
            Server::builder().serve_with_incoming(services, incoming).await.unwrap();
        });

        // Run the fake replica.
        let replica_calls = Arc::new(Mutex::new(Vec::new()));
        let unanswered_calls = Arc::new(Mutex::new(Vec::new()));
        let received = replica_calls.clone();
        let unanswered = unanswered_calls.clone();
        let replica_task = tokio::spawn(async move {
            while let Some((call, pending)) = inbox.calls.recv().await {
                received.lock().push(call.clone());
                match replica(&call) {
                    // The reply is dropped if the call was cancelled.
                    Some(reply) => drop(pending.caller.send(reply)),
                    None => unanswered.lock().push((call, pending)),
                }
            }
        });

        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        TestNode {
            channel,
            state,
            replica_calls,
            unanswered_calls,
            status: inbox.status,
            abandoned: inbox.abandoned,
            tasks: [server_task, replica_task],
        }
    }

    /// Waits until the replica has left at least `count` calls unanswered.
    async fn wait_for_unanswered_calls(&self, count: usize) {
        while self.unanswered_calls.lock().len() < count {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    async fn get_resource(&self, name: &str) -> v1::Resource {
        let request = v1::GetResourceRequest { name: name.into() };
        self.resources().get_resource(request).await.unwrap().into_inner()
    }

    async fn get_usage(&self, name: &str) -> v1::GetResourceUsageResponse {
        let request = v1::GetResourceUsageRequest { name: name.into(), ..Default::default() };
        self.resources().get_resource_usage(request).await.unwrap().into_inner()
    }

    fn permits(&self) -> v1::permit_service_client::PermitServiceClient<Channel> {
        v1::permit_service_client::PermitServiceClient::new(self.channel.clone())
    }

    fn resources(&self) -> v1::resource_service_client::ResourceServiceClient<Channel> {
        v1::resource_service_client::ResourceServiceClient::new(self.channel.clone())
    }

    fn plans(&self) -> v1::planning_service_client::PlanningServiceClient<Channel> {
        v1::planning_service_client::PlanningServiceClient::new(self.channel.clone())
    }

    fn cluster(&self) -> v1::cluster_service_client::ClusterServiceClient<Channel> {
        v1::cluster_service_client::ClusterServiceClient::new(self.channel.clone())
    }
}

/// Builds the state that the services share, for a node without peers or access tokens.
fn build_node(handle: &ReplicaHandle, presets: Presets) -> Node {
    let router = Router::new(NODE_ID, handle.clone(), Arc::new(NoPeers));
    let access = Access::new(
        AccessRules::default(),
        handle.status(),
        watch::channel(true).1,
        router.clone(),
        Counter::default(),
        Default::default(),
    );
    let stopping = CancellationToken::new();
    let metrics = Metrics::new(&mut Registry::default());
    Node {
        cluster: "test".into(),
        id: NODE_ID,
        router,
        status: handle.status(),
        memory: MemoryBudget::new(&metrics),
        metrics,
        versions: Versions::default(),
        connectivity: Connectivity::default(),
        presets: Arc::new(presets),
        allowed_hosts: Arc::default(),
        client_scheme: "http",
        redirect_clients: true,
        access: Arc::new(access),
        traces: Traces::default(),
        unknown_vendors: UnknownVendors::default(),
        definitions: Default::default(),
        name_suggestion_slot: Arc::new(Semaphore::new(1)),
        draining: stopping.child_token(),
        stopping,
    }
}

struct NoPeers;

impl Forward for NoPeers {
    fn forward(&self, _: NodeId, calls: Vec<Call>) -> Replies {
        Replies::refused(calls.len(), &ReplicaError::NotLeader { leader: None })
    }
}

fn members() -> Members {
    let this = Member {
        id: NODE_ID,
        peer_address: "127.0.0.1:7601".into(),
        client_address: "127.0.0.1:7600".into(),
        http_address: String::new(),
        incarnation: None,
        log_version: None,
    };
    Members { by_id: [(NODE_ID, this)].into(), ..Members::default() }
}

fn request_with_cost(cost: u64) -> v1::AcquirePermitRequest {
    v1::AcquirePermitRequest { resource: "vendor/account".into(), cost: Some(cost), ..Default::default() }
}
