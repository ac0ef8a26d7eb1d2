//! Adds a "did you mean" suggestion to errors about unknown resources.

use std::time::Duration;

use tollgate_definitions::{nearest::misspelt, text::visible};
use tollgate_replica::call::{Call, Query, Reply};

use crate::node::Node;
use crate::status::ApiError;

/// Maximum number of resource names that one query fetches as candidates for a "did you mean" suggestion. For
/// the unknown name `hubspot/acm`, the first query fetches names that start with `hubspot/`, and the second
/// fetches names that start with `h`.
const COMPARED_MAX: u32 = 100;

/// Returns `result`. If it is a "resource not found" error, adds the most similar resource name to the
/// message.
pub async fn suggest_similar_name<T>(
    node: &Node,
    name: &str,
    timeout: Duration,
    result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let Err(failure) = result else { return result };
    if let Some(missing) = failure.missing_resource(name)
        && let Some(similar) = find_similar_name(node, &visible(missing), timeout).await
    {
        return Err(failure.with_suggestion(&similar));
    }
    Err(failure)
}

/// Finds a resource with a similar name. A suggestion is optional, so this gives up if another search is
/// running or a query fails.
async fn find_similar_name(node: &Node, name: &str, timeout: Duration) -> Option<String> {
    let _search_permit = node.name_suggestion_slot.try_acquire().ok()?;
    let first_segment = name.find('/').map_or("", |end| &name[..=end]);
    let first_letter_bytes = name.chars().next().map_or(0, char::len_utf8);
    let first_letter = &name[..first_letter_bytes];
    for prefix in [first_segment, first_letter].into_iter().filter(|prefix| !prefix.is_empty()) {
        let query = Query::Resources {
            after: None,
            prefix: prefix.to_owned(),
            max: COMPARED_MAX,
            // An empty `within` means all resources. The leader narrows it to those that the caller's token
            // may read.
            within: vec![],
            with_instances: false,
        };
        let Ok(Reply::Resources { page, .. }) = node.router.call(Call::Query(query), timeout).await else {
            return None;
        };
        let names = page.iter().map(|stored| stored.resource.name.as_str());
        if let Some(similar) = misspelt(name, names) {
            return Some(similar.to_owned());
        }
    }
    None
}
