//! Reads what an earlier `tollgate init` has left in the directory, so that a second run serves the same
//! cluster.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tollgate_net::tls::authority::names_of;
use tollgate_replica::storage::data_dir::ADMINISTRATOR_TOKEN;
use toml::Spanned;

use super::{
    Args, failure,
    node::{CONFIG_FILE, Node},
    write,
};
use crate::{Code, Failure};

/// Fails if the run would write files that the earlier nodes refuse, or that found a second cluster.
pub fn ensure_is_continued(args: &Args) -> Result<(), Failure> {
    let directories = node_directories(&args.dir)?;
    let Some(first) = directories.first() else { return Ok(()) };
    let mut is_renamed = false;
    for directory in &directories {
        is_renamed |= names_other_cluster(&directory.join(CONFIG_FILE), args)?;
    }
    for name in ["ca.pem", ADMINISTRATOR_TOKEN] {
        let file = args.dir.join(name);
        if !file.exists() {
            let problem = format!("{} is missing, and the nodes would refuse a new one", file.display());
            let advice = "Copy it from the directory of a node.";
            return Err(Failure::with_code(Code::Conflict, problem).advise(advice));
        }
    }
    let has_earlier_node =
        args.nodes.iter().any(|node| directories.contains(&args.dir.join(node.directory_name())));
    if !has_earlier_node && !is_renamed {
        let problem = format!("these hosts would found a second cluster beside that of {}", first.display());
        let advice =
            "To add or move nodes, name the present ones too. For another cluster, pass another --dir.";
        return Err(Failure::with_code(Code::Conflict, problem).advise(advice));
    }
    Ok(())
}

/// Writes the name and the peers of the new cluster into each node's configuration, and keeps the rest of its
/// text. Returns lines that say what it has changed.
pub fn refound(args: &Args) -> Result<Vec<String>, Failure> {
    let new_name = toml::Value::from(args.cluster.as_str());
    let new_peers = toml::Value::from(args.nodes.iter().map(Node::peer_address).collect::<Vec<_>>());
    let mut lines = Vec::new();
    for directory in node_directories(&args.dir)? {
        let file = directory.join(CONFIG_FILE);
        let (mut text, Cluster { name, peers }) = read_config(&file)?;
        let Some(name) = name.filter(|name| *name.get_ref() != args.cluster) else { continue };
        let mut edits = vec![(name.span(), &new_name)];
        edits.extend(peers.map(|peers| (peers.span(), &new_peers)));
        // Edit from the end, so that the other span stays valid.
        edits.sort_by_key(|(span, _)| Reverse(span.start));
        for (span, value) in edits {
            text.replace_range(span, &value.to_string());
        }
        write(&file, &text)?;
        lines.push(format!("wrote the cluster's name and peers into {}", file.display()));
    }
    Ok(lines)
}

/// The hosts in the certificate that a node's directory already has.
pub fn hosts(directory: &Path) -> Result<Vec<String>, Failure> {
    let file = directory.join("node.pem");
    if !file.exists() {
        return Ok(Vec::new());
    }
    let text = fs::read_to_string(&file).map_err(|error| failure("read", &file, &error))?;
    let names = names_of(&text).map_err(|problem| Failure::new(format!("{}: {problem}", file.display())))?;
    // The first name is the one by which nodes recognise each other.
    Ok(names.into_iter().skip(1).collect())
}

fn node_directories(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let mut directories = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| failure("read", dir, &error))? {
        let path = entry.map_err(|error| failure("read", dir, &error))?.path();
        if path.join(CONFIG_FILE).exists() {
            directories.push(path);
        }
    }
    directories.sort();
    Ok(directories)
}

/// Whether a node's configuration names another cluster. Without `--refound`, that is an error, because its
/// nodes would refuse the new certificates.
fn names_other_cluster(config_file: &Path, args: &Args) -> Result<bool, Failure> {
    let (_, cluster) = read_config(config_file)?;
    let Some(name) = cluster.name.map(Spanned::into_inner).filter(|name| *name != args.cluster) else {
        return Ok(false);
    };
    if args.refound {
        return Ok(true);
    }
    let problem = format!("{} is for the cluster {name}, not {}", config_file.display(), args.cluster);
    let advice = "Pass that name with --cluster. For a cluster beside it, pass another --dir. To found a new \
                  cluster in its place, as for a restore, add --refound.";
    Err(Failure::with_code(Code::Conflict, problem).advise(advice))
}

/// The settings that identify a cluster, with their places in the text of a node's configuration.
#[derive(Default, Deserialize)]
struct Cluster {
    name: Option<Spanned<String>>,
    peers: Option<Spanned<Vec<String>>>,
}

/// Returns the text of a node's configuration, and its cluster.
fn read_config(file: &Path) -> Result<(String, Cluster), Failure> {
    #[derive(Deserialize)]
    struct Config {
        #[serde(default)]
        cluster: Cluster,
    }

    let text = fs::read_to_string(file).map_err(|error| failure("read", file, &error))?;
    let config: Config =
        toml::from_str(&text).map_err(|error| Failure::new(format!("{}: {error}", file.display())))?;
    Ok((text, config.cluster))
}
