//! The result of sending a record, which can be polled, waited for, or awaited.

use std::sync::Arc;

use pyo3::exceptions::{PyBaseException, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::PyType;
use strandline_client::producer::{DeliveredRecord, RecordDeliveryFuture as Sent};
use strandline_common::ids::{Offset, Timestamp};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, arg, convert, errors};

/// The location and timestamp of a successfully written record.
///
/// Parameters
/// ----------
/// topic : str
///     Topic name.
/// partition : int
///     Partition number.
/// offset : int or None
///     Offset within the partition, or `None` if the broker did not report it, as with `acks=0`.
/// timestamp : int
///     Record timestamp, in milliseconds since the Unix epoch.
///
/// Examples
/// --------
/// >>> from strandline import RecordMetadata
/// >>> RecordMetadata("flights", 0, 41, 1357034400000)
/// RecordMetadata(topic='flights', partition=0, offset=41, timestamp=1357034400000)
#[pyclass(frozen, eq, hash, module = "strandline")]
#[derive(PartialEq, Eq, Hash)]
pub struct RecordMetadata {
    topic: Arc<str>,
    /// The partition that the record was written to.
    #[pyo3(get)]
    partition: i32,
    /// The record's offset, or `None` if the broker did not report it, as with `acks=0`.
    #[pyo3(get)]
    offset: Option<Offset>,
    /// The record's create time or log append time, in milliseconds since the Unix epoch.
    #[pyo3(get)]
    timestamp: Timestamp,
}

#[pymethods]
impl RecordMetadata {
    #[new]
    #[pyo3(signature = (topic, partition, offset, timestamp))]
    fn new(topic: String, partition: i32, offset: Option<Offset>, timestamp: Timestamp) -> RecordMetadata {
        RecordMetadata { topic: topic.into(), partition, offset, timestamp }
    }

