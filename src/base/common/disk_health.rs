//! Judges a node's disk by how long its writes and syncs take. Every decision about a disk derives from [`DiskHealth`].
//!
//! A saturated disk makes every sync wait, but moving its partitions would not help. Waiting therefore counts against
//! a disk only if it stores little data in the meantime.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::SharedClock;

/// An operation that takes longer than this has stalled.
pub const STALL: Duration = Duration::from_millis(50);
/// A disk is [`DiskHealth::Stuck`] once an operation has waited for this long without any progress.
pub const STUCK_AFTER: Duration = Duration::from_secs(2);
/// A disk is [`DiskHealth::Hung`] once an operation has waited for this long without any progress.
pub const HUNG_AFTER: Duration = Duration::from_secs(5);

/// Storing this many bytes counts as progress.
const PROGRESS_BYTES: u64 = 1 << 20;
/// The longest wait that progress can excuse, because a single file can hang while the others work.
const MAX_EXCUSED_WAIT: Duration = Duration::from_secs(30);
/// The rate at which a healthy disk is assumed to work off the bytes of its pending operations.
const PENDING_BYTES_PER_SECOND: u64 = 32 << 20;

/// How long a completed operation counts.
const WINDOW: Duration = Duration::from_secs(30);
/// The total duration of the stalls in the window at which a disk is busy. It is far below [`SLOW_TOTAL`], so that of
/// several equally loaded disks, all are busy before the first is slow.
const BUSY_TOTAL: Duration = Duration::from_secs(1);
/// An operation is slow if it takes this long, plus the time to store the concurrent data at [`SLOW_BYTES_PER_SECOND`].
const SLOW_OPERATION: Duration = Duration::from_millis(250);
const SLOW_BYTES_PER_SECOND: u64 = 4 << 20;
/// The number and the total duration of the slow operations in the window at which a disk is slow.
const SLOW_COUNT: usize = 3;
const SLOW_TOTAL: Duration = Duration::from_secs(5);

/// The state of a disk, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    /// Operations complete promptly.
    Healthy,
    /// The disk is near its limit, so it should not receive another broker's partitions.
    Busy,
    /// Operations are repeatedly slow, although the disk stores little.
    Slow,
    /// The disk has stopped making progress, so other brokers should lead its partitions.
    Stuck,
    /// The disk has been stuck for so long that its node should leave the cluster.
    Hung,
}

/// Times the writes and syncs of one disk.
pub struct DiskMonitor {
    clock: SharedClock,
    /// Returns a counter that advances while background writeback makes progress.
    writeback_progress: Box<dyn Fn() -> u64 + Send + Sync>,
    activity: Mutex<DiskActivity>,
}

/// Times an operation until it is dropped.
#[must_use = "the operation ends when this is dropped"]
#[derive(Debug)]
pub struct DiskOperationTimer<'a> {
    monitor: &'a DiskMonitor,
    operation: PendingOperation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingOperation {
    began_at: Duration,
    bytes: u64,
    is_sync: bool,
    /// [`DiskActivity::stored_bytes`] when the operation began.
    stored_before: u64,
}

/// The state machine behind [`DiskMonitor`].
#[derive(Debug, Default)]
struct DiskActivity {
    pending: Vec<PendingOperation>,
    /// The total size of all completed syncs.
    stored_bytes: u64,
    stored_at_last_progress: u64,
    last_writeback_progress: u64,
    last_progress_at: Duration,
    stalls: RecentOperations,
    slow_operations: RecentOperations,
    stalled_sync_count: u64,
}

/// The start and end times of the recent operations. Overlapping ones count once, because they waited for one cause.
#[derive(Debug, Default)]
struct RecentOperations(VecDeque<(Duration, Duration)>);

impl RecentOperations {
    fn add(&mut self, began_at: Duration, now: Duration) {
        while self.0.pop_front_if(|(_, ended_at)| now >= *ended_at + WINDOW).is_some() {}
        if self.0.back().is_none_or(|(_, ended_at)| *ended_at <= began_at) {
            self.0.push_back((began_at, now));
        }
    }

    fn durations(&self, now: Duration) -> impl Iterator<Item = Duration> + Clone {
        let recent = self.0.iter().filter(move |(_, ended_at)| now < *ended_at + WINDOW);
        recent.map(|(began_at, ended_at)| *ended_at - *began_at)
    }
}

