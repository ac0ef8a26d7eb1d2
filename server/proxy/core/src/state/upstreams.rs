//! The upstreams of one version of the configuration, and the ways in which a request names one: by path,
//! host name or port.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use http::{Request, StatusCode, header::HOST};
use tokio_rustls::rustls::ClientConfig;
use tollgate_vendors::route::OriginPattern;

use super::{cache::Disk, context::Context, instances::Instances, upstream::Upstream};
use crate::{
    config::UpstreamConfig,
    parts::{proxy_error::ProxyError, reason::Reason},
};

const UPSTREAMS_MAX: usize = 1_000;

/// The maximum length of an upstream's path prefix: a slash, followed by the longest possible resource name.
const PREFIX_BYTES_MAX: usize = 201;

/// How many upstreams the error for an unknown path suggests.
const SUGGESTIONS_MAX: usize = 10;

/// The port on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenPort {
    /// The proxy's main port.
    Shared,
    /// The port that an upstream names in `listen`.
    Dedicated(SocketAddr),
}

/// A validated set of upstreams. Each value is one upstream together with its instances.
#[derive(Default)]
pub struct Upstreams {
    by_prefix: BTreeMap<String, Arc<Instances>>,
    by_host: BTreeMap<String, Arc<Instances>>,
    by_address: BTreeMap<SocketAddr, Arc<Instances>>,
}

impl Upstreams {
    /// Validates `configs` and builds their upstreams. An upstream with the same path and resource in
    /// `previous` passes on its state. `load_tls` loads the TLS settings for a file of certificate
    /// authorities.
    pub(crate) fn new(
        context: &Arc<Context>,
        configs: Vec<UpstreamConfig>,
        previous: &Upstreams,
        load_tls: impl Fn(Option<&Path>) -> Result<Arc<ClientConfig>, String>,
    ) -> Result<Upstreams, String> {
        if configs.len() > UPSTREAMS_MAX {
            return Err(format!("name at most {UPSTREAMS_MAX} upstreams, not {}", configs.len()));
        }
        if configs.iter().any(UpstreamConfig::has_cache) && context.disk.get().is_none() {
            open_disk_cache(context)?;
        }

        // Load each file of certificate authorities only once.
        let mut tls_by_file = BTreeMap::<Option<PathBuf>, _>::new();
        let mut load_tls_once = |file: Option<&Path>| {
            tls_by_file.entry(file.map(Path::to_owned)).or_insert_with(|| load_tls(file)).clone()
        };
        let mut upstreams = Upstreams::default();
        for config in configs {
            let resource = config.resource.clone();
            let old = previous.by_prefix.get(&config.prefix()).map(Arc::as_ref);
            let old = old.filter(|old| old.upstream.resource() == resource);
            let instances =
                Upstream::new(context.clone(), config, old.map(|old| &*old.upstream), &mut load_tls_once)
                    .and_then(|upstream| Instances::new(upstream, old))
                    .map_err(|problem| format!("upstream {resource}: {problem}"))?;
            upstreams.add(Arc::new(instances))?;
        }
        Ok(upstreams)
    }

    fn add(&mut self, instances: Arc<Instances>) -> Result<(), String> {
        let upstream = &instances.upstream;
        let conflict = |place: String, key| {
            Err(format!("two upstreams are at {place}: give one of them another `{key}`"))
        };
        let displaced = self.by_prefix.insert(upstream.prefix.clone(), instances.clone());
        if displaced.is_some() {
            return conflict(format!("{}/", upstream.prefix), "path");
        }
        if let Some(host) = &upstream.config.host {
            let displaced = self.by_host.insert(host.clone(), instances.clone());
            if displaced.is_some() {
                return conflict(host.clone(), "host");
            }
        }
        if let Some(address) = upstream.config.listen {
            let displaced = self.by_address.insert(address, instances.clone());
            if displaced.is_some() {
                return conflict(address.to_string(), "listen");
            }
        }
        Ok(())
    }

