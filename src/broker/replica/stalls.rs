//! Counts and logs slow appends, and keeps the async runtime responsive during a slow append.
//!
//! An append writes directly on a runtime worker, because a thread handoff would cost more than the write. But while
//! that worker waits for the disk, the idle workers are parked, and nothing polls sockets and timers. A watchdog thread
//! therefore wakes an idle worker every [`TICK`] while an append is in progress. The watchdog is parked at other times.
//!
//! Appends never occupy every worker, because a hung disk would then stop heartbeats and health checks too. When all
//! workers but one are appending, the next append first hands its worker's tasks to another thread.
//!
//! A journal sync on a fast disk follows the same rules.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::MutexGuard;
use strandline_common::blocking::{self, DiskMutex};
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::STALL;
use strandline_common::supervisor::Supervisor;
use strandline_log::Log;
use strandline_metrics::Metrics;
use tokio::runtime::{Handle, RuntimeFlavor};

/// How often the watchdog checks for appends in progress.
const TICK: Duration = Duration::from_millis(5);

/// The number of appends and syncs that occupy a worker. It is process-wide, because embedded brokers share a runtime.
static OCCUPIED_WORKERS: AtomicUsize = AtomicUsize::new(0);

/// Measures the duration of one broker's appends.
pub(super) struct AppendStallMonitor {
    clock: SharedClock,
    metrics: Metrics,
    appends: Arc<InFlightAppendCounter>,
    /// The watchdog thread, started by the first append on a runtime. `None` for a single-threaded runtime.
    watchdog: OnceLock<Option<Thread>>,
}

#[derive(Default)]
struct InFlightAppendCounter {
    in_progress: AtomicUsize,
    /// Set when the monitor is dropped, to stop the watchdog.
    is_stopped: AtomicBool,
}

/// Counts an append until it is dropped.
struct InFlightAppendGuard<'a>(&'a AtomicUsize);

impl Drop for InFlightAppendGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl AppendStallMonitor {
    /// Creates a monitor. `clock` must be the socket clock, which tests do not advance manually.
    pub(super) fn new(clock: SharedClock, metrics: Metrics) -> AppendStallMonitor {
        AppendStallMonitor { clock, metrics, appends: Arc::default(), watchdog: OnceLock::new() }
    }

    /// Locks a partition, and returns the guard and the time spent waiting.
    pub(super) fn lock<'a, T>(&self, mutex: &'a DiskMutex<T>) -> (MutexGuard<'a, T>, Duration) {
        if let Some(guard) = mutex.try_lock() {
            return (guard, Duration::ZERO);
        }
        let began = self.clock.monotonic();
        (mutex.lock(), self.clock.monotonic().saturating_sub(began))
    }

    /// Runs an append that has already waited `lock_wait`, and reports a stall if the total time is too long.
    pub(super) fn append<T>(&self, log: &mut Log, lock_wait: Duration, append: impl FnOnce(&mut Log) -> T) -> T {
        let _in_progress = self.begin();
        let before = log_progress(log);
        let began = self.clock.monotonic();
        let result = leaving_a_worker_free(|| append(log));
        let duration = self.clock.monotonic().saturating_sub(began);

        if lock_wait + duration > STALL {
            if let Some(counters) = self.metrics.counters() {
                counters.append_stalls.add(1);
            }
            let ms = (lock_wait + duration).as_millis();
            let waited_for = stall_cause(lock_wait > duration, before, log_progress(log));
            tracing::info!(partition = %log.partition(), ms, waited_for, "an append stalled");
        }
        result
    }

    /// Runs a short sync on this worker, under the same watch as an append. Returns `None`, without running it, if no
    /// other worker is free.
    pub(super) fn try_sync_on_worker<T>(&self, sync: impl FnOnce() -> T) -> Option<T> {
        let _occupied = occupy_worker()?;
        let _in_progress = self.begin();
        Some(blocking::without_handoff(sync))
    }

    fn begin(&self) -> InFlightAppendGuard<'_> {
        self.appends.in_progress.fetch_add(1, Ordering::SeqCst);
        if let Some(Some(watchdog)) = self.watchdog.get().or_else(|| self.start_watchdog()) {
            watchdog.unpark();
        }
        InFlightAppendGuard(&self.appends.in_progress)
    }

    /// Starts the watchdog thread, at most once. Returns `None` outside a runtime, so that a later append retries.
    fn start_watchdog(&self) -> Option<&Option<Thread>> {
        let runtime = Handle::try_current().ok()?;
        Some(self.watchdog.get_or_init(|| watch(runtime, self.appends.clone())))
    }
}

