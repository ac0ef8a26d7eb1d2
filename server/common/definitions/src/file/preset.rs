//! What `preset = "salesforce:enterprise"` in a file refers to: one plan of a vendor's preset. The plan
//! expands to the definition from which the resource starts. The crate `tollgate_vendors` has the presets,
//! and implements these traits.

use std::collections::BTreeMap;

use tollgate_proto::v1;

/// The presets that a file can name.
pub trait PresetCatalog {
    /// Finds a plan by a name such as `salesforce:enterprise`.
    ///
    /// # Errors
    ///
    /// Says which name is unknown, and what was probably meant.
    fn find_plan(&self, name: &str) -> Result<Box<dyn PresetPlan + '_>, String>;
}

/// One plan of a vendor's preset.
pub trait PresetPlan {
    /// The parameters on which its amounts depend.
    fn parameters(&self) -> &[Parameter];

    /// Whether the definition depends on this parameter.
    fn uses(&self, parameter: &str) -> bool;

    /// Builds the definition, without a name. Parameters that are not `given` have their defaults.
    /// `keys` are the names of the resource's API keys.
    fn expand(&self, given: &BTreeMap<String, u64>, keys: &[String]) -> v1::Resource;
}

/// A parameter on which amounts depend, such as the number of licences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter's key in a resource's `parameters`.
    pub name: String,
    /// A human-readable description.
    pub description: String,
    /// The value if a resource states none. For a required parameter, this is only an example.
    pub default: u64,
    /// A resource must state the value.
    pub is_required: bool,
    /// The largest allowed value.
    pub most: u64,
}

impl Parameter {
    /// Checks a value; the error says which values are allowed.
    pub fn check(&self, value: u64) -> Result<(), String> {
        // A required parameter must be at least 1. An optional parameter may be 0.
        let least = u64::from(self.is_required);
        if (least..=self.most).contains(&value) {
            Ok(())
        } else {
            Err(format!("must be {least} to {}, not {value}", self.most))
        }
    }
}
