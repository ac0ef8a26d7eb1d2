//! Where to search for a member that does not respond at its recorded address.
//!
//! Only a leader can correct a recorded address, and a wrong address can prevent the election of a leader. So
//! a node without a leader also tries the addresses in its configuration. It trusts no other address, not
//! even one that the member states itself, because the handshake cannot tell a copy of a disk from its
//! original.
//!
//! While the configuration agrees with the member list, there is nothing to search: a restart, an election or
//! a partition opens no further connection.

use std::collections::BTreeMap;

use tollgate_replica::members::NodeId;

/// The peer addresses in this node's configuration.
#[derive(Debug, Default)]
pub struct ConfiguredAddresses {
    /// `cluster.peers`, without this node's address. Any member may be at any of these addresses.
    pub peers: Vec<String>,
    /// `cluster.members`: the address of each fixed id.
    pub by_id: BTreeMap<NodeId, String>,
}

impl ConfiguredAddresses {
    /// The addresses at which to search for `member`, given the locations of all of this node's peers.
    pub(super) fn candidates(&self, member: NodeId, locations: &BTreeMap<NodeId, Location>) -> Vec<String> {
        let Some(location) = locations.get(&member) else { return Vec::new() };
        let is_vacant = |address: &&String| !locations.values().any(|other| other.is_presumed_at(address));
        let addresses = self.peers.iter().filter(is_vacant).chain(self.by_id.get(&member));
        addresses.filter(|address| !address.eq_ignore_ascii_case(&location.recorded)).cloned().collect()
    }
}

/// The listed address of a peer, and the state of the search for it.
#[derive(Clone, Debug)]
pub(super) struct Location {
    /// The peer's address in the member list.
    pub recorded: String,
    /// Whether another node responded to the last attempt at the recorded address.
    pub is_displaced: bool,
    /// The address at which the search has found the peer, while that connection lasts.
    pub found: Option<String>,
}

impl Location {
    pub fn new(recorded: String) -> Location {
        Location { recorded, is_displaced: false, found: None }
    }

    /// Whether the peer is at `address`, as far as this node knows. A silent peer keeps its recorded address:
    /// if another member moves there, the attempts to reach the silent peer show that.
    fn is_presumed_at(&self, address: &str) -> bool {
        match &self.found {
            Some(found) => found.eq_ignore_ascii_case(address),
            None => !self.is_displaced && self.recorded.eq_ignore_ascii_case(address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded_locations() -> BTreeMap<NodeId, Location> {
        [(2, Location::new("B:1".into())), (3, Location::new("c:1".into()))].into()
    }

    #[test]
    fn peers_are_searched_unless_a_member_is_presumed_there() {
        let peers = ["b:1", "c:1", "d:1"].map(String::from).into();
        let configured = ConfiguredAddresses { peers, ..ConfiguredAddresses::default() };
        let mut locations = recorded_locations();
        assert_eq!(configured.candidates(2, &locations), ["d:1"]);

        locations.insert(3, Location { is_displaced: true, ..Location::new("c:1".into()) });
        assert_eq!(configured.candidates(2, &locations), ["c:1", "d:1"]);
        assert_eq!(configured.candidates(3, &locations), ["d:1"]);

        locations.insert(3, Location { found: Some("d:1".into()), ..Location::new("c:1".into()) });
        assert_eq!(configured.candidates(2, &locations), ["c:1"]);
    }

    #[test]
    fn a_fixed_id_is_searched_only_at_its_own_configured_address() {
        let by_id = [(2, "b:1".into()), (3, "b:1".into())].into();
        let configured = ConfiguredAddresses { by_id, ..ConfiguredAddresses::default() };
        assert_eq!(configured.candidates(2, &recorded_locations()), [""; 0]);
        assert_eq!(configured.candidates(3, &recorded_locations()), ["b:1"]);
    }
}
