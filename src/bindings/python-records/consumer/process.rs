//! The native methods behind `Consumer.process`, which `python/strandline/_workers/process.py` uses to process messages
//! concurrently.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_util::future::BoxFuture;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use strandline_client as client;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::CommittedOffset;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::awaitable::RunningFuture;
use strandline_python_runtime::call::faces;
use strandline_python_runtime::coroutine::{Coroutine, CoroutineStep};
use strandline_python_runtime::loops::LoopWatch;
use strandline_python_runtime::types::PartitionArgument;
use strandline_python_runtime::{arg, convert, errors, types};

use crate::consumer::inner::{Advanced, Inner, Processing};
use crate::consumer::shared::Shared;
use crate::consumer::{AsyncConsumer, Consumer, shared};
use crate::identity::ClientIdentity;
use crate::producer::{AsyncProducer, Producer};
use crate::queue::dead_letter_configs;

/// The state of one `_poll` call.
struct Polling {
    inner: Arc<Inner>,
    /// The list that receives the messages. The processor owns it before the call, so an interrupt after the call loses
    /// no messages. If `None`, the consumer only handles rebalance events.
    inbox: Option<Py<PyList>>,
    deadline: Instant,
    has_waited: bool,
}

impl Polling {
    fn new(inner: &Arc<Inner>, inbox: Option<Py<PyList>>, seconds: f64) -> PyResult<Polling> {
        let deadline = Instant::now() + convert::timeout(Some(seconds))?.unwrap_or_default();
        Ok(Polling { inner: inner.clone(), inbox, deadline, has_waited: false })
    }

