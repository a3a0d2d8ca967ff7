//! Runs blocking scan work on another thread, reports its progress, and stops its download on Ctrl-C.

use std::time::Duration;

use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_runtime::{self as runtime, BackgroundWork, errors};
use strandline_scan::{ScanError, ScanMonitor};

/// How often progress is reported during a wait.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Scan work that is running on a background thread.
pub(crate) struct ScanWork<T> {
    task: BackgroundWork<T>,
    monitor: ScanMonitor,
}

impl<T: Send + 'static> ScanWork<T> {
    pub(crate) fn start(work: impl FnOnce() -> T + Send + 'static) -> PyResult<ScanWork<T>> {
        let monitor = ScanMonitor::default();
        let worker = monitor.clone();
        Ok(ScanWork { task: runtime::apart(move || worker.run(work))?, monitor })
    }

    /// Waits for the result. If an exception such as `KeyboardInterrupt` interrupts the wait, the work's downloads are
    /// cancelled.
    pub(crate) fn join(&mut self, py: Python<'_>) -> PyResult<T> {
        self.wait(py).inspect_err(|_| self.monitor.cancel())
    }

    fn wait(&mut self, py: Python<'_>) -> PyResult<T> {
        loop {
            match runtime::wait_for(py, &mut self.task, Some(REPORT_INTERVAL))? {
                Some(Ok(result)) => return Ok(result),
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Some(Err(_)) => {
                    return Err(pyo3::exceptions::PyRuntimeError::new_err("the interpreter is shutting down"));
                }
                None => self.report(py)?,
            }
        }
    }

    /// Reports the work's progress to the current call's progress display, if there is one.
    pub(crate) fn report(&self, py: Python<'_>) -> PyResult<()> {
        let Some(progress) = self.monitor.progress() else { return Ok(()) };
        names::scan_progress::report.call(py, (progress.done, progress.total)).map(drop)
    }
}

/// Runs `work`, and waits for its result.
pub(crate) fn run<T: Send + 'static>(
    py: Python<'_>,
    work: impl FnOnce() -> Result<T, ScanError> + Send + 'static,
) -> PyResult<T> {
    let mut work = ScanWork::start(work)?;
    let result = work.join(py)?.map_err(errors::scan)?;
    work.report(py)?;
    Ok(result)
}
