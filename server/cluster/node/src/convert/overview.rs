//! Parses the status reports that proxies send to the cluster, and their claims of OAuth refresh tokens.
//!
//! A report has one entry for each upstream. An entry can list dead letters (stored calls that the proxy gave
//! up on), bulk imports, and failing tenants (customer accounts without an OAuth access token). The leader
//! keeps the reports in memory, so their lists and texts have size limits.
//!
//! [`Fields`] collects the invalid fields of a request. [`visible`] normalises names, so that names that look
//! equal are equal.

use std::{collections::BTreeMap, ops::RangeInclusive};

use tollgate_definitions::{
    message::{Fields, Invalid},
    text::visible,
};
use tollgate_limiter::{CallGroup, FailureCause, Label, LostCalls, Nanos, RefreshClaim, ResourceName};
use tollgate_monitor::{ProxyReport, ProxyUpstream};
use tollgate_proto::v1;

use super::deferred;

/// Allowed length of a proxy's address, which is a host name and a port.
const ADDRESS_BYTES: RangeInclusive<usize> = 1..=259;
const PERIOD: RangeInclusive<Nanos> = Nanos::from_millis(1)..=Nanos::from_secs(3600);
const UPSTREAMS_MAX: usize = 1_000;
const PROBLEM_BYTES_MAX: usize = 32;
pub(super) const DETAIL_BYTES_MAX: usize = 500;
const DEAD_LETTERS_MAX: usize = 100;
const IMPORTS_MAX: usize = 100;
const FAILING_TENANTS_MAX: usize = 500;
const CAUSES_MAX: usize = 32;

/// Parses and validates a `ReportProxy` request. `period` is the interval that the report's counts cover, and
/// `stays` says whether the proxy expects to keep running.
pub fn proxy_report(request: v1::ReportProxyRequest) -> Result<ProxyReport, Invalid> {
    let v1::ReportProxyRequest { address, period, upstreams, stays } = request;
    let mut fields = Fields::default();
    check_address(&mut fields, &address);
    let period = fields.span_within("period", period, PERIOD);
    if period.is_none() {
        fields.reject("period", "is required");
    }
    check_totals(&mut fields, &upstreams);

    let mut parsed = Vec::new();
    for (index, wire) in upstreams.iter().take(UPSTREAMS_MAX).enumerate() {
        parsed.extend(fields.nested(&format!("upstreams[{index}]"), |fields| parse_upstream(fields, wire)));
    }
    let period = fields.finish(period)?;
    Ok(ProxyReport { address, period, upstreams: parsed, stays })
}

/// Checks the bounds that apply to all upstreams of a report together.
fn check_totals(fields: &mut Fields, upstreams: &[v1::ProxyUpstream]) {
    let mut dead_letters = 0;
    let mut imports = 0;
    let mut failing_tenants = 0;
    for upstream in upstreams {
        failing_tenants += upstream.failing_tenants.len();
        if let Some(calls) = &upstream.deferred {
            dead_letters += calls.dead_letters.len();
            imports += calls.imports.len();
        }
    }

    if upstreams.len() > UPSTREAMS_MAX {
        fields.reject("upstreams", format_args!("must be at most {UPSTREAMS_MAX}, not {}", upstreams.len()));
    }
    if dead_letters > DEAD_LETTERS_MAX {
        fields
            .reject("upstreams", format_args!("must have at most {DEAD_LETTERS_MAX} dead letters together"));
    }
    if upstreams.iter().map(|upstream| upstream.lost_calls.len()).sum::<usize>() > LostCalls::PER_REPORT_MAX {
        fields.reject(
            "upstreams",
            format_args!("must have at most {} entries of lost calls together", LostCalls::PER_REPORT_MAX),
        );
    }
    if imports > IMPORTS_MAX {
        fields.reject("upstreams", format_args!("must have at most {IMPORTS_MAX} imports together"));
    }
    if failing_tenants > FAILING_TENANTS_MAX {
        fields.reject(
            "upstreams",
            format_args!("must have at most {FAILING_TENANTS_MAX} failing tenants together"),
        );
    }
}

/// Rejects control characters, because the command line prints the address to terminals.
fn check_address(fields: &mut Fields, address: &str) {
    if !ADDRESS_BYTES.contains(&address.len()) || !address.bytes().all(|byte| byte.is_ascii_graphic()) {
        fields
            .reject("address", format_args!("must be 1 to {} visible ASCII characters", ADDRESS_BYTES.end()));
    }
}

/// Checks a text that terminals and pages will show.
pub(super) fn plain_text(fields: &mut Fields, field: &str, text: &str, bytes_max: usize) -> String {
    if text.len() > bytes_max || text.contains(char::is_control) {
        fields.reject(field, format_args!("must be at most {bytes_max} bytes without control characters"));
    }
    text.to_owned()
}

