//! Uses everything that the client offers since 0.6.0, with its types.

use tollgate_client::{Answer, Client, Error, PaceStatus, Permit, calls::Observation, v1};

fn permits(permit: &Permit) {
    let _: bool = permit.takes_named_retries();
}

fn observations() -> Observation {
    Observation::Inconclusive
}

async fn feedback(request: reqwest::RequestBuilder) -> reqwest::Result<(Answer, String)> {
    Answer::fetch(request).await
}

fn conditions(pace: PaceStatus) {
    let _: Option<v1::Refusals> = pace.refusals;
}

async fn administration(client: &Client) -> Result<(), Error> {
    let change = v1::RecordTenantChangeRequest::default();
    let _: Option<v1::RecordTenantChangeResponse> =
        client.resources().record_tenant_change(change, Some("secret")).await?;
    Ok(())
}
