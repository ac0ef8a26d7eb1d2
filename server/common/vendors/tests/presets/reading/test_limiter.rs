//! A test limiter with one resource whose calls a vendor refuses. It covers the path from a resource file and
//! a raw response to the limiter's decisions.

use tollgate_control::Controller;
use tollgate_definitions::message::definition;
use tollgate_limiter::{
    Acquire, CallOutcome, Command, CommandOutcome, Label, Limiter, LogVersion, Nanos, Release, Report,
    Resource, Stamp, WallTime,
};
use tollgate_proto::v1::VendorFeedback;
use tollgate_vendors::{
    feedback::{FeedbackContext, interpret},
    preset::Presets,
};

use crate::reading::received_at;

/// A limit on all calls, with a name that no preset has.
pub const OVERALL_LIMIT: &str =
    "[[resource.limit]]\nname = 'mine'\nkind = 'sliding_window'\namount = 130000\nperiod = '10s'";

/// A limiter with a manual clock and chainable assertions.
///
/// Calls are written `operation@subject#endpoint`; each part may be missing.
pub struct TestLimiter {
    limiter: Limiter,
    /// Reacts to the vendor's refusals by pausing or slowing calls.
    controller: Controller,
    resource: Resource,
    presets: Presets,
    now: Stamp,
}

impl TestLimiter {
    /// A limiter whose resource has the limits of a built-in preset, named `vendor` or `vendor:plan`.
    pub fn from_preset(plan: &str) -> TestLimiter {
        TestLimiter::new(Presets::embedded(), &format!("preset = '{plan}'"))
    }

    /// Like `from_preset`, with an added limit on all calls.
    pub fn from_preset_with_overall_limit(plan: &str) -> TestLimiter {
        TestLimiter::new(Presets::embedded(), &format!("preset = '{plan}'\n{OVERALL_LIMIT}"))
    }

    /// A resource that uses the preset only to read responses.
    pub fn with_only_overall_limit(vendor: &str) -> TestLimiter {
        TestLimiter::new(Presets::embedded(), &format!("feedback.vendor = '{vendor}'\n{OVERALL_LIMIT}"))
    }

    /// A limiter whose `[[resource]]` table has these TOML lines.
    pub fn new(presets: &Presets, lines: &str) -> TestLimiter {
        let mut resources = presets.read_resources(&format!("[[resource]]\nname = 'acme'\n{lines}")).unwrap();
        let resource = definition(resources.remove(0)).unwrap();
        let wall = WallTime(received_at().as_nanosecond().try_into().unwrap());
        let now = Stamp { wall, ..Stamp::default() };
        let mut limiter = TestLimiter {
            limiter: Limiter::new(LogVersion::LATEST),
            controller: Controller::default(),
            resource,
            presets: presets.clone(),
            now,
        };
        limiter.apply(limiter.resource.clone().into());
        limiter
    }

    /// Makes a call, and reports that the vendor refused it.
    pub fn report_refusal(mut self, call: &str, feedback: &VendorFeedback) -> TestLimiter {
        let CommandOutcome::Granted(grant) = self.acquire(call) else { panic!("{call} is denied") };
        let rules = (*self.resource.feedback).clone();
        let context =
            FeedbackContext { presets: &self.presets, received_at: self.now.wall, rules, jitter: 0 };
        let interpreted = interpret(Some(feedback), None, &context);
        assert_eq!(interpreted.outcome, CallOutcome::Throttled);
        let answer = Some(Box::new(interpreted.answer));
        self.apply(Command::Release(Release {
            answer,
            ..Release::with_outcome(grant.permit, interpreted.outcome)
        }));
        self
    }

    /// Reports refusals of three operations of one user, after which the controller pauses all calls that
    /// they concern.
    pub fn report_three_refusals(mut self, subject: &str, feedback: &VendorFeedback) -> TestLimiter {
        for operation in ["a", "b", "c"] {
            self = self.report_refusal(&format!("{operation}@{subject}"), feedback);
        }
        self
    }

    pub fn advance_secs(mut self, seconds: u64) -> TestLimiter {
        self.now = self.now.after(Nanos::from_secs(seconds));
        self
    }

    /// Asserts that each call is denied.
    #[track_caller]
    pub fn assert_denies(mut self, calls: &[&str]) -> TestLimiter {
        for call in calls {
            assert!(matches!(self.acquire(call), CommandOutcome::Denied(_)), "{call} is not denied");
        }
        self
    }

    /// Asserts that each call is granted.
    #[track_caller]
    pub fn assert_grants(mut self, calls: &[&str]) -> TestLimiter {
        for call in calls {
            let outcome = self.acquire(call);
            assert!(matches!(outcome, CommandOutcome::Granted(_)), "{call}: {outcome:?}");
        }
        self
    }

    fn acquire(&mut self, call: &str) -> CommandOutcome {
        let (call, endpoint) = call.split_once('#').unwrap_or((call, ""));
        let (operation, subject) = call.split_once('@').unwrap_or((call, ""));
        let [operation, subject, endpoint] =
            [operation, subject, endpoint].map(|label| Label::new(label).unwrap());
        self.apply(
            Acquire { operation, subject, endpoint, ..Acquire::new(self.resource.name.clone()) }.into(),
        )
    }

    /// Applies a command, followed by any restrictions that the controller issues in reaction to it.
    fn apply(&mut self, command: Command) -> CommandOutcome {
        let mut events = self.limiter.apply(self.now, &[command]);
        for restrict in self.controller.observe(&events, &self.limiter) {
            self.apply(restrict.into());
        }
        events.results.remove(0).unwrap()
    }
}

/// A vendor's response, as a worker reports it.
pub fn vendor_response(status: u32, headers: &[(&str, &str)], body: &str) -> VendorFeedback {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    VendorFeedback { status, headers, body: body.as_bytes().to_vec(), ..VendorFeedback::default() }
}

#[test]
fn a_refusal_that_is_reported_twice_reaches_the_controller_once() {
    let mut test = TestLimiter::from_preset("salesforce");
    let CommandOutcome::Granted(grant) = test.acquire("") else { panic!("the call is denied") };
    let report = Report {
        permit: Some(grant.permit),
        ..Report::new(test.resource.name.clone(), CallOutcome::Throttled)
    };
    for expected_events in [1, 0] {
        let events = test.limiter.apply(test.now, &[report.clone().into()]);
        assert_eq!(events.call_events.len(), expected_events);
    }
}
