//! Checks the dependencies between the workspace's crates. A crate's directory decides its group, and each
//! group may depend only on certain other groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use toml::{Table, Value};

use crate::repository_root;

/// A group of crates. `docs/internals/architecture.md` calls the groups of the server *wings*.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum CrateGroup {
    Proto,
    Client,
    Common,
    Cluster,
    Proxy,
    Commands,
    /// The `tollgate` binary.
    Program,
    /// A vendor for the demo and the tests. It verifies the limiter, so it shares no code with it.
    MockVendor,
    /// Tests and build tools, which may use everything and which nothing uses.
    Tests,
}

impl CrateGroup {
    fn from_directory(directory: &str) -> CrateGroup {
        match directory.split('/').collect::<Vec<_>>()[..] {
            ["proto"] => CrateGroup::Proto,
            ["client", "rust"] => CrateGroup::Client,
            ["server"] => CrateGroup::Program,
            ["server", "common", _] => CrateGroup::Common,
            ["server", "cluster", _] => CrateGroup::Cluster,
            ["server", "proxy", _] => CrateGroup::Proxy,
            ["server", "commands", _] => CrateGroup::Commands,
            ["tools", "mock-vendor"] => CrateGroup::MockVendor,
            ["tests" | "tools", _] | ["client", "conformance"] => CrateGroup::Tests,
            _ => panic!("{directory} belongs to no group of crates"),
        }
    }

    fn may_depend_on(self, other: CrateGroup) -> bool {
        match self {
            CrateGroup::Proto | CrateGroup::MockVendor => false,
            CrateGroup::Client => other == CrateGroup::Proto,
            CrateGroup::Common => matches!(other, CrateGroup::Proto | CrateGroup::Common),
            CrateGroup::Cluster => {
                matches!(other, CrateGroup::Proto | CrateGroup::Common | CrateGroup::Cluster)
            }
            CrateGroup::Proxy => matches!(
                other,
                CrateGroup::Proto | CrateGroup::Common | CrateGroup::Client | CrateGroup::Proxy
            ),
            CrateGroup::Commands => !matches!(other, CrateGroup::Program | CrateGroup::Tests),
            CrateGroup::Program => other == CrateGroup::Commands,
            CrateGroup::Tests => true,
        }
    }
}

/// A member of the workspace.
pub struct Crate {
    pub directory: String,
    pub group: CrateGroup,
    /// The packages that it uses outside its tests.
    dependencies: Vec<String>,
}

fn read_toml(path: &str) -> Table {
    let text =
        fs::read_to_string(repository_root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    text.parse().unwrap()
}

/// The directories of the workspace's members, with patterns such as `server/common/*` expanded.
fn member_directories() -> Vec<String> {
    let mut directories = Vec::new();
    for member in read_toml("Cargo.toml")["workspace"]["members"].as_array().unwrap() {
        let member = member.as_str().unwrap();
        let Some(parent) = member.strip_suffix("/*") else {
            directories.push(member.to_owned());
            continue;
        };
        for entry in fs::read_dir(repository_root().join(parent)).unwrap().map(Result::unwrap) {
            if entry.path().is_dir() {
                directories.push(format!("{parent}/{}", entry.file_name().display()));
            }
        }
    }
    directories
}

/// The members of the workspace, by their names.
pub fn workspace_crates() -> BTreeMap<String, Crate> {
    let mut crates = BTreeMap::new();
    for directory in member_directories() {
        let manifest = read_toml(&format!("{directory}/Cargo.toml"));
        let name = manifest["package"]["name"].as_str().unwrap().to_owned();
        let listed = manifest.get("dependencies").and_then(Value::as_table);
        let dependencies = listed.into_iter().flat_map(Table::keys).cloned().collect();
        crates.insert(name, Crate { group: CrateGroup::from_directory(&directory), directory, dependencies });
    }
    crates
}

/// Collects a crate's dependencies, and follows those that are members of the workspace.
fn needed_by<'a>(crates: &'a BTreeMap<String, Crate>, name: &'a str) -> BTreeSet<&'a str> {
    let mut needed = BTreeSet::new();
    let mut pending = vec![name];
    while let Some(name) = pending.pop() {
        if needed.insert(name)
            && let Some(member) = crates.get(name)
        {
            pending.extend(member.dependencies.iter().map(String::as_str));
        }
    }
    needed
}

#[test]
fn no_crate_depends_on_a_forbidden_part_of_the_workspace() {
    let crates = workspace_crates();
    let mut forbidden = Vec::new();
    for dependent in crates.values() {
        for dependency in dependent.dependencies.iter().filter_map(|name| crates.get(name)) {
            if !dependent.group.may_depend_on(dependency.group) {
                forbidden.push(format!("{} uses {}", dependent.directory, dependency.directory));
            }
        }
    }

    assert_eq!(forbidden, [""; 0]);
}

#[test]
fn the_node_needs_no_database_driver_and_no_terminal_library() {
    let crates = workspace_crates();
    let needed = needed_by(&crates, "tollgate-node");

    assert!(needed.contains("raft-engine"), "the search must reach the dependencies of other crates");
    for library in ["rusqlite", "tokio-postgres", "ratatui", "crossterm"] {
        assert!(!needed.contains(library), "the node depends on {library}");
    }
}

#[test]
fn the_scheduler_and_the_monitor_know_neither_raft_nor_the_replica_nor_each_other() {
    let crates = workspace_crates();
    for (name, sibling) in
        [("tollgate-scheduler", "tollgate-monitor"), ("tollgate-monitor", "tollgate-scheduler")]
    {
        let needed = needed_by(&crates, name);
        assert!(needed.contains("tollgate-model"), "the search must reach the dependencies of other crates");
        for forbidden in ["raft", "tollgate-replica", sibling] {
            assert!(!needed.contains(forbidden), "{name} depends on {forbidden}");
        }
    }
}