    /// Moves the fetched messages to the inbox. Returns the next future to wait for, or `None` if the call is complete.
    fn step(&mut self, py: Python<'_>) -> PyResult<Option<BoxFuture<'static, client::Result<Advanced>>>> {
        self.inner.update_processor(py)?;
        let has_waited = std::mem::replace(&mut self.has_waited, true);
        let Some(inbox) = &self.inbox else {
            return Ok((!has_waited).then(|| Box::pin(self.inner.clone().poll_events()) as BoxFuture<'static, _>));
        };

        let messages = self.inner.buffer.lock().read_ahead(py);
        if !messages.is_empty() {
            for message in messages {
                inbox.bind(py).append(message.into_object(py)?)?;
            }
            return Ok(None);
        }

        let remaining = self.deadline.saturating_duration_since(Instant::now());
        // Even with a zero timeout, poll once before returning.
        if remaining.is_zero() && has_waited {
            return Ok(None);
        }
        Ok(Some(Box::pin(self.inner.clone().advance(None, remaining, self.inner.stop_at_end))))
    }
}

impl Inner {
    /// Fails while `process` is running, because the processor would commit messages that were returned to another
    /// caller.
    pub(crate) fn check_not_processing(&self) -> PyResult<()> {
        match *self.processing.borrow() {
            Some(_) => Err(errors::invalid(
                "process is running on this consumer, and polls it: handlers do not need to poll to stay in the group",
            )),
            None => Ok(()),
        }
    }

    /// Starts an iteration. Clears the cached end offsets, so that `stop_at_end` reads up to the current end.
    pub(crate) fn begin_loop(&self) -> PyResult<&LoopWatch> {
        self.check_not_processing()?;
        self.end_offsets.lock().by_partition.clear();
        self.buffer.lock().begin_reading();
        Ok(&self.recipient.watch)
    }

    /// Returns the processor, if `process` is running.
    pub(crate) fn processor<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        self.processing.borrow().as_ref().map(|processing| processing.processor.bind(py).clone())
    }

    /// Converts the `offsets` argument of `commit`. Defaults to the processor's offsets, or to `None` if `process` is
    /// not running.
    pub(crate) fn offsets_to_commit(
        &self,
        py: Python<'_>,
        offsets: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Option<HashMap<TopicPartition, CommittedOffset>>> {
        match self.processor(py) {
            Some(processor) if offsets.is_none() => shared::offsets(Some(&processor.call_method0("offsets")?)),
            _ => shared::offsets(offsets),
        }
    }

    /// Tells the processor whether the consumer's client has been closed, and on which partitions the application has
    /// called `seek`.
    fn update_processor(&self, py: Python<'_>) -> PyResult<()> {
        let processing = self.processing.borrow().clone();
        let Some(processing) = processing else { return Ok(()) };
        let processor = processing.processor.bind(py);
        if processing.must_close.load(Ordering::Acquire) {
            processor.call_method0("close_requested")?;
        }
        let sought: Vec<TopicPartition> = self.buffer.lock().seeked_partitions.drain().collect();
        if !sought.is_empty() {
            processor.call_method1("sought", (types::partitions(py, &sought)?,))?;
        }
        Ok(())
    }

    /// Like [`Inner::offsets_to_commit`], but for a transaction. Inside a handler, the default includes the handler's
    /// current message.
    pub(crate) fn offsets_to_send(
        &self,
        py: Python<'_>,
        offsets: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Option<HashMap<TopicPartition, CommittedOffset>>> {
        let own = self.processor(py).map(|processor| processor.call_method0("transaction_offsets")).transpose()?;
        match offsets {
            Some(_) => shared::offsets(offsets),
            None => shared::offsets(own.as_ref()),
        }
    }

    /// Fills in the topic IDs of explicit offsets. The ledger of `process` stores offsets without topic IDs.
    pub(crate) fn with_topic_ids(
        &self,
        reader: &client::consumer::Consumer,
        offsets: HashMap<TopicPartition, CommittedOffset>,
    ) -> HashMap<TopicPartition, CommittedOffset> {
        let is_processing = self.processing.borrow().is_some();
        reader.with_topic_ids(offsets, is_processing)
    }

    /// Sets the positions of these partitions and drops their buffered messages.
    fn rewind(&self, reader: &mut client::consumer::Consumer, positions: HashMap<PartitionArgument, Offset>) {
        for (PartitionArgument(name), offset) in positions {
            reader.rewind(&name, offset);
            self.buffer.lock().drop_buffered(std::slice::from_ref(&name));
        }
    }
}

faces! {
    Shared
    waits {}
    plain {
        fn _identity(&self, py) -> ClientIdentity {
            Ok(self.inner()?.identity.clone())
        }

        /// Give the commits and the rebalances to a processor. Returns the id of the group.
        fn _begin_processing(&self, py, processor: Py<PyAny>) -> Option<String> {
            let inner = self.inner()?;
            inner.redeliver_if_interrupted(py)?;
            let mut reader = inner.lock_reader(py)?;
            if inner.processing.borrow().is_some() {
                return Err(errors::invalid("process is running on this consumer already: give that call more workers"));
            }
            inner.buffer.lock().finish_in_progress();
            inner.buffer.lock().forget_loop();
            let auto_commit = reader.set_auto_commit(None);
            inner.processing.send_replace(Some(Arc::new(Processing { processor, auto_commit, must_close: AtomicBool::new(false) })));
            inner.end_offsets.lock().by_partition.clear();
            Ok(reader.config().group_id.clone())
        }

        /// Return `max.poll.interval.ms` in seconds. It is also the time that the group waits for a member to rejoin.
        fn _max_poll_interval(&self, py) -> f64 {
            let inner = self.inner()?;
            let reader = inner.lock_reader(py)?;
            Ok(reader.config().max_poll_interval.as_secs_f64())
        }

        /// Return whether the consumer's client is being closed.
        fn _is_close_requested(&self, py) -> bool {
            let processing = self.inner()?.processing.borrow().clone();
            Ok(processing.is_some_and(|processing| processing.must_close.load(Ordering::Acquire)))
        }

        /// Make polls skip exactly these partitions, independently of `pause`.
        fn _throttle(&self, py, names: Vec<PartitionArgument>) -> () {
            let partitions = names.into_iter().map(|PartitionArgument(name)| name).collect();
            self.inner()?.lock_reader(py)?.throttle(&partitions);
            Ok(())
        }

        /// Return the offset that follows the polled messages and any transaction markers, in each partition.
        fn _polled_offsets(&self, py) -> Py<PyDict> {
            let inner = self.inner()?;
            let offsets = inner.handed_out(&*inner.lock_reader(py)?);
            Ok(types::by_partition(py, &offsets, |offset| types::committed(py, offset))?.unbind())
        }

        /// Continue at these offsets, in the partitions that are still assigned.
        fn _rewind(&self, py, positions: HashMap<PartitionArgument, Offset>) -> () {
            let inner = self.inner()?;
            inner.rewind(&mut *inner.lock_reader(py)?, positions);
            Ok(())
        }

        /// Rewind, and take the commits back from this processor, in one step. A second call does nothing.
        fn _end_processing(&self, py, processor: Py<PyAny>, positions: HashMap<PartitionArgument, Offset>) -> () {
            let inner = self.inner()?;
            let processing = inner.processing.borrow().clone();
            let Some(processing) = processing.filter(|processing| processing.processor.is(&processor)) else {
                return Ok(());
            };

            match runtime::wait(py, inner.lock_for_request())? {
                Ok(mut reader) => {
                    inner.rewind(&mut reader, positions);
                    // An empty set lifts the backpressure from all partitions.
                    reader.throttle(&HashSet::new());
                    reader.set_auto_commit(processing.auto_commit);
                }
                // A closed consumer has nothing to restore.
                Err(client::ClientError::Closed(_)) => {}
                Err(error) => return Err(errors::client(error)),
            }

            inner.processing.send_replace(None);
            Ok(())
        }
    }
    Consumer {}
    AsyncConsumer {}
}

#[pymethods]
impl Consumer {
    /// Process messages in a thread pool, with retries and at-least-once delivery.
    ///
    /// Runs until `close`, Ctrl-C or SIGTERM, or until the end of the topics if `stop_at_end` is set. On
    /// shutdown, in-flight messages finish and completed work is committed. Offsets are never committed
    /// past an unfinished message, so a crash can repeat messages but cannot lose them.
    ///
    /// A message is complete when `handler` returns. If the handler raises an exception, the message is
    /// retried. `order` determines which later messages must wait for it. After the last retry, the message
    /// is sent to `dead_letter`. Without a dead-letter topic, `process` waits for in-flight messages and
    /// re-raises the exception, and the next run starts at the failed message. A fatal client error, such as
    /// `ProducerFencedError`, is re-raised immediately, and does not count against the message.
    ///
    /// Parameters
    /// ----------
    /// handler : callable
    ///     Function to call with each `Message`. Passing an `async` function raises `TypeError`; use
    ///     `AsyncConsumer.process` instead.
    /// workers : int, default 1
    ///     Number of worker threads.
    /// order : {"key", "partition", "none"}, default "key"
    ///     Ordering guarantee. `"key"` processes messages with the same key sequentially, and messages
    ///     without a key in any order. `"partition"` processes each partition sequentially. `"none"`
    ///     imposes no order.
    /// retries : int, optional
    ///     Maximum number of retries for a failed message. By default, there are 5, and failures
    ///     count only while other calls succeed, so that an outage pauses the workers instead.
    /// backoff : float, str or timedelta, default 1.0
    ///     Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
    /// dead_letter : str or Topic, optional
    ///     Dead-letter topic for messages that exhaust their retries. The `__dlq.errors.*` headers record
    ///     each message's origin and error.
    /// reject_on : type or tuple of type, optional
    ///     Exceptions that mean that a message is bad. The message fails immediately, without retries.
    /// pause_on : type or tuple of type, optional
    ///     Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
    ///     time until a call succeeds. The message keeps its retries, and is never dead-lettered.
    /// progress : bool or callable, default False
    ///     Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
    ///     after each message.
    ///
    /// Returns
    /// -------
    /// ProcessResult
    ///     The number of messages that succeeded (`done`) and that exhausted their retries (`failed`).
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> seen = []
    /// >>> with sl.Cluster() as cluster:
    /// ...     with cluster.producer() as producer:
    /// ...         for number in range(6):
    /// ...             _ = producer.send("numbers", str(number), key=str(number % 2))
    /// ...     options = {"group_id": "sum", "start": "earliest", "stop_at_end": True}
    /// ...     with cluster.consumer("numbers", **options) as consumer:
    /// ...         consumer.process(lambda message: seen.append(int(message.value)), workers=4)
    /// ProcessResult(done=6, failed=0)
    /// >>> [number for number in seen if number % 2 == 0]
    /// [0, 2, 4]
    #[pyo3(
        signature = (handler, *, workers=1, order="key", retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=None),
        text_signature = "($self, handler, *, workers=1, order='key', retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=False)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn process<'py>(
        slf: &Bound<'py, Self>,
        handler: &Bound<'py, PyAny>,
        workers: i64,
        order: &str,
        retries: Option<i64>,
        #[pyo3(from_py_with = arg::backoff)] backoff: f64,
        #[pyo3(from_py_with = arg::dead_letter)] dead_letter: Option<String>,
        reject_on: Option<&Bound<'py, PyAny>>,
        pause_on: Option<&Bound<'py, PyAny>>,
        progress: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = options(slf.py(), workers, order, retries, backoff, dead_letter.as_deref(), progress)?;
        options.set_item("reject_on", reject_on)?;
        options.set_item("pause_on", pause_on)?;
        names::process::process.get(slf.py())?.call((slf, handler), Some(&options))
    }

    /// Process batches of messages in a thread pool, with retries and at-least-once delivery.
    ///
    /// This works like `process`, but `handler` receives a list of messages, which can come from several
    /// partitions. All of them are complete when `handler` returns.
    ///
    /// If the handler raises an exception, the batch is split repeatedly to find the messages that fail
    /// alone. Only those are sent to `dead_letter`.
    ///
    /// Parameters
    /// ----------
    /// handler : callable
    ///     Function to call with each non-empty list of `Message` objects. Passing an `async` function
    ///     raises `TypeError`; use `AsyncConsumer.process_batches` instead.
    /// max_records : int, default 100
    ///     Maximum number of messages in a batch. A batch also ends once it contains 32 MiB.
    /// max_wait : float, str or timedelta, default 0.1
    ///     How long an idle worker waits for a partial batch to fill, in seconds.
    /// workers : int, default 1
    ///     Number of worker threads.
    /// order : {"key", "partition", "none"}, default "key"
    ///     Ordering guarantee, as for `process`. Messages with the same key, or from the same partition, can
    ///     share a batch, where they appear in order.
    /// retries : int, optional
    ///     Maximum number of retries for each message that fails alone. By default, there are 5, and
    ///     failures count only while other calls succeed, so that an outage pauses the workers instead.
    /// backoff : float, str or timedelta, default 1.0
    ///     Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
    /// dead_letter : str or Topic, optional
    ///     Dead-letter topic for messages that exhaust their retries. The `__dlq.errors.*` headers record
    ///     each message's origin and error.
    /// reject_on : type or tuple of type, optional
    ///     Exceptions that mean that a message is bad. The message fails immediately, without retries.
    /// pause_on : type or tuple of type, optional
    ///     Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
    ///     time until a call succeeds. The message keeps its retries, and is never dead-lettered.
    /// progress : bool or callable, default False
    ///     Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
    ///     after each batch.
    ///
    /// Returns
    /// -------
    /// ProcessResult
    ///     The number of messages that succeeded (`done`) and that exhausted their retries (`failed`).
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     with cluster.producer() as producer:
    /// ...         for number in range(5):
    /// ...             _ = producer.send("numbers", str(number))
    /// ...     options = {"group_id": "sum", "start": "earliest", "stop_at_end": True}
    /// ...     with cluster.consumer("numbers", **options) as consumer:
    /// ...         consumer.process_batches(lambda batch: print(len(batch)), max_records=3, max_wait="5s")
    /// 3
    /// 2
    /// ProcessResult(done=5, failed=0)
    #[pyo3(
        signature = (handler, *, max_records=100, max_wait=0.1, workers=1, order="key", retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=None),
        text_signature = "($self, handler, *, max_records=100, max_wait=0.1, workers=1, order='key', retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=False)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn process_batches<'py>(
        slf: &Bound<'py, Self>,
        handler: &Bound<'py, PyAny>,
        max_records: i64,
        #[pyo3(from_py_with = arg::max_wait)] max_wait: f64,
        workers: i64,
        order: &str,
        retries: Option<i64>,
        #[pyo3(from_py_with = arg::backoff)] backoff: f64,
        #[pyo3(from_py_with = arg::dead_letter)] dead_letter: Option<String>,
        reject_on: Option<&Bound<'py, PyAny>>,
        pause_on: Option<&Bound<'py, PyAny>>,
        progress: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = options(slf.py(), workers, order, retries, backoff, dead_letter.as_deref(), progress)?;
        options.set_item("reject_on", reject_on)?;
        options.set_item("pause_on", pause_on)?;
        options.set_item("max_records", max_records)?;
        options.set_item("max_wait", max_wait)?;
        names::process::process.get(slf.py())?.call((slf, handler), Some(&options))
    }

    /// Add the next messages to `inbox`; without one, only take part in the group. Returns whether the consumer is at its end.
    #[pyo3(signature = (inbox, seconds))]
    fn _poll(&self, py: Python<'_>, inbox: Option<Py<PyList>>, seconds: f64) -> PyResult<bool> {
        let inner = self.0.inner()?;
        let mut polling = Polling::new(inner, inbox, seconds)?;
        loop {
            inner.check_reading()?;
            inner.run_callbacks(py)?;
            let Some(waiting) = polling.step(py)? else { return Ok(false) };
            if let Advanced::AtEnd = Inner::wait(py, waiting)? {
                return Ok(true);
            }
        }
    }

    /// Create a producer for dead letters.
    fn _producer(&self, py: Python<'_>) -> PyResult<Producer> {
        Producer::make(py, &self.0.inner()?.source, Some(&dead_letter_configs(py)?), None)
    }
}

#[pymethods]
impl AsyncConsumer {
    /// Process messages concurrently, with retries and at-least-once delivery.
    ///
    /// This is the asyncio version of `Consumer.process`, with the same retry and commit behavior.
    /// Cancelling the calling task also cancels the running handlers, and their messages are not committed.
    ///
    /// Parameters
    /// ----------
    /// handler : callable
    ///     Coroutine function to await with each `Message`. A regular function also works, but blocks the
    ///     event loop.
    /// workers : int, default 1
    ///     Maximum number of messages to process concurrently.
    /// order : {"key", "partition", "none"}, default "key"
    ///     Ordering guarantee. `"key"` processes messages with the same key sequentially, and messages
    ///     without a key in any order. `"partition"` processes each partition sequentially. `"none"`
    ///     imposes no order.
    /// retries : int, optional
    ///     Maximum number of retries for a failed message. By default, there are 5, and failures
    ///     count only while other calls succeed, so that an outage pauses the workers instead.
    /// backoff : float, str or timedelta, default 1.0
    ///     Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
    /// dead_letter : str or Topic, optional
    ///     Dead-letter topic for messages that exhaust their retries. The `__dlq.errors.*` headers record
    ///     each message's origin and error.
    /// reject_on : type or tuple of type, optional
    ///     Exceptions that mean that a message is bad. The message fails immediately, without retries.
    /// pause_on : type or tuple of type, optional
    ///     Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
    ///     time until a call succeeds. The message keeps its retries, and is never dead-lettered.
    /// progress : bool or callable, default False
    ///     Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
    ///     after each message.
    ///
    /// Returns
    /// -------
    /// ProcessResult
    ///     The number of messages that succeeded (`done`) and that exhausted their retries (`failed`).
    #[pyo3(
        signature = (handler, *, workers=1, order="key", retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=None),
        text_signature = "($self, handler, *, workers=1, order='key', retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=False)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn process<'py>(
        slf: &Bound<'py, Self>,
        handler: &Bound<'py, PyAny>,
        workers: i64,
        order: &str,
        retries: Option<i64>,
        #[pyo3(from_py_with = arg::backoff)] backoff: f64,
        #[pyo3(from_py_with = arg::dead_letter)] dead_letter: Option<String>,
        reject_on: Option<&Bound<'py, PyAny>>,
        pause_on: Option<&Bound<'py, PyAny>>,
        progress: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = options(slf.py(), workers, order, retries, backoff, dead_letter.as_deref(), progress)?;
        options.set_item("reject_on", reject_on)?;
        options.set_item("pause_on", pause_on)?;
        names::process::process_later.get(slf.py())?.call((slf, handler), Some(&options))
    }

    /// Process batches of messages concurrently, with retries and at-least-once delivery.
    ///
    /// This is the asyncio version of `Consumer.process_batches`, with the same retry and commit behavior.
    /// Cancelling the calling task also cancels the running handlers, and their messages are not committed.
    ///
    /// Parameters
    /// ----------
    /// handler : callable
    ///     Coroutine function to await with each non-empty list of `Message` objects. A regular function
    ///     also works, but blocks the event loop.
    /// max_records : int, default 100
    ///     Maximum number of messages in a batch. A batch also ends once it contains 32 MiB.
    /// max_wait : float, str or timedelta, default 0.1
    ///     How long an idle worker waits for a partial batch to fill, in seconds.
    /// workers : int, default 1
    ///     Maximum number of batches to process concurrently.
    /// order : {"key", "partition", "none"}, default "key"
    ///     Ordering guarantee, as for `process`. Messages with the same key, or from the same partition, can
    ///     share a batch, where they appear in order.
    /// retries : int, optional
    ///     Maximum number of retries for each message that fails alone. By default, there are 5, and
    ///     failures count only while other calls succeed, so that an outage pauses the workers instead.
    /// backoff : float, str or timedelta, default 1.0
    ///     Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
    /// dead_letter : str or Topic, optional
    ///     Dead-letter topic for messages that exhaust their retries. The `__dlq.errors.*` headers record
    ///     each message's origin and error.
    /// reject_on : type or tuple of type, optional
    ///     Exceptions that mean that a message is bad. The message fails immediately, without retries.
    /// pause_on : type or tuple of type, optional
    ///     Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
    ///     time until a call succeeds. The message keeps its retries, and is never dead-lettered.
    /// progress : bool or callable, default False
    ///     Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
    ///     after each batch.
    ///
    /// Returns
    /// -------
    /// ProcessResult
    ///     The number of messages that succeeded (`done`) and that exhausted their retries (`failed`).
    #[pyo3(
        signature = (handler, *, max_records=100, max_wait=0.1, workers=1, order="key", retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=None),
        text_signature = "($self, handler, *, max_records=100, max_wait=0.1, workers=1, order='key', retries=None, backoff=1.0, dead_letter=None, reject_on=None, pause_on=None, progress=False)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn process_batches<'py>(
        slf: &Bound<'py, Self>,
        handler: &Bound<'py, PyAny>,
        max_records: i64,
        #[pyo3(from_py_with = arg::max_wait)] max_wait: f64,
        workers: i64,
        order: &str,
        retries: Option<i64>,
        #[pyo3(from_py_with = arg::backoff)] backoff: f64,
        #[pyo3(from_py_with = arg::dead_letter)] dead_letter: Option<String>,
        reject_on: Option<&Bound<'py, PyAny>>,
        pause_on: Option<&Bound<'py, PyAny>>,
        progress: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = options(slf.py(), workers, order, retries, backoff, dead_letter.as_deref(), progress)?;
        options.set_item("reject_on", reject_on)?;
        options.set_item("pause_on", pause_on)?;
        options.set_item("max_records", max_records)?;
        options.set_item("max_wait", max_wait)?;
        names::process::process_later.get(slf.py())?.call((slf, handler), Some(&options))
    }

