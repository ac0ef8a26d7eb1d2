//! The model that a call names, and the family whose limits it shares.

use proptest::prelude::*;
use tollgate_limiter::ResourceName;
use tollgate_vendors::{
    preset::Presets,
    usage::{FormModel, family_of},
};

/// A reader that finds the field `model` in a multipart upload. The uploads below use `--b` as their
/// boundary.
fn form_reader() -> FormModel {
    FormModel::new(&crate::bodies::preset("openai").usage.as_ref().unwrap().request)
}

fn family(vendor: &str, model: &str) -> String {
    family_of(&Presets::embedded().get(vendor).unwrap().families, model)
}

#[test]
fn dated_and_fine_tuned_model_names_map_to_their_base_model_family() {
    for (vendor, model, expected) in [
        ("openai", "gpt-4o", "gpt-4o"),
        ("openai", "GPT-4o-2024-08-06", "gpt-4o"),
        ("openai", "gpt-4o-mini-2024-07-18", "gpt-4o-mini"),
        ("openai", "gpt-3.5-turbo-0125", "gpt-3.5-turbo"),
        ("openai", "ft:gpt-4.1-2025-04-14:acme::Ab12:ckpt-step-9", "gpt-4.1"),
        ("openai", "gpt-image-2", "gpt-image"),
        ("openai", "meta/Llama 3:free", "meta-llama-3-free"),
        ("openai", "../*", "other"),
        ("anthropic", "claude-opus-4-5-20251101", "claude-opus-4"),
        ("anthropic", "claude-sonnet-4-6", "claude-sonnet-4"),
        ("anthropic", "claude-sonnet-5", "claude-sonnet-5"),
        ("anthropic", "claude-haiku-4-5-20251001", "claude-haiku-4-5"),
        ("gemini", "models/gemini-2.0-flash-001", "gemini-2.0-flash"),
    ] {
        assert_eq!(family(vendor, model), expected);
    }
}

#[test]
fn a_model_field_after_a_file_is_found_with_any_chunk_size() {
    // The file's name and its content both imitate the field `model`.
    let body = b"--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"model\"\r\n\r\n; name=\"model\"\r\n\r\nwrong\r\n\
                 --b\r\nContent-Disposition: form-data; name=\"model\"\r\nContent-Type: text/plain\r\n\r\nwhisper-1\r\n--b--\r\n";
    for size in 1..body.len() {
        let mut reader = form_reader();
        body.chunks(size).for_each(|piece| reader.feed(piece));
        assert_eq!(reader.finish().as_deref(), Some("whisper-1"));
    }
}

#[test]
fn the_model_is_found_in_a_multipart_form_with_an_unquoted_field_name() {
    let mut reader = form_reader();
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper-1\r\n--b--\r\n");
    assert_eq!(reader.finish().as_deref(), Some("whisper-1"));
}

#[test]
fn a_model_field_inside_an_uploaded_file_is_ignored() {
    let mut reader = form_reader();
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper-1\r\n");
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=file\r\n\r\n");
    reader.feed(b"--other\r\nContent-Disposition: form-data; name=model\r\n\r\nwrong\r\n--b--\r\n");
    assert_eq!(reader.finish().as_deref(), Some("whisper-1"));
}

#[test]
fn the_model_field_is_found_after_a_multipart_preamble_that_looks_like_a_boundary() {
    let mut reader = form_reader();
    reader.feed(b"-- a preamble\r\n--b\r\nContent-Disposition: form-data; name=file\r\n\r\ntext\r\n");
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper-1\r\n--b--\r\n");
    assert_eq!(reader.finish().as_deref(), Some("whisper-1"));
}

#[test]
fn a_model_field_inside_an_uploaded_file_is_ignored_even_if_the_filename_is_not_utf8() {
    let mut reader = form_reader();
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=file; filename=caf\xe9\r\n\r\n");
    reader.feed(b"--other\r\nContent-Disposition: form-data; name=model\r\n\r\nwrong\r\n");
    reader.feed(b"--b\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper-1\r\n--b--\r\n");
    assert_eq!(reader.finish().as_deref(), Some("whisper-1"));
}

proptest! {
    #[test]
    fn every_model_family_is_valid_in_a_resource_name(model in r"(ft:)?[a./*:_-]{0,6}(-2024)?|\PC{0,300}") {
        let family = family("openai", &model);
        prop_assert!(!family.contains('/') && ResourceName::new(&["openai/", &family].concat()).is_ok());
    }
}
