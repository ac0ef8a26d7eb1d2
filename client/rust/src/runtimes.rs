//! The two threads that all clients of a process share.
//!
//! A program may compute or block on its own threads, and may shut its runtimes down at any time. Separate
//! threads ensure that connections still respond, leases are renewed and slots are released.

use std::{future::pending, sync::OnceLock, thread};

use tokio::runtime::{Builder, Handle};

static SHARED: OnceLock<Runtimes> = OnceLock::new();

/// The tokio runtimes on which a client runs its tasks.
#[derive(Clone, Debug)]
pub(crate) struct Runtimes {
    /// Runs permit requests, of which there may be thousands at a time.
    pub(crate) acquire: Handle,
    /// Runs renewals, releases, reports and all other calls, so that they never wait behind permit requests.
    pub(crate) control: Handle,
}

impl Runtimes {
    /// The process-wide runtimes. They start on first use and run until the process exits.
    ///
    /// # Panics
    /// If the system cannot create a thread, like [`thread::spawn`].
    pub(crate) fn shared() -> Runtimes {
        SHARED
            .get_or_init(|| Runtimes { acquire: start("tollgate-ask"), control: start("tollgate-return") })
            .clone()
    }

    /// The caller's current runtime, or the shared runtimes if the caller is not in a runtime.
    pub(crate) fn of_caller() -> Runtimes {
        match Handle::try_current() {
            Ok(current) => Runtimes { acquire: current.clone(), control: current },
            Err(_) => Runtimes::shared(),
        }
    }
}

/// Yields the CPU core to the program's threads, so that they can add requests to a message that is about to
/// be sent. It does nothing outside of the two shared threads, where yielding would only delay the program
/// itself.
pub(crate) fn yield_to_program() {
    let Some(shared) = SHARED.get() else { return };
    let current = Handle::current().id();
    if current == shared.acquire.id() || current == shared.control.id() {
        thread::yield_now();
    }
}

/// Starts a single-threaded runtime on a new thread.
fn start(name: &str) -> Handle {
    let runtime =
        Builder::new_current_thread().enable_all().build().expect("could not create the client's runtime");
    let handle = runtime.handle().clone();
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>())).expect("could not start the client's thread");
    handle
}
