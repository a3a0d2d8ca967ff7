//! The Tokio runtime behind every Python object, and the functions for blocking on it.
//!
//! There is one runtime per process, created on first use. Four interpreter events would break a plain static, and are
//! handled here:
//!
//! | event | problem | solution |
//! |---|---|---|
//! | `os.fork()` | the runtime's threads do not exist in the child, so their locks may never be released | the child leaks the old runtime and creates its own. Objects are wrapped in [`ProcessLocal`], which in the child returns an error on use and leaks its value on drop |
//! | Ctrl-C | Python runs signal handlers only in a thread that holds the GIL | a blocking wait reacquires the GIL every 100 ms to let handlers run; see [`handlers`] |
//! | exit | a thread that reacquires the GIL during interpreter shutdown never resumes, so it cannot close its resources | an `atexit` hook closes all open resources ([`closing`]) within a time limit. A thread whose wait ends after that blocks forever. Other libraries' threads get an error instead; see [`foreign`] |
//! | SIGTERM | its default action skips the exit hook, which loses buffered records | a native handler flushes the producers first; see [`sigterm`] |
//!
//! Never hold a Rust lock while Python code can run, which includes creating any object or exception. The garbage
//! collector may hand the GIL to another thread, which deadlocks if it then waits for that lock.
//!
//! On a free-threaded Python, "with the GIL" means attached to the interpreter, which excludes no other thread. Shared
//! state therefore needs its own lock, and another thread's dict or list may change at any time. The rule above still
//! applies, because the collector waits for every attached thread. So does `os.fork()`, so a child never inherits a
//! lock that is taken only while attached.

pub mod arg;
pub mod awaitable;
pub mod call;
pub mod closing;
pub mod convert;
pub mod coroutine;
pub mod errors;
pub mod foreign;
pub mod handlers;
pub mod kinds;
pub mod log;
pub mod loops;
pub mod lost_records;
pub mod objects;
pub mod paths;
pub mod signals;
#[cfg_attr(not(unix), path = "sigterm_windows.rs")]
pub mod sigterm;
pub mod spelling;
pub mod tokens;
pub mod types;

use std::any::Any;
use std::cell::Cell;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use strandline_common::blocking;
use tokio::runtime::{Handle, Runtime};

pub use closing::{Close, CloseFuture, CloseRegistry};

/// The longest delay before Ctrl-C is handled.
const TICK: Duration = Duration::from_millis(100);
/// The total time allowed for closing all open resources at interpreter exit.
const EXIT_CLOSE: Duration = Duration::from_secs(5);
/// The time allowed for the runtime's blocking threads to finish at interpreter exit.
const EXIT_THREADS: Duration = Duration::from_secs(1);

/// The per-process runtime state. It is never freed, because any thread may hold a reference to it.
struct Process {
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
    open_resources: CloseRegistry,
    lost_records: lost_records::LostRecordsRegistry,
    log: log::LogQueue,
    /// The singletons that [`local`] has created.
    singletons: Mutex<Vec<&'static (dyn Any + Send + Sync)>>,
}

static CURRENT: AtomicPtr<Process> = AtomicPtr::new(std::ptr::null_mut());
/// The number of forks between the process that imported the module and this one.
static FORKS: AtomicU64 = AtomicU64::new(0);
static ENDING: AtomicBool = AtomicBool::new(false);
/// The number of threads that released the GIL in [`outside`] and have not reacquired it yet.
static THREADS_WITHOUT_GIL: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Whether this thread is running the exit hook.
    static IS_EXIT_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Registers the fork and exit hooks. Called once, when the extension module is initialized.
pub fn install(py: Python<'_>, module: &Bound<'_, PyModule>) -> PyResult<()> {
    // Windows has no fork.
    if cfg!(unix) {
        let hooks = pyo3::types::PyDict::new(py);
        hooks.set_item("after_in_child", module.getattr("_after_fork")?)?;
        py.import("os")?.call_method("register_at_fork", (), Some(&hooks))?;
    }
    py.import("atexit")?.call_method1("register", (module.getattr("_at_exit")?,))?;
    Ok(())
}

