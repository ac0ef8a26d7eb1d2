//! Multiplexes many permit requests over one gRPC stream.
//!
//! A [`PermitStream`] is a handle to a `StreamTask`, which owns the gRPC stream. `decide` passes each request
//! to that task and waits for the reply. If the caller stops waiting first, `CancelOnDrop` withdraws the
//! request.

mod conversation;
mod open_call;

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout_at,
};

use self::{
    conversation::{StreamEvent, StreamTask},
    open_call::{OpenStreamCall, stream_call_id},
};
use crate::{
    acquire::{coalesce::Coalesce, coalesced::Coalesced, decide::PermitTransport, obtain, request::Acquire},
    client::Client,
    clock::SleepAwareInstant,
    debug::debug,
    error::Error,
    permit::Permit,
    transport::retry_budget::RetryBudget,
};

/// Requests many permits over one gRPC stream, which is far cheaper for client and server than one call per
/// permit. Use it in workers with thousands of waiting requests. It is cheap to clone, and all clones share
/// the stream. The stream opens on first use, and reopens at another node if it breaks.
///
/// A stream needs HTTP/2 from end to end. Where only HTTP/1.1 reaches the nodes, its requests fail with
/// [`Error::Invalid`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use tollgate_client::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let stream = client.stream();
/// for record in 0..5_000 {
///     let (client, stream) = (client.clone(), stream.clone());
///     tokio::spawn(async move {
///         let request = client.acquire("hubspot/acme").wait_up_to(Duration::from_secs(600));
///         let permit = stream.acquire(request).await?;
///         println!("{} lets record {record} through", permit.id());
///         permit.release().await
///     });
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct PermitStream {
    client: Client,
    /// Sends events to the stream's task, which ends when the client's runtime shuts down.
    events: Arc<Mutex<mpsc::UnboundedSender<StreamEvent>>>,
    /// The sequence number of the next request on the stream.
    next_sequence: Arc<AtomicU64>,
}

/// A panic cannot leave the stream in an inconsistent state: its mutex guards only a channel sender, which is
/// replaced in a single assignment.
impl UnwindSafe for PermitStream {}
impl RefUnwindSafe for PermitStream {}

impl Client {
    /// Creates a stream that carries many independent permit requests.
    pub fn stream(&self) -> PermitStream {
        PermitStream::new(self.clone())
    }
}

impl PermitStream {
    pub(crate) fn new(client: Client) -> PermitStream {
        let events = Arc::new(Mutex::new(PermitStream::spawn_task(&client)));
        PermitStream { client, events, next_sequence: Arc::default() }
    }

    fn spawn_task(client: &Client) -> mpsc::UnboundedSender<StreamEvent> {
        let (events, inbox) = mpsc::unbounded_channel();
        client.runtimes().acquire.spawn(StreamTask::new(client.clone(), inbox, events.downgrade()).run());
        events
    }

    /// Sends an event to the stream's task. Starts a new task if the old task has ended with its runtime.
    fn send_event(&self, event: StreamEvent) {
        let mut events = self.events.lock();
        if let Err(mpsc::error::SendError(event)) = events.send(event) {
            *events = PermitStream::spawn_task(&self.client);
            // If this send fails too, the runtime is shutting down and will drop the requesting future.
            let _ = events.send(event);
        }
    }

    /// Requests a permit over the stream. Dropping the future removes the request from the queue. A permit
    /// that is already in transit is then released unused, unless you set the request id: in that case,
    /// repeating the request gets that permit.
    ///
    /// # Errors
    /// The same errors as awaiting the request directly.
    pub async fn acquire(&self, request: Acquire) -> Result<Permit, Error> {
        obtain::obtain_permit(request, self.clone()).await
    }

    /// Like [`acquire`](PermitStream::acquire), for a request with a [coalesce key](Acquire::coalesce), which
    /// may get another request's result.
    ///
    /// # Errors
    /// The same errors as awaiting the request directly.
    pub fn coalesce(
        &self,
        request: Coalesce,
    ) -> impl Future<Output = Result<Coalesced, Error>> + Send + use<> {
        obtain::obtain_permit_or_result(request.0, self.clone())
    }
}

impl PermitTransport for PermitStream {
    async fn decide(&self, acquire: &Acquire) -> Result<Coalesced, Error> {
        let Acquire { request, options, deadline, waits_since, .. } = acquire;
        let (reply, answer) = oneshot::channel();
        let requested_at = waits_since.unwrap_or_else(SleepAwareInstant::now);
        let ends_at = RetryBudget::for_acquire(acquire.wait_left(), *deadline).end();
        let id = stream_call_id(self.next_sequence.fetch_add(1, Ordering::Relaxed), options.has_generated_id);
        let call = OpenStreamCall::new(acquire.clone_with_same_id(), requested_at, ends_at, reply);
        self.send_event(StreamEvent::Acquire(id, Box::new(call)));
        let mut cancel_guard = CancelOnDrop { id, stream: self, is_undecided: true };
        match timeout_at(ends_at, answer).await {
            Ok(Ok(decision)) => {
                cancel_guard.is_undecided = false;
                decision
            }
            // The stream's task has ended, or the deadline has passed.
            Ok(Err(_)) | Err(_) => Err(Error::OutcomeUnknown {
                request_id: Some(request.request_id.clone()),
                message: "no answer before the deadline".to_owned(),
            }),
        }
    }
}

/// A guard that cancels an undecided request when it is dropped.
struct CancelOnDrop<'a> {
    id: u64,
    stream: &'a PermitStream,
    is_undecided: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if self.is_undecided {
            let events = self.stream.events.lock();
            // This guard makes `Client::close` wait until the task has handled the cancellation.
            let job = self.stream.client.background().track_job();
            // If the send fails, the stream has ended, which already cancelled the request.
            let _ = events.send(StreamEvent::Cancel(self.id, job));
        }
    }
}

debug!(PermitStream { client });
