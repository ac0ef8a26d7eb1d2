//! Calls under permits for whatever is a `tower::Service`.

use std::{
    any::Any,
    error::Error,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tower::{Layer, Service, ServiceExt};

use crate::{
    answer::Answer,
    call::{CallError, CallRules, Observation, Observe, Retries, is_refused_connection},
    debug::debug,
    permit::slot_guard::SlotGuard,
};

/// A `tower` layer that makes each request a [call](crate::Limiter::call): with a permit, reported, and tried again where that makes
/// sense. Put it outside of what a single try needs, such as a timeout, and inside of what a request needs as a whole.
///
/// ```
/// use tollgate_client::{Answer, CallRules, Client, Limiter, PermitLayer};
/// use tower::{ServiceBuilder, service_fn};
///
/// # fn example(client: Client) {
/// let rules = CallRules::new(Limiter::new(client).vendor("hubspot"), "hubspot/acme")
///     .idempotent_if(|request: &http::Request<String>| request.method().is_idempotent())
///     .prepare(|request, permit| drop(request.headers_mut().insert("x-app", permit.key().parse().expect("a key is ASCII"))));
/// let service = ServiceBuilder::new()
///     .layer(PermitLayer::new(rules))
///     .service(service_fn(|_: http::Request<String>| async { Ok::<_, Answer>(http::Response::new("what the vendor says")) }));
/// # drop(service);
/// # }
/// ```
///
/// A vendor may say in the body that it refused a call for a limit: Salesforce with 403 and `REQUEST_LIMIT_EXCEEDED`, Google
/// with 403, Shopify even with 200 and `THROTTLED`. Nobody here knows how to read the body of a response, so pass it on with
/// [`PermitLayer::reading`]; without that such a refusal is taken for an answer like any other. What an error of the service means,
/// its [`Observe`] says: let that be [`Observation::Unreached`] where no connection could be made, so that the circuit opens. Of a
/// boxed error only a connection that was refused is recognised.
///
/// Slots are held until the body of the response has ended, if that is [a body that can](crate::HeldBody).
///
/// A request that is not `Clone`, as that of reqwest, needs to be [copied in another way](PermitLayer::copying).
pub struct PermitLayer<Request, Response> {
    rules: Arc<CallRules<Request>>,
    copy: Copy<Request>,
    reader: Reader<Response>,
}

/// Makes the request of the next try. None: there is none.
type Copy<Request> = fn(&Request) -> Option<Request>;

/// A request that can be sent again: each that is `Clone`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not `Clone`: say how to copy it with `PermitLayer::copying`, as in `copying(rules, reqwest::Request::try_clone)`"
)]
pub trait Repeatable: Sized {
    /// Another one.
    fn again(&self) -> Option<Self>;
}

impl<Request: Clone> Repeatable for Request {
    fn again(&self) -> Option<Request> {
        Some(self.clone())
    }
}

/// What there is to know of responses.
struct Reader<Response> {
    /// Reads the outcome of a call.
    read: Read<Response>,
    /// As [`Observe::hold`].
    hold: Hold<Response>,
}

type Read<Response> = Arc<dyn Fn(&Response) -> Observation + Send + Sync>;
type Hold<Response> = fn(&mut Response, SlotGuard) -> Option<SlotGuard>;

impl<Response> Clone for Reader<Response> {
    fn clone(&self) -> Reader<Response> {
        Reader { read: self.read.clone(), hold: self.hold }
    }
}

impl<Request, Response: 'static> PermitLayer<Request, Response> {
    /// A layer that follows these rules, and has of responses what they tell by themselves.
    pub fn new(rules: CallRules<Request>) -> PermitLayer<Request, Response>
    where
        Request: Repeatable,
        Response: Observe,
    {
        PermitLayer::copying(rules, Request::again)
    }

    /// The same for requests that are not `Clone`. One that `copy` has no copy of is tried once.
    ///
    /// ```
    /// # use tollgate_client::{CallRules, PermitLayer};
    /// # fn example(rules: CallRules<reqwest::Request>) -> PermitLayer<reqwest::Request, reqwest::Response> {
    /// PermitLayer::copying(rules, reqwest::Request::try_clone)
    /// # }
    /// ```
    pub fn copying(
        rules: CallRules<Request>,
        copy: fn(&Request) -> Option<Request>,
    ) -> PermitLayer<Request, Response>
    where
        Response: Observe,
    {
        let reader = Reader { read: Arc::new(Response::observe), hold: Response::hold };
        PermitLayer { rules: Arc::new(rules), copy, reader }
    }

    /// One to which `read` says what the vendor answered, as far as it speaks of limits, with the body or the true
    /// [cost](Answer::cost).
    ///
    /// ```
    /// # use tollgate_client::{Answer, CallRules, PermitLayer};
    /// # type Request = http::Request<String>;
    /// # fn example(rules: CallRules<Request>) -> PermitLayer<Request, http::Response<String>> {
    /// PermitLayer::reading(rules, |response: &http::Response<String>| {
    ///     let answer = Answer::of(response.status(), response.headers());
    ///     if response.status().is_client_error() { answer.body(response.body().as_str()) } else { answer }
    /// })
    /// # }
    /// ```
    pub fn reading(
        rules: CallRules<Request>,
        read: impl Fn(&Response) -> Answer + Send + Sync + 'static,
    ) -> PermitLayer<Request, Response>
    where
        Request: Repeatable,
    {
        let read = move |response: &Response| Observation::Answered(read(response));
        let reader = Reader { read: Arc::new(read), hold: |_, slots| Some(slots) };
        PermitLayer { rules: Arc::new(rules), copy: Request::again, reader }
    }

    /// Lets responses [hold](Observe::hold) the slots of their calls, as those of [`PermitLayer::new`] do.
    #[must_use]
    pub fn holding_slots(mut self) -> PermitLayer<Request, Response>
    where
        Response: Observe,
    {
        self.reader.hold = Response::hold;
        self
    }
}

