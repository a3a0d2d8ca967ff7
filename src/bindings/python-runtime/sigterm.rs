//! Flushes the producers when SIGTERM is about to terminate the process.
//!
//! A native handler stands in for the signal's default action. Python still reports `SIG_DFL`, so applications and
//! libraries install their own handlers as usual, and those take precedence. Unlike a Python handler, this one can be
//! installed from any thread, and works while the main thread is stuck in native code.
//!
//! The handler wakes a watcher thread, which competes with the exit hook for `ENDING`. The winner flushes and ends the
//! process. The watcher closes only producers: the application is still running, so its messages are unfinished.

use std::io::{PipeReader, Read};
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use pyo3::prelude::*;

use crate::lost_records::Reporting;
use crate::{ENDING, EXIT_CLOSE, IS_EXIT_THREAD, Process, log};

/// How often a busy producer checks whether the application has restored the default action.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The time allowed for logging and delivery callbacks. They need the GIL, which another thread may never release.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time allowed for an exit hook that was already running when the signal arrived.
const EXIT_HOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// The process whose watcher is running, or 0. A forked child inherits the handler, but not the watcher.
static WATCHED_PID: AtomicU32 = AtomicU32::new(0);
/// The write end of the pipe that wakes the watcher.
static WAKE_FD: AtomicI32 = AtomicI32::new(-1);
static IS_RECEIVED: AtomicBool = AtomicBool::new(false);
static IS_CHECK_DUE: AtomicBool = AtomicBool::new(true);

/// Ensures that SIGTERM flushes the producers, unless the application handles or ignores it. Blocks forever once that
/// flush has begun. Must be called with the GIL, which keeps `signal.signal` from running concurrently.
#[inline]
pub fn watch() -> PyResult<()> {
    if IS_CHECK_DUE.load(Ordering::Relaxed) { check_action() } else { Ok(()) }
}

#[cold]
fn check_action() -> PyResult<()> {
    park_if_received();
    let (Some(handle), Some(process)) = (crate::running(), crate::process()) else { return Ok(()) };
    if !IS_CHECK_DUE.swap(false, Ordering::SeqCst) {
        return Ok(());
    }

    handle.spawn(async {
        tokio::time::sleep(CHECK_INTERVAL).await;
        IS_CHECK_DUE.store(true, Ordering::SeqCst);
    });

    if WATCHED_PID.load(Ordering::SeqCst) != std::process::id() {
        let (reader, writer) = std::io::pipe()?;
        std::thread::Builder::new().name("sigterm-flush".to_owned()).spawn(move || run_watcher(process, reader))?;
        WAKE_FD.store(writer.into_raw_fd(), Ordering::SeqCst);
        WATCHED_PID.store(std::process::id(), Ordering::SeqCst);
    }
    _watch_sigterm();
    Ok(())
}

/// Installs the handler, if SIGTERM has its default action and this process has used a producer.
#[pyfunction]
pub fn _watch_sigterm() {
    if WATCHED_PID.load(Ordering::SeqCst) == std::process::id() && current_action() == libc::SIG_DFL {
        set_action(handler_address());
    }
}

/// Blocks this thread forever if the process is flushing after SIGTERM, unless it is the thread that flushes.
pub(crate) fn park_if_received() {
    if IS_RECEIVED.load(Ordering::SeqCst) {
        crate::sleep_if_ending();
    }
}

/// Ends the watch after the exit hook has closed the producers, and acts on a signal that arrived in the meantime.
pub(crate) fn finish(py: Python<'_>, process: &Process) {
    WATCHED_PID.store(0, Ordering::SeqCst);
    if IS_RECEIVED.load(Ordering::SeqCst) {
        log_lost_records(py, process);
        terminate();
    }
}

/// Resets the state in a forked child, which has not received its parent's signal.
pub(crate) fn forget_parent() {
    WATCHED_PID.store(0, Ordering::SeqCst);
    IS_CHECK_DUE.store(true, Ordering::SeqCst);
    if IS_RECEIVED.swap(false, Ordering::SeqCst) {
        ENDING.store(false, Ordering::SeqCst);
    }
}

