//! Follows a redirect to another server in the caller's place.
//!
//! HTTP libraries take most headers along to such a server, and Go's also sends the query in `Referer`. Only
//! some drop `Authorization`. If a Tollgate token would leak, its sender gets the other server's response
//! instead of the redirect. That request needs no permit, as it would not if the caller made it.

mod agents;
mod location;

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts,
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::timeout;
use tollgate_net::{BoxError, headers::remove_hop_by_hop, root_cause};
use tollgate_vendors::route::Origin;
use tower_http::timeout::TimeoutBody;

use self::location::{Target, leaves, locations};
use super::relay::Links;
use crate::{
    call::{BasePath, Call, base_url, upload_url},
    connection::{ForbiddenRedirect, Zone, connect_for_redirect, zone_of},
    parts::{
        body::{Body, Buffered},
        headers::{lists, text},
        leaks,
        proxy_error::ProxyError,
        reason::Reason,
    },
    state::upstream::Upstream,
};

/// The most redirects that the proxy follows for one call.
const REDIRECTS_MAX: usize = 10;

/// The caller's headers that the other server gets. Any other header may hold a credential.
const SENT: [HeaderName; 4] =
    [header::ACCEPT, header::ACCEPT_ENCODING, header::ACCEPT_LANGUAGE, header::USER_AGENT];

/// The other server also gets these headers of a GET or HEAD. In a write, they concern the vendor's record.
const SENT_FOR_DOWNLOADS: [HeaderName; 6] = [
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
];

/// Whether the sender of this request must not get a redirect to another server. Call it before the token is
/// removed.
pub fn must_follow(request: &Parts) -> bool {
    let drops_authorization =
        || agents::drops_authorization(text(&request.headers, "user-agent").unwrap_or_default());
    let would_leak = leaks::has_token_outside_authorization(request)
        || (leaks::has_token_in_authorization(&request.headers) && !drops_authorization())
        || upload_url::is_signed(&request.uri);
    would_leak && !keeps_links(&request.headers)
}

fn keeps_links(headers: &HeaderMap) -> bool {
    lists(headers, HeaderName::from_static("tollgate-keep"), "links")
}

/// Returns the response that the caller of a direct call gets in place of `response`.
pub async fn follow(call: &Call, response: Response<Body>) -> Result<Response<Body>, ProxyError> {
    let follower = Follower {
        upstream: &call.upstream,
        origin: &call.instance.origin,
        base_url: &call.head.base_url,
        method: &call.head.method,
        headers: &call.headers,
    };
    follower.follow(response).await
}

/// Like [`follow`], for the result of the `stored` request. `headers` are those of the request for the
/// result. `upstream` is `None` if it has been removed.
pub async fn follow_stored(
    upstream: Option<&Upstream>,
    mut stored: Parts,
    is_dedicated: bool,
    headers: &HeaderMap,
    response: Response<Body>,
) -> Result<Response<Body>, ProxyError> {
    if keeps_links(&stored.headers) || locations(&response).next().is_none() {
        return Ok(response);
    }
    let upstream = upstream.ok_or_else(|| refused(response.status(), "it no longer has this upstream"))?;
    let base = BasePath::read(upstream, is_dedicated, &mut stored)?;
    let origin = upstream.origin.of(base.tenant.as_deref().unwrap_or("")).map_err(ProxyError::invalid)?;
    let base_url = base_url(upstream, &stored, &base);
    Follower { upstream, origin: &origin, base_url: &base_url, method: &stored.method, headers }
        .follow(response)
        .await
}

/// A call whose response may be a redirect.
struct Follower<'a> {
    upstream: &'a Upstream,
    origin: &'a Origin,
    base_url: &'a str,
    method: &'a Method,
    headers: &'a HeaderMap,
}

