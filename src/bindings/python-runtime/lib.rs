//! The tokio runtime behind every Python object, and the only way to wait on it.
//!
//! There is one runtime per process, created on first use. Three events in an interpreter's life would break a plain
//! static, and are handled here:
//!
//! | event | what would go wrong | what is done |
//! |---|---|---|
//! | `os.fork()` | the child has none of the runtime's threads, and their locks may be held for ever | the child leaks the old runtime and creates its own; an object from before the fork is a [`ProcessLocal`], which returns an error on use and forgets its value instead of dropping it |
//! | Ctrl-C | Python runs its handler only in a thread that holds the GIL | a wait takes the GIL back every 100 ms to let the handler run; see [`handlers`] |
//! | exit | a thread that takes the GIL back from an exiting interpreter is unwound through Rust's frames, which aborts | an `atexit` hook closes what is open ([`closing`]), in bounded time; a thread that comes back after that sleeps for ever, as Python 3.14 itself does. The threads of other libraries get an error instead; see [`foreign`] |
//!
//! No lock of Rust may be held while Python can run, which includes creating any object or exception: the garbage collector
//! may pass the GIL to a thread that then waits for that lock with it.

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
pub mod objects;
pub mod paths;
pub mod signals;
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
use tokio::runtime::{Builder, Handle, Runtime};

pub use closing::{Close, CloseFuture, CloseRegistry};

/// The longest delay before Ctrl-C is handled.
const TICK: Duration = Duration::from_millis(100);
/// How long all open objects together may take to close at the interpreter's exit,
const EXIT_CLOSE: Duration = Duration::from_secs(5);
/// and how long the runtime's blocking threads may take to end.
const EXIT_THREADS: Duration = Duration::from_secs(1);

/// The runtime of one process. Never freed: a thread may hold a reference to it at any moment.
struct Process {
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
    open: CloseRegistry,
    log: log::LogQueue,
    /// The values of [`local`].
    locals: Mutex<Vec<&'static (dyn Any + Send + Sync)>>,
}

static CURRENT: AtomicPtr<Process> = AtomicPtr::new(std::ptr::null_mut());
/// The number of forks between the process that imported the module and this one.
static FORKS: AtomicU64 = AtomicU64::new(0);
static ENDING: AtomicBool = AtomicBool::new(false);
/// The number of threads that released the GIL here and will take it back.
static OUTSIDE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Whether this thread runs the interpreter's exit.
    static IS_EXIT_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Registers the hooks for fork and exit; called once, by the module.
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
    // The forking thread held the GIL, so no thread of this process is outside of it.
    OUTSIDE.store(0, Ordering::Relaxed);
}

/// At the interpreter's exit: closes what is open, clients before brokers, and ends the runtime.
#[pyfunction]
pub fn _at_exit(py: Python<'_>) {
    handlers::end_interrupted_waits(py);
    if let Some(process) = process().filter(|_| !is_ending()) {
        let errors = match process.open.begin_close(py, closing::CloseCause::Exit) {
            Ok(callbacks) => callbacks.into_iter().filter_map(|callback| callback.run(py).err()).collect(),
            Err(error) => vec![error],
        };
        errors.into_iter().for_each(|error| error.write_unraisable(py, None));
    }
    py.detach(foreign::close);
    IS_EXIT_THREAD.set(true);
    let is_first = !ENDING.swap(true, Ordering::SeqCst);
    let Some(process) = process().filter(|_| is_first) else { return };
    py.detach(|| {
        process.handle.block_on(process.open.close(EXIT_CLOSE));
        // Threads that wait here wake within one tick, notice the exit, and stay outside the GIL. Until then they need
        // the runtime.
        let end = Instant::now() + 5 * TICK;
        while OUTSIDE.load(Ordering::SeqCst) > 0 && Instant::now() < end {
            std::thread::yield_now();
        }
        if let Some(runtime) = process.runtime.lock().take() {
            runtime.shutdown_timeout(EXIT_THREADS);
        }
    });
    // The exception of a signal that came during the wait would interrupt the report of what is lost.
    while py.check_signals().is_err() {}
    // If `logging` is shut down already, the warnings are dropped.
    let _ = log::all(py);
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
    let runtime = Builder::new_multi_thread()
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
        open: CloseRegistry::default(),
        log: log::LogQueue::default(),
        locals: Mutex::default(),
    }));
    let new = std::ptr::from_ref(process).cast_mut();
    // If two threads are first at the same time, one runtime is used, and the other stays idle.
    let _ = CURRENT.compare_exchange(std::ptr::null_mut(), new, Ordering::AcqRel, Ordering::Acquire);
    Ok(self::process().unwrap_or(process))
}

/// Returns this process's runtime, if it exists and the interpreter is not exiting: for threads of the runtime, and for
/// drops.
pub fn running() -> Option<&'static Handle> {
    if ENDING.load(Ordering::Relaxed) { None } else { process().map(|process| &process.handle) }
}

