//! Keeps a request from passing a limit on tokens or points unnoticed.
//!
//! The node never sees the body of a vendor call, so it cannot derive LLM tokens or the points of a query. A
//! preset's own limit then relies on the vendor's figures. The vendor knows nothing of a limit that the user
//! has added, so that limit rejects the request.

use http::Method;
use tollgate_definitions::message::Invalid;
use tollgate_limiter::{Acquire, Limit, Resource};
use tollgate_vendors::{preset::Preset, route::Settings, usage};

/// Whether a limit cannot count a request that states no amounts, although its route uses the limit's
/// dimension. `acquire` already has the amounts that the route yields.
///
/// # Errors
///
/// Such a limit is enforced, and is not the preset's own.
pub(super) fn lacks_amounts(
    acquire: &Acquire,
    method: &Method,
    route: &Settings,
    resource: &Resource,
    preset: &Preset,
) -> Result<bool, Invalid> {
    let mut lacks_amounts = false;
    for limit in resource.limits.iter().filter(|limit| limit.counts(&acquire.operation)) {
        let Some(dimension) = &limit.dimension else { continue };
        if !uses(route, method, dimension.as_str()) || acquire.amounts.contains_key(dimension) {
            continue;
        }
        if requires_amounts(limit, preset) {
            let problem = format!(
                "is required, because this call uses `{dimension}`, which limit `{}` of {} counts: state an \
                 estimate and correct it at the release, or send the call through the proxy, which counts by itself",
                limit.name, acquire.resource
            );
            return Err(Invalid::field("amounts", problem));
        }
        lacks_amounts = true;
    }
    Ok(lacks_amounts)
}

/// Whether [`lacks_amounts`] can fail for any request at this resource.
pub(super) fn can_reject(resource: &Resource, preset: &Preset) -> bool {
    resource.limits.iter().any(|limit| requires_amounts(limit, preset))
}

fn requires_amounts(limit: &Limit, preset: &Preset) -> bool {
    limit.dimension.is_some() && !limit.shadow && !is_of_preset(limit, preset)
}

fn uses(route: &Settings, method: &Method, dimension: &str) -> bool {
    // A GET has no prompt, because it only fetches an earlier response.
    let has_prompt = route.usage.is_some() && !method.is_safe();
    (has_prompt && usage::DIMENSIONS.contains(&dimension))
        || route.amount.as_ref().is_some_and(|(name, _)| name == dimension)
}

fn is_of_preset(limit: &Limit, preset: &Preset) -> bool {
    preset.plans.iter().flat_map(|plan| &plan.limits).any(|known| known.name == limit.name.as_str())
}
