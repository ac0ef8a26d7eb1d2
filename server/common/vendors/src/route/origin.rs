//! The base URL of a vendor's API.

use std::{fmt, net::IpAddr, str::FromStr};

use http::uri::{Authority, Scheme, Uri};

/// A scheme, a host, and perhaps a port and a path, such as `https://api.hunter.io/v2`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    scheme: Scheme,
    authority: Authority,
    path: String,
}

impl Origin {
    /// `http` or `https`.
    pub fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    /// The host in lower case, and the port if one was given.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The path without a slash at its end, such as `/v2`. Usually empty.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }

    /// The port, or else the scheme's default.
    pub fn port(&self) -> u16 {
        self.authority.port_u16().unwrap_or(if self.scheme == Scheme::HTTPS { 443 } else { 80 })
    }

    /// Whether both hosts are names that end in the same two labels, such as `example.com`.
    pub fn shares_domain_with(&self, other: &Origin) -> bool {
        let is_name = self.host().parse::<IpAddr>().is_err();
        is_name && self.host().rsplit('.').take(2).eq(other.host().rsplit('.').take(2))
    }

    /// Whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.host() == "localhost" || self.host().parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }
}

impl FromStr for Origin {
    type Err = String;

    /// Errors do not repeat the text, because it may hold a password.
    fn from_str(text: &str) -> Result<Origin, String> {
        let problem = |rule: &str| format!("{rule}; write an origin such as https://api.example.com");
        let text = text.trim();
        let uri = text.to_ascii_lowercase().parse::<Uri>().map_err(|_| problem("is not a URL"))?;
        let scheme = uri.scheme().filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        let scheme = scheme.ok_or_else(|| problem("must begin with https:// or http://"))?;
        let authority = uri.authority().filter(|authority| !authority.host().is_empty());
        let authority = authority.ok_or_else(|| problem("must name a host"))?;
        if authority.as_str().contains('@') {
            return Err(problem("must not hold a user or a password"));
        }
        let has_port = authority.as_str() != authority.host();
        if has_port && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(problem("must have a port of 1 to 65535, or none"));
        }
        if text.contains(['?', '#']) {
            return Err(problem("must not have a query or a fragment"));
        }

        // Take the path from the original text, because `uri` is in lower case. In `https://host/v2`, it
        // follows the third slash.
        let path = text.splitn(4, '/').nth(3).unwrap_or_default().trim_end_matches('/');
        let path = if path.is_empty() { String::new() } else { format!("/{path}") };
        if path.split('/').skip(1).any(|segment| matches!(segment, "" | "." | ".."))
            || path.contains(['{', '}'])
        {
            return Err(problem("must have a plain path, without `//`, `.`, `..` or placeholders"));
        }
        Ok(Origin { scheme: scheme.clone(), authority: authority.clone(), path })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.authority, self.path)
    }
}
