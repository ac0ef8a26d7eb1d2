//! The middleware for reqwest, before a vendor that does as it is told.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use reqwest::{Body, Request, Response, ResponseBuilderExt};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware, Middleware, Next};
use tokio_stream::wrappers::ReceiverStream;
use tollgate_client::{
    Answer, CallRules, Limiter, Outcome, Permit, PermitMiddleware, Retries,
    v1::{GrantedPermit, ReleasePermitResponse, RenewPermitResponse, ReportFeedbackResponse},
};

use crate::fake::{Node, denied, eventually, granted, nobody, plain, slot, wire};

const URL: &str = "http://vendor.example/contacts?page=2";

/// A refusal that looks like a success.
const THROTTLED: &str = r#"{"errors":[{"extensions":{"code":"THROTTLED"}}]}"#;

/// The last of the middlewares: it answers, so that nothing needs a network.
#[derive(Clone, Default)]
struct Vendor(Arc<Mutex<Script>>);

#[derive(Default)]
struct Script {
    sent: Vec<Vec<u8>>,
    answers: VecDeque<http::Response<Body>>,
}

#[tonic::async_trait]
impl Middleware for Vendor {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut http::Extensions,
        _: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        let tries = extensions.get_or_insert_with(Tries::default);
        tries.0 += 1;
        let mut script = self.0.lock();
        script.sent.push(request.body().and_then(Body::as_bytes).unwrap_or_default().to_vec());
        Ok(script.answers.pop_front().unwrap().into())
    }
}

/// Something that middlewares tell each other.
#[derive(Clone, Default)]
struct Tries(u32);

/// Looks at what the vendor told, after all tries.
#[derive(Clone, Default)]
struct Outer(Arc<Mutex<u32>>);

#[tonic::async_trait]
impl Middleware for Outer {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut http::Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        let response = next.run(request, extensions).await;
        *self.0.lock() = extensions.get::<Tries>().map_or(0, |tries| tries.0);
        response
    }
}

fn answer(status: u16, body: impl Into<Body>) -> http::Response<Body> {
    http::Response::builder().status(status).url(URL.parse().unwrap()).body(body.into()).unwrap()
}

impl Vendor {
    fn answering(answers: impl IntoIterator<Item = http::Response<Body>>) -> Vendor {
        let vendor = Vendor::default();
        vendor.0.lock().answers.extend(answers);
        vendor
    }

    fn behind(&self, rules: CallRules<Request>) -> ClientWithMiddleware {
        ClientBuilder::new(reqwest::Client::new())
            .with(PermitMiddleware::new(rules))
            .with(self.clone())
            .build()
    }
}

fn rules(node: &Node) -> CallRules<Request> {
    CallRules::new(Limiter::new(node.client()).vendor("salesforce"), "salesforce/acme")
}

#[tokio::test(start_paused = true)]
async fn a_request_is_tried_again_as_it_was() {
    let node = Node::in_memory().await;
    let vendor = Vendor::answering([answer(429, "slow down"), answer(200, "jane")]);
    let outer = Outer::default();
    let http = ClientBuilder::new(reqwest::Client::new())
        .with(outer.clone())
        .with(PermitMiddleware::new(rules(&node)))
        .with(vendor.clone())
        .build();
    let response = http.post(URL).body("who?").send().await.unwrap();
    assert_eq!(response.url().as_str(), URL);
    assert_eq!(response.text().await.unwrap(), "jane");
    assert_eq!(vendor.0.lock().sent, [b"who?", b"who?"]);
    assert_eq!(node.script().acquires.len(), 2);
    assert_eq!(*outer.0.lock(), 2, "what middlewares tell each other outlives the tries");
}

