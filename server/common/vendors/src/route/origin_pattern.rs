//! An origin whose host may begin with a tenant, such as `https://{tenant}.example.com`.
//!
//! A tenant is one customer's account at the vendor, such as `acme` in `https://acme.example.com`.
//!
//! **Invariant:** a tenant becomes exactly one DNS label below a domain that the operator has named. So a
//! caller, who chooses the tenant, cannot choose the site.

use std::{fmt, str::FromStr};

use super::Origin;

/// The placeholder for a tenant's name.
pub const TENANT: &str = "{tenant}";

const LABEL_BYTES_MAX: usize = 63;

/// Under a country's domain, anyone can register a name below these labels, as in `example.co.uk`.
const REGISTRIES: [&str; 10] = ["ac", "co", "com", "edu", "go", "gov", "ne", "net", "or", "org"];

/// One origin, or an origin for each tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OriginPattern {
    /// The origin without the tenant's label.
    base: Origin,
    has_tenant: bool,
}

impl OriginPattern {
    /// The origin, unless it depends on the tenant.
    pub fn fixed(&self) -> Option<&Origin> {
        (!self.has_tenant).then_some(&self.base)
    }

    /// Whether each tenant has its own host.
    pub fn has_tenant(&self) -> bool {
        self.has_tenant
    }

    /// The origin's path, which is the same for all tenants.
    pub fn path(&self) -> &str {
        self.base.path()
    }

    /// The origin without the tenant's label.
    pub fn base(&self) -> &Origin {
        &self.base
    }

    /// The label that `host` has in the tenant's place, which is empty for a fixed origin. `None` if the host
    /// does not match.
    pub fn tenant_in<'h>(&self, host: &'h str) -> Option<&'h str> {
        let before_base = host.strip_suffix(self.base.host())?;
        if self.has_tenant {
            before_base.strip_suffix('.').filter(|label| is_dns_label(label))
        } else {
            before_base.is_empty().then_some("")
        }
    }

    /// The origin of a tenant.
    ///
    /// # Errors
    ///
    /// The pattern has `{tenant}`, and `tenant` is not a single DNS label.
    pub fn of(&self, tenant: &str) -> Result<Origin, String> {
        if !self.has_tenant {
            return Ok(self.base.clone());
        }
        if !is_dns_label(tenant) {
            return Err(format!(
                "must be one DNS label, because it is part of the host in {self}: \
                 up to {LABEL_BYTES_MAX} lower-case letters and digits, with `-` only between them"
            ));
        }
        self.url_with_label(tenant).parse()
    }

    fn url_with_label(&self, label: &str) -> String {
        self.base.to_string().replacen("://", &format!("://{label}."), 1)
    }
}

impl From<Origin> for OriginPattern {
    fn from(base: Origin) -> OriginPattern {
        OriginPattern { base, has_tenant: false }
    }
}

impl FromStr for OriginPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<OriginPattern, String> {
        if !text.contains(TENANT) {
            return text.parse::<Origin>().map(OriginPattern::from);
        }
        let problem = || {
            format!(
                "{TENANT} must be the host's first label, before the vendor's own domain, as in https://{TENANT}.example.com"
            )
        };
        let (scheme, rest) = text.split_once(&format!("://{TENANT}.")).ok_or_else(problem)?;
        let is_after_host = scheme.contains([':', '/']);
        if is_after_host || rest.contains(TENANT) {
            return Err(problem());
        }
        let base: Origin = format!("{scheme}://{rest}").parse()?;
        if has_single_owner(base.host()) {
            Ok(OriginPattern { base, has_tenant: true })
        } else {
            Err(problem())
        }
    }
}

impl fmt::Display for OriginPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_tenant { f.write_str(&self.url_with_label(TENANT)) } else { self.base.fmt(f) }
    }
}

fn is_dns_label(text: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Whether a domain belongs to one owner. A top-level domain, a country's registry and the end of an IP
/// address do not.
fn has_single_owner(domain: &str) -> bool {
    let labels: Vec<_> = domain.split('.').collect();
    let is_owned = match labels[..] {
        [] | [_] => false,
        [registry, country] if country.len() == 2 && REGISTRIES.contains(&registry) => false,
        // The last label of an IP address begins with a digit.
        [.., top] => top.starts_with(|first: char| first.is_ascii_lowercase()),
    };
    is_owned && labels.into_iter().all(is_dns_label)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pattern_in_which_the_tenant_could_choose_the_domain_is_rejected() {
        let unsafe_hosts = [
            "{tenant}",
            "{tenant}.com",
            "{tenant}.com.",
            "{tenant}.co.uk",
            "{tenant}.0.0.1",
            "{tenant}.example.{tenant}",
            "example.{tenant}",
            "{tenant}example.com",
            "a.{tenant}.example.com",
            "example.com:{tenant}",
            "example.com/{tenant}",
            "{tenant}..com",
            "{tenant}.example.com@b.example",
            "example.com/://{tenant}.example.com",
        ];
        for host in unsafe_hosts {
            assert!(format!("https://{host}").parse::<OriginPattern>().is_err(), "{host}");
        }
    }

    #[test]
    fn a_tenant_replaces_the_placeholder_in_a_valid_origin_pattern() {
        for text in ["https://{tenant}.example.co.uk", "http://{tenant}.my.example.com:8080/v2"] {
            let pattern: OriginPattern = text.parse().unwrap();
            assert_eq!(pattern.to_string(), text);
            assert_eq!(pattern.of("a-1").unwrap().to_string(), text.replace(TENANT, "a-1"));
        }
    }

    proptest! {
        #[test]
        fn a_tenant_adds_exactly_one_dns_label_to_the_host(tenant in r"[a-c0-9./@:#?%_\\ -]{0,5}|\PC{0,70}") {
            let pattern: OriginPattern = "https://{tenant}.example.com".parse().unwrap();
            if let Ok(origin) = pattern.of(&tenant) {
                prop_assert_eq!(origin.authority().as_str().split_once('.'), Some((&*tenant, "example.com")));
                prop_assert_eq!(origin.path(), "");
            }
        }
    }
}
