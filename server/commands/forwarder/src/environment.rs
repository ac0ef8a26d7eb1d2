//! The environment variables that lead a program to the forwarder.
//!
//! The forwarder decrypts the calls to vendors, so the program must also trust
//! its certificate authority.

use std::{env, ffi::OsString, net::IpAddr};

use http::uri::Scheme;
use tollgate_vendors::route::OriginPattern;

use super::{
    access_control::AccessControl,
    hosts::Hosts,
    java,
    trust::{DEFAULT_BUNDLE_VARIABLES, OVERRIDING_BUNDLE_VARIABLES, Trust},
};

/// The variables to set for the program. `access_control` has the forwarder's address, and `trust` has the
/// certificate files.
pub fn variables(
    access_control: &AccessControl,
    hosts: &Hosts,
    trust: &Trust,
) -> Vec<(&'static str, OsString)> {
    let origins: Vec<_> = hosts.origins().map(|(_, origin)| origin).collect();
    let user_entries = ["NO_PROXY", "no_proxy"].into_iter().flat_map(env::var).collect::<Vec<_>>().join(",");
    let mut direct_hosts = no_proxy(&user_entries, &origins);
    // Old versions of axios connect to the proxy themselves, and Node would send that connection through the
    // proxy again.
    direct_hosts.push(access_control.address.to_string());

    let mut variables = vec![
        ("HTTPS_PROXY", access_control.url().into()),
        ("https_proxy", access_control.url().into()),
        // Ruby reads `http_proxy` for HTTPS too.
        ("http_proxy", access_control.url().into()),
        ("NO_PROXY", direct_hosts.join(",").into()),
        ("no_proxy", direct_hosts.join(",").into()),
        ("NODE_USE_ENV_PROXY", "1".into()),
        (
            java::OPTIONS_VARIABLE,
            java::options(access_control.address, &direct_hosts, &trust.java_store()).into(),
        ),
        ("PYTHONPATH", python_path(trust)),
        ("PHP_INI_SCAN_DIR", php_ini_directories(trust)),
    ];
    if origins.iter().any(|origin| *origin.base().scheme() == Scheme::HTTP) {
        variables.push(("HTTP_PROXY", access_control.url().into()));
    }
    for name in DEFAULT_BUNDLE_VARIABLES {
        variables.push((name, trust.bundle().into()));
    }
    // These variables take precedence over those above, so they need replacing only if the user has set them.
    for name in OVERRIDING_BUNDLE_VARIABLES {
        if non_empty_variable(name).is_some() {
            variables.push((name, trust.bundle().into()));
        }
    }
    variables
}

/// Appends `http.<url>.sslCAInfo` for each vendor's host to the user's Git settings, because Git ignores
/// `SSL_CERT_FILE`.
pub fn git_variables(hosts: &Hosts, trust: &Trust) -> Vec<(String, OsString)> {
    let existing_count = non_empty_variable("GIT_CONFIG_COUNT").unwrap_or_else(|| "0".into());
    let Ok(existing_count) = existing_count.to_string_lossy().parse::<u32>() else {
        // Git reports an invalid count itself.
        return Vec::new();
    };

    let mut count = u64::from(existing_count);
    let mut variables = Vec::new();
    for (_, origin) in hosts.origins() {
        if *origin.base().scheme() == Scheme::HTTPS {
            let key = format!("http.{}.sslCAInfo", git_url(origin));
            variables.push((format!("GIT_CONFIG_KEY_{count}"), key.into()));
            variables.push((format!("GIT_CONFIG_VALUE_{count}"), trust.bundle().into()));
            count += 1;
        }
    }
    variables.push(("GIT_CONFIG_COUNT".to_owned(), count.to_string().into()));
    variables
}

/// The pattern by which Git matches the origin's hosts. An origin with a tenant, such as
/// `https://{tenant}.shop.example`, has one host for each customer.
fn git_url(origin: &OriginPattern) -> String {
    let host = origin.base().host();
    let port = origin.base().port();
    if origin.has_tenant() {
        format!("https://*.{host}:{port}")
    } else if host.contains(':') {
        // An IPv6 address.
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    }
}

/// Prepends the directory with the startup module that makes Python trust the forwarder.
fn python_path(trust: &Trust) -> OsString {
    let mut path = OsString::from(trust.directory());
    if let Some(earlier) = non_empty_variable("PYTHONPATH") {
        path.push(":");
        path.push(earlier);
    }
    path
}

/// Appends the directory with the settings that make PHP trust the forwarder.
fn php_ini_directories(trust: &Trust) -> OsString {
    // Add the colon even if the variable is unset. PHP reads the resulting empty entry as its default
    // directory.
    let mut path = env::var_os("PHP_INI_SCAN_DIR").unwrap_or_default();
    path.push(":");
    path.push(trust.directory());
    path
}

fn non_empty_variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Builds the program's `NO_PROXY` list from loopback and the user's entries. Drops each entry that could
/// match a vendor's host, because calls to that host would bypass Tollgate. The forwarder itself still
/// applies the user's whole list when it connects to other hosts.
fn no_proxy(user_entries: &str, origins: &[&OriginPattern]) -> Vec<String> {
    let entries = format!("localhost,127.0.0.1,::1,{}", user_entries.to_ascii_lowercase());
    let mut kept = Vec::new();
    for entry in entries.split([',', ' ']).map(str::to_owned) {
        if !kept.contains(&entry) && !origins.iter().any(|origin| may_cover(&entry, origin)) {
            kept.push(entry);
        }
    }
    kept
}

/// Whether any HTTP library might match this `NO_PROXY` entry to the origin. Libraries differ, so suffixes,
/// wildcards and IP ranges all count.
fn may_cover(entry: &str, origin: &OriginPattern) -> bool {
    let host = origin.base().host();
    let port = format!(":{}", origin.base().port());
    let name = entry.strip_suffix(&port).unwrap_or(entry);
    let name = name.trim_start_matches(['*', '.', '[']).trim_end_matches(['.', ']']);
    // axios treats all names of loopback as equal.
    let is_loopback = name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let are_both_loopback = is_loopback && origin.base().is_loopback();
    let may_name_a_tenant = origin.has_tenant() && name.ends_with(host);
    let may_be_in_ip_range = name.contains('/') && host.parse::<IpAddr>().is_ok();
    host.ends_with(name) || name.contains('*') || may_name_a_tenant || may_be_in_ip_range || are_both_loopback
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenant_placeholder_becomes_a_wildcard_in_the_url_for_git() {
        assert_eq!(git_url(&"https://{tenant}.shop.example".parse().unwrap()), "https://*.shop.example:443");
    }

    #[test]
    fn entries_that_may_match_a_vendors_host_are_removed_from_no_proxy() {
        let origins =
            ["https://api.crm.example", "https://{tenant}.shop.example"].map(|text| text.parse().unwrap());
        let user_entries = "*, .CRM.example,*.crm.example,rm.example,api.crm.example:443,api.*,a.shop.example,db.internal,,10.0.0.0/8,localhost";
        assert_eq!(
            no_proxy(user_entries, &origins.each_ref()),
            ["localhost", "127.0.0.1", "::1", "db.internal", "10.0.0.0/8"]
        );
        assert_eq!(no_proxy("127.0.0.0/8,db", &[&"http://127.0.0.1:9000".parse().unwrap()]), ["db"]);
    }
}
