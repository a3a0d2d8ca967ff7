//! The sync and asyncio producers. `send` borrows Python's bytes, so it costs one copy into the batch and one small
//! object.
//!
//! The asyncio `send` never blocks: a record that cannot be accepted immediately waits in its topic's queue. See
//! [`ProducerBacklog`].

mod deferred;
mod tables;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use strandline_client::metrics::PRODUCER;
use strandline_client::producer::{Producer as Sender, ProducerBacklog, ProducerRecord, ProducerTrySendError};
use strandline_config::ConfigScope;
use strandline_python_runtime as runtime;
use strandline_python_runtime::awaitable::running_loop;
use strandline_python_runtime::call::{Call, faces};
use strandline_python_runtime::closing::CloseCause;
use strandline_python_runtime::convert::{header_pairs, untracked};
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::lost_records::{LostRecords, Reporting};
use strandline_python_runtime::{ProcessLocal, arg, convert, errors, kinds};
use strandline_python_source::ClusterSource;
use strandline_python_source::settings::Config;
use strandline_record::Header;

use self::deferred::RecordPart;
use crate::async_delivery::AsyncDelivery;
use crate::callbacks;
use crate::declared::{Encoding, Schemas};
use crate::delivery::Delivery;
use crate::identity::{ClientIdentity, client_identity};
use crate::producer_state::{GRACE, ProducerState};
use crate::retention::Retention;
use crate::send_failures::SendFailureReporter;
use crate::transaction::{AsyncTransaction, Transaction};

/// A thread-safe client that writes records to topics.
///
/// Create one with `Cluster.producer` or `Client.producer`, or connect directly with
/// `Producer("host:9092")`.
///
/// Records are batched per partition and sent in the background. A batch is sent when it is
/// full, or after `linger_ms`. Keys map to the same partitions as in Kafka's Java client.
/// Records without a key rotate across partitions, one batch at a time.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// config : dict or path-like, optional
///     Producer configuration, as a dict of Kafka config names (`{"linger.ms": 20}`) or the path to a
///     properties file.
/// **configs : ConfigValue
///     Producer configuration as keyword arguments, with underscores instead of dots, such as
///     `acks="all"` or `linger_ms=20`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     with cluster.producer(linger_ms=20, compression_type="lz4") as producer:
/// ...         for flight in (b"EWR-IAH", b"LGA-IAH"):
/// ...             _ = producer.send("flights", key=b"UA", value=flight)
/// ...     cluster.topic("flights").record_count
/// 2
#[pyclass(frozen, weakref, module = "strandline")]
pub struct Producer(Shared);

/// The asyncio version of `Producer`.
///
/// Create one with `Cluster.async_producer` or `Client.async_producer`, or connect directly with a
/// broker address. It is ready to use immediately, and can be shared across tasks, event loops and
/// threads. Close it with `await producer.close()` or an `async with` block.
///
/// `await producer.send(...)` waits until the record is written. For higher throughput, call `send`
/// several times and await the results together.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// config : dict or path-like, optional
///     Producer configuration, as a dict of Kafka config names (`{"linger.ms": 20}`) or the path to a
///     properties file.
/// **configs : ConfigValue
///     Producer configuration as keyword arguments, with underscores instead of dots, such as
///     `acks="all"` or `linger_ms=20`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> import strandline as sl
/// >>> async def main():
/// ...     async with sl.Cluster() as cluster, cluster.async_producer(linger_ms=20) as producer:
/// ...         first = await producer.send("flights", key=b"UA", value=b"EWR-IAH")
/// ...         rest = await asyncio.gather(*[producer.send("flights", str(number)) for number in range(100)])
/// ...         return first.offset, rest[-1].offset
/// >>> asyncio.run(main())
/// (0, 100)
#[pyclass(frozen, weakref, module = "strandline")]
pub struct AsyncProducer(Shared);

/// The implementation that both `Producer` and `AsyncProducer` wrap.
struct Shared {
    inner: ProcessLocal<Arc<ProducerState>>,
    schemas: Arc<Schemas>,
}

