//! The vendors' hosts, and the upstream that a call to each of them goes to.
//!
//! For example, an upstream has the origin `https://{tenant}.shop.example` and the path `/shop/{tenant}` at
//! the Tollgate proxy. A call to `https://acme.shop.example/orders` then goes to `/shop/acme/orders`.

use http::uri::Scheme;
use tollgate_proxy_api::upstreams::Addresses;
use tollgate_vendors::route::{Origin, OriginPattern, TENANT};

use super::StartError;

/// A vendor that the Tollgate proxy forwards calls to.
pub struct Upstream {
    /// The resource, as the user has named it.
    pub name: String,
    /// The upstream's path at the proxy. It may contain the placeholder for a tenant, as in
    /// `/shop/{tenant}`.
    base_path: String,
    /// The upstream's own origin, and then the other addresses that stand for it.
    pub origins: Vec<OriginPattern>,
    /// Whether the proxy replaces the program's credential.
    pub has_credential: bool,
}

impl Upstream {
    /// Reads an item of the response to `GET /_upstreams/NAME`. Returns `None` if it has no origin or an
    /// invalid one.
    pub fn read(name: &str, item: &Addresses) -> Option<Upstream> {
        let origins = item.origins.iter().map(|origin| origin.parse().ok());
        Some(Upstream {
            name: name.to_owned(),
            base_path: item.base_path.clone(),
            origins: origins.collect::<Option<Vec<_>>>().filter(|origins| !origins.is_empty())?,
            has_credential: item.has_credential,
        })
    }

    /// Adds an address that the user has named.
    pub fn add(&mut self, origin: OriginPattern) -> Result<(), StartError> {
        if self.base_path.contains(TENANT) != origin.has_tenant() {
            let argument = format!("{}={origin}", self.name);
            if origin.has_tenant() {
                return Err(StartError::UnexpectedTenant(argument));
            }
            return Err(StartError::MissingTenant(argument));
        }
        self.origins.push(origin);
        Ok(())
    }

    fn is_other_account_at_same_vendor_path(&self, other: &Upstream) -> bool {
        // Two names with the same path at the proxy mean the same account.
        let is_other_account = self.name != other.name && self.base_path != other.base_path;
        is_other_account && self.vendor_path() == other.vendor_path()
    }

    /// The origin that the proxy calls. The other origins are aliases for it.
    fn own_origin(&self) -> &OriginPattern {
        &self.origins[0]
    }

    /// The start of the paths that the proxy can reach at the vendor, such as `/drive` for
    /// `https://apis.example/drive`.
    fn vendor_path(&self) -> &str {
        self.own_origin().path()
    }
}

/// The destination of a call at the Tollgate proxy.
pub(super) struct Route<'a> {
    pub resource: &'a str,
    pub base_path: String,
    /// The call's path and query after the origin's path.
    pub rest: String,
}

/// An upstream with an origin that matches a call's host and port.
struct HostMatch<'a> {
    upstream: &'a Upstream,
    origin: &'a OriginPattern,
    /// The part of the host that fills the origin's `{tenant}` placeholder.
    tenant: &'a str,
}

/// How loosely an upstream matches a call. The fields are compared in order, and the lowest rank wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    unmatched_bytes: usize,
    /// Whether the host has matched through a `{tenant}` placeholder.
    has_tenant: bool,
    /// Whether the host differs from the upstream's own origin.
    is_alias: bool,
}

/// The upstreams of one run.
pub struct Hosts(Vec<Upstream>);

impl Hosts {
    /// Fails if two resources have the same address, because a call does not show whose account it is for.
    pub fn new(upstreams: Vec<Upstream>) -> Result<Hosts, StartError> {
        let hosts = Hosts(upstreams);
        for (index, (upstream, origin)) in hosts.origins().enumerate() {
            for (earlier, earlier_origin) in hosts.origins().take(index) {
                if earlier.is_other_account_at_same_vendor_path(upstream)
                    && is_same_host(earlier_origin, origin)
                {
                    return Err(StartError::SharedOrigin {
                        first: earlier.name.clone(),
                        second: upstream.name.clone(),
                        origin: origin.to_string(),
                    });
                }
            }
        }
        Ok(hosts)
    }

    /// Each origin of each upstream.
    pub fn origins(&self) -> impl Iterator<Item = (&Upstream, &OriginPattern)> {
        self.0.iter().flat_map(|upstream| upstream.origins.iter().map(move |origin| (upstream, origin)))
    }

