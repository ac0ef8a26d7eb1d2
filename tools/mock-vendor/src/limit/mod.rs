//! The kinds of windows that vendors count in.

mod amount;
mod capacity;
mod fixed;
mod rolling;

pub use amount::{Amount, Tightening};
pub use capacity::Capacity;
pub use fixed::FixedWindow;
pub use rolling::RollingWindow;
