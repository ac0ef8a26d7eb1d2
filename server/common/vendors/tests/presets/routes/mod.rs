//! Tests of how routes are parsed and matched, and of how the built-in presets classify real calls.

mod costs;
mod idempotency;
mod matching;
mod merging;
mod parsing;
mod records;
mod vendors;

use tollgate_vendors::{
    preset::Presets,
    route::{Match, Routes},
};

/// `call` is a method and a target, such as `GET /v1/contacts?page=2`.
fn match_route(routes: &Routes, call: &str) -> Match {
    let (method, target) = call.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    routes.find(&method.parse().unwrap(), path, query)
}

fn match_preset_route(vendor: &str, call: &str) -> Match {
    let (preset, _plan) = Presets::embedded().select(vendor).unwrap();
    match_route(&preset.routes, call)
}
