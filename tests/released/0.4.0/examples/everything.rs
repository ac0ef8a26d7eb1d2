//! Uses everything that the client offers since 0.4.0, with its types. Needs the feature `reqwest`.

use std::{pin::Pin, sync::Arc, time::Duration};

use tollgate_client::{
    Acquire, Answer, CallError, Client, Coalesced, Error, Limiter, Permit, PermitMiddleware, Release, Report,
    Understood, permits::Blame, v1,
};

async fn permits(client: &Client) -> Result<(), Error> {
    let routed: Acquire = client.acquire("a/b").route("GET", "/contacts?limit=1").endpoint("contacts");
    let permit: Permit = routed.inline().waited_for(Duration::from_secs(1)).await?;
    let _: Option<bool> = permit.idempotent();
    let release: Release = permit.release().call_id("call-1");
    let () = release.detach_inline();
    let _: Coalesced = client.stream().coalesce(client.acquire("a/b").coalesce("contact/7")).await?;
    let () = client.flush().await;
    Ok(())
}

fn feedback(report: Report, understood: &Understood) -> Report {
    let _: Blame = understood.blame;
    let _: Answer = Answer::new(200).stated_cost(Some("credits"), 3_u64);
    report.endpoint("contacts").call_id("call-1")
}

fn call_to_end(limiter: &Limiter) -> Pin<Box<dyn Future<Output = Result<Answer, CallError<Answer>>> + Send>> {
    limiter.call_to_end("a/b", |_: Arc<Permit>| async { Ok(Answer::new(200)) })
}

fn middleware(middleware: PermitMiddleware, http: reqwest::Client) -> PermitMiddleware {
    middleware.sending_with(http).respond_on_denial()
}

async fn administration(client: &Client) -> Result<(), Error> {
    let _: v1::ReportProxyResponse =
        client.report_proxy_and_receive(v1::ReportProxyRequest::default()).await?;
    let _: Option<v1::CheckCacheResponse> = client.check_cache(v1::CheckCacheRequest::default()).await?;
    let _: Option<v1::ReportWriteResponse> = client.report_write(v1::ReportWriteRequest::default()).await?;
    let _: Vec<v1::Resource> = client.resources().list_with_instances("a/").await?;
    client.resources().force_delete("a/*", 1_u64).await
}
