//! The consumer, for threads and for asyncio. Batches are fetched without the GIL. Messages are returned one by one
//! from a buffer, so that the GIL changes hands only once for hundreds of messages.
//!
//! | file | what is in it |
//! |---|---|
//! | this one | the two classes |
//! | `inner` | the state of both |
//! | `buffer` | the messages that Python has yet to take, and those in work |
//! | `reading`, `seeks`, `closing` | polls and iteration, seeks, and the end |
//! | `shared` | functions that both use |
//! | `process` | `process`: the native part of `strandline/_workers/process.py` |

mod buffer;
mod closing;
mod inner;
mod process;
mod reading;
mod seeks;
mod shared;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyTuple};
use strandline_client::consumer::Consumer as Reader;
use strandline_client::{self as client, ClientError};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::Scope;
use strandline_network::offsets::{CommittedOffset, Committer, EARLIEST, LATEST, of_current_topics};
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::closing::{Ending, Taker};
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::loops::{AsyncLoop, Loop};
use strandline_python_runtime::types::{Named, Partitions};
use strandline_python_runtime::{Home, arg, convert, errors, kinds, types};
use strandline_python_source::Source;
use strandline_python_source::settings::Config;
use tokio::sync::Notify;

use crate::consumer::closing::Revoking;
use crate::consumer::reading::later;
use crate::consumer::seeks::Target;
use crate::consumer::shared::CLOSE;
use crate::message::Message;
use inner::{Callbacks, Ends, Inner};
use shared::{Most, Shared};

pub use shared::{found_offset, found_time, wanted_times, with_start};

/// Reads topics, alone or with the other members of a group.
///
/// Created by `Cluster.consumer` and `Client.consumer`, or with a cluster's address: `Consumer("host:9092",
/// "flights")`. With a `group_id` the consumer shares the topics' partitions with the group, and commits the offsets of
/// finished messages regularly (`enable_auto_commit`) and on `close()`. Without a `group_id` it reads all current
/// partitions of the topics. It starts at the end of the log unless there is a committed offset or
/// `start="earliest"`.
///
/// Iteration waits for messages without limit, unless `stop_at_end` is set. Only one thread may use a consumer at a
/// time, except that any thread or signal handler may call `close()`. Methods that seek, pause or return a position raise
/// `InvalidRequestError` for a partition that is not assigned. A seek before the first assignment applies to it.
///
/// Parameters
/// ----------
/// bootstrap_servers : str or list of str
///     Addresses of brokers, as in `connect`.
/// *topics, group_id, start, stop_at_end, config, **configs
///     As in `Cluster.consumer`.
///
/// Examples
/// --------
/// >>> from strandline import Cluster
/// >>> with Cluster() as cluster, cluster.producer() as producer:
/// ...     for number in range(3):
/// ...         _ = producer.send("numbers", str(number))
/// ...     producer.flush()
/// ...     with cluster.consumer("numbers", group_id="sum", start="earliest", stop_at_end=True) as consumer:
/// ...         print(sum(int(message.value) for message in consumer))
/// 3
#[pyclass(frozen, module = "strandline")]
pub struct Consumer(Shared);

/// A `Consumer` for asyncio: methods that block there are awaited here, and `async for` iterates.
///
/// Created by `Cluster.async_consumer` and `Client.async_consumer`, or with a cluster's address. Any task may use it: a
/// task that waits for messages yields to a task that commits or seeks. Without a group the topics' partitions are
/// looked up by the first call that waits, or on entering `async with`.
///
/// Cancelling a wait for messages loses none: the next wait gets them. A cancelled commit may or may not have been
/// executed. `close()` runs to its end even if it is cancelled, and may be awaited again.
///
/// Parameters
/// ----------
/// bootstrap_servers, *topics, group_id, start, stop_at_end, config, **configs
///     As in `Consumer`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> from strandline import Cluster
/// >>> async def main():
/// ...     async with Cluster() as cluster, cluster.async_producer() as producer:
/// ...         await asyncio.gather(*[producer.send("numbers", str(number)) for number in range(3)])
/// ...         consumer = cluster.async_consumer("numbers", group_id="sum", start="earliest", stop_at_end=True)
/// ...         async with consumer:
/// ...             return sum([int(message.value) async for message in consumer])
/// >>> asyncio.run(main())
/// 3
#[pyclass(frozen, module = "strandline")]
pub struct AsyncConsumer(Shared);

