//! The handshake between two nodes: both state their identity in the metadata of every call, and neither processes a
//! message before it has checked the identity of the other.
//!
//! What is at stake: a node whose disk was wiped has forgotten its votes and the entries that it acknowledged. If it took
//! part under its old id, a quorum could lose acknowledged permits. So every data directory gets a random incarnation when
//! it is created, and the cluster records that of each member. A node that returns with another incarnation is refused for
//! ever.
//!
//! A caller that this node does not know is *not* refused. This node may be the one that is behind, because it was down
//! while the other was added, and may need just that caller to catch up (Ongaro, "Consensus: Bridging Theory and
//! Practice", 4.1: servers take requests from servers that are not in their configuration).

use std::collections::HashMap;

use tollgate_limiter::LogVersion;
use tollgate_replica::{
    members::{Incarnation, Members, NodeId},
    storage::data_dir::Identity,
};
use tonic::{
    Code, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};
use tonic_types::{ErrorDetails, StatusExt};

use crate::version::VERSION;

const CLUSTER: &str = "tollgate-cluster";
const NODE: &str = "tollgate-node";
const INCARNATION: &str = "tollgate-incarnation";
const ADDRESS: &str = "tollgate-address";
const NODE_VERSION: &str = "tollgate-version";
const RULES: &str = "tollgate-rules";
const PEER_NODE: &str = "tollgate-peer-node";
const PEER_INCARNATION: &str = "tollgate-peer-incarnation";

const DOMAIN: &str = "tollgate";

/// The identity of a node, as it states it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The cluster's name.
    pub cluster: String,
    /// The node's id.
    pub node: NodeId,
    /// That of its data directory.
    pub incarnation: Incarnation,
    /// host:port of its `PeerService`.
    pub address: String,
    /// Its software version.
    pub version: String,
    /// The highest rules for log entries that it knows.
    pub rules: LogVersion,
}

impl Introduction {
    /// The identity of this node, which others call at `address`.
    pub fn of(identity: &Identity, address: &str) -> Introduction {
        Introduction {
            cluster: identity.cluster.clone(),
            node: identity.node,
            incarnation: identity.incarnation,
            address: address.to_owned(),
            version: VERSION.to_owned(),
            rules: LogVersion::LATEST,
        }
    }

    /// Writes it into the metadata of a request or a response. A value that metadata cannot hold is left out, and the other
    /// node's error names the key that is missing.
    pub fn write(&self, metadata: &mut MetadataMap) {
        insert(metadata, CLUSTER, &self.cluster);
        insert(metadata, NODE, &self.node.to_string());
        insert(metadata, INCARNATION, &format!("{:016x}", self.incarnation));
        insert(metadata, ADDRESS, &self.address);
        insert(metadata, NODE_VERSION, &self.version);
        insert(metadata, RULES, &self.rules.to_string());
    }

    /// Reads it from the metadata of a request or a response. `INVALID_ARGUMENT` names what is missing or malformed.
    pub fn read(metadata: &MetadataMap) -> Result<Introduction, Status> {
        Ok(Introduction {
            cluster: text(metadata, CLUSTER)?.to_owned(),
            node: number(NODE, text(metadata, NODE)?, 10)?,
            incarnation: number(INCARNATION, text(metadata, INCARNATION)?, 16)?,
            address: text(metadata, ADDRESS)?.to_owned(),
            version: text(metadata, NODE_VERSION)?.to_owned(),
            rules: rules(metadata)?,
        })
    }
}

/// The node that a caller means to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee {
    /// The id.
    pub node: NodeId,
    /// The incarnation that the caller has recorded for that node, if any.
    pub incarnation: Option<Incarnation>,
}

impl Addressee {
    /// Writes it into the metadata of a request.
    pub fn write(&self, metadata: &mut MetadataMap) {
        insert(metadata, PEER_NODE, &self.node.to_string());
        if let Some(incarnation) = self.incarnation {
            insert(metadata, PEER_INCARNATION, &format!("{incarnation:016x}"));
        }
    }

