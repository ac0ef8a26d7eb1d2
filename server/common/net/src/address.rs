//! Checks the addresses to which nodes and clients connect.

use std::net::{IpAddr, Ipv6Addr};

/// Maximum length of an address: a DNS name of 253 bytes, a colon and a port.
pub const ADDRESS_MAX_BYTES: usize = 259;

/// Why an address is invalid. The message says what is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAddress {
    /// The address is not of the form `host:port`.
    #[error("must be host:port, such as node1.example:7601, 10.0.0.1:7601 or [2001:db8::1]:7601")]
    Malformed,
    /// The port is missing, 0, or above 65535.
    #[error("must end in a port from 1 to 65535")]
    BadPort,
    /// The host is `0.0.0.0` or `[::]`.
    #[error("is a wildcard: others cannot connect to it; state the address by which they reach this node")]
    Wildcard,
}

/// Checks an address that others connect to: a host name or an IP address, and a port.
pub fn check(address: &str) -> Result<(), BadAddress> {
    let (host, port) = address.rsplit_once(':').ok_or(BadAddress::Malformed)?;
    if address.len() > ADDRESS_MAX_BYTES {
        return Err(BadAddress::Malformed);
    }
    // `parse` alone would accept `+80`.
    if port.starts_with('+') || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(BadAddress::BadPort);
    }
    match host_ip(host)? {
        Some(ip) if ip.is_unspecified() => Err(BadAddress::Wildcard),
        _ => Ok(()),
    }
}

/// Whether the host is `localhost` or a loopback IP address.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host == "localhost" || matches!(host_ip(host), Ok(Some(ip)) if ip.is_loopback())
}

fn is_dns_label(part: &str) -> bool {
    !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

/// The host's IP address, or `None` if the host is a valid name.
fn host_ip(host: &str) -> Result<Option<IpAddr>, BadAddress> {
    if let Some(v6) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return v6.parse::<Ipv6Addr>().map(|ip| Some(ip.into())).map_err(|_| BadAddress::Malformed);
    }
    if let Ok(ip) = host.parse::<IpAddr>() {
        // Reject an IPv6 address without brackets, because its last group could not be distinguished from the
        // port.
        return if ip.is_ipv4() { Ok(Some(ip)) } else { Err(BadAddress::Malformed) };
    }
    if host.trim_end_matches('.').split('.').all(is_dns_label) {
        Ok(None)
    } else {
        Err(BadAddress::Malformed)
    }
}

/// Validates and normalizes a name that requests may carry in their `Host` header. It must have no port,
/// because that header is compared without its port.
pub fn allowed_host(host: &str) -> Result<String, String> {
    let host = host.trim().to_lowercase();
    // Append a dummy port, because `check` expects `host:port`.
    match check(&format!("{host}:1")) {
        Ok(_) => Ok(host),
        Err(_) => Err(format!("must be names such as permits.acme.example, without a port, not `{host}`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_valid_only_with_a_specific_host_and_a_port_in_range() {
        for good in ["localhost:1", "10.0.0.1:65535", "[::1]:7601", "node-1.example.com:7600", "a_b:7600"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for (bad, why) in [
            ("", BadAddress::Malformed),
            ("host", BadAddress::Malformed),
            (":7600", BadAddress::Malformed),
            ("a b:7600", BadAddress::Malformed),
            ("::1:7600", BadAddress::Malformed),
            ("http://host:7600", BadAddress::Malformed),
            ("host:0", BadAddress::BadPort),
            ("host:65536", BadAddress::BadPort),
            ("host:+80", BadAddress::BadPort),
            ("0.0.0.0:7600", BadAddress::Wildcard),
            ("[::]:7600", BadAddress::Wildcard),
        ] {
            assert_eq!(check(bad), Err(why), "{bad}");
        }
    }

    #[test]
    fn only_localhost_and_loopback_ips_count_as_loopback() {
        assert!(is_loopback("localhost:1") && is_loopback("127.0.0.1:1") && is_loopback("[::1]:1"));
        assert!(!is_loopback("10.0.0.1:1") && !is_loopback("node1:1"));
    }
}
