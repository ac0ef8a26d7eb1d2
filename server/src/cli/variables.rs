//! Warns of environment variables that look like misspelt settings. They cannot be refused, because others use the prefix
//! too: Kubernetes, for example, sets `TOLLGATE_PORT` for a service of that name.

use std::collections::BTreeSet;

use clap::CommandFactory;
use tollgate_definitions::nearest::misspelt;

use super::Cli;

const PREFIX: &str = "TOLLGATE_";

/// Secrets have no flags, and `acquire` sets the key for its command.
const WITHOUT_FLAGS: [&str; 3] = ["TOLLGATE_TOKEN", "TOLLGATE_TRACES_HEADERS", "TOLLGATE_KEY"];

pub fn warn_of_misspelt() {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for (name, meant) in misspelt_among(names) {
        eprintln!("warning: {name} is not a setting, and has no effect; did you mean {meant}?");
    }
}

/// Each with the setting that it resembles.
fn misspelt_among(names: impl Iterator<Item = String>) -> Vec<(String, String)> {
    let names: Vec<_> = names.filter(|name| name.to_ascii_uppercase().starts_with(PREFIX)).collect();
    let settings = if names.is_empty() { BTreeSet::new() } else { settings() };
    let meant = |name: &str| {
        let known = settings.iter().filter_map(|setting| setting.strip_prefix(PREFIX));
        misspelt(&name[PREFIX.len()..].to_ascii_uppercase(), known).map(|meant| format!("{PREFIX}{meant}"))
    };
    let unknown = names.into_iter().filter(|name| !settings.contains(name));
    unknown.filter_map(|name| meant(&name).map(|meant| (name, meant))).collect()
}

/// The variables of all commands.
fn settings() -> BTreeSet<String> {
    let mut settings = BTreeSet::from(WITHOUT_FLAGS.map(str::to_owned));
    let program = Cli::command();
    let mut commands = vec![&program];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands());
        let variables = command.get_arguments().filter_map(|flag| flag.get_env()?.to_str());
        settings.extend(variables.map(str::to_owned));
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_setting_is_named() {
        for (name, meant) in [
            ("TOLLGATE_REQUIRE_TOKEN", "TOLLGATE_REQUIRE_TOKENS"),
            ("TOLLGATE_NODE", "TOLLGATE_NODES"),
            ("TOLLGATE_DATADIR", "TOLLGATE_DATA_DIR"),
            ("TOLLGATE_PROXY_MAXWAIT", "TOLLGATE_PROXY_MAX_WAIT"),
            ("tollgate_token", "TOLLGATE_TOKEN"),
        ] {
            assert_eq!(misspelt_among([name.to_owned()].into_iter()), [(name.to_owned(), meant.to_owned())]);
        }
    }

    #[test]
    fn settings_and_the_variables_of_others_are_not() {
        let of_clients = ["NODES", "TOKEN_FILE", "CA", "CLIENT_CERTIFICATE", "CLIENT_KEY"];
        let of_others =
            ["PORT", "SERVICE_HOST", "PORT_7600_TCP", "PERMIT_ID", "SLOT_INDEX", "URL", "HOME", ""];
        let names = of_clients.iter().chain(&of_others).map(|name| format!("{PREFIX}{name}"));
        assert_eq!(misspelt_among(names.chain(settings())), []);
    }
}
