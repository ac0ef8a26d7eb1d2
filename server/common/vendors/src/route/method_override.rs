//! Method overrides, with which a call asks the vendor to perform another method than its own.

use std::borrow::Cow;

use http::Method;

use super::{Match, Routes};

/// The headers that override a request's method, at vendors that allow it.
pub const HEADERS: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];

const PARAMETERS: [&str; 2] = ["_method", "_HttpMethod"];

/// Returns the method that a call asks for in an override header, or else in a parameter such as
/// `?_method=DELETE`. Returns `None` if there is no valid override, or if it equals the request's own
/// `method`.
pub fn of(method: &Method, header: Option<&str>, query: &str) -> Option<Method> {
    let name = match header {
        Some(header) => Cow::Borrowed(header),
        None => in_query(query)?,
    };
    let overriding: Method = name.trim().to_ascii_uppercase().parse().ok()?;
    if overriding == method { None } else { Some(overriding) }
}

fn in_query(query: &str) -> Option<Cow<'_, str>> {
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if PARAMETERS.iter().any(|known| known.eq_ignore_ascii_case(&name)) {
            return Some(value);
        }
    }
    None
}

impl Routes {
    /// Like [`find`](Routes::find), but combines the matches for both methods. The overriding method takes
    /// precedence.
    pub fn find_overridden(
        &self,
        method: &Method,
        overriding: Option<&Method>,
        path: &str,
        query: &str,
    ) -> Match {
        let plain = self.find(method, path, query);
        match overriding {
            Some(overriding) => self.find(overriding, path, query).with_defaults_from(plain),
            None => plain,
        }
    }
}
