//! The node's configuration: flags over environment over file over defaults, checked as a whole.
//!
//! Every setting can be a flag, an environment variable or a key of the file ([`Settings`]); [`check`] fills in the defaults
//! and refuses settings that do not fit together, with all faults at once. `deploy/tollgate.toml` is the commented example.

mod check;
mod file;
mod log_filter;
mod pause;
mod peers;
mod recorded;
mod settings;
mod size;

use std::{fmt, fs, io, net::SocketAddr, path::PathBuf};

use tollgate_definitions::{text, toml_reader::Fault};
use tollgate_replica::members::{Member, NodeId};

pub(crate) use check::allowed_host;
pub use check::check;
pub use log_filter::log_filter;
pub use pause::Pause;
pub use recorded::differences;
pub use settings::{Flags, Settings};
pub use size::Size;

use crate::{tls::TlsSettings, traces::TracesSettings};

/// A configuration without faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's number: 1 or more. `None`: the cluster gives it one, and the data directory keeps it.
    pub id: Option<NodeId>,
    /// The peer addresses of the founders, for a node without `id`. Empty: this node alone.
    pub peers: Vec<String>,
    /// The host by which others reach this node; an IPv6 address is in brackets.
    pub advertise: Option<String>,
    /// Where its log and snapshots live.
    pub data_dir: PathBuf,
    /// It never founds a cluster. With `id`, it waits until the leader of the cluster to which it was added contacts it.
    pub join: bool,
    /// How long it serves on after it was asked to stop, while it reports that it is not ready.
    pub drain: Pause,
    /// Where it listens.
    pub listen: Listen,
    /// Names by which clients reach this node over HTTP, beside those of the members.
    pub allowed_hosts: Vec<String>,
    /// Whether responses name the leader's address, to which clients then move.
    pub redirect_clients: bool,
    /// How its ports are encrypted.
    pub tls: TlsSettings,
    /// Whether clients without a token are refused.
    pub require_tokens: bool,
    /// The file with the token of the first administrator.
    pub administrator_token_file: Option<PathBuf>,
    /// The name that all members share.
    pub cluster: String,
    /// The first members of the cluster, this node among them, by id; empty with `join` or without `id`. Only read while the data directory
    /// is empty: afterwards the replicated membership counts.
    pub members: Vec<Member>,
    /// Followers that receive nothing from the leader for this long, or up to twice as long, elect another.
    pub election_timeout: Pause,
    /// Bytes of log after which a snapshot is taken and the log is cut.
    pub snapshot_log: Size,
    /// Bytes that are kept free on the disk. Below this, leadership goes to another node; while no voter has room, every call
    /// that has to be written is refused.
    pub disk_reserve: Size,
    /// Files of presets, and directories of such files, in addition to the presets of the program.
    pub presets: Vec<PathBuf>,
    /// Whether memory may be in huge pages.
    pub huge_pages: bool,
    /// How many threads serve connections: 1 or more.
    pub connection_threads: usize,
    /// Where traces go, if anywhere.
    pub traces: Option<TracesSettings>,
    /// What is logged, and how.
    pub log: Log,
}

/// Where a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// For clients.
    pub client: SocketAddr,
    /// For the other nodes.
    pub peer: SocketAddr,
    /// For metrics and health.
    pub http: SocketAddr,
}

/// What is logged, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// A level, or directives such as `info,tollgate_replica=debug`.
    pub filter: String,
    /// The form of a line.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// Why there is no configuration.
#[derive(Debug)]
pub enum ConfigError {
    /// The file cannot be read.
    Unreadable {
        /// Which.
        path: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// Everything that is wrong, at once.
    Faulty {
        /// The file, if there was one.
        path: Option<PathBuf>,
        /// At least one.
        faults: Vec<Fault>,
    },
}

impl Config {
    /// Reads the file that the flags name, if any, lays flags and environment over it, and checks the whole.
    pub fn load(flags: Flags) -> Result<Config, ConfigError> {
        let Flags { config: path, settings } = flags;
        let faulty = |faults| ConfigError::Faulty { path: path.clone(), faults };
        let file = match &path {
            Some(path) => {
                let bytes =
                    fs::read(path).map_err(|error| ConfigError::Unreadable { path: path.clone(), error })?;
                let text = text::decode(bytes).map_err(|fault| faulty(vec![fault]))?;
                // What cannot be read would seem to be missing: the rules for the whole come after that.
                file::read(&text).map_err(faulty)?
            }
            None => Settings::default(),
        };
        check(settings.over(file)).map_err(faulty)
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::Unreadable { path, error } => {
                write!(f, "cannot read the configuration {}: {error}", path.display())
            }
            ConfigError::Faulty { path, faults } => {
                match path {
                    Some(path) => write!(f, "the configuration ({}) is not valid:", path.display())?,
                    None => write!(f, "the configuration is not valid:")?,
                }
                faults.iter().try_for_each(|fault| write!(f, "\n  {fault}"))
            }
        }
    }
}

impl std::error::Error for ConfigError {}

#[cfg(test)]
mod tests;
