//! Checks the streaming readers of two kinds of multipart bodies. A *batch* has an HTTP message in each part,
//! and its reader must agree with the simple parser in this file. A *form* is an upload to an LLM vendor, and
//! its reader must find the `model` field.

use tollgate_vendors::{
    batch::{BatchFormat, PartResponse},
    body::{BodyReader, Piece, ReadOptions},
    preset::BODY_BYTES_MAX,
    usage::{FormModel, RequestForm},
};

use super::input::{expand_padding, parse_whole_and_chunked};

const BOUNDARY: &str = "--7d3f";

/// The streaming reader keeps this many headers of each response in a batch.
const HEADERS_MAX: usize = 32;

pub fn check(input: &[u8]) {
    let body = expand_padding(input);
    check_batch(&body);
    parse_whole_and_chunked(&body, read_model);
    check_upload(&body);
}

/// Reads the body both as a batch of responses and as a batch of requests.
fn check_batch(body: &[u8]) {
    let pieces = parse_whole_and_chunked(body, |chunks| {
        let mut reader =
            BodyReader::new(ReadOptions { batch: Some(BatchFormat::default()), ..ReadOptions::default() });
        chunks.iter().flat_map(|chunk| reader.feed(chunk)).collect::<Vec<_>>()
    });
    if body.starts_with(b"--") {
        assert_eq!(pieces, parse_batch(body));
    }
    for request in BatchFormat::default().requests(body) {
        assert!(request.path.starts_with('/') && !request.path.contains('?'), "{request:?}");
    }
}

/// Checks that the model of a form is found, whatever the file contains, and whether the model or the file
/// comes first.
fn check_upload(file: &[u8]) {
    if file.windows(BOUNDARY.len()).any(|window| window == BOUNDARY.as_bytes()) {
        return;
    }
    let part = |name: &str, value: &[u8]| {
        let head = format!("{BOUNDARY}\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
        [head.as_bytes(), value, b"\r\n"].concat()
    };
    let mut parts = [part("model", b"small"), part("file", file)];
    // Put the file first for half of the inputs.
    if file.len() % 2 == 1 {
        parts.reverse();
    }
    let form = [parts.concat(), format!("{BOUNDARY}--\r\n").into_bytes()].concat();
    assert_eq!(read_model(&[&form]).as_deref(), Some("small"));
}

/// Runs the streaming reader of forms, and returns the value of the `model` field.
fn read_model(chunks: &[&[u8]]) -> Option<String> {
    let mut reader =
        FormModel::new(&RequestForm { model_at: "/model".parse().ok(), ..RequestForm::default() });
    chunks.iter().for_each(|chunk| reader.feed(chunk));
    reader.finish()
}

/// The reference parser for batches. Returns the responses between the boundaries, which are the lines that
/// begin with `--`.
fn parse_batch(body: &[u8]) -> Vec<Piece> {
    let lines = body.split_inclusive(|byte| *byte == b'\n');
    let lines: Vec<_> = lines.map(|line| &line[..line.len().min(BODY_BYTES_MAX)]).collect();
    let mut parts: Vec<_> = lines.split(|line| line.starts_with(b"--")).collect();
    // No boundary ends the last part.
    parts.pop();
    parts.into_iter().filter_map(parse_part).map(Piece::Part).collect()
}

/// Parses the lines of one part: its own headers, a blank line, and an HTTP response with status line,
/// headers and body.
fn parse_part(part: &[&[u8]]) -> Option<PartResponse> {
    let is_blank = |line: &&[u8]| line.trim_ascii().is_empty();
    let (part_headers, rest) = part.split_at(part.iter().position(is_blank)?);
    let response_start = rest.iter().position(|line| !is_blank(line))?;
    let (status_line, headers_and_body) = rest[response_start..].split_first()?;
    let mut sections = headers_and_body.splitn(2, is_blank);
    let header_lines = sections.next()?;
    let body_lines = sections.next().unwrap_or_default();
    Some(PartResponse {
        id: parse_content_id(part_headers),
        status: trimmed_text(status_line).strip_prefix("HTTP/")?.split_whitespace().nth(1)?.parse().ok()?,
        headers: parse_headers(header_lines).take(HEADERS_MAX).collect(),
        body: body_lines.concat().into_iter().take(BODY_BYTES_MAX).collect(),
    })
}

/// Returns `7` for `Content-ID: <response-7>`. If the header is repeated, the last value applies.
fn parse_content_id(lines: &[&[u8]]) -> Option<String> {
    let (_, value) =
        parse_headers(lines).filter(|(name, _)| name.eq_ignore_ascii_case("content-id")).last()?;
    let id = value.trim_matches(['<', '>']);
    Some(id.strip_prefix("response-").unwrap_or(id).to_owned())
}

fn parse_headers(lines: &[&[u8]]) -> impl Iterator<Item = (String, String)> {
    lines.iter().filter_map(|line| {
        trimmed_text(line)
            .split_once(':')
            .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
    })
}

fn trimmed_text(line: &[u8]) -> String {
    String::from_utf8_lossy(line.trim_ascii()).into_owned()
}
