//! Permits in advance: one request for many calls, spent here without asking.

mod chunk;
mod sizing;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::watch;
use tollgate_proto::v1::{Outcome, Resource};

pub use self::chunk::Prefetched;
use self::{chunk::Chunk, sizing::Sizing};
use crate::{
    acquire::{ask, request::Acquire},
    clock::SleepAwareInstant,
    debug::debug,
    error::Error,
    permit::Permit,
};

/// How long permits are held at most.
const HOLD_MAX: Duration = Duration::from_secs(10);

/// How much may be taken in advance. More may be said here one day: begin with the default, as in
/// `PrefetchBounds::default().share_percent(10)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefetchBounds {
    /// How much of each limit that applies, in percent of its amount: 1 to 100. Default 5. A chunk is never smaller than one
    /// call.
    pub share_percent: u32,
    /// How long permits may be held before they are used: 1 ms to 10 s. Default 500 ms. Where windows apply, the resource's
    /// `dispatch_tolerance` ends it sooner.
    pub hold: Duration,
}

impl PrefetchBounds {
    /// The same with another `share_percent`.
    #[must_use]
    pub fn share_percent(mut self, share_percent: u32) -> PrefetchBounds {
        self.share_percent = share_percent;
        self
    }

    /// The same with another `hold`.
    #[must_use]
    pub fn hold(mut self, hold: Duration) -> PrefetchBounds {
        self.hold = hold;
        self
    }
}

impl Default for PrefetchBounds {
    fn default() -> PrefetchBounds {
        PrefetchBounds { share_percent: 5, hold: Duration::from_millis(500) }
    }
}

/// Takes permits in advance, and hands them out in nanoseconds: for workers that call more often than they can ask. Made by
/// [`Acquire::prefetch`]; cheap to clone, all clones share what was taken.
///
/// A chunk is one permit that costs as much as many calls. All of it is debited before any of it is handed out, so limits
/// hold as they do without; it is kept for a moment only ([`PrefetchBounds::hold`], and never longer than a single permit
/// of the resource may be), and what was not used by then is given back. How much is taken follows recent use: twice as much when a
/// chunk is used up early, else as much as was used, and never more than a share of any limit.
///
/// What it costs: others are denied what lies here unused. What a process that crashes had taken and not used counts as
/// spent, one chunk at most, until the window has moved or the bucket refilled; and so it does of a resource whose
/// `settle_within` is 0. Calls are not settled one by one. A bucket's grants are as even as ever, but calls may be
/// made later than they were granted, by as much as permits are held.
///
/// Limits that count calls under way, and leaky buckets, which space calls one by one, cannot be served in advance: of such a
/// resource each request fails.
///
/// ```no_run
/// # use tollgate_client::{Client, Error, PrefetchBounds};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let permits = client.acquire("openai/acme").operation("embed").prefetch(PrefetchBounds::default())?;
/// for _ in 0..100_000 {
///     let permit = permits.take().await?;
///     permit.ensure_usable()?; // right before the vendor is called
///     // … call the vendor, with the credential `permit.key()` …
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Prefetch {
    shared: Arc<Shared>,
}

struct Shared {
    /// A request for one call.
    unit: Acquire,
    bounds: PrefetchBounds,
    stock: Mutex<Stock>,
    /// The resource as it was last read.
    definition: tokio::sync::Mutex<Option<Resource>>,
}

/// What there is to hand out.
#[derive(Default)]
struct Stock {
    chunk: Option<Chunk>,
    sizing: Sizing,
    /// The pending request for the next chunk, and then its result.
    asking: Option<Asking>,
}

/// None: there is no answer yet. All who need permits wait for the same.
type Asking = watch::Receiver<Option<Result<(), Error>>>;

impl Acquire {
    /// Takes permits for many such requests in advance, to be spent here without asking: see [`Prefetch`]. The deadline and
    /// the wait of this request are those of each chunk.
    ///
    /// A call counts as 1 if no [`cost`](Acquire::cost) is stated; where the resource says what operations cost, it must be.
    ///
    /// # Errors
    /// [`Error::Invalid`] for bounds out of range, for a request with an id of its own, and for one with alternatives.
    pub fn prefetch(self, bounds: PrefetchBounds) -> Result<Prefetch, Error> {
        Prefetch::new(self, bounds)
    }
}

impl Prefetch {
    pub(crate) fn new(unit: Acquire, bounds: PrefetchBounds) -> Result<Prefetch, Error> {
        let PrefetchBounds { share_percent, hold } = bounds;
        if !(1..=100).contains(&share_percent) {
            return Err(Error::invalid("share_percent", format!("must be 1 to 100, not {share_percent}")));
        }
        if hold < Duration::from_millis(1) || hold > HOLD_MAX {
            return Err(Error::invalid("hold", format!("must be 1ms to {HOLD_MAX:?}, not {hold:?}")));
        }
        if !unit.keep.own_id {
            return Err(Error::invalid("request_id", "must not be set: each chunk is a request of its own"));
        }
        if !unit.request.alternatives.is_empty() {
            return Err(Error::invalid("alternatives", "must be empty: a chunk is of one resource"));
        }
        let shared =
            Shared { unit, bounds, stock: Mutex::default(), definition: tokio::sync::Mutex::default() };
        Ok(Prefetch { shared: Arc::new(shared) })
    }

    /// A permit that was taken in advance, if there is one.
    pub fn try_take(&self) -> Option<Prefetched> {
        self.shared.stock.lock().chunk.as_mut()?.take()
    }

