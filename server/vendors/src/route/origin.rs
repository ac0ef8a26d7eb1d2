//! Where a vendor's API is.

use std::{fmt, str::FromStr};

use http::uri::{Authority, Scheme, Uri};

/// A scheme, a host and perhaps a port, such as `https://api.hubapi.com`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    scheme: Scheme,
    authority: Authority,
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
}

impl FromStr for Origin {
    type Err = String;

    /// Errors do not repeat the text, because it may hold a password.
    fn from_str(text: &str) -> Result<Origin, String> {
        let problem = |rule: &str| format!("{rule}; write an origin such as https://api.example.com");
        let uri = text.to_ascii_lowercase().parse::<Uri>().map_err(|_| problem("is not a URL"))?;
        let scheme = uri.scheme().filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        let scheme = scheme.ok_or_else(|| problem("must begin with https:// or http://"))?;
        let authority = uri.authority().filter(|authority| !authority.host().is_empty());
        let authority = authority.ok_or_else(|| problem("must name a host"))?;
        if authority.as_str().contains('@') {
            return Err(problem("must not hold a user or a password"));
        }
        if authority.as_str() != authority.host() && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(problem("must have a port of 1 to 65535, or none"));
        }
        if uri.path() != "/" || text.contains(['?', '#']) {
            return Err(problem("must end after the host or port, because callers give the path"));
        }
        Ok(Origin { scheme: scheme.clone(), authority: authority.clone() })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}