    /// Reads it from the metadata of a request.
    pub fn read(metadata: &MetadataMap) -> Result<Addressee, Status> {
        let incarnation = match metadata.contains_key(PEER_INCARNATION) {
            true => Some(number(PEER_INCARNATION, text(metadata, PEER_INCARNATION)?, 16)?),
            false => None,
        };
        Ok(Addressee { node: number(PEER_NODE, text(metadata, PEER_NODE)?, 10)?, incarnation })
    }
}

/// Why the handshake between two nodes fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The nodes belong to two clusters.
    #[error("node {node} is of cluster {cluster:?}")]
    ForeignCluster {
        /// The node that responds.
        node: NodeId,
        /// Its cluster.
        cluster: String,
    },
    /// Another node has this address.
    #[error("this is node {node}, not node {meant}")]
    UnknownNode {
        /// The node that responds.
        node: NodeId,
        /// The node that the caller meant.
        meant: NodeId,
    },
    /// The node was removed.
    #[error("node {node} was removed from the cluster, and a removed id is never used again")]
    RemovedNode {
        /// Which.
        node: NodeId,
    },
    /// The node lost its disk.
    #[error(
        "node {node} came back with another data directory than the cluster knows it by: it lost what it acknowledged; remove this member and add it under a new id"
    )]
    WipedData {
        /// Which.
        node: NodeId,
    },
    /// The log follows rules that the node does not know.
    #[error("the cluster follows rules {in_force}, and node {node} knows those up to {known}: upgrade it")]
    OutdatedNode {
        /// Which.
        node: NodeId,
        /// Those that it knows.
        known: LogVersion,
        /// Those that the log follows.
        in_force: LogVersion,
    },
}

impl Mismatch {
    fn reason(&self) -> &'static str {
        match self {
            Mismatch::ForeignCluster { .. } => "FOREIGN_CLUSTER",
            Mismatch::UnknownNode { .. } => "UNKNOWN_NODE",
            Mismatch::RemovedNode { .. } => "REMOVED_NODE",
            Mismatch::WipedData { .. } => "WIPED_DATA",
            Mismatch::OutdatedNode { .. } => "OUTDATED_NODE",
        }
    }

    /// The node at fault; for a foreign cluster, the one that responds.
    fn node(&self) -> NodeId {
        match *self {
            Mismatch::ForeignCluster { node, .. }
            | Mismatch::UnknownNode { node, .. }
            | Mismatch::RemovedNode { node }
            | Mismatch::WipedData { node }
            | Mismatch::OutdatedNode { node, .. } => node,
        }
    }

    /// The gRPC status with which a call is refused.
    pub fn into_status(self) -> Status {
        let named = HashMap::from([("node".to_owned(), self.node().to_string())]);
        let details = ErrorDetails::with_error_info(self.reason(), DOMAIN, named);
        Status::with_error_details(Code::FailedPrecondition, self.to_string(), details)
    }
}

/// Why this node has to stop: the other nodes say that it does not belong to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Expelled {
    /// Its disk was wiped.
    #[error(
        "the cluster knows node {0} by another data directory. Is node.data_dir right, and its disk mounted? If so, this one is new or was restored, and has lost what the node acknowledged: remove member {0}, add this machine under a new id, and start it with join = true and an empty data_dir. A node without node.id needs only an empty data_dir, and cluster.peers that name a running member"
    )]
    Wiped(NodeId),
    /// It was removed, and its id cannot be used again.
    #[error(
        "node {0} was removed from the cluster, and a removed id is never used again: add it under a new id. A node without node.id joins by itself once you empty its data_dir"
    )]
    Removed(NodeId),
    /// Its version is too old for what the cluster does since its upgrade.
    #[error(
        "the cluster was upgraded, and this version of Tollgate does not know its rules any more: run node {0} with the version of the others; its data directory stays as it is"
    )]
    Outdated(NodeId),
    /// It calls nodes of another cluster.
    #[error(
        "most of this node's members say that they are of another cluster than {cluster:?}: correct the cluster name, or the members' addresses"
    )]
    Foreign {
        /// This node's cluster.
        cluster: String,
    },
}

/// What a refused call means to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// This node has to stop.
    Expelled(Expelled),
    /// The called node is of another cluster; one of the two is wrong.
    Foreign,
    /// Anything else: try again later.
    Other,
}