fn run_watcher(process: &'static Process, mut wakeups: PipeReader) {
    if let Err(error) = wakeups.read_exact(&mut [0]) {
        WATCHED_PID.store(0, Ordering::SeqCst);
        log::soon(log::Level::Warning, format!("SIGTERM may not flush buffered records: {error}"));
        return;
    }

    let is_exiting = ENDING.swap(true, Ordering::SeqCst);
    IS_CHECK_DUE.store(true, Ordering::SeqCst);
    if is_exiting {
        std::thread::sleep(EXIT_HOOK_TIMEOUT);
    } else {
        process.handle.block_on(process.open_resources.close_producers(EXIT_CLOSE / 2));
        report(process);
    }
    terminate();
}

/// Logs the records that were not written and runs the delivery callbacks, within [`REPORT_TIMEOUT`].
fn report(process: &'static Process) {
    let has_lost_records = !process.lost_records.is_empty();
    let (sender, finished) = mpsc::channel();
    let reporter = std::thread::Builder::new().spawn(move || {
        IS_EXIT_THREAD.set(true);
        Python::try_attach(|py| {
            log_lost_records(py, process);
            if let Err(error) = strandline_python_names::exit_hooks::run.call(py, ()) {
                error.write_unraisable(py, None);
            }
        });
        let _ = sender.send(());
    });

    let has_reported = reporter.is_ok() && finished.recv_timeout(REPORT_TIMEOUT).is_ok();
    if has_lost_records && !has_reported {
        write(libc::STDERR_FILENO, b"strandline: some buffered records could not be delivered after SIGTERM\n");
    }
}

fn log_lost_records(py: Python<'_>, process: &Process) {
    if let Err(error) = log::all(py).and_then(|()| process.lost_records.report(py, Reporting::Log)) {
        error.write_unraisable(py, None);
    }
}

/// The signal handler. Everything that it calls must be async-signal-safe.
extern "C" fn on_sigterm(_signal: libc::c_int) {
    // A native library has installed its own handler, and calls the previous one as well.
    if current_action() != handler_address() {
        return;
    }
    if WATCHED_PID.load(Ordering::SeqCst) != std::process::id() {
        terminate();
    }

    let is_repeated = IS_RECEIVED.swap(true, Ordering::SeqCst);
    if !is_repeated && !write(WAKE_FD.load(Ordering::SeqCst), &[0]) {
        terminate();
    }
}

fn handler_address() -> libc::sighandler_t {
    let handler: extern "C" fn(libc::c_int) = on_sigterm;
    handler as libc::sighandler_t
}

#[allow(unsafe_code)]
fn current_action() -> libc::sighandler_t {
    // SAFETY: all zeros is a valid `sigaction`, and a null new action makes the call a query.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGTERM, std::ptr::null(), &raw mut action);
        action.sa_sigaction
    }
}

#[allow(unsafe_code)]
fn set_action(handler: libc::sighandler_t) {
    // SAFETY: all zeros is a valid `sigaction`, and `handler` is `SIG_DFL` or the async-signal-safe `on_sigterm`.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler;
        action.sa_flags = libc::SA_RESTART | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGTERM, &raw const action, std::ptr::null_mut());
    }
}

/// Writes to a file descriptor without taking a lock, and returns whether that succeeded.
#[allow(unsafe_code)]
fn write(descriptor: libc::c_int, bytes: &[u8]) -> bool {
    // SAFETY: the pointer and the length describe a live slice.
    unsafe { libc::write(descriptor, bytes.as_ptr().cast(), bytes.len()) > 0 }
}

/// Ends the process as the default action does.
#[allow(unsafe_code)]
fn terminate() -> ! {
    set_action(libc::SIG_DFL);
    // SAFETY: these functions are async-signal-safe, and `sigemptyset` initializes the set.
    unsafe {
        // The signal is blocked while its handler runs.
        let mut signals: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut signals);
        libc::sigaddset(&raw mut signals, libc::SIGTERM);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const signals, std::ptr::null_mut());
        libc::raise(libc::SIGTERM);
        // The default action does not apply to PID 1 of a container.
        libc::_exit(128 + libc::SIGTERM)
    }
}