    /// A permit that was taken in advance; if there is none, the next chunk is asked for, once for all who need one. With
    /// [`Acquire::wait_up_to`] each waits for a single permit when there is no room for more.
    ///
    /// # Errors
    /// As awaiting a single request, and [`Error::Invalid`] for a resource that cannot be served in advance.
    pub async fn take(&self) -> Result<Prefetched, Error> {
        let Acquire { deadline, wait, .. } = self.shared.unit;
        let asked_at = SleepAwareInstant::now();
        loop {
            let mut asking = match self.shared.take_or_ask() {
                Ok(permit) => return Ok(permit),
                Err(asking) => asking,
            };
            // Without an answer the runtime has ended that asked: another one asks anew.
            let Ok(answer) = asking.wait_for(Option::is_some).await.map(|answer| answer.clone()) else {
                continue;
            };
            match answer.unwrap_or(Ok(())) {
                Ok(()) => {}
                Err(Error::Denied(_)) if wait.unwrap_or_default() > asked_at.elapsed() => {
                    return self.shared.wait_for_one(asked_at.elapsed()).await;
                }
                Err(denied @ Error::Denied(_)) => return Err(denied),
                // A caller that joined late has time left for another try.
                Err(error)
                    if error.is_temporary() && !error.is_closed() && asked_at.elapsed() < deadline / 2 => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Puts back a permit whose call was certainly not made. It is handed out again if its time is not over.
    pub fn put_back(&self, permit: Prefetched) {
        if let Some(chunk) = &mut self.shared.stock.lock().chunk {
            chunk.put_back(&permit);
        }
    }
}

impl Shared {
    /// A permit, or what there is to wait for until there are more.
    fn take_or_ask(self: &Arc<Shared>) -> Result<Prefetched, Asking> {
        let mut stock = self.stock.lock();
        if let Some(permit) = stock.chunk.as_mut().and_then(Chunk::take) {
            return Ok(permit);
        }
        let is_open = |asking: &&Asking| asking.borrow().is_none() && asking.has_changed().is_ok();
        if let Some(asking) = stock.asking.as_ref().filter(is_open) {
            return Err(asking.clone());
        }
        let (answer, asking) = watch::channel(None);
        stock.asking = Some(asking.clone());
        let shared = self.clone();
        // Other callers wait for it too, so it outlives the caller that started it.
        self.unit
            .client
            .runtimes()
            .asking
            .spawn(async move { answer.send_replace(Some(shared.ask().await)) });
        Err(asking)
    }

    /// Asks for the next chunk, smaller ones if there is no room for it.
    async fn ask(self: &Arc<Shared>) -> Result<(), Error> {
        self.end_chunk_if(|_| true);
        let mut size = self.stock.lock().sizing.next();
        loop {
            match ask::ask_or_give_back(self.unit.times(size).wait_up_to(Duration::ZERO)).await {
                Ok(permit) => return self.stock_up(permit, size).await,
                Err(Error::Denied(denial)) if size > 1 => size = sizing::fitting(&denial, size),
                // More than a budget's ceiling, or than a limit that has been lowered since.
                Err(Error::Invalid { .. }) if size > 1 => size /= 2,
                Err(error) => return Err(error),
            }
        }
    }

    async fn stock_up(self: &Arc<Shared>, permit: Permit, size: u64) -> Result<(), Error> {
        let (permit, most) = self.divisible(permit).await?;
        let (shared, runtime) = (Arc::downgrade(self), &self.unit.client.runtimes().asking);
        let chunk = Chunk::new(permit, size, self.bounds.hold, runtime, move || {
            if let Some(shared) = shared.upgrade() {
                shared.end_chunk_if(Chunk::is_over);
            }
        });
        let mut stock = self.stock.lock();
        stock.sizing.bound(most);
        stock.chunk = Some(chunk);
        Ok(())
    }

    /// There is no room for more than one call now and then: each waits for a permit of its own, in the server's queue.
    async fn wait_for_one(&self, spent: Duration) -> Result<Prefetched, Error> {
        let permit = ask::ask_or_give_back(self.unit.times(1).with_what_is_left_after(spent)).await?;
        let (permit, _) = self.divisible(permit).await?;
        Ok(Prefetched::single(&permit, self.bounds.hold))
    }

    /// The permit, if its resource can be served in advance, and how many calls a chunk may be for.
    async fn divisible(&self, permit: Permit) -> Result<(Permit, u64), Error> {
        match self.most(&permit, &mut *self.definition.lock().await).await {
            Ok(most) => Ok((permit, most)),
            Err(error) => {
                permit.release().outcome(Outcome::NotSent).detach();
                Err(error)
            }
        }
    }

    /// The most calls that a chunk may cover, based on what the cluster reports about its limits.
    async fn most(&self, permit: &Permit, definition: &mut Option<Resource>) -> Result<u64, Error> {
        if permit.replayed() {
            // The cluster reported nothing.
            return Ok(self.stock.lock().sizing.most());
        }
        let by = |resource: &Resource| {
            sizing::most(resource, permit.usage(), &self.unit.request, self.bounds.share_percent)
        };
        if let Some(known) = definition
            && let Some(most) = by(known)?
        {
            return Ok(most);
        }
        let read = self.unit.client.resources().get(&self.unit.request.resource).await?;
        // Changed again meanwhile: the next chunk tells more.
        Ok(by(definition.insert(read))?.unwrap_or(1))
    }

    /// Gives back what is left of the chunk, if it is to end.
    fn end_chunk_if(&self, ends: impl FnOnce(&Chunk) -> bool) {
        let mut stock = self.stock.lock();
        if let Some(chunk) = stock.chunk.take_if(|chunk| ends(chunk)) {
            stock.sizing.learn(chunk.size(), chunk.left());
            chunk.settle(&self.unit.request);
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.end_chunk_if(|_| true);
    }
}

debug!(Prefetch {});
