//! Micro-benchmarks of the modules that every record passes through. They show which module causes a regression in
//! `make bench`.
//!
//! `make bench-micro` runs all of them, and `make bench-micro ONLY=log` runs those whose path contains `log`. Each file
//! measures one module. The output lists each benchmark by file and function, with its throughput where that applies.

#![allow(clippy::unwrap_used)]

mod log;
mod metadata;
mod network;
mod protocol;
mod record;
mod store;
mod tables;
mod thirty;

fn main() {
    divan::main();
}

/// A 1 MiB batch, large enough that clock resolution does not affect fast operations.
const LARGE: usize = 1 << 20;
/// Kafka's default `batch.size`.
const SMALL: usize = 16 << 10;