/// Reads a refusal of a call by `this`.
pub fn meaning(this: NodeId, refusal: &Status) -> Meaning {
    let Some(info) = refusal.get_details_error_info().filter(|info| info.domain == DOMAIN) else {
        return Meaning::Other;
    };
    let at_fault = info.metadata.get("node").and_then(|node| node.parse().ok()) == Some(this);
    match info.reason.as_str() {
        "WIPED_DATA" if at_fault => Meaning::Expelled(Expelled::Wiped(this)),
        "REMOVED_NODE" if at_fault => Meaning::Expelled(Expelled::Removed(this)),
        "OUTDATED_NODE" if at_fault => Meaning::Expelled(Expelled::Outdated(this)),
        "FOREIGN_CLUSTER" => Meaning::Foreign,
        _ => Meaning::Other,
    }
}

/// Checks the identity of a caller, on the node that is called.
pub fn admit(
    this: &Identity,
    members: &Members,
    caller: &Introduction,
    addressee: Addressee,
) -> Result<(), Mismatch> {
    if caller.cluster != this.cluster {
        return Err(Mismatch::ForeignCluster { node: this.node, cluster: this.cluster.clone() });
    }
    if addressee.node != this.node || caller.node == this.node {
        return Err(Mismatch::UnknownNode { node: this.node, meant: addressee.node });
    }
    if addressee.incarnation.is_some_and(|known| known != this.incarnation) {
        return Err(Mismatch::WipedData { node: this.node });
    }
    check_member(members, caller)
}

/// Checks the identity of the node that responded, on the caller.
pub fn accept(
    this: &Identity,
    members: &Members,
    called: NodeId,
    response: &Introduction,
) -> Result<(), Mismatch> {
    if response.cluster != this.cluster {
        return Err(Mismatch::ForeignCluster { node: response.node, cluster: response.cluster.clone() });
    }
    if response.node != called {
        return Err(Mismatch::UnknownNode { node: response.node, meant: called });
    }
    check_member(members, response)
}

/// Refuses a node of a version that does not know the rules that the log follows: it could not apply what it received.
pub fn check_rules(in_force: LogVersion, node: &Introduction) -> Result<(), Mismatch> {
    match node.rules >= in_force {
        true => Ok(()),
        false => Err(Mismatch::OutdatedNode { node: node.node, known: node.rules, in_force }),
    }
}

/// Refuses a node that was removed, or whose incarnation differs from the recorded one.
fn check_member(members: &Members, node: &Introduction) -> Result<(), Mismatch> {
    if members.removed.contains(&node.node) {
        return Err(Mismatch::RemovedNode { node: node.node });
    }
    let known = members.by_id.get(&node.node).and_then(|member| member.incarnation);
    if known.is_some_and(|known| known != node.incarnation) {
        return Err(Mismatch::WipedData { node: node.node });
    }
    Ok(())
}

fn insert(metadata: &mut MetadataMap, key: &'static str, value: &str) {
    if let Ok(value) = MetadataValue::<Ascii>::try_from(value) {
        metadata.insert(key, value);
    }
}

fn text<'a>(metadata: &'a MetadataMap, key: &'static str) -> Result<&'a str, Status> {
    metadata
        .get(key)
        .and_then(|value| value.to_str().ok())
        .ok_or_else(|| Status::invalid_argument(format!("metadata {key} is missing: this port is for nodes")))
}

/// A node of version 0.1.0 does not state its rules.
fn rules(metadata: &MetadataMap) -> Result<LogVersion, Status> {
    if !metadata.contains_key(RULES) {
        return Ok(LogVersion::FIRST);
    }
    let stated = number(RULES, text(metadata, RULES)?, 10)?;
    Ok(LogVersion(u32::try_from(stated).unwrap_or(u32::MAX)))
}

