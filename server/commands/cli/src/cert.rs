//! `tollgate cert`: writes a certificate authority and certificates for a small cluster to files.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use http::Uri;
use tokio_rustls::rustls::pki_types::{DnsName, ServerName};
use tollgate_net::tls::{
    authority::{Authority, Issued, Usage, Validity},
    peer,
};
use tollgate_replica::members::NodeId;
use tollgate_runtime::{atomic_file::write_keeping_mode, clock};

use crate::{Code, Failure, print};

/// Default validity of the certificate authority. It must outlive the certificates that it signs.
pub(super) const AUTHORITY_DAYS: u32 = 3_650;

pub(super) const CERTIFICATE_DAYS: u32 = 365;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    what: CertCommand,
    /// The directory to write the files in. It has the authority, in ca.pem and ca.key, which can be your
    /// own.
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// How many days the certificate is valid [default: 365, for the authority 3650].
    #[arg(long, global = true, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: Option<u32>,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// Creates the certificate authority. Give ca.pem to all nodes and clients, and keep ca.key offline.
    Authority,
    /// Creates a node's certificate, for all its ports: node-ID.pem and node-ID.key.
    Node {
        /// The node's id. Leave it out for nodes that get their ids from the cluster: any of them can use
        /// node.pem and node.key.
        id: Option<NodeId>,
        /// The name of the cluster.
        #[arg(long, default_value = "tollgate")]
        cluster: String,
        /// A DNS name or IP address that clients use to reach the node, without a port. Repeat for each.
        #[arg(long = "host", value_name = "HOST", required = true, value_parser = host)]
        hosts: Vec<String>,
    },
    /// Creates a proxy's certificate, which cannot pass for a node or a client: proxy.pem and proxy.key.
    Proxy {
        /// A DNS name or IP address that callers use to reach the proxy, without a port. Repeat for each.
        #[arg(long = "host", value_name = "HOST", required = true, value_parser = host)]
        hosts: Vec<String>,
    },
    /// Creates a client's certificate: NAME.pem and NAME.key.
    Client {
        /// The client's DNS name. `tollgate token create --certificate NAME` gives the client its
        /// permissions.
        name: String,
    },
}

