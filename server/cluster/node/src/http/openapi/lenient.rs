//! Widens schemas to the loose forms that the server accepts because forms and low-code tools send them:
//! quoted numbers, numeric ids, and null or an empty string for an absent field. The first type of each
//! schema is the preferred type.

use serde_json::{Value, json};

/// The part of a request that holds a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Location {
    Path,
    Query,
    Body,
}

/// Widens a scalar's schema: numbers and booleans may be quoted, and strings may be integers.
pub fn value(mut schema: Value) -> Value {
    if schema.get("enum").is_some() {
        return schema;
    }
    let number_pattern = quoted_integer_pattern(schema["minimum"].as_f64(), schema["maximum"].as_f64());
    // In JSON Schema, `pattern` applies only to strings, and `minimum` and `maximum` only to numbers. So the
    // keywords added here restrict only the second type.
    let second_type = match schema["type"].as_str() {
        Some("integer") => {
            schema["pattern"] = format!("^({number_pattern})$").into();
            "string"
        }
        // Only durations have this type. They are in seconds, and may end in `s`.
        Some("number") => {
            schema["pattern"] = format!("^(({number_pattern})s?)$").into();
            "string"
        }
        Some("boolean") => {
            schema["pattern"] = "^(true|false)$".into();
            "string"
        }
        Some("string") => {
            schema["minimum"] = 0.into();
            schema["maximum"] = i64::MAX.into();
            "integer"
        }
        _ => return schema,
    };
    schema["type"] = json!([schema["type"], second_type]);
    schema
}

/// Widens the schema of an HTTP header's value to a list of values, and to null for a missing header.
pub fn header(schema: &mut Value) {
    let types = schema["type"].as_array_mut().expect("a string's schema has been widened");
    types.extend(["array".into(), "null".into()]);
}

/// Widens an optional field's schema to accept an empty string, and also `null` in a JSON body. In a URL,
/// `null` is ordinary text.
pub fn optional(mut schema: Value, location: Location) -> Value {
    // A reference to another schema is replaced by a list of alternatives, which keeps the description.
    let description = schema["description"].take();
    if schema.get("$ref").is_some() {
        schema = json!({ "anyOf": [{ "$ref": schema["$ref"] }, { "type": "null" }, { "type": "string", "pattern": "^$" }] });
        schema["description"] = description;
        return schema;
    }
    schema["description"] = description;
    let mut types = match schema["type"].take() {
        Value::Array(types) => types,
        // A schema without a type already accepts any value.
        Value::Null => return schema,
        single => vec![single],
    };
    if let Some(enum_values) = schema.get_mut("enum").and_then(Value::as_array_mut) {
        enum_values.push("".into());
        if location == Location::Body {
            enum_values.push(Value::Null);
        }
    } else if types[0] != "string" {
        // Add the empty string as the first alternative: `^(true|false)$` becomes `^(|true|false)$`.
        let alternatives = schema["pattern"].as_str().and_then(|pattern| pattern.strip_prefix("^("));
        schema["pattern"] = alternatives.map_or("^$".to_owned(), |rest| format!("^(|{rest}")).into();
        if !types.contains(&"string".into()) {
            types.push("string".into());
        }
    }
    if location == Location::Body {
        types.push("null".into());
    }
    schema["type"] = types.into();
    schema
}

/// Returns a regular expression for a quoted integer between `min` and `max`. The expression only counts
/// digits, so it may reject valid numbers: for 1 to 500, it matches 1 to 99.
fn quoted_integer_pattern(min: Option<f64>, max: Option<f64>) -> String {
    let min = min.unwrap_or(0.0);
    let max = max.unwrap_or(f64::INFINITY);

    // Find the lengths at which all numbers are in range. The numbers with `n` digits after the leading digit
    // run from 10^n to 10^(n + 1) - 1. The search stops at 19 digits in all, the length of the largest `i64`.
    let trailing_digits_min = (0..19).find(|n| 10_f64.powi(*n) >= min).unwrap_or(18);
    let lengths_in_range = (trailing_digits_min..19).take_while(|n| 10_f64.powi(n + 1) - 1.0 <= max).count();
    let zero_or = if min <= 0.0 { "0|" } else { "" };
    if lengths_in_range == 0 {
        // The range is too narrow for any whole length, as 0 to 5 is. Offer its maximum instead.
        return format!("{zero_or}{max}");
    }
    let trailing_digits_max = trailing_digits_min as usize + lengths_in_range - 1;
    format!("{zero_or}[1-9][0-9]{{{trailing_digits_min},{trailing_digits_max}}}")
}

#[cfg(test)]
mod tests {
    use super::quoted_integer_pattern;

    #[test]
    fn the_regex_for_quoted_integers_matches_only_values_between_minimum_and_maximum() {
        for (min, max, pattern) in [
            (0.0, 100.0, "0|[1-9][0-9]{0,1}"),
            (1.0, 1e12, "[1-9][0-9]{0,11}"),
            (0.001, 3_600.0, "[1-9][0-9]{0,2}"),
            (5.0, 2_592_000.0, "[1-9][0-9]{1,5}"),
            (0.0, 5.0, "0|5"),
        ] {
            assert_eq!(quoted_integer_pattern(Some(min), Some(max)), pattern);
        }
    }
}
