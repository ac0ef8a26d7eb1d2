//! Counts the calls of one resource, for the summary that `tollgate run` prints when its program has ended.

use std::{collections::BTreeMap, time::Duration};

use http::{HeaderMap, StatusCode};
use tollgate_net::headers::text;
use tollgate_presentation::text::{duration::human, thousands};

#[derive(Default)]
pub struct Calls {
    pub begun: u64,
    /// Calls whose connection the program closed before the response.
    pub abandoned: u64,
    /// Calls that were still open when the forwarder ended.
    pub cut_off: u64,
    /// The whole duration of abandoned and cut-off calls. Only a response shows which part of it was a wait
    /// for a permit.
    pub unanswered_time: Duration,
    /// The abandoned and cut-off calls that may have changed data at the vendor.
    pub unanswered_writes: u64,
    /// The total time that the answered calls waited for permits.
    waited: Duration,
    /// How often the vendor refused an attempt, according to the proxy's `Tollgate-Refused` headers.
    refused: u64,
    /// The calls that got an error from Tollgate, by status and code.
    errors: BTreeMap<String, u64>,
}

impl Calls {
    pub fn count_response(&mut self, status: StatusCode, headers: &HeaderMap) {
        if let Some(Ok(seconds)) = text(headers, "tollgate-waited").map(str::parse)
            && let Ok(waited) = Duration::try_from_secs_f64(seconds)
        {
            self.waited = self.waited.saturating_add(waited);
        }
        if let Some(Ok(refused)) = text(headers, "tollgate-refused").map(str::parse::<u32>) {
            self.refused += u64::from(refused);
        }
        if let Some(code) = text(headers, "tollgate-error") {
            *self.errors.entry(format!("{} {code}", status.as_u16())).or_default() += 1;
        }
    }

    pub fn summary(&self, hosts: &str) -> String {
        let waited = human(self.waited.saturating_add(self.unanswered_time));
        let mut parts =
            vec![format!("{} to {hosts} waited {waited} in all", count_with_noun(self.begun, "call"))];
        let unanswered = self.abandoned + self.cut_off;
        if self.refused > 0 {
            parts.push(format!("the vendor refused {}", thousands(self.refused)));
        } else if unanswered == 0 {
            // Only responses report refusals, so this is certain only if every call got one.
            parts.push("the vendor refused none".to_owned());
        }
        for (error, calls) in &self.errors {
            parts.push(format!("{} got {error} from Tollgate", thousands(*calls)));
        }
        if self.abandoned > 0 {
            parts.push(format!("the program gave up on {}", thousands(self.abandoned)));
        }
        if self.cut_off > 0 {
            parts.push(format!("the end of the run cut off {}", thousands(self.cut_off)));
        }
        if unanswered > 0 {
            parts.push(format!(
                "unanswered calls waited {} for their turn or for the vendor",
                human(self.unanswered_time)
            ));
        }
        if self.unanswered_writes > 0 {
            parts.push(format!(
                "{} may have reached the vendor",
                count_with_noun(self.unanswered_writes, "unanswered write")
            ));
        }
        parts.join("; ")
    }
}

fn count_with_noun(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{} {noun}s", thousands(count)) }
}