impl Shared {
    fn new(
        py: Python<'_>,
        source: &Arc<ClusterSource>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Shared> {
        let values = source.values(py, ConfigScope::Producer, config, keywords, &[])?;
        let sender = Sender::new(source.connector()?, &values).map_err(errors::client)?;
        let is_closed = AtomicBool::new(false);
        let close_lock = tokio::sync::Mutex::default();
        let backlog = ProducerBacklog::new(sender);
        let retention = Retention::default();
        let reporter = SendFailureReporter::new(backlog.clone(), source.failure().clone());
        let inner =
            Arc::new(ProducerState { backlog, is_closed, close_lock, source: source.clone(), retention, reporter });
        source.register(&inner)?;
        inner.register_as_output()?;
        Ok(Shared { inner: ProcessLocal::new("producer", inner), schemas: Arc::default() })
    }

    #[inline]
    fn inner(&self) -> PyResult<&Arc<ProducerState>> {
        runtime::sigterm::watch()?;
        self.inner.get()
    }

    fn repr(&self, class: &str) -> PyResult<String> {
        let inner = self.inner()?;
        let state = if inner.is_closed.load(Ordering::Acquire) { ", closed" } else { "" };
        Ok(format!("<{class} for {}{state}>", inner.source.bootstrap()))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Records that were accepted are still sent, within the delivery timeout.
        if let Ok(inner) = self.inner.get()
            && !inner.is_closed.load(Ordering::Acquire)
        {
            runtime::close_behind(inner.clone(), inner.sender().config().delivery_timeout + GRACE);
        }
    }
}

impl Producer {
    /// Creates a producer for the cluster of `source`.
    pub fn make(
        py: Python<'_>,
        source: &Arc<ClusterSource>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Producer> {
        Shared::new(py, source, config, keywords).map(Producer)
    }
}

impl AsyncProducer {
    /// Creates a producer for the cluster of `source`.
    pub fn make(
        py: Python<'_>,
        source: &Arc<ClusterSource>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<AsyncProducer> {
        Shared::new(py, source, config, keywords).map(AsyncProducer)
    }
}

faces! {
    Shared
    waits {
        /// Send all buffered records immediately and wait until each succeeds or fails.
        ///
        /// `Producer.flush` also waits for the deliveries' callbacks, unless it is called from one.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, str or timedelta, optional
        ///     Maximum time to wait, in seconds. By default, there is no limit.
        ///
        /// Raises
        /// ------
        /// RequestTimedOutError
        ///     If the timeout expires.
        /// KafkaError
        ///     If a record was not written, and you have not retrieved that error from its delivery. The
        ///     exception counts all such records, and each is reported only once.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster, cluster.producer(linger_ms=1000) as producer:
        /// ...     delivery = producer.send("orders", "tea")
        /// ...     producer.flush()
        /// ...     delivery.done()
        /// True
        #[pyo3(signature = (timeout=None))]
        fn flush(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>) -> Call {
            let inner = self.inner()?.clone();
            let timeout = convert::timeout(timeout)?;

            let state = inner.clone();
            let started_at = Instant::now();
            let flushing = async move {
                // `Duration::MAX` is effectively no timeout.
                tokio::time::timeout(timeout.unwrap_or(Duration::MAX), inner.backlog.flush()).await
            };

            Ok(Call::raw(flushing, move |py, done| {
                let remaining = timeout.map(|timeout| timeout.saturating_sub(started_at.elapsed()));
                let have_callbacks_ended = callbacks::wait(py, state.id(), remaining)?;
                state.reporter.report(py, Reporting::Raise)?;
                match done {
                    Ok(()) if have_callbacks_ended => Ok(py.None()),
                    Ok(()) => Err(errors::timed_out("some delivery callbacks had not finished", timeout)),
                    Err(_) => Err(errors::timed_out("some records were not sent yet", timeout)),
                }
            }))
        }

        /// Flush buffered records and close the producer.
        ///
        /// `Producer.close` also waits for the deliveries' callbacks. Calling this method again has no effect.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, str or timedelta, optional
        ///     Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms`. Records that are still
        ///     pending after the timeout are abandoned, and fail with `ClosedError`.
        ///
        /// Raises
        /// ------
        /// KafkaError
        ///     If a record was not written, and you have not retrieved that error from its delivery. The
        ///     producer is closed anyway. With a `transactional_id`, the commit raises the error instead.
        #[pyo3(signature = (timeout=None))]
        fn close(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>) -> Call {
            self.inner()?.close_call(py, CloseCause::Call, convert::timeout(timeout)?)
        }

        /// List a topic's partitions.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic
        ///     Topic to look up.
        ///
        /// Returns
        /// -------
        /// list of int
        ///     The partition numbers.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     _ = cluster.create_topic("flights", num_partitions=4)
        /// ...     cluster.producer().partitions_for("flights")
        /// [0, 1, 2, 3]
        fn partitions_for(&self, py, #[pyo3(from_py_with = arg::topic)] topic: String) -> Call {
            let inner = self.inner()?.clone();
            let within = inner.sender().config().max_block;
            Ok(Call::new(async move { inner.sender().partitions(&topic, within).await }, |py, view| {
                let numbers: Vec<_> = (0..view.partitions.len() as i32).collect();
                Ok(numbers.into_pyobject(py)?.unbind())
            }))
        }
    }
    plain {
        /// Return the producer's metrics, under the Java client's names.
        ///
        /// This method makes no request, and any thread can call it.
        ///
        /// Returns
        /// -------
        /// dict
        ///     Values by metric name. Averages and maximums cover the last 30 to 60 seconds, and are NaN if
        ///     there was no request.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        /// ...     _ = producer.send("orders", "tea").result()
        /// ...     producer.metrics()["record-send-total"]
        /// 1
        fn metrics(&self, py) -> Py<PyDict> {
            crate::metrics::to_dict(py, PRODUCER, &self.inner()?.sender().metrics())
        }

        fn _client_id(&self, py) -> String {
            Ok(self.inner()?.sender().network().config().client_id.clone())
        }

        fn _identity(&self, py) -> ClientIdentity {
            Ok(client_identity(self.inner()?.sender().network(), None))
        }
    }
    Producer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *, config=None, **configs))]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<Producer> {
            let source = ClusterSource::with_configs(py, ConfigScope::Producer, bootstrap_servers, config.as_deref(), configs)?;
            Producer::make(py, &source, None, None)
        }

