//! Supervision of tasks and threads, so that no panic goes unnoticed.
//!
//! | a panic in | effect |
//! |---|---|
//! | a task or thread ([`Supervisor::supervise`]) | its owner fails: a broker stops, and a client fails its calls |
//! | a request ([`Supervisor::isolate`]) | it is counted, and only that request's connection fails |
//!
//! Both are logged with the source location that started the work. In the broker and client crates, Clippy's
//! `disallowed_methods` rejects every other way to start a task or thread.

use std::any::Any;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, thread};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// The prefix of every task failure message.
pub const TASK_PANICKED: &str = "a background task panicked";
/// In a debug build, unexpected panics are appended to the file that this variable names, so that tests can fail on
/// them.
const PANIC_LOG_VARIABLE: &str = "STRANDLINE_PANIC_LOG";

/// The source location that started a task, which identifies the kind of task.
pub type SpawnSite = &'static Location<'static>;
type PanicPayload = Box<dyn Any + Send>;
type TaskFailureCallback = Box<dyn Fn(&str) + Send + Sync>;

/// The payload of a panic that a test injected.
#[derive(Debug)]
pub struct InjectedPanic;

/// Watches the tasks of one broker or client. Clones share their state.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<SupervisorState>);

#[derive(Default)]
struct SupervisorState {
    /// The message for the first task that panicked.
    failure: watch::Sender<Option<String>>,
    on_failure: OnceLock<TaskFailureCallback>,
    request_panics: AtomicU64,
    /// In a debug build, one trigger per task for injecting a panic.
    triggers: Mutex<Vec<(SpawnSite, oneshot::Sender<()>)>>,
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor").field("failure", &self.failure()).finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Sets the function that is called with the cause of the first failure.
    pub fn on_failure(&self, hook: impl Fn(&str) + Send + Sync + 'static) {
        let is_first = self.0.on_failure.set(Box::new(hook)).is_ok();
        debug_assert!(is_first, "a supervisor has one owner");
    }

    /// Returns the cause, if a task has panicked.
    pub fn failure(&self) -> Option<String> {
        self.0.failure.borrow().clone()
    }

    /// Waits until a task has panicked, and returns the cause.
    pub async fn failed(&self) -> String {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.0.failure.subscribe().wait_for(Option::is_some).await;
        self.failure().unwrap_or_default()
    }

    /// Returns how many requests have panicked.
    pub fn request_panics(&self) -> u64 {
        self.0.request_panics.load(Ordering::Relaxed)
    }

