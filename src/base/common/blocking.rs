//! Waiting for the disk on a thread of the runtime, without stopping its other tasks.
//!
//! A runtime has one thread for each core. If those wait for syncs, or for a lock whose holder does, then timers, signals
//! and the controller's heartbeats wait too, and a slow disk looks like a dead node.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A lock that is held for longer than this is probably held during a sync.
const BRIEF_LOCK_WAIT: Duration = Duration::from_millis(2);

/// Runs work that may wait for the disk. Another thread takes over this one's tasks, if the runtime can have several.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// A mutex whose holder may wait for the disk.
#[derive(Debug)]
pub struct DiskMutex<T>(Mutex<T>);

impl<T> DiskMutex<T> {
    /// Creates it.
    pub fn new(value: T) -> DiskMutex<T> {
        DiskMutex(Mutex::new(value))
    }

    /// Waits for the lock; [`in_place`] if that takes long.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock_for(BRIEF_LOCK_WAIT).unwrap_or_else(|| in_place(|| self.0.lock()))
    }

    /// Returns the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    /// Returns the lock if it is free within this time.
    pub fn try_lock_for(&self, time: Duration) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock_for(time)
    }

    /// Returns the value, which needs no lock.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// A lock for several readers or one writer, who may wait for the disk.
#[derive(Debug)]
pub struct DiskRwLock<T>(RwLock<T>);

impl<T> DiskRwLock<T> {
    /// Creates it.
    pub fn new(value: T) -> DiskRwLock<T> {
        DiskRwLock(RwLock::new(value))
    }

    /// Waits for a shared lock; [`in_place`] if that takes long.
    #[inline]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.try_read_for(BRIEF_LOCK_WAIT).unwrap_or_else(|| in_place(|| self.0.read()))
    }

    /// Waits for the exclusive lock; [`in_place`] if that takes long.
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
        let (mutex, (sender, events)) = (Arc::new(DiskMutex::new(())), mpsc::channel());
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
