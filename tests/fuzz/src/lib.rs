//! What the targets share: memory that is counted, so that asking for too much of it is a finding.
//!
//! libFuzzer's own `-malloc_limit_mb` needs a sanitizer, which stable Rust does not have; this does the same and more:
//! one allocation over [`MAX_ALLOCATION`] is refused, and [`within`] holds a piece of work to what it may cost.
//!
//! `cargo test` of the library builds this file as a test of its own, which gives each target the inputs that are kept for
//! it in `corpus`: a finding stays mended without a fuzzer.
#![allow(unsafe_code, unreachable_pub, clippy::unwrap_used)]

pub mod arrays;
pub mod targets;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The largest single allocation, in bytes; a larger one fails, and a failed one aborts.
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

// SAFETY: every call goes to the system's allocator as it came; what is added is counting, and null for what is too
// large, which the trait allows.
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

/// Runs `work`, and panics if at any moment it held more than `bytes` beyond what was there before.
pub fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let before = LIVE.load(Relaxed);
    PEAK.store(before, Relaxed);
    let result = work();
    let cost = PEAK.load(Relaxed).saturating_sub(before);
    assert!(cost <= bytes, "the work held {cost} bytes, it may hold {bytes}");
    result
}

/// A producer snapshot's bytes with the CRC that fits, at the place where it stands.
pub fn seal_snapshot(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if let Some((head, body)) = bytes.split_at_mut_checked(6) {
        head[2..].copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::targets;

    /// One after the other, because the memory of the whole process is counted.
    #[test]
    fn targets_pass_on_every_corpus_input() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus");
        for (name, target) in targets::ALL {
            let mut files: Vec<_> = corpus.join(name).read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
            files.sort();
            assert!(!files.is_empty(), "{name} has no input");
            for file in files {
                // Shown if the target panics.
                println!("{}", file.display());
                target(&std::fs::read(&file).unwrap());
            }
        }
    }
}