impl Drop for AppendStallMonitor {
    fn drop(&mut self) {
        self.appends.is_stopped.store(true, Ordering::SeqCst);
        if let Some(Some(watchdog)) = self.watchdog.get() {
            watchdog.unpark();
        }
    }
}

/// Runs `append` on this thread, without occupying the runtime's last free worker.
fn leaving_a_worker_free<T>(append: impl FnOnce() -> T) -> T {
    match occupy_worker() {
        Some(_occupied) => append(),
        None => blocking::in_place(append),
    }
}

/// Counts this worker as occupied until the guard is dropped. Returns `None` if it is the last free worker.
fn occupy_worker() -> Option<InFlightAppendGuard<'static>> {
    let workers = Handle::try_current().map_or(usize::MAX, |runtime| runtime.metrics().num_workers());
    let occupy = |occupied: usize| (occupied + 1 < workers).then_some(occupied + 1);
    OCCUPIED_WORKERS.try_update(Ordering::SeqCst, Ordering::SeqCst, occupy).ok()?;
    Some(InFlightAppendGuard(&OCCUPIED_WORKERS))
}

/// Starts the watchdog. Returns `None` if it has no other thread to wake, or cannot be started.
fn watch(runtime: Handle, appends: Arc<InFlightAppendCounter>) -> Option<Thread> {
    if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
        return None;
    }
    let run = move || {
        while !appends.is_stopped.load(Ordering::SeqCst) {
            // Do not use the broker's clock: its timers depend on the stalled worker.
            thread::sleep(TICK);
            // While an append blocks its worker, the others may all be parked, and nothing would poll sockets or
            // timers.
            match appends.in_progress.load(Ordering::SeqCst) {
                0 => thread::park(),
                #[allow(clippy::disallowed_methods, reason = "the empty task only wakes a worker")]
                _ => drop(runtime.spawn(async {})),
            }
        }
    };
    Supervisor::default().spawn_thread("watchdog", run).ok().map(|started| started.thread().clone())
}

/// The state that reveals whether an append rolled or synced the log.
#[derive(Clone, Copy)]
struct LogProgress {
    segment_count: usize,
    recovery_point: i64,
}

fn log_progress(log: &Log) -> LogProgress {
    LogProgress { segment_count: log.segment_count(), recovery_point: log.recovery_point() }
}

