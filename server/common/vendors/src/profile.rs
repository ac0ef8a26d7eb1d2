//! The profile of a vendor: where its responses state its limits, and in which format.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
    time::Duration,
};

use http::{
    HeaderName,
    header::{AGE, CONTENT_TYPE, DATE, RETRY_AFTER},
};
use serde::Serialize;
use tollgate_model::{CallLabel, Dimension, LimitName};

use crate::{ErrorPattern, Pointer, TimeFormat, show, standard};

/// How the responses of one vendor state its limits. Every profile also reads `Retry-After` in any
/// [`TimeFormat`], and `Date` and `Age`, because times are relative to the vendor's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Profile {
    /// The rules for response headers. Several rules may read the same header.
    pub headers: Vec<HeaderRule>,
    /// The rules for figures in JSON bodies.
    pub fields: Vec<FieldRule>,
    /// Whether the headers that many vendors share, such as `RateLimit`, are read.
    #[serde(rename = "standard_headers")]
    pub reads_standard_headers: bool,
    /// The patterns of responses that mean that a limit was exceeded. All matching patterns apply.
    #[serde(rename = "limited")]
    pub refusal_patterns: Vec<RefusalPattern>,
    /// The rules that give the cause of an error. A matching rule overrides `refusal_patterns`, unless its
    /// cause is [`Limit`](crate::Blame::Limit).
    pub errors: Vec<ErrorPattern>,
    /// A response with a status below 300 and one of these codes is neither a refusal nor an error, whatever
    /// else it contains.
    pub success_codes: Vec<String>,
    /// The vendor limits each model separately, and its figures describe the model that was called.
    #[serde(rename = "per_model")]
    pub is_per_model: bool,
    /// The limits that refill steadily. The reset of such a limit is the time at which it is full again, and
    /// the next call can be sent much earlier.
    #[serde(skip)]
    pub buckets: BTreeSet<LimitName>,
    /// The labels (operation, consumer, subject) by which each limit selects the calls that it counts. Empty
    /// for a limit that counts all calls made with a credential.
    #[serde(skip)]
    pub call_labels: BTreeMap<LimitName, Vec<CallLabel>>,
}

/// What a header means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HeaderRule {
    /// The header.
    #[serde(serialize_with = "show::text")]
    pub name: HeaderName,
    /// The key of the item to read from a list such as `total=100; remaining=99; resets=41`, in any letter
    /// case. If the header's value is JSON, this is a key or a pointer. `None`: read the whole value.
    pub item: Option<String>,
    /// A value with which the vendor says that it has no figure.
    pub unknown: Option<String>,
    /// The rule applies only if another header has this value: some vendors report different limits in the
    /// same headers.
    pub only_if: Option<Condition>,
    /// What the value means.
    #[serde(flatten)]
    pub meaning: FigureMeaning,
}

/// What a figure in a JSON body means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FieldRule {
    /// Where the figure is.
    pub at: Pointer,
    /// See [`HeaderRule::unknown`].
    pub unknown: Option<String>,
    /// See [`HeaderRule::only_if`].
    pub only_if: Option<Condition>,
    /// What the figure means.
    #[serde(flatten)]
    pub meaning: FigureMeaning,
}

/// What a value means, which limit it describes, and its format. Counts are decimal integers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FigureMeaning {
    /// When to retry.
    RetryAfter(TimeFormat),
    /// The limit's total amount, according to the vendor.
    Limit(LimitName),
    /// The limit's remaining amount.
    Remaining(LimitName),
    /// The used amount and the total amount, as in `10018/100000`. The used amount may exceed the total.
    UsedOfLimit(LimitName),
    /// When the limit resets. Without a name, this refers to whichever limit refused the call.
    Reset(Option<LimitName>, TimeFormat),
    /// What this call cost.
    Cost,
    /// What this call cost in one dimension.
    Amount(Dimension),
}

/// A condition on another header of the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Condition {
    /// The header.
    #[serde(serialize_with = "show::text")]
    pub header: HeaderName,
    /// The header's whole value, in any letter case. `None`: any value that is not empty.
    #[serde(rename = "is")]
    pub value: Option<String>,
}