    /// As `Consumer._poll`.
    #[pyo3(signature = (inbox, seconds))]
    fn _poll(slf: &Bound<'_, Self>, inbox: Option<Py<PyList>>, seconds: f64) -> PyResult<Coroutine> {
        let inner = slf.get().0.inner()?.clone();
        let mut polling = Polling::new(&inner, inbox, seconds)?;
        let mut running: Option<RunningFuture<client::Result<Advanced>>> = None;

        // The closure runs again after each awaited step. `running` holds the wait that has just finished, if any.
        Ok(Coroutine::new("AsyncConsumer._poll", slf, move |py| {
            if let Some(ended) = running.take()
                && let Advanced::AtEnd = ended.output()?.map_err(errors::client)?
            {
                return true.into_py_any(py).map(CoroutineStep::Done);
            }

            inner.check_reading()?;
            if let Some(awaitable) = inner.run_callbacks(py)? {
                return Ok(CoroutineStep::Await(awaitable.unbind()));
            }

            let Some(waiting) = polling.step(py)? else { return false.into_py_any(py).map(CoroutineStep::Done) };
            let started = running.insert(RunningFuture::start(py, waiting)?);
            Ok(CoroutineStep::Await(started.awaited(py)))
        }))
    }

    /// Create a producer for dead letters.
    fn _producer(&self, py: Python<'_>) -> PyResult<AsyncProducer> {
        AsyncProducer::make(py, &self.0.inner()?.source, Some(&dead_letter_configs(py)?), None)
    }
}

fn options<'py>(
    py: Python<'py>,
    workers: i64,
    order: &str,
    retries: Option<i64>,
    backoff: f64,
    dead_letter: Option<&str>,
    progress: Option<&Bound<'py, PyAny>>,
) -> PyResult<Bound<'py, PyDict>> {
    let options = PyDict::new(py);
    options.set_item("workers", workers)?;
    options.set_item("order", order)?;
    options.set_item("retries", retries)?;
    options.set_item("backoff", backoff)?;
    options.set_item("dead_letter", dead_letter)?;
    options.set_item("progress", progress)?;
    Ok(options)
}