        /// Send a record in the background.
        ///
        /// This method normally returns immediately. If the topic's metadata is not yet available or the buffer
        /// is full (`buffer_memory`, 32 MiB by default), it blocks for up to `max_block_ms` (one minute by
        /// default).
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic
        ///     Topic to write to.
        /// value : bytes, str, UUID, dict, list, dataclass or pydantic model, optional
        ///     Record value. Bytes-like objects are sent unchanged. Strings and UUIDs are sent as UTF-8 text.
        ///     Other objects are serialized according to `value_format`. `None` sends a tombstone.
        ///     A NumPy array is sent as its raw bytes unless you pass `value_format` or `schema`.
        /// key : bytes, str, UUID, dict, list, dataclass or pydantic model, optional
        ///     Record key. Bytes-like objects are sent unchanged. Strings and UUIDs are sent as UTF-8 text.
        ///     Other objects are serialized according to `key_format`.
        /// partition : int, optional
        ///     Partition to write to. By default, the key's hash determines the partition, and records without
        ///     a key are spread across partitions.
        /// timestamp : int, datetime, date or str, optional
        ///     Event time, as milliseconds since the Unix epoch, an ISO 8601 string, or a Python, pandas or
        ///     NumPy date or datetime. A datetime needs a zone; other times are UTC. Defaults to the current
        ///     time. The producer warns once per topic if a timestamp is older than the retention period.
        /// headers : dict or list of tuple, optional
        ///     Record headers, as a dict or `(name, value)` pairs. Names are strings, and values are `bytes`,
        ///     `str` or `None`.
        /// value_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     Serialization format for the value. Every format except `"json"` requires a schema registry, and
        ///     uses the latest schema registered for the topic unless you pass `schema`.
        ///
        ///     The default depends on `schema`. An Avro, Protobuf or JSON Schema definition implies the
        ///     matching format. With a model or Arrow schema, the topic's registered format is used. In all
        ///     other cases, the default is `"json"`.
        /// schema : Schema, optional
        ///     Value schema: an Arrow schema, pydantic model, dataclass, generated Protobuf class, or an Avro,
        ///     Protobuf or JSON Schema definition. It is registered on first use. Values are cast to the
        ///     schema's types if the cast is lossless.
        /// key_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     Serialization format for the key. The default is derived from `key_schema` by the same rules as
        ///     for values.
        /// key_schema : Schema, optional
        ///     Key schema. Accepts the same types as `schema`.
        ///
        /// Returns
        /// -------
        /// Delivery
        ///     A future for the result. Call its `result()` method to wait for the broker's acknowledgement.
        ///
        /// Raises
        /// ------
        /// ValueError
        ///     If the value or key does not match its schema.
        /// BufferExhaustedError
        ///     If the buffer is still full after `max_block_ms`.
        /// InvalidRequestError
        ///     If the partition does not exist or the timestamp is negative.
        /// MessageTooLargeError
        ///     If the record is larger than `max_request_size`.
        /// KafkaError
        ///     If the topic's metadata is still unavailable after `max_block_ms`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        /// ...     sent = producer.send("flights", b"EWR-IAH", key="UA", headers={"source": b"nycflights13"})
        /// ...     sent.result(timeout=10).offset
        /// 0
        #[pyo3(signature = (
            topic, value=None, key=None, partition=None, timestamp=None, headers=None, *, value_format=None, schema=None,
            key_format=None, key_schema=None
        ))]
        #[allow(clippy::too_many_arguments)]
        fn send(
            &self,
            py: Python<'_>,
            topic: &Bound<'_, PyAny>,
            value: Option<&Bound<'_, PyAny>>,
            key: Option<&Bound<'_, PyAny>>,
            partition: Option<i32>,
            timestamp: Option<&Bound<'_, PyAny>>,
            headers: Option<&Bound<'_, PyAny>>,
            value_format: Option<&str>,
            schema: Option<&Bound<'_, PyAny>>,
            key_format: Option<&str>,
            key_schema: Option<&Bound<'_, PyAny>>,
        ) -> PyResult<Delivery> {
            let inner = self.0.inner()?;
            let topic = &*kinds::borrowed_topic("topic", topic)?;
            let value_encoding = Encoding::value(value_format, schema);
            let key_encoding = Encoding::key(key_format, key_schema);
            let value = self.0.schemas.encode_payload(inner, topic, value, value_encoding)?;
            let key = self.0.schemas.encode_payload(inner, topic, key, key_encoding)?;
            let headers = headers.map(|object| HeadersArgument { object, encodings: [key_encoding, value_encoding] });

            with_record(topic, value.as_deref(), key.as_deref(), partition, timestamp, headers, |record| {
                let sent = match inner.sender().try_send(record) {
                    Ok(sent) => Ok(sent),
                    Err(ProducerTrySendError::Failed(error)) => Err(error),
                    Err(ProducerTrySendError::WouldBlock) => runtime::wait(py, inner.sender().send_async(record))?,
                };
                let delivery = Delivery::new(sent.map_err(errors::client)?, inner.id());
                inner.warn_if_old(py, topic, record.timestamp)?;
                Ok(delivery)
            })
        }

        /// Create a transaction for use in a `with` block.
        ///
        /// The transaction commits when the block exits normally, and aborts if the block raises an exception.
        ///
        /// The producer must have a `transactional_id` that stays the same across restarts, and can send
        /// records only inside a transaction. Its first transaction fences earlier producers with the same ID
        /// and waits for their transactions to end.
        ///
        /// Returns
        /// -------
        /// Transaction
        ///     A context manager that begins the transaction on entry.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     On entering the block, if the producer has no `transactional_id` or a transaction is already
        ///     open.
        /// TransactionAbortableError
        ///     On leaving the block, if a record failed or the transaction exceeded `transaction_timeout_ms`
        ///     (one minute by default). Nothing is committed, and you can retry in a new transaction.
        /// ProducerFencedError
        ///     On leaving the block, if a newer producer uses the same `transactional_id`. Brokers older than
        ///     Kafka 4.0 also report a transaction timeout this way.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     with cluster.producer(transactional_id="billing") as producer:
        /// ...         with producer.transaction():
        /// ...             _ = producer.send("invoices", {"id": 1})
        /// ...             _ = producer.send("ledger", {"amount": 42})
        /// ...     cluster.topic("ledger").record_count
        /// 1
        fn transaction(&self) -> PyResult<Transaction> {
            Ok(Transaction::new(self.0.inner()?))
        }

        /// Start to log in for transactions, and for committing a group's offsets in them.
        fn _preconnect(&self, group_id: Option<String>) -> PyResult<()> {
            self.0.inner()?.preconnect_for_job(group_id)
        }

        fn __enter__(slf: Py<Self>) -> Py<Self> {
            slf
        }

        #[pyo3(signature = (*_exception))]
        fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
            self.0.inner()?.close_call(py, CloseCause::of_block(_exception), None)?.wait(py).map(drop)
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("Producer")
        }
    }
    AsyncProducer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *, config=None, **configs))]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<AsyncProducer> {
            let source = ClusterSource::with_configs(py, ConfigScope::Producer, bootstrap_servers, config.as_deref(), configs)?;
            AsyncProducer::make(py, &source, None, None)
        }

        /// Send a record in the background and return an awaitable for the result.
        ///
        /// The call itself enqueues the record, so records are sent in call order whether or not you await
        /// them. Cancelling the awaitable does not cancel the record.
        ///
        /// Schema registry requests run in the background, and the awaitable raises their errors. If the
        /// topic's metadata is not yet available or the buffer is full (`buffer_memory`, 32 MiB by default),
        /// records wait for up to `max_block_ms` in an overflow queue, which is as large as the buffer.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic
        ///     Topic to write to.
        /// value : bytes, str, UUID, dict, list, dataclass or pydantic model, optional
        ///     Record value. Bytes-like objects are sent unchanged. Strings and UUIDs are sent as UTF-8 text.
        ///     Other objects are serialized according to `value_format`. `None` sends a tombstone.
        ///     A NumPy array is sent as its raw bytes unless you pass `value_format` or `schema`.
        /// key : bytes, str, UUID, dict, list, dataclass or pydantic model, optional
        ///     Record key. Bytes-like objects are sent unchanged. Strings and UUIDs are sent as UTF-8 text.
        ///     Other objects are serialized according to `key_format`.
        /// partition : int, optional
        ///     Partition to write to. By default, the key's hash determines the partition, and records without
        ///     a key are spread across partitions.
        /// timestamp : int, datetime, date or str, optional
        ///     Event time, as milliseconds since the Unix epoch, an ISO 8601 string, or a Python, pandas or
        ///     NumPy date or datetime. A datetime needs a zone; other times are UTC. Defaults to the current
        ///     time. The producer warns once per topic if a timestamp is older than the retention period.
        /// headers : dict or list of tuple, optional
        ///     Record headers, as a dict or `(name, value)` pairs. Names are strings, and values are `bytes`,
        ///     `str` or `None`.
        /// value_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     Serialization format for the value. Every format except `"json"` requires a schema registry, and
        ///     uses the latest schema registered for the topic unless you pass `schema`.
        ///
        ///     The default depends on `schema`. An Avro, Protobuf or JSON Schema definition implies the
        ///     matching format. With a model or Arrow schema, the topic's registered format is used. In all
        ///     other cases, the default is `"json"`.
        /// schema : Schema, optional
        ///     Value schema: an Arrow schema, pydantic model, dataclass, generated Protobuf class, or an Avro,
        ///     Protobuf or JSON Schema definition. It is registered on first use. Values are cast to the
        ///     schema's types if the cast is lossless.
        /// key_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     Serialization format for the key. The default is derived from `key_schema` by the same rules as
        ///     for values.
        /// key_schema : Schema, optional
        ///     Key schema. Accepts the same types as `schema`.
        ///
        /// Returns
        /// -------
        /// AsyncDelivery
        ///     An awaitable that resolves to `RecordMetadata` once the record is written.
        ///
        /// Raises
        /// ------
        /// BufferExhaustedError
        ///     If the overflow queue is also full. Await deliveries regularly to apply backpressure.
        /// MessageTooLargeError
        ///     If the record is larger than `max_request_size`.
        ///
        /// Examples
        /// --------
        /// >>> import asyncio
        /// >>> import strandline as sl
        /// >>> async def main():
        /// ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
        /// ...         return await producer.send("flights", b"EWR-IAH", key="UA", timestamp="2013-01-01T10:00Z")
        /// >>> asyncio.run(main())
        /// RecordMetadata(topic='flights', partition=0, offset=0, timestamp=1357034400000)
        #[pyo3(signature = (
            topic, value=None, key=None, partition=None, timestamp=None, headers=None, *, value_format=None, schema=None,
            key_format=None, key_schema=None
        ))]
        #[allow(clippy::too_many_arguments)]
        fn send(
            &self,
            py: Python<'_>,
            topic: &Bound<'_, PyAny>,
            value: Option<&Bound<'_, PyAny>>,
            key: Option<&Bound<'_, PyAny>>,
            partition: Option<i32>,
            timestamp: Option<&Bound<'_, PyAny>>,
            headers: Option<&Bound<'_, PyAny>>,
            value_format: Option<&str>,
            schema: Option<&Bound<'_, PyAny>>,
            key_format: Option<&str>,
            key_schema: Option<&Bound<'_, PyAny>>,
        ) -> PyResult<Py<AsyncDelivery>> {
            let inner = self.0.inner()?;
            let event_loop = running_loop(py)?.unbind();
            let topic = &*kinds::borrowed_topic("topic", topic)?;

            let value_encoding = Encoding::value(value_format, schema);
            let key_encoding = Encoding::key(key_format, key_schema);
            let value = self.0.encode_or_defer(inner, topic, value, value_encoding)?;
            let key = self.0.encode_or_defer(inner, topic, key, key_encoding)?;
            let headers = headers.map(|object| HeadersArgument { object, encodings: [key_encoding, value_encoding] });

            // Encoding that needs the registry must not block the event loop, so it runs in the background.
            let (RecordPart::Encoded(value), RecordPart::Encoded(key)) = (&value, &key) else {
                return with_record(topic, None, None, partition, timestamp, headers, |record| {
                    self.0.send_deferred(py, event_loop, record, key, value)
                });
            };

            with_record(topic, value.as_deref(), key.as_deref(), partition, timestamp, headers, |record| {
                inner.log_if_old(topic, record.timestamp)?;
                // If the record cannot join a batch yet, the backlog queues it and calls `on_queued`, which creates the
                // delivery.
                let mut queued_delivery = None;
                let on_queued = || {
                    let delivery = untracked(py, AsyncDelivery::new(event_loop.clone_ref(py), None));
                    queued_delivery = delivery.as_ref().ok().map(|delivery| delivery.clone_ref(py));
                    delivery.map_or_else(|_| Box::new(drop) as _, AsyncDelivery::on_accepted_callback)
                };

                match inner.backlog.send(record, on_queued).map_err(errors::client)? {
                    Some(sent) => untracked(py, AsyncDelivery::new(event_loop, Some(sent))),
                    None => queued_delivery.ok_or_else(|| errors::closed("producer")),
                }
            })
        }

        /// Create a transaction for use in an `async with` block.
        ///
        /// The transaction commits when the block exits normally, and aborts if the block raises an exception.
        ///
        /// The producer must have a `transactional_id` that stays the same across restarts, and can send
        /// records only inside a transaction. Its first transaction fences earlier producers with the same ID
        /// and waits for their transactions to end.
        ///
        /// Returns
        /// -------
        /// AsyncTransaction
        ///     An asynchronous context manager that begins the transaction on entry.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     On entering the block, if the producer has no `transactional_id` or a transaction is already
        ///     open.
        /// TransactionAbortableError
        ///     On leaving the block, if a record failed or the transaction exceeded `transaction_timeout_ms`
        ///     (one minute by default). Nothing is committed, and you can retry in a new transaction.
        /// ProducerFencedError
        ///     On leaving the block, if a newer producer uses the same `transactional_id`. Brokers older than
        ///     Kafka 4.0 also report a transaction timeout this way.
        fn transaction(&self) -> PyResult<AsyncTransaction> {
            Ok(AsyncTransaction::new(self.0.inner()?))
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
            Coroutine::for_aenter("AsyncProducer.__aenter__", slf)
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
            let closing = slf.get().0.inner()?.close_call(slf.py(), CloseCause::of_block(_exception), None)?;
            Ok(closing.later("AsyncProducer.close", slf))
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("AsyncProducer")
        }
    }
}

