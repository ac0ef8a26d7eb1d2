//! Arranges the help: commands by task, and the many flags of `up`, `dev` and `proxy` by topic.

use clap::{Arg, Command, CommandFactory};

use super::Cli;

/// The sections of the brief help: each task's heading, with the names and summaries of its commands.
const TASKS: [(&str, &[(&str, &str)]); 7] = [
    (
        "Run the server",
        &[
            ("server", "Run one node"),
            ("up", "Protect a vendor: a node, the proxy and the dashboard in one process"),
            ("dev", "Run three nodes on this machine"),
            ("demo", "Watch workers with and without Tollgate for a minute"),
        ],
    ),
    (
        "Define resources",
        &[
            ("resource", "Show and change resources, and ask why calls wait"),
            ("preset", "Show the built-in limits of vendors"),
            ("plan", "Estimate how long work would take"),
            ("tenant", "Connect, list and remove customers"),
            ("results", "Drop the stored results of coalesced calls"),
        ],
    ),
    (
        "Use permits",
        &[
            ("acquire", "Ask for a permit, or run a command under one"),
            ("release", "Release a permit"),
            ("renew", "Extend a permit's lease"),
            ("report", "Report work that has failed"),
        ],
    ),
    (
        "Send calls",
        &[
            ("run", "Run any program within the limits"),
            ("import", "Send the rows of a CSV file, and get it back with the results"),
            ("calls", "List, retry and cancel deferred calls"),
        ],
    ),
    (
        "Watch",
        &[
            ("top", "Show usage, queues and failures live"),
            ("alerts", "List the open alerts, or send them to Slack or another webhook"),
            ("history", "Show the calls of any span of the last week"),
            ("audit", "Show who changed what"),
        ],
    ),
    (
        "Operate a cluster",
        &[
            ("init", "Write the certificates, token and configuration of a cluster"),
            ("proxy", "Run a proxy"),
            ("cluster", "Show and change the members"),
            ("token", "Create, list and revoke access tokens"),
            ("cert", "Create certificates"),
            ("backup", "Write a backup"),
            ("restore", "Restore a backup"),
            ("store", "Move a proxy's store to PostgreSQL"),
        ],
    ),
    (
        "Other",
        &[
            ("bench", "Measure a cluster's throughput and latency"),
            ("completions", "Print a shell completion script"),
        ],
    ),
];

/// The flags that `up -h` shows.
const BASIC_FLAGS: [&str; 7] =
    ["limit", "preset", "shadow", "max-wait", "alert-url-file", "data-dir", "base-port"];

/// The heading of the flags that begin with one of these words.
const TOPICS: [(&str, &[&str]); 5] = [
    (
        "Vendor options",
        &[
            "config",
            "preset-file",
            "allow-private",
            "vendor-timeout",
            "dispatch-tolerance",
            "cache-",
            "state-dir",
        ],
    ),
    (
        "Network and access options",
        &["listen", "public-url", "allowed-host", "require-tokens", "insecure", "tls", "drain"],
    ),
    ("Deferred call options", &["store", "keep-", "callback-"]),
    ("Monitoring options", &["heartbeat-", "traces-", "access-log", "log-"]),
    ("Node options", &["node-config"]),
];

/// The command line, with its flags grouped by topic.
pub fn command() -> Command {
    Cli::command()
        .mut_subcommand("up", |up| {
            by_topic(up)
                .mut_args(hide_unless_basic)
                .after_help("`tollgate up --help` shows all options.")
                // Without this, the long help would repeat the hint above.
                .after_long_help("")
        })
        .mut_subcommand("dev", by_topic)
        .mut_subcommand("proxy", by_topic)
}

/// Like `command`, but the help lists the commands by task, with short summaries.
pub fn command_with_brief_help() -> Command {
    let program = command();
    let tasks = tasks(&program).join("\n");
    let more = "`tollgate COMMAND -h` explains a command. `tollgate --help` also lists the exit codes.";
    program.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{tasks}\n{more}"))
}

/// The same with the options and the exit codes. The commands stay one block, as scripts may expect.
pub fn command_with_long_help() -> Command {
    let program = command();
    let tasks = tasks(&program).join(" ");
    program.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n {tasks}\nOptions:\n{{options}}{{after-help}}"
    ))
}

/// For each task, its heading and the lines of its commands.
fn tasks(program: &Command) -> Vec<String> {
    let mut tasks = Vec::new();
    for (task, commands) in TASKS {
        let mut text = format!("{task}:\n");
        for (name, summary) in commands {
            // A build without the feature `tools` lacks some commands.
            if program.find_subcommand(name).is_some() {
                text += &format!("  {name:<12} {summary}\n");
            }
        }
        tasks.push(text);
    }
    tasks
}

fn by_topic(command: Command) -> Command {
    command.mut_args(with_topic)
}

/// Hides a flag from the short help, unless it is one of [`BASIC_FLAGS`].
fn hide_unless_basic(flag: Arg) -> Arg {
    let is_advanced = flag.get_long().is_some_and(|name| !BASIC_FLAGS.contains(&name));
    flag.hide_short_help(is_advanced)
}

fn with_topic(flag: Arg) -> Arg {
    let Some(name) = flag.get_long() else { return flag };
    match TOPICS.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix))) {
        Some((heading, _)) => flag.help_heading(*heading),
        None => flag,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_brief_help_lists_each_visible_command_once() {
        let help = command_with_brief_help().render_help().to_string();
        for name in
            Cli::command().get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name)
        {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
    }

    #[test]
    fn the_short_help_of_the_up_command_lists_only_the_basic_flags() {
        let mut program = command();
        let up = program.find_subcommand_mut("up").unwrap();
        let without_topic = up.get_arguments().filter(|flag| flag.get_help_heading().is_none());
        for name in without_topic.filter_map(Arg::get_long) {
            assert!(BASIC_FLAGS.contains(&name), "--{name} has no topic");
        }
        assert_eq!(up.render_help().to_string().matches("\n      --").count(), BASIC_FLAGS.len());
    }
}
