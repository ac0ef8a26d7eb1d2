//! What a permit is asked for, and how long the call may wait. A header counts more than the route. The token bounds both.

use std::time::Duration;

use http::{HeaderMap, StatusCode};
use ring::digest::{Context, SHA256};
use tollgate_client::{Priority, Scope, v1::CheckTokenResponse};
use tollgate_definitions::duration;
use tollgate_vendors::route::Match;

use super::headers::{CREDENTIALS, text};
use crate::{definition::Definition, refusal::Refusal, share::hex, upstream::Upstream};

/// The longest wait in the cluster's queue.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// Headers in which SDKs announce their timeout, in seconds.
const TIMEOUTS: [&str; 2] = ["x-stainless-read-timeout", "x-stainless-timeout"];

const PRIORITIES: [(&str, Priority); 3] =
    [("high", Priority::High), ("medium", Priority::Medium), ("low", Priority::Low)];

/// Calls with equal labels wait in the same line, in the order of their arrival.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Labels {
    pub operation: String,
    pub consumer: String,
    pub subject: String,
    /// Empty: the permit chooses.
    pub key: String,
    pub priority: Priority,
    pub cost: Option<u64>,
}

impl Labels {
    pub(super) fn of(
        headers: &HeaderMap,
        (route, subject): (&Match, Option<String>),
        bearer: Option<&CheckTokenResponse>,
        (upstream, definition): (&Upstream, &Definition),
    ) -> Result<Labels, Refusal> {
        let header = |name| text(headers, name).filter(|value| !value.is_empty()).map(str::to_owned);
        // The vendor sees one user in all callers whose credential comes from a file.
        let user = || if upstream.credentials.is_empty() { fingerprint(headers) } else { "proxy".to_owned() };
        let by_credential = || definition.has_scope(Scope::Subject).then(user);
        // A credential that passes through is not the permit's to choose. Counting all on one key is the safe side.
        let first_key = || definition.0.keys.first().filter(|_| upstream.credentials.is_empty()).cloned();
        let priority = header("tollgate-priority").map(|word| priority(&word)).transpose()?;
        Ok(Labels {
            operation: route.operation.clone().unwrap_or_default(),
            consumer: consumer(header("tollgate-consumer"), bearer, route.settings.consumer.as_ref())?,
            subject: header("tollgate-subject").or(subject).or_else(by_credential).unwrap_or_default(),
            key: header("tollgate-key").or_else(first_key).unwrap_or_default(),
            priority: priority.or(route.settings.priority).unwrap_or(Priority::Medium),
            cost: route.settings.cost,
        })
    }
}

fn consumer(
    stated: Option<String>,
    bearer: Option<&CheckTokenResponse>,
    of_route: Option<&String>,
) -> Result<String, Refusal> {
    let allowed = bearer.map_or(&[][..], |bearer| &bearer.consumers);
    let is_allowed = |consumer: &String| allowed.is_empty() || allowed.contains(consumer);
    match stated {
        Some(stated) if is_allowed(&stated) => Ok(stated),
        Some(_) => {
            let message = format!("Tollgate-Consumer: the token allows only {}", allowed.join(", "));
            Err(Refusal::new(StatusCode::FORBIDDEN, "NOT_PERMITTED", message))
        }
        None => {
            let of_token = allowed.first().or(bearer.map(|bearer| &bearer.name));
            Ok(of_route
                .filter(|consumer| is_allowed(consumer))
                .or(of_token)
                .map_or("proxy", String::as_str)
                .to_owned())
        }
    }
}

fn priority(word: &str) -> Result<Priority, Refusal> {
    let known = PRIORITIES.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
    known
        .map(|(_, priority)| *priority)
        .ok_or_else(|| Refusal::invalid("Tollgate-Priority: must be high, medium or low"))
}

/// Tells the caller's credentials apart, and does not show them.
fn fingerprint(headers: &HeaderMap) -> String {
    let mut hash = Context::new(&SHA256);
    // The scheme before it, such as `Bearer` or `token`, makes no difference.
    let secrets = CREDENTIALS.iter().filter_map(|name| text(headers, name)?.rsplit(' ').next());
    secrets.for_each(|secret| hash.update(secret.as_bytes()));
    format!("credential-{}", hex(&hash.finish().as_ref()[..6]))
}

/// The smallest of the configured maximum, the caller's header, and the SDK's timeout less a margin for the vendor's answer.
pub(super) fn wait(headers: &HeaderMap, max_wait: Duration) -> Result<Duration, Refusal> {
    let seconds = |text: &str| Duration::try_from_secs_f64(text.trim().parse().ok()?).ok();
    let stated = text(headers, "tollgate-max-wait")
        .map(|text| seconds(text).map_or_else(|| duration::parse(text), Ok));
    let stated =
        stated.transpose().map_err(|problem| Refusal::invalid(format!("Tollgate-Max-Wait: {problem}")))?;
    let timeouts = TIMEOUTS.iter().filter_map(|name| seconds(text(headers, name)?));
    let announced =
        timeouts.map(|timeout| timeout - (timeout / 5).max(Duration::from_secs(1)).min(timeout / 2));
    Ok(announced.chain(stated).fold(max_wait.min(WAIT_MAX), Duration::min))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_patience_counts() {
        for (stated, millis) in [
            (&[][..], 60_000),
            (&[("tollgate-max-wait", "2.5")], 2_500),
            (&[("tollgate-max-wait", "500ms")], 500),
            (&[("tollgate-max-wait", "2h")], 60_000),
            (&[("x-stainless-read-timeout", "600")], 60_000),
            (&[("x-stainless-read-timeout", "20.0"), ("tollgate-max-wait", "30s")], 16_000),
            (&[("x-stainless-read-timeout", "3")], 2_000),
            (&[("x-stainless-timeout", "1")], 500),
            (&[("x-stainless-timeout", "NOT_GIVEN")], 60_000),
        ] {
            let headers =
                stated.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            assert_eq!(wait(&headers, Duration::from_secs(60)).unwrap().as_millis(), millis, "{stated:?}");
        }
    }
}
