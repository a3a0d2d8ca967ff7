//! Detects nested reads of the image, which can deadlock: if a writer queues between the two reads, the inner read
//! waits for the writer, which waits for the outer read. The deadlock is rare, so debug builds check every read.

use std::cell::Cell;

thread_local! {
    static READS: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as reading the image until the guard is dropped.
pub(super) struct MetadataImageReadGuard(());

impl MetadataImageReadGuard {
    /// Starts a read. Panics if this thread is already reading the image.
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