    /// The upstreams at a host and port.
    fn upstreams_at<'a>(&'a self, target: &'a Origin) -> impl Iterator<Item = HostMatch<'a>> {
        let with_port = self.origins().filter(|(_, origin)| origin.base().port() == target.port());
        with_port.filter_map(|(upstream, origin)| {
            let tenant = origin.tenant_in(target.host())?;
            Some(HostMatch { upstream, origin, tenant })
        })
    }

    /// The protocol that a vendor speaks at this host and port. `None` if the host is not a vendor's.
    pub fn scheme_of<'a>(&'a self, target: &'a Origin) -> Option<&'a Scheme> {
        self.upstreams_at(target).next().map(|found| found.origin.base().scheme())
    }

    /// Finds the most specific upstream for a call.
    pub(super) fn route<'a>(&'a self, target: &'a Origin, path: &str) -> Option<Route<'a>> {
        let mut matches = Vec::new();
        for HostMatch { upstream, origin, tenant } in self.upstreams_at(target) {
            let Some(rest) = path.strip_prefix(upstream.vendor_path()) else { continue };
            let matches_whole_segments = rest.is_empty() || rest.starts_with(['/', '?']);
            if matches_whole_segments {
                let rank = Rank {
                    unmatched_bytes: rest.len(),
                    has_tenant: origin.has_tenant(),
                    is_alias: origin != upstream.own_origin(),
                };
                let base_path = upstream.base_path.replace(TENANT, tenant);
                matches.push((rank, Route { resource: &upstream.name, base_path, rest: rest.to_owned() }));
            }
        }
        matches.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, route)| route)
    }

    /// Whether a host has the name or the domain of a vendor.
    pub fn resembles_vendor(&self, target: &Origin) -> bool {
        self.origins().any(|(upstream, origin)| {
            let vendor = upstream.name.split('/').next();
            // For example, `hubspot` in `api.hubspot.com`.
            let domain_label = target.host().rsplit('.').nth(1);
            domain_label == vendor || (!target.is_loopback() && target.shares_domain_with(origin.base()))
        })
    }
}

fn is_same_host(one: &OriginPattern, other: &OriginPattern) -> bool {
    one.has_tenant() == other.has_tenant()
        && one.base().host() == other.base().host()
        && one.base().port() == other.base().port()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes each upstream as its name, its path at the proxy, and its origin.
    fn hosts(upstreams: &[(&str, &str, &str)]) -> Result<Hosts, StartError> {
        let mut read = Vec::new();
        for (name, path, origin) in upstreams {
            let origins = vec![origin.to_string()];
            let addresses = Addresses { base_path: path.to_string(), has_credential: false, origins };
            read.push(Upstream::read(name, &addresses).unwrap());
        }
        Hosts::new(read)
    }

    #[test]
    fn a_call_is_routed_to_the_most_specific_matching_upstream() {
        let hosts = hosts(&[
            ("shop/*", "/shop/{tenant}", "https://{tenant}.shop.example"),
            ("shop/big", "/big", "https://big.shop.example"),
            ("drive", "/drive", "https://apis.example/drive"),
            ("drive-v3", "/v3", "https://apis.example/drive/v3"),
        ])
        .unwrap();
        for (target, path, expected) in [
            ("https://a.shop.example:443", "/x?y=1", Some("/shop/a/x?y=1")),
            ("https://big.shop.example", "/x", Some("/big/x")),
            ("https://a.b.shop.example", "/x", None),
            ("https://ashop.example", "/x", None),
            ("https://a.shop.example:8443", "/x", None),
            ("https://apis.example", "/drive/v3/files", Some("/v3/files")),
            ("https://apis.example", "/drive/v30?a", Some("/drive/v30?a")),
            ("https://apis.example", "/drivers", None),
        ] {
            let target = target.parse().unwrap();
            assert_eq!(
                hosts.route(&target, path).map(|route| route.base_path + &route.rest).as_deref(),
                expected,
                "{target}{path}"
            );
        }
    }

    #[test]
    fn configuring_two_upstreams_with_the_same_vendor_url_is_an_error() {
        let problem = hosts(&[
            ("crm/a", "/crm/a", "https://crm.example"),
            ("crm/b", "/crm/b", "https://crm.example:443"),
        ]);
        assert!(problem.err().unwrap().to_string().starts_with("crm/a and crm/b are both at"));
    }
}
