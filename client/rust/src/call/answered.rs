//! What a vendor has answered, whatever a call makes of it.

use super::observe::{Observation, Observe};
use crate::permit::Permit;

impl Permit {
    /// Remembers what the vendor answered, and hands it on, whatever becomes of it afterwards. The errors of most clients of HTTP do not
    /// say what the headers said, and so do not tell how long to wait:
    ///
    /// ```no_run
    /// # use tollgate_client::{CallError, Limiter};
    /// # async fn example(limiter: Limiter, http: reqwest::Client) -> Result<(), CallError<reqwest::Error>> {
    /// let contact = limiter
    ///     .call("hubspot/acme", |permit| {
    ///         let request = http.get("https://api.hubapi.com/crm/v3/objects/contacts/1");
    ///         async move { permit.answered(request.send().await?).error_for_status() }
    ///     })
    ///     .await?;
    /// # drop(contact);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A [`Limiter`](crate::Limiter) uses this answer if the call's return value says less. Nothing else uses it: for a permit that you
    /// manage yourself, report the answer with its [release](crate::Release::answer).
    pub fn answered<T: Observe>(&self, response: T) -> T {
        if let Observation::Answered(answer) = response.observe() {
            self.set_answer(answer);
        }
        response
    }

    /// The outcome of the call under this permit, given what the call returned.
    pub(crate) fn observed(&self, returned: Observation) -> Observation {
        match self.take_answer() {
            Some(answer) => returned.completed_by(answer),
            None => returned,
        }
    }
}
