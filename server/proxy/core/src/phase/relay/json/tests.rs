//! Tests the rewriting of pagination links in JSON responses.
//!
//! The fixture `links()` rewrites `https://api.example.com` to `http://proxy/v/a`.

use proptest::prelude::*;

use super::{super::links::tests::links, *};

#[path = "../../../../../../../tests/fuzz/checks/links.rs"]
mod fuzz_check;
#[path = "../../../../../../../tests/fuzz/checks/input.rs"]
mod input;

/// Sample responses. `$` stands for a link that must be rewritten, and `%` for a link that must stay
/// unchanged.
const PAGES: [&str; 7] = [
    r#"{"results": [{"url": "%", "note": "\"next\": \"%\""}], "paging": {"next": {"after": "7", "link": "$"}}}"#,
    r#"{"value":[],"@odata.nextLink":"$","members@odata.nextLink" : "$"}"#,
    r#"{"links": {"self": "%", "next": "$", "prev": null}, "link": "%"}"#,
    r#"{"next_page": "$", "text": "ends with a backslash \\", "nextRecordsUrl": "/services/data/q-2000"}"#,
    r#"{"next": {"owner": {"url": "%"}, "href": "$"}, "url": "%"}"#,
    r#"["next", "%", {"next": ["%"]}]"#,
    r#"{"next": "https://other.example/x", "cut": {"next": "https://api.exam"#,
];

fn encode(coding: Coding, plain: &[u8]) -> Vec<u8> {
    let mut encoder = coding.encoder();
    let mut out = Vec::new();
    encoder.feed(plain, &mut out).unwrap();
    encoder.finish(&mut out).unwrap();
    out
}

/// Passes a body through the rewriter in chunks of `chunk_size` bytes, and returns the decoded result.
fn rewrite_in_chunks(coding: Coding, plain: &[u8], chunk_size: usize) -> Vec<u8> {
    let mut rewriter = Rewriter::new(links(), coding);
    let mut out: Vec<u8> =
        encode(coding, plain).chunks(chunk_size).flat_map(|chunk| rewriter.feed(chunk).unwrap()).collect();
    out.extend(rewriter.finish().unwrap());
    let no_size_limit = usize::MAX / 2;
    coding.decode(&out, no_size_limit).unwrap().into_owned()
}

#[tokio::test]
async fn pagination_links_are_rewritten_for_any_chunk_size() {
    for (page, coding) in PAGES.iter().flat_map(|page| [(page, Coding::Identity), (page, Coding::Gzip)]) {
        let has_link = page.contains('$');
        let template = page.replace('%', "https://api.example.com/x");
        // The vendor escapes `/` and `&`, as JSON allows.
        let vendor_body = template.replace('$', r"https:\/\/api.example.com\/x?a=1\u0026b=2");
        let expected = template.replace('$', "http://proxy/v/a/x?a=1&b=2");
        for chunk_size in [1, 2, 7, 4_096] {
            assert_eq!(
                String::from_utf8(rewrite_in_chunks(coding, vendor_body.as_bytes(), chunk_size)).unwrap(),
                expected
            );
        }
        assert_eq!(
            Rewriter::finds_link(links(), coding, &encode(coding, vendor_body.as_bytes())).await,
            has_link
        );
        let whole = Rewriter::whole(links(), vendor_body.as_bytes());
        assert_eq!(whole, has_link.then(|| expected.into_bytes()));
    }
}

#[test]
fn a_url_longer_than_the_link_buffer_is_not_rewritten() {
    let page = format!(r#"{{"next": "https://api.example.com/{}"}}"#, "x".repeat(2 * WITHHELD_BYTES_MAX));
    assert_eq!(rewrite_in_chunks(Coding::Identity, page.as_bytes(), 1_000), page.as_bytes());
}

#[test]
fn a_link_is_not_rewritten_under_an_overlong_field_name_that_merely_starts_with_next() {
    let page = format!(r#"{{"next{}": "https://api.example.com/"}}"#, "x".repeat(2 * WITHHELD_BYTES_MAX));
    let mut scanner = LinkScanner::new(links());
    let (start, rest) = page.as_bytes().split_at(r#"{"next"#.len());
    assert!([scanner.feed(start), scanner.feed(rest)].concat() == page.as_bytes());
}

#[test]
fn a_field_name_with_escapes_is_recognised() {
    // The name is `@odata.nextLink`.
    let rewritten =
        Rewriter::whole(links(), br#"{"\u0040odata\u002enextLink": "https://api.example.com/x"}"#);
    assert_eq!(rewritten.unwrap(), br#"{"\u0040odata\u002enextLink": "http://proxy/v/a/x"}"#);
}

#[test]
fn link_rewriting_passes_its_fuzz_check_on_the_seed_input() {
    fuzz_check::check(include_bytes!("../../../../../../../tests/fuzz/seeds/json/links"));
}

#[test]
fn a_truncated_gzip_response_is_an_error() {
    let data = encode(Coding::Gzip, PAGES[0].as_bytes());
    let mut rewriter = Rewriter::new(links(), Coding::Gzip);
    rewriter.feed(&data[..data.len() - 12]).unwrap();
    assert!(rewriter.finish().is_err());
}

proptest! {
    #[test]
    fn text_without_a_link_to_the_vendor_is_unchanged(text in r#"("next"|"link"|[\[\]{}:,"\\ aé]){0,60}"#, chunk_size in 1..20_usize) {
        prop_assert_eq!(rewrite_in_chunks(Coding::Identity, text.as_bytes(), chunk_size), text.as_bytes());
    }
}
