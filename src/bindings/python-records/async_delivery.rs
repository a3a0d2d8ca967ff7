//! A lightweight asyncio future for the result of a record sent from an event loop.
//!
//! asyncio treats an [`AsyncDelivery`] as a future: `gather`, `wait_for`, `shield` and tasks accept it because it
//! defines `_asyncio_future_blocking`. It is also a coroutine, so that `create_task` accepts it (`asyncio.wait` accepts
//! only tasks). Unlike asyncio's own future, it is a single small object that the garbage collector does not track, and
//! it does not allocate an event loop handle per callback.
//!
//! Deliveries that belong to the same batch and event loop share a [`DeliveryGroup`]. When the batch completes, the
//! group is passed to the event loop, which settles all of the group's deliveries in one call.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyString};
use strandline_client as client;
use strandline_client::producer::record_queue::RecordAcceptedCallback;
use strandline_client::producer::{DeliveredRecord, RecordDeliveryFuture};
use strandline_python_runtime as runtime;
use strandline_python_runtime::awaitable::{PendingFutures, SettleFuture, running_loop};
use strandline_python_runtime::convert::untracked;
use strandline_python_runtime::coroutine::thrown_exception;
use strandline_python_runtime::{ProcessLocal, errors};

use crate::delivery::{Delivery, Progress, RecordMetadata, outcome, outcome_object, reduce};

/// An awaitable result of `AsyncProducer.send` that resolves to `RecordMetadata`.
///
/// A delivery behaves like an asyncio future bound to the event loop that sent the record. You can pass
/// it to `asyncio.gather`, `wait_for` and `shield`. For `asyncio.wait`, wrap it with `create_task`
/// first.
///
/// The record is sent even if you cancel the delivery or never await it. Records in the same batch
/// complete together.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> import strandline as sl
/// >>> async def main():
/// ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
/// ...         sent = [producer.send("flights", carrier) for carrier in ("UA", "AA", "B6")]
/// ...         return [metadata.offset for metadata in await asyncio.gather(*sent)]
/// >>> asyncio.run(main())
/// [0, 1, 2]
#[pyclass(frozen, module = "strandline")]
pub struct AsyncDelivery {
    event_loop: Py<PyAny>,
    /// Unset while the record is waiting in its topic's queue.
    sent: ProcessLocal<OnceLock<RecordDeliveryFuture>>,
    state: Mutex<DeliveryState>,
}

#[derive(Default)]
struct DeliveryState {
    /// asyncio's `_asyncio_future_blocking` flag.
    is_blocking: bool,
    cancellation: Option<Cancellation>,
    /// Whether this delivery has joined a [`DeliveryGroup`], which will settle it.
    has_joined_group: bool,
    callbacks: Vec<Callback>,
    /// The exception raised while encoding the record in the background, if any.
    encoding_error: Option<Py<PyAny>>,
}

impl DeliveryState {
    /// Marks the delivery as a member of a group. Returns `true` if it was not one yet, in which case the caller must
    /// call [`join_group`].
    fn claim_group_join(&mut self) -> bool {
        !std::mem::replace(&mut self.has_joined_group, true)
    }
}

struct Cancellation {
    /// The message for the `CancelledError`.
    message: Option<Py<PyAny>>,
}

struct Callback {
    function: Py<PyAny>,
    /// The `contextvars` context to run in, or `None` if the callback does not need one.
    context: Option<Py<PyAny>>,
}

impl Callback {
    /// Creates a callback that runs in `context`, or by default in a copy of the current context. asyncio's own
    /// callbacks (from `gather` and `shield`) do not use the context, so they skip the copy, which would dominate the
    /// cost of a delivery.
    fn new(function: Py<PyAny>, context: Option<Py<PyAny>>, py: Python<'_>) -> PyResult<Callback> {
        let context = match context {
            None if is_asyncio_callback(function.bind(py))? => None,
            None => Some(copy_context(py)?),
            context => context,
        };
        Ok(Callback { function, context })
    }

    fn run(&self, delivery: &Bound<'_, AsyncDelivery>) -> PyResult<Py<PyAny>> {
        let py = delivery.py();
        match &self.context {
            None => self.function.call1(py, (delivery,)),
            Some(context) => context.call_method1(py, intern!(py, "run"), (&self.function, delivery)),
        }
    }
}

