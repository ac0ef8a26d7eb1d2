//! Adds the server URL and the security scheme to the OpenAPI document. Tools that import the document need
//! both to make calls.

use http::{header::HOST, request::Parts, uri::Authority};
use serde_json::{Value, json};
use tollgate_net::accept::RemotePeer;

/// The name of the only security scheme.
const SCHEME: &str = "token";

/// Adds the address at which the caller has reached this node, and whether the node requires a token.
pub fn add(document: &mut Value, head: &Parts, requires_tokens: bool) {
    document["servers"] = json!([{ "url": url(head).as_deref().unwrap_or("/") }]);
    document["components"]["securitySchemes"] = json!({ SCHEME: {
        "type": "http",
        "scheme": "bearer",
        "description": "The secret that `tollgate token create` prints.",
    }});
    // In OpenAPI, the empty alternative `{}` makes authentication optional.
    document["security"] =
        if requires_tokens { json!([{ SCHEME: [] }]) } else { json!([{ SCHEME: [] }, {}]) };
}

/// Returns the base URL that the caller used. `X-Forwarded-Proto` is trusted, because forging it affects only
/// the caller's own response.
fn url(head: &Parts) -> Option<String> {
    let host = match head.uri.authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok()?,
    };
    let is_encrypted = RemotePeer::of(&head.extensions).is_some_and(RemotePeer::is_encrypted)
        || head.headers.get("x-forwarded-proto").is_some_and(|protocol| protocol == "https");
    Some(format!("{}://{host}", if is_encrypted { "https" } else { "http" }))
}