fn number(key: &'static str, text: &str, radix: u32) -> Result<u64, Status> {
    u64::from_str_radix(text, radix)
        .map_err(|_| Status::invalid_argument(format!("metadata {key} is not a number: {text:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tollgate_replica::members::Member;

    fn identity(node: NodeId, incarnation: Incarnation) -> Identity {
        Identity { cluster: "test".to_owned(), node, incarnation }
    }

    fn members(known: &[(NodeId, Option<Incarnation>)]) -> Members {
        let member = |&(id, incarnation): &(NodeId, Option<Incarnation>)| {
            let address = format!("127.0.0.1:{id}");
            let client_address = address.clone();
            (
                id,
                Member {
                    id,
                    peer_address: address,
                    client_address,
                    http_address: String::new(),
                    incarnation,
                    rules: None,
                },
            )
        };
        Members { by_id: known.iter().map(member).collect(), removed: [9].into() }
    }

    fn caller(node: NodeId, incarnation: Incarnation) -> Introduction {
        Introduction::of(&identity(node, incarnation), "127.0.0.1:7601")
    }

    fn admitted(caller: &Introduction, knows_us_by: Option<Incarnation>) -> Result<(), Mismatch> {
        let addressee = Addressee { node: 1, incarnation: knows_us_by };
        admit(&identity(1, 11), &members(&[(1, Some(11)), (2, Some(22)), (3, None)]), caller, addressee)
    }

    #[test]
    fn an_introduction_survives_the_metadata() {
        let mut metadata = MetadataMap::new();
        let addressee = Addressee { node: 2, incarnation: Some(u64::MAX) };
        caller(1, 0).write(&mut metadata);
        addressee.write(&mut metadata);
        assert_eq!(Introduction::read(&metadata).unwrap(), caller(1, 0));
        assert_eq!(Addressee::read(&metadata).unwrap(), addressee);
    }

    #[test]
    fn what_is_missing_or_malformed_is_named() {
        let error = Introduction::read(&MetadataMap::new()).unwrap_err();
        assert!(error.message().contains(CLUSTER), "{error}");
        let mut metadata = MetadataMap::new();
        caller(1, 0).write(&mut metadata);
        insert(&mut metadata, NODE, "one");
        let error = Introduction::read(&metadata).unwrap_err();
        assert!(error.message().contains(NODE), "{error}");
    }

    #[test]
    fn members_and_strangers_of_the_same_cluster_are_admitted() {
        assert_eq!(admitted(&caller(2, 22), Some(11)), Ok(()));
        assert_eq!(admitted(&caller(3, 33), None), Ok(()));
        assert_eq!(admitted(&caller(4, 44), None), Ok(()));
    }

    #[test]
    fn whoever_lost_its_disk_is_told() {
        let refused = admitted(&caller(2, 23), None).unwrap_err();
        assert_eq!(meaning(2, &refused.clone().into_status()), Meaning::Expelled(Expelled::Wiped(2)));
        assert_eq!(meaning(3, &refused.into_status()), Meaning::Other);
        // Here the called node is the one at fault, and the caller goes on.
        let refused = admitted(&caller(2, 22), Some(12)).unwrap_err();
        assert_eq!(refused, Mismatch::WipedData { node: 1 });
        assert_eq!(meaning(2, &refused.into_status()), Meaning::Other);
    }

    #[test]
    fn foreign_removed_and_misdirected_callers_are_refused() {
        let foreign = Introduction { cluster: "other".to_owned(), ..caller(2, 22) };
        let refused = admitted(&foreign, None).unwrap_err();
        assert_eq!(meaning(2, &refused.into_status()), Meaning::Foreign);
        let refused = admitted(&caller(9, 1), None).unwrap_err();
        assert_eq!(meaning(9, &refused.into_status()), Meaning::Expelled(Expelled::Removed(9)));
        assert_eq!(admitted(&caller(1, 11), None), Err(Mismatch::UnknownNode { node: 1, meant: 1 }));
        let meant = Addressee { node: 7, incarnation: None };
        let refused = admit(&identity(1, 11), &Members::default(), &caller(2, 22), meant);
        assert_eq!(refused, Err(Mismatch::UnknownNode { node: 1, meant: 7 }));
    }

    #[test]
    fn an_answer_by_somebody_else_is_not_accepted() {
        let known = members(&[(2, Some(22))]);
        let this = identity(1, 11);
        assert_eq!(accept(&this, &known, 2, &caller(2, 22)), Ok(()));
        assert_eq!(
            accept(&this, &known, 2, &caller(3, 22)),
            Err(Mismatch::UnknownNode { node: 3, meant: 2 })
        );
        assert_eq!(accept(&this, &known, 2, &caller(2, 23)), Err(Mismatch::WipedData { node: 2 }));
    }
}
