//! What a call accepts as its request for a permit.

use crate::{acquire::request::Acquire, client::Client};

/// What a permit can be asked with: the name of a resource, or a request.
pub trait IntoAcquire {
    /// The request.
    fn into_acquire(self, client: &Client) -> Acquire;
}

impl IntoAcquire for Acquire {
    fn into_acquire(self, _: &Client) -> Acquire {
        self
    }
}

/// The same request once more: for a permit of its own, unless it [has a name](Acquire::request_id).
impl IntoAcquire for &Acquire {
    fn into_acquire(self, _: &Client) -> Acquire {
        self.clone()
    }
}

impl IntoAcquire for &String {
    fn into_acquire(self, client: &Client) -> Acquire {
        client.acquire(self)
    }
}

impl IntoAcquire for &str {
    fn into_acquire(self, client: &Client) -> Acquire {
        client.acquire(self)
    }
}

impl IntoAcquire for String {
    fn into_acquire(self, client: &Client) -> Acquire {
        client.acquire(self)
    }
}