impl<Request, Response> Clone for PermitLayer<Request, Response> {
    fn clone(&self) -> PermitLayer<Request, Response> {
        PermitLayer { rules: self.rules.clone(), copy: self.copy, reader: self.reader.clone() }
    }
}

impl<S, Request, Response> Layer<S> for PermitLayer<Request, Response>
where
    S: Service<Request, Response = Response>,
{
    type Service = PermitService<S, Request, Response>;

    fn layer(&self, inner: S) -> PermitService<S, Request, Response> {
        PermitService { inner, rules: self.rules.clone(), copy: self.copy, reader: self.reader.clone() }
    }
}

/// What [`PermitLayer`] makes of a service.
pub struct PermitService<S, Request, Response> {
    inner: S,
    rules: Arc<CallRules<Request>>,
    copy: Copy<Request>,
    reader: Reader<Response>,
}

impl<S: Clone, Request, Response> Clone for PermitService<S, Request, Response> {
    fn clone(&self) -> PermitService<S, Request, Response> {
        PermitService {
            inner: self.inner.clone(),
            rules: self.rules.clone(),
            copy: self.copy,
            reader: self.reader.clone(),
        }
    }
}

impl<S, Request, Response> Service<Request> for PermitService<S, Request, Response>
where
    S: Service<Request, Response = Response, Error: Observe + Send, Future: Send> + Clone + Send + 'static,
    Request: Send + 'static,
    Response: Send + 'static,
{
    type Response = Response;
    type Error = CallError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<Response, CallError<S::Error>>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context).map_err(|error| CallError::Failed { error, tries: 0 })
    }

    fn call(&mut self, request: Request) -> Self::Future {
        // The one that was polled is ready; a clone need not be.
        let spare = self.inner.clone();
        let mut ready = Some(mem::replace(&mut self.inner, spare.clone()));
        let (rules, copy, reader) = (self.rules.clone(), self.copy, self.reader.clone());
        let (limiter, acquire) = rules.of(&request);
        let original = copy(&request);
        let limiter = if original.is_some() { limiter } else { limiter.retries(Retries::none()) };
        let mut first = Some(request);
        Box::pin(async move {
            let send = move |permit: Arc<_>| {
                let request = first.take().or_else(|| original.as_ref().and_then(copy));
                let request = request.expect("what has no copy is sent once, as is said above");
                let request = rules.prepared(request, &permit);
                let (ready, spare, reader) = (ready.take(), spare.clone(), reader.clone());
                async move {
                    let served = match ready {
                        Some(mut service) => service.call(request).await,
                        None => spare.oneshot(request).await,
                    };
                    served.map(|response| Served { response, reader }).map_err(ServiceError)
                }
            };
            let served = limiter.forward(acquire, send).await;
            served.map(|served| served.response).map_err(|error| error.map(|ServiceError(error)| error))
        })
    }
}

/// A response of the service.
struct Served<Response> {
    response: Response,
    reader: Reader<Response>,
}

impl<Response> Observe for Served<Response> {
    fn observe(&self) -> Observation {
        (self.reader.read)(&self.response)
    }

    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        (self.reader.hold)(&mut self.response, slots)
    }
}

/// An error of the service. It comes of the vendor, not of something else that its caller does.
struct ServiceError<E>(E);

impl<E: Observe + 'static> Observe for ServiceError<E> {
    fn observe(&self) -> Observation {
        let boxed = (&self.0 as &dyn Any).downcast_ref::<Box<dyn Error + Send + Sync>>();
        match self.0.observe() {
            Observation::Unanswered if boxed.is_some_and(|error| is_refused_connection(error.as_ref())) => {
                Observation::Unreached
            }
            observation => observation,
        }
    }
}

debug!(PermitLayer < Request, Response > { rules });
debug!(PermitService < S, Request, Response > { rules });
