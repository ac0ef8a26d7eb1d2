//! The DNS names of this machine, from its local configuration files.
//!
//! A DNS lookup cannot replace this: in a DNS rebinding attack, the attacker's name does resolve to this
//! machine.

use std::{fs, sync::LazyLock};

/// The host names of this machine, read once from its local configuration files. Empty on a system without
/// those files.
pub static MACHINE: LazyLock<MachineNames> = LazyLock::new(|| {
    // A source that cannot be read adds no names, which only makes the check of host names stricter.
    let host_name = whoami::hostname().unwrap_or_default();
    let hosts_file = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let resolv_conf = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    MachineNames::new(&host_name, &hosts_file, &resolv_conf)
});

/// A machine's configured host names and DNS search domains.
pub struct MachineNames {
    /// The machine's host name, and its aliases: the other names on the same lines of the hosts file.
    names: Vec<String>,
    /// The domains in which the resolver looks for short names.
    search_domains: Vec<String>,
}

impl MachineNames {
    fn new(host_name: &str, hosts_file: &str, resolv_conf: &str) -> MachineNames {
        let host_name = host_name.trim();
        let mut names = Vec::new();
        for words in words_by_line(hosts_file) {
            if words.iter().any(|word| is_same_name(word, host_name)) {
                // The first word is the IP address.
                names.extend(words[1..].iter().map(ToString::to_string));
            }
        }
        names.push(host_name.to_owned());

        let mut search_domains = Vec::new();
        for words in words_by_line(resolv_conf) {
            if let ["search" | "domain", domains @ ..] = words.as_slice() {
                search_domains.extend(domains.iter().map(ToString::to_string));
            }
        }
        MachineNames { names, search_domains }
    }

    /// Whether `name` is one of this machine's host names or is listed in `configured`. The name may end in a
    /// DNS search domain: `node1.corp` matches `node1` if `corp` is a search domain.
    pub fn contains<'a>(&'a self, name: &str, configured: impl Iterator<Item = &'a str>) -> bool {
        let without_search_domain = match name.split_once('.') {
            Some((short, domain))
                if self.search_domains.iter().any(|searched| is_same_name(searched, domain)) =>
            {
                Some(short)
            }
            _ => None,
        };
        let mut known_names = configured.chain(self.names.iter().map(String::as_str));
        known_names.any(|known| {
            is_same_name(known, name) || without_search_domain.is_some_and(|short| is_same_name(known, short))
        })
    }
}

/// Splits each line of a configuration file into words, skipping comments.
fn words_by_line(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default().split_whitespace().collect())
}

fn is_same_name(left: &str, right: &str) -> bool {
    left.trim_end_matches('.').eq_ignore_ascii_case(right.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_configured_host_names_and_aliases_are_recognised_as_local() {
        let hosts_file = "10.0.0.1 node1.acme.example node1 # not.acme.example\n0.0.0.0 blocked.example\n";
        let machine =
            MachineNames::new("node1\n", hosts_file, "nameserver 10.0.0.53\nsearch eu.acme.example .\n");
        let knows = |name| machine.contains(name, ["permits"].into_iter());
        for name in
            ["node1.acme.example", "Node1.acme.example.", "node1.eu.acme.example", "permits.eu.acme.example"]
        {
            assert!(knows(name), "{name}");
        }
        for name in ["node1.evil.example", "blocked.example", "not.acme.example", "other.eu.acme.example"] {
            assert!(!knows(name), "{name}");
        }
    }
}
