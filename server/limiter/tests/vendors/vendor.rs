//! A vendor that counts calls when they arrive. It shares no code with the limiter. Times are milliseconds.

use std::ops::Range;

#[derive(Clone, Copy, Debug)]
pub enum Algorithm {
    Sliding,
    Fixed,
    /// It holds twice the amount.
    Bucket,
    /// It allows no burst, like nginx's `limit_req`.
    Even,
}

#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub algorithm: Algorithm,
    pub amount: u64,
    pub period: u64,
}

#[derive(Clone, Debug)]
pub struct Vendor {
    pub limit: Limit,
    /// The limit applies only during this time.
    pub enforces: Range<u64>,
    /// Calls in a thousand that are refused although there is room.
    pub spurious: u64,
    /// The wait that a refusal names.
    pub retry_after: Option<u64>,
    /// A refusal by its limit names the whole seconds until a sliding window has room.
    pub names_room: bool,
    /// It answers all calls with 503.
    pub down: Range<u64>,
    /// It answers all calls with 429.
    pub refuses_all: Range<u64>,
    /// The percentage of the limit that other programs ask for, at random times.
    pub others: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Served,
    OverLimit,
    Spurious,
    Down,
}

#[derive(Default)]
pub struct Counter {
    served: Vec<u64>,
    /// When the bucket is full again, in microseconds.
    full_at: u64,
    /// The time up to which the calls of other programs have been counted.
    others_until: u64,
}

impl Vendor {
    pub fn enforcing(limit: Limit) -> Vendor {
        Vendor {
            limit,
            enforces: 0..u64::MAX,
            spurious: 0,
            retry_after: None,
            names_room: false,
            down: 0..0,
            refuses_all: 0..0,
            others: 0,
        }
    }

    pub fn answer(&self, counter: &mut Counter, random: &mut fastrand::Rng, now: u64) -> Answer {
        if self.down.contains(&now) {
            return Answer::Down;
        }
        if self.refuses_all.contains(&now) || random.u64(..1_000) < self.spurious {
            return Answer::Spurious;
        }
        // Other programs have been calling for a while.
        let now = now + if self.others > 0 { self.limit.period } else { 0 };
        for at in std::mem::replace(&mut counter.others_until, now)..now {
            if self.others > 0 && random.u64(..100 * self.limit.period) < self.others * self.limit.amount {
                self.count(counter, at);
            }
        }
        self.count(counter, now)
    }

    /// The wait that a refusal names now.
    pub fn wait(&self, counter: &Counter, now: u64) -> Option<u64> {
        let now = now + if self.others > 0 { self.limit.period } else { 0 };
        let oldest =
            counter.served.iter().rev().nth(self.limit.amount as usize - 1).filter(|_| self.names_room);
        let room_in = oldest.map(|oldest| (oldest + self.limit.period).saturating_sub(now).max(1));
        room_in.map(|wait| wait.next_multiple_of(1_000)).or(self.retry_after)
    }

    fn count(&self, counter: &mut Counter, now: u64) -> Answer {
        let Limit { algorithm, amount, period } = self.limit;
        let oldest = counter.served.iter().rev().nth(amount as usize - 1);
        let full_at = counter.full_at.max(now * 1_000) + period * 1_000 / amount;
        let has_room = match algorithm {
            Algorithm::Sliding => oldest.is_none_or(|oldest| oldest + period <= now),
            Algorithm::Fixed => oldest.is_none_or(|oldest| oldest / period < now / period),
            Algorithm::Even => counter.full_at <= now * 1_000,
            Algorithm::Bucket => full_at <= (now + 2 * period) * 1_000,
        };
        if !has_room && self.enforces.contains(&now) {
            return Answer::OverLimit;
        }
        counter.served.push(now);
        counter.full_at = full_at.min((now + 2 * period) * 1_000);
        Answer::Served
    }
}