/// A pattern of responses that mean that a limit was exceeded. A response matches if it meets all conditions
/// that are given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RefusalPattern {
    /// The HTTP status.
    pub status: u16,
    /// The error code in the body. An empty string matches a response that has no code.
    pub code: Option<String>,
    /// Part of an error code or message in the body, without regard to case.
    pub code_contains: Option<String>,
    /// A response with one of these error codes does not match.
    pub except_codes: Vec<String>,
    /// A header that the response must have.
    pub header: Option<Condition>,
    /// Which limit was exceeded. `None`: the vendor does not say.
    #[serde(serialize_with = "show::optional_text")]
    pub limit: Option<LimitName>,
    /// The limit that is taken to be exceeded if the response names none. It only affects calls that this
    /// limit counts.
    #[serde(serialize_with = "show::optional_text")]
    pub presumed_limit: Option<LimitName>,
    /// The words that precede the retry time in an error message. The time may have any [`TimeFormat`]
    /// without spaces.
    pub time_follows: Option<String>,
    /// The minimum wait, according to the vendor's documentation.
    #[serde(rename = "wait_seconds", serialize_with = "show::seconds")]
    pub wait: Option<Duration>,
    /// How long to wait if the response does not say.
    #[serde(rename = "default_wait_seconds", serialize_with = "show::seconds")]
    pub default_wait: Option<Duration>,
    /// A default wait that the limiter treats as a guess, if `scope` has a label and no other wait applies.
    /// It then holds no call in shadow mode, or if the call lacks that label.
    #[serde(rename = "guessed_wait_seconds", serialize_with = "show::seconds")]
    pub guessed_wait: Option<Duration>,
    /// The refusal applies to calls that share their key and these labels with the refused call. `None`: the
    /// resource's limits decide the scope.
    #[serde(rename = "concerns", serialize_with = "show::call_labels")]
    pub scope: Option<Vec<CallLabel>>,
    /// The vendor has done no work, even if the status is that of a server error.
    #[serde(rename = "not_performed")]
    pub is_not_performed: bool,
}

/// A vendor's response, as raw as the client received it.
#[derive(Clone, Copy, Debug)]
pub struct VendorResponse<'a> {
    /// The HTTP status; 0 if there was none.
    pub status: u16,
    /// Names and values of the headers, in any case and order, possibly repeated.
    pub headers: &'a [(&'a str, &'a [u8])],
    /// The error codes and messages from the body, such as `REQUEST_LIMIT_EXCEEDED`. Empty strings are
    /// ignored.
    pub codes: &'a [&'a str],
}

impl Profile {
    /// The rules of HTTP itself, for vendors without a preset: 429 means that a limit was exceeded, errors
    /// may have a `Retry-After`, and standard headers may say that a quota is spent.
    pub fn standard() -> &'static Profile {
        static STANDARD: LazyLock<Profile> = LazyLock::new(|| Profile {
            refusal_patterns: vec![RefusalPattern::status(429)],
            reads_standard_headers: true,
            ..Profile::default()
        });
        &STANDARD
    }

    /// Whether the profile reads the header with this name, in any letter case.
    pub fn reads(&self, header: &str) -> bool {
        self.header_names()
            .chain(&[RETRY_AFTER, DATE, AGE])
            .any(|name| name.as_str().eq_ignore_ascii_case(header))
            || (self.reads_standard_headers && standard::reads(header))
    }

    /// The headers that the profile's rules and refusal patterns name.
    pub(crate) fn header_names(&self) -> impl Iterator<Item = &HeaderName> {
        let of_headers = self.headers.iter().map(|rule| &rule.only_if);
        let of_fields = self.fields.iter().map(|rule| &rule.only_if);
        let conditions = of_headers
            .chain(of_fields)
            .chain(self.refusal_patterns.iter().map(|refusal| &refusal.header))
            .flatten();
        self.headers.iter().map(|rule| &rule.name).chain(conditions.map(|condition| &condition.header))
    }

    /// Whether a refusal without a time can hold one endpoint for a guessed wait, while the other endpoints
    /// work.
    pub fn holds_single_endpoints(&self) -> bool {
        self.refusal_patterns.iter().any(|refusal| {
            refusal.guessed_wait.is_some() && refusal.scope.as_deref() == Some(&[CallLabel::Operation])
        })
    }

    /// Whether the vendor may hide a refusal or an error in a response with this seemingly successful status,
    /// such as 200.
    pub fn has_errors_with(&self, status: u16) -> bool {
        self.refusal_patterns.iter().any(|refusal| refusal.status == status)
            || self.errors.iter().any(|error| error.status == Some(status))
    }
}