/// Returns whether a function belongs to `asyncio.tasks`.
fn is_asyncio_callback(function: &Bound<'_, PyAny>) -> PyResult<bool> {
    let module = function.getattr_opt(intern!(function.py(), "__module__"))?;
    Ok(module.is_some_and(|module| module.cast::<PyString>().is_ok_and(|name| name == "asyncio.tasks")))
}

impl AsyncDelivery {
    /// Creates the delivery of a record. `sent` is `None` while the record is waiting in its topic's queue.
    #[inline]
    pub fn new(event_loop: Py<PyAny>, sent: Option<RecordDeliveryFuture>) -> AsyncDelivery {
        let sent = sent.map_or_else(OnceLock::new, OnceLock::from);
        AsyncDelivery { event_loop, sent: ProcessLocal::new("delivery", sent), state: Mutex::default() }
    }

    /// Returns the callback that sets `sent` when the record leaves its topic's queue.
    pub(crate) fn on_accepted_callback(async_delivery: Py<AsyncDelivery>) -> RecordAcceptedCallback {
        Box::new(move |delivery| {
            let Ok(sent) = async_delivery.get().sent.get() else { return };
            // This cannot fail: only the topic's queue sets the value, and only once.
            let _ = sent.set(delivery);

            // A queued record cannot join a group, so callbacks that were added in the meantime still need one.
            let mut state = async_delivery.get().state.lock();
            if !state.callbacks.is_empty() && state.claim_group_join() {
                drop(state);
                join_group(async_delivery);
            }
        })
    }

    /// Sets the exception to raise once the delivery has failed.
    pub(crate) fn set_encoding_error(&self, exception: Py<PyAny>) {
        self.state.lock().encoding_error = Some(exception);
    }

    /// Returns the exception of a failed delivery.
    #[cold]
    fn failure(&self, py: Python<'_>, error: client::ClientError) -> PyErr {
        let exception = self.state.lock().encoding_error.as_ref().map(|exception| exception.clone_ref(py));
        exception.map_or_else(|| errors::client(error), |exception| PyErr::from_value(exception.into_bound(py)))
    }

    /// Returns the record's result, or `None` if it is still pending.
    #[inline]
    fn outcome_if_done(&self) -> PyResult<Option<client::Result<DeliveredRecord>>> {
        Ok(self.sent.get()?.get().and_then(RecordDeliveryFuture::result))
    }

    /// Like `outcome_if_done`, but raises `CancelledError` if the delivery was cancelled.
    fn outcome_unless_cancelled(&self, py: Python<'_>) -> PyResult<Option<client::Result<DeliveredRecord>>> {
        if self.cancelled() { Err(PyErr::from_value(self.cancelled_error(py)?)) } else { self.outcome_if_done() }
    }

    fn skip_default_linger(&self) -> PyResult<()> {
        if let Some(sent) = self.sent.get()?.get() {
            sent.skip_default_linger();
        }
        Ok(())
    }

    fn invalid_state_error(py: Python<'_>) -> PyResult<PyErr> {
        let class = py.import("asyncio")?.getattr("InvalidStateError")?;
        Ok(PyErr::from_value(class.call1(("Result is not set.",))?))
    }

    fn call_soon(slf: &Bound<'_, Self>, callback: &Callback) -> PyResult<()> {
        let py = slf.py();
        let keywords = PyDict::new(py);
        keywords.set_item(intern!(py, "context"), &callback.context)?;
        let event_loop = slf.get().event_loop.bind(py);
        event_loop.call_method(intern!(py, "call_soon"), (callback.function.bind(py), slf), Some(&keywords)).map(drop)
    }

    /// Removes and returns the callbacks, so that no group runs them. The caller calls or drops them outside the lock,
    /// because both can run Python code.
    fn take_callbacks(&self) -> Vec<Callback> {
        let mut state = self.state.lock();
        state.has_joined_group = false;
        std::mem::take(&mut state.callbacks)
    }

    /// Runs the callbacks in the event loop's thread.
    fn settle(slf: &Bound<'_, Self>) -> PyResult<()> {
        let py = slf.py();
        let this = slf.get();

        // Reading the result here would mark an error as observed, even if the wait was cancelled.
        if !this.sent.get()?.get().is_some_and(RecordDeliveryFuture::is_done) {
            // The delivery joined while its batch was being split, and the new batch with its record is still pending.
            join_group(slf.clone().unbind());
            return Ok(());
        }

        for callback in this.take_callbacks() {
            if let Err(error) = callback.run(slf) {
                let context = PyDict::new(py);
                context.set_item("message", "Exception in callback of a delivery")?;
                context.set_item("exception", error.into_value(py))?;
                this.event_loop.call_method1(py, "call_exception_handler", (context,))?;
            }
        }
        Ok(())
    }
}

