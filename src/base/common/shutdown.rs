//! A shutdown signal for all of a broker's tasks, and a way to wait for them to exit.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::supervisor::Supervisor;

/// Signals the shutdown to all clones, and tracks the tasks that must end.
///
/// Clones share one signal. [`Shutdown::finish`] waits for the tasks that were started with [`Shutdown::spawn`].
#[derive(Debug, Clone)]
pub struct Shutdown {
    signal: Arc<watch::Sender<bool>>,
    tasks: Arc<Mutex<JoinSet<()>>>,
    supervisor: Supervisor,
}

/// A guard that signals shutdown when dropped.
#[derive(Debug)]
pub struct ShutdownOnDrop(Shutdown);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        self.0.begin();
    }
}

impl Default for Shutdown {
    fn default() -> Shutdown {
        Shutdown::supervised_by(Supervisor::default())
    }
}

impl Shutdown {
    /// Creates a signal that has not been sent yet.
    pub fn new() -> Shutdown {
        Shutdown::default()
    }

    /// Creates a signal whose tasks report their panics to `supervisor`.
    pub fn supervised_by(supervisor: Supervisor) -> Shutdown {
        Shutdown { signal: Arc::new(watch::channel(false).0), tasks: Arc::default(), supervisor }
    }

    /// Returns the supervisor that the spawned tasks report to.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Creates a signal that is sent when the returned guard is dropped. A task that waits for blocking work holds the
    /// guard, so that the work stops when the task ends, even if the task is aborted.
    pub fn scoped() -> (Shutdown, ShutdownOnDrop) {
        let signal = Shutdown::new();
        (signal.clone(), ShutdownOnDrop(signal))
    }

    /// Awaits `work` and returns its result, or `None` if shutdown is signaled first.
    pub async fn unless_begun<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = self.begun() => None,
        }
    }

    /// Sends the signal. A second call has no effect.
    pub fn begin(&self) {
        self.signal.send_replace(true);
    }

    /// Returns whether the signal was sent.
    pub fn has_begun(&self) -> bool {
        *self.signal.borrow()
    }

    /// Waits until the signal is sent. Returns immediately if it already was.
    pub async fn begun(&self) {
        let mut receiver = self.signal.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = receiver.wait_for(|begun| *begun).await;
    }

    /// Starts a supervised task that [`Shutdown::finish`] waits for. The task must end soon after the signal.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, because the runtime's task code is monomorphized for each future type.
        self.spawn_boxed(task.boxed());
    }

    #[track_caller]
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let mut tasks = self.tasks.lock();
        // Removes finished tasks, so that short tasks do not accumulate.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(self.supervisor.supervise(task));
    }

    /// Runs `work` on a blocking thread. Returns `None` if the runtime shuts down before the work starts. A panic
    /// propagates to the caller.
    ///
    /// [`Shutdown::finish`] waits for this work even if the caller no longer waits for its result, because it may hold
    /// files open.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn_blocking(Box::new(move || {
            // If the caller has stopped waiting, only the supervisor can report a panic.
            if let Err(Err(panic)) = sender.send(catch_unwind(AssertUnwindSafe(work))) {
                resume_unwind(panic);
            }
        }));
        receiver.await.ok().map(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Starts supervised work on a blocking thread, without waiting for it. [`Shutdown::finish`] waits for it.
    #[track_caller]
    pub fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_blocking(self.supervisor.supervise_blocking(work));
    }

    /// Aborts every task immediately, as a process exit would, and waits until all have stopped. Blocking work cannot
    /// be aborted, so this waits for it to finish.
    pub async fn abort(&self) {
        loop {
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            if tasks.is_empty() {
                break;
            }
            tasks.abort_all();
            while tasks.join_next().await.is_some() {}
        }
        // Send the signal too, for clones that check it later.
        self.begin();
    }

    /// Sends the signal and waits until every task has ended.
    pub async fn finish(&self) {
        self.begin();
        loop {
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            if tasks.is_empty() {
                return;
            }
            while tasks.join_next().await.is_some() {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn finish_waits_for_every_task() {
        let shutdown = Shutdown::new();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let signal = shutdown.clone();
        shutdown.spawn(async move {
            signal.begun().await;
            let _ = sender.send(());
        });
        assert!(!shutdown.has_begun());
        shutdown.finish().await;
        receiver.await.unwrap();
    }

    #[tokio::test]
    async fn abort_cancels_tasks_that_never_finish() {
        let shutdown = Shutdown::new();
        let held = Arc::new(());
        let holding = held.clone();
        shutdown.spawn(async move {
            let _holding = holding;
            std::future::pending::<()>().await;
        });
        shutdown.abort().await;
        assert!(Arc::strong_count(&held) == 1 && shutdown.has_begun());
    }

    #[tokio::test]
    async fn finish_waits_for_detached_work() {
        let shutdown = Shutdown::new();
        let held = Arc::new(());
        let (go, gone) = std::sync::mpsc::channel::<()>();
        let work = {
            let held = held.clone();
            move || {
                let _held = held;
                gone.recv().unwrap();
            }
        };
        {
            let working = shutdown.blocking(work);
            tokio::pin!(working);
            // The first poll starts the work. Then the future is dropped.
            assert!(futures_util::poll!(working.as_mut()).is_pending());
        }
        assert_eq!(Arc::strong_count(&held), 2);
        go.send(()).unwrap();
        shutdown.finish().await;
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