/// Determines what an append waited for, from the [`log_progress`] before and after it.
fn stall_cause(is_lock: bool, before: LogProgress, after: LogProgress) -> &'static str {
    let has_rolled = after.segment_count > before.segment_count;
    let has_synced = after.recovery_point > before.recovery_point;

    if is_lock {
        "the lock of the partition"
    } else if has_rolled {
        "a new segment"
    } else if has_synced {
        "a sync"
    } else {
        "the write"
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use strandline_common::clock::{ManualClock, SystemClock};
    use strandline_common::ids::TopicPartition;
    use strandline_log::fs::memory::MemoryFs;
    use strandline_log::{FileCache, LogConfig, LogOptions};

    use super::*;
    use crate::tests::{NOW, batch};

    fn log() -> Log {
        let options = LogOptions {
            partition: TopicPartition::new("flights", 0),
            dir: "/data/flights-0".into(),
            config: LogConfig::default(),
            file_cache: FileCache::new(Arc::new(MemoryFs::new()), 8),
            recovery_point: 0,
            log_start_offset: 0,
            cleaned_to: 0,
            was_clean: false,
            now: 0,
        };
        Log::open(options).unwrap().0
    }

    #[test]
    fn append_stall_includes_lock_wait_time() {
        let clock = ManualClock::new(0);
        let metrics = Metrics::counting();
        let mut log = log();
        let stalls = AppendStallMonitor::new(clock.clone(), metrics.clone());
        for (lock_wait, took, count) in [(0, 50, 0), (0, 51, 1), (30, 30, 2), (10, 10, 2)] {
            stalls.append(&mut log, Duration::from_millis(lock_wait), |_| clock.advance(Duration::from_millis(took)));
            assert_eq!(metrics.counters().unwrap().append_stalls.get(), count);
        }
    }

    #[test]
    fn stall_cause_distinguishes_lock_roll_sync_and_write() {
        let mut log = log();
        let mut cause_of = |is_lock, work: fn(&mut Log)| {
            let before = log_progress(&log);
            log.append_as_leader(batch("EWR"), 0, NOW).unwrap();
            work(&mut log);
            stall_cause(is_lock, before, log_progress(&log))
        };
        assert_eq!(cause_of(false, |_| ()), "the write");
        assert_eq!(cause_of(false, |log| log.flush().unwrap()), "a sync");
        assert_eq!(cause_of(false, |log| log.roll(0).unwrap()), "a new segment");
        assert_eq!(cause_of(true, |_| ()), "the lock of the partition");
    }

    #[test]
    fn timers_fire_while_a_worker_is_blocked_in_an_append() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
        let mut log = log();
        let (fired, has_fired) = mpsc::channel();
        let appending = runtime.spawn(async move {
            let clock = SystemClock::shared();
            let stalls = AppendStallMonitor::new(clock.clone(), Metrics::default());
            let timer = clock.sleep(Duration::from_millis(100));
            tokio::spawn(async move {
                timer.await;
                fired.send(())
            });
            // The worker that drives the timers resumes this task, while the other worker stays parked.
            clock.sleep(Duration::from_millis(20)).await;
            stalls.append(&mut log, Duration::ZERO, |_| has_fired.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(runtime.block_on(appending).unwrap(), Ok(()));
    }

    #[test]
    fn tasks_run_while_more_appends_hang_than_there_are_workers() {
        const TIMEOUT: Duration = Duration::from_secs(60);
        for workers in [1, 2] {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).build().unwrap();
            let (began, has_begun) = mpsc::channel();

            // Each append hangs until its sender is dropped, and needs a free worker to begin.
            let mut releases = Vec::new();
            for _ in 0..workers + 2 {
                let (release, released) = mpsc::channel::<()>();
                releases.push(release);
                let began = began.clone();
                runtime.spawn(async move {
                    let stalls = AppendStallMonitor::new(SystemClock::shared(), Metrics::default());
                    stalls.append(&mut log(), Duration::ZERO, |_| {
                        began.send(()).unwrap();
                        released.recv()
                    })
                });
                assert_eq!(has_begun.recv_timeout(TIMEOUT), Ok(()), "with {workers} workers");
            }
        }
    }

    #[test]
    fn watchdog_thread_exits_when_the_monitor_is_dropped() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let _entered = runtime.enter();
        let clock = SystemClock::shared();
        let stalls = AppendStallMonitor::new(clock.clone(), Metrics::default());
        drop(stalls.begin());
        let appends = Arc::downgrade(&stalls.appends);
        assert_eq!(appends.strong_count(), 2);
        drop(stalls);
        while appends.strong_count() > 0 {
            assert!(clock.monotonic() < Duration::from_secs(60), "the thread still runs");
            thread::yield_now();
        }
    }
}
