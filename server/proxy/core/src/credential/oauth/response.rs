//! Parses the response of a vendor's OAuth token endpoint, even if it does not follow RFC 6749.
//!
//! Many vendors replace the refresh token on each use, so the response may hold the only copy of the new
//! token. The parser therefore also searches responses that are truncated or have an unusual format.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;
use tollgate_definitions::text;
use tollgate_net::secret::is_line;

/// The fields of the object that has the tokens. Their names are in lower case, without `_` and `-`.
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Parses a response body. Nested objects are searched only in a successful response, because an error
    /// such as `{"errors": {"refresh_token": "expired"}}` must not be mistaken for a new token.
    pub fn read(body: Vec<u8>, is_success: bool) -> Fields {
        let body = text::to_utf8(body);
        let text = String::from_utf8_lossy(&body);
        match serde_json::from_str::<Value>(&text) {
            Ok(document) if is_success => Fields::search(&document),
            Ok(document) => Fields::of_object(&document),
            Err(_) => Fields::of_text(&text, is_success),
        }
    }

    /// Reads a body that is not valid JSON: a form, or JSON that is cut short.
    fn of_text(text: &str, is_success: bool) -> Fields {
        let rules_out_form = |letter: char| letter.is_whitespace() || "{<".contains(letter);
        let is_form = !text.trim().contains(rules_out_form);
        let mut fields = if is_form {
            Fields::from_pairs(form_urlencoded::parse(text.trim().as_bytes()))
        } else {
            Fields::of_broken_json(text)
        };

        // Discard the tokens if the body may be an error despite its status. An error may quote the request's
        // form (`refresh_token=[FILTERED]`), or name the token in a nested object
        // (`{"errors": {"refresh_token": "expired"`).
        let has_nested_object = text.matches('{').count() > 1;
        let may_be_error = fields.access_token().is_none() && (is_form || has_nested_object);
        if !is_success || may_be_error {
            fields.0.retain(|name, _| !name.ends_with("token"));
        }
        fields
    }

    /// The top-level fields, and the fields of the outermost object that has an access token.
    fn search(document: &Value) -> Fields {
        let mut top = Fields::of_object(document);
        if top.access_token().is_some() {
            return top;
        }
        let mut queue = VecDeque::from([document]);
        while let Some(value) = queue.pop_front() {
            let inner = Fields::of_object(value);
            if inner.access_token().is_some() {
                top.0.extend(inner.0);
                break;
            }
            queue.extend(value.as_object().into_iter().flat_map(|object| object.values()));
            queue.extend(value.as_array().into_iter().flatten());
        }
        top
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The access token, if it is one line of ASCII and can therefore be sent in a header.
    pub fn access_token(&self) -> Option<&str> {
        self.get("accesstoken").filter(|token| is_line(token))
    }

    pub fn refresh_token(&self) -> Option<&str> {
        self.get("refreshtoken")
    }

    /// The access token's lifetime in seconds, at the Unix time `now`.
    pub fn lifetime(&self, now: u64) -> Option<u64> {
        let number = |name| self.positive_number(name);
        // If Zoho sends `expires_in_sec`, its `expires_in` is in milliseconds.
        let stated = number("expiresinsec").or_else(|| number("expiresin"));
        stated.or_else(|| number("expiresat")?.checked_sub(now).filter(|left| *left > 0))
    }

    /// The refresh token's lifetime in seconds, as GitHub, Keycloak and QuickBooks state it.
    pub fn refresh_lifetime(&self) -> Option<u64> {
        ["refreshtokenexpiresin", "refreshexpiresin", "xrefreshtokenexpiresin"]
            .iter()
            .find_map(|name| self.positive_number(name))
    }

    fn positive_number(&self, name: &str) -> Option<u64> {
        let number = self.get(name)?.parse::<f64>().ok()? as u64;
        if number > 0 { Some(number) } else { None }
    }

    fn from_pairs(pairs: impl Iterator<Item = (impl AsRef<str>, impl Into<String>)>) -> Fields {
        let normalize = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
        let mut fields = BTreeMap::new();
        for (name, value) in pairs {
            fields.entry(normalize(name.as_ref())).or_insert(value.into());
        }
        Fields(fields)
    }

    fn of_object(value: &Value) -> Fields {
        Fields::from_pairs(value.as_object().into_iter().flatten().filter_map(|(name, value)| match value {
            Value::String(text) => Some((name, text.clone())),
            Value::Number(number) => Some((name, number.to_string())),
            _ => None,
        }))
    }

    /// Finds the pairs `"name": "value"` whose closing quote has arrived.
    fn of_broken_json(text: &str) -> Fields {
        // Split at quotes. A complete pair then appears as four pieces: the name, the colon, the value, and
        // the text after it.
        let pieces: Vec<_> = text.split('"').collect();
        Fields::from_pairs(pieces.windows(4).filter_map(|window| {
            let (name, separator, escaped_value) = (window[0], window[1], window[2]);
            if separator.trim() != ":" {
                return None;
            }
            let value: String = serde_json::from_str(&format!("\"{escaped_value}\"")).ok()?;
            Some((name, value))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUCCESS: bool = true;
    const FAILURE: bool = false;

    /// The access token and the refresh token in a body. A missing token is "".
    fn tokens(body: &str, is_success: bool) -> [String; 2] {
        let fields = Fields::read(body.into(), is_success);
        [fields.access_token(), fields.refresh_token()].map(|token| token.unwrap_or_default().to_owned())
    }

    #[test]
    fn tokens_are_parsed_from_form_data_and_from_nested_or_broken_json() {
        for body in [
            "\u{feff}{\"access_token\": \"a\", \"refresh_token\": \"r/1\"}",
            "access_token=a&refresh_token=r%2F1&scope=\n",
            r#"{"accessToken": "a", "RefreshToken": "r\/1"}"#,
            r#"{"data": [{"access_token": "a", "refresh_token": "r/1"}]}"#,
            r#"{"refresh_token": "r/1", "token": {"access_token": "a"}}"#,
            r#"{"authed_user": {"access_token": "b", "refresh_token": "s"}, "access_token": "a", "refresh_token": "r/1"}"#,
            r#"Warning: deprecated {"access_token": "a", "refresh_token": "r\/1", "id_token": "cut sh"#,
        ] {
            assert_eq!(tokens(body, SUCCESS), ["a", "r/1"], "{body}");
        }
    }

    #[test]
    fn a_truncated_value_or_an_error_message_is_not_parsed_as_a_refresh_token() {
        assert_eq!(tokens(r#"{"access_token": "a", "refresh_token": "r"#, SUCCESS), ["a", ""]);
        assert_eq!(tokens(r#"{"errors": {"refresh_token": "expired"},"#, SUCCESS), ["", ""]);
        for is_success in [false, true] {
            for page in ["Bad request: a=b&refresh_token=[FILTERED]&c=d", "a=b&refresh_token=[FILTERED]"] {
                assert_eq!(tokens(page, is_success), ["", ""]);
            }
        }
        assert_eq!(tokens(r#"{"errors": {"refresh_token": "expired"}}"#, FAILURE), ["", ""]);
        assert_eq!(tokens(r#"{"ok": false, "errors": {"refresh_token": "expired"}}"#, SUCCESS), ["", ""]);
        assert_eq!(
            tokens(r#"{"access_token": "a", "authed_user": {"refresh_token": "s"}}"#, SUCCESS),
            ["a", ""]
        );
    }

    #[test]
    fn the_token_lifetime_is_read_from_a_duration_or_an_expiry_time() {
        let now = 1_000;
        for (body, lifetime) in [
            (r#"{"expires_in": "60"}"#, Some(60)),
            (r#"{"expires_in": 60000, "expires_in_sec": 60}"#, Some(60)),
            (r#"{"expires_at": 1060}"#, Some(60)),
            (r#"{"expires_in": 0, "expires_at": 5}"#, None),
        ] {
            assert_eq!(Fields::read(body.into(), SUCCESS).lifetime(now), lifetime, "{body}");
        }
    }
}