/// Runs in the child of a fork: leaks the parent's runtime.
#[pyfunction]
pub fn _after_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    CURRENT.store(std::ptr::null_mut(), Ordering::Release);
    handlers::forget_interrupted_waits();
    foreign::forget_threads();
    sigterm::forget_parent();
    // Only the forking thread exists in the child, and it holds the GIL.
    THREADS_WITHOUT_GIL.store(0, Ordering::Relaxed);
}

/// At the interpreter's exit: closes what is open, clients before brokers, and ends the runtime. Returns whether
/// records were lost, in which case the process must not exit with status 0.
#[pyfunction]
pub fn _at_exit(py: Python<'_>) -> bool {
    handlers::end_interrupted_waits(py);
    if let Some(process) = process()
        && !is_ending()
    {
        let errors = match process.open_resources.begin_close(py, closing::CloseCause::Exit) {
            Ok(callbacks) => callbacks.into_iter().filter_map(|callback| callback.run(py).err()).collect(),
            Err(error) => vec![error],
        };
        errors.into_iter().for_each(|error| error.write_unraisable(py, None));
    }
    py.detach(foreign::close);

    let is_first = !ENDING.swap(true, Ordering::SeqCst);
    if !is_first {
        // Exiting normally would cut short the flush that SIGTERM has started.
        sigterm::park_if_received();
    }
    IS_EXIT_THREAD.set(true);
    if !is_first {
        return false;
    }
    let Some(process) = process() else { return false };

    py.detach(|| {
        process.handle.block_on(process.open_resources.close(EXIT_CLOSE));
        // Threads in a blocking wait wake within one tick, notice the exit, and park without the GIL. They need the
        // runtime until then.
        let deadline = Instant::now() + 5 * TICK;
        while THREADS_WITHOUT_GIL.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            std::thread::yield_now();
        }
        if let Some(runtime) = process.runtime.lock().take() {
            runtime.shutdown_timeout(EXIT_THREADS);
        }
    });

    // Discard signals that arrived during the wait, because their exceptions would interrupt logging the data loss
    // warnings.
    while py.check_signals().is_err() {}
    if let Err(error) = strandline_python_names::exit_hooks::run.call(py, ()) {
        error.write_unraisable(py, None);
    }
    // If `logging` has already shut down, the warnings are dropped.
    let _ = log::all(py);
    sigterm::finish(py, process);
    // This comes last, because the delivery callbacks in the hooks above may observe failures.
    lost_records::fail_exit_if_any(py, &process.lost_records)
}

fn process() -> Option<&'static Process> {
    let process = CURRENT.load(Ordering::Acquire);
    // SAFETY: the pointer is null or comes from `Box::leak` in `start`, and nothing ever frees what it points to.
    #[allow(unsafe_code)]
    unsafe {
        process.as_ref()
    }
}

fn start() -> PyResult<&'static Process> {
    let runtime = blocking::runtime_builder()
        .thread_name("strandline")
        .max_blocking_threads(64)
        .thread_keep_alive(Duration::from_secs(2))
        .enable_all()
        .build()
        .map_err(|cause| PyRuntimeError::new_err(format!("strandline cannot start its threads: {cause}")))?;

    let handle = runtime.handle().clone();
    let process: &'static Process = Box::leak(Box::new(Process {
        handle,
        runtime: Mutex::new(Some(runtime)),
        open_resources: CloseRegistry::default(),
        lost_records: lost_records::LostRecordsRegistry::default(),
        log: log::LogQueue::default(),
        singletons: Mutex::default(),
    }));

    let new = std::ptr::from_ref(process).cast_mut();
    // If two threads race to start the runtime, one runtime wins and the other stays idle.
    let _ = CURRENT.compare_exchange(std::ptr::null_mut(), new, Ordering::AcqRel, Ordering::Acquire);
    Ok(self::process().unwrap_or(process))
}

