//! For programs without async: each function blocks the thread that calls it.
//!
//! ```no_run
//! use tollgate_client::{Answer, Client, Limiter, blocking};
//!
//! # fn get(url: &str) -> Result<String, Answer> { Err(Answer::new(503)) }
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::from_env()?;
//! let hubspot = Limiter::new(client.clone()).vendor("hubspot").idempotent(true);
//! let contact = blocking::call(&hubspot, "hubspot/acme", |_permit| get("https://api.hubapi.com/crm/v3/objects/contacts/1"))?;
//! blocking::wait(client.close());
//! # drop(contact);
//! # Ok(())
//! # }
//! ```

use std::{
    future::ready,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use crate::{
    call::{CallError, IntoAcquire, Limiter, Observe},
    permit::Permit,
    runtimes::Runtimes,
};

/// Makes a call as [`Limiter::call`] does. The function `work` may block. [`Limiter::timeout`] cannot
/// interrupt it, so give your HTTP client a timeout.
///
/// # Errors
/// The same errors as [`Limiter::call`].
pub fn call<T: Observe, E: Observe>(
    limiter: &Limiter,
    request: impl IntoAcquire,
    mut work: impl FnMut(&Permit) -> Result<T, E>,
) -> Result<T, CallError<E>> {
    wait(limiter.call(request, |permit| ready(work(&permit))))
}

/// Blocks until a future of this crate completes, as in `wait(client.acquire("hubspot/acme"))`. Do not call
/// it in async code.
pub fn wait<F: IntoFuture>(future: F) -> F::Output {
    // The future may use tokio's timers, which need a runtime.
    let _in_runtime = Runtimes::shared().control.enter();
    let mut future = pin!(future.into_future());
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(done) => return done,
            Poll::Pending => thread::park(),
        }
    }
}

/// A waker that unparks the blocked thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
