//! Tests the streaming body reader.

use proptest::prelude::*;
use serde_json::{Value, json};
use tollgate_vendors::{
    Pointer,
    body::{BodyReader, Piece, ReadOptions},
};

use crate::bodies::read_body;

fn wanted_field(pointer: &Pointer) -> ReadOptions {
    ReadOptions { fields: vec![pointer.clone()], ..ReadOptions::default() }
}

fn arbitrary_document() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        r#"[ab"\\{}\[\],:\n é😀]{0,6}"#.prop_map(Value::from),
    ];
    let value = leaf.prop_recursive(4, 40, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map("[ab]", inner, 0..3).prop_map(|fields| json!(fields)),
        ]
    });
    (value.clone(), value).prop_map(|(a, b)| json!({"a": a, "b": b}))
}

proptest! {
    #[test]
    fn the_streaming_json_reader_extracts_the_same_values_as_a_full_parser(
        document in arbitrary_document(),
        pointer in "(/[ab01*]){1,4}",
        is_pretty: bool,
    ) {
        let pointer: Pointer = pointer.parse().unwrap();
        let body = if is_pretty { format!("{document:#}") } else { document.to_string() };
        let scalars = |document: &Value| -> Vec<Value> {
            let is_scalar = |value: &&Value| value.is_string() || value.is_number() || value.is_boolean();
            pointer.select(document).into_iter().filter(is_scalar).cloned().collect()
        };
        let found = read_body(|| wanted_field(&pointer), &body);
        let [Piece::Excerpt(excerpt)] = &found[..] else { panic!("expected one excerpt: {found:?}") };
        prop_assert_eq!(scalars(excerpt), scalars(&document));
    }

    #[test]
    fn the_body_reader_does_not_panic_on_arbitrary_input(body in r#"[-{\[d](data:|--|\r|\n|\\u|HTTP/1.1 429|[{}\[\]",:\\a1é ]){0,60}"#) {
        let read_options = || ReadOptions { batch: Some(Default::default()), list_is_stream: true, ..wanted_field(&"/a".parse().unwrap()) };
        prop_assert!(read_body(read_options, &body).len() <= body.len());
    }
}

#[test]
fn the_excerpt_of_a_huge_body_is_small() {
    let errors = vec![json!({"code": "x".repeat(10_000), "n": 1}); 1_000];
    let body = json!({"errors": errors, "nested": "[".repeat(1_000)}).to_string();
    let found = BodyReader::new(wanted_field(&"/errors/*/code".parse().unwrap())).feed(body.as_bytes());
    let [Piece::Excerpt(excerpt)] = &found[..] else { panic!("expected one excerpt: {found:?}") };
    assert!((1_000..8 * 1024).contains(&excerpt.to_string().len()));
}

#[test]
fn valid_json_events_are_extracted_from_a_stream_with_any_line_ending() {
    let pointer = "/n".parse().unwrap();
    let comment = ": hello";
    let two_data_lines = "event: x\ndata: {\"n\":\ndata: 1}";
    let invalid_json = r#"data: {"broken"#;
    let without_space = r#"data:{"n":2}"#;
    let bare_json = "{\n \"n\": 3\n}";
    let stream = [comment, two_data_lines, invalid_json, without_space, bare_json].join("\n\n");
    for line_end in ["\n", "\r\n", "\r"] {
        let expected = [1, 2, 3].map(|n| Piece::Excerpt(json!({"n": n})));
        assert_eq!(read_body(|| wanted_field(&pointer), &stream.replace('\n', line_end)), expected);
    }
}

#[test]
fn counting_the_results_in_a_json_body_skips_null_false_and_empty_values() {
    let mut reader =
        BodyReader::new(ReadOptions { counted: Some("/*/data".parse().unwrap()), ..ReadOptions::default() });
    let results =
        [json!({"a": [1]}), json!("x"), json!(0), json!(null), json!(false), json!(""), json!({}), json!([])];
    reader.feed(json!(results.map(|data| json!({"data": data}))).to_string().as_bytes());
    // The first three results count, including the 0. Null, false and empty values do not.
    assert_eq!(reader.count(), 3);
}

#[test]
fn a_json_pointer_matches_a_field_whose_name_contains_escape_sequences() {
    // In a JSON pointer, `~1` stands for a slash.
    let found = read_body(|| wanted_field(&"/é~1a".parse().unwrap()), r#"{"\u00e9\/a": 1}"#);
    assert_eq!(found, [Piece::Excerpt(json!({"é/a": 1}))]);
}

#[test]
fn a_json_pointer_does_not_match_a_field_name_with_an_extra_unpaired_surrogate() {
    let found = read_body(|| wanted_field(&"/a".parse().unwrap()), r#"{"a": 1, "a\ud800": 2}"#);
    assert_eq!(found, [Piece::Excerpt(json!({"a": 1}))]);
}

#[test]
fn a_json_excerpt_truncates_a_long_string_at_a_character_boundary() {
    let body = json!({"a": "€".repeat(200)}).to_string();
    let found = read_body(|| wanted_field(&"/a".parse().unwrap()), &body);
    // At most 512 bytes of a string are kept, and each `€` has 3.
    assert_eq!(found, [Piece::Excerpt(json!({"a": "€".repeat(170)}))]);
}

#[test]
fn a_json_excerpt_keeps_the_order_of_a_list_with_more_than_ten_items() {
    let pointer = "/*".parse().unwrap();
    // Sorted as text, the indexes 10 and 11 would come before 2.
    let list = Value::from_iter(0..12);
    let found = read_body(|| wanted_field(&pointer), &list.to_string());
    let [Piece::Excerpt(excerpt)] = &found[..] else { panic!("expected one excerpt: {found:?}") };
    assert_eq!(pointer.select(excerpt), pointer.select(&list));
}

#[test]
fn a_json_error_is_still_parsed_after_a_truncated_server_sent_event() {
    let found =
        read_body(|| wanted_field(&"/error".parse().unwrap()), "data: {\"text\": \"cut\n{\"error\": 429}");
    assert_eq!(found, [Piece::Excerpt(json!({"error": 429}))]);
}
