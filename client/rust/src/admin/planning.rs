//! Asks the cluster how long a planned set of vendor calls would take, using protobuf messages ([`v1`]).

use tollgate_proto::v1::{self, planning_service_client::PlanningServiceClient};

use crate::{client::Client, error::Error, transport::retry_budget::RetryBudget};

impl Client {
    /// Estimates how long a planned set of vendor calls would take, which limit is the bottleneck, and when
    /// the calls would finish. It changes nothing. A plan that can never finish is reported in the response,
    /// not as an error.
    ///
    /// # Errors
    /// [`Error::NotFound`]; [`Error::Invalid`] naming each wrong field.
    pub async fn estimate(&self, work: v1::EstimateWorkRequest) -> Result<v1::EstimateWorkResponse, Error> {
        let response = self.call(RetryBudget::for_slow_read(self.deadline()), move |attempt| {
            let request = attempt.request(work.clone());
            async move { PlanningServiceClient::new(attempt.link).estimate_work(request).await }
        });
        response.await.map(|response| response.message).map_err(Error::from)
    }
}
