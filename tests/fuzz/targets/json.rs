#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    tollgate_fuzz::checks::json::check(input);
    tollgate_fuzz::link_check::check(input);
});
