//! The store's time. All proxies of a store follow the database's clock, so their own clocks need not agree.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::{Millis, wall_time};

pub enum Clock {
    /// `offset` is how far the database's clock is ahead of this machine's.
    Database { offset: AtomicI64 },
    /// A time that only the test moves, so that no result depends on the speed of the machine.
    #[cfg(test)]
    Manual(std::sync::Arc<AtomicI64>),
}

impl Clock {
    pub fn now(&self) -> Millis {
        match self {
            Clock::Database { offset } => wall_time() + offset.load(Relaxed),
            #[cfg(test)]
            Clock::Manual(now) => now.load(Relaxed),
        }
    }

    /// Sets the clock to the time that the database has reported at the start of a transaction, and returns
    /// the clock's time.
    pub fn synchronize(&self, database_now: Millis) -> Millis {
        match self {
            Clock::Database { offset } => {
                offset.store(database_now - wall_time(), Relaxed);
                database_now
            }
            #[cfg(test)]
            Clock::Manual(_) => self.now(),
        }
    }
}