fn transfer_time(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / bytes_per_second)
}

impl DiskActivity {
    fn end(&mut self, operation: PendingOperation, now: Duration) {
        if let Some(index) = self.pending.iter().position(|pending| *pending == operation) {
            self.pending.swap_remove(index);
        }
        if operation.is_sync {
            self.stored_bytes += operation.bytes;
        }
        if self.stored_bytes >= self.stored_at_last_progress + PROGRESS_BYTES {
            self.stored_at_last_progress = self.stored_bytes;
            self.last_progress_at = now;
        }

        let duration = now.saturating_sub(operation.began_at);
        if duration <= STALL {
            return;
        }
        self.stalls.add(operation.began_at, now);
        self.stalled_sync_count += u64::from(operation.is_sync);

        let stored_meanwhile = self.stored_bytes - operation.stored_before;
        if duration >= SLOW_OPERATION + transfer_time(stored_meanwhile, SLOW_BYTES_PER_SECOND) {
            self.slow_operations.add(operation.began_at, now);
        }
    }

    fn longest_wait(&self, now: Duration) -> Duration {
        self.pending.iter().map(|operation| now.saturating_sub(operation.began_at)).max().unwrap_or_default()
    }

    fn slow_operation_time(&self, now: Duration) -> Option<Duration> {
        let durations = self.slow_operations.durations(now);
        let count = durations.clone().count();
        let total: Duration = durations.sum();
        (count >= SLOW_COUNT && total >= SLOW_TOTAL).then(|| total / count as u32)
    }

    fn health(&mut self, writeback_progress: u64, now: Duration) -> DiskHealth {
        if std::mem::replace(&mut self.last_writeback_progress, writeback_progress) != writeback_progress {
            self.last_progress_at = now;
        }

        let wait = self.longest_wait(now);
        let wait_without_progress = wait.min(now.saturating_sub(self.last_progress_at));
        let pending_bytes = self.pending.iter().map(|operation| operation.bytes).sum();
        let unexplained_wait = wait_without_progress
            .max(wait.saturating_sub(MAX_EXCUSED_WAIT))
            .saturating_sub(transfer_time(pending_bytes, PENDING_BYTES_PER_SECOND));

        if unexplained_wait >= HUNG_AFTER {
            DiskHealth::Hung
        } else if unexplained_wait >= STUCK_AFTER {
            DiskHealth::Stuck
        } else if self.slow_operation_time(now).is_some() {
            DiskHealth::Slow
        } else if self.stalls.durations(now).sum::<Duration>() >= BUSY_TOTAL {
            DiskHealth::Busy
        } else {
            DiskHealth::Healthy
        }
    }
}

impl DiskMonitor {
    /// Creates a monitor. `clock` must be the socket clock, which tests do not advance manually.
    pub fn new(clock: SharedClock, writeback_progress: impl Fn() -> u64 + Send + Sync + 'static) -> DiskMonitor {
        DiskMonitor { clock, writeback_progress: Box::new(writeback_progress), activity: Mutex::default() }
    }

    /// Starts timing a write of `bytes` to the page cache, or a change to a directory.
    pub fn time_write(&self, bytes: u64) -> DiskOperationTimer<'_> {
        self.begin(bytes, false)
    }

    /// Starts timing a sync that stores `bytes`.
    pub fn time_sync(&self, bytes: u64) -> DiskOperationTimer<'_> {
        self.begin(bytes, true)
    }

    fn begin(&self, bytes: u64, is_sync: bool) -> DiskOperationTimer<'_> {
        let began_at = self.clock.monotonic();
        let mut activity = self.activity.lock();
        let operation = PendingOperation { began_at, bytes, is_sync, stored_before: activity.stored_bytes };
        activity.pending.push(operation);
        DiskOperationTimer { monitor: self, operation }
    }

    /// Returns the disk's current state.
    pub fn health(&self) -> DiskHealth {
        let writeback_progress = (self.writeback_progress)();
        self.activity.lock().health(writeback_progress, self.clock.monotonic())
    }

    /// Returns the age of the oldest pending operation, whatever its cause.
    pub fn longest_wait(&self) -> Duration {
        self.activity.lock().longest_wait(self.clock.monotonic())
    }

    /// Returns the mean duration of the recent slow operations, if there are enough for [`DiskHealth::Slow`].
    pub fn slow_operation_time(&self) -> Option<Duration> {
        self.activity.lock().slow_operation_time(self.clock.monotonic())
    }

    /// Returns how many syncs have taken longer than [`STALL`].
    pub fn stalled_sync_count(&self) -> u64 {
        self.activity.lock().stalled_sync_count
    }
}

