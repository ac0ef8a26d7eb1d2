//! A permit in the hands of its user.

pub(crate) mod ending;
mod grant;
pub(crate) mod kept_result;
pub(crate) mod lease;
pub(crate) mod release;
pub(crate) mod released;
pub(crate) mod renew;
pub(crate) mod slot_guard;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tollgate_proto::v1::{self, LimitUsage, Slot};

use self::{
    grant::{Grant, OnDrop},
    kept_result::KeptResult,
};
use crate::{
    answer::Answer,
    client::Client,
    clock::{End, SleepAwareInstant},
    duration::from_wire,
    error::Unusable,
    permit::lease::Lease,
};

/// The right to make one call to a vendor.
///
/// While it lives, the lease of a permit that holds slots (or a [call for many](crate::Acquire::coalesce)) is renewed in the
/// background. Dropping it releases the slots in the background, and says that nobody knows how the call went ([`Outcome::Unknown`](crate::Outcome::Unknown));
/// [`Permit::release`] says how it went and what it truly cost. [`Client::close`] waits for what goes on in the background.
#[must_use = "dropping a permit releases it"]
pub struct Permit {
    grant: Arc<Grant>,
    slots: Vec<Slot>,
    usage: Vec<LimitUsage>,
    replayed: bool,
    waited: Duration,
    granted_from: SleepAwareInstant,
    dispatch_until: Option<End>,
    /// What the vendor answered, as far as the call has said so by itself.
    answered: Mutex<Option<Answer>>,
}

/// How a new permit is kept.
#[derive(Clone, Copy)]
pub(crate) struct Keep {
    /// The lease that was asked for, and is with each renewal; none: the resource's default.
    pub(crate) lease: Option<Duration>,
    /// Renew in the background.
    pub(crate) renew: bool,
    /// The request id was made here, so nobody else can have used an earlier grant of it.
    pub(crate) own_id: bool,
    /// Nobody will ask for an unknown outcome, so what may have been granted goes back.
    pub(crate) gives_back: bool,
}

impl Permit {
    /// The times in the grant count from `granted_from`.
    pub(crate) fn new(
        client: Client,
        granted: v1::GrantedPermit,
        granted_from: SleepAwareInstant,
        keep: Keep,
    ) -> Permit {
        let id = granted.permit_id;
        let lease = granted.lease.map(from_wire).map(|span| match keep.renew {
            true => Lease::renewed(client.clone(), id.clone(), keep.lease, granted_from, span),
            false => Lease::fixed(granted_from, span),
        });
        let until = |within| granted_from.lasting(lease::safe(from_wire(within)));
        let dispatch_until = granted.use_within.map(until);
        let grant = Grant {
            id,
            resource: granted.resource,
            key: granted.key,
            lease,
            // A caller that named the request may repeat it, and must then get its permit.
            on_drop: Mutex::new(if keep.own_id { OnDrop::Return } else { OnDrop::Nothing }),
            client,
        };
        Permit {
            grant: Grant::registered(grant),
            slots: granted.slots,
            usage: granted.usage,
            replayed: granted.replayed,
            waited: granted.waited.map(from_wire).unwrap_or_default(),
            granted_from,
            dispatch_until,
            answered: Mutex::default(),
        }
    }

    /// The task that asked for it has it.
    pub(crate) fn claim(&self) {
        *self.grant.on_drop.lock() = OnDrop::Release;
    }

    /// Names the permit at the server; opaque.
    pub fn id(&self) -> &str {
        &self.grant.id
    }

    /// The resource to call: the one that was asked for, or one of its [alternatives](crate::Acquire::or).
    pub fn resource(&self) -> &str {
        &self.grant.resource
    }

    /// How long the request waited for its turn at the server; 0 when it was decided at once.
    pub fn waited(&self) -> Duration {
        self.waited
    }

    /// How long ago it was granted, at most. None if it was [replayed](Permit::replayed): the cluster does not say when.
    pub fn age(&self) -> Option<Duration> {
        (!self.replayed).then(|| self.granted_from.elapsed())
    }

    /// The name of the credential to call the vendor with; empty when the resource lists none.
    pub fn key(&self) -> &str {
        &self.grant.key
    }

    /// The slots held, one for each concurrency limit that applies. (index, generation) is a fencing token.
    pub fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// What was left of each limit that applies, after this grant; empty on a replay.
    pub fn usage(&self) -> &[LimitUsage] {
        &self.usage
    }

    /// The request id had been granted before, and this is that permit again.
    pub fn replayed(&self) -> bool {
        self.replayed
    }

