//! Selects the seeds that a randomized test runs.

use std::ops::Range;

/// Returns how many seeds to run: the value of the environment variable `name` if set, or else `usual` times
/// `STRANDLINE_TIMES`, rounded up. That factor is above 1 in `make soak`, and below 1 in `make test`.
pub fn seeds(name: &str, usual: u64) -> u64 {
    if let Ok(text) = std::env::var(name) {
        return text.parse().expect("a number of seeds");
    }
    let times: f64 = std::env::var("STRANDLINE_TIMES").map_or(1.0, |text| text.parse().expect("a factor for seeds"));
    (usual as f64 * times).ceil() as u64
}

/// Returns `STRANDLINE_FIRST_SEED`, which differs in each run of `make soak`, or 0.
pub fn first_seed() -> u64 {
    std::env::var("STRANDLINE_FIRST_SEED").map_or(0, |text| text.parse().expect("a seed"))
}

/// Returns as many seeds as [`seeds`] selects, starting at [`first_seed`].
pub fn seed_range(name: &str, usual: u64) -> Range<u64> {
    let first = first_seed();
    first..first + seeds(name, usual)
}
