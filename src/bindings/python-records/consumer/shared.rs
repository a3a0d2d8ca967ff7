//! Functions used by both `Consumer` and `AsyncConsumer`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_network::offsets::{CommittedOffset, ListedOffset};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::types::{OffsetArgument, PartitionArgument};
use strandline_python_runtime::{ProcessLocal, convert, errors, spelling, types};

use crate::consumer::inner::{Callbacks, Ends, Inner};
use crate::message::Message;

/// The implementation that both `Consumer` and `AsyncConsumer` wrap.
pub(crate) struct Shared {
    pub(crate) inner: ProcessLocal<Arc<Inner>>,
}

/// The Python class that wraps a consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConsumerKind {
    /// `Consumer`.
    Blocking,
    /// `AsyncConsumer`, which several tasks may use concurrently.
    Async,
}

impl Shared {
    #[inline]
    pub(super) fn inner(&self) -> PyResult<&Arc<Inner>> {
        self.inner.get()
    }

    /// Subscribes to topics, or to a pattern; this replaces the previous subscription.
    pub(crate) fn subscribe_to(
        &self,
        py: Python<'_>,
        topics: Option<Vec<String>>,
        pattern: Option<&Bound<'_, PyAny>>,
        callbacks: Callbacks,
    ) -> PyResult<()> {
        let inner = self.inner()?;
        let mut reader = inner.lock_reader(py)?;

        inner.rewind_buffered(&mut reader, None);
        *inner.end_offsets.lock() = Ends::default();
        inner.unresolved_topics.lock().clear();
        // Dropping the old callbacks may run Python code, so it happens after their lock is released.
        let previous_callbacks = std::mem::replace(&mut *inner.callbacks.lock(), Arc::new(callbacks));
        drop(previous_callbacks);

        match (topics, pattern) {
            (Some(topics), None) if reader.config().group_id.is_some() => {
                reader.subscribe(topics).map_err(errors::client)
            }
            (Some(topics), None) => {
                // Without a group, the consumer assigns itself all partitions, which requires a metadata request. An
                // async consumer must not block here, so it does that in the background.
                *inner.unresolved_topics.lock() = topics;
                drop(reader);
                if inner.is_multi_task {
                    runtime::handle()?.spawn(inner.clone().resolve_early());
                    return Ok(());
                }

                let resolving = inner.clone();
                let resolving = async move { resolving.lock_resolved().await.map(drop) };
                let resolved = runtime::handlers::wait_on_runtime(py, Box::pin(resolving))?;
                inner.unresolved_topics.lock().clear();
                resolved.map_err(errors::client)
            }
            (None, Some(pattern)) => {
                let text = match pattern.cast::<PyString>() {
                    Ok(text) => text.to_str()?.to_owned(),
                    Err(_) => pattern.getattr("pattern")?.extract()?,
                };
                reader.subscribe_pattern(&text).map_err(errors::client)
            }
            _ => Err(PyTypeError::new_err("subscribe needs either topics or a pattern")),
        }
    }

