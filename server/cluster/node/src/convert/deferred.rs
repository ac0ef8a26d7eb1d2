//! Converts the messages about deferred calls. A dead letter is a deferred call that the proxy has given up
//! on. It is `unknown` if the vendor may have performed it, and otherwise `failed`. An import is a group of
//! deferred calls whose consumer name starts with `import/`.
//!
//! Proxies describe these calls in their status reports. An operator can retry dead letters, or pause, resume
//! or cancel an import. The cluster passes such a request to a proxy in the response to the proxy's next
//! report.

use tollgate_definitions::{
    message::{Fields, Invalid, duration},
    text::visible,
};
use tollgate_limiter::{Nanos, ResourceName};
use tollgate_monitor::{DeadLetter, DeferredCalls, Import, ImportChange, ProxyRequest};
use tollgate_proto::v1;

use super::overview::{DETAIL_BYTES_MAX, plain_text};

const DEAD_LETTERS_MAX: usize = 5;
const ERRORS_MAX: usize = 8;
const IMPORTS_MAX: usize = 10;
const TEXT_BYTES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 256;
const ID_BYTES_MAX: usize = 64;

/// Parses and validates a proxy's summary of the deferred calls for one upstream (vendor API). Records errors
/// in `fields`.
pub fn calls(fields: &mut Fields, wire: &v1::DeferredCalls) -> DeferredCalls {
    let dead_letters =
        parse_list(fields, "dead_letters", &wire.dead_letters, DEAD_LETTERS_MAX, parse_dead_letter);
    let imports = parse_list(fields, "imports", &wire.imports, IMPORTS_MAX, parse_import);
    let errors = Vec::from_iter(&wire.failed_by_error);
    let failed_by_error =
        parse_list(fields, "failed_by_error", &errors, ERRORS_MAX, |fields, (error, count)| {
            (plain_text(fields, "error", error, TEXT_BYTES_MAX), **count)
        });

    DeferredCalls {
        dead_letters,
        imports,
        failed_by_error,
        store: wire.store_id,
        failing_callbacks: wire.failing_callbacks,
        not_found: fields.within("not_found", wire.not_found, 0..=wire.failed),
        store_used_percent: wire.store_used_percent.min(100),
        waiting: wire.waiting,
        paused: if wire.paused == 0 { None } else { Some(wire.paused) },
        finished: wire.finished,
        oldest_age: fields.span_or("oldest_age", wire.oldest_age, Nanos::ZERO),
        ends_in: parse_ends_in(fields, wire.ends_in),
        failed: wire.failed,
        unknown: wire.unknown,
        notice: plain_text(fields, "notice", &wire.notice, DETAIL_BYTES_MAX),
    }
}

/// Parses up to `count_max` entries of the list `field`, and records an error if the list is longer.
fn parse_list<W, T>(
    fields: &mut Fields,
    field: &str,
    entries: &[W],
    count_max: usize,
    parse: fn(&mut Fields, &W) -> T,
) -> Vec<T> {
    if entries.len() > count_max {
        fields.reject(field, format_args!("must be at most {count_max}"));
    }
    let mut parsed = Vec::new();
    for (index, entry) in entries.iter().take(count_max).enumerate() {
        parsed.push(fields.nested(&format!("{field}[{index}]"), |fields| parse(fields, entry)));
    }
    parsed
}

/// Parses the estimated time until the calls are done. An absent estimate stays absent.
fn parse_ends_in(fields: &mut Fields, ends_in: Option<prost_types::Duration>) -> Option<Nanos> {
    ends_in.map(|stated| fields.span_or("ends_in", Some(stated), Nanos::ZERO))
}

fn parse_import(fields: &mut Fields, wire: &v1::Import) -> Import {
    Import {
        consumer: plain_text(fields, "consumer", &wire.consumer, NAME_BYTES_MAX),
        team: plain_text(fields, "team", &wire.team, NAME_BYTES_MAX),
        counts: [wire.waiting, wire.paused, wire.succeeded, wire.failed, wire.unknown, wire.cancelled],
        ends_in: parse_ends_in(fields, wire.ends_in),
    }
}

