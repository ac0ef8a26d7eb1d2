//! Calls whose result is for their caller alone; `share.rs` has the others.

use std::sync::Arc;

use super::{
    error::CallError,
    into_acquire::IntoAcquire,
    limiter::Limiter,
    observe::Observe,
    tries::{End, Returned},
};
use crate::{error::Error, permit::Permit};

impl Limiter {
    /// Makes a call to a resource, which is named, or asked for in detail by [`Client::acquire`](crate::Client::acquire). `work` makes it, once for each
    /// try, with the permit that it is given: use the credential [`Permit::key`], and keep the permit no longer than the call takes.
    ///
    /// What `work` returned last is the result, also if that is an answer like 404; but not what the vendor refused for a limit, after all
    /// tries.
    ///
    /// # Errors
    /// [`CallError`]; for a limit, whatever the status is, [`CallError::Limited`], or with `work`'s own error [`CallError::Failed`].
    /// [`Error::Invalid`] in it for a request with an id of its own: each try is a request.
    pub async fn call<T, E, F>(
        &self,
        request: impl IntoAcquire,
        work: impl FnMut(Arc<Permit>) -> F,
    ) -> Result<T, CallError<E>>
    where
        T: Observe,
        E: Observe,
        F: Future<Output = Result<T, E>>,
    {
        self.returned(request, work).await?.served()
    }

    /// The same for those who hand on whatever the vendor says: a refusal for a limit is an answer like any other.
    #[cfg(any(feature = "reqwest", feature = "tower"))]
    pub(crate) async fn forward<T, E, F>(
        &self,
        request: impl IntoAcquire,
        work: impl FnMut(Arc<Permit>) -> F,
    ) -> Result<T, CallError<E>>
    where
        T: Observe,
        E: Observe,
        F: Future<Output = Result<T, E>>,
    {
        Ok(self.returned(request, work).await?.value)
    }

    async fn returned<T, E, F>(
        &self,
        request: impl IntoAcquire,
        work: impl FnMut(Arc<Permit>) -> F,
    ) -> Result<Returned<T>, CallError<E>>
    where
        T: Observe,
        E: Observe,
        F: Future<Output = Result<T, E>>,
    {
        // Thousands may wait, and each future that holds another is moved with all of it.
        match Box::pin(self.run(request.into_acquire(&self.client), None, work)).await? {
            End::Returned(returned) => Ok(returned),
            End::Shared(_) => Err(CallError::NoPermit { error: Error::incomplete("permit"), tries: 0 }),
        }
    }
}
