//! `tollgate init`: writes everything that a cluster with TLS and tokens needs.
//!
//! The directory holds the authority and the administrator's token, and a subdirectory for each node. A
//! second run replaces only the nodes' certificates, so it renews them, or adds nodes.

mod earlier_run;
mod node;

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{self, Path, PathBuf},
    process::ExitCode,
};

use tollgate_limiter::LimitName;
use tollgate_net::tls::authority::Issued;
use tollgate_replica::storage::data_dir::ADMINISTRATOR_TOKEN;
use tollgate_runtime::atomic_file;
use tollgate_server::access::secret;

use self::node::{CONFIG_DIR, CONFIG_FILE, Node};
use crate::{Code, Failure, cert, print};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The DNS name or IP address of each node. PORT is the client port, and the node takes the next two
    /// ports too [default: 7600].
    #[arg(value_name = "HOST[:PORT]", required = true, value_delimiter = ',')]
    nodes: Vec<Node>,
    /// The directory to write the files in. An authority, an administrator's token and configurations that
    /// are already there stay, so a second run renews the certificates.
    #[arg(long, value_name = "DIR", default_value = "secrets")]
    dir: PathBuf,
    /// The name of the cluster.
    #[arg(long, value_name = "NAME", default_value = "tollgate", value_parser = cluster_name)]
    cluster: String,
    /// Prepares a new cluster in place of the earlier one, as for a restore: writes the name in --cluster
    /// and the new peers into each configuration, and keeps the authority and the administrator's token.
    #[arg(long, requires = "cluster")]
    refound: bool,
    /// A further name in every node's certificate, such as a load balancer's. Repeat for each. A renewal
    /// keeps the earlier names.
    #[arg(long = "host", value_name = "HOST", value_parser = cert::host)]
    hosts: Vec<String>,
    /// How many days the nodes' certificates are valid.
    #[arg(long, value_name = "DAYS", default_value_t = cert::CERTIFICATE_DAYS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
}

pub fn run(mut args: Args) -> Result<ExitCode, Failure> {
    node::check_all(&args.nodes).map_err(|problem| Failure::with_code(Code::Usage, problem))?;
    args.dir = path::absolute(&args.dir)
        .map_err(|error| Failure::with_code(Code::Usage, format!("--dir: {error}")))?;
    earlier_run::ensure_is_continued(&args)?;

    let mut lines = Vec::new();
    create_directory(&args.dir)?;
    if args.dir.join("ca.pem").exists() {
        lines.push(format!("kept the authority in {}", args.dir.display()));
    } else {
        lines.push(format!("wrote {}", cert::create_authority(&args.dir, "Tollgate", cert::AUTHORITY_DAYS)?));
    }
    // Sign all certificates first, so that an unfit authority leaves no node half renewed.
    let certificates: Vec<Issued> =
        args.nodes.iter().map(|node| issue_certificate(&args, node)).collect::<Result<_, _>>()?;
    if args.refound {
        lines.extend(earlier_run::refound(&args)?);
    }
    let token_file = args.dir.join(ADMINISTRATOR_TOKEN);
    let token = format!("{}\n", secret::generate());
    lines.push(write_unless_present(&token_file, &token)?);
    for (node, certificate) in args.nodes.iter().zip(&certificates) {
        lines.extend(write_node(&args, node, certificate)?);
    }

    print(&format!("{}\n\n{}", lines.join("\n"), next_steps(&args)))?;
    cert::warn_if_outlives_authority(&args.dir, args.days)?;
    Ok(ExitCode::SUCCESS)
}

fn cluster_name(text: &str) -> Result<String, String> {
    // A cluster's name follows the same rules as a limit's name.
    LimitName::new(text).map_err(|problem| problem.to_string())?;
    Ok(text.to_owned())
}

fn issue_certificate(args: &Args, node: &Node) -> Result<Issued, Failure> {
    let earlier_hosts = earlier_run::hosts(&args.dir.join(node.directory_name()))?;
    let names = node.certificate_names(&[earlier_hosts, args.hosts.clone()].concat());
    cert::node_certificate(&args.dir, None, &args.cluster, names, args.days)
}

/// Fills a node's directory. Returns lines that say what it has written.
fn write_node(args: &Args, node: &Node, certificate: &Issued) -> Result<[String; 2], Failure> {
    let directory = args.dir.join(node.directory_name());
    create_directory(&directory)?;
    let written = cert::write_key_and_certificate(&directory, "node", certificate)?;
    for name in ["ca.pem", ADMINISTRATOR_TOKEN] {
        let source = args.dir.join(name);
        let text = fs::read_to_string(&source).map_err(|error| failure("read", &source, &error))?;
        write(&directory.join(name), &text)?;
    }
    let config = node.config(&args.nodes, &args.cluster, &args.hosts, &directory);
    let config_line = write_unless_present(&directory.join(CONFIG_FILE), &config)?;
    Ok([format!("wrote {written}"), config_line])
}

fn next_steps(args: &Args) -> String {
    let start = if args.nodes.iter().all(Node::is_on_loopback) {
        format!("Start each node with `tollgate server --config` and its {CONFIG_FILE}.")
    } else {
        format!(
            "Copy the files of each node's directory to {CONFIG_DIR} on its machine, and start it there with\n\
             `tollgate server --config {CONFIG_DIR}/{CONFIG_FILE}`."
        )
    };
    let urls: Vec<String> = args.nodes.iter().map(Node::url).collect();
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let path = |name: &str| quoted(&args.dir.join(name).to_string_lossy());
    format!(
        "{start} Keep ca.key offline, and bring it back for `init` and `cert`. Then, in this shell:\n\n  \
         export TOLLGATE_NODES={}\n  \
         export TOLLGATE_CA={}\n  \
         export TOLLGATE_TOKEN_FILE={}\n  \
         tollgate cluster status\n\n\
         To renew the certificates, repeat this command here, with ca.key, within {} days, and copy each node.pem and node.key again.",
        quoted(&urls.join(",")),
        path("ca.pem"),
        path(ADMINISTRATOR_TOKEN),
        args.days,
    )
}

/// Returns a line that says whether the file is new.
fn write_unless_present(path: &Path, text: &str) -> Result<String, Failure> {
    if path.exists() {
        return Ok(format!("kept {}", path.display()));
    }
    write(path, text)?;
    Ok(format!("wrote {}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    atomic_file::write_keeping_mode(path, 0o600, text.as_bytes())
        .map_err(|error| failure("write", path, &error))
}

fn create_directory(path: &Path) -> Result<(), Failure> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|error| failure("create", path, &error))
}

fn failure(verb: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot {verb} {}: {error}", path.display()))
}
