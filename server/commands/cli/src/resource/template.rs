//! The text and notes that the `resource` commands print about templates and their instances.

use tollgate_client::{
    Client, Error,
    v1::{GetOverviewRequest, InstancesOverview, Resource},
};
use tollgate_vendors::{preset::Presets, usage::family_of};

use crate::table::thousands;

pub fn is_template(name: &str) -> bool {
    name.ends_with("/*")
}

/// Reads the summary of a template's instances. Returns `None` for any other resource.
pub async fn summary(client: &Client, name: &str) -> Result<Option<InstancesOverview>, Error> {
    if !is_template(name) {
        return Ok(None);
    }
    // The summary covers all instances whatever the page size, so ask for the smallest page.
    let request = GetOverviewRequest { template: name.to_owned(), page_size: 1, ..Default::default() };
    Ok(client.resources().overview(request).await?.instances)
}

/// Warns if an instance is named after an LLM model whose calls the proxy counts under another name.
pub fn warn_if_counted_as_family(resource: &Resource) {
    if let Some(family) = family(resource) {
        eprintln!("note: {}: the proxy counts this model's calls on its family, {family}", resource.name);
    }
}

/// The resource of the model's family: the group of models that share the vendor's limits. `None` if that is
/// the instance itself, or if the resource is no instance with a built-in preset.
fn family(instance: &Resource) -> Option<String> {
    if instance.template.is_empty() {
        return None;
    }
    let rules = instance.feedback.as_ref()?;
    let (preset, _) = Presets::embedded().select(&rules.vendor).ok()?;
    let (parent, model) = instance.name.rsplit_once('/')?;
    let family = family_of(&preset.families, model);
    if family == model { None } else { Some(format!("{parent}/{family}")) }
}

/// Says that a resource is a template or an instance. Returns `None` for any other resource.
pub fn kind(resource: &Resource) -> Option<String> {
    match (resource.instances, resource.template.as_str()) {
        (Some(number), _) => Some(format!("a template with {}", instances(number))),
        (None, "") => None,
        (None, template) => Some(format!("an instance of {template}")),
    }
}

/// Formats a count, such as `1 instance` or `1,200 instances`.
pub fn instances(number: u64) -> String {
    format!("{} instance{}", thousands(number), if number == 1 { "" } else { "s" })
}
