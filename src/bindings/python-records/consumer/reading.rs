//! Polling and iteration for the sync and asyncio consumers. Requesting more messages marks the previous messages as
//! finished.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pyo3::exceptions::PyStopAsyncIteration;
use pyo3::prelude::*;
use strandline_python_runtime::awaitable::RunningFuture;
use strandline_python_runtime::coroutine::{Coroutine, CoroutineStep};
use strandline_python_runtime::errors;

use crate::consumer::AsyncConsumer;
use crate::consumer::inner::{Advanced, Inner, WAIT};
use crate::message::Message;

/// Returns up to `max_records` messages, waiting until the timeout if none are buffered.
pub(super) fn poll(
    py: Python<'_>,
    inner: &Arc<Inner>,
    max_records: Option<usize>,
    timeout: Option<Duration>,
) -> PyResult<Py<PyAny>> {
    inner.redeliver_if_interrupted(py)?;
    inner.recipient.note_thread();
    // Asking for more messages implies that the previous ones were processed, so they may be committed.
    inner.buffer.lock().begin_poll();

    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    let mut waited = false;
    loop {
        inner.check_reading()?;
        inner.check_not_processing()?;
        inner.run_callbacks(py)?;

        let messages = inner.take_messages(py, max_records.unwrap_or(usize::MAX))?;
        let remaining = deadline.map_or(WAIT, |deadline| deadline.saturating_duration_since(Instant::now()));
        // Even with a zero timeout, poll once before returning.
        if !messages.is_empty() || (remaining.is_zero() && waited) {
            return inner.recipient.track_polled(messages.into_pyobject(py)?);
        }

        waited = true;
        let to_end = false;
        Inner::wait(py, inner.clone().advance(max_records, remaining, to_end))?;
    }
}

/// Returns the next message, or `None` when a `stop_at_end` iteration has reached the end.
#[inline]
pub(super) fn next(py: Python<'_>, inner: &Arc<Inner>) -> PyResult<Option<Message>> {
    inner.redeliver_if_interrupted(py)?;
    inner.recipient.note_thread();
    {
        let mut buffer = inner.buffer.lock();
        buffer.begin_poll();
        if !inner.is_closing.load(Ordering::Relaxed)
            && buffer.events.is_empty()
            && let Some(message) = buffer.pop(py)
        {
            return Ok(Some(message));
        }
    }
    wait_for_next(py, inner)
}

#[cold]
fn wait_for_next(py: Python<'_>, inner: &Arc<Inner>) -> PyResult<Option<Message>> {
    loop {
        inner.check_reading()?;
        inner.check_not_processing()?;
        inner.run_callbacks(py)?;
        if let Some(message) = inner.buffer.lock().pop(py) {
            return Ok(Some(message));
        }
        if let Advanced::AtEnd = Inner::wait(py, inner.clone().advance(None, WAIT, inner.stop_at_end))? {
            inner.log_end_warnings(py)?;
            return Ok(None);
        }
    }
}

/// Returns the coroutine for `poll` or `__anext__`. If `poll` is `Some(timeout)`, the coroutine returns a list of up to
/// `max_records` messages. Otherwise it returns the iteration's next message.
pub(super) fn poll_coroutine(
    name: &'static str,
    consumer: &Bound<'_, AsyncConsumer>,
    max_records: Option<usize>,
    poll: Option<Option<Duration>>,
) -> PyResult<Coroutine> {
    let inner = consumer.get().0.inner()?.clone();
    inner.redeliver_if_interrupted(consumer.py())?;
    inner.recipient.note_task(consumer.py())?;

    let mut is_first_step = true;
    let mut running: Option<RunningFuture<strandline_client::Result<Advanced>>> = None;
    let mut deadline: Option<Option<Instant>> = None;
    let mut waited = false;

    // The closure runs again after each awaited step. `running` holds the wait that has just finished, if any.
    Ok(Coroutine::new(name, consumer, move |py| {
        if let Some(ended) = running.take()
            && let Advanced::AtEnd = ended.output()?.map_err(errors::client)?
        {
            inner.log_end_warnings(py)?;
            return Err(PyStopAsyncIteration::new_err(()));
        }

        // Asking for more messages implies that the previous ones were processed, so they may be committed.
        if std::mem::take(&mut is_first_step) {
            inner.buffer.lock().begin_poll();
        }
        inner.check_reading()?;
        if let Some(awaitable) = inner.run_callbacks(py)? {
            return Ok(CoroutineStep::Await(awaitable.unbind()));
        }

        let Some(timeout) = poll else {
            let message = inner.buffer.lock().pop(py);
            if let Some(message) = message {
                return Ok(CoroutineStep::Done(message.into_object(py)?.into_any().unbind()));
            }
            let started =
                running.insert(RunningFuture::start(py, inner.clone().advance(None, WAIT, inner.stop_at_end))?);
            return Ok(CoroutineStep::Await(started.awaited(py)));
        };

        let messages = inner.take_messages(py, max_records.unwrap_or(usize::MAX))?;
        let deadline = *deadline.get_or_insert_with(|| timeout.map(|timeout| Instant::now() + timeout));
        let remaining = deadline.map_or(WAIT, |deadline| deadline.saturating_duration_since(Instant::now()));
        // Even with a zero timeout, poll once before returning.
        if !messages.is_empty() || (remaining.is_zero() && std::mem::replace(&mut waited, true)) {
            return Ok(CoroutineStep::Done(inner.recipient.track_polled(messages.into_pyobject(py)?)?));
        }

        waited = true;
        let to_end = false;
        let started = running.insert(RunningFuture::start(py, inner.clone().advance(max_records, remaining, to_end))?);
        Ok(CoroutineStep::Await(started.awaited(py)))
    }))
}
