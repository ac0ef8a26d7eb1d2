//! Parses and validates the command line of `tollgate bench`.

use std::time::Duration;

use crate::{
    error::Error,
    plan::{LoadModel, Plan, ROUNDS_MIN, Stream, StreamOperation, Target, UnaryOperation, Workload},
};

/// The API's maximum of requests in a batch, and of calls in a message.
const PER_MESSAGE_MAX: usize = 1_000;
/// The API's maximum of limits on one resource.
const LIMITS_MAX: usize = 32;
const CONNECTIONS_MAX: usize = 10_000;
const IN_FLIGHT_MAX: usize = 100_000;
/// The most resources that a cluster can hold.
const RESOURCES_MAX: usize = 100_000;
/// Operations that start in a second.
const RATE_MAX: f64 = 10_000_000.0;
/// The defaults of `--in-flight`: for unary calls, for batches and streams, and for waiting requests.
const CALLS_IN_FLIGHT: usize = 256;
const MESSAGES_IN_FLIGHT: usize = 32;
const WAITERS_IN_FLIGHT: usize = 64;
/// The most waiting requests that a node accepts on one connection.
const WAITERS_PER_CONNECTION_MAX: usize = 15_360;
/// The default slots of the mode `wait`. They are few, so that requests have to queue.
const SLOTS_WAITED_FOR: u32 = 8;
/// The default slots of the mode `lease`. They are never all taken.
const SLOTS_AMPLE: u32 = 100_000;
const PER_MESSAGE_DEFAULT: usize = 100;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The operation to measure.
    #[arg(value_enum, default_value_t = Mode::Acquire)]
    mode: Mode,

    /// The number of connections to each target.
    #[arg(long, value_name = "N", default_value_t = 4)]
    connections: usize,

    /// Closed loop: the number of concurrent calls across all connections, or of messages for batch and
    /// stream [default: 256 calls, 32 messages, 64 waiting requests, 1 worker for prefetch].
    #[arg(long, value_name = "N")]
    in_flight: Option<usize>,

    /// Open loop: start this many operations per second, without waiting for responses. Latency counts from
    /// each scheduled start. For batch, this is the number of permits, and a whole batch starts at once.
    #[arg(long, value_name = "PER SECOND")]
    rate: Option<f64>,

    /// The number of resources to spread the requests over.
    #[arg(long, value_name = "N", default_value_t = 1)]
    resources: usize,

    /// Pick resources by a Zipf distribution with this exponent, such as 1.0 [default: uniformly].
    #[arg(long, value_name = "EXPONENT")]
    zipf: Option<f64>,

    /// Rate limits on each resource, of several kinds [default: 1; 0 for wait and lease, which have slots].
    #[arg(long, value_name = "N")]
    limits: Option<usize>,

    /// Slots of each resource, for wait and lease [default: 8 for wait, 100000 for lease].
    #[arg(long, value_name = "N")]
    slots: Option<u32>,

    /// Renewals of each lease [default: 1].
    #[arg(long, value_name = "N")]
    renewals: Option<u32>,

    /// Calls per message, for batch and stream [default: 100]. With lease, this option sends the calls over
    /// streams.
    #[arg(long, value_name = "N")]
    per_message: Option<usize>,

    /// Give each request a unique id, as a client that retries does. The cluster remembers the ids.
    #[arg(long)]
    request_ids: bool,

    /// The nodes to connect to. Several targets take turns, one second each.
    #[arg(long, value_enum, value_name = "NODES", value_delimiter = ',', default_value = "leader")]
    target: Vec<Target>,

    /// How long to measure each target.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    duration: Duration,

    /// How long to load each target before measuring it.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = humantime::parse_duration)]
    warm_up: Duration,

    /// Compare with a baseline: a bare tonic server on this machine that returns the same bytes for the same
    /// messages. The two take turns, one second each.
    #[arg(long)]
    floor: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// One permit per call.
    Acquire,
    /// Many permits per call.
    Batch,
    /// Many permits per message, over bidirectional streams.
    Stream,
    /// A denial: the limit is exhausted.
    Deny,
    /// A request that waits until a slot is released.
    Wait,
    /// A slot: acquire, renew, release.
    Lease,
    /// A permit that the Rust client has prefetched; --in-flight sets the number of workers.
    Prefetch,
}