/// The `headers` argument of a send call, and the encodings of the record's key and value.
struct HeadersArgument<'a, 'py> {
    object: &'a Bound<'py, PyAny>,
    encodings: [Encoding<'a, 'py>; 2],
}

/// Builds a `ProducerRecord` from the Python arguments and passes it to `send`.
#[inline]
fn with_record<T>(
    topic: &str,
    value: Option<&[u8]>,
    key: Option<&[u8]>,
    partition: Option<i32>,
    timestamp: Option<&Bound<'_, PyAny>>,
    headers: Option<HeadersArgument<'_, '_>>,
    send: impl FnOnce(&ProducerRecord<'_>) -> PyResult<T>,
) -> PyResult<T> {
    let timestamp = timestamp.map(convert::timestamp).transpose()?;
    let record = ProducerRecord { topic, partition, timestamp, key, value, headers: &[] };
    let Some(headers) = headers else { return send(&record) };
    let mut pairs = header_pairs(headers.object)?;
    pairs.retain(|(name, _)| !headers.encodings.iter().any(|encoding| encoding.supersedes_header(name.as_bytes())));
    let headers: Vec<_> =
        pairs.iter().map(|(key, value)| Header { key: key.as_bytes(), value: value.as_deref() }).collect();
    send(&ProducerRecord { headers: &headers, ..record })
}
