//! Fuzzes how `tollgate_vendors::body::BodyReader` reads server-sent events.
//!
//! The reader, which `json::scan` runs, returns one *piece* for each JSON document: an excerpt of selected
//! values. This check also splits the stream with a simple reference parser, and scans each event alone. Both
//! ways must give the same pieces.

use serde_json::Value;
use tollgate_vendors::body::Piece;

use super::{
    input::{expand_padding, parse_whole_and_chunked},
    json::scan,
};

pub fn check(input: &[u8]) {
    // Turn marker bytes into long runs, so that short inputs reach the reader's size limits.
    let body = expand_padding(input);
    // For any input, assert that the result does not depend on how the body is split into chunks.
    let pieces = parse_whole_and_chunked(&body, scan).pieces;
    if !starts_like_event_stream(&body) {
        return;
    }
    let Ok(stream) = str::from_utf8(&body) else { return };

    // Scan each valid JSON object or list separately.
    let (documents, invalid_json): (Vec<_>, Vec<_>) =
        split_events(stream).into_iter().partition(|data| serde_json::from_str::<Value>(data).is_ok());
    let documents = documents.iter().filter(|data| data.trim_start().starts_with(['{', '[']));
    let expected: Vec<_> = documents.flat_map(|data| scan(&[data.as_bytes()]).pieces).collect();
    if invalid_json.iter().any(|data| data.contains(['{', '['])) {
        // Broken JSON may add pieces that make no sense, but must not affect the other events.
        assert!(contains_in_order(&pieces, &expected), "{pieces:?} lacks some of {expected:?}");
    } else {
        assert_eq!(pieces, expected);
    }
}

fn starts_like_event_stream(body: &[u8]) -> bool {
    [":", "data", "event", "id", "retry"].iter().any(|start| body.starts_with(start.as_bytes()))
}

fn contains_in_order(pieces: &[Piece], expected: &[Piece]) -> bool {
    // Each search continues where the last search stopped.
    let mut remaining = pieces.iter();
    expected.iter().all(|piece| remaining.any(|candidate| candidate == piece))
}

/// The reference parser. Returns the data of each event, as the HTML standard defines it, with two
/// exceptions: the last event needs no empty line, and a line that begins with `{` makes the rest of the
/// stream one document.
fn split_events(stream: &str) -> Vec<String> {
    let stream = stream.replace("\r\n", "\n").replace('\r', "\n");
    let events_end = stream.find("\n{").map_or(stream.len(), |at| at + 1);
    let (event_lines, trailing_document) = stream.split_at(events_end);

    let mut events = Vec::new();
    let mut data = String::new();
    for line in event_lines.lines() {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        if line.is_empty() {
            events.push(std::mem::take(&mut data));
        } else if field == "data" {
            data.push_str(value.strip_prefix(' ').unwrap_or(value));
            data.push('\n');
        }
    }
    events.push(data);
    events.push(trailing_document.to_owned());
    events
}
