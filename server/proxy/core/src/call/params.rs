//! Derives the parameters of a call's permit request. Its labels come from [`labels`](super::labels).
//!
//! A search may reserve a cost of 1 and an amount of 50 credits. Its response may then state what the vendor
//! really charged.

use std::{mem, sync::Arc};

use http::{HeaderMap, StatusCode};
use tollgate_vendors::{
    batch::PartRequest,
    preset::Preset,
    route::{self, Match, endpoint},
    usage::UsageForm,
};

use super::{
    Head, Upload,
    batch::Batch,
    graphql,
    labels::{permit_labels, subject_by_credential},
};
use crate::{
    parts::{headers::media_type, proxy_error::ProxyError},
    state::{
        cost::{LlmCall, QueryShape},
        definition::Definition,
        instance::Instance,
        labels::Labels,
    },
};

/// The call's permit parameters and route settings, derived from one version of the resource's definition.
#[derive(Clone)]
pub struct CallParams {
    /// The resource's definition.
    pub definition: Arc<Definition>,
    /// Whether the route charges for each item of the request.
    counts_items: bool,
    /// The vendor's preset.
    pub preset: Option<Arc<Preset>>,
    /// The settings of the call's route.
    pub route: route::Settings,
    /// The labels and the cost of the permit request.
    pub labels: Labels,
    /// The route's subject, if `labels` has the hash of the caller's credential in its place.
    replaced_subject: Option<String>,
    /// What the call reserves in each dimension.
    pub amounts: Vec<(String, u64)>,
    /// The method and the path without ids, or the LLM model.
    pub endpoint: String,
    /// The ids of the vendor's records, such as CRM contacts, that the call reads or writes, if its route can
    /// extract them.
    pub records: Option<Vec<String>>,
    /// The ids as the request gives them, such as `7` where `records` has `contact/7`.
    pub record_names: Vec<String>,
    /// How the response reports LLM tokens, if the route counts them.
    pub usage: Option<Arc<UsageForm>>,
    /// Set if the call has a prompt. A call with `usage` but without a prompt only fetches an earlier
    /// response.
    pub llm: Option<Box<LlmCall>>,
    /// The shape of the call's GraphQL query, if the route learns what such queries reserve.
    pub query: Option<QueryShape>,
    /// The parts of a batch request, and what they reserve. `None` for other calls, or if there are no parts
    /// or too many.
    pub(crate) batch: Option<Arc<Batch>>,
}

/// What a route's responses say about the cost of a call.
#[derive(PartialEq)]
enum CostFeedback {
    Nothing,
    /// The real cost, which replaces the call's reservation.
    RealCost,
    /// The vendor's estimate for a GraphQL query, which later queries of the same shape reserve. The real
    /// cost may be stated too.
    QueryEstimate,
}

impl CostFeedback {
    fn of(route: &route::Settings) -> CostFeedback {
        // Both settings name a place in the response.
        match (&route.reserve_at, &route.stated_cost) {
            (Some(_), _) => CostFeedback::QueryEstimate,
            (None, Some(_)) => CostFeedback::RealCost,
            (None, None) => CostFeedback::Nothing,
        }
    }
}

