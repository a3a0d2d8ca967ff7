//! The sync and asyncio consumers. Batches are fetched without the GIL, and messages are returned one by one from a
//! buffer, so the GIL is released only once per several hundred messages.
//!
//! | file | contents |
//! |---|---|
//! | `mod.rs` | the `Consumer` and `AsyncConsumer` classes |
//! | `spec` | their creation |
//! | `inner` | the state behind both classes |
//! | `buffer` | buffered and in-progress messages |
//! | `reading`, `seeks`, `closing` | polling and iteration, seeks, and shutdown |
//! | `positioning`, `metrics` | the methods that seek, pause and resume, and that read metrics |
//! | `transactions` | the offsets that a transaction commits for a consumer |
//! | `shared` | functions used by both classes |
//! | `process` | `process`: the native part of `strandline/_workers/process.py` |

mod buffer;
mod closing;
mod inner;
mod metrics;
mod positioning;
mod process;
mod reading;
mod seeks;
mod shared;
mod spec;
mod transactions;

use std::collections::HashMap;

use futures_util::future::BoxFuture;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyTuple};
use strandline_client as client;
use strandline_config::ConfigScope;
use strandline_network::offsets::{EARLIEST, LATEST};
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::closing::CloseCause;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::loops::{AsyncLoop, Loop};
use strandline_python_runtime::types::{PartitionArgument, PartitionsArgument};
use strandline_python_runtime::{arg, convert, errors, kinds, types};
use strandline_python_source::ClusterSource;
use strandline_python_source::settings::Config;
use strandline_python_source::transactions::TransactionInput;

use crate::consumer::reading::poll_coroutine;
use crate::consumer::shared::CLOSE;
use crate::message::Message;
use inner::{Callbacks, Ends};
use shared::{MaxRecords, Shared};

pub use shared::{found_offset, found_time, timestamp_queries, with_start};
pub use spec::ConsumerSpec;
pub use transactions::group_offsets;

/// A client that reads messages from topics, on its own or as part of a consumer group.
///
/// Create one with `Cluster.consumer` or `Client.consumer`, or connect directly with
/// `Consumer("host:9092", "flights")`. A group resumes at its committed offsets, or else at the
/// beginning, and a consumer without a group starts at the end. Records of open and aborted transactions
/// are hidden. Iteration waits indefinitely for new messages unless `stop_at_end` is set.
///
/// With a `group_id`, the consumer shares partitions with the other group members. It commits the
/// offsets of processed messages periodically and on `close()`, unless `enable_auto_commit=False`.
/// Without a `group_id`, it reads all partitions, and receives every record that is sent after it was opened.
///
/// Only one thread can use a consumer at a time, but `close()` is safe to call from any thread or
/// signal handler. `seek`, `pause` and `position` raise `InvalidRequestError` for an unassigned
/// partition. However, if the consumer is still waiting for its first assignment, a seek is deferred
/// until that assignment arrives.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// *topics : str, Topic or list of str or Topic
///     Topics to read. If omitted, call `subscribe` or `assign` before reading.
/// group_id : str, optional
///     Consumer group to join. The group divides the partitions among its members. Without a group, the
///     consumer reads every partition and commits no offsets.
/// start : {"earliest", "latest"}, optional
///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
///     `auto.offset.reset`. Defaults to `"earliest"` with a `group_id`, and to `"latest"` without one.
/// stop_at_end : bool, default False
///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
///     ones. Without a group, pass `start="earliest"` too. If the `with` block raises after the loop
///     has ended, the group's next run receives the loop's messages again.
/// config : dict or path-like, optional
///     Consumer configuration, as a dict of Kafka config names (`{"max.poll.records": 100}`) or the
///     path to a properties file.
/// **configs : ConfigValue
///     Consumer configuration as keyword arguments, with underscores instead of dots, such as
///     `enable_auto_commit=False`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
/// ...     for number in range(3):
/// ...         _ = producer.send("numbers", str(number))
/// ...     producer.flush()
/// ...     with cluster.consumer("numbers", group_id="sum", start="earliest", stop_at_end=True) as consumer:
/// ...         print(sum(int(message.value) for message in consumer))
/// 3
#[pyclass(frozen, weakref, module = "strandline")]
pub struct Consumer(Shared);

