//! How many seeds a test runs. For tests.

/// Returns the number in the environment variable `name`; otherwise `usual`, times `STRANDLINE_TIMES` of `make soak`.
pub fn seeds(name: &str, usual: u64) -> u64 {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number of seeds"));
    number(name).unwrap_or(usual * number("STRANDLINE_TIMES").unwrap_or(1))
}
