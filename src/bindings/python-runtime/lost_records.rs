//! Keeps a program from succeeding after it has lost records.
//!
//! A producer that is dropped, or closed by its client, has no call that could raise its failures. They are raised when
//! the client is closed. Any that remain at exit make the process exit with status 1.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::closing::CloseCause;
use crate::log;

/// How to report failed sends that the application has not seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reporting {
    /// Raise them as an exception.
    Raise,
    /// Log them, because an exception cannot be raised or would replace another one.
    Log,
}

impl Reporting {
    /// Returns how a close with this cause reports failures.
    pub fn of_close(py: Python<'_>, cause: CloseCause) -> PyResult<Reporting> {
        Ok(if cause == CloseCause::Error && cause.is_failure(py)? { Reporting::Log } else { Reporting::Raise })
    }
}

/// A closed producer's failed sends that the application has not seen.
pub trait LostRecords: Send + Sync {
    /// Returns whether nothing is left to report.
    fn is_empty(&self) -> bool;

    /// Reports and forgets the failures. Returns whether there were any, unless they are raised.
    fn report(&self, py: Python<'_>, reporting: Reporting) -> PyResult<bool>;
}

/// The closed producers that may have failures to report.
#[derive(Default)]
pub struct LostRecordsRegistry(Mutex<Vec<Arc<dyn LostRecords>>>);

impl LostRecordsRegistry {
    /// Registers a producer's failures.
    pub fn add(&self, lost: Arc<dyn LostRecords>) {
        let mut registered = self.0.lock();
        registered.retain(|known| !known.is_empty());
        registered.push(lost);
    }

    /// Returns whether nothing is left to report.
    pub fn is_empty(&self) -> bool {
        self.0.lock().iter().all(|lost| lost.is_empty())
    }

    /// Reports all failures, and returns whether there were any. Only one producer's failures can be raised, so the
    /// others are logged.
    pub fn report(&self, py: Python<'_>, reporting: Reporting) -> PyResult<bool> {
        let registered = std::mem::take(&mut *self.0.lock());
        let mut has_lost_records = Ok(false);
        for lost in registered {
            has_lost_records = match has_lost_records {
                Ok(has_earlier) => lost.report(py, reporting).map(|has_more| has_earlier || has_more),
                Err(first) => lost.report(py, Reporting::Log).and(Err(first)),
            };
        }
        has_lost_records
    }
}

/// Registers failures that change the exit status, unless they are reported or observed before the process exits.
pub fn check_at_exit(lost: Arc<dyn LostRecords>) {
    if let Some(process) = crate::process() {
        process.lost_records.add(lost);
    }
}

/// Logs the remaining failures at exit, and arranges for exit status 1. Returns whether there were any.
pub(crate) fn fail_exit_if_any(py: Python<'_>, registry: &LostRecordsRegistry) -> bool {
    extern "C" fn exit_with_failure() {
        std::process::exit(1);
    }

    // An error means that a log handler raised while a failure was being logged.
    if !registry.report(py, Reporting::Log).unwrap_or(true) {
        return false;
    }
    let message = "exiting with status 1, because a producer that was never closed has lost records: to handle the \
                   error, close the producer or use it in a `with` block";
    let _ = log::now(py, log::Level::Error, message);

    // An `atexit` hook cannot set the exit status. This function runs after the interpreter has finalized, so the other
    // hooks still run and open files are flushed.
    // SAFETY: the thread is attached to the interpreter, and the function does not use Python.
    #[allow(unsafe_code)]
    let is_registered = unsafe { pyo3::ffi::Py_AtExit(Some(exit_with_failure)) } == 0;
    if !is_registered {
        exit_with_failure();
    }
    true
}