/// The options of a new consumer.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct ConsumerSpec<'a, 'py> {
    pub topics: Vec<String>,
    pub group_id: Option<&'a str>,
    pub stop_at_end: bool,
    pub config: Option<&'a Bound<'py, PyDict>>,
    pub keywords: Option<&'a Bound<'py, PyDict>>,
}

impl ConsumerSpec<'_, '_> {
    fn make(self, py: Python<'_>, source: &Arc<Source>, shared: bool) -> PyResult<Shared> {
        let own: Vec<_> = self.group_id.map(|group| ("group.id", group)).into_iter().collect();
        let values = source.values(py, Scope::Consumer, self.config, self.keywords, &own)?;
        let reader = Reader::new(source.connector()?, &values).map_err(errors::client)?;
        let inner = Arc::new(Inner {
            api_timeout: reader.config().api_timeout,
            reader: tokio::sync::Mutex::new(reader),
            buffer: Mutex::default(),
            callbacks: Mutex::default(),
            stop_at_end: self.stop_at_end,
            ends: Mutex::default(),
            taker: Taker::default(),
            early_seeks: Mutex::default(),
            is_ending: AtomicBool::new(false),
            revoking: tokio::sync::watch::Sender::new(Revoking::Idle),
            closed: AtomicBool::new(false),
            closing: Notify::new(),
            source: source.clone(),
            shared,
            wanted: Notify::new(),
            claims: AtomicUsize::new(0),
            unresolved: Mutex::default(),
            processing: tokio::sync::watch::Sender::new(None),
        });
        source.register(&inner)?;
        let made = Shared { inner: Home::new("consumer", inner) };
        if !self.topics.is_empty() {
            made.subscribe_to(py, Some(self.topics), None, Callbacks::default())?;
        }
        Ok(made)
    }
}

impl Consumer {
    /// Creates a consumer for the cluster of `source`.
    pub fn make(py: Python<'_>, source: &Arc<Source>, wanted: ConsumerSpec<'_, '_>) -> PyResult<Consumer> {
        wanted.make(py, source, false).map(Consumer)
    }
}

impl AsyncConsumer {
    /// Creates a consumer for the cluster of `source`.
    pub fn make(py: Python<'_>, source: &Arc<Source>, wanted: ConsumerSpec<'_, '_>) -> PyResult<AsyncConsumer> {
        wanted.make(py, source, true).map(AsyncConsumer)
    }
}

/// Returns the offsets that a transaction commits for a consumer's group, and the identity to commit them with.
pub fn group_offsets(
    consumer: &Bound<'_, PyAny>,
    offsets: Option<&Bound<'_, PyAny>>,
) -> PyResult<impl Future<Output = client::Result<(Committer, HashMap<TopicPartition, CommittedOffset>)>> + use<>> {
    let inner = if let Ok(consumer) = consumer.cast::<Consumer>() {
        consumer.get().0.inner()?.clone()
    } else if let Ok(consumer) = consumer.cast::<AsyncConsumer>() {
        consumer.get().0.inner()?.clone()
    } else {
        let kind = consumer.get_type().name()?;
        return Err(PyTypeError::new_err(format!(
            "consumer is {kind}: it must be a Consumer, an AsyncConsumer or a Stream"
        )));
    };
    let offsets = inner.offsets_to_send(consumer.py(), offsets)?;
    Ok(async move {
        let reader = inner.acquire_resolved().await?;
        let no_group = || ClientError::invalid("the consumer has no group: create it with group_id");
        let committer = reader.committer().ok_or_else(no_group)?;
        if reader.config().auto_commit.is_some() {
            let advice = "the consumer commits its offsets itself, also those of aborted transactions: create it with \
                          enable_auto_commit=False";
            return Err(ClientError::invalid(advice));
        }
        let offsets = offsets.map_or_else(|| inner.handed_out(&reader), |given| inner.with_topic_ids(&reader, given));
        Ok((committer, of_current_topics(&reader.network().view(), offsets)))
    })
}

