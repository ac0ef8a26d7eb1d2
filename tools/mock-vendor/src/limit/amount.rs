//! The documented and the enforced amount of a limit.

/// Limits that are lower than what is documented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tightening {
    /// The percentage of the documented limit to enforce. 100 restores it.
    pub percent: u32,
    /// Whether headers show the lower limit.
    pub reported: bool,
}

/// An amount that the vendor can lower, with or without reporting it.
#[derive(Clone, Copy, Debug)]
pub struct Amount {
    documented: u64,
    enforced: u64,
    reported: bool,
}

impl Amount {
    pub fn documented(amount: u64) -> Amount {
        Amount { documented: amount, enforced: amount, reported: false }
    }

    /// The amount above which calls are refused.
    pub fn enforced(self) -> u64 {
        self.enforced
    }

    /// The amount that headers report.
    pub fn advertised(self) -> u64 {
        if self.reported { self.enforced } else { self.documented }
    }

    /// Enforces a percentage of the documented amount, but at least 1.
    pub fn tighten(&mut self, tightening: Tightening) {
        self.enforced = (self.documented * u64::from(tightening.percent) / 100).max(1);
        self.reported = tightening.reported;
    }
}
