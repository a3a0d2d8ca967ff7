//! Requests that wait for a partition to grow.
//!
//! A request that finds too few records registers a [`PartitionWaiter`] and a target offset with each partition that it
//! needs, checks once more, and sleeps. When that offset is reached, the waiter is woken and removed. A request that
//! still has too few records registers again. The lists hold weak references, and abandoned waiters are pruned before a
//! list would reallocate.
//!
//! A follower may fetch thousands of partitions, few of which have new records. Its session therefore registers a
//! [`FetchSessionPartitionWatch`] with each partition once. A change adds the watch's number to the session's
//! [`ChangedSessionPartitions`], and only those partitions are read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use strandline_common::ids::Offset;
use tokio::sync::Notify;

/// A waiting request, possibly for many partitions.
#[derive(Debug, Default)]
pub struct PartitionWaiter {
    notify: Notify,
}

impl PartitionWaiter {
    /// Creates a waiter that is not registered yet.
    pub fn new() -> Arc<PartitionWaiter> {
        Arc::default()
    }

    /// Waits until the waiter is woken. Returns immediately if it was woken since the last call.
    pub async fn woken(&self) {
        self.notify.notified().await;
    }

    /// Wakes the request.
    pub fn wake(&self) {
        self.notify.notify_one();
    }
}

/// The waiters of one partition, with the offsets that they wait for.
#[derive(Debug, Default)]
pub(super) struct PartitionWaiters {
    list: Mutex<Vec<(Offset, Weak<PartitionWaiter>)>>,
    /// The number of wake-ups so far. It changes only while `list` is locked.
    version: AtomicU64,
}

impl PartitionWaiters {
    /// Returns a number that changes with every wake-up, even if nothing was waiting.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Registers `waiter` until `offset` is reached. Returns the version at the time of the registration.
    pub(super) fn add(&self, waiter: &Arc<PartitionWaiter>, offset: Offset) -> u64 {
        let mut list = self.list.lock();
        if list.len() == list.capacity() {
            list.retain(|(_, waiter)| waiter.strong_count() > 0);
        }
        list.push((offset, Arc::downgrade(waiter)));
        self.version()
    }

    /// Waits until `result` returns a value. It must do so once `offset` is reached.
    pub(super) async fn until<T>(&self, offset: Offset, result: impl Fn() -> Option<T>) -> T {
        if let Some(result) = result() {
            return result;
        }

        let waiter = PartitionWaiter::new();
        loop {
            // Register before checking, so that a wakeup between the two steps is not lost.
            self.add(&waiter, offset);
            if let Some(result) = result() {
                return result;
            }
            waiter.woken().await;
        }
    }

    /// Wakes and removes the waiters whose target offset is at most `offset`.
    pub(super) fn wake(&self, offset: Offset) {
        let mut list = self.list.lock();
        self.version.store(self.version() + 1, Ordering::Release);
        list.retain(|(wanted, waiter)| {
            let is_due = *wanted <= offset;
            if is_due && let Some(waiter) = waiter.upgrade() {
                waiter.wake();
            }
            !is_due
        });
    }

    /// Wakes and removes all waiters, regardless of their target offsets.
    pub(super) fn wake_all(&self) {
        self.wake(Offset::MAX);
    }
}

/// The changed partitions of a session.
#[derive(Debug, Default)]
pub struct ChangedSessionPartitions {
    marked: Mutex<Vec<usize>>,
    waiter: PartitionWaiter,
}

impl ChangedSessionPartitions {
    /// Creates an empty set for a new session.
    pub fn new() -> Arc<ChangedSessionPartitions> {
        Arc::default()
    }

    /// Returns the numbers of the watches that were marked since the last call.
    pub fn take_marked(&self) -> Vec<usize> {
        std::mem::take(&mut *self.marked.lock())
    }

    /// Waits until a watch is marked. Returns immediately if one was marked since the last call.
    pub async fn woken(&self) {
        self.waiter.woken().await;
    }

    /// Wakes the session without marking a partition.
    pub fn wake(&self) {
        self.waiter.wake();
    }
}

