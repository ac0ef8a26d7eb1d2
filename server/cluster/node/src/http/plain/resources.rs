//! Routes for resource definitions and their usage.

use std::mem;

use http::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tollgate_definitions::{json as definition, reflect::STATUS_FIELDS};
use tollgate_presentation::{
    json as render,
    why::{Explanation, explain, used_quotas},
};
use tollgate_proto::v1::{
    GetOverviewResponse, GetResourceUsageResponse, ListAlertsResponse, ListResourcesResponse, Resource,
};

use super::{Error, PlainResult, json as respond, request::PlainRequest};

const PATH_PREFIX: &str = "/v1/resources/";

/// Serves `GET /v1/resources`: a page of resources.
pub async fn list(request: PlainRequest) -> PlainResult {
    let page: ListResourcesResponse = request.call("ResourceService/ListResources").await?;
    Ok(respond(StatusCode::OK, &page_to_json(&page)))
}

/// A page of resources as JSON.
pub fn page_to_json(page: &ListResourcesResponse) -> Value {
    let next = if page.next_page_token.is_empty() { None } else { Some(&page.next_page_token) };
    let resources: Vec<_> = page.resources.iter().map(definition::write).collect();
    json!({ "resources": resources, "next_page_token": next })
}

/// Which view of a resource the URL path asks for.
#[derive(Debug, PartialEq, Eq)]
enum View {
    Definition,
    /// The path ends in `/usage`: the current usage of the resource's limits.
    Usage,
    /// The path ends in `/why`: an explanation of why permits are or are not granted.
    Why,
}

/// Returns a resource's definition, usage or explanation, depending on the path.
pub async fn get(mut request: PlainRequest) -> PlainResult {
    let (name, view) = parse_path(&request.head.uri);
    request.set_path_field("name", &name)?;
    let answer = match view {
        View::Definition => {
            definition::write::<Resource>(&request.call("ResourceService/GetResource").await?)
        }
        View::Usage => render::usage(&name, &request.call("ResourceService/GetResourceUsage").await?),
        View::Why => fetch_explanation(&request, &name).await?.json(&name),
    };
    Ok(respond(StatusCode::OK, &answer))
}

/// Explains why a resource does or does not grant permits. For a template, also fetches a summary of its
/// instances from the overview.
async fn fetch_explanation(request: &PlainRequest, name: &str) -> Result<Explanation, Error> {
    let usage: GetResourceUsageResponse = request.call("ResourceService/GetResourceUsage").await?;
    let mut explanation = explain(&usage);
    let has_used_quota = used_quotas(&usage).next().is_some();
    if has_used_quota
        && let Ok(ListAlertsResponse { alerts }) =
            request.call_with_json("OverviewService/ListAlerts", &json!({})).await
    {
        explanation = explanation.with_forecasts(name, &alerts);
    }
    let is_template = usage.resource.is_some_and(|resource| resource.instances.is_some());
    if !is_template {
        return Ok(explanation);
    }
    // Only the summary is needed, so ask for the smallest page.
    let input = json!({ "template": name, "page_size": 1 });
    let overview: GetOverviewResponse = request.call_with_json("OverviewService/GetOverview", &input).await?;
    match &overview.instances {
        Some(instances) => Ok(explanation.with_instances(instances)),
        None => Ok(explanation),
    }
}

