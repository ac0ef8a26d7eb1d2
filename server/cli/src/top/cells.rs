//! The tables of `tollgate top` as text, for the screen and for pipes.

use tollgate_client::v1::{FullestLimit, GetOverviewResponse, ProxyOverview, ResourceOverview};
use tollgate_presentation::overview::{ProxyRow, state_word};

use super::super::{
    duration,
    table::{table, thousands},
};

pub const HEADINGS: [&str; 8] =
    ["RESOURCE", "STATE", "FULLEST LIMIT", "USED", "WAITING", "OLDEST", "SLOTS", "FAILED"];

const PROXY_HEADINGS: [&str; 7] = ["PROXY", "UPSTREAM", "HEALTH", "CALLS/S", "WAITING", "LONGEST", "CACHED"];

/// The whole overview, for pipes.
pub fn plain(overview: &GetOverviewResponse) -> String {
    let mut parts = vec![table(HEADINGS, &overview.resources.iter().map(resource).collect::<Vec<_>>())];
    parts.extend(proxies(&overview.proxies));
    parts.extend(overview.notices.iter().cloned());
    parts.join("\n\n")
}

pub fn resource(row: &ResourceOverview) -> [String; 8] {
    let limit = row.fullest.as_ref().map(|fullest| match fullest.scope_value.as_str() {
        "" => fullest.limit.clone(),
        value => format!("{} of {value}", fullest.limit),
    });
    let used = row.fullest.as_ref().map(|fullest| format!("{}%", percent(fullest)));
    [
        row.name.clone(),
        state_word(row.state()).to_owned(),
        limit.unwrap_or_else(|| "-".to_owned()),
        used.unwrap_or_else(|| "-".to_owned()),
        thousands(row.waiting),
        duration::wire(row.oldest_wait.filter(|_| row.waiting > 0)),
        thousands(row.held),
        thousands(row.failed_calls),
    ]
}

/// The table of proxies, if there are any.
pub fn proxies(proxies: &[ProxyOverview]) -> Option<String> {
    let cells = |proxy: &ProxyOverview| {
        let proxy = ProxyRow::from(proxy);
        [
            proxy.address,
            proxy.resource,
            proxy.health,
            format!("{:.1}", proxy.calls_per_second),
            thousands(proxy.waiting),
            if proxy.waiting == 0 { "-".to_owned() } else { duration::human(proxy.longest_wait) },
            format!("{:.0}%", 100.0 * proxy.cached_share),
        ]
    };
    (!proxies.is_empty()).then(|| table(PROXY_HEADINGS, &proxies.iter().map(cells).collect::<Vec<_>>()))
}

/// How much of a limit is in use. It can be above 100.
pub fn percent(fullest: &FullestLimit) -> u128 {
    u128::from(fullest.used) * 100 / u128::from(fullest.amount.max(1))
}
