//! The `Discover` call: it carries the questions and answers of [`tollgate_replica::discovery`].

use std::time::Duration;

use tokio::time::timeout;
use tollgate_proto::peer::v1::{DiscoverRequest, DiscoverResponse, peer_service_client::PeerServiceClient};
use tollgate_replica::{
    call::{Call, MemberChange, MemberRefusal, Reply},
    discovery::{Answer, Question},
    entry::encode,
    members::Member,
    storage::data_dir::NO_ID,
};
use tonic::{Code, Response, Status};
use tracing::info;

use super::{
    dial::{Dialer, Lost},
    shared::Shared,
};
use crate::address;

/// How long a node may take to answer. It covers both of the leader's steps below.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the leader tries to reach a newcomer, and then again to add it.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

impl Dialer {
    /// Asks the node at an address. The error is a reason for people.
    pub async fn ask(&self, address: &str, question: &Question) -> Result<Answer, String> {
        // Only a certificate that stands for every id is valid for this one.
        let channel = self.open(NO_ID, address).await.map_err(|lost| lost.to_string())?;
        let request = DiscoverRequest { cluster: self.cluster.clone(), question: encode(question).into() };
        match timeout(ANSWER_TIMEOUT, PeerServiceClient::new(channel).discover(request)).await {
            Ok(Ok(response)) => minicbor::decode(&response.get_ref().answer)
                .map_err(|error| format!("its answer cannot be decoded: {error}")),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("it runs a version before 0.3.0, or this is not its port for nodes".to_owned())
            }
            Ok(Err(status)) => Err(Lost::Refused(status).to_string()),
            Err(_) => Err(Lost::TimedOut.to_string()),
        }
    }
}

/// Reads the question of a node of this cluster.
pub(super) fn question(request: &DiscoverRequest, cluster: &str) -> Result<Question, Status> {
    if request.cluster != cluster {
        return Err(Status::failed_precondition(format!(
            "it is of cluster {cluster:?}: correct cluster.name"
        )));
    }
    minicbor::decode(&request.question)
        .map_err(|error| Status::invalid_argument(format!("the question cannot be decoded: {error}")))
}

pub(super) fn response(answer: &Answer) -> Response<DiscoverResponse> {
    Response::new(DiscoverResponse { answer: encode(answer).into() })
}

/// The answer of a node that has an id.
pub(super) async fn answer(shared: &Shared, question: Question) -> Answer {
    let refusal = match question {
        Question::Join(newcomer) => admit(shared, newcomer).await.err(),
        Question::Probe | Question::Confirm => None,
    };
    Answer::of(&shared.replica.status().borrow(), refusal)
}

/// Reaches the newcomer at the address that it advertises, and then has the replica add it.
async fn admit(shared: &Shared, newcomer: Member) -> Result<(), String> {
    if shared.replica.status().borrow().leader != Some(shared.identity.node) {
        return Err("it does not lead any more".to_owned());
    }
    for address in [&newcomer.peer_address, &newcomer.client_address, &newcomer.http_address] {
        address::check(address).map_err(|problem| format!("an address of this node {problem}"))?;
    }
    let address = newcomer.peer_address.clone();
    let reached = match timeout(STEP_TIMEOUT, shared.dialer.ask(&address, &Question::Probe)).await {
        Ok(Ok(answer)) if answer.is_from(&newcomer) => Ok(()),
        Ok(Ok(_)) => Err("another node answers there".to_owned()),
        Ok(Err(reason)) => Err(reason),
        Err(_) => Err(Lost::TimedOut.to_string()),
    };
    reached
        .map_err(|reason| format!("it does not find this node at {address} (node.advertise): {reason}"))?;
    match timeout(STEP_TIMEOUT, shared.replica.call(Call::Admit(newcomer))).await {
        Ok(Ok(Reply::Changed(Ok(MemberChange::Added(added))))) => {
            info!(member = added.member.id, peer_address = address, "a new node is added as a learner");
            Ok(())
        }
        Ok(Ok(Reply::Changed(Err(MemberRefusal::Exists(id))))) => {
            Err(format!("member {id} is still alive at this node's address, or has its client address"))
        }
        Ok(Ok(Reply::Changed(Err(refusal)))) => Err(refusal.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Ok(Ok(_)) | Err(_) => Err("no quorum has confirmed the change yet".to_owned()),
    }
}
