//! Prefetched reads from a directory-backed store, which are ready by the time a reader requests them.
//!
//! Their total size is limited. The oldest are dropped first, because their readers may have moved on.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The maximum number of prefetched bytes across all readers.
const MAX_PREFETCH_BYTES: u64 = 32 << 20;

/// The prefetches that no reader has claimed yet.
#[derive(Debug, Default)]
pub(super) struct RemoteSegmentPrefetcher {
    queue: Mutex<PrefetchQueue>,
}

#[derive(Debug, Default)]
struct PrefetchQueue {
    /// Ordered from oldest to newest.
    reads: VecDeque<PendingSegmentPrefetch>,
    bytes: u64,
}

#[derive(Debug)]
struct PendingSegmentPrefetch {
    object: String,
    position: u64,
    len: u64,
    result: oneshot::Receiver<Bytes>,
}

impl RemoteSegmentPrefetcher {
    /// Registers a prefetch. Returns the sender for its result, or `None` if the same prefetch is already registered.
    pub(super) fn register(&self, object: &str, position: u64, len: u64) -> Option<oneshot::Sender<Bytes>> {
        let mut queue = self.queue.lock();
        if queue.reads.iter().any(|read| read.position == position && read.object == object) {
            return None;
        }

        let (sender, result) = oneshot::channel();
        queue.reads.push_back(PendingSegmentPrefetch { object: object.to_owned(), position, len, result });
        queue.bytes += len;

        while queue.bytes > MAX_PREFETCH_BYTES
            && let Some(oldest) = queue.reads.pop_front()
        {
            queue.bytes -= oldest.len;
        }
        Some(sender)
    }

    /// Claims the prefetch at a position, and returns the receiver for its result. The receiver fails if the read
    /// failed.
    pub(super) fn claim(&self, object: &str, position: u64) -> Option<oneshot::Receiver<Bytes>> {
        let mut queue = self.queue.lock();
        let index = queue.reads.iter().position(|read| read.position == position && read.object == object)?;
        let read = queue.reads.remove(index)?;
        queue.bytes -= read.len;
        Some(read.result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetch_can_be_claimed_only_once() {
        let ahead = RemoteSegmentPrefetcher::default();
        let sender = ahead.register("a", 8, 4).unwrap();
        assert!(ahead.register("a", 8, 4).is_none());
        assert!(ahead.claim("b", 8).is_none() && ahead.claim("a", 0).is_none());
        sender.send(Bytes::from_static(b"read")).unwrap();
        assert_eq!(ahead.claim("a", 8).unwrap().try_recv().unwrap(), "read");
        assert!(ahead.claim("a", 8).is_none());
    }

    #[test]
    fn oldest_prefetches_are_evicted_beyond_the_limit() {
        let ahead = RemoteSegmentPrefetcher::default();
        let senders: Vec<_> =
            (0..5).map(|n| ahead.register("a", n * MAX_PREFETCH_BYTES / 4, MAX_PREFETCH_BYTES / 4).unwrap()).collect();
        assert!(senders[0].is_closed() && !senders[1].is_closed());
        assert!(ahead.claim("a", 0).is_none() && ahead.claim("a", MAX_PREFETCH_BYTES).is_some());
    }

    #[test]
    fn concurrent_prefetches_beyond_the_limit_leak_no_capacity() {
        let ahead = &RemoteSegmentPrefetcher::default();
        std::thread::scope(|scope| {
            for reader in 0..4_u64 {
                scope.spawn(move || {
                    let object = reader.to_string();
                    for position in 0..100 {
                        drop(ahead.register(&object, position, MAX_PREFETCH_BYTES / 4).unwrap());
                        if position < 50 {
                            drop(ahead.claim(&object, position));
                        }
                    }
                });
            }
        });

        let queue = ahead.queue.lock();
        assert_eq!(queue.reads.len(), 4);
        assert_eq!(queue.bytes, MAX_PREFETCH_BYTES);
    }
}