fn copy_context(py: Python<'_>) -> PyResult<Py<PyAny>> {
    static COPY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let copy = COPY
        .get_or_try_init(py, || -> PyResult<_> { Ok(py.import("contextvars")?.getattr("copy_context")?.unbind()) })?;
    copy.call0(py)
}

#[pymethods]
impl AsyncDelivery {
    /// Return the result of a completed delivery.
    ///
    /// Returns
    /// -------
    /// RecordMetadata
    ///     The record's topic, partition, offset and timestamp.
    ///
    /// Raises
    /// ------
    /// InvalidStateError
    ///     If the delivery is still pending.
    /// CancelledError
    ///     If the delivery was cancelled.
    /// KafkaError
    ///     If the record could not be written.
    fn result(&self, py: Python<'_>) -> PyResult<Py<RecordMetadata>> {
        match self.outcome_unless_cancelled(py)? {
            Some(Err(error)) => Err(self.failure(py, error)),
            Some(result) => untracked(py, outcome(result)?),
            None => Err(AsyncDelivery::invalid_state_error(py)?),
        }
    }

    /// Return the exception that the delivery failed with, or `None` if it succeeded.
    ///
    /// Raises
    /// ------
    /// InvalidStateError
    ///     If the delivery is still pending.
    /// CancelledError
    ///     If the delivery was cancelled.
    fn exception<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        match self.outcome_unless_cancelled(py)? {
            Some(Ok(_)) => Ok(None),
            Some(Err(error)) => Ok(Some(self.failure(py, error).into_value(py).into_bound(py).into_any())),
            None => Err(AsyncDelivery::invalid_state_error(py)?),
        }
    }

    /// Return whether the delivery has succeeded, failed or been cancelled.
    fn done(&self) -> PyResult<bool> {
        Ok(self.state.lock().cancellation.is_some()
            || self.sent.get()?.get().is_some_and(RecordDeliveryFuture::is_done))
    }

    /// Return whether the delivery was cancelled.
    fn cancelled(&self) -> bool {
        self.state.lock().cancellation.is_some()
    }

    /// Stop waiting for this delivery. The record is still sent.
    ///
    /// Parameters
    /// ----------
    /// msg : object, optional
    ///     Message to pass to the `CancelledError`.
    ///
    /// Returns
    /// -------
    /// bool
    ///     `False` if the delivery had already completed.
    #[pyo3(signature = (msg=None))]
    fn cancel(slf: &Bound<'_, Self>, msg: Option<Py<PyAny>>) -> PyResult<bool> {
        let this = slf.get();
        if this.done()? {
            return Ok(false);
        }

        let callbacks = {
            let mut state = this.state.lock();
            state.cancellation = Some(Cancellation { message: msg });
            std::mem::take(&mut state.callbacks)
        };
        callbacks.iter().try_for_each(|callback| AsyncDelivery::call_soon(slf, callback))?;
        Ok(true)
    }

    /// Add a callback that the event loop runs when the delivery completes.
    ///
    /// Parameters
    /// ----------
    /// fn : callable
    ///     Function to call, with the delivery as its only argument.
    /// context : contextvars.Context, optional
    ///     Context to run the callback in.
    #[pyo3(signature = (r#fn, *, context=None))]
    fn add_done_callback(slf: &Bound<'_, Self>, r#fn: Py<PyAny>, context: Option<Py<PyAny>>) -> PyResult<()> {
        let py = slf.py();
        let this = slf.get();
        let callback = Callback::new(r#fn, context, py)?;
        // Only asyncio's own callbacks have no context. Through them, `gather` waits without awaiting the delivery.
        if callback.context.is_none() {
            this.skip_default_linger()?;
        }
        if this.cancelled() {
            return AsyncDelivery::call_soon(slf, &callback);
        }

        // Even a completed delivery joins a group, which is cheaper than one event loop handle per delivery.
        let is_sent = this.sent.get()?.get().is_some();
        let mut state = this.state.lock();
        state.callbacks.push(callback);

        // A queued record joins a group once it is added to a batch. Read `sent` again under the lock: the topic's
        // queue sets `sent` before it takes the lock, so at least one of the two sees the other's change.
        let is_sent = is_sent || this.sent.get()?.get().is_some();
        if is_sent && state.claim_group_join() {
            drop(state);
            join_group(slf.clone().unbind());
        }
        Ok(())
    }

    /// Remove a callback added with `add_done_callback`.
    ///
    /// Parameters
    /// ----------
    /// fn : callable
    ///     Callback to remove.
    ///
    /// Returns
    /// -------
    /// int
    ///     The number of registrations removed.
    fn remove_done_callback(&self, r#fn: &Bound<'_, PyAny>) -> PyResult<usize> {
        let py = r#fn.py();
        // Comparing callbacks may run Python code, so do it outside the lock.
        let callbacks = std::mem::take(&mut self.state.lock().callbacks);
        let mut kept = Vec::with_capacity(callbacks.len());
        let count_before = callbacks.len();
        for callback in callbacks {
            if !callback.function.bind(py).eq(r#fn)? {
                kept.push(callback);
            }
        }
        let removed = count_before - kept.len();

        // Insert at the front, ahead of any callbacks that were added in the meantime.
        self.state.lock().callbacks.splice(..0, kept);
        Ok(removed)
    }

    // As `Delivery._peek`. It ignores cancellation.
    fn _peek(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let Some(result) = self.sent.get()?.get().and_then(RecordDeliveryFuture::peek) else { return Ok(None) };
        let result = result.map(RecordMetadata::from).map_err(|error| self.failure(py, error));
        outcome_object(py, result).map(Some)
    }

    /// Return the event loop that the delivery is bound to.
    fn get_loop(&self, py: Python<'_>) -> Py<PyAny> {
        self.event_loop.clone_ref(py)
    }

    /// `gather` calls this for the error that it raises when it is cancelled,
    #[pyo3(name = "_make_cancelled_error")]
    fn cancelled_error<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let class = py.import("asyncio")?.getattr("CancelledError")?;
        match self.cancel_message(py) {
            Some(message) => class.call1((message,)),
            None => class.call0(),
        }
    }

    /// and reads this for the error that it returns.
    #[getter(_cancel_message)]
    fn cancel_message(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        let state = self.state.lock();
        state.cancellation.as_ref()?.message.as_ref().map(|message| message.clone_ref(py))
    }

    #[getter(_asyncio_future_blocking)]
    fn blocking(&self) -> bool {
        self.state.lock().is_blocking
    }

    #[setter(_asyncio_future_blocking)]
    fn set_blocking(&self, blocking: bool) {
        self.state.lock().is_blocking = blocking;
    }

    fn __await__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(slf: Py<Self>, py: Python<'_>) -> PyResult<Py<Self>> {
        let this = slf.get();
        match this.outcome_unless_cancelled(py)? {
            Some(Err(error)) => Err(this.failure(py, error)),
            Some(result) => Err(pyo3::exceptions::PyStopIteration::new_err((untracked(py, outcome(result)?)?,))),
            None => {
                this.skip_default_linger()?;
                this.state.lock().is_blocking = true;
                Ok(slf)
            }
        }
    }

    /// Advance the delivery. asyncio calls this as part of the coroutine protocol.
    ///
    /// Parameters
    /// ----------
    /// _value : object
    ///     Ignored.
    fn send(slf: Py<Self>, py: Python<'_>, _value: &Bound<'_, PyAny>) -> PyResult<Py<Self>> {
        AsyncDelivery::__next__(slf, py)
    }

    /// Raise an exception. asyncio calls this as part of the coroutine protocol.
    ///
    /// Parameters
    /// ----------
    /// kind : type or BaseException
    ///     Exception class or instance to raise.
    /// value : object, optional
    ///     Exception value, if `kind` is a class.
    /// _traceback : traceback, optional
    ///     Ignored.
    #[pyo3(signature = (kind, value=None, _traceback=None))]
    fn throw(
        &self,
        kind: &Bound<'_, PyAny>,
        value: Option<&Bound<'_, PyAny>>,
        _traceback: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Py<Self>> {
        Err(thrown_exception(kind, value)?)
    }

    /// Do nothing. This method is required by the coroutine protocol.
    fn close(&self) {}

    /// Pickled as a `Delivery` once it is done, because another process has another event loop.
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyAny>, (Py<PyAny>,))> {
        reduce(py, self.outcome_if_done()?)
    }

    fn __repr__(&self) -> PyResult<String> {
        if self.cancelled() {
            return Ok("<AsyncDelivery: cancelled>".to_owned());
        }
        Ok(match self.sent.get()?.get() {
            None => "<AsyncDelivery: waits for room>".to_owned(),
            Some(sent) => format!("<AsyncDelivery {}>", crate::delivery::describe_delivery(sent)),
        })
    }
}

