//! The cluster's members.

use tollgate_proto::v1::{self, cluster_service_client::ClusterServiceClient};

use crate::{
    client::Client,
    error::Error,
    transport::{
        retry_budget::{Repeat, RetryBudget},
        rpc_result::RpcResponse,
    },
};

/// The `leader_id` of a node that knows no leader.
const NO_LEADER: u64 = 0;

/// Shows and changes the cluster.
#[derive(Clone, Debug)]
pub struct Cluster<'a> {
    pub(super) client: &'a Client,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(client: &'a Client) -> Cluster<'a> {
        Cluster { client }
    }

    /// Returns the leader's view of the cluster. If none of the configured nodes knows a leader, returns the
    /// view of a node that responds.
    ///
    /// # Errors
    /// Only the errors that any request can have, such as [`Error::Unavailable`].
    pub async fn get(&self) -> Result<v1::GetClusterResponse, Error> {
        let fetch_view =
            async || call!(self.client, ReadOnly, ClusterServiceClient.get_cluster(v1::GetClusterRequest {}));
        let mut view = fetch_view().await?;

        // Ask the other nodes while the view has no leader, because the node that responded may be cut off
        // from them.
        for _ in 1..self.client.nodes().count() {
            if view.leader_id != NO_LEADER {
                break;
            }
            self.client.nodes().switch_node();
            if let Ok(other) = fetch_view().await {
                view = other;
            }
        }
        Ok(view)
    }

    /// Adds a node to the cluster. The node first copies the Raft log, and becomes a voter once it has caught
    /// up.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the node's id or an address is in use or was removed before, or if another
    /// change is in progress.
    pub async fn add(&self, member: v1::AddMemberRequest) -> Result<v1::Member, Error> {
        let answer = call!(self.client, OnlyIfNotExecuted, ClusterServiceClient.add_member(member))?;
        answer.member.ok_or_else(|| Error::missing_in_response("member"))
    }

    /// Removes a node, dead or alive.
    ///
    /// # Errors
    /// [`Error::NotFound`]; [`Error::Conflict`] if the node is the last voter, or if another change is in
    /// progress.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        let request = v1::RemoveMemberRequest { id };
        call!(self.client, OnlyIfNotExecuted, ClusterServiceClient.remove_member(request)).map(drop)
    }

    /// Transfers leadership to the voting node with the id `to`, or to the fittest voter if `to`
    /// is 0. Returns the new leader's id.
    ///
    /// # Errors
    /// [`Error::NotFound`]; [`Error::Conflict`] if the node is not a voter, or is unfit to lead;
    /// [`Error::Unavailable`] or [`Error::OutcomeUnknown`] if the node did not take over.
    pub async fn transfer(&self, to: u64) -> Result<u64, Error> {
        let request = v1::TransferLeadershipRequest { to };
        let answer =
            call!(self.client, OnlyIfNotExecuted, ClusterServiceClient.transfer_leadership(request))?;
        Ok(answer.leader_id)
    }

    /// Lets the cluster serve callers without a token again.
    ///
    /// # Errors
    /// [`Error::Conflict`] while the settings of a node require tokens.
    pub async fn open(&self) -> Result<(), Error> {
        let request = v1::OpenClusterRequest {};
        call!(self.client, OnlyIfNotExecuted, ClusterServiceClient.open_cluster(request)).map(drop)
    }
}