fn import_to_wire(Import { consumer, team, counts, ends_in }: Import) -> v1::Import {
    let [waiting, paused, succeeded, failed, unknown, cancelled] = counts;
    v1::Import {
        consumer,
        team,
        waiting,
        paused,
        succeeded,
        failed,
        unknown,
        cancelled,
        ends_in: ends_in.map(duration),
    }
}

fn parse_dead_letter(fields: &mut Fields, wire: &v1::DeadLetter) -> DeadLetter {
    let mut text = |field, text: &String| plain_text(fields, field, text, TEXT_BYTES_MAX);
    DeadLetter {
        id: text("id", &wire.id),
        is_unknown: wire.is_unknown,
        consumer: text("consumer", &wire.consumer),
        endpoint: text("endpoint", &wire.endpoint),
        error: text("error", &wire.error),
        message: text("message", &wire.message),
    }
}

/// Whether the reader may see the error messages of dead letters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ErrorMessages {
    /// The messages are included.
    Shown,
    /// The messages are left empty.
    Hidden,
}

/// Converts deferred calls to their wire type.
pub fn calls_to_wire(calls: DeferredCalls, messages: ErrorMessages) -> v1::DeferredCalls {
    let mut dead_letters = Vec::new();
    for DeadLetter { id, is_unknown, consumer, endpoint, error, message } in calls.dead_letters {
        let message = if messages == ErrorMessages::Shown { message } else { String::new() };
        dead_letters.push(v1::DeadLetter { id, is_unknown, consumer, endpoint, error, message });
    }

    v1::DeferredCalls {
        store_id: calls.store,
        failing_callbacks: calls.failing_callbacks,
        not_found: calls.not_found,
        failed_by_error: calls.failed_by_error.into_iter().collect(),
        store_used_percent: calls.store_used_percent,
        waiting: calls.waiting,
        paused: calls.paused.unwrap_or(0),
        finished: calls.finished,
        oldest_age: Some(duration(calls.oldest_age)),
        ends_in: calls.ends_in.map(duration),
        failed: calls.failed,
        unknown: calls.unknown,
        notice: calls.notice,
        dead_letters,
        imports: calls.imports.into_iter().map(import_to_wire).collect(),
    }
}

/// Parses and validates a `RetryDeadLetters` request. An empty `id` retries all calls that have failed.
pub fn retry(
    v1::RetryDeadLettersRequest { resource, id }: v1::RetryDeadLettersRequest,
) -> Result<ProxyRequest, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::or_template(&visible(&resource)));
    if id.len() > ID_BYTES_MAX || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        fields.reject("id", format_args!("must be at most {ID_BYTES_MAX} letters, digits and underscores"));
    }
    fields.finish(resource.map(|resource| ProxyRequest { resource, id, import: None }))
}

/// Parses and validates a `ChangeImport` request.
pub fn change_import(request: v1::ChangeImportRequest) -> Result<ProxyRequest, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::or_template(&visible(&request.resource)));
    let consumer = plain_text(&mut fields, "consumer", &request.consumer, NAME_BYTES_MAX);
    let team = plain_text(&mut fields, "team", &request.team, NAME_BYTES_MAX);
    if !consumer.starts_with("import/") {
        fields.reject("consumer", "must begin with import/");
    }
    if request.action() == v1::ImportAction::Unspecified {
        fields.reject("action", "must be IMPORT_ACTION_PAUSE, IMPORT_ACTION_RESUME or IMPORT_ACTION_CANCEL");
    }
    let import = Some(ImportChange { consumer, team, action: request.action });
    // `id` names a dead letter, so a request about an import leaves it empty.
    fields.finish(resource.map(|resource| ProxyRequest { resource, id: String::new(), import }))
}

/// Builds the response to a proxy's status report, which lists the operators' pending requests for that
/// proxy.
pub fn requests_to_wire(requests: Vec<ProxyRequest>) -> v1::ReportProxyResponse {
    let mut response = v1::ReportProxyResponse::default();
    for ProxyRequest { resource, id, import } in requests {
        let resource = resource.to_string();
        match import {
            Some(ImportChange { consumer, team, action }) => {
                response.imports.push(v1::ChangeImportRequest { resource, consumer, team, action });
            }
            None => response.retries.push(v1::RetryDeadLettersRequest { resource, id }),
        }
    }
    response
}
