//! Blocking disk I/O on a runtime thread, without stalling the thread's other tasks.
//!
//! A runtime has few threads. If they all block on an fsync, or on a lock that is held during an fsync, then timers,
//! signals and controller heartbeats stall too, and a slow disk looks like a dead node.

use std::cell::Cell;
use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Builder, Handle, RuntimeFlavor};

/// A lock that is held for longer than this is probably held during a sync.
const BRIEF_LOCK_WAIT: Duration = Duration::from_millis(2);

thread_local! {
    /// Whether this thread is inside [`without_handoff`].
    static KEEPS_TASKS: Cell<bool> = const { Cell::new(false) };
}

/// Returns a builder for a runtime that hosts brokers. It has one worker per core and a spare one, unless
/// `TOKIO_WORKER_THREADS` sets the number.
///
/// An append that would occupy the last free worker runs [`in_place`], which costs more than the append itself. The
/// spare worker lets every core append without that cost.
pub fn runtime_builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cores = available_parallelism().map_or(1, NonZero::get);
        builder.worker_threads(cores + 1);
    }
    builder
}

/// Runs `work`, which may block on disk I/O. On a multi-threaded runtime, another thread takes over this thread's
/// tasks.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) if !KEEPS_TASKS.get() => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs `work` with [`in_place`] disabled, for I/O that takes about as long as a handoff to another thread. The caller
/// must keep the runtime responsive in case `work` stalls.
pub fn without_handoff<T>(work: impl FnOnce() -> T) -> T {
    struct RestoreOnDrop(bool);

    impl Drop for RestoreOnDrop {
        fn drop(&mut self) {
            KEEPS_TASKS.set(self.0);
        }
    }

    let _restore = RestoreOnDrop(KEEPS_TASKS.replace(true));
    work()
}

/// A mutex that may be held across blocking disk I/O.
#[derive(Debug)]
pub struct DiskMutex<T>(Mutex<T>);

impl<T> DiskMutex<T> {
    /// Creates an unlocked mutex that holds `value`.
    pub fn new(value: T) -> DiskMutex<T> {
        DiskMutex(Mutex::new(value))
    }

    /// Acquires the lock. If it is not available quickly, continues to wait via [`in_place`].
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock_for(BRIEF_LOCK_WAIT).unwrap_or_else(|| in_place(|| self.0.lock()))
    }

    /// Acquires the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    /// Acquires the lock, or returns `None` after waiting for `time`.
    pub fn try_lock_for(&self, time: Duration) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock_for(time)
    }

    /// Returns a mutable reference to the value, without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// A reader-writer lock that may be held across blocking disk I/O.
#[derive(Debug)]
pub struct DiskRwLock<T>(RwLock<T>);

impl<T> DiskRwLock<T> {
    /// Creates an unlocked lock that holds `value`.
    pub fn new(value: T) -> DiskRwLock<T> {
        DiskRwLock(RwLock::new(value))
    }

    /// Acquires a shared lock. If it is not available quickly, continues to wait via [`in_place`].
    #[inline]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.try_read_for(BRIEF_LOCK_WAIT).unwrap_or_else(|| in_place(|| self.0.read()))
    }

    /// Acquires the exclusive lock. If it is not available quickly, continues to wait via [`in_place`].
    #[inline]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.try_write_for(BRIEF_LOCK_WAIT).unwrap_or_else(|| in_place(|| self.0.write()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    #[test]
    fn other_tasks_run_while_the_only_thread_waits_for_the_lock() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let mutex = Arc::new(DiskMutex::new(()));
        let (sender, events) = mpsc::channel();
        let (held, shared, other) = (mutex.lock(), mutex.clone(), sender.clone());
        runtime.spawn(async move {
            tokio::spawn(async move { other.send("other task") });
            drop(shared.lock());
            sender.send("locked")
        });
        assert_eq!(events.recv_timeout(Duration::from_secs(60)), Ok("other task"));
        drop(held);
        assert_eq!(events.recv(), Ok("locked"));
    }
}