pub fn run(Args { what, dir, days }: Args) -> Result<ExitCode, Failure> {
    let is_authority = matches!(what, CertCommand::Authority);
    let days = days.unwrap_or(if is_authority { AUTHORITY_DAYS } else { CERTIFICATE_DAYS });
    let written = match what {
        CertCommand::Authority => create_authority(&dir, "Tollgate", days)?,
        CertCommand::Node { id, cluster, hosts } => issue_to_node(&dir, id, &cluster, hosts, days)?,
        CertCommand::Proxy { hosts } => issue_to_proxy(&dir, hosts, days)?,
        CertCommand::Client { name } => issue_to_client(&dir, &name, days)?,
    };
    print(&format!("wrote {written}, valid for {days} day{}", if days == 1 { "" } else { "s" }))?;
    if !is_authority {
        warn_if_outlives_authority(&dir, days)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses a DNS name, which may begin with `*.`, or an IP address. A certificate for anything else would
/// match no address.
pub(super) fn host(text: &str) -> Result<String, String> {
    // An IPv6 address may be written in brackets.
    let bare = text.trim_matches(['[', ']']);
    if is_host(bare) || text.strip_prefix("*.").is_some_and(|domain| DnsName::try_from(domain).is_ok()) {
        return Ok(bare.to_owned());
    }
    // The text is invalid. If it is a URL or has a port, suggest the host in it.
    if let Ok(address) = text.parse::<Uri>()
        && let Some(host) = address.host()
    {
        let host = host.trim_matches(['[', ']']);
        if is_host(host) {
            return Err(format!(
                "a certificate names a host without scheme, port or path: use --host {host}"
            ));
        }
    }
    Err("must be one DNS name or IP address, such as node1.example or 10.0.0.1".to_owned())
}

fn is_host(text: &str) -> bool {
    ServerName::try_from(text).is_ok()
}

/// Creates a certificate authority. Fails if one of its files exists, because replacing it would invalidate
/// all certificates that it has signed.
pub(super) fn create_authority(dir: &Path, name: &str, days: u32) -> Result<String, Failure> {
    if let Some(file) = ["ca.pem", "ca.key"].map(|file| dir.join(file)).iter().find(|file| file.exists()) {
        let problem = format!(
            "{} already exists: replacing it would invalidate the certificates that it has signed",
            file.display()
        );
        return Err(Failure::with_code(Code::Conflict, problem));
    }
    let authority = Authority::new(name, Validity::days(clock::wall(), days));
    let authority = authority.map_err(|error| Failure::new(error.to_string()))?;
    // If this fails, writing the files fails too and reports the error.
    let _ = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let key = authority.key();
    write_key_and_certificate(dir, "ca", &Issued { certificate: authority.certificate, key })
}

/// Issues a node's certificate, signed by the authority in `dir`.
pub(super) fn issue_to_node(
    dir: &Path,
    id: Option<NodeId>,
    cluster: &str,
    hosts: Vec<String>,
    days: u32,
) -> Result<String, Failure> {
    let file = id.map_or("node".to_owned(), |id| format!("node-{id}"));
    write_key_and_certificate(dir, &file, &node_certificate(dir, id, cluster, hosts, days)?)
}

/// Like [`issue_to_node`], but writes no file.
pub(super) fn node_certificate(
    dir: &Path,
    id: Option<NodeId>,
    cluster: &str,
    hosts: Vec<String>,
    days: u32,
) -> Result<Issued, Failure> {
    // Besides the hosts, the certificate has a name by which the other nodes recognise a member of their
    // cluster.
    let name = match id {
        Some(id) => peer::name_of(cluster, id),
        None => peer::wildcard_node_name(cluster),
    };
    let names = std::iter::once(name).chain(hosts).collect();
    issue(dir, names, Usage::Node, days)
}

/// Issues a proxy's certificate, signed by the authority in `dir`.
fn issue_to_proxy(dir: &Path, hosts: Vec<String>, days: u32) -> Result<String, Failure> {
    let is_of_node =
        |host: &str| host.ends_with(".tollgate") && (host.starts_with("node-") || host.starts_with('*'));
    if let Some(host) = hosts.iter().find(|host| is_of_node(&host.to_ascii_lowercase())) {
        return Err(Failure::with_code(Code::Usage, format!("--host: `{host}` is the name of a node")));
    }
    write_key_and_certificate(dir, "proxy", &issue(dir, hosts, Usage::Server, days)?)
}

/// Issues a client's certificate, signed by the authority in `dir`.
fn issue_to_client(dir: &Path, name: &str, days: u32) -> Result<String, Failure> {
    if name.is_empty() || name.contains('/') {
        return Err(Failure::with_code(Code::Usage, "the name of a client must be a DNS name"));
    }
    // Some file systems ignore the letter case.
    if name.eq_ignore_ascii_case("ca") {
        let problem = "a client cannot be named `ca`, because its files would replace those of the authority";
        return Err(Failure::with_code(Code::Usage, problem));
    }
    write_key_and_certificate(dir, name, &issue(dir, vec![name.to_owned()], Usage::Client, days)?)
}

/// Issues a certificate with the authority in `dir`. Fails unless that authority verifies it.
fn issue(dir: &Path, names: Vec<String>, usage: Usage, days: u32) -> Result<Issued, Failure> {
    let authority = read_authority(dir)?;
    let now = clock::wall();
    let issued = authority
        .issue(names, usage, Validity::days(now, days))
        .map_err(|error| Failure::with_code(Code::Usage, format!("a name is not valid: {error}")))?;
    authority.verify(&issued, usage, now).map_err(|problem| {
        let file = dir.join("ca.pem");
        Failure::new(format!("{} would not verify the new certificate: {problem}", file.display()))
            .advise("Put an authority that may sign it first into that file, and its key into ca.key.")
    })?;
    Ok(issued)
}

/// Warns if a certificate that is valid for `days` from now expires after the authority in `dir`. Allows one
/// day of slack, so that a certificate may have the same `--days` as its authority.
pub(super) fn warn_if_outlives_authority(dir: &Path, days: u32) -> Result<(), Failure> {
    if read_authority(dir)?.ends_at < Validity::days(clock::wall(), days - 1).until {
        eprintln!(
            "warning: the authority expires before this certificate, and clients may refuse both from then on"
        );
    }
    Ok(())
}

fn read_authority(dir: &Path) -> Result<Authority, Failure> {
    let [certificate_file, key_file] = ["ca.pem", "ca.key"].map(|name| dir.join(name));
    let read = |file: &Path| {
        fs::read_to_string(file).map_err(|error| {
            let failure = Failure::new(format!("{}: {error}", file.display()));
            match (certificate_file.exists(), key_file.exists()) {
                (false, false) => {
                    failure.advise("Create one with `tollgate cert authority`, or pass its directory with --dir.")
                }
                (true, false) => failure.advise(
                    "Signing needs the key of the authority in ca.pem. Copy ca.key back from where you keep it, \
                     and repeat this command.",
                ),
                (false, true) => failure.advise("Copy ca.pem back from a node or a client."),
                (true, true) => failure,
            }
        })
    };
    let problem = |error| Failure::new(format!("{}: {error}", certificate_file.display()));
    Authority::read(read(&certificate_file)?, &read(&key_file)?).map_err(problem)
}

/// Writes the key (mode 0600) and then the certificate, each atomically. A node that reloads between the two
/// writes sees that the key and the certificate do not match, and reads them again later. Returns both paths,
/// as text for a message.
pub(super) fn write_key_and_certificate(dir: &Path, name: &str, issued: &Issued) -> Result<String, Failure> {
    let certificate = dir.join(format!("{name}.pem"));
    let key = dir.join(format!("{name}.key"));
    write_keeping_mode(&key, 0o600, issued.key.as_bytes())
        .and_then(|()| write_keeping_mode(&certificate, 0o644, issued.certificate.as_bytes()))
        .map_err(|error| Failure::new(format!("cannot write into {}: {error}", dir.display())))?;
    Ok(format!("{} and {}", certificate.display(), key.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_named_ca_cannot_overwrite_the_key_of_the_authority() {
        let dir = tempfile::tempdir().unwrap();
        assert!(create_authority(dir.path(), "Tollgate", AUTHORITY_DAYS).is_ok());
        let key = fs::read(dir.path().join("ca.key")).unwrap();
        for name in ["ca", "CA"] {
            assert!(issue_to_client(dir.path(), name, CERTIFICATE_DAYS).is_err(), "{name}");
        }
        assert_eq!(fs::read(dir.path().join("ca.key")).unwrap(), key);
    }
}