    /// The topic that the record was written to.
    #[getter]
    fn topic(&self) -> &str {
        &self.topic
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> (Bound<'py, PyType>, (String, i32, Option<Offset>, Timestamp)) {
        let RecordMetadata { topic, partition, offset, timestamp } = slf.get();
        (slf.get_type(), (topic.to_string(), *partition, *offset, *timestamp))
    }

    fn __repr__(&self) -> String {
        let RecordMetadata { topic, partition, offset, timestamp } = self;
        let offset = offset.map_or_else(|| "None".to_owned(), |offset| offset.to_string());
        format!("RecordMetadata(topic='{topic}', partition={partition}, offset={offset}, timestamp={timestamp})")
    }
}

impl From<DeliveredRecord> for RecordMetadata {
    fn from(delivered: DeliveredRecord) -> RecordMetadata {
        let DeliveredRecord { topic, partition, offset, timestamp } = delivered;
        RecordMetadata { topic, partition, offset, timestamp }
    }
}

/// A future for the result of `Producer.send`.
///
/// Block on it with `result()`, check it with `done()`, react to it with `add_done_callback()`, or
/// `await` it in asyncio code. Records in the same batch complete together. A completed delivery can
/// be pickled.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
/// ...     delivery = producer.send("flights", value=b"EWR-IAH")
/// ...     delivery.result(timeout=10).offset
/// 0
#[pyclass(frozen, module = "strandline")]
pub struct Delivery {
    pub(super) progress: Progress,
    /// Identifies the producer whose `flush` and `close` wait for this delivery's callbacks.
    producer_id: usize,
}

pub(super) enum Progress {
    Sent(ProcessLocal<Sent>),
    /// The result of an unpickled delivery: a `RecordMetadata` or an exception.
    Known(Py<PyAny>),
}

impl Delivery {
    #[inline]
    pub(crate) fn new(sent: Sent, producer_id: usize) -> Delivery {
        Delivery { progress: Progress::Sent(ProcessLocal::new("delivery", sent)), producer_id }
    }
}

/// Implements `__reduce__` for a completed delivery. Both `Delivery` and `AsyncDelivery` are unpickled as a `Delivery`.
pub(crate) fn reduce(
    py: Python<'_>,
    result: Option<strandline_client::Result<DeliveredRecord>>,
) -> PyResult<(Bound<'_, PyAny>, (Py<PyAny>,))> {
    let known = match result {
        None => {
            let message = "the delivery is not done: wait for its result before you pickle or copy it";
            return Err(PyTypeError::new_err(message));
        }
        Some(result) => outcome_object(py, outcome(result))?,
    };
    Ok((py.get_type::<Delivery>().getattr("_known")?, (known,)))
}

/// Converts a result to `RecordMetadata` or an exception.
pub(crate) fn outcome(result: strandline_client::Result<DeliveredRecord>) -> PyResult<RecordMetadata> {
    result.map(RecordMetadata::from).map_err(errors::client)
}

/// Returns a record's `RecordMetadata`, or its exception as a value.
pub(crate) fn outcome_object(py: Python<'_>, result: PyResult<RecordMetadata>) -> PyResult<Py<PyAny>> {
    match result {
        Ok(metadata) => Ok(Py::new(py, metadata)?.into_any()),
        Err(error) => Ok(error.into_value(py).into_any()),
    }
}

#[pymethods]
impl Delivery {
    /// Wait until the record is written and return its metadata.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, optional
    ///     Maximum time to wait, in seconds. By default, only the producer's `delivery_timeout_ms` limits
    ///     the wait.
    ///
    /// Returns
    /// -------
    /// RecordMetadata
    ///     The record's topic, partition, offset and timestamp.
    ///
    /// Raises
    /// ------
    /// RequestTimedOutError
    ///     If the timeout expires. The record may still be written later.
    /// KafkaError
    ///     If the record could not be written.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     metadata = producer.send("orders", "tea").result()
    /// >>> metadata.topic, metadata.partition, metadata.offset
    /// ('orders', 0, 0)
    #[pyo3(signature = (timeout=None))]
    fn result(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Py<RecordMetadata>> {
        let sent = match &self.progress {
            Progress::Sent(sent) => sent.get()?,
            Progress::Known(known) => {
                let known = known.bind(py);
                return match known.cast::<RecordMetadata>() {
                    Ok(metadata) => Ok(metadata.clone().unbind()),
                    Err(_) => Err(PyErr::from_value(known.clone())),
                };
            }
        };
        Py::new(py, outcome(wait_for_result(py, sent, timeout)?)?)
    }

    /// Wait until the delivery is done and return its exception, if it failed.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, optional
    ///     Maximum time to wait, in seconds. By default, only the producer's `delivery_timeout_ms` limits
    ///     the wait.
    ///
    /// Returns
    /// -------
    /// KafkaError or None
    ///     The exception that `result` would raise, or `None` if the record was written.
    ///
    /// Raises
    /// ------
    /// RequestTimedOutError
    ///     If the timeout expires. The record may still be written later.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     print(producer.send("orders", "tea").exception())
    /// None
    #[pyo3(signature = (timeout=None))]
    fn exception(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Option<Py<PyBaseException>>> {
        if let Progress::Sent(sent) = &self.progress {
            wait_for_result(py, sent.get()?, timeout).map(drop)?;
        }
        Ok(self.result(py, None).err().map(|error| error.into_value(py)))
    }

    /// Add a callback that runs when the delivery succeeds or fails.
    ///
    /// A producer runs its callbacks one at a time on a background thread, so a slow callback delays only
    /// later callbacks. If the delivery is already done, the callback runs immediately in the calling thread.
    /// An exception in a callback is logged. The producer's `flush` and `close` wait for pending callbacks.
    ///
    /// Parameters
    /// ----------
    /// fn : callable
    ///     Function to call, with the delivery as its only argument.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     delivery = producer.send("orders", "tea")
    /// ...     delivery.add_done_callback(lambda done: print(done.exception() or done.result().offset))
    /// 0
    #[pyo3(text_signature = "($self, fn)")]
    fn add_done_callback(slf: &Bound<'_, Self>, r#fn: &Bound<'_, PyAny>) -> PyResult<()> {
        names::callbacks::add.call(slf.py(), (slf.get().producer_id, slf, r#fn)).map(drop)
    }

    /// Return whether the delivery has succeeded or failed.
    fn done(&self) -> PyResult<bool> {
        match &self.progress {
            Progress::Sent(sent) => Ok(sent.get()?.is_done()),
            Progress::Known(_) => Ok(true),
        }
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyAny>, (Py<PyAny>,))> {
        match &self.progress {
            Progress::Sent(sent) => reduce(py, sent.get()?.result()),
            Progress::Known(known) => Ok((py.get_type::<Delivery>().getattr("_known")?, (known.clone_ref(py),))),
        }
    }

    // Returns the metadata or the exception, or `None` while pending. The producer still logs an unchecked failure.
    fn _peek(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        match &self.progress {
            Progress::Sent(sent) => sent.get()?.peek().map(|result| outcome_object(py, outcome(result))).transpose(),
            Progress::Known(known) => Ok(Some(known.clone_ref(py))),
        }
    }

    #[classmethod]
    #[pyo3(name = "_known")]
    fn known(_class: &Bound<'_, PyType>, known: Py<PyAny>) -> Delivery {
        Delivery { progress: Progress::Known(known), producer_id: 0 }
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        match &self.progress {
            Progress::Sent(sent) => Ok(format!("<Delivery {}>", describe_delivery(sent.get()?))),
            Progress::Known(known) => Ok(format!("<Delivery {}>", known.bind(py).repr()?)),
        }
    }
}

/// Waits until a record is written or has failed, and marks a failure as observed.
fn wait_for_result(
    py: Python<'_>,
    sent: &Sent,
    timeout: Option<f64>,
) -> PyResult<strandline_client::Result<DeliveredRecord>> {
    if let Some(result) = sent.result() {
        return Ok(result);
    }
    let timeout = convert::timeout(timeout)?;
    // A zero timeout only checks the state.
    if timeout.is_none_or(|timeout| !timeout.is_zero()) {
        sent.skip_default_linger();
    }
    runtime::wait_for(py, sent.clone(), timeout)?.ok_or_else(|| errors::timed_out("the delivery is not done", timeout))
}

/// Describes a record's destination and result, for `__repr__`.
pub fn describe_delivery(sent: &Sent) -> String {
    let topic = sent.topic();
    let partition = sent.partition();
    let state = match sent.peek() {
        None => "waiting".to_owned(),
        Some(Ok(delivered)) => match delivered.offset {
            Some(offset) => format!("offset={offset}"),
            None => "sent".to_owned(),
        },
        Some(Err(error)) => format!("failed: {error}"),
    };
    format!("to '{topic}' partition {partition}: {state}")
}