/// Returns this process's runtime, and creates it on first use. Called with the GIL.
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
        tracing::warn!("could not raise the limit on open files: {error}. Set it with `ulimit -n`");
    }
}

fn is_ending() -> bool {
    ENDING.load(Ordering::SeqCst)
}

fn shutting_down() -> PyErr {
    PyRuntimeError::new_err("the interpreter is shutting down: strandline cannot be used any more")
}

/// Returns this process's only value of a type. Unlike a static, it begins again in the child of a fork.
pub fn local<T: Any + Default + Send + Sync>() -> PyResult<&'static T> {
    handle()?;
    let started = process().ok_or_else(|| PyRuntimeError::new_err("strandline was not started"))?;
    let mut locals = started.locals.lock();
    if let Some(known) = locals.iter().copied().find_map(<dyn Any + Send + Sync>::downcast_ref) {
        return Ok(known);
    }
    let new: &'static T = Box::leak(Box::default());
    locals.push(new);
    Ok(new)
}

/// Registers `resource` to be closed at the interpreter's exit, if it still exists then.
pub fn close_at_exit(resource: &Arc<impl Close + 'static>) -> PyResult<()> {
    handle()?;
    if let Some(process) = process() {
        process.open.add(resource);
    }
    Ok(())
}

/// Closes an object that was dropped, in the background.
pub fn close_behind(resource: Arc<impl Close + 'static>, timeout: Duration) {
    // Without a runtime the interpreter is exiting, and has closed the object.
    if let Some(handle) = running() {
        handle.spawn(resource.close(timeout));
    }
}

/// Puts this thread to sleep for ever if the interpreter is exiting. Such a thread finds everything closed: it could do
/// nothing except write errors to stderr. The thread that runs the exit does not sleep, and neither do the runtime's
/// own threads, which close open objects.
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

/// Runs `f` without the GIL. Anything that may wait or take long must run this way.
pub fn outside<T: Send>(py: Python<'_>, f: impl FnOnce() -> T + Send) -> T {
    OUTSIDE.fetch_add(1, Ordering::SeqCst);
    let result = py.detach(|| {
        let result = f();
        if ENDING.load(Ordering::SeqCst) {
            // Taking the GIL now may unwind this thread: see the module's documentation.
            OUTSIDE.fetch_sub(1, Ordering::SeqCst);
            loop {
                std::thread::park();
            }
        }
        result
    });
    OUTSIDE.fetch_sub(1, Ordering::SeqCst);
    result
}

/// Waits for a future without the GIL. Ctrl-C, or any other exception of Python's signal handlers, ends the wait and
/// drops the future.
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
                // This thread will not return, and closing other objects may need what the future holds.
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

/// Runs `step` again and again without the GIL until it returns a result. Its argument is how long it may work or wait;
/// Ctrl-C is checked between two steps.
pub fn step_by_step<T: Send>(py: Python<'_>, mut step: impl FnMut(Duration) -> Option<T> + Send) -> PyResult<T> {
    handle()?;
    loop {
        match outside(py, || step(TICK)) {
            Some(result) => return Ok(result),
            None => between_ticks(py)?,
        }
    }
}

/// Does the work that a blocking call would otherwise delay.
fn between_ticks(py: Python<'_>) -> PyResult<()> {
    log::flush_for_blocked_hub(py)?;
    py.check_signals()
}

/// Work that runs on a thread of its own.
pub type BackgroundWork<T> = tokio::task::JoinHandle<T>;

/// Runs `f`, which may block, on a thread of its own.
pub fn apart<T: Send + 'static>(f: impl FnOnce() -> T + Send + 'static) -> PyResult<BackgroundWork<T>> {
    Ok(handle()?.spawn_blocking(f))
}

/// Waits for work that [`apart`] started, as [`wait`] does. If Ctrl-C ends the wait, the work continues.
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
    forks: u64,
    what: &'static str,
}

impl<T> ProcessLocal<T> {
    /// Wraps a value of this process; `what` names it in the error ("producer").
    pub fn new(what: &'static str, value: T) -> ProcessLocal<T> {
        ProcessLocal { value: Some(value), forks: FORKS.load(Ordering::Relaxed), what }
    }

    /// Returns the value.
    ///
    /// # Errors
    /// `ForkedError` in a forked child of the process that created it.
    #[inline]
    pub fn get(&self) -> PyResult<&T> {
        match &self.value {
            Some(value) if self.forks == FORKS.load(Ordering::Relaxed) => Ok(value),
            _ => Err(errors::forked(self.what)),
        }
    }
}

impl<T> ProcessLocal<T> {
    /// Returns the value, also in a forked child: for data that is only read there.
    #[inline]
    pub fn anywhere(&self) -> &T {
        // Only `drop` takes the value.
        self.value.as_ref().unwrap_or_else(|| unreachable!("a {} after its end", self.what))
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.forks != FORKS.load(Ordering::Relaxed) {
            // Its locks may be held by threads that do not exist in this process, and its files belong to the parent.
            std::mem::forget(self.value.take());
        }
    }
}
