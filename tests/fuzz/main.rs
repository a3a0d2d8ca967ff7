//! The libFuzzer entry point. It runs the fuzz target selected by the `FUZZ_TARGET` environment variable.
#![no_main]

use std::sync::OnceLock;

use strandline_fuzz::targets::{Target, find};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    static TARGET: OnceLock<Target> = OnceLock::new();
    let target = TARGET.get_or_init(|| {
        let name = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target");
        find(&name).unwrap_or_else(|| panic!("there is no target {name:?}"))
    });
    target(bytes);
});
