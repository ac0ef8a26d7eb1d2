//! Resources as TOML files: `tollgate resource apply` reads them, and `tollgate resource get --output toml`
//! writes them.
//!
//! ```toml
//! [[resource]]
//! name = "salesforce/acme"
//!
//! [[resource.limit]]
//! name = "daily"
//! kind = "sliding_window"
//! amount = 100_000
//! period = "24h"
//! ```
//!
//! The keys are the fields of `resource.proto`. A list of tables has a singular key (`limit` for `limits`),
//! an enum is a lower-case word, and a duration is a string such as `500ms` or `24h`.
//! `deploy/resources.example.toml` is a commented example.
//!
//! `limits = ["10/s", "25 at once"]` adds limits in their [short form](crate::short_limit).
//!
//! A resource can start from a preset, Tollgate's description of a vendor's limits. The file then sets only
//! the fields that differ, and refers to limits by name. A file that is written from the server's definition
//! does not refer to a preset.
//!
//! ```toml
//! [[resource]]
//! name = "salesforce/acme"
//! preset = "salesforce:enterprise"
//! parameters = { licences = 120 }
//!
//! [[resource.limit]]
//! name = "concurrent"
//! counts_after = "19500ms"
//! ```

mod field_names;
mod limit;
mod preset;
mod read;
mod resource;
mod spread;
mod table;
mod write;

use std::fmt;

pub use limit::read_limits;
pub use preset::{Parameter, PresetCatalog, PresetPlan};
pub use read::read;
pub use write::write;

use crate::toml_reader::Fault;

/// All faults of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultyFile(pub Vec<Fault>);

impl FaultyFile {
    /// Whether the file's only fault is that it has no `[[resource]]`. A file with only upstreams has this
    /// fault.
    pub fn only_lacks_resources(&self) -> bool {
        self.0.iter().all(|fault| fault.problem == read::NO_RESOURCES)
    }
}

impl fmt::Display for FaultyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the resources are not valid:")?;
        self.0.iter().try_for_each(|fault| write!(f, "\n  {fault}"))
    }
}

impl std::error::Error for FaultyFile {}

#[cfg(test)]
pub(crate) mod tests;
