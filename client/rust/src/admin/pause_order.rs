//! The builder of a pause request.

use std::time::Duration;

use tollgate_proto::v1;

use crate::duration::to_wire;

/// A request to pause grants for a resource or one of its keys. By default, it pauses the whole resource
/// until you [resume](crate::Resources::resume) it.
///
/// ```no_run
/// # use std::time::Duration;
/// # use tollgate_client::{Client, Error, PauseOrder};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let maintenance = PauseOrder::of("salesforce/acme").lasting(Duration::from_secs(3_600)).reason("their maintenance");
/// client.resources().pause(maintenance.into()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a pause does nothing until it is passed to `Resources::pause`"]
pub struct PauseOrder(v1::PauseResourceRequest);

impl PauseOrder {
    /// Creates a request to pause this resource.
    pub fn of(resource: impl Into<String>) -> PauseOrder {
        PauseOrder(v1::PauseResourceRequest { name: resource.into(), ..Default::default() })
    }

    /// Pauses only this key.
    pub fn key(mut self, key: impl Into<String>) -> PauseOrder {
        self.0.key = key.into();
        self
    }

    /// Sets the duration of the pause, counted from now: 1 ms to 400 days.
    pub fn lasting(mut self, duration: Duration) -> PauseOrder {
        self.0.duration = Some(to_wire(duration));
        self
    }

    /// Sets a human-readable reason, which denials show. At most 200 bytes.
    pub fn reason(mut self, reason: impl Into<String>) -> PauseOrder {
        self.0.reason = reason.into();
        self
    }

    /// Fails with the [conflict](crate::Error::Conflict) `PAUSED_FOR_LONGER` if an operator has paused the
    /// resource or key for longer. By default, the request replaces that pause.
    pub fn never_shorten(mut self) -> PauseOrder {
        self.0.never_shorten = true;
        self
    }
}

impl From<PauseOrder> for v1::PauseResourceRequest {
    fn from(order: PauseOrder) -> v1::PauseResourceRequest {
        order.0
    }
}
