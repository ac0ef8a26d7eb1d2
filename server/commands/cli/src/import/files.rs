//! Manages the results files of `tollgate import`. A results file is a copy of the input with each row's
//! outcome added, such as `leads.results.csv` for `leads.csv`. Later runs read these files to learn which
//! rows were already sent.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
    time::SystemTime,
};

use tollgate_import::Field;

use super::Args;
use crate::{Code, Failure};

/// A run reads this many of the newest files of results.
const EARLIER_FILES_MAX: usize = 10;

/// Results files and their backups are numbered from here. The first number is left out of the file's name.
const FIRST_NUMBER: u32 = 1;

/// The file that gets the results of this run.
pub struct ResultsFile {
    pub path: PathBuf,
    /// The temporary file that is written first, and renamed to `path` when it is complete.
    pub draft: PathBuf,
    /// The response fields that become columns.
    pub fields: Vec<Field>,
    /// The path after which backups are named.
    backup_base: PathBuf,
    /// Whether an earlier run's file at `path` is backed up. It may hold the user's corrections, or results
    /// that the proxy has erased.
    keeps_earlier_run: bool,
    /// The modification time of the file that this run has published last.
    published_at: Option<SystemTime>,
    /// The backup that only this run's partial results have caused, and its modification time.
    interim_backup: Option<(PathBuf, SystemTime)>,
}

/// Warns if `--results` names a workbook, which a spreadsheet program would refuse to open.
pub fn warn_of_workbook_name(args: &Args, is_json: bool) {
    let Some(path) = &args.results else { return };
    let extension = path.extension().unwrap_or_default();
    if ["xlsx", "xlsm", "xls", "ods", "numbers"]
        .iter()
        .any(|workbook| extension.eq_ignore_ascii_case(workbook))
    {
        let (format, fitting) = if is_json { ("JSON Lines", "jsonl") } else { ("CSV", "csv") };
        eprintln!(
            "warning: the results are {format}, and no workbook; name them {}",
            path.with_extension(fitting).display()
        );
    }
}

impl ResultsFile {
    /// Chooses the paths, and checks that they are writable. An existing file is normally backed up. A file
    /// named by `--results` is backed up only if `lacks_created_rows`, which means that earlier results have
    /// record ids that the new results will lack.
    pub fn prepare(args: &Args, is_json: bool, lacks_created_rows: bool) -> Result<ResultsFile, Failure> {
        // If the input is itself a results file, take the next number, so that the input is not overwritten.
        let number = number_of_input(args).map_or(FIRST_NUMBER, |number| number.saturating_add(1));
        let path = args.results.clone().unwrap_or_else(|| default_path(args, is_json, number));
        let backup_base = args.results.clone().unwrap_or_else(|| default_path(args, is_json, FIRST_NUMBER));
        let keeps_earlier_run = args.results.is_none() || lacks_created_rows;
        let mut draft = path.clone().into_os_string();
        draft.push(format!(".{}.part", std::process::id()));
        let file = ResultsFile {
            path,
            draft: draft.into(),
            fields: args.fields.clone(),
            backup_base,
            keeps_earlier_run,
            published_at: None,
            interim_backup: None,
        };

        file.check_writable().map_err(|error| {
            Failure::with_code(Code::Usage, cannot_write(&file.path, &error))
                .advise("Name another file with --results.")
        })?;
        Ok(file)
    }

    /// Creates and removes the draft, so that an unwritable place fails before any row is sent.
    fn check_writable(&self) -> io::Result<()> {
        let is_special = self.path == Path::new("-") || (self.path.exists() && !self.path.is_file());
        if is_special {
            return Err(io::Error::other("it is no regular file"));
        }
        let _draft = File::create(&self.draft)?;
        fs::remove_file(&self.draft)
    }

    pub fn discard_draft(&self) {
        // The draft does not exist if it was published, or never written.
        let _ = fs::remove_file(&self.draft);
    }

    /// Whether this run has published results before.
    pub fn is_published(&self) -> bool {
        self.published_at.is_some()
    }

    /// Puts the written results in their place. Returns where the earlier file is now, if it was kept.
    ///
    /// This run's own file is kept only if another program has changed it. Any file is kept if the draft
    /// `lacks_results` that it may have.
    pub fn publish(&mut self, lacks_results: bool) -> Result<Option<PathBuf>, Failure> {
        self.rename_draft(lacks_results).map_err(|error| Failure::new(cannot_write(&self.path, &error)))
    }

    /// Like `publish`, for the results so far. They never destroy an earlier run's file, which may be
    /// complete.
    pub fn publish_partial(&mut self, lacks_results: bool) -> Result<Option<PathBuf>, Failure> {
        let is_first = !self.is_published();
        let kept = self.publish(lacks_results || is_first)?;
        if is_first
            && !self.keeps_earlier_run
            && !lacks_results
            && let Some(backup) = &kept
            && let Ok(modified_at) = modified_at(backup)
        {
            self.interim_backup = Some((backup.clone(), modified_at));
        }
        Ok(kept)
    }

    /// Deletes the backup that only the partial results have caused, unless another program has changed it.
    /// Returns its path if it is gone.
    pub fn delete_interim_backup(&mut self) -> Option<PathBuf> {
        let (backup, kept_at) = self.interim_backup.take()?;
        if modified_at(&backup).ok()? != kept_at {
            return None;
        }
        fs::remove_file(&backup).ok()?;
        Some(backup)
    }

