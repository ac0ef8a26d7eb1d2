//! Gives an operation to the calls that name none, at vendors that count such calls under an ordinary limit.
//!
//! A catch-all limit has its own counter, so named and unnamed calls together would get twice the vendor's
//! rate. The leader fills the operation in before a request is logged, so `apply` never sees these defaults.

use std::collections::BTreeMap;

use crate::{
    limits::request,
    model::{Acquire, DefaultLabels, Label, Limit, Resource, UnknownOperations, glob::matches},
    query::View,
};

impl View<'_> {
    /// The labels under which a call counts if its operation selects no limit. `by_vendor` has the presets'
    /// defaults. `None` also if these labels would make the call invalid, or let it escape a limit.
    pub fn default_labels<'d>(
        &self,
        by_vendor: &'d BTreeMap<String, DefaultLabels>,
        call: &Acquire,
    ) -> Option<&'d DefaultLabels> {
        let resource = self.limiter.state_or_template(&call.resource)?.limits.written_definition();
        let default = by_vendor.get(resource.feedback.vendor.as_str())?;
        if !is_unnamed(resource, &call.operation) || !resource.selects(default.operation.as_str()) {
            return None;
        }
        let subject = if call.subject.is_empty() { &default.subject } else { &call.subject };
        let named =
            Acquire { operation: default.operation.clone(), subject: subject.clone(), ..call.clone() };
        // A call that states Shopify's points, even 0, would escape their limit as a REST call.
        let is_escaped = |limit: &Limit| {
            let is_stated = limit.dimension.as_ref().is_none_or(|name| call.amounts.contains_key(name));
            is_stated && !limit.catch_all && limit.counts(&call.operation) && !limit.counts(&named.operation)
        };
        let is_valid = request::check(resource, &named).is_ok();
        (is_valid && !resource.limits.iter().any(is_escaped)).then_some(default)
    }
}

/// Whether the resource accepts the operation, although its definition does not mention it, and has a
/// catch-all limit for it.
fn is_unnamed(resource: &Resource, operation: &Label) -> bool {
    let name = operation.as_str();
    let mut excluded = resource.limits.iter().flat_map(|limit| &limit.excluded_operations);
    let is_mentioned = resource.selects(name)
        || resource.lists(name)
        || excluded.any(|pattern| matches(pattern.as_str(), name));
    let is_refused = !name.is_empty() && resource.known_operations.others == UnknownOperations::Refuse;
    !is_mentioned
        && !is_refused
        && resource.limits.iter().any(|limit| limit.catch_all && limit.counts(operation))
}