faces! {
    Shared
    waits {
        /// Stop reading and leave the group, after `on_revoke` and the commit, as `close` does.
        fn unsubscribe(&self, py) -> Call {
            self.inner()?.unsubscribing(py)
        }

        /// Return the offset of the next message that the consumer will return; waits until it is known.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        fn position(&self, py, partition: Named) -> Call {
            let inner = self.inner()?.clone();
            Ok(Call::new(async move { inner.position(&partition.0).await }, |py, offset| {
                Ok(offset.into_pyobject(py)?.into_any().unbind())
            }))
        }

        /// Commit offsets for the group, and wait for the broker's response.
        ///
        /// Parameters
        /// ----------
        /// offsets : dict or Message, optional
        ///     A dict from partition to the next offset to read (an `int` or a `CommittedOffset`), or a processed
        ///     message. By default the offsets after all returned messages; during `process`, after those that are done.
        ///
        /// Raises
        /// ------
        /// IllegalGenerationError, UnknownMemberIdError, RebalanceInProgressError
        ///     If the partitions now belong to another member.
        /// InvalidRequestError
        ///     If the consumer has no group.
        #[pyo3(signature = (offsets=None))]
        fn commit(&self, py, offsets: Option<&Bound<'_, PyAny>>) -> Call {
            let inner = self.inner()?.clone();
            let offsets = inner.offsets_to_commit(py, offsets)?;
            match &offsets {
                Some(offsets) => inner.buffer.lock().finish_before(offsets),
                None => inner.buffer.lock().finish(),
            }
            let committing = async move {
                let committing: std::pin::Pin<Box<dyn Future<Output = client::Result<()>> + Send>> = {
                    let reader = inner.acquire_resolved().await?;
                    match offsets {
                        Some(offsets) => Box::pin(reader.commit(Some(inner.with_topic_ids(&reader, offsets)))),
                        None => Box::pin(reader.commit_positions(inner.handed_out(&reader))),
                    }
                };
                committing.await
            };
            Ok(Call::new(committing, nothing))
        }

        /// Return the group's committed offsets.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     By default the assigned partitions.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to CommittedOffset
        ///     Partitions without a committed offset are left out.
        #[pyo3(signature = (partitions=None))]
        fn committed_offsets(&self, py, partitions: Option<Partitions>) -> Call {
            let (inner, names) = (self.inner()?.clone(), partitions.map(types::names));
            let asking = async move {
                let asking = {
                    let reader = inner.acquire_resolved().await?;
                    reader.committed(&names.unwrap_or_else(|| reader.assignment()))
                };
                asking.await
            };
            Ok(Call::new(asking, |py, found| {
                let result = types::by_partition(py, &found, |committed| types::committed(py, committed))?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Return the offset of the first available record, by partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        fn earliest_offsets(&self, py, partitions: Partitions) -> Call {
            self.listed(types::names(partitions).into_iter().map(|name| (name, EARLIEST)).collect(), found_offset)
        }

        /// Return the offset after the last record, by partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        fn latest_offsets(&self, py, partitions: Partitions) -> Call {
            self.listed(types::names(partitions).into_iter().map(|name| (name, LATEST)).collect(), found_offset)
        }

        /// Another name for `committed_offsets`.
        #[pyo3(signature = (partitions=None))]
        fn committed(&self, py, partitions: Option<Partitions>) -> Call {
            self.committed_offsets(py, partitions)
        }

        /// Another name for `earliest_offsets`.
        fn beginning_offsets(&self, py, partitions: Partitions) -> Call {
            self.earliest_offsets(py, partitions)
        }

        /// Another name for `latest_offsets`.
        fn end_offsets(&self, py, partitions: Partitions) -> Call {
            self.latest_offsets(py, partitions)
        }

        /// Find the first record at or after a time, by partition.
        ///
        /// Parameters
        /// ----------
        /// timestamps : dict of TopicPartition to int, datetime, date or str
        ///     Times as in `Producer.send`.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to OffsetAndTimestamp
        ///     `None` for a partition without such a record.
        fn offsets_for_times(&self, py, timestamps: HashMap<Named, Bound<'_, PyAny>>) -> Call {
            self.listed(wanted_times(timestamps)?, found_time)
        }

        /// Leave the group and close the consumer; a second call does nothing.
        ///
        /// It first calls `on_revoke`, and then commits the finished messages, unless `enable_auto_commit=False`. The
        /// last messages that were returned are finished only if the thread or task that took them closes the consumer,
        /// and neither an exception nor a signal is being handled. Otherwise the group gets them again. During `process`
        /// it lets the messages in work end, and commits those that are done.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, default 25.0
        ///     The longest time that this may take, in seconds. Supervisors kill a process after 30.
        #[pyo3(signature = (timeout=25.0))]
        fn close(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> Call {
            self.inner()?.closing(py, Ending::Call, convert::timeout(Some(timeout))?.unwrap_or(CLOSE))
        }
    }
    plain {
        /// Subscribe to topics, by their names or a pattern. This replaces the previous subscription.
        ///
        /// With a `group_id` the group shares the partitions. `poll` and iteration call the callbacks, with lists of
        /// `TopicPartition`, and raise their exceptions. An `AsyncConsumer` awaits callbacks that are `async`.
        ///
        /// Parameters
        /// ----------
        /// topics : list of str, optional
        /// pattern : str or re.Pattern, optional
        ///     Instead of `topics`: all topics whose whole name matches, including topics that are created later, in
        ///     the syntax of Rust's `regex`. This needs a group.
        /// on_assign : callable, optional
        ///     Called after partitions were assigned.
        /// on_revoke : callable, optional
        ///     Called before partitions are revoked, also by `close` and `unsubscribe`: offsets can still be committed.
        /// on_lost : callable, optional
        ///     Called when the partitions already belong to another member; by default `on_revoke`.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the pattern is invalid, or there is no group for it.
        #[pyo3(signature = (topics=None, *, pattern=None, on_assign=None, on_revoke=None, on_lost=None))]
        fn subscribe(
            &self,
            py,
            #[pyo3(from_py_with = arg::topics)] topics: Option<Vec<String>>,
            pattern: Option<&Bound<'_, PyAny>>,
            on_assign: Option<Py<PyAny>>,
            on_revoke: Option<Py<PyAny>>,
            on_lost: Option<Py<PyAny>>,
        ) -> () {
            let lost = on_lost.or_else(|| on_revoke.as_ref().map(|callback| callback.clone_ref(py)));
            self.subscribe_to(py, topics, pattern, Callbacks { assign: on_assign, revoke: on_revoke, lost })
        }

        /// Read exactly these partitions, without group assignment.
        ///
        /// Partitions that are already assigned keep their positions.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the group assigns the partitions: call `unsubscribe` first.
        fn assign(&self, py, partitions: Partitions) -> () {
            let inner = self.inner()?;
            let mut reader = inner.reader(py)?;
            inner.give_back(&mut reader, None);
            inner.unresolved.lock().clear();
            *inner.ends.lock() = Ends { shared: true, ..Ends::default() };
            reader.assign(types::names(partitions)).map_err(errors::client)?;
            inner.apply_early_seeks(&mut reader);
            Ok(())
        }

        /// Return the subscribed topics; for a pattern, the topics that match now.
        fn subscription(&self, py) -> Vec<String> {
            Ok(self.inner()?.reader(py)?.subscription().into_iter().collect())
        }

        /// Return the partitions that are assigned now.
        fn assignment(&self, py) -> Py<PyList> {
            Ok(types::partitions(py, &self.inner()?.reader(py)?.assignment())?.unbind())
        }

        /// Continue from this offset in an assigned partition.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        /// offset : int
        fn seek(&self, py, partition: Named, offset: Offset) -> () {
            self.inner()?.seek(py, vec![partition.0], Target::Offset(offset))
        }

        /// Continue from the first available record.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     By default all assigned partitions.
        #[pyo3(signature = (partitions=None))]
        fn seek_to_beginning(&self, py, partitions: Option<Partitions>) -> () {
            self.inner()?.seek(py, types::names(partitions.unwrap_or_default()), Target::Beginning)
        }

        /// Continue after the last record.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     By default all assigned partitions.
        #[pyo3(signature = (partitions=None))]
        fn seek_to_end(&self, py, partitions: Option<Partitions>) -> () {
            self.inner()?.seek(py, types::names(partitions.unwrap_or_default()), Target::End)
        }

        /// Continue from the first record at or after a time; from the end if there is none.
        ///
        /// Parameters
        /// ----------
        /// timestamp : int, datetime, date or str
        ///     As in `Producer.send`.
        /// partitions : list of TopicPartition, optional
        ///     By default all assigned partitions.
        #[pyo3(signature = (timestamp, partitions=None))]
        fn seek_to_timestamp(&self, py, timestamp: &Bound<'_, PyAny>, partitions: Option<Partitions>) -> () {
            let timestamp = convert::timestamp(timestamp)?;
            self.inner()?.seek(py, types::names(partitions.unwrap_or_default()), Target::Time(timestamp))
        }

        /// Return no messages of these partitions until they are resumed.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        fn pause(&self, py, partitions: Partitions) -> () {
            let inner = self.inner()?;
            let mut reader = inner.reader(py)?;
            let names = types::names(partitions);
            reader.pause(&names).map_err(errors::client)?;
            inner.give_back(&mut reader, Some(&names));
            Ok(())
        }

        /// Return messages of these partitions again.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        fn resume(&self, py, partitions: Partitions) -> () {
            self.inner()?.reader(py)?.resume(&types::names(partitions)).map_err(errors::client)
        }

        /// Return the paused partitions.
        fn paused(&self, py) -> Py<PyList> {
            Ok(types::partitions(py, &self.inner()?.reader(py)?.paused())?.unbind())
        }

        /// Return the number of offsets between the position and the end of a partition, as of the last fetch.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        ///
        /// Returns
        /// -------
        /// int or None
        ///     `None` before the first fetch.
        fn lag(&self, py, partition: Named) -> Option<Offset> {
            let inner = self.inner()?;
            let reader = inner.reader(py)?;
            let places = inner.buffer.lock().places();
            let ahead = places.get(&partition.0).map_or(0, |(place, behind)| behind - place.offset);
            Ok(reader.lag(&partition.0).map(|lag| lag + ahead))
        }
    }
    Consumer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *topics, group_id=None, start=None, stop_at_end=false, config=None, **configs))]
        #[allow(clippy::too_many_arguments)]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            topics: kinds::Topics,
            group_id: Option<&str>,
            #[pyo3(from_py_with = arg::start)] start: Option<String>,
            stop_at_end: bool,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<Consumer> {
            let configs = with_start(py, start, configs)?;
            let source = Source::with_configs(py, Scope::Consumer, bootstrap_servers, config.as_deref(), Some(&configs))?;
            let wanted = ConsumerSpec { topics: topics.0, group_id, stop_at_end, config: None, keywords: None };
            Consumer::make(py, &source, wanted)
        }

        /// Return the available messages, or wait if there are none.
        ///
        /// Parameters
        /// ----------
        /// max_records : int, optional
        ///     The largest number of messages; by default the key `max_poll_records` (500).
        /// timeout : float or None, default 1.0
        ///     How long to wait, in seconds; `None` waits without limit.
        ///
        /// Returns
        /// -------
        /// list of Message
        ///     Empty on timeout.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If nothing is subscribed to or assigned.
        /// NoOffsetForPartitionError
        ///     If there is no offset to start from, and `auto_offset_reset="none"`.
        #[pyo3(signature = (max_records=None, timeout=Some(1.0)))]
        #[pyo3(text_signature = "($self, max_records=None, timeout=1.0)")]
        fn poll(
            &self, py: Python<'_>, max_records: Option<Most>, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
        ) -> PyResult<Py<PyAny>> {
            reading::poll(py, self.0.inner()?, shared::most(max_records)?, convert::timeout(timeout)?)
        }

        fn __iter__(slf: &Bound<'_, Self>) -> PyResult<Loop> {
            Ok(slf.get().0.inner()?.begin_loop()?.watch(slf.as_any().clone().cast_into()?.unbind()))
        }

        #[inline]
        fn __next__(&self, py: Python<'_>) -> PyResult<Option<Message>> {
            reading::next(py, self.0.inner()?)
        }

        fn __enter__(slf: Py<Self>) -> Py<Self> {
            slf
        }

        #[pyo3(signature = (*_exception))]
        fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
            self.0.inner()?.closing(py, Ending::of_block(_exception), CLOSE)?.wait(py).map(drop)
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("Consumer")
        }
    }
    AsyncConsumer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *topics, group_id=None, start=None, stop_at_end=false, config=None, **configs))]
        #[allow(clippy::too_many_arguments)]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            topics: kinds::Topics,
            group_id: Option<&str>,
            #[pyo3(from_py_with = arg::start)] start: Option<String>,
            stop_at_end: bool,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<AsyncConsumer> {
            let configs = with_start(py, start, configs)?;
            let source = Source::with_configs(py, Scope::Consumer, bootstrap_servers, config.as_deref(), Some(&configs))?;
            let wanted = ConsumerSpec { topics: topics.0, group_id, stop_at_end, config: None, keywords: None };
            AsyncConsumer::make(py, &source, wanted)
        }

        /// Return the available messages, or wait if there are none.
        ///
        /// Parameters
        /// ----------
        /// max_records, timeout
        ///     As in `Consumer.poll`, with the same result and errors.
        #[pyo3(signature = (max_records=None, timeout=Some(1.0)))]
        #[pyo3(text_signature = "($self, max_records=None, timeout=1.0)")]
        fn poll(
            slf: &Bound<'_, Self>, max_records: Option<Most>, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
        ) -> PyResult<Coroutine> {
            let (most, timeout) = (shared::most(max_records)?, convert::timeout(timeout)?);
            slf.get().0.inner()?.check_not_processing()?;
            later("AsyncConsumer.poll", slf, most, Some(timeout))
        }

        fn __aiter__(slf: &Bound<'_, Self>) -> PyResult<AsyncLoop> {
            Ok(slf.get().0.inner()?.begin_loop()?.watch_async(slf.as_any().clone().unbind()))
        }

        fn __anext__(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
            slf.get().0.inner()?.check_not_processing()?;
            later("AsyncConsumer.__anext__", slf, None, None)
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
            let (inner, it) = (slf.get().0.inner()?.clone(), slf.as_any().clone().unbind());
            let resolving = async move { inner.acquire_resolved().await.map(drop) };
            Ok(Call::new(resolving, move |_, ()| Ok(it)).later("AsyncConsumer.__aenter__", slf))
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
            let closing = slf.get().0.inner()?.closing(slf.py(), Ending::of_block(_exception), CLOSE)?;
            Ok(closing.later("AsyncConsumer.close", slf))
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("AsyncConsumer")
        }
    }
}
