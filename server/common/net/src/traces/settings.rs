//! The settings for exporting traces.

use std::path::PathBuf;

use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use percent_encoding::percent_decode_str;

/// The standard OTLP path for traces, which is appended to the configured endpoint.
const PATH: &str = "/v1/traces";

/// Headers that Tollgate sets itself, and that users cannot configure.
const OWN_HEADERS: [HeaderName; 4] =
    [header::HOST, header::CONTENT_TYPE, header::CONTENT_LENGTH, header::TRANSFER_ENCODING];

/// The trace collector's address and credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracesSettings {
    /// The URL to which spans are posted.
    pub endpoint: Uri,
    /// Extra request headers, such as an API key.
    pub headers: HeaderMap,
    /// A file with more request headers.
    pub headers_file: Option<PathBuf>,
    /// A PEM file with the CA certificates that verify the collector. If `None`, the system's CA certificates
    /// are used.
    pub authorities: Option<PathBuf>,
}

/// Parses a collector's base URL, such as `http://127.0.0.1:4318`, and appends the path for traces.
pub fn endpoint(text: &str) -> Result<Uri, String> {
    let example = "such as http://127.0.0.1:4318 or https://api.honeycomb.io";
    if text.contains('@') {
        return Err(format!("must be a URL without credentials, {example}: put secrets in traces.headers"));
    }
    let wrong =
        || format!("must be an address {example}, at which a collector accepts OTLP over HTTP, not `{text}`");
    let uri: Uri = text.parse().map_err(|_| wrong())?;
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(wrong());
    };
    if uri.query().is_some() || authority.host().is_empty() || authority.as_str().ends_with(':') {
        return Err(wrong());
    }
    // Do not append the path twice: some tracing services document the full URL.
    let path = uri.path().trim_end_matches('/');
    let path = path.strip_suffix(PATH).unwrap_or(path);
    let builder = Uri::builder().scheme(scheme).authority(authority.as_str());
    builder.path_and_query(format!("{path}{PATH}")).build().map_err(|_| wrong())
}

/// Parses headers in the format of `OTEL_EXPORTER_OTLP_HEADERS`: percent-encoded `name=value` pairs,
/// separated by commas or newlines. Errors never include the values, which are secret.
pub fn headers(text: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for pair in text.split([',', '\n']).map(str::trim).filter(|pair| !pair.is_empty()) {
        let number = headers.len() + 1;
        // An entry without `=` gets an empty name, which is rejected.
        let (name, value) = pair.split_once('=').unwrap_or_default();
        let name = HeaderName::from_bytes(name.trim().as_bytes()).map_err(|_| {
            format!(
                "must be name=value, separated by commas, such as x-honeycomb-team=KEY; entry number {number} is not in that form"
            )
        })?;
        if OWN_HEADERS.contains(&name) {
            return Err(format!("must not have {name}, which Tollgate sets itself"));
        }
        let value: Vec<u8> = percent_decode_str(value.trim()).collect();
        let mut value = HeaderValue::from_bytes(&value)
            .ok()
            .filter(|value| !value.is_empty())
            .ok_or_else(|| format!("{name} has no value that can be sent"))?;
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_otlp_traces_path_is_appended_to_an_endpoint_url_that_lacks_it() {
        for (text, expected) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("http://[::1]:4318/", "http://[::1]:4318/v1/traces"),
            ("https://otlp.example/otlp/", "https://otlp.example/otlp/v1/traces"),
            ("https://otlp.example/v1/traces", "https://otlp.example/v1/traces"),
        ] {
            assert_eq!(endpoint(text).unwrap().to_string(), expected);
        }
        for wrong in [
            "",
            "127.0.0.1:4318",
            "grpc://collector",
            "http://",
            "/v1/traces",
            "https://a/?key=1",
            "http://a:",
        ] {
            assert!(endpoint(wrong).unwrap_err().contains("such as http://127.0.0.1:4318"), "{wrong}");
        }
        assert!(!endpoint("https://user:k3y@collector").unwrap_err().contains("k3y"));
    }

    #[test]
    fn parsing_otlp_headers_never_reveals_their_values_in_errors_or_debug_output() {
        let read = headers("Authorization=Basic%20c2VjcmV0==, x-dataset = permits\n\n").unwrap();
        assert_eq!(read["authorization"], "Basic c2VjcmV0==");
        assert_eq!(read["x-dataset"], "permits");
        assert!(!format!("{read:?}").contains("permits"), "debug output must hide the values");
        assert_eq!(headers(" ").unwrap(), HeaderMap::new());
        for (wrong, problem) in [
            ("secret", "number 1 is not"),
            ("x-team=a,authorization: Basic secret==", "number 2 is not"),
            ("x-team=", "x-team has no value"),
            ("x-team=secret%0a", "x-team has no value that can be sent"),
            ("Host=secret", "must not have host"),
        ] {
            let refused = headers(wrong).unwrap_err();
            assert!(refused.contains(problem) && !refused.contains("secret"), "{wrong}: {refused}");
        }
    }
}
