//! The rate limit headers that many vendors share, for resources without a preset: the IETF's `RateLimit` in
//! the forms of its drafts, and `X-RateLimit-*`. Only the statement "nothing is left until then" affects
//! calls, and only where the time is unambiguous.

use std::time::Duration;

use jiff::Timestamp;
use tollgate_model::{AdvertisedLimit, Nanos};

use crate::{
    TimeFormat, VendorResponse,
    count::count,
    items,
    time::{detect_format, time_left},
};

const IETF_PREFIX: &str = "ratelimit-";

/// The prefixes of the headers `limit`, `remaining`, `reset` and `reset-after`.
const PREFIXES: [&str; 3] = [IETF_PREFIX, "x-ratelimit-", "x-rate-limit-"];
const SUFFIXES: [&str; 4] = ["limit", "remaining", "reset", "reset-after"];

/// Some vendors write `X-RateLimit-Reset` in milliseconds. So a plain number there counts as seconds only up
/// to this wait.
const AMBIGUOUS_WAIT_MAX: Duration = Duration::from_secs(90);

/// A vendor's quota that is used up. Quotas are ordered by `resets_in` first, so the maximum is the one that
/// resets last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spent {
    /// The time until the quota resets.
    pub resets_in: Duration,
    /// The size of the quota, if the vendor states it.
    pub amount: Option<u64>,
}

/// Whether `header` is the name of a rate limit header that this module understands.
pub(crate) fn reads(header: &str) -> bool {
    let header = header.to_ascii_lowercase();
    let is_known_with_prefix =
        |prefix| header.strip_prefix(prefix).is_some_and(|suffix| SUFFIXES.contains(&suffix));
    matches!(header.as_str(), "ratelimit" | "ratelimit-policy")
        || PREFIXES.into_iter().any(is_known_with_prefix)
}

/// Whether the response says that nothing is left of a quota, even if it does not say until when.
pub(crate) fn has_none_left(response: &VendorResponse<'_>) -> bool {
    let is_zero = |prefix: &str, suffix: &str| {
        let name = format!("{prefix}{suffix}");
        let mut values = response.headers.iter().filter(|(given, _)| given.eq_ignore_ascii_case(&name));
        values.any(|(_, value)| value.trim_ascii() == b"0")
    };
    // A quota of 0 means that the vendor sets no limit.
    if PREFIXES.into_iter().any(|prefix| is_zero(prefix, "remaining") && !is_zero(prefix, "limit")) {
        return true;
    }
    // Try the other forms. The time of receipt is a placeholder, because the wait is discarded.
    spent(response, Timestamp::UNIX_EPOCH).is_some()
}

/// The spent quota that resets last, if the response names any.
pub(crate) fn spent(response: &VendorResponse<'_>, received_at: Timestamp) -> Option<Spent> {
    // Most responses have none of these headers, and looking for each of them is slow.
    if !response.headers.iter().any(|(name, _)| reads(name)) {
        return None;
    }

    let list = joined_header(response, "ratelimit");
    let policies = joined_header(response, "ratelimit-policy");
    let mut latest = spent_in_one_header(&list, received_at);
    for member in list.split(',') {
        latest = latest.max(spent_by_policy(member, &policies, received_at));
    }
    for prefix in PREFIXES {
        latest = latest.max(spent_in_separate_headers(response, prefix, received_at));
    }
    latest
}

/// The limit that the response states. Of several policies, this is the one whose amount a `limit` names, or
/// else the first.
pub(crate) fn advertised_limit(response: &VendorResponse<'_>) -> Option<AdvertisedLimit> {
    if !response.headers.iter().any(|(name, _)| reads(name)) {
        return None;
    }
    let mut lists = Vec::from(PREFIXES.map(|prefix| joined_header(response, &format!("{prefix}limit"))));
    lists.extend(["ratelimit", "ratelimit-policy"].map(|name| joined_header(response, name)));
    let limits: Vec<_> = lists.iter().flat_map(|list| list.split(',')).filter_map(limit_in_member).collect();

    let amount = limits.first()?.amount;
    let period = limits.iter().filter(|limit| limit.amount == amount).find_map(|limit| limit.period);
    Some(AdvertisedLimit { amount, period })
}

