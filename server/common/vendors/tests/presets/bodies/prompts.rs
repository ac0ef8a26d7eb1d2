//! Tests how the LLM tokens of a request are estimated before it is sent.

use serde_json::{Value, json};
use tollgate_vendors::usage::{Prompt, PromptReader};

use crate::bodies::preset;

/// Measures a request body, and asserts that small chunks give the same result as one chunk.
fn measure_bytes(vendor: &str, body: &[u8]) -> Prompt {
    let read_in_chunks_of = |chunk_size| {
        let mut reader = PromptReader::new(preset(vendor).usage.clone().unwrap());
        body.chunks(chunk_size).for_each(|chunk| reader.feed(chunk));
        reader.finish()
    };
    assert_eq!(read_in_chunks_of(61), read_in_chunks_of(usize::MAX));
    read_in_chunks_of(usize::MAX)
}

fn measure_json(vendor: &str, body: &Value) -> Prompt {
    measure_bytes(vendor, body.to_string().as_bytes())
}

#[test]
fn the_initial_token_estimate_of_a_prompt_is_within_a_factor_of_two() {
    let data = |bytes| "A".repeat(bytes);
    for (vendor, part, tokens) in [
        ("openai", json!({"text": "word ".repeat(800)}), 800),
        ("openai", json!({"text": data(40_000)}), 10_000),
        (
            "openai",
            json!({"image_url": {"url": format!("data:image/jpeg;base64,{}", data(4_700_000))}}),
            1_100,
        ),
        ("openai", json!({"image_url": {"url": "https://images.example/cat.png"}}), 1_100),
        ("openai", json!({"input_audio": {"format": "wav", "data": data(1_280_000)}}), 300),
        ("openai", json!({"tool_result": {"data": "some words ".repeat(400)}}), 1_000),
        ("anthropic", json!({"source": {"data": data(900_000), "media_type": "image/png"}}), 1_600),
        ("anthropic", json!({"source": {"data": data(8_000), "media_type": "text/plain"}}), 2_000),
        ("gemini", json!({"inlineData": {"data": data(1_280_000), "mimeType": "audio/wav"}}), 960),
    ] {
        let guess = measure_json(vendor, &json!({"messages": [{"content": [part]}]})).first_guess();
        assert!((tokens / 2..=tokens * 2).contains(&guess), "{vendor}: {guess}, not {tokens}");
    }
}

#[test]
fn the_initial_token_estimate_for_a_huge_file_is_capped() {
    let file = |bytes| {
        measure_json(
            "openai",
            &json!({"file_data": format!("data:application/pdf;base64,{}", "A".repeat(bytes))}),
        )
    };
    let small = file(2_000_000);
    let large = file(20_000_000);
    assert!(large.first_guess() < 60_000);

    // The size grows tenfold with the file. The 100 makes up for the field name, whose tokens do not grow.
    assert_eq!((large.size() + 100) / small.size(), 10);
}

#[test]
fn a_three_megabyte_multipart_upload_is_estimated_at_under_2000_tokens() {
    let upload = [b"--boundary\r\n".as_slice(), &[0xff; 3_000_000]].concat();
    assert!(measure_bytes("openai", &upload).first_guess() < 2_000);
}

#[test]
fn prompts_with_and_without_cache_control_are_classified_separately_for_token_estimates() {
    let plain = measure_json("anthropic", &json!({"system": [{"text": "a", "cache_control": null}]}));
    let cached = measure_json(
        "anthropic",
        &json!({"system": [{"text": "a", "cache_control": {"type": "ephemeral"}}]}),
    );
    assert_eq!(plain.inputs, measure_json("anthropic", &json!({"text": "b"})).inputs);
    assert_ne!(plain.inputs, cached.inputs);
}

#[test]
fn nested_fields_are_not_mistaken_for_request_settings() {
    let tool = json!({"model": "other", "max_tokens": 1, "background": true});
    let prompt =
        measure_json("openai", &json!({"model": "m", "max_completion_tokens": 50, "n": 3, "tools": [tool]}));
    assert_eq!(prompt.model.as_deref(), Some("m"));
    assert_eq!(prompt.max_output(), Some(3 * 50));
    assert!(!prompt.is_background);
}

#[test]
fn the_model_of_a_gemini_call_is_read_from_its_path() {
    let request_format = &preset("gemini").usage.as_ref().unwrap().request;
    assert_eq!(request_format.model_in("/v1beta/models/small-2.5:generateContent"), Some("small-2.5"));
}

#[test]
fn a_generated_image_and_encrypted_reasoning_do_not_count_as_text() {
    // `iVBORw0KGgo` is how a PNG file begins in base64.
    let image =
        json!({"type": "image_generation_call", "result": format!("iVBORw0KGgo{}", "A".repeat(1_500_000))});
    let reasoning = json!({"type": "reasoning", "encrypted_content": "A".repeat(130_000)});
    for item in [image, reasoning] {
        assert!(measure_json("openai", &json!({"input": [item]})).first_guess() < 3_000);
    }
}

#[test]
fn a_byte_order_mark_does_not_change_the_size_of_a_prompt() {
    assert_eq!(measure_bytes("openai", "\u{feff}[1]".as_bytes()), measure_bytes("openai", b"[1]"));
}