impl Args {
    /// Validates the arguments, and returns their plan.
    ///
    /// # Errors
    ///
    /// [`Error::Usage`], naming the argument that is wrong.
    pub fn plan(&self) -> Result<Plan, Error> {
        self.check_ranges()?;
        self.check_mode()?;
        self.check_comparison()?;
        Ok(Plan {
            workload: self.workload(),
            load_model: self.load_model()?,
            connections: self.connections,
            targets: self.target.clone(),
            floor: self.floor,
            duration: self.duration,
            warm_up: self.warm_up,
            resources: self.resources,
            zipf: self.zipf,
            limits: self.rate_limits(),
            slots: self.slots(),
            request_ids: self.request_ids,
        })
    }

    fn check_ranges(&self) -> Result<(), Error> {
        check_range("--connections", self.connections, 1, CONNECTIONS_MAX)?;
        check_range("--resources", self.resources, 1, RESOURCES_MAX)?;
        check_range("--per-message", self.per_message.unwrap_or(1), 1, PER_MESSAGE_MAX)?;
        check_range("--slots", self.slots.unwrap_or(1), 1, SLOTS_AMPLE)?;
        // A resource needs 1 to `LIMITS_MAX` limits in total, and its concurrency limit counts as one of
        // them.
        let concurrency_limits = usize::from(self.has_slots());
        check_range("--limits", self.rate_limits(), 1 - concurrency_limits, LIMITS_MAX - concurrency_limits)?;
        if self.duration.is_zero() {
            return usage_error("--duration must be more than 0s");
        }
        match self.zipf {
            Some(exponent) if !(exponent > 0.0 && exponent <= 10.0) => {
                usage_error("--zipf must be more than 0, and at most 10")
            }
            Some(_) if self.resources < 2 => {
                usage_error("--zipf is about how requests are spread: give --resources 2 or more")
            }
            _ => Ok(()),
        }
    }

    fn check_mode(&self) -> Result<(), Error> {
        if self.per_message.is_some() && !matches!(self.mode, Mode::Batch | Mode::Stream | Mode::Lease) {
            return usage_error(
                "--per-message is for batch, stream and lease: all others send calls by themselves",
            );
        }
        if self.renewals.is_some() && self.mode != Mode::Lease {
            return usage_error("--renewals is for lease");
        }
        if self.request_ids && self.mode == Mode::Prefetch {
            return usage_error("--request-ids is not for prefetch: each chunk has an id of its own");
        }
        if self.slots.is_some() && !self.has_slots() {
            return usage_error("--slots is for wait and lease");
        }
        Ok(())
    }

    /// Checks the flags that compare several targets with each other, or with the baseline server
    /// (`--floor`).
    fn check_comparison(&self) -> Result<(), Error> {
        let is_repeated = |target: &Target| self.target.iter().filter(|other| *other == target).count() > 1;
        if let Some(target) = self.target.iter().find(|target| is_repeated(target)) {
            return usage_error(format!("--target names {} twice", target.name()));
        }
        if self.floor && self.mode == Mode::Wait {
            return usage_error("--floor has nothing to wait for: leave it out with wait");
        }
        if self.floor && self.mode == Mode::Prefetch {
            return usage_error(
                "--floor has nothing to compare with prefetch, which hardly asks: leave it out",
            );
        }
        if self.floor && self.rate.is_some() {
            return usage_error("--floor compares throughput, and --rate fixes it: leave one of them out");
        }
        let is_whole_seconds = self.duration.subsec_nanos() == 0;
        let is_comparison = self.floor || self.target.len() > 1;
        if is_comparison && (self.duration < Duration::from_secs(ROUNDS_MIN) || !is_whole_seconds) {
            return usage_error(format!(
                "--duration must be whole seconds, at least {ROUNDS_MIN}s, where sides are compared: each is loaded for a \
                 second in its turn"
            ));
        }
        Ok(())
    }

    /// Chooses between a fixed number of calls in flight (closed loop) and a fixed `--rate` (open loop).
    fn load_model(&self) -> Result<LoadModel, Error> {
        match self.rate {
            None => self.closed_loop(),
            Some(rate) => self.open_loop(rate),
        }
    }