/// The asyncio version of `Consumer`.
///
/// Create one with `Cluster.async_consumer` or `Client.async_consumer`, or connect directly with a
/// broker address. Iterate with `async for`, and await the methods that block in `Consumer`. Tasks can
/// share a consumer: one can commit or seek while another waits for messages. Without a group,
/// partitions and their end offsets are looked up in the background, and `async with` waits for them.
///
/// Cancelling a poll never loses messages, because the next poll returns them. A cancelled commit may
/// or may not take effect. `close()` runs to completion even if cancelled, and can be awaited again.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// *topics : str, Topic or list of str or Topic
///     Topics to read. If omitted, call `subscribe` or `assign` before reading.
/// group_id : str, optional
///     Consumer group to join. The group divides the partitions among its members. Without a group, the
///     consumer reads every partition and commits no offsets.
/// start : {"earliest", "latest"}, optional
///     Where to start in a partition that has no committed offset. Equivalent to Kafka's
///     `auto.offset.reset`. Defaults to `"earliest"` with a `group_id`, and to `"latest"` without one.
/// stop_at_end : bool, default False
///     Stop iterating after the messages that existed when iteration began, instead of waiting for new
///     ones. Without a group, pass `start="earliest"` too. If the `with` block raises after the loop
///     has ended, the group's next run receives the loop's messages again.
/// config : dict or path-like, optional
///     Consumer configuration, as a dict of Kafka config names (`{"max.poll.records": 100}`) or the
///     path to a properties file.
/// **configs : ConfigValue
///     Consumer configuration as keyword arguments, with underscores instead of dots, such as
///     `enable_auto_commit=False`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> import strandline as sl
/// >>> async def main():
/// ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
/// ...         await asyncio.gather(*[producer.send("numbers", str(number)) for number in range(3)])
/// ...         consumer = cluster.async_consumer("numbers", group_id="sum", start="earliest", stop_at_end=True)
/// ...         async with consumer:
/// ...             return sum([int(message.value) async for message in consumer])
/// >>> asyncio.run(main())
/// 3
#[pyclass(frozen, weakref, module = "strandline")]
pub struct AsyncConsumer(Shared);

