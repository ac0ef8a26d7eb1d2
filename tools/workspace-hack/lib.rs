//! Makes `cargo run` and `cargo test --workspace` share one build. This crate has no code.
//!
//! If a test enables another feature of a dependency, Cargo compiles that dependency and all its dependents a
//! second time. So this crate enables the tests' features, and is a default member of the workspace. The
//! server does not depend on it, which keeps those features out of `cargo install` and the packages.
//!
//! A test in `tests/architecture` names the features that are missing here.
