//! `tollgate calls export`: writes calls with their bodies, a page at a time.

use std::io::{self, BufWriter, IsTerminal, Write};

use tollgate_proxy_api::calls::{Details, Page, StoredBody};

use super::{
    PAGE_SIZE_MAX, Query,
    client::{Document, ProxyClient},
};
use crate::{Failure, print};

/// Writes one cell of a call's row.
type WriteCell = fn(&Details) -> Option<String>;

/// The columns of CSV.
const COLUMNS: [(&str, WriteCell); 17] = [
    ("id", |details| Some(quote(&details.summary.call.id))),
    ("state", |details| Some(quote(details.summary.call.state.name()))),
    ("resource", |details| Some(quote(&details.summary.call.resource))),
    ("consumer", |details| Some(quote(&details.summary.call.consumer))),
    ("idempotency_key", |details| details.summary.call.idempotency_key.as_deref().map(quote)),
    ("accepted_at", |details| Some(quote(&details.summary.call.accepted_at))),
    ("finished_at", |details| details.summary.call.finished_at.as_deref().map(quote)),
    ("method", |details| Some(quote(&details.summary.call.method))),
    ("path", |details| Some(quote(&details.summary.call.path))),
    ("status", |details| Some(details.summary.call.status?.to_string())),
    ("error_reason", |details| Some(quote(&details.summary.call.error.as_ref()?.reason))),
    ("error_message", |details| Some(quote(&details.summary.call.error.as_ref()?.message))),
    ("request_body", |details| text_cell(&details.request.body)),
    ("response_body", |details| text_cell(&details.response.as_ref()?.body)),
    ("request_body_base64", |details| base64_cell(&details.request.body)),
    ("response_body_base64", |details| base64_cell(&details.response.as_ref()?.body)),
    ("warning", |details| details.summary.forecast.warning.as_deref().map(quote)),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// One JSON object in each line.
    #[default]
    Jsonl,
    /// A table for spreadsheets.
    Csv,
}

pub async fn run(proxy: &ProxyClient, mut query: Query, format: Format) -> Result<(), Failure> {
    query.push(("bodies", "true".to_owned()));
    let mut after = None;
    loop {
        let Page { calls, next } = proxy.page(&query, PAGE_SIZE_MAX, after.clone()).await?;
        let mut heading = None;
        let is_first_page = after.is_none();
        if format == Format::Csv && is_first_page {
            heading = Some(COLUMNS.map(|(name, _)| name).join(","));
        }
        let rows = calls.iter().map(|call| format_call(call, format));
        let has_reader = write_lines(heading.into_iter().chain(rows))?;
        let is_last_page = next.is_none();
        if is_last_page || !has_reader {
            return Ok(());
        }
        after = next;
    }
}

fn format_call(call: &Document<Details>, format: Format) -> String {
    match format {
        Format::Jsonl => call.json.to_string(),
        // A value that the call does not have is an empty cell.
        Format::Csv => COLUMNS.map(|(_, cell)| cell(&call.typed).unwrap_or_default()).join(","),
    }
}

/// Writes to standard output, and returns false if the pipe is closed, as with `| head`. Control characters
/// are escaped only for a terminal, so that a file gets the bodies unchanged.
fn write_lines(mut lines: impl Iterator<Item = String>) -> Result<bool, Failure> {
    if io::stdout().is_terminal() {
        return lines.try_for_each(|line| print(&line)).map(|()| true);
    }
    let mut out = BufWriter::new(io::stdout().lock());
    match lines.try_for_each(|line| writeln!(out, "{line}")).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(format!("cannot write to standard output: {error}"))),
    }
}

/// A cell of CSV (RFC 4180). Text that a spreadsheet would run as a formula gets a leading apostrophe.
fn quote(text: &str) -> String {
    let is_formula = text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

fn text_cell(body: &StoredBody) -> Option<String> {
    match body {
        StoredBody::Text(text) => Some(quote(text)),
        StoredBody::Base64(_) => None,
    }
}

fn base64_cell(body: &StoredBody) -> Option<String> {
    match body {
        StoredBody::Text(_) => None,
        StoredBody::Base64(encoded) => Some(quote(encoded)),
    }
}
