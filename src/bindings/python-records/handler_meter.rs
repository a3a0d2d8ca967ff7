//! Measures the handler calls of `process`, for the metrics of its consumer or queue.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use strandline_client::metrics::{ConsumedRecords, HANDLER, HandlerCounters};

use crate::message::Message;

/// Records the handler calls of one consumer or queue.
#[pyclass(frozen, module = "strandline._strandline")]
pub(crate) struct HandlerMeter {
    counters: Arc<Mutex<HandlerCounters>>,
    created_at: Instant,
}

impl HandlerMeter {
    pub(crate) fn new() -> HandlerMeter {
        HandlerMeter { counters: Arc::default(), created_at: Instant::now() }
    }

    /// Returns a meter that updates the same counters.
    pub(crate) fn share(&self) -> HandlerMeter {
        HandlerMeter { counters: self.counters.clone(), created_at: self.created_at }
    }

    /// Returns the records that handlers have received.
    pub(crate) fn received(&self) -> ConsumedRecords {
        self.counters.lock().received
    }

    /// Adds the handler metrics to a dict.
    pub(crate) fn add_values(&self, values: &Bound<'_, PyDict>) -> PyResult<()> {
        let snapshot = self.counters.lock().snapshot(self.created_at.elapsed());
        crate::metrics::add_values(values, HANDLER, &snapshot)
    }
}

#[pymethods]
impl HandlerMeter {
    /// Record that a handler is called with these messages, and return the number of the call.
    fn begin(&self, messages: &Bound<'_, PyList>) -> PyResult<u64> {
        let mut received = ConsumedRecords::default();
        let mut is_retry = false;
        for message in messages {
            let message = message.cast::<Message>()?.get();
            // A message counts as received only the first time. Seeing it again means that this call is a retry.
            if message.mark_received() {
                received.add(message.record_size);
            } else {
                is_retry = true;
            }
        }

        let mut counters = self.counters.lock();
        counters.received.count += received.count;
        counters.received.bytes += received.bytes;
        Ok(counters.begin(self.created_at.elapsed(), is_retry))
    }

    /// Record the end of a call.
    fn end(&self, call: u64, has_failed: bool) {
        self.counters.lock().end(self.created_at.elapsed(), call, has_failed);
    }

    /// Record whether the workers are paused for an outage.
    fn set_paused(&self, is_paused: bool) {
        self.counters.lock().set_paused(self.created_at.elapsed(), is_paused);
    }

    /// Record that a message was written to the dead-letter topic.
    fn record_dead_letter(&self) {
        self.counters.lock().record_dead_letter();
    }
}
