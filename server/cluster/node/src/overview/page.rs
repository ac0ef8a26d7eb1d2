//! Selects a page of the overview from a snapshot of all resources, by the request's filters and its token's
//! permissions.
//!
//! If a template is listed, its instances are folded into its row. The rows are then sorted by urgency, and
//! only the rows on the requested page are built in full.

use std::collections::BTreeMap;

use tollgate_limiter::{ResourceName, Token};
use tollgate_presentation::overview::{Summary, totals};
use tollgate_proto::v1::{GetOverviewResponse, OverviewTotals, ResourceGroup, ResourceOverview};

use super::{
    instances::summarise,
    proxies,
    snapshot::{OverviewSnapshot, ResourceEntry},
};

/// The filters and paging of an overview request.
#[derive(Debug)]
pub struct Selection {
    /// Selects resources whose names start with this prefix. The overview's totals also count only these
    /// resources.
    pub prefix: String,
    /// Selects the instances of this template, also for the totals.
    pub template: Option<ResourceName>,
    /// Selects resources whose names contain this text.
    pub contains: String,
    /// Selects the resources in this group, such as stopped or failing resources.
    pub group: ResourceGroup,
    /// Where the previous page ended.
    pub after: Option<Position>,
    /// Maximum number of resources on the page.
    pub max: usize,
}

impl Selection {
    /// Applies the filters that also narrow the totals: `prefix` and `template`.
    fn is_in_scope(&self, entry: &ResourceEntry) -> bool {
        // A prefix that selects a template selects its instances, even if it ends with the `*`.
        let has_prefix = entry.name.as_str().starts_with(&self.prefix)
            || entry.template.as_ref().is_some_and(|template| template.as_str().starts_with(&self.prefix));
        has_prefix && (self.template.is_none() || entry.template == self.template)
    }

    /// Applies the filters that narrow only the rows: `group` and `contains`.
    fn matches(&self, entry: &ResourceEntry) -> bool {
        entry.summary.is_in(self.group) && entry.name.as_str().contains(&self.contains)
    }
}

/// The point in the overview's list of resources at which a page ended. The list is sorted by urgency
/// (`rank`) and then by name.
///
/// As a page token, it is written `RANK:NAME`, or just `NAME` if the resource needs no attention.
#[derive(Debug)]
pub struct Position {
    rank: u8,
    name: ResourceName,
}

impl Position {
    /// Reads a page token.
    pub fn parse(page_token: &str) -> Option<Position> {
        let (rank, name) = match page_token.split_once(':') {
            Some((rank, name)) => (rank.parse().ok()?, name),
            None => (Summary::LAST_RANK, page_token),
        };
        Some(Position { rank, name: ResourceName::or_template(name).ok()? })
    }

    fn page_token_of(row: &Row<'_>) -> String {
        match row.rank {
            Summary::LAST_RANK => row.entry.name.to_string(),
            rank => format!("{rank}:{}", row.entry.name),
        }
    }

    /// Whether the row belongs to an earlier page.
    fn has_passed(&self, row: &Row<'_>) -> bool {
        (row.rank, &row.entry.name) <= (self.rank, &self.name)
    }
}

/// A row of the overview, before its figures are built.
struct Row<'a> {
    entry: &'a ResourceEntry,
    /// For a template's row, the instances that the row summarises. Otherwise empty.
    instances: Vec<&'a ResourceEntry>,
    /// The urgency. A lower rank is more urgent, and is listed first.
    rank: u8,
}

/// Builds the requested page of the overview. If the caller has no access token, all resources are visible.
pub fn select(
    snapshot: &OverviewSnapshot,
    selection: &Selection,
    token: Option<&Token>,
) -> GetOverviewResponse {
    let mut visible = Vec::new();
    for entry in &snapshot.entries {
        if selection.is_in_scope(entry) && token.is_none_or(|token| token.covers(&entry.name)) {
            visible.push(entry);
        }
    }

    let mut wanted = rows(&visible, |entry| selection.matches(entry));
    // The sort is stable, so equally urgent rows stay in name order.
    wanted.sort_by_key(|row| row.rank);
    let (page, next_page_token) = paginate(&wanted, selection);

    let totals = total_up(&visible);
    let instances = match &selection.template {
        Some(name) if token.is_none_or(|token| token.covers(name)) => summarise(snapshot, name, &visible),
        _ => None,
    };
    GetOverviewResponse {
        resources: page.iter().map(|row| row.build(snapshot, token)).collect(),
        next_page_token,
        totals: Some(totals),
        proxies: proxies::select(&snapshot.proxies, &selection.prefix, selection.template.as_ref(), token),
        notices: snapshot.notices.clone(),
        instances,
    }
}

/// Returns the rows of the requested page, and the token of the next page. The token is empty on the last
/// page.
fn paginate<'a>(sorted: &'a [Row<'a>], selection: &Selection) -> (&'a [Row<'a>], String) {
    let first = match &selection.after {
        Some(after) => sorted.partition_point(|row| after.has_passed(row)),
        None => 0,
    };
    let remaining = &sorted[first..];
    let (page, rest) = remaining.split_at(remaining.len().min(selection.max));
    let next_page_token = match page.last() {
        Some(last) if !rest.is_empty() => Position::page_token_of(last),
        _ => String::new(),
    };
    (page, next_page_token)
}

fn total_up(visible: &[&ResourceEntry]) -> OverviewTotals {
    // Split the total into resources and instances. Only entries that are folded into a template's row count
    // as instances.
    let resources = rows(visible, |_| true).len() as u64;
    let entry_totals = totals(visible.iter().map(|entry| entry.summary));
    OverviewTotals { resources, instances: entry_totals.resources - resources, ..entry_totals }
}

/// Creates a row for each entry that `is_wanted` accepts. If a template has a row, its instances are folded
/// into that row instead. This relies on `entries` being sorted by name, which puts a template before its
/// instances.
fn rows<'a>(entries: &[&'a ResourceEntry], is_wanted: impl Fn(&ResourceEntry) -> bool) -> Vec<Row<'a>> {
    let mut rows: Vec<Row<'a>> = Vec::new();
    let mut row_by_template = BTreeMap::<&ResourceName, usize>::new();
    for &entry in entries {
        if let Some(index) = entry.template.as_ref().and_then(|name| row_by_template.get(name)) {
            rows[*index].add_instance(entry);
        } else if is_wanted(entry) {
            if entry.name.is_template() {
                row_by_template.insert(&entry.name, rows.len());
            }
            rows.push(Row { entry, instances: Vec::new(), rank: entry.summary.rank() });
        }
    }
    rows
}

impl<'a> Row<'a> {
    /// Folds an instance into its template's row. The row takes the instance's rank if that is more urgent
    /// (lower). A stopped instance counts only as failing, so that it does not sort the whole template among
    /// the stopped resources.
    fn add_instance(&mut self, instance: &'a ResourceEntry) {
        let failing_at_worst = instance.summary.rank().max(Summary::FAILING_RANK);
        self.rank = self.rank.min(failing_at_worst);
        self.instances.push(instance);
    }

    /// Builds the full row. `summarise` returns `None` unless the entry is a template.
    fn build(&self, snapshot: &OverviewSnapshot, token: Option<&Token>) -> ResourceOverview {
        match summarise(snapshot, &self.entry.name, &self.instances) {
            Some(instances) => snapshot.template_row(&self.entry.name, instances, token),
            None => snapshot.row(self.entry),
        }
    }
}
