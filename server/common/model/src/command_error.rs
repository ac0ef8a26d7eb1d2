//! The errors with which the limiter rejects a command. A denied permit is not an error: see `outcome.rs`.

use minicbor::{Decode, Encode};

use super::{LimitName, Pause, ResourceName, RestoreError, TokenQuota, Violation};

/// Why a command could not be carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum CommandError {
    /// The resource does not exist.
    #[error("there is no resource of that name")]
    #[n(0)]
    ResourceNotFound,
    /// A resource of that name already exists.
    #[error("there is a resource of that name already; update it, or delete it first")]
    #[n(1)]
    ResourceExists,
    /// The resource has changed since the client read it.
    #[error("the resource has generation {current} by now; read it again and repeat the change")]
    #[n(2)]
    StaleGeneration {
        /// The resource's current generation (version number).
        #[n(0)]
        current: u64,
    },
    /// The cluster already has the maximum number of resources.
    #[error("the cluster already has the maximum of {max} resources")]
    #[n(3)]
    TooManyResources {
        /// The maximum number of resources.
        #[n(0)]
        max: u64,
    },
    /// The template that matches the name already has the maximum number of instances.
    #[error("the template {template} already has the maximum of {max} instances; raise its max_instances")]
    #[n(31)]
    TooManyInstances {
        /// The name of the template.
        #[n(0)]
        template: ResourceName,
        /// The template's `max_instances`.
        #[n(1)]
        max: u32,
    },
    /// A deletion would lose the state of an instance, and so refill its limits.
    #[error(
        "this would delete the instance {0}, which is in use, and refill its limits; to do so, use `tollgate resource delete --force`"
    )]
    #[n(32)]
    InstanceInUse(#[n(0)] ResourceName),
    /// The command would shorten this pause of an operator.
    #[error("the new pause would end sooner")]
    #[n(33)]
    PausedForLonger(#[n(0)] Pause),
    /// A limit per key, consumer or subject already has the maximum number of counters, and none of them is
    /// idle.
    #[error(
        "limit {limit} counts {max} distinct values already, and none of them is idle; raise max_scope_values"
    )]
    #[n(4)]
    TooManyScopeValues {
        /// The name of the limit.
        #[n(0)]
        limit: LimitName,
        /// The limit's `max_scope_values`.
        #[n(1)]
        max: u32,
    },
    /// The request is invalid for this resource, so a retry cannot succeed.
    #[error("{0}")]
    #[n(5)]
    Invalid(#[n(0)] Violation),
    /// The request id was already granted for a request with different fields.
    #[error("this request id was granted before with another body; use a new id for a new request")]
    #[n(6)]
    RequestIdReused,
    /// No permit with this id was ever granted.
    #[error("no permit of that id was ever granted")]
    #[n(7)]
    PermitNotFound,
    /// The permit was released, has expired, or was forgotten after `settle_within`.
    #[error("the permit was released or has expired; it never revives: acquire a new one")]
    #[n(8)]
    PermitEnded,
    /// The permit holds no slot, so it has no lease to renew.
    #[error("the permit holds no slot, so it has no lease to renew")]
    #[n(9)]
    PermitWithoutLease,
    /// The permit's key was disabled.
    #[error("the permit's key is disabled: stop using it")]
    #[n(10)]
    KeyDisabled,
    /// One of the request's alternatives names a resource that does not exist.
    #[error("alternatives[{position}] is {resource}, and there is no resource of that name")]
    #[n(11)]
    AlternativeNotFound {
        /// The index in the request's `alternatives`, counted from 0.
        #[n(0)]
        position: u32,
        /// The name of the missing resource.
        #[n(1)]
        resource: ResourceName,
    },
    /// Another token already has this name or certificate.
    #[error("there is a token of that name, or for that certificate, already: revoke it first")]
    #[n(17)]
    TokenExists,
    /// A backup cannot be restored.
    #[error("{0}")]
    #[n(30)]
    Restore(#[n(0)] RestoreError),
    /// The token does not exist.
    #[error("there is no token of that name")]
    #[n(18)]
    TokenNotFound,
    /// The cluster already has the maximum number of tokens.
    #[error("the cluster already has the maximum of {max} tokens")]
    #[n(19)]
    TooManyTokens {
        /// The maximum number of tokens.
        #[n(0)]
        max: u64,
    },
    /// The token has used up its quota of something that all tokens share, such as leases.
    #[error("the token has used up its quota of {max} {of}")]
    #[n(20)]
    TokenQuotaExceeded {
        /// The quota that is used up.
        #[n(0)]
        of: TokenQuota,
        /// The size of the token's quota.
        #[n(1)]
        max: u64,
    },
    /// The resource already has the maximum number of coalesced calls (calls whose result identical requests
    /// share) in flight.
    #[error("the resource already has the maximum of {max} coalesced calls in flight")]
    #[n(14)]
    TooManyCoalescedCalls {
        /// The maximum number of coalesced calls in flight.
        #[n(0)]
        max: u64,
    },
    /// The cluster already has the maximum number of permits with a lease.
    #[error("the cluster already has the maximum of {max} leases; release permits whose calls have ended")]
    #[n(15)]
    TooManyLeases {
        /// The maximum number of leases, over all resources.
        #[n(0)]
        max: u64,
    },
    /// The counters of all resources have reached their memory limit, and no idle counter was found to evict.
    #[error(
        "the counters of all resources take {max_bytes} bytes already, and no idle ones were found; count fewer scope values, or \
         give sliding windows a lower resolution"
    )]
    #[n(16)]
    TooManyCounters {
        /// The memory limit for counters, in bytes.
        #[n(0)]
        max_bytes: u64,
    },
}
