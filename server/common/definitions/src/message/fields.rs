//! Collects the errors in a message, so that the error names every wrong field at once.

use std::{fmt, ops::RangeInclusive, time};

use prost_types::Duration;
use tollgate_model::{BadName, Nanos, Violation};

/// The maximum number of invalid fields in one error. Errors are sent in headers, whose size is limited.
pub const VIOLATIONS_MAX: usize = 16;

/// A message with at least one wrong field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid(pub Vec<Violation>);

impl Invalid {
    /// One wrong field.
    pub fn field(field: impl Into<String>, problem: impl fmt::Display) -> Invalid {
        Invalid(vec![Violation::new(field, problem.to_string())])
    }
}

/// The wrong fields of a message found so far.
///
/// For an invalid field, each method records the error and returns a placeholder. [`Fields::finish`] then
/// returns the errors.
#[derive(Default)]
pub struct Fields(Vec<Violation>);

impl Fields {
    /// The result, if nothing was wrong. A reader that returns `None` has recorded why.
    pub fn finish<T>(self, result: Option<T>) -> Result<T, Invalid> {
        match result {
            Some(result) if self.0.is_empty() => Ok(result),
            _ => Err(Invalid(self.0)),
        }
    }

    /// Records a wrong field.
    pub fn reject(&mut self, field: impl Into<String>, problem: impl fmt::Display) {
        if self.0.len() < VIOLATIONS_MAX {
            self.0.push(Violation::new(field, problem.to_string()));
        }
    }

    /// Reads a nested message, and records its errors under `path`.
    pub fn nested<T>(&mut self, path: &str, read: impl FnOnce(&mut Fields) -> T) -> T {
        let mut inner = Fields::default();
        let result = read(&mut inner);
        for Violation { field, problem, .. } in inner.0 {
            self.reject(format!("{path}.{field}"), problem);
        }
        result
    }

    /// Returns a parsed name, or records its error.
    pub fn name<T>(&mut self, field: &str, parsed: Result<T, BadName>) -> Option<T> {
        match parsed {
            Ok(name) => Some(name),
            Err(problem) => {
                self.reject(field, problem);
                None
            }
        }
    }

    /// Returns the number, and records an error if it is out of range.
    pub fn within(&mut self, field: &str, number: u64, allowed: RangeInclusive<u64>) -> u64 {
        if !allowed.contains(&number) {
            let problem = format_args!("must be {} to {}, not {number}", allowed.start(), allowed.end());
            self.reject(field, problem);
        }
        number
    }

    /// Converts a number to an enum value. `names` lists the allowed values for the error.
    pub fn variant<T: TryFrom<i32>>(&mut self, field: &str, number: i32, names: &str) -> Option<T> {
        let variant = T::try_from(number).ok();
        if variant.is_none() {
            self.reject(field, format_args!("must be {names}; {number} is not known"));
        }
        variant
    }

    /// A required duration.
    pub fn span(&mut self, field: &str, duration: Option<Duration>) -> Nanos {
        if duration.is_none() {
            self.reject(field, "is required");
        }
        self.span_or(field, duration, Nanos::ZERO)
    }

    /// Reads an optional duration. Checks only that it fits into [`Nanos`].
    pub fn span_or(&mut self, field: &str, duration: Option<Duration>, default: Nanos) -> Nanos {
        let Some(duration) = duration else { return default };
        to_nanos(duration).unwrap_or_else(|problem| {
            self.reject(field, problem);
            default
        })
    }

    /// Reads an optional duration, and records an error if it is out of range.
    pub fn span_within(
        &mut self,
        field: &str,
        duration: Option<Duration>,
        allowed: RangeInclusive<Nanos>,
    ) -> Option<Nanos> {
        let duration = duration?;
        // The placeholder for a malformed duration is in range, so that the field gets only one error.
        let placeholder = *allowed.start();
        let span = self.span_or(field, Some(duration), placeholder);
        if !allowed.contains(&span) {
            let problem = format_args!("must be {} to {}, not {span}", allowed.start(), allowed.end());
            self.reject(field, problem);
        }
        Some(span)
    }
}

/// Reads every item, so that all faults are found. Returns `None` if any item is invalid.
pub(super) fn read_each<W, T>(wire: Vec<W>, mut read: impl FnMut(usize, W) -> Option<T>) -> Option<Vec<T>> {
    // Collecting directly into an `Option` would stop at the first invalid item.
    let items: Vec<Option<T>> = wire.into_iter().enumerate().map(|(index, item)| read(index, item)).collect();
    items.into_iter().collect()
}

/// Protobuf sends an unset number as 0.
pub(super) fn or_default(number: u32, default: u32) -> u32 {
    if number == 0 { default } else { number }
}

fn to_nanos(duration: Duration) -> Result<Nanos, &'static str> {
    let signs_differ =
        (duration.seconds < 0 && duration.nanos > 0) || (duration.seconds > 0 && duration.nanos < 0);
    if duration.nanos.unsigned_abs() >= 1_000_000_000 || signs_differ {
        return Err(
            "is not a valid duration: nanos must be below one second and have the same sign as seconds",
        );
    }
    let duration = time::Duration::try_from(duration).map_err(|_| "must not be negative")?;
    u64::try_from(duration.as_nanos()).map(Nanos).map_err(|_| "is longer than 584 years")
}
