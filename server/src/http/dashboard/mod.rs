//! The dashboard: a page that a browser shows at the clients' port. Its files are part of the binary, and it reads the same routes as
//! everybody.

use axum::{
    Router,
    extract::Request,
    response::{IntoResponse, Response},
    routing::get,
};
use http::{HeaderValue, header};

use super::SharedState;

/// Nothing from elsewhere, nothing inline, and no frames: text that somebody smuggles into the page cannot become a program.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

/// The files by their address, with their kind.
pub const FILES: [(&str, &str, &str); 11] = [
    ("/", HTML, include_str!("index.html")),
    ("/dashboard/style.css", STYLE, include_str!("style.css")),
    ("/dashboard/icon.svg", IMAGE, include_str!("icon.svg")),
    ("/dashboard/main.js", SCRIPT, include_str!("main.js")),
    ("/dashboard/api.js", SCRIPT, include_str!("api.js")),
    ("/dashboard/elements.js", SCRIPT, include_str!("elements.js")),
    ("/dashboard/history.js", SCRIPT, include_str!("history.js")),
    ("/dashboard/nodes.js", SCRIPT, include_str!("nodes.js")),
    ("/dashboard/overview.js", SCRIPT, include_str!("overview.js")),
    ("/dashboard/resource.js", SCRIPT, include_str!("resource.js")),
    ("/dashboard/actions.js", SCRIPT, include_str!("actions.js")),
];

/// The routes of the page.
pub fn routes() -> Router<SharedState> {
    FILES.into_iter().fold(Router::new(), |routes, (address, kind, text)| {
        routes.route(address, get(move || serve(kind, text)))
    })
}

/// Whether a request is for a file of the page. The files say nothing of this cluster, so anybody may have them.
pub fn is_asked_for(request: &Request) -> bool {
    FILES.iter().any(|(address, ..)| *address == request.uri().path())
}

async fn serve(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // After an upgrade, old scripts would read new answers.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers.map(|(name, value)| (name, HeaderValue::from_static(value))), text).into_response()
}
