//! Parses the filters in the query of a request to `/_calls`. An unknown parameter is an error, because a
//! misspelt filter would otherwise select all calls.

use std::{collections::BTreeMap, sync::Arc};

use serde::de::IgnoredAny;
use tollgate_definitions::duration;
use tollgate_proxy::ProxyError;
use tollgate_store::{CallId, Filter, Millis, QueueLabels, Selector, State, millis};

use super::viewer::{Right, Viewer};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;
const VALUE_BYTES_MAX: usize = 256;

#[derive(Default)]
pub struct Query {
    /// Selects queues by resource, consumer and team.
    pub queues: Selector,
    states: Vec<State>,
    /// Selects the calls that were accepted at this Unix time or later.
    since: Option<Millis>,
    selects_all: bool,
    /// The cursor for pagination: only calls after this id are listed.
    pub after: Option<CallId>,
    pub limit: usize,
    pub with_bodies: bool,
}

impl Query {
    pub fn parse(text: &str, now: Millis) -> Result<Query, ProxyError> {
        let mut query = Query { limit: LIMIT_DEFAULT, ..Query::default() };
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            // Shorten the name, because the error message quotes it.
            let name: String = name.chars().take(32).collect();
            query
                .set(&name, value.trim(), now)
                .map_err(|problem| ProxyError::invalid(format!("{name}: {problem}")))?;
        }
        Ok(query)
    }

    fn set(&mut self, name: &str, value: &str, now: Millis) -> Result<(), String> {
        if value.is_empty() || value.len() > VALUE_BYTES_MAX {
            return Err(format!("must have 1 to {VALUE_BYTES_MAX} bytes"));
        }
        let boolean = || value.parse::<bool>().map_err(|_| "must be true or false");
        match name {
            "resource" => self.queues.resource = Some(value.to_owned()),
            "consumer" => self.queues.consumer = Some(value.to_owned()),
            "team" => self.queues.team = Some(value.to_owned()),
            "state" => {
                for word in value.split(',') {
                    self.states.extend(states_named(word)?);
                }
            }
            "since" => self.since = Some(now - millis(duration::parse(value)?)),
            "all" => self.selects_all = boolean()?,
            "after" => self.after = Some(value.parse()?),
            "limit" => {
                let limit = value.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
                self.limit = limit.ok_or(format!("must be 1 to {LIMIT_MAX}"))?;
            }
            "bodies" => self.with_bodies = boolean()?,
            _ => return Err(
                "is no parameter; use resource, consumer, team, state, since, all, after, limit or bodies"
                    .to_owned(),
            ),
        }
        Ok(())
    }

    /// Builds a filter for the calls that match the query and on which the requester (`viewer`) has the
    /// `right`. If the query names no state, the filter selects the `default` states.
    pub fn filter(&self, viewer: &Arc<Viewer>, right: Right, default: &[State]) -> Filter {
        let states = if self.states.is_empty() { default.to_vec() } else { self.states.clone() };
        Filter { queues: self.queue_filter(viewer, right), states, since: self.since }
    }

    /// Builds a test for the queues that match the query and on which the requester has the `right`.
    pub fn queue_filter(
        &self,
        viewer: &Arc<Viewer>,
        right: Right,
    ) -> Arc<dyn Fn(&QueueLabels) -> bool + Send + Sync> {
        let viewer = viewer.clone();
        let queues = self.queues.clone();
        Arc::new(move |queue: &QueueLabels| queues.selects(queue) && viewer.may(right, queue))
    }

    pub fn has_filter(&self) -> bool {
        self.queues != Selector::default() || !self.states.is_empty() || self.since.is_some()
    }

    /// Fails unless the query has a filter or `all=true`, so that a forgotten filter cannot change all calls.
    pub fn check_is_deliberate(&self) -> Result<(), ProxyError> {
        if self.has_filter() || self.selects_all {
            return Ok(());
        }
        Err(ProxyError::invalid("select calls by resource, consumer, team, state or since, or send all=true"))
    }

    /// Fails if the query has `state` or `since`. Routes that work on whole queues cannot apply these
    /// filters.
    pub fn check_selects_queues(&self) -> Result<(), ProxyError> {
        if self.states.is_empty() && self.since.is_none() {
            return Ok(());
        }
        Err(ProxyError::invalid("state and since do not apply here; use resource, consumer or team"))
    }
}

/// Fails if a body, as JSON or as a form, names the calls to change. It may have a `state`, because the
/// payload of an alert often does.
pub fn check_body_has_no_filter(body: &[u8]) -> Result<(), ProxyError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let json = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body);
    let is_in_body = |name: &&str| match &json {
        Ok(json) => json.contains_key(*name),
        Err(_) => form_urlencoded::parse(body).any(|(key, _)| key == *name),
    };
    match ["resource", "consumer", "team", "ids"].into_iter().find(is_in_body) {
        Some(name) => Err(ProxyError::invalid(format!(
            "{name}: this route reads no body; select calls in the query, as in ?consumer=NAME, \
             or change one call with DELETE /_calls/ID or POST /_calls/ID/retry"
        ))),
        None => Ok(()),
    }
}

/// A word can name two states: `waiting` includes blocked calls, and `dead` means `failed` or `unknown`.
fn states_named(word: &str) -> Result<Vec<State>, &'static str> {
    let word = word.trim().to_ascii_lowercase();
    let mut states = State::ALL.to_vec();
    states.retain(|state| state.name() == word || (word == "dead" && state.is_dead()));
    if states.is_empty() {
        return Err("must be waiting, sending, succeeded, failed, unknown, cancelled or dead");
    }
    Ok(states)
}
