//! `tollgate token`: creates, lists and revokes the access tokens with which clients authenticate to
//! Tollgate.

use std::{process::ExitCode, time::Duration};

use serde_json::{Value, json};
use tollgate_client::{
    Client,
    v1::{Budget, Permission, Resource, Token},
};
use tollgate_limiter::{default_consumer, glob};

use super::{Failure, Output, duration, output::wire_seconds, table::table};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Creates a token and prints its secret. You cannot display the secret again.
    Create(CreateArgs),
    /// Lists all tokens, without their secrets.
    List,
    /// Revokes a token. Once this command returns, no node accepts the token. Only a node that is cut off
    /// from the quorum still can, for /metrics and `backup --no-quorum`.
    Revoke {
        /// The token's name.
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    /// The token's name: lower-case letters, digits, `_` and `-`.
    name: String,
    /// The resources that the token covers, such as `*/acme`. `*` matches one segment of a name, and a final
    /// `**` matches all remaining segments. Repeat for more, or separate with commas.
    #[arg(long = "resource", value_name = "PATTERN", value_delimiter = ',', required = true)]
    resources: Vec<String>,
    /// What the token allows on those resources.
    #[arg(long, value_name = "WHAT", value_enum, value_delimiter = ',', default_value = "permits")]
    allow: Vec<Allowed>,
    /// A consumer for which the token can request permits, or a pattern such as `research/**`. Repeat for
    /// more. A request that names none counts under the first [default: any].
    #[arg(long = "consumer", value_name = "CONSUMER")]
    consumers: Vec<String>,
    /// How long the token is valid, such as 90d [default: until you revoke it].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    valid_for: Option<Duration>,
    /// The percentage of the cluster's shared capacity that the token can use, such as waiting requests,
    /// leases and results [default: its team's share, or 25].
    #[arg(long = "share", value_name = "PERCENT", default_value_t = 0, hide_default_value = true)]
    share_percent: u32,
    /// Authenticate with a client certificate for this DNS name instead of a secret.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    certificate: String,
    /// The token's team. Tokens of one team share their permits and results, and cannot reach those of other
    /// teams. To rotate a token, create the new one with the same team and consumer [default: the token's
    /// name].
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    team: String,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Allowed {
    /// Acquire permits, renew and release those of the token's team, and send reports.
    Permits,
    /// Read definitions and usage, and estimate work.
    Reading,
    /// Read and change definitions, and act on the permits and results of every team. With `**`, also change
    /// members and tokens, back up and restore.
    Administration,
}

impl CreateArgs {
    fn into_token(self) -> Token {
        let permission = |allowed: &Allowed| match allowed {
            Allowed::Permits => Permission::Permits.into(),
            Allowed::Reading => Permission::Reading.into(),
            Allowed::Administration => Permission::Administration.into(),
        };
        Token {
            permissions: self.allow.iter().map(permission).collect(),
            name: self.name,
            resources: self.resources,
            consumers: self.consumers,
            certificate: self.certificate,
            team: self.team,
            share_percent: self.share_percent,
            // If the duration overflows, send the maximum, which the server rejects. Sending `None` instead
            // would create a token that never expires.
            valid_for: self
                .valid_for
                .map(|span| span.try_into().unwrap_or(prost_types::Duration { seconds: i64::MAX, nanos: 0 })),
        }
    }
}

pub async fn run(client: &Client, output: Output, command: Command) -> Result<ExitCode, Failure> {
    let tokens = client.tokens();
    match command {
        Command::Create(args) => {
            let name = args.name.clone();
            let token = args.into_token();
            let secret = tokens.create(token.clone()).await?;
            // The token exists already, so a failure must not keep its secret from being printed.
            if let Ok(resources) = client.resources().list("").await {
                warn_of_unmatched_patterns(&resources, &token.resources);
                warn_of_escaped_budget(&resources, &token, &tokens.list().await.unwrap_or_default());
            }
            let shown = || match secret.as_str() {
                // A token for a client certificate has no secret.
                "" => format!("created {name}: clients that present the certificate use this token"),
                secret => {
                    // Print the notice to standard error, so that redirected output contains only the secret.
                    eprintln!(
                        "created {name}; its secret is shown only now (put it in TOLLGATE_TOKEN, or in a file for TOLLGATE_TOKEN_FILE):"
                    );
                    secret.to_owned()
                }
            };
            output.print(shown, || json!({ "name": name, "secret": secret }))?;
        }
        Command::List => {
            let all = tokens.list().await?;
            output
                .print(|| list(&all), || json!({ "tokens": all.iter().map(to_json).collect::<Vec<_>>() }))?;
        }
        Command::Revoke { name } => {
            tokens.revoke(&name).await?;
            output.print(|| format!("revoked {name}"), || json!({ "revoked": name }))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns of each pattern that covers no resource and no instance of a template, such as `crm/**` for the
/// resource `crm`.
fn warn_of_unmatched_patterns(resources: &[Resource], patterns: &[String]) {
    for pattern in patterns.iter().filter(|pattern| *pattern != "**") {
        if pattern.ends_with("**") && !pattern.ends_with("/**") {
            eprintln!("warning: `{pattern}` can match no resource, because `**` must follow a slash");
        } else if !resources.is_empty() && !resources.iter().any(|resource| overlaps(pattern, &resource.name))
        {
            eprintln!(
                "warning: `{pattern}` matches no resource yet; `tollgate resource list` shows their names"
            );
        }
    }
}

/// Warns if a budget counts the calls of the token's team, but would not count those of the token.
fn warn_of_escaped_budget(resources: &[Resource], token: &Token, all_tokens: &[Token]) {
    if !token.permissions().any(|permission| permission == Permission::Permits) {
        return;
    }
    let consumer_of =
        |token: &Token| default_consumer(&token.name, token.consumers.first().map(String::as_str));
    let own = consumer_of(token);
    let mut of_team: Vec<_> =
        all_tokens.iter().filter(|other| team(other) == team(token)).map(consumer_of).collect();
    // The token that has given the team its name may have expired.
    of_team.push(token.team.clone());
    of_team.retain(|consumer| !consumer.is_empty());

    let is_covered =
        |resource: &&Resource| token.resources.iter().any(|pattern| overlaps(pattern, &resource.name));
    for resource in resources.iter().filter(is_covered) {
        for consumer in &of_team {
            if let Some(budget) = budget_of(resource, consumer)
                && budget_of(resource, &own) != Some(budget)
            {
                eprintln!(
                    "warning: by default, this token's calls count as the consumer `{own}`, outside its team's budget `{}` of {}; \
                     to keep that budget, revoke the token, and create it with `--consumer {consumer}`",
                    budget.name, resource.name
                );
                return;
            }
        }
    }
}

fn budget_of<'r>(resource: &'r Resource, consumer: &str) -> Option<&'r Budget> {
    resource
        .budgets
        .iter()
        .find(|budget| budget.consumers.iter().any(|pattern| glob::matches(pattern, consumer)))
}

/// Whether a token's pattern covers a resource, or any instance if the resource is a template.
fn overlaps(pattern: &str, resource: &str) -> bool {
    let mut pattern_parts = pattern.split('/');
    let mut name_parts = resource.split('/');
    loop {
        match (pattern_parts.next(), name_parts.next()) {
            (Some("**"), Some(_)) | (Some(_), Some("*")) | (None, None) => return true,
            (Some(part), Some(name)) if part == "*" || part == name => {}
            _ => return false,
        }
    }
}

fn list(tokens: &[Token]) -> String {
    if tokens.is_empty() {
        return "no tokens".to_owned();
    }
    let mut rows = Vec::new();
    for token in tokens {
        rows.push([
            token.name.clone(),
            permissions(token).join(","),
            token.resources.join(","),
            token.consumers.join(","),
            token.certificate.clone(),
            token.valid_for.map_or_else(String::new, |left| {
                duration::human(Duration::from_secs(left.seconds.unsigned_abs()))
            }),
            format!("{} %", token.share_percent),
            team(token).to_owned(),
        ]);
    }
    table(["NAME", "ALLOWS", "RESOURCES", "CONSUMERS", "CERTIFICATE", "ENDS IN", "SHARE", "TEAM"], &rows)
}

fn team(token: &Token) -> &str {
    if token.team.is_empty() { &token.name } else { &token.team }
}

fn permissions(token: &Token) -> Vec<String> {
    let names = token
        .permissions()
        .map(|permission| permission.as_str_name().trim_start_matches("PERMISSION_").to_lowercase());
    names.collect()
}

fn to_json(token: &Token) -> Value {
    json!({
        "name": token.name,
        "permissions": permissions(token),
        "resources": token.resources,
        "consumers": token.consumers,
        "certificate": token.certificate,
        "ends_in_seconds": wire_seconds(token.valid_for),
        "share_percent": token.share_percent,
        "team": team(token),
    })
}