faces! {
    Shared
    waits {
        /// Unsubscribe from all topics and leave the group.
        ///
        /// Like `close`, this first calls `on_revoke` and, if auto-commit is enabled, commits offsets.
        fn unsubscribe(&self, py) -> Call {
            self.inner()?.unsubscribe_call(py)
        }

        /// Return the consumer's position in a partition, waiting until it is known.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        ///     An assigned partition.
        ///
        /// Returns
        /// -------
        /// int
        ///     The offset of the next message that the consumer will return.
        fn position(&self, py, partition: PartitionArgument) -> Call {
            let inner = self.inner()?.clone();
            Ok(Call::new(async move { inner.position(&partition.0).await }, |py, offset| {
                Ok(offset.into_pyobject(py)?.into_any().unbind())
            }))
        }

        /// Commit offsets for the consumer group and wait for the broker to confirm.
        ///
        /// Parameters
        /// ----------
        /// offsets : dict or Message, optional
        ///     Either the last processed message, or a dict that maps each partition to the next offset to read
        ///     (an `int` or `CommittedOffset`). By default, commits all messages returned so far. While
        ///     `process` is running, the default covers only completed messages.
        ///
        /// Raises
        /// ------
        /// IllegalGenerationError, UnknownMemberIdError, RebalanceInProgressError
        ///     If the partitions have been reassigned to another member.
        /// InvalidRequestError
        ///     If the consumer has no `group_id`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     with cluster.producer() as producer:
        /// ...         _ = producer.send("orders", "tea")
        /// ...         _ = producer.send("orders", "jam")
        /// ...     with cluster.consumer(
        /// ...         "orders", group_id="billing", start="earliest", enable_auto_commit=False
        /// ...     ) as consumer:
        /// ...         message = next(consumer)
        /// ...         consumer.commit(message)
        /// ...         consumer.committed_offsets()["orders", 0].offset
        /// 1
        #[pyo3(signature = (offsets=None))]
        fn commit(&self, py, offsets: Option<&Bound<'_, PyAny>>) -> Call {
            let inner = self.inner()?.clone();
            let offsets = inner.offsets_to_commit(py, offsets)?;
            match &offsets {
                Some(offsets) => inner.buffer.lock().finish_before(offsets),
                None => inner.buffer.lock().finish_in_progress(),
            }
            let committing = async move {
                let (offsets, committing): (_, BoxFuture<'_, client::Result<()>>) = {
                    let reader = inner.lock_resolved().await?;
                    match offsets {
                        Some(offsets) => {
                            (offsets.clone(), Box::pin(reader.commit(Some(inner.with_topic_ids(&reader, offsets)))))
                        }
                        None => {
                            let positions = inner.handed_out(&reader);
                            (positions.clone(), Box::pin(reader.commit_positions(positions)))
                        }
                    }
                };
                inner.buffer.lock().note_commit(&offsets);

                committing.await?;
                TransactionInput::note_commit(&*inner, &offsets);
                Ok(())
            };
            Ok(Call::new(committing, nothing))
        }

        /// Return the group's committed offsets.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     Partitions to look up. Defaults to the assigned partitions.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to CommittedOffset
        ///     The committed offsets. Partitions without one are omitted.
        #[pyo3(signature = (partitions=None))]
        fn committed_offsets(&self, py, partitions: Option<PartitionsArgument>) -> Call {
            let inner = self.inner()?.clone();
            let names = partitions.map(types::names);
            let asking = async move {
                let asking = {
                    let reader = inner.lock_resolved().await?;
                    reader.committed(&names.unwrap_or_else(|| reader.assignment()))
                };
                asking.await
            };
            Ok(Call::new(asking, |py, found| {
                let result = types::by_partition(py, &found, |committed| types::committed(py, committed))?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Return the offset of the first available record in each partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The start offset of each partition.
        fn earliest_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.list_offsets_call(types::names(partitions).into_iter().map(|name| (name, EARLIEST)).collect(), found_offset)
        }

        /// Return the end offset of each partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The offset that follows the last record in each partition.
        fn latest_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.list_offsets_call(types::names(partitions).into_iter().map(|name| (name, LATEST)).collect(), found_offset)
        }

        /// Alias for `committed_offsets`.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     Partitions to look up. Defaults to the assigned partitions.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to CommittedOffset
        ///     The committed offsets. Partitions without one are omitted.
        #[pyo3(signature = (partitions=None))]
        fn committed(&self, py, partitions: Option<PartitionsArgument>) -> Call {
            self.committed_offsets(py, partitions)
        }

        /// Alias for `earliest_offsets`.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        fn beginning_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.earliest_offsets(py, partitions)
        }

        /// Alias for `latest_offsets`.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        fn end_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.latest_offsets(py, partitions)
        }

        /// Find the first record at or after a given time in each partition.
        ///
        /// Parameters
        /// ----------
        /// timestamps : dict of TopicPartition to int, datetime, date or str
        ///     Time to look up in each partition. Integers are milliseconds since the Unix epoch, and strings
        ///     are ISO 8601. A datetime needs a zone; other times are UTC.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to OffsetAndTimestamp
        ///     The record's offset and timestamp, or `None` if the partition has no such record.
        fn offsets_for_times(&self, py, timestamps: HashMap<PartitionArgument, Bound<'_, PyAny>>) -> Call {
            self.list_offsets_call(timestamp_queries(timestamps)?, found_time)
        }

        /// Leave the group and close the consumer.
        ///
        /// Calls `on_revoke`, then commits the offsets of processed messages unless `enable_auto_commit=False`.
        /// If `process` is running, `close` first waits for in-flight messages. Calling this method again has
        /// no effect.
        ///
        /// The most recently returned messages normally count as processed. They are redelivered to the group
        /// instead if you call `close` while handling an exception or signal, or from a thread or task other
        /// than the one that received them.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, str or timedelta, default 25.0
        ///     Maximum time to wait, in seconds. The default fits within the 30-second grace period that
        ///     process supervisors commonly allow.
        #[pyo3(signature = (timeout=25.0))]
        fn close(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> Call {
            self.inner()?.close_call(py, CloseCause::Call, convert::timeout(Some(timeout))?.unwrap_or(CLOSE))
        }
    }
    plain {
        /// Subscribe to topics by name or pattern, replacing the current subscription.
        ///
        /// Rebalance callbacks receive a list of `TopicPartition`. They run during `poll` or iteration, and
        /// their exceptions propagate to the caller. `AsyncConsumer` also accepts `async` callbacks.
        ///
        /// Parameters
        /// ----------
        /// topics : str, Topic or list of str or Topic, optional
        ///     Topics to subscribe to.
        /// pattern : str or re.Pattern, optional
        ///     Regular expression to use instead of `topics`, in the syntax of Rust's `regex` crate. It must
        ///     match the entire topic name, and also applies to topics created later. Requires a `group_id`.
        /// on_assign : callable, optional
        ///     Called after partitions are assigned.
        /// on_revoke : callable, optional
        ///     Called before partitions are revoked, including by `close` and `unsubscribe`. The callback can
        ///     still commit offsets.
        /// on_lost : callable, optional
        ///     Called when partitions have already been reassigned to another member. Defaults to `on_revoke`.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the pattern is invalid, or is used without a `group_id`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     with cluster.producer() as producer:
        /// ...         _ = producer.send("orders", "tea")
        /// ...         _ = producer.send("orders", "jam")
        /// ...     with cluster.consumer(group_id="billing", start="earliest") as consumer:
        /// ...         consumer.subscribe(["orders"], on_assign=print)
        /// ...         next(consumer).value
        /// [TopicPartition(topic='orders', partition=0)]
        /// b'tea'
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

        /// Assign partitions manually, replacing the current assignment.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to read. Those that are already assigned keep their positions.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the consumer has a group subscription. Call `unsubscribe` first.
        fn assign(&self, py, partitions: PartitionsArgument) -> () {
            let inner = self.inner()?;
            let mut reader = inner.lock_reader(py)?;
            inner.rewind_buffered(&mut reader, None);
            inner.unresolved_topics.lock().clear();
            *inner.end_offsets.lock() = Ends { has_assignment: true, ..Ends::default() };
            let previous = reader.assignment();
            let partitions = types::names(partitions);
            let removed: Vec<_> = previous.into_iter().filter(|name| !partitions.contains(name)).collect();
            reader.assign(partitions).map_err(errors::client)?;
            inner.buffer.lock().uncommitted().forget(&removed);
            inner.apply_early_seeks(&mut reader);
            inner.initialize_producers();

            drop(reader);
            inner.wait_for_latest(py)
        }

        /// Return the subscribed topics, or the topics that currently match the subscribed pattern.
        fn subscription(&self, py) -> Vec<String> {
            Ok(self.inner()?.lock_reader(py)?.subscription().into_iter().collect())
        }

        /// Return the currently assigned partitions.
        fn assignment(&self, py) -> Py<PyList> {
            Ok(types::partitions(py, &self.inner()?.lock_reader(py)?.assignment())?.unbind())
        }
    }
    Consumer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *topics, group_id=None, start=None, stop_at_end=false, config=None, **configs))]
        #[allow(clippy::too_many_arguments)]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            topics: kinds::TopicsArgument,
            group_id: Option<&str>,
            #[pyo3(from_py_with = arg::start)] start: Option<String>,
            stop_at_end: bool,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<Consumer> {
            let configs = with_start(py, start, configs)?;
            let source = ClusterSource::with_configs(py, ConfigScope::Consumer, bootstrap_servers, config.as_deref(), Some(&configs))?;
            let spec = ConsumerSpec { topics: topics.0, group_id, stop_at_end, config: None, keywords: None };
            Consumer::make(py, &source, spec)
        }

        /// Return the next batch of messages, waiting if none are available.
        ///
        /// Parameters
        /// ----------
        /// max_records : int, optional
        ///     Maximum number of messages to return. Defaults to the `max_poll_records` config (500).
        /// timeout : float, str, timedelta or None, default 1.0
        ///     Maximum time to wait, in seconds. `None` waits indefinitely.
        ///
        /// Returns
        /// -------
        /// list of Message
        ///     The messages, or an empty list if the timeout expired.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the consumer has no subscription or assignment.
        /// NoOffsetForPartitionError
        ///     If there is no offset to start from and `auto_offset_reset="none"`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     with cluster.producer() as producer:
        /// ...         _ = producer.send("orders", "tea")
        /// ...         _ = producer.send("orders", "jam")
        /// ...     with cluster.consumer("orders", start="earliest") as consumer:
        /// ...         messages = consumer.poll(max_records=1, timeout=30)
        /// >>> [message.value for message in messages]
        /// [b'tea']
        #[pyo3(signature = (max_records=None, timeout=Some(1.0)))]
        #[pyo3(text_signature = "($self, max_records=None, timeout=1.0)")]
        fn poll(
            &self, py: Python<'_>, max_records: Option<MaxRecords>, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
        ) -> PyResult<Py<PyAny>> {
            reading::poll(py, self.0.inner()?, shared::check_max_records(max_records)?, convert::timeout(timeout)?)
        }

        fn __iter__(slf: &Bound<'_, Self>) -> PyResult<Loop> {
            Ok(slf.get().0.inner()?.begin_loop()?.watch(slf.as_any().clone().cast_into()?.unbind()))
        }

        #[inline]
        fn __next__<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, Message>>> {
            let message = reading::next(py, self.0.inner()?)?;
            message.map(|message| message.into_object(py)).transpose()
        }

        fn __enter__(slf: Py<Self>) -> Py<Self> {
            slf
        }

        #[pyo3(signature = (*_exception))]
        fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
            self.0.inner()?.close_call(py, CloseCause::of_block(_exception), CLOSE)?.wait(py).map(drop)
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
            topics: kinds::TopicsArgument,
            group_id: Option<&str>,
            #[pyo3(from_py_with = arg::start)] start: Option<String>,
            stop_at_end: bool,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<AsyncConsumer> {
            let configs = with_start(py, start, configs)?;
            let source = ClusterSource::with_configs(py, ConfigScope::Consumer, bootstrap_servers, config.as_deref(), Some(&configs))?;
            let spec = ConsumerSpec { topics: topics.0, group_id, stop_at_end, config: None, keywords: None };
            AsyncConsumer::make(py, &source, spec)
        }

        /// Return the next batch of messages, waiting if none are available.
        ///
        /// Parameters
        /// ----------
        /// max_records : int, optional
        ///     Maximum number of messages to return. Defaults to the `max_poll_records` config (500).
        /// timeout : float, str, timedelta or None, default 1.0
        ///     Maximum time to wait, in seconds. `None` waits indefinitely.
        ///
        /// Returns
        /// -------
        /// list of Message
        ///     The messages, or an empty list if the timeout expired.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the consumer has no subscription or assignment.
        /// NoOffsetForPartitionError
        ///     If there is no offset to start from and `auto_offset_reset="none"`.
        #[pyo3(signature = (max_records=None, timeout=Some(1.0)))]
        #[pyo3(text_signature = "($self, max_records=None, timeout=1.0)")]
        fn poll(
            slf: &Bound<'_, Self>, max_records: Option<MaxRecords>, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
        ) -> PyResult<Coroutine> {
            let limit = shared::check_max_records(max_records)?;
            let timeout = convert::timeout(timeout)?;
            slf.get().0.inner()?.check_not_processing()?;
            poll_coroutine("AsyncConsumer.poll", slf, limit, Some(timeout))
        }

        fn __aiter__(slf: &Bound<'_, Self>) -> PyResult<AsyncLoop> {
            Ok(slf.get().0.inner()?.begin_loop()?.watch_async(slf.as_any().clone().unbind()))
        }

        fn __anext__(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
            slf.get().0.inner()?.check_not_processing()?;
            poll_coroutine("AsyncConsumer.__anext__", slf, None, None)
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
            let inner = slf.get().0.inner()?.clone();
            let consumer = slf.as_any().clone().unbind();
            let resolving = async move { inner.lock_resolved().await?.resolve_latest().await };
            Ok(Call::new(resolving, move |_, ()| Ok(consumer)).later("AsyncConsumer.__aenter__", slf))
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
            let closing = slf.get().0.inner()?.close_call(slf.py(), CloseCause::of_block(_exception), CLOSE)?;
            Ok(closing.later("AsyncConsumer.close", slf))
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("AsyncConsumer")
        }
    }
}