/// Creates or updates a resource. If the request states the `generation` (version number) that the client
/// read, the update fails if the resource has changed since.
pub async fn put(mut request: PlainRequest) -> PlainResult {
    let name = writable_name(&request.head.uri)?;
    request.set_path_field("name", &name)?;
    // Ignore the read-only status fields, so that a client can send back a definition as it read it.
    request.fields.retain(|field, _| !STATUS_FIELDS.contains(&field.as_str()));
    let current =
        request.call_with_json::<Resource>("ResourceService/GetResource", &json!({ "name": name })).await;
    let (status, method) = match current {
        Ok(current) => {
            // A request that expects no particular version overwrites the current version.
            if !states_generation(&request) {
                request.fields.insert("generation".to_owned(), current.generation.into());
            }
            // Updating an instance of a template creates a resource that overrides the template.
            let is_instance = !current.template.is_empty();
            let status = if is_instance { StatusCode::CREATED } else { StatusCode::OK };
            (status, "ResourceService/UpdateResource")
        }
        Err(error) if error.is_not_found() => (StatusCode::CREATED, "ResourceService/CreateResource"),
        Err(error) => return Err(error),
    };
    let resource = Value::Object(mem::take(&mut request.fields));
    request.fields.insert("resource".to_owned(), resource);
    let stored: Resource = request.call(method).await?;
    Ok(respond(status, &definition::write(&stored)))
}

/// Whether the request names the version that it expects. Null, an empty string and 0 do not count: no
/// resource has version 0.
fn states_generation(request: &PlainRequest) -> bool {
    let absent = [json!(null), json!(""), json!(0), json!("0")];
    request.fields.get("generation").is_some_and(|stated| !absent.contains(stated))
}

/// Removes a resource, the state of its limits and its permits.
pub async fn delete(mut request: PlainRequest) -> Result<axum::response::Response, Error> {
    let name = writable_name(&request.head.uri)?;
    request.set_path_field("name", &name)?;
    request.call::<()>("ResourceService/DeleteResource").await?;
    Ok(respond(StatusCode::OK, &json!({ "deleted": name })))
}

/// Returns the 405 error for an unsupported method on a resource's path.
pub async fn no_such_method(uri: Uri) -> Error {
    let (_name, view) = parse_path(&uri);
    match view {
        View::Definition => {
            Error::method_not_allowed("GET, HEAD, PUT, DELETE", "there is no such method here")
        }
        View::Usage | View::Why => read_only_error(),
    }
}

/// Returns the resource name in the path. Fails with 405 for the read-only `/usage` and `/why` paths.
fn writable_name(uri: &Uri) -> Result<String, Error> {
    match parse_path(uri) {
        (name, View::Definition) => Ok(name),
        _ => Err(read_only_error()),
    }
}

fn read_only_error() -> Error {
    let problem = "this can only be read; a name that ends in /usage or /why is written …%2Fusage, …%2Fwhy";
    Error::method_not_allowed("GET, HEAD", problem)
}

/// Splits the path into the resource name and the requested view. A name that itself ends in `/usage` is
/// written `…%2Fusage`.
fn parse_path(uri: &Uri) -> (String, View) {
    let rest = uri.path().strip_prefix(PATH_PREFIX).unwrap_or_default();
    let (name, view) = match rest.rsplit_once('/') {
        Some((name, "usage")) if !name.is_empty() => (name, View::Usage),
        Some((name, "why")) if !name.is_empty() => (name, View::Why),
        _ => (rest, View::Definition),
    };
    (percent_decode_str(name).decode_utf8_lossy().into_owned(), view)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_path_is_parsed_into_a_resource_name_and_an_endpoint() {
        for (path, name, view) in [
            ("hubspot/acme", "hubspot/acme", View::Definition),
            ("hubspot%2Facme", "hubspot/acme", View::Definition),
            ("hubspot/acme/usage", "hubspot/acme", View::Usage),
            ("hubspot/acme%2Fusage", "hubspot/acme/usage", View::Definition),
            ("hubspot/acme/why", "hubspot/acme", View::Why),
            ("hubspot/*", "hubspot/*", View::Definition),
            ("hubspot/%2A/why", "hubspot/*", View::Why),
            ("usage", "usage", View::Definition),
            ("m%C3%BCller", "müller", View::Definition),
        ] {
            let uri = format!("{PATH_PREFIX}{path}").parse().unwrap();
            assert_eq!(parse_path(&uri), (name.to_owned(), view), "{path}");
        }
    }
}