#[tokio::test(start_paused = true)]
async fn the_body_of_an_error_is_told_and_still_there_to_be_read() {
    let node = Node::in_memory().await;
    let refused = r#"[{"errorCode":"REQUEST_LIMIT_EXCEEDED"}]"#;
    let huge = "x".repeat(100_000);
    let in_chunks =
        Body::wrap(http_body_util::StreamBody::new(tokio_stream::iter((0..100).map(|_| {
            Ok::<_, std::io::Error>(http_body::Frame::data(bytes::Bytes::from("x".repeat(1_000))))
        }))));
    for (body, sent, whole) in [
        (Body::from(refused), refused, refused),
        (Body::from(""), "", ""),
        (Body::from(huge.clone()), "", huge.as_str()),
        (in_chunks, "", huge.as_str()),
    ] {
        let http = Vendor::answering([answer(403, body)]).behind(rules(&node));
        let response = http.get(URL).send().await.unwrap();
        let release = node.script().releases.last().unwrap().clone();
        assert_eq!(release.outcome(), Outcome::ClientError);
        assert_eq!(release.feedback.unwrap().body, sent.as_bytes());
        assert_eq!((response.status().as_u16(), response.url().as_str()), (403, URL));
        assert_eq!(response.text().await.unwrap(), whole);
    }
}

