//! A caller's request, read and checked: what goes to the vendor, and what its permit is for.

pub mod headers;
mod terms;
mod token;
mod upload;

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, Method, Request, Uri, header::HOST, request::Parts};
use percent_encoding::percent_decode_str;
use tokio::time::Instant;
use tollgate_vendors::{preset::Preset, route};

use self::upload::Upload;
pub use self::{terms::Labels, token::Tokens};
use crate::{
    body::Body, definition::Definition, llm, refusal::Refusal, share::Sharing, upstream::Upstream,
    watch::Summary,
};

pub struct Call {
    pub upstream: Arc<Upstream>,
    pub definition: Arc<Definition>,
    pub preset: Option<Arc<Preset>>,
    pub method: Method,
    /// The vendor's path, and the query.
    pub target: Uri,
    /// As the vendor gets them, but for a credential from a file.
    pub headers: HeaderMap,
    pub upload: Upload,
    pub route: route::Settings,
    pub labels: Labels,
    pub amounts: Vec<(String, u64)>,
    /// False if a credential passes through, and may be that of any of several keys.
    pub knows_its_key: bool,
    /// The name of the caller's token; empty if it has none.
    pub token: String,
    /// The URL under which the caller reaches the upstream.
    pub base_url: String,
    /// The end of its wait for a turn.
    pub deadline: Instant,
    pub sharing: Sharing,
    pub summary: Summary,
}

impl Call {
    pub async fn read(
        upstream: Arc<Upstream>,
        request: Request<Body>,
        arrived: Instant,
    ) -> Result<Box<Call>, Refusal> {
        let (mut head, body) = request.into_parts();
        let context = &upstream.context;
        let patience = terms::wait(&head.headers, context.settings.max_wait)?;
        let bearer =
            context.tokens.admit(context, upstream.resource(), &mut head.headers, arrived + patience).await?;
        let target = target(&head.uri, &upstream.prefix)?;
        let definition = upstream.definition.get(&context.client, upstream.resource()).await?;

        let find =
            |routes: &route::Routes| routes.find(&head.method, target.path(), target.query().unwrap_or(""));
        let preset = upstream.preset(&definition);
        let of_preset = preset.as_ref().map(|preset| find(&preset.routes));
        let route = find(&upstream.config.routes).over(of_preset.unwrap_or_default());
        let deadline = arrived
            + route.settings.max_wait.map_or(Ok(patience), |most| terms::wait(&head.headers, most))?;

        let upload = Upload::read(&upstream.memory, body, &route, deadline).await?;
        let subject =
            route.subject(upload.data().filter(|data| data.len() <= route::BODY_BYTES_MAX).unwrap_or(&[]));
        let labels =
            Labels::of(&head.headers, (&route, subject), bearer.as_deref(), (&upstream, &definition))?;
        let mut amounts = Vec::from_iter(route.settings.amount.clone());
        if route.settings.usage.is_some() {
            amounts.extend(llm::reserve(
                upload.data(),
                upload.length,
                upstream.outputs.expected(&llm::kind(&labels, &target)),
            ));
        }
        // More than a limit can ever grant would be refused. The real amount is settled afterwards.
        let capped =
            |(name, amount): (String, u64)| definition.most_of(&name).map(|most| (name, amount.min(most)));

        Ok(Box::new(Call {
            knows_its_key: definition.0.keys.len() < 2
                || !upstream.credentials.is_empty()
                || head.headers.contains_key("tollgate-key"),
            base_url: base_url(&upstream, &head),
            headers: headers::for_vendor(head.headers, &upstream.origin),
            method: head.method,
            amounts: amounts.into_iter().filter_map(capped).collect(),
            token: bearer.map(|bearer| bearer.name.clone()).unwrap_or_default(),
            route: route.settings,
            sharing: Sharing::default(),
            summary: Summary::of(upstream.resource()),
            upstream,
            definition,
            target,
            upload,
            labels,
            deadline,
            preset,
        }))
    }

    /// Whether the call changes nothing at the vendor.
    pub fn only_reads(&self) -> bool {
        let by_route = self.route.idempotent.filter(|says| !says || self.method == Method::POST);
        by_route.unwrap_or(self.method.is_safe())
    }

    /// Whether the proxy may send the call twice.
    pub fn is_repeatable(&self) -> bool {
        self.route.idempotent.unwrap_or(self.method.is_idempotent()) && self.upload.data().is_some()
    }

    pub fn wait_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub fn into_summary(self) -> Summary {
        Summary { consumer: self.labels.consumer, ..self.summary }
    }
}

/// The request's path and query without the upstream's prefix.
fn target(uri: &Uri, prefix: &str) -> Result<Uri, Refusal> {
    // The vendor would resolve them, so the call would escape the limits of its route.
    let path = percent_decode_str(uri.path()).decode_utf8_lossy();
    if path.split(['/', '\\']).any(|segment| matches!(segment, "." | "..")) {
        return Err(Refusal::invalid("the path must not have the segments `.` or `..`"));
    }
    let rest = uri.path_and_query().and_then(|whole| whole.as_str().strip_prefix(prefix)).unwrap_or_default();
    let target = if rest.starts_with('/') { Uri::try_from(rest) } else { Uri::try_from(format!("/{rest}")) };
    target.map_err(|error| Refusal::invalid(format!("the path is not valid: {error}")))
}

/// The proxy's own scheme and host, as this caller knows them.
pub fn public_url(upstream: &Upstream, head: &Parts) -> String {
    let settings = &upstream.context.settings;
    if let Some(url) = &settings.public_url {
        return url.to_string();
    }
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let host = head.uri.authority().map(|host| host.as_str()).or_else(|| header(HOST.as_str()));
    let is_encrypted = settings.is_encrypted || header("x-forwarded-proto") == Some("https");
    format!("{}://{}", if is_encrypted { "https" } else { "http" }, host.unwrap_or("localhost"))
}

fn base_url(upstream: &Upstream, head: &Parts) -> String {
    public_url(upstream, head) + &upstream.prefix
}
