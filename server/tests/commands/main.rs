//! The command line as people and scripts use it: the real binary, real processes, real sockets.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod audit;
mod authorities;
mod backup;
mod bench;
mod bootstrap;
mod budgets;
mod demo;
mod drain;
mod error_messages;
mod examples;
mod failover;
mod harness;
mod history;
mod init;
mod large_files;
mod members;
mod metrics;
mod overview;
mod ownership;
mod paused_operations;
mod pausing;
mod permits;
mod plans;
mod presets;
mod resources;
mod scripts;
mod templates;
mod traces;
mod vendor_failures;
mod wrapped_commands;
