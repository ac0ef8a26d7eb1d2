//! The questions about one request that both the limiter and a dry run can answer.

use crate::{
    model::{Acquire, CommandError, Denial, Nanos},
    query::{Obstacle, Passage, UrgentTraffic, View},
};

/// One request at one time.
#[derive(Clone, Copy)]
pub struct RequestView<'a> {
    view: View<'a>,
    acquire: &'a Acquire,
}

impl<'a> View<'a> {
    /// Prepares questions about this request.
    pub fn request(self, acquire: &'a Acquire) -> RequestView<'a> {
        RequestView { view: self, acquire }
    }
}

impl RequestView<'_> {
    /// Computes what would happen to the request. `alternative` selects the resource: 0 is the request's own.
    ///
    /// Returns either the denial, or the amounts of capacity that a grant would use. That list is empty for a
    /// retry of a granted request, and for a request that gets a cached result.
    ///
    /// # Errors
    ///
    /// Returns the error with which the request would be rejected.
    pub fn preview(
        self,
        alternative: u32,
        urgent: UrgentTraffic,
    ) -> Result<Result<Vec<Passage>, Denial>, CommandError> {
        self.view.preview(self.acquire, alternative, urgent)
    }

    /// The wait line for a denial that [`preview`](Self::preview) has returned, and when that line may be
    /// unblocked.
    pub fn obstacle(self, denial: &Denial) -> Obstacle {
        self.view.obstacle(denial, self.acquire)
    }

    /// Caps the total wait of a retry whose endpoint is *broken*: it keeps failing while the vendor's other
    /// endpoints work. A longer wait would keep the worker from making calls that can succeed. Returns `None`
    /// if no cap applies.
    pub fn wait_max(self) -> Option<Nanos> {
        let state = self.view.limiter.resources.get(&self.acquire.resource)?;
        state.health.wait_max(state.definition(), self.acquire, self.view.now.cluster)
    }
}
