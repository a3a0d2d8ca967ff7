//! Hints for users of other Kafka clients: accessing one of those clients' method names raises an `AttributeError` that
//! names the Strandline equivalent.
//!
//! Classes on the per-record path define these names as properties, because a `__getattr__` slows down every call.

use pyo3::exceptions::PyAttributeError;
use pyo3::prelude::*;
use strandline_python_names as names;

use crate::consumer::{AsyncConsumer, Consumer};
use crate::delivery::Delivery;
use crate::message::Message;
use crate::producer::Producer;

/// Raises the `AttributeError` for a missing attribute. The messages are defined in
/// `python/strandline/_base/advice.py`.
pub fn missing(py: Python<'_>, class: &str, name: &str) -> PyResult<()> {
    let text: String = names::advice::missing.call(py, (class, name))?.extract()?;
    Err(PyAttributeError::new_err(text))
}

#[pymethods]
impl Producer {
    /// Not available: use `send` instead of confluent-kafka's `produce`.
    #[getter]
    fn produce(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "Producer", "produce")
    }

    /// Not available: records are sent in the background, so there is no need to poll.
    #[getter]
    fn poll(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "Producer", "poll")
    }

    /// Not available: use `transaction`.
    #[getter]
    fn init_transactions(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "Producer", "init_transactions")
    }
}

#[pymethods]
impl Delivery {
    /// Not available: use `result` instead of kafka-python's `get`.
    #[getter(get)]
    fn instead_of_get(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "Delivery", "get")
    }
}

#[pymethods]
impl Message {
    /// Not available: the consumer raises errors as exceptions.
    #[getter]
    fn error(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "Message", "error")
    }
}

#[pymethods]
impl AsyncConsumer {
    /// Not available: use `process_batches` or `poll` instead of aiokafka's `getmany`.
    #[getter]
    fn getmany(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "AsyncConsumer", "getmany")
    }

    /// Not available: use `process_batches` or `poll` instead of confluent-kafka's `consume`.
    #[getter]
    fn consume(&self, py: Python<'_>) -> PyResult<()> {
        missing(py, "AsyncConsumer", "consume")
    }
}

#[pymethods]
impl Consumer {
    fn __getattr__(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        missing(py, "Consumer", name)
    }
}
