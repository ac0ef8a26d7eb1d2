//! The clock, and a semaphore that is fair among access tokens. The replica and the ports need both, and know
//! nothing of each other.

pub mod clock;
pub mod fair_semaphore;