/// Reads `100`, `limit=100`, `100;w=60` or `"name";q=100;w=60`. Ignores a policy whose unit, `qu`, is not
/// requests.
fn limit_in_member(member: &str) -> Option<AdvertisedLimit> {
    if value_of(member, "qu").is_some_and(|unit| unit.trim_matches('"') != "requests") {
        return None;
    }
    let positive = |text: &str| count(text).ok().filter(|number| *number > 0);
    let amount = value_of(member, "q").or(value_of(member, "limit")).unwrap_or(first_item(member));
    let seconds = value_of(member, "w").and_then(positive).and_then(|seconds| u32::try_from(seconds).ok());
    Some(AdvertisedLimit {
        amount: positive(amount)?,
        period: seconds.map(|seconds| Nanos::from_secs(seconds.into())),
    })
}

/// Reads the form `limit=100, remaining=0, reset=30`.
fn spent_in_one_header(list: &str, received_at: Timestamp) -> Option<Spent> {
    let resets_in = parse_seconds(value_of(list, "reset")?, received_at)?;
    spent_quota(value_of(list, "remaining")?, resets_in, value_of(list, "limit"))
}

/// Reads the form `"daily";r=0;t=30`, with the policy `"daily";q=100;w=86400`. Both begin with the policy's
/// name. `r` is the remaining amount, `t` the seconds until the reset, and `q` the size of the quota.
fn spent_by_policy(member: &str, policies: &str, received_at: Timestamp) -> Option<Spent> {
    let policy = policies.split(',').find(|policy| first_item(policy) == first_item(member));
    let amount = policy.and_then(|policy| value_of(policy, "q"));
    let resets_in = parse_seconds(value_of(member, "t")?, received_at)?;
    spent_quota(value_of(member, "r")?, resets_in, amount)
}

/// Reads headers such as `X-RateLimit-Remaining` and `X-RateLimit-Reset`.
fn spent_in_separate_headers(
    response: &VendorResponse<'_>,
    prefix: &str,
    received_at: Timestamp,
) -> Option<Spent> {
    let limit = joined_header(response, &format!("{prefix}limit"));
    let remaining = joined_header(response, &format!("{prefix}remaining"));
    let reset = joined_header(response, &format!("{prefix}reset"));
    let reset_after = joined_header(response, &format!("{prefix}reset-after"));

    // Ignore a large plain number in a non-IETF reset header, because it may be in milliseconds.
    let is_ambiguous = prefix != IETF_PREFIX && detect_format(&reset) == Ok(TimeFormat::Seconds);
    let until_reset = time_left(TimeFormat::Any, &reset, received_at).ok();
    let until_reset = until_reset.filter(|wait| !is_ambiguous || *wait <= AMBIGUOUS_WAIT_MAX);
    let resets_in = parse_seconds(&reset_after, received_at).or(until_reset)?;
    spent_quota(&remaining, resets_in, Some(first_item(&limit)))
}

/// The quota with these figures, if nothing remains of it.
fn spent_quota(remaining: &str, resets_in: Duration, amount: Option<&str>) -> Option<Spent> {
    let amount = amount.and_then(|amount| count(amount).ok());
    // A quota of 0 means that the vendor sets no limit.
    let is_spent = matches!(remaining, "0" | "0.0") && amount != Some(0);
    is_spent.then_some(Spent { resets_in, amount })
}

/// All values of a header, joined with commas. Empty if the header is absent.
fn joined_header(response: &VendorResponse<'_>, name: &str) -> String {
    let values = response.headers.iter().filter(|(given, _)| given.eq_ignore_ascii_case(name));
    let values: Vec<_> = values.filter_map(|(_, value)| str::from_utf8(value).ok()).collect();
    values.join(",").trim().to_owned()
}

fn parse_seconds(text: &str, received_at: Timestamp) -> Option<Duration> {
    time_left(TimeFormat::Seconds, text, received_at).ok()
}

/// The value of `key` in a list of `key=value` items.
fn value_of<'a>(list: &'a str, key: &str) -> Option<&'a str> {
    items::values(list, key).next()
}

fn first_item(list: &str) -> &str {
    list.split([',', ';']).next().unwrap_or_default().trim()
}
