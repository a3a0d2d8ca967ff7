//! Detects nested reads of the image, which can deadlock. If a writer waits between the two, the inner read waits for
//! the writer, and the writer for the outer read. This is rare, so a debug build checks each read.

use std::cell::Cell;

thread_local! {
    static READS: Cell<bool> = const { Cell::new(false) };
}

/// A read of this thread, until it is dropped.
pub(super) struct MetadataImageReadGuard(());

impl MetadataImageReadGuard {
    /// Begins a read. Panics inside another read.
    pub(super) fn begin() -> MetadataImageReadGuard {
        assert!(
            !READS.replace(true),
            "the image was read during another read of this thread, which deadlocks if a write is waiting"
        );
        MetadataImageReadGuard(())
    }
}

impl Drop for MetadataImageReadGuard {
    fn drop(&mut self) {
        READS.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_reads_are_allowed() {
        drop(MetadataImageReadGuard::begin());
        drop(MetadataImageReadGuard::begin());
    }

    #[test]
    #[should_panic(expected = "during another read")]
    fn a_nested_read_panics() {
        let _outer = MetadataImageReadGuard::begin();
        let _inner = MetadataImageReadGuard::begin();
    }
}
