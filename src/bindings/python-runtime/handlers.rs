//! Blocking waits that do not deadlock with Python signal handlers.
//!
//! Python runs a signal handler in the middle of a wait, on the same thread, and the handler may use the client that is
//! waiting. A future that may hold a client's lock is therefore awaited in one of two ways:
//!
//! | function | while a handler runs | for futures that |
//! |---|---|---|
//! | [`wait_on_runtime`] | the future continues as a runtime task | run once, such as a commit |
//! | [`wait_or_yield`] | the future is dropped as soon as the handler needs a client | wait for messages, and can be restarted |

use std::any::Any;
use std::thread::ThreadId;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::{TICK, handle, is_ending, join, outside};

/// The suspended futures of threads that are running signal handlers. The lock is taken only with the GIL, and is never
/// held while Python runs.
static INTERRUPTED: Mutex<Vec<(ThreadId, Box<dyn Any + Send>)>> = Mutex::new(Vec::new());

/// Drops the futures of the waits that signal handlers have interrupted, which releases their locks.
pub fn end_interrupted_waits(_py: Python<'_>) {
    let interrupted = std::mem::take(&mut *INTERRUPTED.lock());
    drop(interrupted);
}

/// Leaks the interrupted futures in a forked child, because they belong to the parent's runtime.
pub(crate) fn forget_interrupted_waits() {
    std::mem::forget(std::mem::take(&mut *INTERRUPTED.lock()));
}

/// Blocks on a future like [`wait`](crate::wait). Returns `None` if a signal handler caused the future to be dropped,
/// in which case the caller should retry.
pub fn wait_or_yield<T: Send + 'static>(py: Python<'_>, mut future: BoxFuture<'static, T>) -> PyResult<Option<T>> {
    let handle = handle()?;
    end_interrupted_waits(py);

    loop {
        let tick_result = outside(py, move || {
            let output = handle.block_on(async { tokio::time::timeout(TICK, &mut future).await.ok() });
            // During interpreter shutdown this thread never returns, so drop the future: closing may need the locks
            // that it holds.
            output.ok_or_else(|| (!is_ending()).then_some(future))
        });
        let pending = match tick_result {
            Ok(output) => return Ok(Some(output)),
            Err(None) => return Ok(None),
            Err(Some(pending)) => pending,
        };

        // Store the future where a signal handler can drop it, because the handler may need the locks that it holds.
        let thread = std::thread::current().id();
        INTERRUPTED.lock().push((thread, Box::new(pending)));
        let handled = py.check_signals();
        let stored_future = {
            let mut interrupted = INTERRUPTED.lock();
            interrupted.iter().position(|(owner, _)| *owner == thread).map(|index| interrupted.swap_remove(index).1)
        };
        handled?;

        match stored_future.and_then(|stored| stored.downcast().ok()) {
            Some(stored_future) => future = *stored_future,
            None => return Ok(None),
        }
    }
}

/// Blocks on a future like [`wait`](crate::wait). If the future is still pending after one tick, it continues as a
/// runtime task.
pub fn wait_on_runtime<T: Send + 'static>(py: Python<'_>, mut future: BoxFuture<'static, T>) -> PyResult<T> {
    let handle = handle()?;
    end_interrupted_waits(py);
    let first = outside(py, move || {
        let output = handle.block_on(async { tokio::time::timeout(TICK, &mut future).await.ok() });
        output.ok_or_else(|| (!is_ending()).then(|| handle.spawn(future)))
    });

    let mut task = match first {
        Ok(output) => return Ok(output),
        Err(Some(task)) => task,
        Err(None) => return Err(crate::shutting_down()),
    };

    let abort = task.abort_handle();
    let joined = py.check_signals().and_then(|()| join(py, &mut task));
    if joined.is_err() && !abort.is_finished() {
        abort.abort();
        // Wait for the task to release its locks, because the application may use the client again immediately.
        outside(py, || drop(handle.block_on(task)));
    }
    joined
}
