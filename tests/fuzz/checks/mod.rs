//! The checks of the fuzz targets. Each takes any bytes, and panics if a parser reads them wrongly.
//!
//! `tests/fuzz/run` fuzzes them. The `bodies` test of `server/common/vendors` also includes this module, and
//! runs the checks on their *seeds*: the example inputs in `tests/fuzz/seeds`. So ordinary builds compile and
//! lint them. `links.rs` is not listed here, because it needs private code of the proxy, whose tests include
//! it instead.

pub mod events;
pub mod input;
pub mod json;
pub mod multipart;
pub mod routes;
pub mod short_limits;
pub mod toml;

#[test]
fn the_fuzz_targets_pass_on_their_seed_inputs() {
    let run = |target: &str, check: fn(&[u8])| {
        let seeds = format!("{}/../../../tests/fuzz/seeds/{target}", env!("CARGO_MANIFEST_DIR"));
        for seed in std::fs::read_dir(seeds).unwrap() {
            check(&std::fs::read(seed.unwrap().path()).unwrap());
        }
    };
    run("events", events::check);
    run("json", json::check);
    run("multipart", multipart::check);
    run("routes", routes::check);
    run("short_limits", short_limits::check);
    run("toml", toml::check);
}
