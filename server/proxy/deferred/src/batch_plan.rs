//! Finds out whether a call can be merged into a vendor's batch call, and with which other calls.

use std::collections::HashMap;

use http::header;
use tollgate_net::headers::media_type;
use tollgate_proxy::toolkit::{Call, is_irrelevant};
use tollgate_store::{Key, ReadyCall};
use tollgate_vendors::route::merge::{Item, MergeRule};

use crate::demand::Demand;

/// The stored requests of one batch have at most this many bytes.
const BATCH_BYTES_MAX: u64 = 512 << 10;

/// A call with such a header, or one that begins with `if-`, asks for something that a batch cannot give it.
const UNMERGEABLE_HEADERS: [&str; 3] = ["idempotency-key", "content-encoding", "x-idempotency-key"];

/// How a call is merged.
pub struct BatchPlan {
    /// The path of its batch call.
    pub path: String,
    /// A hash that is equal for calls that may share a batch.
    pub batch: i64,
    /// The cost of a full batch.
    pub demand: Demand,
}

impl BatchPlan {
    /// Works out how a new call can be merged. `None` if it must be sent as its own request. `key` is the
    /// store's key for hashing.
    pub fn of_call(call: &Call, body: &[u8], key: &Key) -> Option<BatchPlan> {
        let params = &call.params;
        if !is_plain_json(call) {
            return None;
        }
        let (rule, item) = find_rule(call, body)?;

        // A batch would bypass the user's override of the operation or cost.
        if !is_charged_as_in_preset(call) {
            return None;
        }

        let batch = batch_hash(call, &item.path, key);

        // `rule.into` describes the vendor's batch endpoint, whose route gives the cost.
        let route =
            call.upstream.route(&params.definition, |routes| routes.find(&rule.into.method, &item.path, ""));
        let calls_per_batch = rule.into.most;
        Some(BatchPlan {
            demand: Demand::of_batch(&route, &params.definition, calls_per_batch),
            path: item.path,
            batch,
        })
    }
}

/// Whether the call has the operation, cost and amount that its preset gives it.
fn is_charged_as_in_preset(call: &Call) -> bool {
    let head = &call.head;
    let params = &call.params;
    let Some(preset) = &params.preset else { return false };
    let preset_route = preset.routes.find(&head.method, head.target.path(), "");
    preset_route.operation.unwrap_or_default() == params.labels.operation
        && preset_route.settings.cost == params.route.cost
        && preset_route.settings.amount == params.route.amount
}

/// Hashes the values on which the calls of one batch must agree: the method, batch endpoint, token, account
/// and headers. Headers that do not affect the vendor's response, such as those for tracing, are left out.
fn batch_hash(call: &Call, batch_path: &str, key: &Key) -> i64 {
    let head = &call.head;
    let params = &call.params;
    let headers = call
        .headers
        .iter()
        .filter(|(name, _)| !is_irrelevant(name.as_str()) && **name != header::ACCEPT_ENCODING);
    let mut headers: Vec<_> =
        headers.map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]).collect();
    headers.sort_unstable();
    let token = head.bearer.as_ref().map_or("", |bearer| &bearer.secret);
    let texts = [head.method.as_str(), batch_path, token, &params.labels.subject, &params.labels.key];
    key.hash(&[&texts.map(str::as_bytes)[..], headers.as_flattened()].concat())
}

/// Whether the call has a JSON body, and no query or header that a batch would lose.
fn is_plain_json(call: &Call) -> bool {
    let has_unmergeable_header = call
        .headers
        .keys()
        .any(|name| name.as_str().starts_with("if-") || UNMERGEABLE_HEADERS.contains(&name.as_str()));
    call.head.target.query().is_none_or(str::is_empty)
        && call.head.method_override.is_none()
        && media_type(&call.headers).eq_ignore_ascii_case("application/json")
        && !has_unmergeable_header
}

/// The first rule of the call's preset that covers the call, and the call as an item of a batch. `None` also
/// if the batch endpoint is outside the upstream's base URL.
pub fn find_rule<'c>(call: &'c Call, body: &[u8]) -> Option<(&'c MergeRule, Item)> {
    for rule in &call.params.preset.as_ref()?.merges {
        if let Some(item) = rule.item(&call.head.method, call.head.target.path(), body) {
            let is_below_origin = item.path.starts_with(call.instance.origin.path());
            return if is_below_origin { Some((rule, item)) } else { None };
        }
    }
    None
}

/// A request that further calls may join.
struct OpenBatch {
    /// Its position among the requests.
    index: usize,
    bytes: u64,
}

/// Groups calls into requests of up to `batch_size` calls, in the order of their first calls.
///
/// `has_more` means that the store may have further calls ready. An incomplete last batch is then left out so
/// that it can be filled later, unless it is the only request.
pub fn group_into_requests(calls: Vec<ReadyCall>, batch_size: usize, has_more: bool) -> Vec<Vec<ReadyCall>> {
    let mut requests = Vec::<Vec<ReadyCall>>::new();
    let mut open_batches = HashMap::<i64, OpenBatch>::new();
    let mut last_batch_index = None;
    for call in calls {
        // An overtaking call tests whether an earlier write is bad or the vendor is down, so it needs its own
        // response.
        let hash = match call.batch {
            Some(hash) if !call.is_overtaking => hash,
            _ => {
                requests.push(vec![call]);
                continue;
            }
        };
        if let Some(open) = open_batches.get_mut(&hash)
            && requests[open.index].len() < batch_size
            && open.bytes + call.bytes <= BATCH_BYTES_MAX
        {
            requests[open.index].push(call);
            open.bytes += call.bytes;
        } else {
            open_batches.insert(hash, OpenBatch { index: requests.len(), bytes: call.bytes });
            last_batch_index = Some(requests.len());
            requests.push(vec![call]);
        }
    }

    if has_more
        && requests.len() > 1
        && let Some(last) = last_batch_index
        && requests[last].len() < batch_size
    {
        requests.remove(last);
    }
    requests
}