/// A fetch session's watch on one partition. Dropping it ends the watch.
#[derive(Debug)]
pub struct FetchSessionPartitionWatch {
    changed_partitions: Arc<ChangedSessionPartitions>,
    slot: usize,
    is_marked: AtomicBool,
}

impl FetchSessionPartitionWatch {
    /// Creates a watch that reports `slot` to `marks`. It starts out marked, because the partition has not been read
    /// yet.
    pub fn new(marks: &Arc<ChangedSessionPartitions>, slot: usize) -> Arc<FetchSessionPartitionWatch> {
        Arc::new(FetchSessionPartitionWatch {
            changed_partitions: marks.clone(),
            slot,
            is_marked: AtomicBool::new(true),
        })
    }

    /// Clears the mark. Call it before reading the partition, so that later changes mark the watch again.
    pub fn clear_mark(&self) {
        self.is_marked.store(false, Ordering::SeqCst);
    }

    fn mark(&self) {
        if !self.is_marked.swap(true, Ordering::SeqCst) {
            self.changed_partitions.marked.lock().push(self.slot);
            self.changed_partitions.waiter.wake();
        }
    }
}

/// The watches of one partition.
#[derive(Debug, Default)]
pub(super) struct FetchSessionPartitionWatches {
    list: Mutex<Vec<Weak<FetchSessionPartitionWatch>>>,
}

impl FetchSessionPartitionWatches {
    pub(super) fn add(&self, watch: &Arc<FetchSessionPartitionWatch>) {
        let mut list = self.list.lock();
        list.retain(|watch| watch.strong_count() > 0);
        list.push(Arc::downgrade(watch));
    }

    /// Marks all watches.
    pub(super) fn mark(&self) {
        for watch in self.list.lock().iter().filter_map(Weak::upgrade) {
            watch.mark();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wake_between_check_and_sleep_is_not_lost() {
        let waiters = PartitionWaiters::default();
        let waiter = PartitionWaiter::new();
        waiters.add(&waiter, 1);
        waiters.wake(1);
        waiter.woken().await;
    }

    #[tokio::test]
    async fn only_waiters_whose_offset_is_reached_are_woken() {
        let waiters = PartitionWaiters::default();
        let early = PartitionWaiter::new();
        let late = PartitionWaiter::new();
        waiters.add(&early, 5);
        waiters.add(&late, 6);
        waiters.wake(5);
        early.woken().await;
        assert!(futures_util::FutureExt::now_or_never(late.woken()).is_none());
        waiters.wake_all();
        late.woken().await;
    }

    #[tokio::test]
    async fn a_watch_is_marked_once_until_it_is_checked() {
        let watches = FetchSessionPartitionWatches::default();
        let marks = ChangedSessionPartitions::new();
        let first = FetchSessionPartitionWatch::new(&marks, 1);
        let second = FetchSessionPartitionWatch::new(&marks, 2);
        watches.add(&first);
        watches.add(&second);
        watches.mark();
        assert_eq!(marks.take_marked(), [0; 0], "nothing is known of it yet anyway");
        first.clear_mark();
        watches.mark();
        watches.mark();
        marks.woken().await;
        assert_eq!(marks.take_marked(), [1]);
        drop((first, second));
        watches.add(&FetchSessionPartitionWatch::new(&marks, 3));
        assert_eq!(watches.list.lock().len(), 1);
    }

    #[test]
    fn dropped_waiters_are_removed() {
        let waiters = PartitionWaiters::default();
        for _ in 0..10_000 {
            waiters.add(&PartitionWaiter::new(), 0);
        }
        assert!(waiters.list.lock().len() < 100);
    }

    #[test]
    fn version_changes_on_every_wake() {
        let waiters = PartitionWaiters::default();
        let waiter = PartitionWaiter::new();
        let before_read = waiters.version();
        waiters.wake(1);

        let registered = waiters.add(&waiter, 0);
        assert_ne!(registered, before_read);
        assert_eq!(waiters.version(), registered);

        waiters.wake_all();
        assert_ne!(waiters.version(), registered);
    }
}
