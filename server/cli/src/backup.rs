//! `tollgate backup`.

use std::{
    env,
    fmt::Display,
    fs::File,
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use jiff::Timestamp;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tollgate_client::{Error, v1::ExportBackupRequest};
use tollgate_limiter::backup::{self, Head};

use super::{Code, Failure, Remote, table::thousands};

/// The arguments of the command.
#[derive(Debug, clap::Args)]
#[group(id = "backup")]
pub struct Args {
    /// The file to write or replace. Only you can read it. `-` writes to standard output.
    file: PathBuf,

    /// Export what the node that responds has, even if it has lost its quorum. The backup may lack the last changes.
    #[arg(long)]
    no_quorum: bool,

    /// Export the data directory of a stopped node, without changing it. Needs room for a temporary copy beside FILE.
    #[arg(long, value_name = "DIR", conflicts_with = "no_quorum")]
    data_dir: Option<PathBuf>,

    #[command(flatten)]
    remote: Remote,
}

/// Writes the backup. `of_data_dir` exports a data directory, and may use a second directory for temporary files.
///
/// # Errors
///
/// What went wrong, and what to do about it. An earlier file of that name stays as it was.
pub async fn run<E: Display>(
    args: Args,
    of_data_dir: impl FnOnce(&Path, &Path) -> Result<Vec<u8>, E>,
) -> Result<ExitCode, Failure> {
    let Args { file: path, no_quorum, data_dir, remote } = args;
    let unwritable = |error: io::Error| Failure::new(format!("cannot write {}: {error}", path.display()));
    let directory = directory_of(&path)?;
    let temporary = directory.map(NamedTempFile::new_in).transpose().map_err(unwritable)?;
    let file = match &data_dir {
        Some(data_dir) => of_data_dir(data_dir, &directory.map_or_else(env::temp_dir, Path::to_owned))
            .map_err(|error| Failure::new(error.to_string()))?,
        None => {
            remote.client()?.cluster().back_up(ExportBackupRequest { no_quorum }).await.map_err(advise)?
        }
    };
    let head = backup::check(&file).map_err(|unusable| Failure::new(format!("the backup {unusable}")))?;
    let may_be_stale = no_quorum || data_dir.is_some();
    let text = text(&head, may_be_stale);
    match (temporary, directory) {
        (Some(temporary), Some(directory)) => {
            persist(temporary, &file, &path, directory).map_err(unwritable)?;
            let json = || json!({ "file": path.to_string_lossy(), "backup": head_json(&head), "may_be_stale": may_be_stale });
            remote.output.print(|| text, json)?;
        }
        _ => {
            io::stdout().write_all(&file).and_then(|()| io::stdout().flush()).map_err(unwritable)?;
            eprintln!("{text}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The directory of the file; `None` for standard output.
fn directory_of(path: &Path) -> Result<Option<&Path>, Failure> {
    let refuse = |problem: String| Err(Failure::with(Code::Usage, problem));
    if path.as_os_str() == "-" {
        return match io::stdout().is_terminal() {
            true => refuse("a backup is not text: name a file, or redirect standard output".to_owned()),
            false => Ok(None),
        };
    }
    // The file is replaced by another one, which must not happen to a device or to the link /dev/stdout.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return refuse(format!(
            "{} is not a regular file: name one, or `-` for standard output",
            path.display()
        ));
    }
    Ok(Some(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))))
}

/// After a crash there is the old file or the new one, whole. A temporary file has mode 0600.
fn persist(mut temporary: NamedTempFile, bytes: &[u8], path: &Path, directory: &Path) -> io::Result<()> {
    temporary.write_all(bytes)?;
    temporary.as_file().sync_all()?;
    temporary.persist(path)?;
    File::open(directory)?.sync_all()
}

fn advise(error: Error) -> Failure {
    let advice = match &error {
        Error::Unavailable { reason, .. } if reason == "NO_LEADER" => {
            "If the quorum is lost for good, add --no-quorum to export what this node has."
        }
        Error::Other(status) if status.code() == tonic::Code::Unimplemented => {
            "This node is older than version 0.3.0. Upgrade it, or stop it and use --data-dir."
        }
        _ => return error.into(),
    };
    Failure::from(error).advise(advice)
}

fn text(head: &Head, may_be_stale: bool) -> String {
    let stale = if may_be_stale {
        "\nThis node may lack the last changes: of several backups, keep the highest entry."
    } else {
        ""
    };
    format!(
        "backed up {}{stale}\nA restore cannot know later use, so it pauses each resource until that use no longer counts.",
        head_text(head)
    )
}

/// What a backup contains.
pub(crate) fn head_text(head: &Head) -> String {
    let (resources, tokens) = (thousands(head.resources), head.tokens.len());
    let (cluster, entry, at) = (head.cluster.escape_debug(), head.entry, last_change(head));
    format!(
        "cluster {cluster} as of entry {entry} (last change {at:.0}): resources {resources}, tokens {tokens}"
    )
}

pub(crate) fn head_json(head: &Head) -> Value {
    json!({
        "cluster": head.cluster,
        "entry": head.entry,
        "last_change": last_change(head).to_string(),
        "resources": head.resources,
        "tokens": head.tokens.len(),
    })
}

fn last_change(head: &Head) -> Timestamp {
    Timestamp::from_nanosecond(head.now.wall.0.into()).unwrap_or_default()
}