/// Returns this process's runtime, if it exists and the interpreter is not exiting. Use this on runtime threads and in
/// destructors.
pub fn running() -> Option<&'static Handle> {
    if ENDING.load(Ordering::Relaxed) { None } else { process().map(|process| &process.handle) }
}

/// Returns this process's runtime, creating it on first use. Must be called with the GIL.
pub fn handle() -> PyResult<&'static Handle> {
    if ENDING.load(Ordering::Relaxed) {
        sleep_if_ending();
        return Err(shutting_down());
    }
    match process() {
        Some(process) => Ok(&process.handle),
        None => start().map(|process| &process.handle),
    }
}

/// Raises the soft limit on open files for embedded brokers, which share it with the application's clients.
pub fn raise_open_files_limit() {
    if let Err(error) = strandline_log::fs::raise_open_files_limit() {
        log::soon(
            log::Level::Warning,
            format!("could not raise the limit on open files: {error}. Set it with `ulimit -n`"),
        );
    }
}

/// Returns whether the process is exiting, in which case its clients are closed.
pub fn is_ending() -> bool {
    ENDING.load(Ordering::SeqCst)
}

fn shutting_down() -> PyErr {
    PyRuntimeError::new_err("the interpreter is shutting down: strandline cannot be used any more")
}

/// Returns the per-process singleton of type `T`. Unlike a static, it is reinitialized in a forked child.
pub fn local<T: Any + Default + Send + Sync>() -> PyResult<&'static T> {
    handle()?;
    let started = process().ok_or_else(|| PyRuntimeError::new_err("strandline was not started"))?;

    let mut locals = started.singletons.lock();
    if let Some(known) = locals.iter().copied().find_map(<dyn Any + Send + Sync>::downcast_ref) {
        return Ok(known);
    }

    let new: &'static T = Box::leak(Box::default());
    locals.push(new);
    Ok(new)
}

/// Registers `resource` to be closed at interpreter exit, if it is still alive then.
pub fn close_at_exit(resource: &Arc<impl Close + 'static>) -> PyResult<()> {
    handle()?;
    if let Some(process) = process() {
        process.open_resources.add(resource);
    }
    Ok(())
}

/// Closes a resource in the background after its Python object was dropped.
pub fn close_behind(resource: Arc<impl Close + 'static>, timeout: Duration) {
    // If there is no runtime, the interpreter is exiting and the exit hook has closed the resource.
    if let Some(handle) = running() {
        handle.spawn(resource.close(timeout));
    }
}

/// Blocks this thread forever if the interpreter is exiting. Everything is closed by then, so the thread could only
/// print errors to stderr. The thread that runs the exit hook is exempt, as are the runtime's own threads, which close
/// the open resources.
pub(crate) fn sleep_if_ending() {
    if ENDING.load(Ordering::Relaxed) && !IS_EXIT_THREAD.get() && Handle::try_current().is_err() {
        Python::attach(|py| {
            py.detach(|| {
                loop {
                    std::thread::park();
                }
            })
        })
    }
}

/// Runs `f` without the GIL. Use this for anything that may block or take a long time.
pub fn outside<T: Send>(py: Python<'_>, f: impl FnOnce() -> T + Send) -> T {
    // The exit hook uses this count to wait for threads that still need the runtime.
    THREADS_WITHOUT_GIL.fetch_add(1, Ordering::SeqCst);
    let result = py.detach(|| {
        let result = f();
        if ENDING.load(Ordering::SeqCst) {
            // Reacquiring the GIL could unwind this thread. See the module documentation.
            THREADS_WITHOUT_GIL.fetch_sub(1, Ordering::SeqCst);
            loop {
                std::thread::park();
            }
        }
        result
    });
    THREADS_WITHOUT_GIL.fetch_sub(1, Ordering::SeqCst);
    result
}

