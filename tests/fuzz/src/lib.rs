//! Shared code for the fuzz targets, including a counting allocator that turns excessive memory usage into a crash.
//!
//! libFuzzer's `-malloc_limit_mb` requires a sanitizer, which stable Rust lacks. Instead, any single allocation above
//! [`MAX_ALLOCATION`] fails, and [`within`] limits the peak memory usage of a closure.
//!
//! The main crate's `cargo test` builds this file as a separate test, which replays the inputs in `corpus` against each
//! target. That catches regressions of past findings without running a fuzzer.
#![allow(unsafe_code, unreachable_pub, clippy::unwrap_used)]

pub mod arrays;
pub mod targets;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The maximum size of a single allocation, in bytes. A larger allocation fails, which aborts the process.
pub const MAX_ALLOCATION: usize = 64 << 20;

static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

impl CountingAllocator {
    fn grow(&self, by: usize) {
        let live = LIVE.fetch_add(by, Relaxed) + by;
        PEAK.fetch_max(live, Relaxed);
    }
}

// SAFETY: every call is forwarded unchanged to the system allocator. This type only adds counting, and returns null for
// oversized requests, which the trait allows.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > MAX_ALLOCATION {
            return std::ptr::null_mut();
        }
        self.grow(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() > MAX_ALLOCATION {
            return std::ptr::null_mut();
        }
        self.grow(layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if size > MAX_ALLOCATION {
            return std::ptr::null_mut();
        }
        LIVE.fetch_sub(layout.size(), Relaxed);
        self.grow(size);
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Runs `work`, and panics if its peak memory usage exceeds the usage at entry by more than `bytes`.
pub fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let before = LIVE.load(Relaxed);
    PEAK.store(before, Relaxed);
    let result = work();
    let cost = PEAK.load(Relaxed).saturating_sub(before);
    assert!(cost <= bytes, "the work held {cost} bytes, it may hold {bytes}");
    result
}

/// Returns a copy of a producer snapshot with its CRC field set to the correct value.
pub fn seal_snapshot(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if let Some((head, body)) = bytes.split_at_mut_checked(6) {
        head[2..].copy_from_slice(&strandline_common::checksum::crc32c(body).to_be_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::targets;

    /// Runs the targets sequentially, because the allocator counts the memory of the whole process.
    #[test]
    fn targets_pass_on_every_corpus_input() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus");
        for (name, target) in targets::ALL {
            let mut files: Vec<_> = corpus.join(name).read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
            files.sort();
            assert!(!files.is_empty(), "{name} has no input");
            for file in files {
                // The test harness shows this output if the target panics.
                println!("{}", file.display());
                target(&std::fs::read(&file).unwrap());
            }
        }
    }
}
