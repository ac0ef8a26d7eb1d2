//! The size of batches, and how many are sent at once.

use std::time::Duration;

use crate::error::Error;

/// The maximum number of concurrent batches.
const BATCHES_MAX: u32 = 10_000;

/// The longest time that a batch is open for more records.
const LINGER_MAX: Duration = Duration::from_secs(3_600);

/// How records are grouped into batches. Later versions may add fields, so start from the default, as in
/// `BatchBounds::default().size(200)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchBounds {
    /// The maximum number of records in a batch: 1 or more. HubSpot accepts 100, and Salesforce's composite
    /// calls 200. Default 100.
    pub size: usize,
    /// How long a batch accepts more records before it requests its permit: at most 1 h. Default 50 ms.
    pub linger: Duration,
    /// The number of concurrent batches: 1 to 10,000. Further records wait until a batch has ended, and are
    /// then sent in full batches. Default 8.
    pub batches: u32,
}

impl BatchBounds {
    /// Sets `size`.
    #[must_use]
    pub fn size(mut self, size: usize) -> BatchBounds {
        self.size = size;
        self
    }

    /// Sets `linger`.
    #[must_use]
    pub fn linger(mut self, linger: Duration) -> BatchBounds {
        self.linger = linger;
        self
    }

    /// Sets `batches`.
    #[must_use]
    pub fn batches(mut self, batches: u32) -> BatchBounds {
        self.batches = batches;
        self
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        if self.size == 0 {
            return Err(Error::invalid("size", "must be 1 or more, not 0"));
        }
        if !(1..=BATCHES_MAX).contains(&self.batches) {
            return Err(Error::invalid(
                "batches",
                format!("must be 1 to {BATCHES_MAX}, not {}", self.batches),
            ));
        }
        if self.linger > LINGER_MAX {
            return Err(Error::invalid("linger", format!("must be at most 1h, not {:?}", self.linger)));
        }
        Ok(())
    }
}

impl Default for BatchBounds {
    fn default() -> BatchBounds {
        BatchBounds { size: 100, linger: Duration::from_millis(50), batches: 8 }
    }
}