    fn closed_loop(&self) -> Result<LoadModel, Error> {
        // Each connection needs a call in flight. Prefetch is exempt, because its client opens its own
        // connections.
        let min = if self.mode == Mode::Prefetch { 1 } else { self.connections };
        let in_flight = self.in_flight.unwrap_or_else(|| self.default_in_flight().max(min));
        check_range("--in-flight", in_flight, min, IN_FLIGHT_MAX)?;
        let needed = in_flight.div_ceil(WAITERS_PER_CONNECTION_MAX);
        if self.mode == Mode::Wait && self.connections < needed {
            return usage_error(format!(
                "--connections must be {needed} or more for so many that wait: a node lets \
                 {WAITERS_PER_CONNECTION_MAX} wait on each"
            ));
        }
        Ok(LoadModel::Closed { in_flight })
    }

    fn open_loop(&self, rate: f64) -> Result<LoadModel, Error> {
        if self.in_flight.is_some() {
            return usage_error(
                "--in-flight is for the closed loop: with --rate, calls start when they are due",
            );
        }
        if let Some(reason) = self.why_no_open_loop() {
            return usage_error(format!(
                "--rate is for acquire, deny, batch, and lease without --per-message: {reason}"
            ));
        }
        // At least one call must start each second, and a batch is one call.
        let min = self.workload().operations_per_call() as f64;
        if !(min..=RATE_MAX).contains(&rate) {
            return usage_error(format!("--rate must be {min} to {RATE_MAX} a second"));
        }
        Ok(LoadModel::Open { rate })
    }

    /// Returns the reason if the mode cannot run at a fixed rate.
    fn why_no_open_loop(&self) -> Option<&'static str> {
        match self.workload() {
            Workload::Unary(
                UnaryOperation::Acquire
                | UnaryOperation::Deny
                | UnaryOperation::Batch { .. }
                | UnaryOperation::Lease { .. },
            ) => None,
            Workload::Unary(UnaryOperation::Wait) => Some(
                "nobody waits while the slots keep up with the rate, and once they do not, the queue only grows",
            ),
            Workload::Stream(_) => Some(
                "answers say what the next message of a stream carries, and when it is full, so no call is due by itself",
            ),
            Workload::Prefetch => Some(
                "permits taken in advance cost less than the look at the clock that says that one is due",
            ),
        }
    }

    fn workload(&self) -> Workload {
        let renewals = self.renewals.unwrap_or(1);
        let size = self.per_message.unwrap_or(PER_MESSAGE_DEFAULT);
        let stream = |per_message, operation| Workload::Stream(Stream { per_message, operation });
        match (self.mode, self.per_message) {
            (Mode::Acquire, _) => Workload::Unary(UnaryOperation::Acquire),
            (Mode::Deny, _) => Workload::Unary(UnaryOperation::Deny),
            (Mode::Batch, _) => Workload::Unary(UnaryOperation::Batch { size }),
            (Mode::Wait, _) => Workload::Unary(UnaryOperation::Wait),
            (Mode::Lease, None) => Workload::Unary(UnaryOperation::Lease { renewals }),
            (Mode::Lease, Some(size)) => stream(size, StreamOperation::Lease { renewals }),
            (Mode::Stream, _) => stream(size, StreamOperation::Acquire),
            (Mode::Prefetch, _) => Workload::Prefetch,
        }
    }

    fn default_in_flight(&self) -> usize {
        match self.workload() {
            Workload::Unary(UnaryOperation::Batch { .. }) | Workload::Stream(_) => MESSAGES_IN_FLIGHT,
            Workload::Unary(UnaryOperation::Wait) => WAITERS_IN_FLIGHT,
            Workload::Unary(_) => CALLS_IN_FLIGHT,
            Workload::Prefetch => 1,
        }
    }

    fn has_slots(&self) -> bool {
        matches!(self.mode, Mode::Wait | Mode::Lease)
    }

    fn slots(&self) -> Option<u32> {
        match self.mode {
            Mode::Wait => Some(self.slots.unwrap_or(SLOTS_WAITED_FOR)),
            Mode::Lease => Some(self.slots.unwrap_or(SLOTS_AMPLE)),
            _ => None,
        }
    }

    fn rate_limits(&self) -> usize {
        self.limits.unwrap_or(if self.has_slots() { 0 } else { 1 })
    }
}

