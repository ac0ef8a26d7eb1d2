//! Minimises a failing scenario by simple delta debugging (Zeller and Hildebrandt, 2002).
//!
//! It shortens the run and removes faults, clients, planned changes of leader and network noise, as long as
//! the same check still fails.

use super::{run::run, scenario::Scenario};

/// The maximum number of runs for minimising one scenario.
const RUNS_MAX: usize = 300;

/// Returns the smallest scenario found that still fails `check`, and the number of runs used.
pub fn minimise(scenario: &Scenario, check: &str) -> (Scenario, usize) {
    let mut search = Search { best: scenario.clone(), check, runs: 0 };
    search.shorten_time();
    search.shrink_list(|scenario| &mut scenario.faults);
    search.shrink_list(|scenario| &mut scenario.clients);
    search.shrink_list(|scenario| &mut scenario.handovers);
    search.remove_noise();
    // The simpler scenario may need fewer faults.
    search.shrink_list(|scenario| &mut scenario.faults);
    (search.best, search.runs)
}

struct Search<'a> {
    best: Scenario,
    check: &'a str,
    runs: usize,
}

impl Search<'_> {
    /// Keeps the candidate if it fails by the same check. Returns whether it was kept.
    fn keep_if_failing(&mut self, candidate: Scenario) -> bool {
        if self.runs >= RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let prints_trace = false;
        let fails = run(&candidate, prints_trace).failures.iter().any(|failure| failure.check == self.check);
        if fails {
            self.best = candidate;
        }
        fails
    }

    /// Shortens the run while it still fails. A run whose faults end keeps its length, which the liveness
    /// checks need.
    fn shorten_time(&mut self) {
        if self.best.healed_at_ms.is_some() {
            return;
        }
        // Cut off halves for as long as possible, then quarters, then eighths.
        for divisor in [2, 4, 8] {
            loop {
                let duration_ms = self.best.duration_ms - self.best.duration_ms / divisor;
                let mut candidate = Scenario { duration_ms, ..self.best.clone() };
                candidate.faults.retain(|planned| planned.at_ms < duration_ms);
                let is_shortened = self.keep_if_failing(candidate);
                if !is_shortened {
                    break;
                }
            }
        }
    }

    /// Tries to remove chunks of a list, from halves down to single elements.
    fn shrink_list<T>(&mut self, list_of: fn(&mut Scenario) -> &mut Vec<T>) {
        let mut size = list_of(&mut self.best).len().div_ceil(2);
        while size > 0 {
            let mut begin = 0;
            while begin < list_of(&mut self.best).len() {
                let end = (begin + size).min(list_of(&mut self.best).len());
                let mut candidate = self.best.clone();
                list_of(&mut candidate).drain(begin..end);
                let is_removed = self.keep_if_failing(candidate);
                // After a successful removal, the next chunk has moved up to `begin`.
                if !is_removed {
                    begin = end;
                }
            }
            size /= 2;
        }
    }

    /// Tries to remove the fleet (workers that all call one account), each kind of network noise, clock drift
    /// and lost replies, one at a time.
    fn remove_noise(&mut self) {
        let simplifications: [fn(&mut Scenario); 6] = [
            |scenario| scenario.fleet = None,
            |scenario| scenario.network.lost_permille = 0,
            |scenario| scenario.network.repeated_permille = 0,
            |scenario| scenario.network.reorders = false,
            |scenario| scenario.drift_ppm = vec![0],
            |scenario| scenario.clients.iter_mut().for_each(|behaviour| behaviour.loses_reply = 0),
        ];
        for change in simplifications {
            let mut candidate = self.best.clone();
            change(&mut candidate);
            if candidate != self.best {
                self.keep_if_failing(candidate);
            }
        }
    }
}
