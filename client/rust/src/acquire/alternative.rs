//! Fallback resources for a permit request.

use tollgate_proto::v1;

/// A fallback for the requested resource, for use with [`Acquire::or`](crate::Acquire::or). It inherits the
/// request's consumer, subject, priority, lease and all other settings that it has no method for.
///
/// ```
/// use tollgate_client::Alternative;
///
/// let apollo = Alternative::new("apollo/acme").operation("enrich").cost(2);
/// let hunter: Alternative = "hunter/acme".into();
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Alternative(pub(crate) v1::Alternative);

impl Alternative {
    /// Creates an alternative for this resource.
    pub fn new(resource: impl Into<String>) -> Alternative {
        Alternative(v1::Alternative { resource: resource.into(), ..Default::default() })
    }

    /// Sets the operation on this resource, which selects the limits that apply.
    #[must_use]
    pub fn operation(mut self, operation: impl Into<String>) -> Alternative {
        self.0.operation = operation.into();
        self
    }

    /// Sets the call's cost, 1 or more, which is debited from those limits of this resource that have no
    /// dimension. Default: the operation's cost in the resource's definition, or else 1.
    #[must_use]
    pub fn cost(mut self, cost: u64) -> Alternative {
        self.0.cost = Some(cost);
        self
    }

    /// Sets how much of a dimension, such as `input_tokens`, the call uses on this resource. The limits that
    /// count the dimension are debited by this amount.
    #[must_use]
    pub fn amount(mut self, dimension: impl Into<String>, amount: u64) -> Alternative {
        self.0.amounts.insert(dimension.into(), amount);
        self
    }

    /// Selects a key (credential) of this resource. Default: the key with the most room left in its limits.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Alternative {
        self.0.key = key.into();
        self
    }
}

impl From<&str> for Alternative {
    fn from(resource: &str) -> Alternative {
        Alternative::new(resource)
    }
}

impl From<String> for Alternative {
    fn from(resource: String) -> Alternative {
        Alternative::new(resource)
    }
}