fn check_range<T: PartialOrd + std::fmt::Display>(
    argument: &str,
    given: T,
    min: T,
    max: T,
) -> Result<(), Error> {
    if given >= min && given <= max {
        Ok(())
    } else {
        usage_error(format!("{argument} must be {min} to {max}, not {given}"))
    }
}

fn usage_error<T>(message: impl Into<String>) -> Result<T, Error> {
    Err(Error::Usage(message.into()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn plan(line: &str) -> Result<Plan, Error> {
        Cli::parse_from(["bench"].into_iter().chain(line.split_whitespace())).args.plan()
    }

    #[test]
    fn an_invalid_command_line_gives_an_error_that_names_the_argument() {
        for (line, expected) in [
            ("--connections 0", "--connections must be 1 to"),
            ("--connections 8 --in-flight 4", "--in-flight must be 8 to"),
            ("--resources 0", "--resources must be"),
            ("--limits 0", "--limits must be 1 to 32"),
            ("lease --limits 32", "--limits must be 0 to 31"),
            ("--zipf 1", "--resources 2 or more"),
            ("--zipf nan --resources 9", "--zipf must be"),
            ("--per-message 10", "--per-message is for"),
            ("stream --per-message 1001", "--per-message must be 1 to 1000"),
            ("--renewals 1", "--renewals is for lease"),
            ("stream --slots 1", "--slots is for"),
            ("--rate 100 --in-flight 9", "--in-flight is for the closed loop"),
            ("stream --rate 100", "answers say what the next message"),
            ("lease --per-message 10 --rate 100", "answers say what the next message"),
            ("wait --rate 100", "the queue only grows"),
            ("wait --in-flight 20000 --connections 1", "--connections must be 2 or more"),
            ("--rate 0", "--rate must be 1 to 10000000"),
            ("--rate nan", "--rate must be"),
            ("batch --per-message 50 --rate 49", "--rate must be 50 to 10000000"),
            ("--rate 100 --floor", "--rate fixes it"),
            ("wait --floor", "nothing to wait for"),
            ("prefetch --floor --duration 6s", "nothing to compare"),
            ("prefetch --rate 100", "--rate is for acquire, deny, batch"),
            ("prefetch --request-ids", "--request-ids"),
            ("--floor --duration 5s", "at least 6s"),
            ("--floor --duration 6500ms", "whole seconds"),
            ("--target leader,all --duration 1s", "at least 6s"),
            ("--target all,all", "names all twice"),
            ("--duration 0s", "--duration must be"),
        ] {
            let refused = plan(line).expect_err(line).to_string();
            assert!(refused.contains(expected), "{line}: {refused}");
        }
    }

    #[test]
    fn the_default_settings_depend_on_the_benchmark_mode() {
        let lease = plan("lease --per-message 50 --renewals 0").unwrap();
        let operation = StreamOperation::Lease { renewals: 0 };
        assert_eq!(lease.workload, Workload::Stream(Stream { per_message: 50, operation }));
        assert_eq!(lease.slots, Some(SLOTS_AMPLE));
        assert_eq!(lease.limits, 0);
        assert_eq!(lease.load_model, LoadModel::Closed { in_flight: MESSAGES_IN_FLIGHT });
        let many = plan("--connections 1000").unwrap();
        assert_eq!(many.load_model, LoadModel::Closed { in_flight: 1_000 }, "every connection has work");
        assert_eq!(many.slots, None);
        assert_eq!(many.limits, 1);
    }

    #[test]
    fn in_batch_mode_the_rate_flag_counts_permits_rather_than_calls() {
        let batches = plan("batch --per-message 50 --rate 5000").unwrap();
        assert_eq!(batches.load_model, LoadModel::Open { rate: 5_000.0 });
        assert_eq!(batches.workload.operations_per_call(), 50);
        assert_eq!(plan("--rate 100").unwrap().workload.operations_per_call(), 1);
    }
}