    /// Returns a call that looks up offsets by timestamp and converts each result with `value`.
    pub(super) fn list_offsets_call(
        &self,
        wanted: HashMap<TopicPartition, Timestamp>,
        value: impl Fn(Python<'_>, &ListedOffset) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Call> {
        let inner = self.inner()?.clone();
        let looking = async move {
            let found = inner.lock_for_request().await?.list_offsets(&wanted);
            found.await
        };
        Ok(Call::new(looking, move |py, found| {
            let result = types::by_partition(py, &found, |listed| Ok(value(py, listed)?.into_bound(py)))?;
            Ok(result.into_any().unbind())
        }))
    }

    pub(super) fn repr(&self, class: &str) -> PyResult<String> {
        let inner = self.inner()?;
        let state = if inner.is_closed.load(Ordering::Acquire) {
            ", closed".to_owned()
        } else {
            match inner.reader.try_lock() {
                Ok(reader) => format!(", {} partitions", reader.assignment().len()),
                Err(_) => ", polling".to_owned(),
            }
        };
        Ok(format!("<{class} of {}{state}>", inner.source.bootstrap()))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Ok(inner) = self.inner.get()
            && !inner.is_closed.load(Ordering::Acquire)
        {
            runtime::close_behind(inner.clone(), CLOSE);
        }
    }
}

/// Returns a copy of the config keywords, with the `start` argument added as `auto_offset_reset`.
pub fn with_start<'py>(
    py: Python<'py>,
    start: Option<String>,
    keywords: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyDict>> {
    let keywords = keywords.map_or_else(|| Ok(PyDict::new(py)), PyDictMethods::copy)?;
    let Some(start) = start else { return Ok(keywords) };
    for name in ["auto_offset_reset", "auto.offset.reset"] {
        let given = keywords.get_item(name)?.filter(|value| !value.is_none());
        spelling::one_of("start", Some(()), name, given.map(drop))?;
    }
    keywords.set_item("auto_offset_reset", start)?;
    Ok(keywords)
}

/// Validates the `max_records` argument of `poll`.
pub(crate) fn check_max_records(max_records: Option<MaxRecords>) -> PyResult<Option<usize>> {
    match max_records.map(|limit| limit.0) {
        Some(limit) if limit < 1 => Err(errors::invalid(format!(
            "max_records is {limit}: it must be at least 1; poll(timeout=0) returns without waiting"
        ))),
        limit => Ok(limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX))),
    }
}

/// The first argument of `poll`. A float gets a specific error, because confluent-kafka takes the timeout in this
/// position.
pub(crate) struct MaxRecords(i64);

impl<'py> FromPyObject<'_, 'py> for MaxRecords {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<MaxRecords> {
        object.extract().map(MaxRecords).map_err(|error: PyErr| match object.cast::<pyo3::types::PyFloat>() {
            Ok(seconds) => pyo3::exceptions::PyTypeError::new_err(format!(
                "the first argument of poll is max_records, an integer: to wait, write poll(timeout={:?}), which \
                 returns a list of messages",
                seconds.value()
            )),
            Err(_) => error,
        })
    }
}

/// Converts the `offsets` argument of `commit`. `None` means all messages returned so far.
pub(super) fn offsets(
    offsets: Option<&Bound<'_, PyAny>>,
) -> PyResult<Option<HashMap<TopicPartition, CommittedOffset>>> {
    let Some(offsets) = offsets else { return Ok(None) };
    if let Ok(message) = offsets.cast::<Message>() {
        let (partition, committed) = message.get().offset_to_commit();
        return Ok(Some(HashMap::from([(partition, committed)])));
    }
    let offsets: HashMap<PartitionArgument, OffsetArgument> = offsets.extract()?;
    Ok(Some(offsets.into_iter().map(|(named, commit)| (named.0, commit.0)).collect()))
}

/// Returns the timestamps to look up, by partition.
pub fn timestamp_queries(
    timestamps: HashMap<PartitionArgument, Bound<'_, PyAny>>,
) -> PyResult<HashMap<TopicPartition, Timestamp>> {
    timestamps.into_iter().map(|(named, time)| Ok((named.0, convert::timestamp(&time)?))).collect()
}

/// Converts the result of a timestamp lookup to an `OffsetAndTimestamp`, or to `None` if no record matched.
pub fn found_time(py: Python<'_>, listed: &ListedOffset) -> PyResult<Py<PyAny>> {
    if listed.offset < 0 {
        return Ok(py.None());
    }
    let fields = (listed.offset, listed.timestamp, types::epoch(listed.leader_epoch));
    Ok(names::types::OffsetAndTimestamp.call(py, fields)?.unbind())
}

/// Converts the result of a lookup to an offset.
pub fn found_offset(py: Python<'_>, listed: &ListedOffset) -> PyResult<Py<PyAny>> {
    Ok(listed.offset.into_pyobject(py)?.into_any().unbind())
}

/// The default timeout for committing and leaving the group on close. It matches the shutdown deadline after SIGTERM.
pub(crate) const CLOSE: Duration = Duration::from_secs(25);