#[tokio::test(start_paused = true)]
async fn the_body_of_a_success_is_told_where_that_may_be_a_refusal() {
    let node = Node::in_memory().await;
    // As the server answers for Shopify.
    node.on_release(|release, _| {
        let limited = release.feedback.as_ref().is_some_and(|reported| reported.body == THROTTLED.as_bytes());
        let understood = Some(ReportFeedbackResponse { limited, ..Default::default() });
        Ok(ReleasePermitResponse { understood, ..Default::default() })
    });
    for (bodies_of, tries, text) in [(vec![http::StatusCode::OK], 2, "jane"), (vec![], 1, THROTTLED)] {
        let vendor = Vendor::answering([answer(200, THROTTLED), answer(200, "jane")]);
        let middleware = PermitMiddleware::new(rules(&node)).read_bodies_of(bodies_of);
        let http = ClientBuilder::new(reqwest::Client::new()).with(middleware).with(vendor.clone()).build();
        let response = http.post(URL).send().await.unwrap();
        assert_eq!(vendor.0.lock().sent.len(), tries);
        assert_eq!(response.text().await.unwrap(), text);
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_a_stream_is_sent_once() {
    let node = Node::in_memory().await;
    let vendor = Vendor::answering([answer(429, ""), answer(200, "")]);
    let http = vendor.behind(rules(&node));
    let stream = http_body_util::StreamBody::new(tokio_stream::empty::<
        Result<http_body::Frame<bytes::Bytes>, std::io::Error>,
    >());
    let response = http.post(URL).body(Body::wrap(stream)).send().await.unwrap();
    assert_eq!(response.status(), 429);
    assert_eq!(node.script().acquires.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_permit_is_not_sent() {
    let node = Node::in_memory().await;
    node.on_acquire(|_, _| denied(Duration::from_secs(60)));
    let vendor = Vendor::default();
    let error = vendor.behind(rules(&node)).get(URL).send().await.unwrap_err();
    assert_eq!(error.to_string(), "no permit: denied by limit \"daily\": ask again in 60s");
    assert_eq!(vendor.0.lock().sent.len(), 0);
}

/// The chunks of a body that is still to come.
type Chunks = tokio::sync::mpsc::Sender<Result<http_body::Frame<bytes::Bytes>, std::io::Error>>;

/// A response whose first chunk has been read, and whose call holds a slot.
async fn streaming(node: &Node) -> (Response, Chunks) {
    let (chunks, body) = tokio::sync::mpsc::channel(1);
    let body = Body::wrap(http_body_util::StreamBody::new(ReceiverStream::new(body)));
    let mut response =
        Vendor::answering([answer(200, body)]).behind(rules(node)).get(URL).send().await.unwrap();
    chunks.send(Ok(http_body::Frame::data(bytes::Bytes::from("jane")))).await.unwrap();
    assert_eq!(response.chunk().await.unwrap().unwrap(), "jane");
    (response, chunks)
}

async fn with_slots() -> Node {
    let node = Node::in_memory().await;
    node.on_acquire(|_, n| granted(slot(&format!("p0-{n}"), Duration::from_secs(60))));
    node.on_renew(|_, _| Ok(RenewPermitResponse { lease: Some(wire(Duration::from_secs(60))) }));
    node
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_until_the_body_has_ended() {
    let node = with_slots().await;
    let (mut response, chunks) = streaming(&node).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(node.script().releases.is_empty(), "the vendor is at work on it");
    assert!(!node.script().renewals.is_empty());
    drop(chunks);
    assert_eq!(response.chunk().await.unwrap(), None);
    eventually(|| node.script().releases.len() == 1).await;
    assert_eq!(node.script().releases[0].outcome(), Outcome::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_while_the_vendor_sends_what_nobody_reads() {
    let node = with_slots().await;
    let (response, chunks) = streaming(&node).await;
    drop(response);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(node.script().releases.is_empty(), "the vendor is at work on it");
    drop(chunks);
    eventually(|| node.script().releases.len() == 1).await;

    // One that never ends is not read for ever.
    let (response, chunks) = streaming(&node).await;
    drop(response);
    chunks.closed().await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(node.script().releases.len(), 1, "its slot is free when its lease ends");
    assert!(node.script().renewals.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_response_beside_its_answer_holds_the_slot_of_its_call() {
    let node = with_slots().await;
    let (chunks, body) =
        tokio::sync::mpsc::channel::<Result<http_body::Frame<bytes::Bytes>, std::io::Error>>(1);
    let mut body = Some(Body::wrap(http_body_util::StreamBody::new(ReceiverStream::new(body))));
    let limiter = Limiter::new(node.client());
    let call = limiter.call("r", |_| {
        let response = Response::from(answer(200, body.take().unwrap()));
        async {
            Ok::<_, reqwest::Error>((Answer::of(response.status(), response.headers()).cost(3), response))
        }
    });
    let (_, response) = call.await.unwrap();
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(node.script().releases.is_empty(), "the vendor is at work on it");
    drop(chunks);
    assert_eq!(response.text().await.unwrap(), "");
    eventually(|| node.script().releases.len() == 1).await;
    assert_eq!(node.script().releases[0].cost, Some(3));
}

#[tokio::test(start_paused = true)]
async fn what_a_refusal_says_survives_a_body_that_is_cut() {
    let node = Node::in_memory().await;
    let cut = || {
        let start = http_body::Frame::data(bytes::Bytes::from("{\"err"));
        let chunks = [Ok(start), Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset))];
        Body::wrap(http_body_util::StreamBody::new(tokio_stream::iter(chunks)))
    };
    let mut refused = answer(429, cut());
    refused.headers_mut().insert("retry-after", "30".parse().unwrap());
    let vendor = Vendor::answering([refused, answer(404, cut())]);
    let began = tokio::time::Instant::now();
    let response = vendor.behind(rules(&node)).post(URL).send().await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(30), "{:?}", began.elapsed());
    assert_eq!(response.status(), 404);
    assert!(response.text().await.is_err(), "whoever reads it hears that it is cut");
}

#[tokio::test(start_paused = true)]
async fn what_a_permit_has_seen_survives_the_error_that_is_made_of_it() {
    let node = Node::in_memory().await;
    let refused = || {
        let refused = http::Response::builder().status(429).header("retry-after", "45").body("slow down");
        Response::from(refused.unwrap())
    };
    for (idiom, least) in [(Idiom::ErrorForStatus, 10), (Idiom::Seen, 45), (Idiom::SeenAndCut, 45)] {
        let (began, tries) = (tokio::time::Instant::now(), std::sync::atomic::AtomicU32::new(0));
        let get = |permit: Arc<Permit>| {
            let is_first = tries.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0;
            async move {
                if !is_first {
                    return Ok(Response::from(http::Response::new("jane")));
                }
                let response = match idiom {
                    Idiom::ErrorForStatus => refused(),
                    Idiom::Seen | Idiom::SeenAndCut => permit.answered(refused()),
                };
                if matches!(idiom, Idiom::SeenAndCut) {
                    return Err("the connection broke".into());
                }
                Ok::<_, Box<dyn std::error::Error + Send + Sync>>(response.error_for_status()?)
            }
        };
        Limiter::new(node.client()).call("r", get).await.unwrap();
        let waited = began.elapsed().as_secs();
        assert!((least..least * 2).contains(&waited), "{idiom:?}: {waited}");
        let reported =
            node.script().releases.iter().filter_map(|release| release.feedback.clone()).collect::<Vec<_>>();
        let reported = reported.iter().rev().find(|reported| reported.status == 429).unwrap();
        assert_eq!(reported.headers.contains_key("retry-after"), least == 45, "{idiom:?}");
    }
}

/// What a call makes of a response.
#[derive(Clone, Copy, Debug)]
enum Idiom {
    ErrorForStatus,
    Seen,
    SeenAndCut,
}

#[tokio::test(start_paused = true)]
async fn the_timeout_of_a_request_bounds_the_wait_for_its_permit() {
    let node = Node::in_memory().await;
    node.script().holds = true;
    let http = Vendor::default().behind(rules(&node));
    let began = tokio::time::Instant::now();
    http.get(URL).timeout(Duration::from_secs(2)).send().await.unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    assert_eq!(node.script().acquires[0].max_wait, Some(wire(Duration::from_secs(2))));
}

#[tokio::test]
async fn where_nobody_listens_the_vendor_has_failed() {
    let node = Node::start().await;
    let limiter = Limiter::new(node.client()).retries(Retries::none());
    let middleware = PermitMiddleware::new(CallRules::new(limiter, "r"));
    let http = ClientBuilder::new(reqwest::Client::new()).with(middleware).build();
    let error = http.get(format!("http://{}/", nobody().await)).send().await.unwrap_err();
    assert!(error.is_connect(), "{error:?}");
    let script = node.script();
    assert_eq!((script.releases[0].outcome(), &script.releases[0].feedback), (Outcome::ServerError, &None));
}

#[tokio::test(start_paused = true)]
async fn a_response_that_has_come_frees_its_slot_before_it_is_read() {
    let node = with_slots().await;
    let vendor = Vendor::answering([answer(200, "jane")]);
    let response = vendor.behind(rules(&node)).get(URL).send().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(node.script().releases.len(), 1);
    assert_eq!(response.content_length(), Some(4));
    assert_eq!(response.text().await.unwrap(), "jane");
}

#[tokio::test(start_paused = true)]
async fn a_large_response_is_read_as_fast_as_its_program_reads_it() {
    let node = with_slots().await;
    let chunk = |_| Ok::<_, std::io::Error>(http_body::Frame::data(bytes::Bytes::from(vec![0; 100_000])));
    let body = Body::wrap(http_body_util::StreamBody::new(tokio_stream::iter((0..20).map(chunk))));
    let response = Vendor::answering([answer(200, body)]).behind(rules(&node)).get(URL).send().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(node.script().releases.is_empty());
    assert_eq!(response.bytes().await.unwrap().len(), 2_000_000);
    eventually(|| node.script().releases.len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn equal_requests_have_the_same_call_id() {
    let node = Node::in_memory().await;
    let http = Vendor::answering([(); 3].map(|()| answer(504, ""))).behind(rules(&node));
    for body in ["jane", "jane", "john"] {
        http.post(URL).body(body).send().await.unwrap();
    }
    let ids = crate::call_ids::released_ids(&node);
    assert_eq!(ids[0], ids[1]);
    assert_ne!(ids[0], ids[2]);
}

#[tokio::test(start_paused = true)]
async fn the_cluster_gets_the_route_and_its_grant_says_whether_to_repeat() {
    let node = Node::in_memory().await;
    for (idempotent, overriding, status) in
        [(Some(true), false, 200), (Some(true), true, 504), (None, false, 504)]
    {
        node.on_acquire(move |_, _| granted(GrantedPermit { idempotent, ..plain("p0-1") }));
        let vendor = Vendor::answering([answer(504, ""), answer(200, "")]);
        let request = vendor.behind(rules(&node)).post(URL);
        let request = if overriding { request.header("x-http-method-override", "PATCH") } else { request };
        assert_eq!(request.send().await.unwrap().status(), status, "{idempotent:?} {overriding}");
    }
    let script = node.script();
    assert_eq!((&script.acquires[0].method[..], &script.acquires[0].path[..]), ("POST", "/contacts?page=2"));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_nobody_reads_is_not_renewed_until_it_is_read_again() {
    let node = with_slots().await;
    let (mut response, chunks) = streaming(&node).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    // The first part fills what the client reads ahead. The renewal after 20 s is the last one that follows a read closely enough.
    for _ in 0..2 {
        chunks.send(Ok(http_body::Frame::data(bytes::Bytes::from(vec![0; 1_200_000])))).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(70)).await;
    assert_eq!(node.script().renewals.len(), 1);
    response.chunk().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(node.script().renewals.len(), 2);

    chunks.send(Ok(http_body::Frame::data(bytes::Bytes::from(vec![0; 1_200_000])))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(node.script().renewals.len() <= 3);
    drop(chunks);
    assert_eq!(
        response.bytes().await.unwrap().len(),
        2_400_000,
        "the body can be read after its lease has ended"
    );
}

#[tokio::test(start_paused = true)]
async fn the_slot_is_free_when_the_body_has_been_read() {
    let node = with_slots().await;
    let (response, chunks) = streaming(&node).await;
    drop(chunks);
    response.bytes().await.unwrap();
    assert_eq!(node.script().releases.len(), 1);
}

/// Delays each request by ten seconds.
struct Slow;

#[tonic::async_trait]
impl Middleware for Slow {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut http::Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        tokio::time::sleep(Duration::from_secs(10)).await;
        next.run(request, extensions).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_request_frees_its_slot_when_the_vendor_responds_and_is_not_retried() {
    let node = with_slots().await;
    let vendor = Vendor::answering([answer(429, ""), answer(200, "")]);
    let sender = ClientBuilder::new(reqwest::Client::new()).with(Slow).with(vendor.clone()).build();
    let http = ClientBuilder::new(reqwest::Client::new())
        .with(PermitMiddleware::new(rules(&node)).sending_with(sender))
        .build();
    tokio::time::timeout(Duration::from_secs(1), http.get(URL).send()).await.unwrap_err();
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert!(node.script().releases.is_empty(), "the vendor is still at work");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(node.script().releases.len(), 1);
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(vendor.0.lock().sent.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_denial_is_a_429_on_request_and_only_if_nothing_was_sent() {
    let node = Node::in_memory().await;
    let vendor = Vendor::answering([answer(504, "")]);
    let middleware = PermitMiddleware::new(rules(&node).idempotent_if(|_| true)).respond_on_denial();
    let http = ClientBuilder::new(reqwest::Client::new()).with(middleware).with(vendor).build();
    node.on_acquire(|_, n| if n == 2 { granted(plain("p0-1")) } else { denied(Duration::from_secs(3_600)) });
    let response = http.get(URL).send().await.unwrap();
    assert_eq!(
        (response.status().as_u16(), response.headers()["retry-after"].to_str().unwrap()),
        (429, "3600")
    );
    assert!(response.text().await.unwrap().contains("tollgate_denied"));
    let after_a_try = http.get(URL).send().await;
    assert!(!after_a_try.is_ok_and(|response| response.status() == 429));
}

#[tokio::test(start_paused = true)]
async fn flush_waits_for_the_release_of_a_dropped_permit() {
    let node = with_slots().await;
    let client = node.client();
    drop(client.acquire("r").await.unwrap());
    assert!(node.script().releases.is_empty());
    client.flush().await;
    assert_eq!(node.script().releases.len(), 1);
    assert_eq!(client.acquire("r").await.unwrap().id(), "p0-2");
}

#[tokio::test(start_paused = true)]
async fn a_write_is_not_repeated_if_its_redirect_is_refused() {
    let node = Node::in_memory().await;
    for (url, status) in [
        ("http://vendor.example/orders?page=2", 429),
        ("http://vendor.example/contacts", 429),
        ("http://other.example/contacts?page=2", 429),
        ("http://jane@vendor.example:80/contacts?page=2#not-redirected", 200),
    ] {
        let vendor = Vendor::answering([answer(429, ""), answer(200, "")]);
        let response = vendor.behind(rules(&node)).post(url).send().await.unwrap();
        assert_eq!((response.status().as_u16(), response.url().as_str()), (status, URL), "{url}");
    }
}
