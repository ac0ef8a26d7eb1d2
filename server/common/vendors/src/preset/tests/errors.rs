//! The errors that are reported for invalid presets, and for resources that use a preset wrongly.
//!
//! `ACME_PRESET`, in `mod.rs`, is a valid preset for the vendor `acme`. It has the plans `basic` and `large`,
//! the parameter `seats` (at most 100), and the limit `daily`. `large` also has the concurrency limit
//! `search`.

use super::*;

#[test]
fn each_error_in_a_resource_is_reported_with_its_line() {
    // `read_resource` puts two lines before these, so they begin on line 3.
    for (lines, expected) in [
        (
            r#"preset = "hubspt""#,
            "line 3: resource[0].preset: `hubspt` is unknown; did you mean `hubspot`? (to use your own, add --preset-file FILE)",
        ),
        (
            r#"preset = "hubspot:profesional""#,
            "line 3: resource[0].preset: hubspot: `profesional` is unknown; did you mean `professional`?",
        ),
        (
            r#"preset = "acme"
               parameters = { seets = 3 }"#,
            "line 4: resource[0].parameters.seets: unknown key; did you mean `seats`?",
        ),
        (
            r#"preset = "acme"
               parameters = { seats = 101 }"#,
            "line 4: resource[0].parameters.seats: must be 0 to 100",
        ),
        ("parameters = { seats = 3 }", "resource[0].parameters: unknown key"),
        (
            r#"preset = "acme"
               [[resource.limit]]
               name = "daily"
               capacity = 3"#,
            "line 6: resource[0].limit[0].capacity: unknown key",
        ),
        (
            r#"preset = "acme"
               [[resource.limit]]
               name = "daily"
               kind = "sliding""#,
            "line 6: resource[0].limit[0].kind: `sliding` is unknown; did you mean `sliding_window`?",
        ),
        (
            r#"preset = "acme"
               [[resource.limit]]
               name = "dayly"
               amount = 3"#,
            "the preset has no limit `dayly`; did you mean `daily`?",
        ),
        (
            r#"preset = "acme:large"
               [[resource.limit]]
               name = "search"
               slots = 3
               [[resource.limit]]
               name = "search"
               kind = "concurrency"
               slots = 4"#,
            "`search` is already the name of another limit",
        ),
    ] {
        let errors = read_resource(lines).unwrap_err();
        assert!(errors.contains(expected), "{expected}\n{errors}");
    }

    // The vendor is known, so the message does not suggest a preset file.
    assert!(!read_resource("preset = \"hubspot:profesional\"").unwrap_err().contains("--preset-file"));
}

#[test]
fn each_error_in_a_preset_names_its_line_and_key() {
    // Each case replaces the first `good` in the valid preset with `bad`.
    for (good, bad, expected) in [
        ("vendor = ", "vender = ", "line 2: vender: unknown key; did you mean `vendor`?"),
        ("\"acme\"", "\"Acme Inc\"", "vendor: must be parts of lower-case letters"),
        ("\"2026-11-22\"", "\"22.11.2026\"", "line 5: verified_on: "),
        ("confidence = \"doc\"\n", "", "plan[0].confidence: is required, here or for all plans"),
        ("\"doc\"", "\"docs\"", "line 6: confidence: `docs` is unknown; did you mean `doc`?"),
        (
            "default_plan = \"basic\"",
            "default_plan = \"basics\"",
            "default_plan: `basics` is unknown; did you mean `basic`?",
        ),
        ("default = 3", "default = 300", "parameter[0].default: must be 0 to 100, not 300"),
        (
            "parameter = \"seats\"",
            "parameter = \"seat\"",
            "plan basic: allowance: `seat` is unknown; did you mean `seats`?",
        ),
        (
            "limit = \"daily\"\nparameter",
            "limit = \"search\"\nparameter",
            "plan basic: allowance: `search` is no window of this plan",
        ),
        ("amount = 5_000", "amount = 0", "plan large: limits[0].sliding_window.amount: must be 1 to"),
        ("slots = 2", "slots = 2\nslot = 3", "plan[1].limit[1].slot: unknown key; did you mean `slots`?"),
        ("name = \"large\"", "name = \"basic\"", "plan: `basic` is in this file twice"),
        ("name = \"large\"", "name = \"Very Large\"", "plan Very Large: its name must be lower-case letters"),
        (
            "gives = \"remaining\"",
            "gives = \"remainder\"",
            "header[0].gives: `remainder` is unknown; did you mean `remaining`?",
        ),
        ("gives = \"remaining\"\n", "", "header[0].gives: is required: one of retry_after"),
        ("X-Left", "X Left", "header[0].name: invalid HTTP header name"),
        ("limit = \"daily\"\nformat", "limit = \"weekly\"\nformat", "header or limited: `weekly` is unknown"),
        ("format = \"epoch_seconds\"\n", "", "header[1].format: is required: one of seconds"),
        (
            "\"epoch_seconds\"",
            "\"epoch\"",
            "header[1].format: `epoch` is unknown; did you mean `epoch_seconds`?",
        ),
        ("is = \"day\"", "si = \"day\"", "header[1].only_if.si: unknown key"),
        ("header = \"X-Kind\", is", "is", "header[1].only_if.header: is required"),
        ("status = 403", "status = 1", "limited[0].status: must be an HTTP status"),
        (
            "confidence = \"doc\"",
            "confidence = \"doc\"\ncode_at = \"error.code\"",
            "line 7: code_at: must be a JSON pointer such as /error/code",
        ),
        (
            "confidence = \"doc\"",
            "confidence = \"doc\"\ncode_at = [\"/error/code\", \"type\"]",
            "line 7: code_at: must be a JSON pointer such as /error/code",
        ),
        ("wait = \"2s\"", "wait = \"2\"", "limited[0].wait: must be a duration"),
    ] {
        let text = ACME_PRESET.replacen(good, bad, 1);
        assert_ne!(text, ACME_PRESET, "the preset does not contain {good}");
        let errors = read(&text).unwrap_err().to_string();
        assert!(errors.contains(expected), "{expected}\n{errors}");
    }
    assert!(read("[[plan").unwrap_err().to_string().contains("line 1"));
    assert!(read("").unwrap_err().to_string().contains("vendor: is required"));
}

#[test]
fn a_preset_with_more_than_100_operation_costs_is_rejected() {
    let errors_with_operations = |count: usize| {
        let operation = |number: usize| {
            format!("[[operation]]\nname = \"list/{number}\"\ndescription = \"lists\"\ncost = 2\n")
        };
        let operations: String = (0..count).map(operation).collect();
        read(&ACME_PRESET.replacen("[[limit]]", &format!("{operations}[[limit]]"), 1)).err()
    };
    // `search` costs 1, but is listed too because it comes before these operations.
    assert!(errors_with_operations(99).is_none());
    let errors = errors_with_operations(100).unwrap().to_string();
    assert!(errors.contains("plan basic: operation_costs: must be 0 to 100, not 101"), "{errors}");
}

#[test]
fn a_preset_with_an_overlong_operation_pattern_is_rejected() {
    let pattern = "*".repeat(300);
    let text = ACME_PRESET.replace("operations = [\"search\"]", &format!("operations = [\"{pattern}\"]"));
    let route = "[[route]]\npath = \"/search\"\noperation = \"search\"";

    let errors = read(&format!("{text}{route}")).unwrap_err().to_string();

    assert!(errors.contains("is 300 bytes long"), "{errors}");
}
