//! Shares vendors' results: among identical requests, and among the proxies' caches.

mod cache;
mod coalesce;
mod coalesced;
mod invalidations;
mod refresh_claims;
mod result_ends;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    coalesce::{call_under_way, check_result, forget_results},
    coalesced::Coalesced,
    invalidations::Invalidations,
    refresh_claims::RefreshClaims,
    result_ends::ResultEnds,
};
