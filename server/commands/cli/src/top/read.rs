//! Reads the overview that `tollgate top` shows: one row for each resource, and the totals.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use tollgate_client::{
    Client, Error,
    v1::{GetOverviewRequest, GetOverviewResponse, GetResourceUsageRequest},
};
use tollgate_presentation::overview::{Summary, row, totals};
use tonic::Code;

/// The number of resources per page. The live view shows only the first page.
const PAGE_SIZE: u32 = 500;

/// The number of concurrent usage requests to a node that lacks the overview RPC.
const AT_A_TIME: usize = 16;

/// Reads the first page, which has the resources that most need attention and the totals of all resources.
pub async fn first_page(client: &Client, filter: &GetOverviewRequest) -> Result<GetOverviewResponse, Error> {
    match page(client, filter, String::new()).await {
        Err(Error::Other(status)) if status.code() == Code::Unimplemented => {
            overview_from_usage(client, filter).await
        }
        // On its first call, the client mistakes an unimplemented RPC for a wrong address. If the address is
        // wrong, the fallback fails too.
        Err(Error::Invalid { .. }) if filter.template.is_empty() => overview_from_usage(client, filter).await,
        read => read,
    }
}

/// Reads all pages and merges them into one overview.
pub async fn all_pages(client: &Client, filter: &GetOverviewRequest) -> Result<GetOverviewResponse, Error> {
    let mut all = first_page(client, filter).await?;
    while !all.next_page_token.is_empty() {
        let next = page(client, filter, all.next_page_token).await?;
        all.resources.extend(next.resources);
        all.next_page_token = next.next_page_token;
    }
    // A resource that recovers between two requests can appear again in a later page.
    let mut seen = BTreeSet::new();
    all.resources.retain(|row| seen.insert(row.name.clone()));
    Ok(all)
}

async fn page(
    client: &Client,
    filter: &GetOverviewRequest,
    page_token: String,
) -> Result<GetOverviewResponse, Error> {
    let request = GetOverviewRequest { page_size: PAGE_SIZE, page_token, ..filter.clone() };
    client.resources().overview(request).await
}

/// Builds the overview with one usage request per resource, for nodes older than version 0.3.0. Stops at the
/// first error.
async fn overview_from_usage(
    client: &Client,
    filter: &GetOverviewRequest,
) -> Result<GetOverviewResponse, Error> {
    let read = |name: String| async move {
        let request = GetResourceUsageRequest { name: name.clone(), ..Default::default() };
        match client.resources().usage(request).await {
            // The resource was deleted after it was listed.
            Err(Error::NotFound { .. }) => Ok(None),
            usage => usage.map(|usage| Some(row(&name, &usage))),
        }
    };
    let names = client.resources().list(&filter.prefix).await?.into_iter().map(|resource| resource.name);
    let names = names.filter(|name| name.contains(&filter.contains));
    let rows: Vec<_> = stream::iter(names).map(read).buffered(AT_A_TIME).try_collect().await?;
    let mut resources: Vec<_> = rows.into_iter().flatten().collect();
    resources.sort_by_key(|row| Summary::from(row).rank());
    let totals = Some(totals(resources.iter().map(Summary::from)));
    Ok(GetOverviewResponse { resources, totals, ..Default::default() })
}
