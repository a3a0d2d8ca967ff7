//! Lets another thread observe and cancel blocking scan work.
//!
//! The monitor is thread-local, because a single call such as schema inference creates many readers from a source that
//! other calls share.

use std::cell::RefCell;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::shutdown::Shutdown;

thread_local! {
    static CURRENT: RefCell<Option<ScanMonitor>> = const { RefCell::new(None) };
}

/// How far a read or a search has advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetProgress {
    /// The number of offsets processed so far.
    pub done: u64,
    /// The total number of offsets to process.
    pub total: u64,
}

/// A handle to the scan work of one thread. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct ScanMonitor {
    cancellation: Shutdown,
    progress: Arc<Mutex<Option<OffsetProgress>>>,
}

/// Restores the thread's previous monitor, even after a panic.
struct MonitorGuard(Option<ScanMonitor>);

impl Drop for MonitorGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl ScanMonitor {
    /// Runs `work` on this thread under this monitor.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard = MonitorGuard(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// Cancels the monitored work: its current and future waits for the cluster fail.
    pub fn cancel(&self) {
        self.cancellation.begin();
    }

    /// Returns the progress of the current reader.
    pub fn progress(&self) -> Option<OffsetProgress> {
        *self.progress.lock()
    }
}

/// Publishes a reader's progress to this thread's monitor.
pub(crate) fn report(done: u64, total: u64) {
    CURRENT.with_borrow(|monitor| {
        if let Some(monitor) = monitor {
            *monitor.progress.lock() = Some(OffsetProgress { done, total });
        }
    });
}

/// Completes when the work of the polling thread is cancelled.
pub async fn cancelled() {
    match CURRENT.with_borrow(Clone::clone) {
        Some(monitor) => monitor.cancellation.begun().await,
        None => std::future::pending().await,
    }
}