impl HeaderRule {
    /// A rule that reads the header's whole value, without a condition.
    pub fn new(name: HeaderName, meaning: FigureMeaning) -> HeaderRule {
        HeaderRule { name, item: None, unknown: None, only_if: None, meaning }
    }
}

impl RefusalPattern {
    /// Matches every response with this status, whatever else it says.
    pub fn status(status: u16) -> RefusalPattern {
        RefusalPattern {
            status,
            code: None,
            code_contains: None,
            except_codes: Vec::new(),
            header: None,
            limit: None,
            presumed_limit: None,
            time_follows: None,
            wait: None,
            default_wait: None,
            guessed_wait: None,
            scope: None,
            is_not_performed: false,
        }
    }

    /// Whether the response matches this pattern.
    pub(crate) fn matches(&self, response: &VendorResponse<'_>) -> bool {
        if self.status != response.status {
            return false;
        }
        let code_matches = match self.code.as_deref() {
            None => true,
            Some("") => response.codes().next().is_none(),
            Some(code) => response.has_code(code),
        };
        if !code_matches || self.except_codes.iter().any(|code| response.has_code(code)) {
            return false;
        }
        self.code_contains.as_deref().is_none_or(|part| response.has_code_containing(part))
            && self.header.as_ref().is_none_or(|condition| condition.holds(response))
    }
}

impl Condition {
    pub(crate) fn holds(&self, response: &VendorResponse<'_>) -> bool {
        response.values(&self.header).map(<[u8]>::trim_ascii).any(|given| match &self.value {
            Some(value) => given.eq_ignore_ascii_case(value.as_bytes()),
            None => !given.is_empty(),
        })
    }
}

impl<'a> VendorResponse<'a> {
    pub(crate) fn codes(&self) -> impl Iterator<Item = &'a str> {
        self.codes.iter().copied().filter(|code| !code.is_empty())
    }

    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.codes().any(|given| given == code)
    }

    /// Whether a code or message contains this text, in any letter case.
    pub(crate) fn has_code_containing(&self, part: &str) -> bool {
        let part = part.to_lowercase();
        self.codes().any(|given| given.to_lowercase().contains(&part))
    }

    /// Whether `Content-Type` begins with this text, in any letter case.
    pub(crate) fn has_media_type(&self, start: &str) -> bool {
        let mut prefixes = self.values(&CONTENT_TYPE).filter_map(|value| value.get(..start.len()));
        prefixes.any(|prefix| prefix.eq_ignore_ascii_case(start.as_bytes()))
    }

    /// All values of a header, in their order.
    pub(crate) fn values(&self, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> {
        self.headers
            .iter()
            .filter(move |(given, _)| given.eq_ignore_ascii_case(name.as_str()))
            .map(|(_, value)| *value)
    }
}

impl FigureMeaning {
    /// The limit that the value describes, if any.
    pub fn limit(&self) -> Option<&LimitName> {
        match self {
            FigureMeaning::Limit(limit)
            | FigureMeaning::Remaining(limit)
            | FigureMeaning::UsedOfLimit(limit) => Some(limit),
            FigureMeaning::Reset(limit, _) => limit.as_ref(),
            FigureMeaning::RetryAfter(_) | FigureMeaning::Cost | FigureMeaning::Amount(_) => None,
        }
    }
}
