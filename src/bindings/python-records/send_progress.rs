//! Progress reporting for `send_table`, both while it runs and when it stops early.

use pyo3::prelude::*;
use strandline_client::producer::bulk::BulkSendCounts;
use strandline_common::numbers::grouped;
use strandline_python_names as names;

/// The progress line of a blocking `send_table` call.
pub(crate) struct SendDisplay<'py>(Bound<'py, PyAny>);

impl<'py> SendDisplay<'py> {
    pub(crate) fn start(py: Python<'py>) -> PyResult<SendDisplay<'py>> {
        names::send_progress::SendDisplay.call(py, ()).map(SendDisplay)
    }

    pub(crate) fn update(&self, counts: BulkSendCounts) -> PyResult<()> {
        self.0.call_method1("update", (counts.acknowledged,)).map(drop)
    }

    pub(crate) fn clear(&self) -> PyResult<()> {
        self.0.call_method0("clear").map(drop)
    }
}

/// Describes a call that stopped early. Returns `None` if it stopped before the first row.
pub(crate) fn describe_partial_send(topic: &str, counts: BulkSendCounts) -> Option<String> {
    let total = counts.acknowledged + counts.in_flight + counts.failed;
    if total == 0 {
        return None;
    }

    let noun = if total == 1 { "row" } else { "rows" };
    Some(format!(
        "send_table to topic {topic} stopped after {} {noun}: {} acknowledged, {} failed, and {} in flight, which may \
         still be written",
        grouped(total as i64),
        grouped(counts.acknowledged as i64),
        grouped(counts.failed as i64),
        grouped(counts.in_flight as i64),
    ))
}

/// Adds a note to an exception's traceback.
pub(crate) fn with_note(error: PyErr, note: &str) -> PyErr {
    Python::attach(|py| {
        if let Err(failure) = error.add_note(py, note) {
            failure.write_unraisable(py, None);
        }
        error
    })
}
