//! Measures the controller's CPU time and memory for 30 brokers and 100,000 partitions. Prints one line of JSON for
//! `make bench`.
//!
//! Memory is the growth in resident set size, as reported by Linux, after building the metadata image and dropping its
//! records.

#![allow(clippy::unwrap_used)]

use std::hint::black_box;
use std::time::Instant;

use strandline_metadata::plan;

#[path = "micro/thirty.rs"]
mod thirty;

/// The number of runs; the result is the median.
const ROUNDS: usize = 21;

fn main() {
    let before = resident();
    let image = thirty::image();
    let partitions: usize = image.topics().map(|topic| topic.partitions.len()).sum();
    let bytes = resident().saturating_sub(before) / u64::try_from(partitions).unwrap();
    let planned = median(|| {
        let start = Instant::now();
        black_box(plan::fence_broker(black_box(&image), 7));
        start.elapsed().as_secs_f64()
    });
    let records = plan::fence_broker(&image, 7);
    let applied = median(|| {
        let mut image = image.clone();
        let start = Instant::now();
        records.iter().for_each(|record| image.apply(record).unwrap());
        start.elapsed().as_secs_f64()
    });
    println!(
        r#"{{"large plan": {:.3}, "large apply": {:.3}, "large memory": {bytes}, "large changes": {}}}"#,
        planned * 1e3,
        applied * 1e3,
        records.len(),
    );
}

fn median(mut measure: impl FnMut() -> f64) -> f64 {
    let mut samples: Vec<f64> = (0..ROUNDS).map(|_| measure()).collect();
    samples.sort_by(f64::total_cmp);
    samples[ROUNDS / 2]
}

/// Returns the resident memory of this process in bytes.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
