//! Builders for resources and limits, so that users need not write protobuf messages for simple definitions.

use std::time::Duration;

use tollgate_proto::v1::{
    self, Concurrency, FixedWindow, LeakyBucket, Scope, SlidingWindow, TokenBucket, limit::Kind,
};

use crate::duration::to_wire;

/// The definition of a resource, such as an account at a vendor: its name and its limits. All other settings
/// have their defaults. To change those, convert it to a [`v1::Resource`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use tollgate_client::{Client, Error, LimitDefinition, ResourceDefinition};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let ten_seconds = LimitDefinition::sliding_window("ten-seconds", 190, Duration::from_secs(10));
/// let searches = LimitDefinition::token_bucket("searches", 5, 5, Duration::from_secs(1)).operations(["search"]);
/// let hubspot = ResourceDefinition::new("hubspot/acme").limit(ten_seconds).limit(searches);
/// client.resources().define(hubspot).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a definition does nothing until it is passed to `Resources::define`"]
pub struct ResourceDefinition(v1::Resource);

/// The definition of one limit of a resource.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a limit does nothing until it is added to a resource"]
pub struct LimitDefinition(v1::Limit);

impl ResourceDefinition {
    /// Creates a resource definition without limits. A name that ends in `/*`, such as `hubspot/*`, defines a
    /// template.
    pub fn new(name: impl Into<String>) -> ResourceDefinition {
        ResourceDefinition(v1::Resource { name: name.into(), ..v1::Resource::default() })
    }

    /// Adds a limit.
    pub fn limit(mut self, limit: LimitDefinition) -> ResourceDefinition {
        self.0.limits.push(limit.0);
        self
    }

    /// Adds keys, which are the names of the resource's credentials.
    pub fn keys<K: Into<String>>(mut self, names: impl IntoIterator<Item = K>) -> ResourceDefinition {
        self.0.keys.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets the maximum time from the grant of a permit until its call reaches the vendor. The vendor may
    /// count a call that arrives later in a different time window than the cluster did.
    pub fn dispatch_tolerance(mut self, tolerance: Duration) -> ResourceDefinition {
        self.0.dispatch_tolerance = Some(to_wire(tolerance));
        self
    }
}

impl LimitDefinition {
    fn new(name: impl Into<String>, kind: Kind) -> LimitDefinition {
        LimitDefinition(v1::Limit { name: name.into(), kind: Some(kind), ..v1::Limit::default() })
    }

    /// A token bucket that allows bursts of up to `capacity`, and gains `refill` tokens per `period`.
    pub fn token_bucket(
        name: impl Into<String>,
        capacity: u64,
        refill: u64,
        period: Duration,
    ) -> LimitDefinition {
        let refill_period = Some(to_wire(period));
        LimitDefinition::new(
            name,
            Kind::TokenBucket(TokenBucket { capacity, refill_amount: refill, refill_period }),
        )
    }

    /// A leaky bucket that allows `amount` per `period`, evenly spaced and without bursts.
    pub fn leaky_bucket(name: impl Into<String>, amount: u64, period: Duration) -> LimitDefinition {
        LimitDefinition::new(name, Kind::LeakyBucket(LeakyBucket { amount, period: Some(to_wire(period)) }))
    }

    /// A fixed window that allows `amount` in each `period`, such as each full minute.
    pub fn fixed_window(name: impl Into<String>, amount: u64, period: Duration) -> LimitDefinition {
        let window = FixedWindow { amount, period: Some(to_wire(period)), ..FixedWindow::default() };
        LimitDefinition::new(name, Kind::FixedWindow(window))
    }

    /// A sliding window that allows `amount` in any interval of length `period`.
    pub fn sliding_window(name: impl Into<String>, amount: u64, period: Duration) -> LimitDefinition {
        let window = SlidingWindow { amount, period: Some(to_wire(period)), ..SlidingWindow::default() };
        LimitDefinition::new(name, Kind::SlidingWindow(window))
    }

    /// A limit of `slots` concurrent calls. A slot is held for `lease`, unless it is renewed or released.
    pub fn concurrency(name: impl Into<String>, slots: u32, lease: Duration) -> LimitDefinition {
        let kind = Concurrency { slots, lease_default: Some(to_wire(lease)), ..Concurrency::default() };
        LimitDefinition::new(name, Kind::Concurrency(kind))
    }

    /// Applies the limit only to operations that match one of these patterns. Default: all operations.
    pub fn operations<P: Into<String>>(mut self, patterns: impl IntoIterator<Item = P>) -> LimitDefinition {
        self.0.operations.extend(patterns.into_iter().map(Into::into));
        self
    }

    /// Makes the limit count calls' amounts in this dimension, such as `input_tokens`. By default, it counts
    /// their cost.
    pub fn dimension(mut self, dimension: impl Into<String>) -> LimitDefinition {
        self.0.dimension = dimension.into();
        self
    }

    /// Gives the limit one counter for each key, consumer or subject. Default: one counter for the whole
    /// resource.
    pub fn scope(mut self, scope: Scope) -> LimitDefinition {
        self.0.set_scope(scope);
        self
    }

    /// Makes this a shadow limit, whose usage is reported but never enforced.
    pub fn shadow(mut self) -> LimitDefinition {
        self.0.shadow = true;
        self
    }
}

impl From<ResourceDefinition> for v1::Resource {
    fn from(definition: ResourceDefinition) -> v1::Resource {
        definition.0
    }
}

impl From<LimitDefinition> for v1::Limit {
    fn from(definition: LimitDefinition) -> v1::Limit {
        definition.0
    }
}
