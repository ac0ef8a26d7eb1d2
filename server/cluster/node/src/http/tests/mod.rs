//! The HTTP side of the client port. A function takes the place of the replica.

mod connect;
mod dashboard;
mod grpc;
mod memory;
mod openapi;
mod openapi_bounds;
mod plain;
mod stream;

use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::Value;
use tollgate_replica::call::Call;
use tonic::body::Body;
use tower::ServiceExt;

use super::{Services, services};
use crate::grpc::tests::{NOT_FOUND_COST, ScriptedReply, TestNode, never_reply, reply_by_cost};

const JSON: (&str, &str) = ("content-type", "application/json");

/// A node, and the services of its client port.
struct HttpServer {
    node: TestNode,
    services: Services,
}

impl From<TestNode> for HttpServer {
    fn from(node: TestNode) -> HttpServer {
        HttpServer { services: services(node.state.clone()), node }
    }
}

impl HttpServer {
    /// Starts a leader. The function `replica` supplies the reply to each call.
    async fn leader(replica: impl FnMut(&Call) -> ScriptedReply + Send + 'static) -> HttpServer {
        HttpServer::from(TestNode::leader(replica).await)
    }

    /// Sends a request. Returns the response's status, headers and JSON body, which is null if the body is
    /// empty.
    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Vec<u8>>,
    ) -> (StatusCode, HeaderMap, Value) {
        let mut request = Request::builder().method(method).uri(path).header("host", "127.0.0.1:7600");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = http_body_util::Full::new(bytes::Bytes::from(body.into()));
        let response = self.services.clone().oneshot(request.body(Body::new(body)).unwrap()).await.unwrap();
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let value = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).unwrap() };
        (head.status, head.headers, value)
    }

    async fn post_json(&self, path: &str, body: &str) -> (StatusCode, HeaderMap, Value) {
        self.send(Method::POST, path, &[JSON], body).await
    }
}