fn parse_upstream(fields: &mut Fields, wire: &v1::ProxyUpstream) -> Option<ProxyUpstream> {
    let resource = fields.name("resource", ResourceName::or_template(&visible(&wire.resource)));
    let cached = fields.within("cached", wire.cached, 0..=wire.calls);
    let longest_wait = fields.span_or("longest_wait", wire.longest_wait, Nanos::ZERO);
    check_problem_codes(fields, wire);
    let detail = plain_text(fields, "detail", &wire.detail, DETAIL_BYTES_MAX);
    check_call_failures(fields, wire);
    let failing_tenants = parse_failing_tenants(fields, wire);
    let mut deferred = None;
    if let Some(calls) = &wire.deferred {
        deferred = Some(Box::new(fields.nested("deferred", |fields| deferred::calls(fields, calls))));
    }

    let resource = resource?;
    let mut lost_calls = Vec::new();
    for (index, lost) in wire.lost_calls.iter().take(LostCalls::PER_REPORT_MAX).enumerate() {
        lost_calls.extend(
            fields
                .nested(&format!("lost_calls[{index}]"), |fields| parse_lost_calls(fields, lost, &resource)),
        );
    }
    Some(ProxyUpstream {
        lost_calls,
        detail,
        failing_tenants,
        failing_tenant_count: wire.failing_tenant_count,
        deferred,
        failures: wire.failures.clone().into_iter().collect(),
        resource,
        calls: wire.calls,
        cached,
        waiting: wire.waiting,
        longest_wait,
        problem: wire.problem.clone(),
        cause: wire.cause.clone(),
        failing_tenants_by_cause: wire.failing_tenants_by_cause.clone().into_iter().collect(),
        awaits_success: wire.awaits_success,
        is_config_rejected: wire.is_config_rejected,
        requires_tokens: wire.requires_tokens,
        certificate_ends_in: wire
            .certificate_ends_in
            .map(|time| fields.span("certificate_ends_in", Some(time))),
    })
}

fn parse_lost_calls(fields: &mut Fields, wire: &v1::LostCalls, upstream: &ResourceName) -> Option<LostCalls> {
    let resource = fields.name("resource", ResourceName::new(&visible(&wire.resource)))?;
    // The sender's token is checked only against the upstream's resource.
    if resource != *upstream && !upstream.is_template_for(&resource) {
        fields.reject("resource", "must be the upstream's resource, or one of its instances");
    }
    let consumer = fields.name("consumer", Label::new(&visible(&wire.consumer)))?;
    let endpoint = fields.name("endpoint", Label::new(&visible(&wire.endpoint)))?;
    let cause = [FailureCause::HungUp, FailureCause::TokenExpired]
        .into_iter()
        .find(|cause| cause.to_string() == wire.cause)?;
    (wire.calls > 0).then_some(LostCalls {
        resource,
        group: CallGroup { consumer, endpoint },
        cause,
        calls: wire.calls,
    })
}

/// Checks the codes that say what is wrong with the upstream or its tenants.
fn check_problem_codes(fields: &mut Fields, wire: &v1::ProxyUpstream) {
    check_problem_code(fields, "problem", &wire.problem);
    check_problem_code(fields, "cause", &wire.cause);
    if wire.failing_tenants_by_cause.len() > CAUSES_MAX {
        fields.reject("failing_tenants_by_cause", format_args!("must have at most {CAUSES_MAX} causes"));
    }
    for code in wire.failing_tenants_by_cause.keys().take(CAUSES_MAX) {
        check_problem_code(fields, "failing_tenants_by_cause", code);
    }
}

/// Checks the format of a problem code, such as `GONE`. An empty code is valid.
fn check_problem_code(fields: &mut Fields, field: &str, code: &str) {
    if code.len() > PROBLEM_BYTES_MAX || !code.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'_')) {
        fields.reject(
            field,
            format_args!("must be at most {PROBLEM_BYTES_MAX} capital letters and underscores"),
        );
    }
}

/// Checks the keys of `failures`, which say how single calls failed.
fn check_call_failures(fields: &mut Fields, wire: &v1::ProxyUpstream) {
    if wire.failures.len() > CAUSES_MAX || !wire.failures.keys().all(|cause| is_valid_call_failure(cause)) {
        let problem = format_args!(
            "must have at most {CAUSES_MAX} causes of up to {PROBLEM_BYTES_MAX} small letters, digits and underscores"
        );
        fields.reject("failures", problem);
    }
}

/// Whether `cause` is well formed as the cause of a failed call, such as `503` or `timeout`.
fn is_valid_call_failure(cause: &str) -> bool {
    cause.len() <= PROBLEM_BYTES_MAX
        && cause.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

fn parse_failing_tenants(fields: &mut Fields, wire: &v1::ProxyUpstream) -> BTreeMap<ResourceName, String> {
    let mut failing_tenants = BTreeMap::new();
    for (index, tenant) in wire.failing_tenants.iter().take(FAILING_TENANTS_MAX).enumerate() {
        let field = format!("failing_tenants[{index}]");
        failing_tenants.extend(fields.nested(&field, |fields| failing_tenant(fields, tenant)));
    }
    failing_tenants
}

/// Parses the name of a failing tenant's instance, and the description of its failure.
fn failing_tenant(fields: &mut Fields, wire: &v1::FailingTenant) -> Option<(ResourceName, String)> {
    let detail = plain_text(fields, "detail", &wire.detail, DETAIL_BYTES_MAX);
    let resource = fields.name("resource", ResourceName::new(&visible(&wire.resource)))?;
    Some((resource, detail))
}

/// Parses and validates a `ClaimRefresh` request, with which a proxy reserves an OAuth refresh token so that
/// no other proxy uses it at the same time. `grant` identifies the OAuth grant, and `lasts` is the duration
/// of the claim.
pub fn refresh_claim(request: v1::ClaimRefreshRequest) -> Result<RefreshClaim, Invalid> {
    let v1::ClaimRefreshRequest { resource, grant, version, address, lasts } = request;
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::or_template(&visible(&resource)));
    check_address(&mut fields, &address);
    let lasts =
        fields.span_within("lasts", lasts, Nanos::ZERO..=RefreshClaim::LASTS_MAX).unwrap_or(Nanos::ZERO);
    fields.finish(resource.map(|resource| RefreshClaim {
        resource,
        grant,
        version,
        proxy: address,
        lasts,
        // The leader fills in `team` from the caller's access token.
        team: None,
    }))
}