    /// All upstreams, by path.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Upstream>> {
        self.instances().map(|instances| &instances.upstream)
    }

    pub(crate) fn instances(&self) -> impl Iterator<Item = &Arc<Instances>> {
        self.by_prefix.values()
    }

    /// Lists each upstream's resource, its vendor origin, and the URLs at which callers reach it. `main` is
    /// the proxy's main address.
    pub fn base_urls(
        &self,
        scheme: &str,
        main: SocketAddr,
    ) -> impl Iterator<Item = (&str, &OriginPattern, Vec<String>)> {
        self.iter().map(move |upstream| {
            let tenant = if upstream.selector.by_tenant { "/TENANT" } else { "" };
            let mut urls = vec![format!("{scheme}://{main}{}{tenant}", upstream.prefix)];
            if let Some(host) = &upstream.config.host {
                urls.push(format!("{scheme}://{host}:{}{tenant}", main.port()));
            }
            if let Some(address) = upstream.config.listen {
                urls.push(format!("{scheme}://{address}{tenant}"));
            }
            (upstream.resource(), &upstream.origin, urls)
        })
    }

    /// The upstream at exactly this path, if it serves the resource.
    pub fn serving(&self, prefix: &str, resource: &str) -> Option<&Arc<Instances>> {
        self.by_prefix.get(prefix).filter(|instances| match instances.upstream.resource().strip_suffix('*') {
            Some(template_prefix) => resource.starts_with(template_prefix),
            None => instances.upstream.resource() == resource,
        })
    }

    /// Whether an upstream has this host name as its own.
    pub fn has_host(&self, name: &str) -> bool {
        self.with_host(name).is_some()
    }

    fn with_host(&self, name: &str) -> Option<&Arc<Instances>> {
        self.by_host.get(&name.trim_end_matches('.').to_ascii_lowercase())
    }

    /// The upstream that has the request's port or host name as its own.
    pub(crate) fn dedicated<B>(
        &self,
        listen_port: ListenPort,
        request: &Request<B>,
    ) -> Result<Option<&Arc<Instances>>, ProxyError> {
        if let ListenPort::Dedicated(address) = listen_port {
            return self
                .by_address
                .get(&address)
                .map(Some)
                .ok_or_else(|| unknown("no upstream has this port any more"));
        }
        if self.by_host.is_empty() {
            return Ok(None);
        }
        let from_header_without_port = || request.headers().get(HOST)?.to_str().ok()?.split(':').next();
        let host = request.uri().host().or_else(from_header_without_port);
        Ok(host.and_then(|name| self.with_host(name)))
    }

    /// Finds the upstream whose path prefix is the longest match for `path`. The error suggests some, unless
    /// `hides_upstreams`.
    pub fn at_path(&self, path: &str, hides_upstreams: bool) -> Result<&Arc<Instances>, ProxyError> {
        // For `/a/b`, the prefixes are the empty string, `/a` and `/a/b`. So the last match is the longest.
        let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        let prefixes = ends.take_while(|end| *end <= PREFIX_BYTES_MAX).map(|end| &path[..end]);
        prefixes
            .filter_map(|prefix| self.by_prefix.get(prefix))
            .last()
            .ok_or_else(|| self.unknown_path(hides_upstreams))
    }

    fn unknown_path(&self, hides_upstreams: bool) -> ProxyError {
        let mut message = "no upstream is at this path: call /RESOURCE/PATH".to_owned();
        if !hides_upstreams {
            let known: Vec<_> =
                self.by_prefix.keys().take(SUGGESTIONS_MAX).map(|prefix| format!("{prefix}/…")).collect();
            message = format!("{message}, such as {}", known.join(", "));
        }
        unknown(&message)
    }
}

fn open_disk_cache(context: &Context) -> Result<(), String> {
    let directory = &context.settings.cache_dir;
    let size = context.settings.cache_size;
    let disk = Disk::open(directory, size)
        .map_err(|error| format!("--cache-dir {}: {error}", directory.display()))?;
    context.disk.get_or_init(|| disk);
    Ok(())
}

fn unknown(message: &str) -> ProxyError {
    ProxyError::new(StatusCode::NOT_FOUND, Reason::UnknownUpstream, message)
}
