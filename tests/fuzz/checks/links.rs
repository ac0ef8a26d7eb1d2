//! Checks that the proxy's link scanner changes only links, regardless of the JSON's whitespace, escapes and
//! chunk boundaries.
//!
//! The scanner rewrites links in a vendor's response, so that they point to the proxy.

#![allow(clippy::unwrap_used, reason = "a panic fails the check")]

use std::sync::{Arc, LazyLock};

use serde_json::Value;
use tollgate_vendors::preset::Presets;

use super::{
    Coding, Links, Rewriter,
    input::{expand_padding, parse_whole_and_chunked},
};

/// Up to this body size, no string exceeds the maximum length of a link, however the JSON is escaped.
const COMPARED_BYTES_MAX: usize = 8 << 10;

/// Rewrites `http://v.example` to `http://proxy/v`. It uses Zendesk's preset, which declares that `url`
/// fields hold links.
static LINKS: LazyLock<Links> = LazyLock::new(|| {
    let preset = Presets::embedded().get("zendesk").cloned().map(Arc::new);
    Links::new(&"http://v.example".parse().unwrap(), "http://proxy/v", preset)
});

pub fn check(input: &[u8]) {
    let body = expand_padding(input);
    let output = parse_whole_and_chunked(&body, rewrite);
    assert_eq!(Rewriter::whole(LINKS.clone(), &body).as_ref().unwrap_or(&body), &output);

    let Ok(document) = serde_json::from_slice::<Value>(&body) else { return };
    let rewritten: Value = serde_json::from_slice(&output).expect("the output is JSON");
    let links = changed_links(&document, &rewritten);

    // The same links must change if the document has different whitespace and escapes.
    if body.len() <= COMPARED_BYTES_MAX {
        let reformatted = document.to_string();
        let parse = |json: &[u8]| serde_json::from_slice::<Value>(json).ok();
        // A number at the edge of the range may not survive being written and read.
        let Some(before) = parse(reformatted.as_bytes()) else { return };
        let after = parse(&rewrite(&[reformatted.as_bytes()])).unwrap();
        assert_eq!(
            links,
            changed_links(&before, &after),
            "after serde_json reformats the body: {reformatted}"
        );
    }
}

fn rewrite(chunks: &[&[u8]]) -> Vec<u8> {
    let mut rewriter = Rewriter::new(LINKS.clone(), Coding::Identity);
    let mut output: Vec<_> = chunks.iter().map(|chunk| rewriter.feed(chunk).unwrap()).collect();
    output.push(rewriter.finish().unwrap());
    output.concat()
}

/// Asserts that the documents differ only in rewritten links, and returns those links.
fn changed_links(before: &Value, after: &Value) -> Vec<String> {
    match (before, after) {
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            before.iter().zip(after).flat_map(|(before, after)| changed_links(before, after)).collect()
        }
        (Value::Object(before), Value::Object(after)) if before.keys().eq(after.keys()) => {
            before.iter().flat_map(|(name, value)| changed_links(value, &after[name])).collect()
        }
        (Value::String(before), Value::String(after)) if before != after => {
            assert_eq!(LINKS.absolute(before).as_ref(), Some(after));
            vec![before.clone()]
        }
        _ => {
            assert_eq!(before, after);
            Vec::new()
        }
    }
}
