//! Checks the matching of URL paths against route patterns, such as `/contacts/{id}/**`, by comparing it with
//! the simple matcher in this file. The input has a pattern on its first line, followed by a path.
//!
//! The first line is also tried as a text template, a JSON pointer, a model pattern and an origin pattern.
//! Each must survive being printed and parsed again.

use std::{fmt::Display, str::FromStr};

use http::Method;
use tollgate_definitions::toml_reader::{Reader, Section, parse};
use tollgate_vendors::{
    Pointer,
    route::{self, OriginPattern, PathPattern, Routes, Template},
    usage::ModelPattern,
};

pub fn check(input: &[u8]) {
    let Some((pattern, path)) = str::from_utf8(input).ok().and_then(|text| text.split_once('\n')) else {
        return;
    };
    let path = path.trim_end_matches('\n');
    assert!(pattern.parse::<Template>().ok().is_none_or(|template| template.to_string() == pattern));
    check_round_trip::<Pointer>(pattern);
    check_round_trip::<ModelPattern>(pattern);

    // For an origin with `{tenant}` in its host, `path` serves as the tenant's name. It must become exactly
    // the host's first label.
    if let Some(origins) = check_round_trip::<OriginPattern>(pattern).filter(OriginPattern::has_tenant)
        && let Ok(origin) = origins.of(path)
    {
        assert_eq!(origin.to_string(), origins.to_string().replace(route::TENANT, path));
        assert_eq!(origin.host().split('.').next(), Some(path));
    }
    if pattern.parse::<PathPattern>().is_ok() {
        check_matching(pattern, path);
    }
}

fn check_round_trip<T: FromStr + Display + PartialEq>(text: &str) -> Option<T> {
    let value: T = text.parse().ok()?;
    assert!(
        value.to_string().parse().is_ok_and(|reparsed: T| reparsed == value),
        "{text} is written as {value}"
    );
    Some(value)
}

fn check_matching(pattern: &str, path: &str) {
    let routes = route_table(pattern);
    let is_found = |path: &str| routes.find(&Method::GET, path, "").operation.is_some();
    let wanted = normalise(percent_decode(pattern).split(['/', '\\']).map(str::to_owned));
    // An encoded slash (`%2F`) may be read as a separator, or as a part of its segment.
    let decoded_then_split = normalise(percent_decode(path).split(['/', '\\']).map(str::to_owned));
    let split_then_decoded = normalise(path.split('/').map(percent_decode));
    let expected = matches(&wanted, &decoded_then_split) || matches(&wanted, &split_then_decoded);
    assert_eq!(is_found(path), expected);

    // Equivalent spellings of the path must give the same result.
    for spelling in [path.to_ascii_uppercase(), path.replace('/', "//./"), format!("/x/%2e%2E/{path}/;a=b")] {
        assert_eq!(is_found(&spelling), expected, "{spelling}");
    }
}

/// A route table with only this pattern.
fn route_table(pattern: &str) -> Routes {
    let text = format!("[[route]]\noperation = \"found\"\npath = {}", toml::Value::from(pattern));
    let table = parse(&text, "").unwrap();
    let mut reader = Reader::new(&text);
    route::read(&mut reader, &mut Section::root(&table))
}

/// The reference matcher. `**` matches any number of segments, `{name}` one segment, and `*` any text within
/// a segment.
fn matches(pattern: &[String], path: &[String]) -> bool {
    match (pattern, path) {
        ([any, rest @ ..], _) if any == "**" => {
            (0..=path.len()).any(|skipped| matches(rest, &path[skipped..]))
        }
        ([wanted, rest @ ..], [segment, path @ ..]) => {
            let fits = match wanted.split_once('*') {
                Some((start, end)) => segment.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
                None => wanted.starts_with('{') || wanted == segment,
            };
            fits && matches(rest, path)
        }
        _ => pattern.is_empty() && path.is_empty(),
    }
}

/// Trims and lowercases the segments, drops `;parameters` and empty segments, and resolves `.` and `..`.
fn normalise(segments: impl Iterator<Item = String>) -> Vec<String> {
    let mut kept = Vec::new();
    for segment in segments {
        match segment[..segment.find(';').unwrap_or(segment.len())].trim() {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name.to_ascii_lowercase()),
        }
    }
    kept
}

/// Decodes percent escapes, and leaves invalid ones as they are.
fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.split_at_checked(2).filter(|(hex, _)| hex.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            Some((hex, rest)) => {
                bytes.extend([u8::from_str_radix(hex, 16).unwrap()].into_iter().chain(rest.bytes()))
            }
            None => bytes.extend(format!("%{part}").bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