    /// Starts a supervised task.
    #[track_caller]
    pub fn spawn<T: Send + 'static>(&self, runtime: &Handle, task: BoxFuture<'static, T>) -> JoinHandle<T> {
        runtime.spawn(self.supervise(task))
    }

    /// Starts supervised work on the runtime's blocking pool.
    #[track_caller]
    pub fn spawn_blocking(&self, runtime: &Handle, work: impl FnOnce() + Send + 'static) {
        runtime.spawn_blocking(self.supervise_blocking(Box::new(work)));
    }

    /// Starts a supervised thread.
    ///
    /// # Errors
    /// The system cannot create a thread.
    #[track_caller]
    pub fn spawn_thread(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
        thread::Builder::new().name(name.to_owned()).spawn(self.supervise_blocking(Box::new(work)))
    }

    /// Wraps a task, so that a panic fails the owner before it continues to unwind.
    ///
    /// The task is boxed, because the runtime's code is compiled for each type of future.
    #[track_caller]
    pub fn supervise<'a, T>(&self, task: BoxFuture<'a, T>) -> impl Future<Output = T> + Send + use<'a, T> {
        let site = Location::caller();
        let supervisor = self.clone();
        let mut caught = self.catch(site, task);
        // Record the failure before the task is dropped, so that anything waiting on the task sees the cause.
        poll_fn(move |context| {
            caught.poll_unpin(context).map(|result| result.unwrap_or_else(|panic| supervisor.fail(site, panic)))
        })
    }

    #[track_caller]
    pub(crate) fn supervise_blocking(&self, work: Box<dyn FnOnce() + Send>) -> impl FnOnce() + Send + use<> {
        let site = Location::caller();
        let supervisor = self.clone();
        move || catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| supervisor.fail(site, panic))
    }

    /// Runs the requests of one connection. Returns `None` if one of them panics.
    #[track_caller]
    pub fn isolate<F: Future + Unpin>(&self, requests: F) -> impl Future<Output = Option<F::Output>> {
        let site = Location::caller();
        self.catch(site, requests).map(move |result| result.map_err(|panic| self.count(site, &panic)).ok())
    }

    /// Like [`Supervisor::isolate`], but for the part of a request that runs inside a supervised task.
    #[track_caller]
    pub fn isolate_call<T>(&self, call: impl FnOnce() -> T) -> Option<T> {
        let site = Location::caller();
        catch_unwind(AssertUnwindSafe(call)).map_err(|panic| self.count(site, &panic)).ok()
    }

    /// Returns the spawn sites of the running tasks, for [`Supervisor::inject_panic`]. Empty in a release build.
    pub fn running_sites(&self) -> Vec<SpawnSite> {
        let triggers = self.0.triggers.lock();
        triggers.iter().filter(|(_, trigger)| !trigger.is_closed()).map(|(site, _)| *site).collect()
    }

    /// Makes the running tasks that were spawned at `site` panic, for tests. Returns whether there were any.
    pub fn inject_panic(&self, site: SpawnSite) -> bool {
        let triggers: Vec<_> = self.0.triggers.lock().extract_if(.., |(started_at, _)| *started_at == site).collect();
        triggers.into_iter().filter_map(|(_, trigger)| trigger.send(()).ok()).count() > 0
    }

    /// Wraps `task` so that a panic becomes an error. In debug builds, a test can also inject a panic into the task
    /// through a trigger that is registered for its spawn `site`.
    fn catch<F: Future + Unpin>(
        &self,
        site: SpawnSite,
        mut task: F,
    ) -> impl Future<Output = thread::Result<F::Output>> + Unpin + use<F> {
        let mut trigger = cfg!(debug_assertions).then(|| self.add_trigger(site));
        let task = poll_fn(move |context| {
            let progress = task.poll_unpin(context);
            if let Some(trigger) = &mut trigger {
                // Closing first guarantees that a panic is either injected or reported as too late.
                let is_triggered = if progress.is_ready() {
                    trigger.close();
                    trigger.try_recv().is_ok()
                } else {
                    trigger.poll_unpin(context).is_ready()
                };
                if is_triggered {
                    resume_unwind(Box::new(InjectedPanic));
                }
            }
            progress
        });
        AssertUnwindSafe(task).catch_unwind()
    }

    fn add_trigger(&self, site: SpawnSite) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut triggers = self.0.triggers.lock();
        if triggers.len() == triggers.capacity() {
            triggers.retain(|(_, trigger)| !trigger.is_closed());
            // Doubling the capacity keeps the amortized cost per task constant.
            let running = triggers.len();
            triggers.reserve(running);
        }
        triggers.push((site, sender));
        receiver
    }

    fn fail(&self, site: SpawnSite, panic: PanicPayload) -> ! {
        let cause = report(TASK_PANICKED, site, &panic);
        let is_first = self.0.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert_with(|| cause.clone());
            is_first
        });

        if is_first && let Some(hook) = self.0.on_failure.get() {
            hook(&cause);
        }
        resume_unwind(panic)
    }

    fn count(&self, site: SpawnSite, panic: &PanicPayload) {
        report("a request panicked", site, panic);
        self.0.request_panics.fetch_add(1, Ordering::Relaxed);
    }
}

/// Logs a panic, and returns its description.
fn report(summary: &str, site: SpawnSite, panic: &PanicPayload) -> String {
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    let message = message.unwrap_or("no message");
    let cause = format!("{summary} (started at {site}): {message}. This is a bug in Strandline: please report it");
    tracing::error!("{cause}");

    // Record real panics in a file, so that tests can detect them even though they are caught.
    if cfg!(debug_assertions)
        && !panic.is::<InjectedPanic>()
        && let Some(path) = std::env::var_os(PANIC_LOG_VARIABLE)
    {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        if let Err(error) = file.and_then(|mut file| writeln!(file, "{cause}")) {
            tracing::error!(%error, "could not write to {PANIC_LOG_VARIABLE}");
        }
    }
    cause
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shutdown::Shutdown;

    fn panic() {
        resume_unwind(Box::new(InjectedPanic));
    }

    #[tokio::test]
    async fn panic_in_task_or_thread_fails_owner_and_names_spawn_site() {
        let starters: [fn(&Supervisor); 4] = [
            |supervisor| drop(supervisor.spawn(&Handle::current(), async { panic() }.boxed())),
            |supervisor| supervisor.spawn_blocking(&Handle::current(), panic),
            |supervisor| drop(supervisor.spawn_thread("test", panic)),
            |supervisor| {
                let shutdown = Shutdown::supervised_by(supervisor.clone());
                shutdown.clone().spawn(async move { shutdown.blocking(panic).await.unwrap_or_default() });
            },
        ];
        for start in starters {
            let supervisor = Supervisor::default();
            let (sender, mut causes) = tokio::sync::mpsc::unbounded_channel();
            supervisor.on_failure(move |cause| sender.send(cause.to_owned()).unwrap());

            start(&supervisor);
            let cause = supervisor.failed().await;
            assert!(cause.contains(file!()), "{cause}");
            assert_eq!(causes.recv().await, Some(cause));
        }
    }

    #[tokio::test]
    async fn a_panic_in_a_request_is_only_counted() {
        let shutdown = Shutdown::new();
        let supervisor = shutdown.supervisor();

        assert_eq!(supervisor.isolate(shutdown.blocking(panic).boxed()).await, None);
        assert_eq!(supervisor.isolate_call(panic), None);
        assert_eq!(supervisor.isolate_call(|| 7), Some(7));
        assert_eq!(supervisor.request_panics(), 2);
        assert_eq!(supervisor.failure(), None);
    }
}
