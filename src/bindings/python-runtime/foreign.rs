//! Keeps the threads of other libraries out of Python once the interpreter exits.
//!
//! Arrow and DuckDB read a stream on their own threads, and join those threads when the process ends. A thread that sleeps for
//! ever, as Python's own threads do at the exit, would keep the process from ending. So such a thread enters Python only
//! through [`unless_exiting`]. The exit closes that gate, ends the waits behind it, and continues once it is empty.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// How long the exit waits for the threads that are behind the gate.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

static IS_CLOSED: AtomicBool = AtomicBool::new(false);
/// The number of threads behind the gate.
static INSIDE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Counts this thread as behind the gate until it is dropped.
struct InsideGuard;

impl InsideGuard {
    fn begin() -> InsideGuard {
        INSIDE.fetch_add(1, Ordering::SeqCst);
        IS_INSIDE.set(true);
        InsideGuard
    }
}

impl Drop for InsideGuard {
    fn drop(&mut self) {
        IS_INSIDE.set(false);
        INSIDE.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Returns whether Python knows this thread: it has started the thread, or the thread is within a call of Python.
fn is_python_thread() -> bool {
    // SAFETY: the function needs no GIL, and returns null if this thread has no state. The pointer is not followed.
    #[allow(unsafe_code)]
    let state = unsafe { pyo3::ffi::PyGILState_GetThisThreadState() };
    !state.is_null()
}

/// Returns whether this is a thread of another library, and the interpreter exits.
pub fn is_shut_out() -> bool {
    IS_CLOSED.load(Ordering::SeqCst) && !is_python_thread()
}

/// Holds the GIL on a thread of Python until it is dropped.
///
/// If this module calls a library that releases the GIL and then calls back, PyO3 still counts the thread as attached, and
/// `Python::attach` takes nothing. So a callback asks Python itself.
struct Gil(pyo3::ffi::PyGILState_STATE);

#[allow(unsafe_code)]
impl Gil {
    /// Returns `None` if the interpreter is being finalized.
    fn take() -> Option<Gil> {
        // SAFETY: neither function needs the GIL, and the second may be called by a thread that holds it.
        unsafe { (pyo3::ffi::Py_IsInitialized() != 0).then(|| Gil(pyo3::ffi::PyGILState_Ensure())) }
    }
}

#[allow(unsafe_code)]
impl Drop for Gil {
    fn drop(&mut self) {
        // SAFETY: the state is that of the matching call in `take`, on this thread.
        unsafe { pyo3::ffi::PyGILState_Release(self.0) }
    }
}

/// A value with objects of Python that another library owns, and may drop with or without the GIL.
pub struct ForeignOwned<T>(Option<T>);

impl<T> ForeignOwned<T> {
    /// Wraps a value.
    pub fn new(value: T) -> ForeignOwned<T> {
        ForeignOwned(Some(value))
    }

    /// Runs `f` with the value, [unless the interpreter exits](unless_exiting).
    pub fn with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Option<R> {
        unless_exiting(|| self.0.as_mut().map(f)).flatten()
    }
}

impl<T> Drop for ForeignOwned<T> {
    fn drop(&mut self) {
        // On other threads, PyO3 releases the objects later.
        let _gil = is_python_thread().then(Gil::take);
        self.0 = None;
    }
}

/// Runs `f`, which may call Python. Returns `None` instead if this thread [is shut out](is_shut_out), or Python has ended.
pub fn unless_exiting<T>(f: impl FnOnce() -> T) -> Option<T> {
    if is_python_thread() {
        return Gil::take().map(|_gil| f());
    }
    let _visit = InsideGuard::begin();
    (!IS_CLOSED.load(Ordering::SeqCst)).then(f)
}

/// Returns whether the exit waits for this thread to leave Python.
pub(crate) fn must_leave() -> bool {
    IS_INSIDE.get() && IS_CLOSED.load(Ordering::SeqCst)
}

/// Closes the gate, and waits until no thread is behind it. The caller must not hold the GIL.
pub(crate) fn close() {
    IS_CLOSED.store(true, Ordering::SeqCst);
    let end = Instant::now() + DRAIN_TIMEOUT;
    while INSIDE.load(Ordering::SeqCst) > 0 && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Forgets the threads of the parent in the child of a fork.
pub(crate) fn forget_threads() {
    INSIDE.store(usize::from(IS_INSIDE.get()), Ordering::SeqCst);
}
