//! Reads what an earlier `tollgate init` has left in the directory, so that a second run serves the same
//! cluster.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tollgate_net::tls::authority::names_of;
use tollgate_replica::storage::data_dir::ADMINISTRATOR_TOKEN;
use toml::Spanned;

use super::{Args, failure, node::CONFIG_FILE, write};
use crate::{Code, Failure};

/// Fails if the run would write files that the earlier nodes refuse, or that found a second cluster.
pub fn ensure_is_continued(args: &Args) -> Result<(), Failure> {
    let directories = node_directories(&args.dir)?;
    let Some(first) = directories.first() else { return Ok(()) };
    for directory in &directories {
        ensure_same_cluster(&directory.join(CONFIG_FILE), args)?;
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
    if !has_earlier_node && !args.refound {
        let problem = format!("these hosts would found a second cluster beside that of {}", first.display());
        let advice =
            "To add or move nodes, name the present ones too. For another cluster, pass another --dir.";
        return Err(Failure::with_code(Code::Conflict, problem).advise(advice));
    }
    Ok(())
}

/// Writes the name of the new cluster into each node's configuration, and keeps the rest of its text. Returns
/// lines that say what it has changed.
pub fn rename_cluster(args: &Args) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    for directory in node_directories(&args.dir)? {
        let file = directory.join(CONFIG_FILE);
        let (mut text, name) = read_config(&file)?;
        let Some(name) = name.filter(|name| *name.get_ref() != args.cluster) else { continue };
        text.replace_range(name.span(), &toml::Value::from(args.cluster.as_str()).to_string());
        write(&file, &text)?;
        lines.push(format!("wrote the cluster's name into {}", file.display()));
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

/// Fails if a node's configuration names another cluster, whose nodes would refuse the new certificates.
fn ensure_same_cluster(config_file: &Path, args: &Args) -> Result<(), Failure> {
    let (_, name) = read_config(config_file)?;
    match name.map(Spanned::into_inner) {
        Some(name) if name != args.cluster && !args.refound => {
            let problem =
                format!("{} is for the cluster {name}, not {}", config_file.display(), args.cluster);
            let advice = "Pass that name with --cluster. To found a new cluster in its place, as for a restore, \
                          add --refound.";
            Err(Failure::with_code(Code::Conflict, problem).advise(advice))
        }
        _ => Ok(()),
    }
}

/// Returns the text of a node's configuration, and the name of the cluster in it.
fn read_config(file: &Path) -> Result<(String, Option<Spanned<String>>), Failure> {
    #[derive(Deserialize)]
    struct Config {
        cluster: Option<Cluster>,
    }
    #[derive(Deserialize)]
    struct Cluster {
        name: Option<Spanned<String>>,
    }

    let text = fs::read_to_string(file).map_err(|error| failure("read", file, &error))?;
    let config: Config =
        toml::from_str(&text).map_err(|error| Failure::new(format!("{}: {error}", file.display())))?;
    Ok((text, config.cluster.and_then(|cluster| cluster.name)))
}
