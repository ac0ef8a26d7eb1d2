//! Compares the configuration with the cluster's recorded membership, which takes precedence once the data
//! directory has data.

use tollgate_net::address;
use tollgate_replica::members::{Member, Members, NodeId};

use super::Config;

/// Returns a warning for each setting that conflicts with the recorded membership.
pub fn differences(config: &Config, id: NodeId, recorded: &Members) -> Vec<String> {
    let mut warnings = Vec::new();
    for member in &config.members {
        if let Some(known) = recorded.by_id.get(&member.id) {
            warnings.extend(changed_address_warning(member, known));
        } else if !recorded.removed.contains(&member.id) {
            warnings.push(format!(
                "cluster.members lists node {}, which is not in the cluster: this setting adds nodes only while data_dir is empty; \
                 `tollgate cluster add` adds a node",
                member.id
            ));
        }
    }
    if let Some(this_node) = recorded.by_id.get(&id) {
        warnings.extend(loopback_warning(config, this_node));
    }
    warnings
}

/// Describes the first configured address of a member that differs from its recorded address.
fn changed_address_warning(configured: &Member, recorded: &Member) -> Option<String> {
    let addresses = [
        (&configured.peer_address, &recorded.peer_address),
        (&configured.client_address, &recorded.client_address),
        (&configured.http_address, &recorded.http_address),
    ];
    let (new, old) = addresses.into_iter().find(|(new, old)| new != old)?;
    Some(format!(
        "cluster.members has node {} at `{new}`, but the cluster has it at `{old}`: clients are sent to the recorded addresses \
         until `tollgate cluster update` changes them",
        configured.id
    ))
}

/// Describes the first port that listens on loopback although its recorded address is not on loopback.
fn loopback_warning(config: &Config, this_node: &Member) -> Option<String> {
    let ports = [
        ("listen.client", config.listen.client, &this_node.client_address),
        ("listen.peer", config.listen.peer, &this_node.peer_address),
    ];
    for (key, listen, address) in ports {
        if listen.ip().is_loopback() && !address.is_empty() && !address::is_loopback(address) {
            return Some(format!(
                "{key} is {listen}, which other machines cannot reach, but this node's member address is {address}"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{
        super::{check, file::read},
        *,
    };

    const CONFIGURATION: &str = r#"
[node]
id = 1
data_dir = "d"
[listen]
client = "0.0.0.0:7600"
peer = "0.0.0.0:7601"
[cluster]
members = [
    { id = 1, peer = "node1:7601", client = "node1:7600" },
    { id = 2, peer = "node2:7601", client = "node2:7600" },
]
"#;

    #[test]
    fn settings_that_conflict_with_the_recorded_members_cause_warnings() {
        let config = |text: &str| check(read(text).unwrap()).unwrap();
        let members = config(CONFIGURATION).members.into_iter().map(|member| (member.id, member)).collect();
        let recorded = Members { by_id: members, ..Members::default() };
        assert_eq!(differences(&config(CONFIGURATION), 1, &recorded), Vec::<String>::new());

        for (old, new, expected) in [
            (
                "node2:7601",
                "other:7601",
                "has node 2 at `other:7601`, but the cluster has it at `node2:7601`",
            ),
            ("id = 2", "id = 3", "cluster.members lists node 3, which is not in the cluster"),
        ] {
            let warnings = differences(&config(&CONFIGURATION.replace(old, new)), 1, &recorded);
            assert!(warnings.len() == 1 && warnings[0].contains(expected), "{warnings:?}");
        }
        // This node omits `listen.client`, which defaults to loopback.
        let join = r#"[node]
id = 1
data_dir = "d"
join = true
[listen]
peer = "0.0.0.0:7601"
"#;
        let warnings = differences(&config(join), 1, &recorded);
        assert!(
            warnings.len() == 1 && warnings[0].starts_with("listen.client is 127.0.0.1:7600, which"),
            "{warnings:?}"
        );
    }
}