    fn rename_draft(&mut self, lacks_results: bool) -> io::Result<Option<PathBuf>> {
        let mut kept = None;
        if self.path.exists() && self.needs_backup(lacks_results)? && !are_equal(&self.path, &self.draft)? {
            kept = (FIRST_NUMBER..)
                .map(|number| backup_path_of(&self.backup_base, number))
                .find(|path| !path.exists());
        }
        if let Some(kept) = &kept {
            fs::rename(&self.path, kept)?;
        }
        let written_at = modified_at(&self.draft)?;
        fs::rename(&self.draft, &self.path)?;
        self.published_at = Some(written_at);
        Ok(kept)
    }

    fn needs_backup(&self, lacks_results: bool) -> io::Result<bool> {
        let Some(published_at) = self.published_at else {
            return Ok(self.keeps_earlier_run || lacks_results);
        };
        Ok(lacks_results || modified_at(&self.path)? != published_at)
    }
}

impl Drop for ResultsFile {
    fn drop(&mut self) {
        self.discard_draft();
    }
}

/// The files that earlier runs may have written, newest first, and without the input.
pub fn earlier_results(args: &Args, is_json: bool) -> Vec<PathBuf> {
    let prefix = format!("{}.results.", args.original_stem());
    let mut paths =
        files_beside(&default_path(args, is_json, FIRST_NUMBER), |name| name.starts_with(&prefix));
    if let Some(chosen_path) = &args.results {
        let prefix = format!("{}.earlier", stem(chosen_path));
        paths.push(chosen_path.clone());
        paths.extend(files_beside(chosen_path, |name| name.starts_with(&prefix)));
    }
    newest_except_input(paths, args)
}

/// The results beside the input that have the name of one of these imports, newest first.
pub fn results_of(imports: &BTreeSet<String>, args: &Args, is_json: bool) -> Vec<PathBuf> {
    let is_wanted = |name: &str| {
        name.rsplit_once(".results.").is_some_and(|(stem, _)| imports.contains(&Args::consumer_named(stem)))
    };
    newest_except_input(files_beside(&default_path(args, is_json, FIRST_NUMBER), is_wanted), args)
}

/// The newest results beside the input, of any import.
pub fn recent_results(args: &Args, is_json: bool) -> Vec<PathBuf> {
    newest_except_input(
        files_beside(&default_path(args, is_json, FIRST_NUMBER), |name| name.contains(".results.")),
        args,
    )
}

/// The files with the directory and the extension of `path`. A directory that cannot be listed counts as
/// empty.
fn files_beside(path: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let directory = path.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let wanted = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    wanted.map(|entry| entry.path()).filter(|other| other.extension() == path.extension()).collect()
}

fn modified_at(path: &Path) -> io::Result<SystemTime> {
    path.metadata()?.modified()
}

fn stem(path: &Path) -> String {
    path.file_stem().map_or(String::new(), |stem| stem.to_string_lossy().into_owned())
}

/// The name under which an earlier file is kept, such as `out.earlier.2.csv` for `out.csv`.
fn backup_path_of(chosen_path: &Path, number: u32) -> PathBuf {
    let number = number_suffix(number);
    let ending =
        chosen_path.extension().map_or(String::new(), |ending| format!(".{}", ending.to_string_lossy()));
    chosen_path.with_file_name(format!("{}.earlier{number}{ending}", stem(chosen_path)))
}

/// Keeps the newest files, without the input itself.
fn newest_except_input(mut paths: Vec<PathBuf>, args: &Args) -> Vec<PathBuf> {
    let input = args.file.canonicalize().ok();
    paths.retain(|path| path.is_file() && path.canonicalize().ok() != input);
    paths.sort_by_cached_key(|path| Reverse(modified_at(path).ok()));
    paths.truncate(EARLIER_FILES_MAX);
    paths
}

/// The path of the results without `--results`: `leads.results.csv` for number 1, then `leads.results.2.csv`.
fn default_path(args: &Args, is_json: bool, number: u32) -> PathBuf {
    let suffix = number_suffix(number);
    let ending = args
        .file
        .extension()
        .map_or(if is_json { "jsonl" } else { "csv" }.into(), |extension| extension.to_string_lossy());
    let name = format!("{}.results{suffix}.{ending}", args.original_stem());
    // Use the working directory if the input is a pipe such as /dev/fd/63, beside which no file can be
    // created.
    if args.file.is_file() { args.file.with_file_name(name) } else { name.into() }
}

fn number_suffix(number: u32) -> String {
    if number == FIRST_NUMBER { String::new() } else { format!(".{number}") }
}

/// The input's own number, if it is a results file: 1 for `leads.results.csv`, and 2 for
/// `leads.results.2.csv`.
fn number_of_input(args: &Args) -> Option<u32> {
    let file_stem = args.file_stem();
    let suffix = file_stem.strip_prefix(&format!("{}.results", args.original_stem()))?;
    if suffix.is_empty() {
        return Some(FIRST_NUMBER);
    }
    suffix.strip_prefix('.')?.parse().ok()
}

pub fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

/// Whether two files have the same content.
fn are_equal(first: &Path, second: &Path) -> io::Result<bool> {
    let first = BufReader::new(File::open(first)?);
    let mut second = BufReader::new(File::open(second)?);
    for byte in first.bytes() {
        if second.fill_buf()?.first() != Some(&byte?) {
            return Ok(false);
        }
        second.consume(1);
    }
    Ok(second.fill_buf()?.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparing_two_files_fails_if_one_cannot_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let empty = directory.path().join("empty.csv");
        fs::write(&empty, "").unwrap();
        assert!(are_equal(&empty, &empty).unwrap());
        // A directory can be opened, but not read.
        assert!(are_equal(directory.path(), &empty).is_err());
    }
}
