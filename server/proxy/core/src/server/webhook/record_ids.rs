//! Finds the ids of changed records in a webhook's body: HubSpot's JSON events, or Salesforce's XML outbound
//! messages.

use std::collections::{BTreeMap, BTreeSet};

use http_body_util::BodyExt;
use serde_json::Value;

use crate::{
    call::body_aborted,
    parts::{body::Buffered, proxy_error::ProxyError},
    state::cache::prefix,
};

/// How many bytes are kept between chunks of XML, so that an id that spans two chunks is found. It exceeds
/// the length of an id with its tags.
const OVERLAP_BYTES: usize = 100;

/// The maximum number of record ids to collect from a webhook. A webhook with this many ids invalidates the
/// whole cache anyway.
const IDS_MAX: usize = 1_000;

/// The field of a HubSpot event that names the account.
const ACCOUNT_FIELD: &str = "portalId";
/// The fields of a HubSpot event that hold the ids of changed records.
const ID_FIELDS: [&str; 6] =
    ["objectId", "fromObjectId", "toObjectId", "primaryObjectId", "newObjectId", "mergedObjectIds"];

/// The ids of changed records, by the vendor account that selects their tenant. The key is `None` if no
/// account does.
pub type IdsByAccount = BTreeMap<Option<String>, Vec<String>>;

/// Collects the record ids in HubSpot's events. Each event names its account, because an app has one webhook
/// URL for all accounts.
pub fn ids_in_json(body: &[u8], account_selects_tenant: bool) -> IdsByAccount {
    let mut changes = IdsByAccount::new();
    // Return no changes for invalid JSON, so that `accept_webhook` rejects it.
    let Ok(events) = serde_json::from_slice::<Value>(body) else { return changes };
    for event in as_list(&events) {
        let account = if account_selects_tenant { event.get(ACCOUNT_FIELD).map(as_text) } else { None };
        let values = ID_FIELDS.iter().flat_map(|field| as_list(&event[field]));
        let ids: Vec<_> = values.map(as_text).filter(|id| prefix::is_id(id)).collect();
        if !ids.is_empty() {
            changes.entry(account).or_default().extend(ids);
        }
    }
    changes
}

/// Collects the record ids, which appear as `<sf:Id>…</sf:Id>`. An `<Id>` without a namespace prefix
/// identifies the notification, and is skipped.
pub async fn ids_in_xml(mut body: Buffered) -> Result<Vec<String>, ProxyError> {
    let mut ids = BTreeSet::new();
    let mut window = Vec::new();
    while let Some(frame) = body.frame().await {
        window.extend(frame.map_err(|_| body_aborted())?.into_data().unwrap_or_default());
        let text = String::from_utf8_lossy(&window);
        // Take the text between each `:Id>` and the next `<`. `is_id` drops the blank text that follows a
        // closing tag.
        let found = text.split(":Id>").skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.trim()));
        let room = IDS_MAX.saturating_sub(ids.len());
        ids.extend(found.filter(|id| prefix::is_id(id)).take(room).map(str::to_owned));
        window.drain(..window.len().saturating_sub(OVERLAP_BYTES));
    }
    Ok(Vec::from_iter(ids))
}

/// The items of an array, or else the value itself.
fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