/// Deliveries of one batch that are awaited in one event loop.
struct DeliveryGroup {
    first: Py<AsyncDelivery>,
    others: Mutex<Vec<Py<AsyncDelivery>>>,
    recent_groups: &'static RecentGroups,
}

/// The most recently joined groups: the next delivery usually belongs to one of them.
#[derive(Default)]
struct RecentGroups(Mutex<Vec<Arc<DeliveryGroup>>>);

const MAX_RECENT_GROUPS: usize = 16;

/// Adds a sent delivery to a group, which settles it when its batch completes. The topic's queue also calls this, so it
/// must work on runtime threads without the GIL. Does nothing during interpreter shutdown.
fn join_group(delivery: Py<AsyncDelivery>) {
    let (Ok(pending_futures), Ok(recent_groups)) =
        (runtime::local::<PendingFutures>(), runtime::local::<RecentGroups>())
    else {
        return;
    };
    let Ok(sent) = delivery.get().sent.get() else { return };
    let Some(sent) = sent.get() else { return };
    let sent = sent.clone();

    let mut recent = recent_groups.0.lock();
    let is_match = |group: &&Arc<DeliveryGroup>| {
        let first = group.first.get();
        let is_same_batch = |first: &RecordDeliveryFuture| first.same_batch(&sent);
        first.event_loop.is(&delivery.get().event_loop) && first.sent.anywhere().get().is_some_and(is_same_batch)
    };
    if let Some(group) = recent.iter().rev().find(is_match) {
        group.others.lock().push(delivery);
        return;
    }

    let group = Arc::new(DeliveryGroup { first: delivery, others: Mutex::default(), recent_groups });
    let oldest = if recent.len() >= MAX_RECENT_GROUPS { Some(recent.remove(0)) } else { None };
    recent.push(group.clone());
    drop(recent);
    // Dropping a group may run Python code, so do it outside the lock.
    drop(oldest);

    sent.on_batch_done(move || pending_futures.ready(group));
}