impl Drop for DiskOperationTimer<'_> {
    fn drop(&mut self) {
        let now = self.monitor.clock.monotonic();
        self.monitor.activity.lock().end(self.operation, now);
    }
}

impl fmt::Debug for DiskMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskMonitor").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::clock::ManualClock;

    const MIB: u64 = 1 << 20;

    fn monitor() -> (DiskMonitor, impl Fn(u64)) {
        let clock = ManualClock::new(0);
        (DiskMonitor::new(clock.clone(), || 0), move |millis| clock.advance(Duration::from_millis(millis)))
    }

    #[test]
    fn repeated_syncs_are_judged_by_duration_and_size_until_the_window_expires() {
        for (millis, bytes, count, expected) in [
            (40, 0, 500, DiskHealth::Healthy),
            (100, 0, 9, DiskHealth::Healthy),
            (100, 0, 10, DiskHealth::Busy),
            (200, 0, 99, DiskHealth::Busy),
            (300, 0, 16, DiskHealth::Busy),
            (300, 0, 17, DiskHealth::Slow),
            (2_000, 0, 3, DiskHealth::Slow),
            (9_000, 0, 2, DiskHealth::Busy),
            // One of three brokers that saturate a volume of 125 MB/s.
            (1_000, 40 * MIB, 30, DiskHealth::Busy),
        ] {
            let (monitor, pass) = monitor();
            for _ in 0..count {
                let _timer = monitor.time_sync(bytes);
                pass(millis);
            }

            assert_eq!(monitor.health(), expected, "{count} syncs of {millis} ms");
            let mean = (expected == DiskHealth::Slow).then_some(Duration::from_millis(millis));
            assert_eq!(monitor.slow_operation_time(), mean);
            assert_eq!(monitor.stalled_sync_count(), if millis > 50 { count } else { 0 });

            pass(30_000);
            assert_eq!(monitor.health(), DiskHealth::Healthy);
        }
    }

    #[test]
    fn concurrent_syncs_share_one_stall() {
        let (monitor, pass) = monitor();
        let timers: Vec<_> = (0..16).map(|_| monitor.time_sync(0)).collect();
        pass(900);
        drop(timers);
        assert_eq!(monitor.health(), DiskHealth::Healthy);
    }

    #[test]
    fn a_pending_operation_is_stuck_and_then_hung_although_small_syncs_complete() {
        let (monitor, pass) = monitor();
        let timer = monitor.time_write(100);
        for (millis, expected) in [(1_999, DiskHealth::Healthy), (1, DiskHealth::Stuck), (3_000, DiskHealth::Hung)] {
            pass(millis);
            drop(monitor.time_sync(4_096));
            assert_eq!(monitor.health(), expected);
        }

        drop(timer);
        assert_eq!(monitor.health(), DiskHealth::Busy);
    }

    #[test]
    fn progress_excuses_a_wait_of_up_to_thirty_seconds() {
        let (monitor, pass) = monitor();
        let _timer = monitor.time_sync(0);
        for second in 1..=32 {
            pass(1_000);
            drop(monitor.time_sync(MIB));
            assert_eq!(monitor.health() == DiskHealth::Stuck, second == 32);
        }
    }

    #[test]
    fn a_large_sync_and_background_writeback_explain_a_wait() {
        let clock = ManualClock::new(0);
        let steps = Arc::new(AtomicU64::new(0));
        let read_steps = steps.clone();
        let monitor = DiskMonitor::new(clock.clone(), move || read_steps.load(Ordering::Relaxed));
        let _timer = monitor.time_sync(320 * MIB);

        clock.advance(Duration::from_secs(11));
        assert_eq!(monitor.health(), DiskHealth::Healthy);
        clock.advance(Duration::from_secs(1));
        assert_eq!(monitor.health(), DiskHealth::Stuck);
        steps.store(1, Ordering::Relaxed);
        assert_eq!(monitor.health(), DiskHealth::Healthy);
    }
}
