//! The reports that proxies send to the leader. An *upstream* is a vendor API that a proxy serves.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use tollgate_limiter::{LostCalls, Nanos, ResourceName, TokenId};

use super::DeferredCalls;
use crate::FailedCalls;

/// Identifies a proxy. It includes the proxy's token, so that a proxy with another token cannot replace this
/// proxy's report by claiming its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ProxyId {
    /// See [`ProxyReport::address`].
    #[n(0)]
    pub address: String,
    /// The token that the proxy sends its reports with.
    #[n(1)]
    pub token: Option<TokenId>,
}

/// The statistics that a proxy periodically reports to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProxyReport {
    /// The address that identifies the proxy.
    #[n(0)]
    pub address: String,
    /// The interval that the counts cover. Never zero.
    #[n(1)]
    pub period: Nanos,
    /// The statistics of each upstream.
    #[n(2)]
    pub upstreams: Vec<ProxyUpstream>,
    /// Whether the proxy expects to keep running. If so, it is listed as `GONE` when its reports stop.
    #[cbor(n(3), default)]
    pub stays: bool,
}

impl ProxyReport {
    /// This report, reduced to the upstream that serves `name`. Returns `None` if there is no such upstream.
    ///
    /// If `name` is an instance, its template's upstream is used. Only the problem code is copied, because
    /// the counts and the description may concern other instances. If the instance's own tenant cannot get an
    /// OAuth access token, that problem is reported instead.
    pub fn about(&self, name: &ResourceName) -> Option<ProxyReport> {
        let upstream = match self.upstreams.iter().find(|upstream| upstream.resource == *name) {
            Some(upstream) => upstream.clone(),
            None => self.upstream_from_template(name)?,
        };
        Some(ProxyReport { address: self.address.clone(), upstreams: vec![upstream], ..*self })
    }

    /// Derives an instance's upstream from the upstream of the longest template that matches it.
    fn upstream_from_template(&self, instance: &ResourceName) -> Option<ProxyUpstream> {
        let templates = self.upstreams.iter().filter(|upstream| upstream.resource.is_template_for(instance));
        let template = templates.max_by_key(|upstream| upstream.resource.as_str().len())?;

        let mut upstream = ProxyUpstream::idle(instance.clone());
        if let Some(detail) = template.failure_of_tenant(instance) {
            upstream.problem = "NO_ACCESS_TOKEN".to_owned();
            upstream.detail = detail.clone();
        } else {
            upstream.problem = template.problem.clone();
        }
        Some(upstream)
    }
}

/// A proxy's statistics for one upstream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProxyUpstream {
    /// The upstream's resource.
    #[n(0)]
    pub resource: ResourceName,
    /// The number of calls that the proxy responded to in the report's period.
    #[n(1)]
    pub calls: u64,
    /// The number of calls that the proxy responded to without calling the vendor.
    #[n(2)]
    pub cached: u64,
    /// The number of calls that are currently waiting.
    #[n(3)]
    pub waiting: u64,
    /// How long the oldest waiting call has waited.
    #[n(4)]
    pub longest_wait: Nanos,
    /// A code that says why calls do not reach the vendor, such as `NO_ACCESS_TOKEN`. Empty if the upstream
    /// is working.
    #[n(5)]
    pub problem: String,
    /// A human-readable description of `problem`.
    #[cbor(n(6), default)]
    pub detail: String,
    /// The calls that failed in the last minute.
    #[cbor(n(7), default)]
    pub failures: FailedCalls,
    /// The upstream's deferred calls. `None` if it has no store for them.
    #[n(8)]
    pub deferred: Option<Box<DeferredCalls>>,
    /// The number of the template's tenants that cannot get an OAuth access token.
    #[cbor(n(9), default)]
    pub failing_tenant_count: u64,
    /// The instances of some of those tenants, each with a description of its failure.
    #[cbor(n(10), default)]
    pub failing_tenants: BTreeMap<ResourceName, String>,
    /// A code for the underlying reason why calls fail. For example, if `problem` is `NO_ACCESS_TOKEN`, this
    /// may be `GRANT_REVOKED`. If it is empty, use `problem`. A template's upstream can have a cause even
    /// though `problem` is empty.
    #[cbor(n(11), default)]
    pub cause: String,
    /// How many of the failing tenants have each `cause`.
    #[cbor(n(12), default)]
    pub failing_tenants_by_cause: BTreeMap<String, u64>,
    /// Whether calls have failed, and none has succeeded since. Unlike `failures`, this does not expire, so
    /// it keeps an alert open when the callers have merely given up.
    #[cbor(n(13), default)]
    pub awaits_success: bool,
    /// Whether the proxy has rejected its changed configuration.
    #[cbor(n(14), default)]
    pub is_config_rejected: bool,
    /// Whether the proxy serves only callers that present a token.
    #[cbor(n(15), default)]
    pub requires_tokens: bool,
    /// The calls that the leader takes out of the report, and adds to the tally.
    #[cbor(n(16), default, skip_if = "Vec::is_empty")]
    pub lost_calls: Vec<LostCalls>,
    /// The time until a certificate of the proxy ends, if it is due for renewal. It never enters the log.
    #[n(17)]
    pub certificate_ends_in: Option<Nanos>,
}

impl ProxyUpstream {
    /// An upstream without calls and without a problem.
    pub fn idle(resource: ResourceName) -> ProxyUpstream {
        ProxyUpstream {
            resource,
            calls: 0,
            cached: 0,
            waiting: 0,
            longest_wait: Nanos::ZERO,
            problem: String::new(),
            detail: String::new(),
            failures: FailedCalls::new(),
            deferred: None,
            failing_tenant_count: 0,
            failing_tenants: BTreeMap::new(),
            cause: String::new(),
            failing_tenants_by_cause: BTreeMap::new(),
            awaits_success: false,
            is_config_rejected: false,
            requires_tokens: false,
            lost_calls: Vec::new(),
            certificate_ends_in: None,
        }
    }

    /// Returns why the tenant of this instance cannot get an OAuth access token. Also looks up the parent
    /// name, because a tenant such as `llm/acme` has one instance for each LLM model, such as `llm/acme/gpt`.
    pub fn failure_of_tenant(&self, instance: &ResourceName) -> Option<&String> {
        if self.failing_tenants.is_empty() {
            return None;
        }
        if let Some(failure) = self.failing_tenants.get(instance) {
            return Some(failure);
        }
        let (parent, _model) = instance.as_str().rsplit_once('/')?;
        self.failing_tenants.get(&ResourceName::new(parent).ok()?)
    }
}