    /// How long the permit may be used from now on: until the time to dispatch the call is over, or its lease if that is not renewed; 0 when
    /// it may not be used any more ([`ensure_usable`](Permit::ensure_usable) says why). None: there is no bound.
    pub fn usable_for(&self) -> Option<Duration> {
        let lease = self.held_for_another().filter(|left| left.is_zero() || !self.is_renewed());
        self.dispatch_within().into_iter().chain(lease).min()
    }

    fn is_renewed(&self) -> bool {
        self.grant.lease.as_ref().is_some_and(Lease::is_renewed)
    }

    /// How much longer the call may be dispatched; none: for as long as the lease is held.
    pub fn dispatch_within(&self) -> Option<Duration> {
        self.dispatch_until.map(End::left)
    }

    pub(crate) fn dispatch_until(&self) -> Option<End> {
        self.dispatch_until
    }

    /// How much longer the slots are held for certain unless the lease is renewed, 0 once it may have ended; none: the
    /// permit holds no slots.
    pub fn held_for_another(&self) -> Option<Duration> {
        self.grant.lease.as_ref().map(Lease::left)
    }

    /// Until when the slots are held if the lease is renewed no more.
    pub(crate) fn held_until(&self) -> Option<End> {
        self.grant.held_until()
    }

    /// Whether a call that is under way may go on: its slots are held for certain, or it needs none.
    pub fn is_held(&self) -> bool {
        self.held_for_another().is_none_or(|left| !left.is_zero())
    }

    /// Whether the call may be dispatched now: see [`Permit::ensure_usable`].
    pub fn is_usable(&self) -> bool {
        self.ensure_usable().is_ok()
    }

    /// Ask this right before the call is dispatched: fails when the time to dispatch it has passed, or when the lease may
    /// have ended. A call that is under way needs only the lease: [`Permit::is_held`], [`Permit::lost`].
    pub fn ensure_usable(&self) -> Result<(), Unusable> {
        if !self.is_held() {
            return Err(Unusable::LeaseLost);
        }
        if self.dispatch_until.is_some_and(End::is_over) {
            return Err(Unusable::TooLateToDispatch);
        }
        Ok(())
    }

    /// Waits until the lease may have ended, which renewals put off; for ever if the permit holds no slots. Use it in
    /// `tokio::select!` beside the vendor call, to stop a call whose slot is lost.
    pub async fn lost(&self) {
        match &self.grant.lease {
            Some(lease) => lease.lost().await,
            None => std::future::pending().await,
        }
    }

    /// Leaves the permit to somebody else, who renews and releases it by its id. Nothing is renewed or released here.
    pub fn detach(self) -> String {
        self.grant.leave();
        self.grant.id.clone()
    }

    /// Remembers what the vendor answered.
    pub(crate) fn set_answer(&self, answer: Answer) {
        *self.answered.lock() = Some(answer);
    }

    pub(crate) fn take_answer(&self) -> Option<Answer> {
        self.answered.lock().take()
    }

    pub(crate) fn stop_renewing(&self) {
        self.grant.stop_renewing();
    }

    /// Somebody else ends it, or it has ended.
    pub(crate) fn ended(&self) {
        self.grant.leave();
    }

    /// A call begins that the vendor may go on with when nobody listens any more: from now on only an explicit end frees the slots,
    /// or that of the lease.
    pub(crate) fn outlive_the_call(&self) {
        if !self.slots.is_empty() {
            *self.grant.on_drop.lock() = OnDrop::Tell;
        }
    }

    /// A call for many begins. If nobody hears how it goes, others have this; by default the next one makes it.
    pub(crate) fn leave_to_others(&self, kept: Option<KeptResult>) {
        if let Some(kept) = kept {
            *self.grant.on_drop.lock() = OnDrop::Leave(kept);
        }
    }

    /// Leaves the slots to the lease if a call that was not answered is to keep them; whether it is.
    pub(crate) fn is_left_to_its_lease(&self) -> bool {
        self.grant.is_left_to_its_lease()
    }

    /// While this lives, the code of the call runs. If it panics, it does not wait for an answer, so its slots are free at once.
    pub(crate) fn free_on_panic(&self) -> impl Drop {
        FreeOnPanic(&self.grant)
    }
}

struct FreeOnPanic<'a>(&'a Grant);

impl Drop for FreeOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.free_at_end();
        }
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Permit")
            .field("id", &self.grant.id)
            .field("resource", &self.grant.resource)
            .field("key", &self.grant.key)
            .field("slots", &self.slots)
            .field("usable", &self.ensure_usable())
            .finish_non_exhaustive()
    }
}
