//! The native part of `Delivery.add_done_callback`, which `python/strandline/_sending/callbacks.py` implements.
//!
//! The task that completes a batch only queues a number here. A Python thread takes the numbers and runs the callbacks,
//! so network work never waits for the GIL or for a callback.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::convert;
use tokio::sync::Notify;

use crate::delivery::{Delivery, Progress};

/// A queue of the deliveries that have completed, each identified by a number.
#[pyclass(frozen, module = "strandline._strandline")]
pub(crate) struct DeliveryCompletions(Arc<Completed>);

#[derive(Default)]
struct Completed {
    tickets: Mutex<Vec<u64>>,
    added: Notify,
}

impl Completed {
    fn push(&self, ticket: u64) {
        self.tickets.lock().push(ticket);
        self.added.notify_one();
    }

    async fn wait(&self) {
        while self.is_empty() {
            self.added.notified().await;
        }
    }

    fn is_empty(&self) -> bool {
        self.tickets.lock().is_empty()
    }
}

#[pymethods]
impl DeliveryCompletions {
    #[new]
    fn new() -> DeliveryCompletions {
        DeliveryCompletions(Arc::default())
    }

    /// Queue `ticket` once the delivery is done.
    fn watch(&self, delivery: &Bound<'_, Delivery>, ticket: u64) -> PyResult<()> {
        let completed = self.0.clone();
        match &delivery.get().progress {
            Progress::Sent(sent) => sent.get()?.on_batch_done(move || completed.push(ticket)),
            Progress::Known(_) => completed.push(ticket),
        }
        Ok(())
    }

    /// Remove and return the queued tickets, after waiting up to `max_seconds` for the first.
    fn take(&self, py: Python<'_>, max_seconds: f64) -> PyResult<Vec<u64>> {
        if max_seconds > 0.0 && self.0.is_empty() {
            runtime::wait_for(py, self.0.wait(), convert::timeout(Some(max_seconds))?)?;
        }
        Ok(std::mem::take(&mut *self.0.tickets.lock()))
    }
}

/// Returns whether this process has ever added a callback. If not, the Python module need not be imported.
pub(crate) fn are_used(py: Python<'_>) -> bool {
    names::callbacks::add.is_loaded(py)
}

/// Waits for the callbacks of a producer's completed deliveries, and returns whether they finished in time.
pub(crate) fn wait(py: Python<'_>, producer_id: usize, timeout: Option<Duration>) -> PyResult<bool> {
    if !are_used(py) {
        return Ok(true);
    }
    names::callbacks::wait.call(py, (producer_id, timeout.map(|timeout| timeout.as_secs_f64())))?.is_truthy()
}