impl CallParams {
    /// Works out which labels the call counts under, and how much it must reserve. Fails if the caller's
    /// Tollgate token does not allow the requested consumer.
    pub(super) fn new(
        instance: &Instance,
        head: &Head,
        headers: &HeaderMap,
        upload: &Upload,
        definition: Arc<Definition>,
        mut route: Match,
    ) -> Result<CallParams, ProxyError> {
        let upstream = &instance.upstream;

        treat_mutation_as_write(&mut route.settings, upload);
        let preset = upstream.preset(&definition);
        let counts_items = route.counts_items();
        let body = upload.data().unwrap_or_default();
        let (route_cost, route_amount) = route.price(body);

        let mut labels =
            permit_labels(instance, head, headers, upload, &definition, &route, preset.as_deref())?;
        labels.cost = route_cost;
        let replaced_subject = subject_by_credential(instance, head, headers, &route, preset.as_deref())
            .map(|hash| mem::replace(&mut labels.subject, hash));

        let method = head.method_override.as_ref().unwrap_or(&head.method);
        let usage = route.settings.usage.as_deref().and_then(|name| upstream.usage_form(name));
        let llm = match &usage {
            // A GET has no prompt, because it only fetches an earlier response.
            Some(form) if !method.is_safe() => {
                Some(describe_llm_call(instance, head, upload, &route, &labels, form))
            }
            _ => None,
        };
        let model_endpoint = llm.as_deref().and_then(|call| endpoint_of_model(instance, call));
        let amounts = amounts_to_reserve(instance, &definition, &route, route_amount, llm.as_deref());

        let mut batch = None;
        if route.settings.batch == Some(true) {
            let format = preset.as_ref().and_then(|preset| preset.batch.clone()).unwrap_or_default();
            batch = batch_of_parts(instance, head, &definition, &labels, format.requests(body)).map(Arc::new);
            // The route's cost for a whole batch is only an estimate, so cap it at the most that the limits
            // can grant.
            labels.cost = labels.cost.map(|cost| cost.min(definition.max_cost(&labels.operation)));
        }
        let (records, record_names) = match route.records(upload.data()) {
            Some(found) => (Some(found.ids), found.names),
            None => (None, Vec::new()),
        };
        Ok(CallParams {
            amounts,
            endpoint: model_endpoint.unwrap_or_else(|| endpoint::of_path(method, head.target.path())),
            records,
            record_names,
            query: match CostFeedback::of(&route.settings) {
                CostFeedback::QueryEstimate => upload.data().map(QueryShape::of),
                CostFeedback::RealCost | CostFeedback::Nothing => None,
            },
            route: route.settings,
            preset,
            counts_items,
            usage,
            llm,
            batch,
            labels,
            replaced_subject,
            definition,
        })
    }

    /// The subject under which a deferred call is stored. It ignores `subject_by_credential`, so that a
    /// refreshed token finds the idempotency keys of earlier calls, and keeps the order of their writes.
    pub fn stored_subject(&self) -> &str {
        self.replaced_subject.as_ref().unwrap_or(&self.labels.subject)
    }

    /// Whether a response with this status below 400 may contain a refusal or an error. LLM vendors send
    /// those only for calls to a model. Their other responses, such as a file's content, may look like an
    /// error but were written by a caller or a model.
    pub fn may_hide_errors(&self, status: StatusCode) -> bool {
        let Some(preset) = &self.preset else { return false };
        let is_llm_vendor = preset.profile.is_per_model;
        let calls_model = self.usage.is_some();
        if is_llm_vendor && !calls_model {
            return false;
        }
        preset.profile.has_errors_with(status.as_u16())
    }

    /// Whether the request's items or parts decide its cost. Estimates for queries and prompts are capped, so
    /// they always fit.
    pub(crate) fn is_cost_from_request(&self) -> bool {
        self.counts_items || self.batch.is_some()
    }

    /// Whether the response is XML, and the preset names elements with links.
    pub(crate) fn has_xml_links(&self, headers: &HeaderMap) -> bool {
        self.preset.as_ref().is_some_and(|preset| !preset.links.is_empty())
            && media_type(headers).ends_with("xml")
    }

    /// Whether the route says where the response states the call's real or estimated cost.
    pub fn is_cost_stated(&self) -> bool {
        CostFeedback::of(&self.route) != CostFeedback::Nothing
    }

    /// Whether the real cost in the response replaces what the call has reserved on this limit.
    pub fn corrects_cost_on(&self, limit: &str) -> bool {
        // A limit that counts plain requests has an empty dimension.
        let dimension = self.route.amount.as_ref().map_or("", |(dimension, _)| dimension);
        let Definition(resource) = self.definition.as_ref();
        CostFeedback::of(&self.route) == CostFeedback::RealCost
            && resource.limits.iter().any(|known| known.name == limit && known.dimension == dimension)
    }