impl SettleFuture for DeliveryGroup {
    fn event_loop(&self) -> &Py<PyAny> {
        &self.first.get().event_loop
    }

    fn handed_over(&self) {
        let mut recent = self.recent_groups.0.lock();
        let index = recent.iter().position(|known| std::ptr::eq(&**known, self));
        let removed = index.map(|index| recent.remove(index));
        drop(recent);
        // Dropping a group may run Python code, so do it outside the lock.
        drop(removed);
    }

    fn abandon(&self) {
        let others = std::mem::take(&mut *self.others.lock());
        for delivery in std::iter::once(&self.first).chain(&others) {
            let callbacks = delivery.get().take_callbacks();
            drop(callbacks);
        }
    }

    fn settle(&self, py: Python<'_>) -> PyResult<()> {
        // Settle every delivery even if one fails, and report the first error.
        let mut result = AsyncDelivery::settle(self.first.bind(py));
        let others = std::mem::take(&mut *self.others.lock());
        for delivery in others {
            result = result.and(AsyncDelivery::settle(delivery.bind(py)));
        }
        result
    }
}

#[pymethods]
impl Delivery {
    fn __await__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let event_loop = running_loop(py)?;
        match &self.progress {
            Progress::Sent(sent) => {
                Ok(Bound::new(py, AsyncDelivery::new(event_loop.unbind(), Some(sent.get()?.clone())))?.into_any())
            }
            Progress::Known(known) => {
                let future = event_loop.call_method0("create_future")?;
                let has_failed = !known.bind(py).is_instance_of::<RecordMetadata>();
                future.call_method1(if has_failed { "set_exception" } else { "set_result" }, (known,))?;
                future.call_method0("__await__")
            }
        }
    }
}
