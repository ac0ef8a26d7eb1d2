//! `tollgate preset`: shows and checks vendor presets. It needs no cluster.

mod json;
mod reading;
mod routes;
mod text;

use std::{
    path::{self, Path, PathBuf},
    process::ExitCode,
};

use serde_json::json;
use tollgate_vendors::preset::{self, OwnPresets, Plan, Preset, PresetFileError, Presets};

use super::{Failure, Output, failure::Code};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,

    /// The output format.
    #[arg(long, global = true, value_name = "FORM", value_enum, default_value_t)]
    output: Output,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Lists the vendors and their plans.
    List {
        #[command(flatten)]
        own: OwnPresets,
    },
    /// Shows a preset: its resource, its operations and how it interprets the vendor's responses.
    Show {
        /// The preset, such as hubspot:professional. Without a plan, shows the lowest paid plan.
        name: String,
        /// Print the vendor's whole preset file, as a starting point for your own.
        #[arg(long)]
        toml: bool,
        #[command(flatten)]
        own: OwnPresets,
    },
    /// Shows what a preset reads from a vendor response. Use it to test a preset on a real response.
    Read(reading::Args),
    /// Validates your own preset file without using it.
    Check {
        /// The preset file (TOML), in the format of the files in server/common/vendors/presets.
        file: PathBuf,
    },
}

/// A note for a preset that recognises a refusal by its error code (`limited`), but does not say where the
/// body has that code (`code_at`). This is not an error, because the vendor's bodies may not be JSON, or may
/// contain no code.
const NO_CODE_AT: &str = "
  without `code_at`, the preset reads no error code from bodies: `limited` with a `code` applies only if clients send the code \
                          (`error_code`)";

pub fn run(args: Args) -> Result<ExitCode, Failure> {
    match args.command {
        Command::List { own } => {
            let presets = load(&own)?;
            args.output.print(|| text::list(&presets), || json::list(&presets))?;
        }
        Command::Show { name, toml, own } => {
            let presets = load(&own)?;
            let (preset, plan) = select(&presets, &name)?;
            if toml {
                args.output.print(|| preset.text.clone(), || json!({ "toml": preset.text }))?
            } else {
                args.output.print(|| text::show(preset, plan), || json::show(preset, plan))?
            }
        }
        Command::Read(reading) => reading::run(args.output, reading)?,
        Command::Check { file } => check_file(args.output, &file)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn check_file(output: Output, file: &Path) -> Result<(), Failure> {
    let preset = preset::read_file(file).map_err(failure)?;
    let vendor = &preset.vendor;
    let plans = preset.plans.len();
    let needs_codes = preset.needs_codes_of_clients();
    let plural = if plans == 1 { "" } else { "s" };
    let mut text = format!("{} is valid: {vendor}, {plans} plan{plural}", file.display());
    if needs_codes {
        text += NO_CODE_AT;
    }
    let json = json!({ "vendor": vendor, "plans": plans, "needs_codes_of_clients": needs_codes });
    output.print(|| text, || json)
}

fn select<'p>(presets: &'p Presets, name: &str) -> Result<(&'p Preset, &'p Plan), Failure> {
    presets.select(name).map_err(|problem| {
        Failure::with_code(Code::NotFound, format!("preset {problem}"))
            .advise("`tollgate preset list` shows all presets; to use your own, add --preset-file FILE.")
    })
}

/// Loads the built-in presets and the user's own.
pub fn load(own: &OwnPresets) -> Result<Presets, Failure> {
    Ok(preset::load(&own.files).map_err(failure)?.presets)
}

/// Validates the user's preset files and returns their absolute paths.
pub fn absolute_paths(own: &OwnPresets) -> Result<Vec<PathBuf>, Failure> {
    load(own)?;
    let absolute = |file: &PathBuf| path::absolute(file).map_err(|error| Failure::new(error.to_string()));
    own.files.iter().map(absolute).collect()
}

fn failure(error: PresetFileError) -> Failure {
    let code = match error {
        PresetFileError::Unreadable { .. } => Code::Error,
        PresetFileError::Faulty { .. } | PresetFileError::Empty { .. } | PresetFileError::Twice { .. } => {
            Code::Usage
        }
    };
    Failure::with_code(code, error.to_string())
}
