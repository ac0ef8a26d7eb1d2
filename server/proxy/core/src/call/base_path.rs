//! The start of a request's path, which belongs to the caller's base URL and is not sent to the vendor.
//!
//! For example, the base path of `/hubspot/acme/tollgate-priority=low/crm/v3` is everything before `/crm/v3`.
//!
//! It has up to three parts. The prefix `/hubspot` selects the upstream. The tenant `acme` selects a
//! customer's account, if the upstream serves several. A setting such as `tollgate-priority=low` stands for
//! the header of the same name, for tools that can set a base URL but no headers.

use http::{HeaderName, HeaderValue, request::Parts};
use percent_encoding::percent_decode_str;

use crate::{config::check_tenant, parts::proxy_error::ProxyError, state::upstream::Upstream};

const SETTING_PREFIX: &str = "tollgate-";

const SETTINGS: [&str; 8] = [
    "tollgate-consumer",
    "tollgate-subject",
    "tollgate-priority",
    "tollgate-key",
    "tollgate-max-wait",
    "tollgate-defer",
    "tollgate-order",
    "tollgate-merge",
];

/// The bound keeps responses small, because each rewritten link repeats the base path.
const BYTES_MAX: usize = 1_024;

pub struct BasePath {
    /// The length of the base path in the request's path.
    pub length: usize,
    /// Whether the caller came through the upstream's own port or host name, so that the path has no prefix.
    pub is_dedicated: bool,
    /// The tenant, if the upstream has a separate resource for each.
    pub tenant: Option<String>,
}

impl BasePath {
    /// Finds the base path, and adds its settings to the request's headers. A header that the caller has sent
    /// wins.
    pub fn read(
        upstream: &Upstream,
        is_dedicated: bool,
        request: &mut Parts,
    ) -> Result<BasePath, ProxyError> {
        let mut length = if is_dedicated { 0 } else { upstream.prefix.len() };
        let mut segments = request.uri.path()[length..].split('/').skip(1);
        let mut tenant = None;
        if upstream.selector.by_tenant {
            // The check refuses a missing tenant.
            let name = check_tenant(segments.next().unwrap_or(""))?;
            length += "/".len() + name.len();
            tenant = Some(name);
        }

        // The base path ends at the first segment that is not a setting.
        for segment in segments {
            let has_prefix = segment
                .get(..SETTING_PREFIX.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(SETTING_PREFIX));
            if !has_prefix {
                break;
            }
            let decoded = percent_decode_str(segment).decode_utf8_lossy();
            let Some((name, value)) = decoded.split_once('=') else { break };
            let name = SETTINGS.iter().find(|known| known.eq_ignore_ascii_case(name)).ok_or_else(|| {
                ProxyError::invalid(format!(
                    "a setting in the base URL must be one of {}",
                    SETTINGS.join(", ")
                ))
            })?;
            length += "/".len() + segment.len();
            if length > BYTES_MAX {
                return Err(ProxyError::invalid(format!(
                    "the base URL's path must have at most {BYTES_MAX} bytes"
                )));
            }
            let value = HeaderValue::from_str(value)
                .map_err(|_| ProxyError::invalid(format!("{name}: must not have control characters")))?;
            request.headers.entry(HeaderName::from_static(name)).or_insert(value);
        }
        Ok(BasePath { length, is_dedicated, tenant: tenant.map(str::to_owned) })
    }
}