    /// Reserves `estimate` in place of the route's amount, or in place of its cost if the route has no
    /// dimension.
    pub fn reserve_estimate(&mut self, estimate: u64) {
        let Some((dimension, _)) = &self.route.amount else {
            self.labels.cost = Some(estimate.min(self.definition.max_cost(&self.labels.operation)));
            return;
        };
        for (_, amount) in self.amounts.iter_mut().filter(|(name, _)| name == dimension) {
            *amount = estimate.min(self.definition.max_amount(dimension).unwrap_or(estimate));
        }
    }
}

/// A GraphQL mutation is a write, even on a route for reads.
fn treat_mutation_as_write(settings: &mut route::Settings, upload: &Upload) {
    let is_declared_safe = [settings.idempotent, settings.read_only].contains(&Some(true));
    if is_declared_safe && upload.data().is_some_and(graphql::may_mutate) {
        settings.idempotent = Some(false);
        settings.read_only = Some(false);
    }
}

/// Measures the prompt of a call to an LLM.
fn describe_llm_call(
    instance: &Instance,
    head: &Head,
    upload: &Upload,
    route: &Match,
    labels: &Labels,
    form: &Arc<UsageForm>,
) -> Box<LlmCall> {
    let prompt = upload.prompt(form);
    let counts_max_output = route.settings.counts_max_output == Some(true);
    let prompts = &instance.upstream.prompts;
    let path = head.target.path();
    Box::new(prompts.describe(form.clone(), prompt, &instance.name, labels, path, counts_max_output))
}

/// An LLM call's endpoint is its model family, and any mode that has its own limit. Models of one family
/// share their limits, and the cluster assumes that different endpoints have separate limits.
fn endpoint_of_model(instance: &Instance, call: &LlmCall) -> Option<String> {
    let family_or_model = instance.family.as_ref().or(call.prompt.model.as_ref())?;
    match &call.prompt.mode {
        Some(mode) => endpoint::of_model(&format!("{family_or_model}:{mode}")),
        None => endpoint::of_model(family_or_model),
    }
}

/// Works out what each part of a batch request reserves, by its own route.
fn batch_of_parts(
    instance: &Instance,
    head: &Head,
    definition: &Definition,
    labels: &Labels,
    parts: Vec<PartRequest>,
) -> Option<Batch> {
    Batch::of(parts, labels, definition, |part| {
        let route =
            instance.upstream.route(definition, |routes| routes.find(&part.method, &part.path, &part.query));
        // The caller's `Tollgate-Subject` applies to all parts.
        if head.subject.is_some() { route.without_subject() } else { route }
    })
}

/// The amount to reserve in each dimension that the resource limits: the route's amount, and an LLM call's
/// estimated tokens.
fn amounts_to_reserve(
    instance: &Instance,
    definition: &Definition,
    route: &Match,
    route_amount: Option<(String, u64)>,
    llm: Option<&LlmCall>,
) -> Vec<(String, u64)> {
    // Cap an estimate, because the cluster rejects a request for more than a limit can ever grant. Do not cap
    // the amount for a list of items: the call would then spend more than the whole limit.
    let mut amounts = Vec::new();
    if let Some((dimension, amount)) = route_amount
        && let Some(max) = definition.max_amount(&dimension)
    {
        amounts.push((dimension, if route.counts_items() { amount } else { amount.min(max) }));
    }
    if let Some(call) = llm {
        for (dimension, tokens) in call.amounts(instance.upstream.prompts.estimate(call)) {
            if let Some(max) = definition.max_amount(&dimension) {
                amounts.push((dimension, tokens.min(max)));
            }
        }
    }
    amounts
}