/// Blocks on a future without the GIL. Ctrl-C, or any other exception from a Python signal handler, cancels the wait
/// and drops the future.
pub fn wait<F>(py: Python<'_>, future: F) -> PyResult<F::Output>
where
    F: Future + Send,
    F::Output: Send,
{
    let handle = handle()?;
    handlers::end_interrupted_waits(py);

    let mut future = Some(Box::pin(future));
    loop {
        let tick = || {
            let output = handle.block_on(async {
                let future = future.as_mut()?;
                tokio::time::timeout(TICK, future.as_mut()).await.ok()
            });
            if ENDING.load(Ordering::SeqCst) {
                // This thread never returns, so drop the future: closing other resources may need the locks that it
                // holds.
                future = None;
            }
            output
        };
        match outside(py, tick) {
            Some(output) => return Ok(output),
            None if foreign::must_leave() => return Err(shutting_down()),
            None => between_ticks(py)?,
        }
    }
}

/// Calls `step` repeatedly without the GIL until it returns a result. The argument of `step` is its time budget. Ctrl-C
/// is checked between calls.
pub fn step_by_step<T: Send>(py: Python<'_>, mut step: impl FnMut(Duration) -> Option<T> + Send) -> PyResult<T> {
    handle()?;
    loop {
        match outside(py, || step(TICK)) {
            Some(result) => return Ok(result),
            None => between_ticks(py)?,
        }
    }
}

/// Runs the periodic work of a blocking call: delivers log lines under gevent, and runs signal handlers.
fn between_ticks(py: Python<'_>) -> PyResult<()> {
    log::flush_for_blocked_hub(py)?;
    py.check_signals()
}

/// A handle to work that runs on the runtime's blocking thread pool.
pub type BackgroundWork<T> = tokio::task::JoinHandle<T>;

/// Runs `f` on the runtime's blocking thread pool.
pub fn apart<T: Send + 'static>(f: impl FnOnce() -> T + Send + 'static) -> PyResult<BackgroundWork<T>> {
    Ok(handle()?.spawn_blocking(f))
}

/// Blocks like [`wait`] on work that [`apart`] started. If Ctrl-C interrupts the wait, the work continues.
pub fn join<T: Send>(py: Python<'_>, work: &mut BackgroundWork<T>) -> PyResult<T> {
    wait(py, work)?.map_err(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => PyRuntimeError::new_err("the interpreter is shutting down"),
    })
}

/// Like [`wait`], for at most `timeout`; `None` on timeout.
pub fn wait_for<F>(py: Python<'_>, future: F, timeout: Option<Duration>) -> PyResult<Option<F::Output>>
where
    F: Future + Send,
    F::Output: Send,
{
    match timeout {
        None => wait(py, future).map(Some),
        Some(timeout) => wait(py, async { tokio::time::timeout(timeout, future).await.ok() }),
    }
}

/// A value that is valid only in the process that created it, not in its forked children.
pub struct ProcessLocal<T> {
    value: Option<T>,
    fork_count: u64,
    what: &'static str,
}

impl<T> ProcessLocal<T> {
    /// Wraps a value of this process; `what` names it in the error ("producer").
    pub fn new(what: &'static str, value: T) -> ProcessLocal<T> {
        ProcessLocal { value: Some(value), fork_count: FORKS.load(Ordering::Relaxed), what }
    }

    /// Returns the value.
    ///
    /// # Errors
    /// `ForkedError` in a forked child of the process that created it.
    #[inline]
    pub fn get(&self) -> PyResult<&T> {
        match &self.value {
            Some(value) if self.fork_count == FORKS.load(Ordering::Relaxed) => Ok(value),
            _ => Err(errors::forked(self.what)),
        }
    }
}

impl<T> ProcessLocal<T> {
    /// Returns the value, even in a forked child. Use this only for read-only data.
    #[inline]
    pub fn anywhere(&self) -> &T {
        // Only `drop` takes the value.
        self.value.as_ref().unwrap_or_else(|| unreachable!("a {} after its end", self.what))
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.fork_count != FORKS.load(Ordering::Relaxed) {
            // Its locks may be held by threads that do not exist in this process, and its files belong to the parent.
            std::mem::forget(self.value.take());
        }
    }
}