impl Follower<'_> {
    /// The links in `response` have been rewritten, so a redirect within the vendor leads to the proxy.
    async fn follow(&self, response: Response<Body>) -> Result<Response<Body>, ProxyError> {
        let Some(location) = locations(&response).find(|location| leaves(self.base_url, location)) else {
            return Ok(response);
        };
        // Dropping the redirect's body frees the call's slot.
        let (redirect, _) = response.into_parts();
        let status = redirect.status;
        if asks_to_repeat_write(self.method, status) {
            return Err(refused(status, &format!("it sends no {} there", self.method)));
        }
        let time_max = self.upstream.context.settings.vendor_timeout;
        let followed = timeout(time_max, self.follow_chain(status, location)).await;
        let mut response = followed
            .unwrap_or_else(|_| Err(self.failed(status, &format!("no response came within {time_max:?}"))))?;
        // The caller does not see the redirect, and would send the write again later.
        let last_status = response.status();
        let asks_to_wait =
            matches!(last_status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        if asks_to_wait && !is_download(self.method) {
            return Err(refused(status, &format!("the other server responded with {last_status}")));
        }

        // The cookies of another server would reach the vendor with the caller's next call.
        let headers = response.headers_mut();
        headers.remove(header::SET_COOKIE);
        for cookie in redirect.headers.get_all(header::SET_COOKIE) {
            headers.append(header::SET_COOKIE, cookie.clone());
        }
        Ok(response)
    }

    /// Requests `location`, and the locations of further redirects. `status` is that of the vendor's
    /// redirect.
    async fn follow_chain(
        &self,
        status: StatusCode,
        mut location: String,
    ) -> Result<Response<Body>, ProxyError> {
        let links = Links::new(self.origin, self.base_url, None);
        let mut target = Target { origin: self.origin.clone(), path: Uri::default() };
        let mut zone =
            if self.upstream.config.allow_private { zone_of(self.origin).await } else { Zone::Public };
        for _ in 0..REDIRECTS_MAX {
            let next = target.join(&location);
            target = next.ok_or_else(|| refused(status, "a location is not a plain HTTP URL"))?;
            // A call to the vendor needs a permit, so the caller must make it.
            if let Some(at_proxy) = links.absolute(&target.url()) {
                return see_other(at_proxy).ok_or_else(|| refused(status, "a location is not valid"));
            }
            let response;
            (response, zone) = self.request(&target, zone).await.map_err(|error| {
                let problem = format!("{}: {}", target.origin, root_cause(&*error));
                if error.is::<ForbiddenRedirect>() {
                    refused(status, &problem)
                } else {
                    self.failed(status, &problem)
                }
            })?;
            let Some(next) = locations(&response).next() else { return Ok(self.for_caller(response)) };
            location = next;
        }
        Err(refused(status, &format!("more than {REDIRECTS_MAX} redirects follow each other")))
    }

    /// Requests the `target` of a redirect from the zone `from`. Also returns the target's zone.
    async fn request(&self, target: &Target, from: Zone) -> Result<(Response<Incoming>, Zone), BoxError> {
        let mut request = Request::new(Buffered::default());
        if self.method == Method::HEAD {
            *request.method_mut() = Method::HEAD;
        }
        *request.uri_mut() = target.path.clone();
        let headers = request.headers_mut();
        headers.insert(header::HOST, target.origin.authority().as_str().parse()?);
        for (name, value) in self.headers {
            if SENT.contains(name) || (is_download(self.method) && SENT_FOR_DOWNLOADS.contains(name)) {
                headers.append(name, value.clone());
            }
        }
        let (mut connection, zone) =
            connect_for_redirect(&target.origin, from, self.upstream.own_tls()).await?;
        Ok((connection.send_request(request).await?, zone))
    }

    fn for_caller(&self, response: Response<Incoming>) -> Response<Body> {
        let (mut head, body) = response.into_parts();
        head.version = Default::default();
        remove_hop_by_hop(&mut head.headers);
        let idle_timeout = self.upstream.context.settings.vendor_timeout;
        Response::from_parts(head, TimeoutBody::new(idle_timeout, body).boxed_unsync())
    }

    /// The error if the other server does not respond. SDKs retry a 5xx, which must not repeat a write.
    fn failed(&self, status: StatusCode, problem: &str) -> ProxyError {
        let refusal = refused(status, problem);
        if !is_download(self.method) {
            return refusal;
        }
        ProxyError::new(StatusCode::BAD_GATEWAY, Reason::RedirectNotFollowed, refusal.message)
    }
}

fn is_download(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Whether the redirect asks for the same write at another URL. The 200 of a GET would hide that the write
/// was lost. Only a POST becomes a GET after a 301 or 302 (RFC 9110, 15.4).
fn asks_to_repeat_write(method: &Method, status: StatusCode) -> bool {
    match status {
        StatusCode::SEE_OTHER => false,
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => !is_download(method) && method != Method::POST,
        _ => !is_download(method),
    }
}

/// A redirect that every HTTP library follows without repeating a write.
fn see_other(location: String) -> Option<Response<Body>> {
    let mut response = Response::new(Buffered::default().boxed_unsync());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).ok()?);
    Some(response)
}

fn refused(status: StatusCode, problem: &str) -> ProxyError {
    let message = format!(
        "the vendor responded with {status}, which the proxy cannot follow ({problem}); to get the redirect \
         itself, send `Tollgate-Keep: links`, or your token in Authorization with the User-Agent of a common library"
    );
    ProxyError::new(StatusCode::FAILED_DEPENDENCY, Reason::RedirectNotFollowed, message)
}
