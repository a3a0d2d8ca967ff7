//! Prevents other libraries' threads from entering Python during interpreter shutdown.
//!
//! Arrow and DuckDB read streams on their own threads, and join those threads at process exit. If such a thread blocked
//! forever, as Python's own threads do at shutdown, the process would hang. These threads therefore enter Python only
//! through [`unless_exiting`], which acts as a gate. Shutdown closes the gate, cancels the waits of the threads inside,
//! and continues once they have all left.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// How long shutdown waits for foreign threads to leave [`unless_exiting`].
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

static IS_CLOSED: AtomicBool = AtomicBool::new(false);
/// The number of foreign threads that are inside [`unless_exiting`].
static INSIDE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// A guard that counts the current thread in [`INSIDE`] until it is dropped.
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

/// Returns whether this thread has a Python thread state: either Python started it, or it is inside a Python call.
fn is_python_thread() -> bool {
    // SAFETY: the function does not require the GIL, and returns null if this thread has no state. The pointer is never
    // dereferenced.
    #[allow(unsafe_code)]
    let state = unsafe { pyo3::ffi::PyGILState_GetThisThreadState() };
    !state.is_null()
}

/// Returns whether this is a foreign thread and the interpreter is shutting down.
pub fn is_shut_out() -> bool {
    IS_CLOSED.load(Ordering::SeqCst) && !is_python_thread()
}

/// A guard that holds the GIL on a Python thread.
///
/// If the extension calls a library that releases the GIL and then calls back, PyO3 still considers the thread
/// attached, and `Python::attach` does not reacquire the GIL. Callbacks therefore use the C API directly.
struct Gil(pyo3::ffi::PyGILState_STATE);

#[allow(unsafe_code)]
impl Gil {
    /// Returns `None` if the interpreter is being finalized.
    fn take() -> Option<Gil> {
        // SAFETY: neither function requires the GIL, and `PyGILState_Ensure` may also be called by a thread that
        // already holds it.
        unsafe { (pyo3::ffi::Py_IsInitialized() != 0).then(|| Gil(pyo3::ffi::PyGILState_Ensure())) }
    }
}

#[allow(unsafe_code)]
impl Drop for Gil {
    fn drop(&mut self) {
        // SAFETY: the state came from the matching `PyGILState_Ensure` call in `take`, on this thread.
        unsafe { pyo3::ffi::PyGILState_Release(self.0) }
    }
}

/// A value that contains Python objects but is owned by another library, which may drop it with or without the GIL.
pub struct ForeignOwned<T>(Option<T>);

impl<T> ForeignOwned<T> {
    /// Wraps a value.
    pub fn new(value: T) -> ForeignOwned<T> {
        ForeignOwned(Some(value))
    }

    /// Runs `f` with the value, [unless the interpreter is shutting down](unless_exiting).
    pub fn with<R>(&mut self, f: impl FnOnce(&mut T) -> R) -> Option<R> {
        unless_exiting(|| self.0.as_mut().map(f)).flatten()
    }
}

impl<T> Drop for ForeignOwned<T> {
    fn drop(&mut self) {
        // On foreign threads, PyO3 defers releasing the objects until the GIL is next acquired.
        let _gil = is_python_thread().then(Gil::take);
        self.0 = None;
    }
}

/// Runs `f`, which may call Python. Returns `None` instead if this thread [is shut out](is_shut_out), or if Python has
/// been finalized.
pub fn unless_exiting<T>(f: impl FnOnce() -> T) -> Option<T> {
    if is_python_thread() {
        return Gil::take().map(|_gil| f());
    }
    let _visit = InsideGuard::begin();
    (!IS_CLOSED.load(Ordering::SeqCst)).then(f)
}

/// Returns whether shutdown is waiting for this thread to leave Python.
pub(crate) fn must_leave() -> bool {
    IS_INSIDE.get() && IS_CLOSED.load(Ordering::SeqCst)
}

/// Closes the gate, and waits up to [`DRAIN_TIMEOUT`] for all foreign threads to leave. The caller must not hold the
/// GIL.
pub(crate) fn close() {
    IS_CLOSED.store(true, Ordering::SeqCst);
    let end = Instant::now() + DRAIN_TIMEOUT;
    while INSIDE.load(Ordering::SeqCst) > 0 && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Resets the thread count in a forked child, where the parent's other threads do not exist.
pub(crate) fn forget_threads() {
    INSIDE.store(usize::from(IS_INSIDE.get()), Ordering::SeqCst);
}
