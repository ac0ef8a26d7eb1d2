//! The index page of the monitoring port. It links to the dashboard, because people often look for the
//! dashboard on this port.

use axum::{
    extract::State,
    http::{
        StatusCode,
        header::{ACCEPT, HOST, WWW_AUTHENTICATE},
        request::Parts,
        uri::Authority,
    },
    response::{Html, IntoResponse, Response},
};
use tollgate_net::accept::RemotePeer;
use tollgate_replica::members::NodeId;

use super::access_error;
use crate::{node::Node, version::VERSION};

const ROUTES: &str = "/metrics  for Prometheus\n\
                      /livez    200 while the process answers\n\
                      /readyz   200 while this node should be sent calls";

/// Serves the index page, as HTML to browsers and as text to others. The error page for a caller without a
/// token links to the dashboard too, because browsers send no token to this port.
pub async fn page(State(node): State<Node>, head: Parts) -> Response {
    let refused = access_error(&node, &head.headers, RemotePeer::of(&head.extensions)).await;
    let (leader, client_address) = {
        let status = node.status.borrow();
        (status.leader, status.members.by_id.get(&node.id).map(|member| member.client_address.clone()))
    };
    let (code, text) = match refused {
        Some(error) => error,
        None => (StatusCode::OK, describe_node(&node, leader)),
    };
    let address = client_address.and_then(|address| with_request_host(&address, &head));
    let dashboard = address.map(|address| format!("{}://{address}/", node.client_scheme));
    let challenge = (code == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);

    if accepts_html(&head) {
        (code, challenge, html_page(&text, dashboard.as_deref())).into_response()
    } else {
        (code, challenge, text_page(&text, dashboard.as_deref())).into_response()
    }
}

fn describe_node(node: &Node, leader: Option<NodeId>) -> String {
    let leader = match leader {
        Some(id) => id.to_string(),
        None => "none known".to_owned(),
    };
    format!("Tollgate {VERSION}, node {} of cluster {}, leader {leader}\n\n{ROUTES}", node.id, node.cluster)
}

fn accepts_html(head: &Parts) -> bool {
    let Some(accept) = head.headers.get(ACCEPT) else { return false };
    accept.to_str().is_ok_and(|types| types.contains("text/html"))
}

fn html_page(text: &str, dashboard_url: Option<&str>) -> Html<String> {
    let link = match dashboard_url {
        Some(url) => format!("<p>Dashboard: <a href=\"{0}\">{0}</a></p>", escape_html(url)),
        None => String::new(),
    };
    Html(format!("<!doctype html><title>Tollgate</title>{link}<pre>{}</pre>\n", escape_html(text)))
}

fn text_page(text: &str, dashboard_url: Option<&str>) -> String {
    match dashboard_url {
        Some(url) => format!("{text}\n\nDashboard: {url}\n"),
        None => format!("{text}\n"),
    }
}

/// Returns the host name that the request was sent to, with the port of `address`. The node's own host name
/// is not used: the caller may be unable to resolve it, and an unauthenticated caller must not learn it.
fn with_request_host(address: &str, head: &Parts) -> Option<String> {
    let called = match head.uri.authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok()?,
    };
    let (_, port) = address.rsplit_once(':')?;
    Some(format!("{}:{port}", called.host()))
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}
