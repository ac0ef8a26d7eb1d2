//! Connect's protocol for calls with one response.

use prost::Message;
use serde_json::json;
use tollgate_proto::v1;

use super::*;

const ACQUIRE: &str = "/tollgate.v1.PermitService/AcquirePermit";

#[tokio::test]
async fn a_connect_call_accepts_json_and_protobuf() {
    let server = HttpServer::leader(reply_by_cost).await;
    let (status, headers, response) =
        server.post_json(ACQUIRE, r#"{"resource":"vendor/account","cost":"7"}"#).await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(headers["tollgate-leader"], "127.0.0.1:7600");
    let granted = json!({ "permitId": "p0-7", "useWithin": "0.500s", "resource": "vendor/account", "waited": "0s", "rules": 1 });
    assert_eq!(response, json!({ "granted": granted }));

    // Send the same request as protobuf.
    let request =
        v1::AcquirePermitRequest { resource: "vendor/account".into(), cost: Some(7), ..Default::default() };
    let body = http_body_util::Full::new(bytes::Bytes::from(request.encode_to_vec()));
    let request = Request::post(ACQUIRE).header("content-type", "application/proto");
    let response = server.services.clone().oneshot(request.body(Body::new(body)).unwrap()).await.unwrap();
    assert_eq!(response.headers()["content-type"], "application/proto");
    let response = response.into_body().collect().await.unwrap().to_bytes();
    let response = v1::AcquirePermitResponse::decode(response).unwrap();
    assert!(
        matches!(response.decision, Some(v1::acquire_permit_response::Decision::Granted(_))),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_connect_error_includes_its_details_as_json() {
    let server = HttpServer::leader(reply_by_cost).await;
    let (status, _, error) =
        server.post_json(ACQUIRE, r#"{"resource":"vendor/account","max_waits":3}"#).await;
    assert_eq!((status, &error["code"]), (StatusCode::BAD_REQUEST, &json!("invalid_argument")));
    assert!(error["message"].as_str().unwrap().contains("did you mean `max_wait`?"), "{error}");
    assert_eq!(error["details"][0]["type"], "google.rpc.ErrorInfo");
    assert_eq!(error["details"][0]["debug"]["reason"], "INVALID_FIELD");
    assert_eq!(error["details"][1]["debug"]["fieldViolations"][0]["field"], "max_waits");

    let (status, _, error) = server.post_json(ACQUIRE, r#"{"resource":"vendor/account","cost":101}"#).await;
    assert_eq!((status, &error["code"]), (StatusCode::NOT_FOUND, &json!("not_found")));
    assert_eq!(error["details"][0]["debug"]["reason"], "RESOURCE_NOT_FOUND");
}

#[tokio::test]
async fn the_connect_timeout_header_sets_the_deadline() {
    let server = HttpServer::leader(never_reply).await;
    let headers = [JSON, ("connect-timeout-ms", "50")];
    let (status, _, error) = server.send(Method::POST, ACQUIRE, &headers, r#"{"resource":"a"}"#).await;
    assert_eq!((status, &error["code"]), (StatusCode::GATEWAY_TIMEOUT, &json!("deadline_exceeded")));
    let headers = [JSON, ("connect-timeout-ms", "soon")];
    assert_eq!(server.send(Method::POST, ACQUIRE, &headers, "{}").await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn unsupported_methods_and_content_types_get_connect_errors() {
    let server = HttpServer::leader(reply_by_cost).await;
    let (status, headers, error) = server.send(Method::GET, ACQUIRE, &[], "").await;
    assert_eq!((status, &headers["allow"]), (StatusCode::METHOD_NOT_ALLOWED, &"POST".parse().unwrap()));
    assert_eq!(error["code"], "invalid_argument");

    let stream = "/tollgate.v1.PermitService/StreamPermits";
    for (path, content_type, accepted) in [
        (ACQUIRE, "text/plain", "application/json, application/proto"),
        (ACQUIRE, "application/connect+json", "application/json, application/proto"),
        (stream, "application/json", "application/connect+json, application/connect+proto"),
    ] {
        let (status, headers, error) =
            server.send(Method::POST, path, &[("content-type", content_type)], "{}").await;
        assert_eq!(status, StatusCode::UNSUPPORTED_MEDIA_TYPE);
        assert_eq!(headers["accept-post"], accepted);
        assert!(error["message"].as_str().unwrap().contains(accepted), "{error}");
    }

    let (status, _, error) = server.post_json("/tollgate.v1.PermitService/Nothing", "{}").await;
    assert_eq!((status, &error["code"]), (StatusCode::NOT_IMPLEMENTED, &json!("unimplemented")));
}
