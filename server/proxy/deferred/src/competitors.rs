//! Estimates, for forecasts, how much a line is delayed by the other lines of the same resource.

use std::collections::HashMap;

use tollgate_store::{Line, LineId, LineLabels};
use tollgate_vendors::route::PRIORITIES;

use crate::{demand::Demand, pauses::pause};

/// The busy lines that are not paused, by resource.
#[derive(Default)]
pub struct CompetingLines(HashMap<String, Vec<Competitor>>);

struct Competitor {
    id: LineId,
    /// 0 is the highest priority.
    rank: usize,
    /// The number of requests that the line still has to send. A batch counts once.
    requests: u64,
    /// The requests that have recently finished each second.
    pace: f64,
}

/// The number of requests that competing lines send while a line waits, and their combined requests per second.
#[derive(Clone, Copy, Default)]
pub struct CompetingLoad {
    pub requests: u64,
    pub pace: f64,
}

impl CompetingLines {
    pub fn new<'l>(lines: impl Iterator<Item = &'l Line>) -> CompetingLines {
        let mut competitors = CompetingLines::default();
        for line in lines {
            let waits_for_other_line = line.blocker.is_some();
            if line.counts.open() == 0 || waits_for_other_line || pause(line).is_some() {
                continue;
            }
            let batch_size = Demand::of_line(line).batch_size() as u64;
            let requests = line.counts.open().div_ceil(batch_size);
            let pace = line.pace.unwrap_or(0.0) / batch_size as f64;
            let competitor = Competitor { id: line.id, rank: rank(&line.labels), requests, pace };
            competitors.0.entry(line.labels.resource.clone()).or_default().push(competitor);
        }
        competitors
    }

    /// Estimates what other lines send while the line `id` sends `requests` requests. A line with a higher priority sends its
    /// whole backlog first. A line with equal priority takes turns with this line, so it sends at most `requests`.
    /// `id` is `None` for calls that are not stored yet.
    pub fn load_during(&self, id: Option<LineId>, labels: &LineLabels, requests: u64) -> CompetingLoad {
        let own_rank = rank(labels);
        let mut others = CompetingLoad::default();
        let competitors = self.0.get(&labels.resource).into_iter().flatten();
        for competitor in
            competitors.filter(|competitor| Some(competitor.id) != id && competitor.rank <= own_rank)
        {
            let has_higher_priority = competitor.rank < own_rank;
            others.requests +=
                if has_higher_priority { competitor.requests } else { competitor.requests.min(requests) };
            others.pace += competitor.pace;
        }
        others
    }
}

fn rank(labels: &LineLabels) -> usize {
    PRIORITIES.iter().position(|(name, _)| *name == labels.priority).unwrap_or(PRIORITIES.len())
}
