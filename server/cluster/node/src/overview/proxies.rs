//! Builds the overview's proxy rows from the proxies' reports. Each upstream (a proxy's route to one
//! resource) gets one row.

use tollgate_definitions::message::duration;
use tollgate_limiter::{ResourceName, Token};
use tollgate_monitor::{ProxyReport, ProxyUpstream};
use tollgate_proto::v1::{self, ProxyOverview};

use crate::convert::{
    deferred::{ErrorMessages, calls_to_wire},
    usage::proxy_detail,
};

/// Maximum number of proxy rows in one response.
const PROXY_ROWS_MAX: usize = 1_000;

/// Maximum number of proxy rows that include their list of bulk imports.
const ROWS_WITH_IMPORTS_MAX: usize = 100;

/// Maximum number of proxy rows that include their list of dead letters (deferred calls that have failed
/// permanently).
const ROWS_WITH_LETTERS_MAX: usize = 50;

/// Maximum number of failing tenants that a proxy row names.
const FAILING_TENANTS_MAX: usize = 3;

/// Builds the proxy rows, with problems first. A row for a template sums up all its instances, so it is shown
/// only if the access token may see all of them.
pub fn select(
    reports: &[ProxyReport],
    prefix: &str,
    template: Option<&ResourceName>,
    token: Option<&Token>,
) -> Vec<ProxyOverview> {
    let mut upstreams = covered_upstreams(reports, token);
    upstreams.retain(|(_, upstream)| {
        upstream.resource.as_str().starts_with(prefix)
            && template.is_none_or(|template| *template == upstream.resource)
    });
    upstreams.sort_by_key(|(_, upstream)| upstream.problem.is_empty());
    upstreams.truncate(PROXY_ROWS_MAX);

    let may_administer = token.is_none_or(|token| token.permissions.administration);
    let messages = if may_administer { ErrorMessages::Shown } else { ErrorMessages::Hidden };
    let mut rows: Vec<_> =
        upstreams.into_iter().map(|(report, upstream)| proxy_row(report, upstream, messages)).collect();
    clear_excess_lists(&mut rows);
    rows
}

/// Bounds the size of a response: only the first rows keep their lists of imports and dead letters.
fn clear_excess_lists(rows: &mut [ProxyOverview]) {
    let mut rows_with_imports = 0;
    let mut rows_with_letters = 0;
    for row in rows {
        let Some(v1::ProxyUpstream { deferred: Some(calls), .. }) = &mut row.upstream else { continue };
        rows_with_imports += usize::from(!calls.imports.is_empty());
        if rows_with_imports > ROWS_WITH_IMPORTS_MAX {
            calls.imports.clear();
        }
        rows_with_letters += usize::from(!calls.dead_letters.is_empty());
        if rows_with_letters > ROWS_WITH_LETTERS_MAX {
            calls.dead_letters.clear();
        }
    }
}

/// The rows of all proxies that the token covers, without the texts of errors.
pub fn all_proxies(reports: &[ProxyReport], token: Option<&Token>) -> Vec<ProxyOverview> {
    covered_upstreams(reports, token)
        .into_iter()
        .map(|(report, upstream)| proxy_row(report, upstream, ErrorMessages::Hidden))
        .collect()
}

/// The upstreams that the token covers, each with the report of its proxy.
fn covered_upstreams<'a>(
    reports: &'a [ProxyReport],
    token: Option<&Token>,
) -> Vec<(&'a ProxyReport, &'a ProxyUpstream)> {
    let mut covered = Vec::new();
    for report in reports {
        for upstream in &report.upstreams {
            if token.is_none_or(|token| token.covers_whole(&upstream.resource)) {
                covered.push((report, upstream));
            }
        }
    }
    covered
}

/// Builds the row for one upstream of a proxy.
fn proxy_row(report: &ProxyReport, upstream: &ProxyUpstream, messages: ErrorMessages) -> ProxyOverview {
    let ProxyUpstream { resource, calls, cached, waiting, longest_wait, problem, failures, deferred, .. } =
        upstream.clone();
    let tenants = upstream.failing_tenants.iter().take(FAILING_TENANTS_MAX);
    let tenants = tenants
        .map(|(name, detail)| v1::FailingTenant { resource: name.to_string(), detail: detail.clone() });
    let detail = proxy_detail(report, upstream);
    let failures = failures.into_iter().collect();
    let resource = resource.to_string();
    let longest_wait = Some(duration(longest_wait));
    ProxyOverview {
        address: report.address.clone(),
        period: Some(duration(report.period)),
        upstream: Some(v1::ProxyUpstream {
            resource,
            calls,
            cached,
            waiting,
            longest_wait,
            problem,
            detail,
            failures,
            deferred: deferred.map(|calls| calls_to_wire(*calls, messages)),
            failing_tenant_count: upstream.failing_tenant_count,
            failing_tenants: tenants.collect(),
            cause: upstream.cause.clone(),
            failing_tenants_by_cause: upstream.failing_tenants_by_cause.clone().into_iter().collect(),
            awaits_success: upstream.awaits_success,
            is_config_rejected: upstream.is_config_rejected,
            requires_tokens: upstream.requires_tokens,
            certificate_ends_in: upstream.certificate_ends_in.map(duration),
            lost_calls: Vec::new(),
        }),
    }
}
