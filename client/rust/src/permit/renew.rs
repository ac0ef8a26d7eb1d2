//! Extending a lease.

use std::time::Duration;

use tollgate_proto::v1::{self, permit_service_client::PermitServiceClient};

use crate::{
    client::{Client, ResponseFuture},
    duration::{from_wire, to_wire},
    error::Error,
    transport::{
        retry_budget::{Repeat, RetryBudget},
        rpc_result::RpcResponse,
    },
};

/// The renewal of a permit by its id. Await it to get the new lease, counted from now. You do not need this
/// for a [`Permit`], which renews itself.
///
/// [`Permit`]: crate::Permit
#[derive(Clone, Debug)]
#[must_use = "a renewal is sent when it is awaited"]
pub struct Renew {
    client: Client,
    request: v1::RenewPermitRequest,
    deadline: Duration,
}

impl Client {
    /// Extends the lease of a [detached](crate::Permit::detach) permit.
    pub fn renew(&self, permit_id: impl Into<String>) -> Renew {
        Renew::new(self.clone(), permit_id.into())
    }
}

impl Renew {
    pub(crate) fn new(client: Client, permit_id: String) -> Renew {
        let request = v1::RenewPermitRequest { permit_id, lease: None };
        Renew { deadline: client.deadline(), client, request }
    }

    /// Sets the new lease, counted from now: 1 ms to the resource's maximum. Default: the resource's default
    /// lease. A renewal never shortens the current lease.
    pub fn lease(self, lease: Duration) -> Renew {
        self.lease_or_default(Some(lease))
    }

    /// Sets the total time for the renewal, including retries. Default: the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Renew {
        self.deadline = deadline;
        self
    }

    pub(crate) fn lease_or_default(mut self, lease: Option<Duration>) -> Renew {
        self.request.lease = lease.map(to_wire);
        self
    }

    pub(crate) async fn send(self) -> Result<RpcResponse<Duration>, Error> {
        let Renew { client, request, deadline } = self;
        let response = client
            .call(RetryBudget::immediate(deadline, Repeat::Always), move |attempt| {
                let request = attempt.request(request.clone());
                async move { PermitServiceClient::new(attempt.link).renew_permit(request).await }
            })
            .await?;
        let RpcResponse { message, requested_at, earlier_try_may_have_run } = response;
        let lease = message.lease.ok_or_else(|| Error::missing_in_response("lease"))?;
        Ok(RpcResponse { message: from_wire(lease), requested_at, earlier_try_may_have_run })
    }
}

impl IntoFuture for Renew {
    type Output = Result<Duration, Error>;
    type IntoFuture = ResponseFuture<Duration>;

    fn into_future(self) -> ResponseFuture<Duration> {
        Box::pin(async move { Ok(self.send().await?.message) })
    }
}
