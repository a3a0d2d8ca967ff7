//! How many seeds a test runs. For tests.

/// Returns the number in the environment variable `name`; otherwise `usual` times `STRANDLINE_TIMES`, rounded up. That
/// factor is above 1 in `make soak`, and below 1 in `make test`.
pub fn seeds(name: &str, usual: u64) -> u64 {
    if let Ok(text) = std::env::var(name) {
        return text.parse().expect("a number of seeds");
    }
    let times: f64 = std::env::var("STRANDLINE_TIMES").map_or(1.0, |text| text.parse().expect("a factor for seeds"));
    (usual as f64 * times).ceil() as u64
}
