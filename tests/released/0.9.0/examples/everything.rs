//! Uses everything that the client offers since 0.9.0, with its types.

use tollgate_client::{Acquire, Client, Error, v1};

fn requests(request: Acquire) -> Acquire {
    request.job_id("job-1").job_id("job-2".to_owned())
}

async fn administration(client: &Client) -> Result<v1::Resource, Error> {
    client.resources().set_usage("apollo/acme", "credits", 100_u64).await
}
