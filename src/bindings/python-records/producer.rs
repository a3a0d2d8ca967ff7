//! The producer, for threads and for asyncio. `send` borrows Python's bytes. It costs one copy into the batch and one
//! small object.
//!
//! In an event loop `send` does not wait: a record that cannot be accepted at once waits in its topic's line, see
//! [`RecordQueue`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use strandline_client::producer::{NotSent, Producer as Sender, Record, RecordQueue};
use strandline_config::Scope;
use strandline_python_runtime as runtime;
use strandline_python_runtime::awaitable::running_loop;
use strandline_python_runtime::call::{Call, faces};
use strandline_python_runtime::convert::{header_pairs, untracked};
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::{Home, arg, convert, errors, kinds, signals};
use strandline_python_source::Source;
use strandline_python_source::settings::Config;
use strandline_record::Header;
use strandline_scan::TableOptions;

use crate::async_delivery::AsyncDelivery;
use crate::declared::{Encoding, Schemas};
use crate::delivery::Delivery;
use crate::producer_state::{GRACE, Inner};
use crate::retention::Retention;
use crate::send_table::{self, Arguments, Table};
use crate::transaction::{AsyncTransaction, Transaction};

/// Sends records to a cluster; any number of threads may share one.
///
/// Created by `Cluster.producer` and `Client.producer`, or with a cluster's address: `Producer("host:9092")`. Records
/// are collected in one batch per partition, which is sent when it is full (`batch_size`) or has waited long enough
/// (`linger_ms`). The key selects the partition, as in Kafka's own clients; records without a key go to one partition
/// after another, a batch at a time.
///
/// Parameters
/// ----------
/// bootstrap_servers : str or list of str
///     Addresses of brokers, as in `connect`.
/// config, **configs
///     Kafka's producer keys, as in `Cluster.producer`.
///
/// Examples
/// --------
/// >>> from strandline import Cluster
/// >>> with Cluster() as cluster:
/// ...     with cluster.producer(linger_ms=20, compression_type="lz4") as producer:
/// ...         for flight in (b"EWR-IAH", b"LGA-IAH"):
/// ...             _ = producer.send("flights", key=b"UA", value=flight)
/// ...     cluster.topic("flights").record_count
/// 2
#[pyclass(frozen, module = "strandline")]
pub struct Producer(Shared);

/// A `Producer` for asyncio, or any event loop of its kind; any number of tasks, loops and threads may share one.
///
/// Created by `Cluster.async_producer` and `Client.async_producer`, or with a cluster's address. It is ready at once,
/// and ends with `await close()` or at the end of its `async with` block. `await producer.send(...)` returns when the
/// record is written. Without the `await`, `send` accepts the record and returns at once, and its result can be awaited
/// later, alone or with others.
///
/// Parameters
/// ----------
/// bootstrap_servers, config, **configs
///     As in `Producer`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> from strandline import Cluster
/// >>> async def main():
/// ...     async with Cluster() as cluster, cluster.async_producer(linger_ms=20) as producer:
/// ...         first = await producer.send("flights", key=b"UA", value=b"EWR-IAH")
/// ...         rest = await asyncio.gather(*[producer.send("flights", str(number)) for number in range(100)])
/// ...         return first.offset, rest[-1].offset
/// >>> asyncio.run(main())
/// (0, 100)
#[pyclass(frozen, module = "strandline")]
pub struct AsyncProducer(Shared);

/// The state of both classes.
struct Shared {
    inner: Home<Arc<Inner>>,
    schemas: Schemas,
}

impl Shared {
    fn new(
        py: Python<'_>,
        source: &Arc<Source>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Shared> {
        let values = source.values(py, Scope::Producer, config, keywords, &[])?;
        let sender = Sender::new(source.connector()?, &values).map_err(errors::client)?;
        let (closed, closing) = (AtomicBool::new(false), tokio::sync::Mutex::default());
        let (line, retention) = (RecordQueue::new(sender), Retention::default());
        let inner = Arc::new(Inner { line, closed, closing, source: source.clone(), retention });
        source.register(&inner)?;
        Ok(Shared { inner: Home::new("producer", inner), schemas: Schemas::default() })
    }

    #[inline]
    fn inner(&self) -> PyResult<&Arc<Inner>> {
        self.inner.get()
    }

    fn repr(&self, class: &str) -> PyResult<String> {
        let inner = self.inner()?;
        let state = if inner.closed.load(Ordering::Acquire) { ", closed" } else { "" };
        Ok(format!("<{class} for {}{state}>", inner.source.bootstrap()))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Records that were accepted are still sent, within the delivery timeout.
        if let Ok(inner) = self.inner.get()
            && !inner.closed.load(Ordering::Acquire)
        {
            runtime::close_behind(inner.clone(), inner.sender().config().delivery_timeout + GRACE);
        }
    }
}

impl Producer {
    /// Creates a producer for the cluster of `source`.
    pub fn make(
        py: Python<'_>,
        source: &Arc<Source>,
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
        source: &Arc<Source>,
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<AsyncProducer> {
        Shared::new(py, source, config, keywords).map(AsyncProducer)
    }
}

faces! {
    Shared
    waits {
        /// Send all accepted records without waiting for `linger_ms`, and wait until each is written or has failed.
        ///
        /// The result of each record is in its delivery. Records that were not written are logged as an error, unless
        /// their deliveries were checked before.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, optional
        ///     In seconds; by default there is no limit.
        ///
        /// Raises
        /// ------
        /// RequestTimedOutError
        ///     After `timeout`.
        #[pyo3(signature = (timeout=None))]
        fn flush(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>) -> Call {
            let (inner, timeout) = (self.inner()?.clone(), convert::timeout(timeout)?);
            let flushed = inner.clone();
            let flushing = async move {
                // The largest duration is longer than any interpreter runs.
                tokio::time::timeout(timeout.unwrap_or(Duration::MAX), inner.line.flush()).await
            };
            Ok(Call::raw(flushing, move |py, done| {
                flushed.report(py)?;
                match done {
                    Ok(()) => Ok(py.None()),
                    Err(_) => Err(errors::timed_out("some records were not sent yet", timeout)),
                }
            }))
        }

        /// Send all accepted records and close the producer; a second call does nothing.
        ///
        /// Records that were not written are logged, as by `flush`.
        ///
        /// Parameters
        /// ----------
        /// timeout : float, optional
        ///     In seconds; by default the limit of a delivery (`delivery_timeout_ms`). Records that are not written by
        ///     then are given up, and their deliveries raise `ClosedError`.
        #[pyo3(signature = (timeout=None))]
        fn close(&self, py, #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>) -> Call {
            let inner = self.inner()?.clone();
            let within = convert::timeout(timeout)?.unwrap_or(inner.sender().config().delivery_timeout + GRACE);
            let closed = inner.clone();
            let convert = move |py: Python<'_>, ()| closed.report(py).map(|()| py.None());
            Ok(Call::raw(async move { inner.end(within).await }, convert).whole())
        }

        /// Return the current partitions of a topic.
        ///
        /// Parameters
        /// ----------
        /// topic : str
        ///
        /// Returns
        /// -------
        /// list of int
        ///
        /// Examples
        /// --------
        /// >>> from strandline import Cluster
        /// >>> with Cluster() as cluster:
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
    plain {}
    Producer {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *, config=None, **configs))]
        fn new(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<Producer> {
            let source = Source::with_configs(py, Scope::Producer, bootstrap_servers, config.as_deref(), configs)?;
            Producer::make(py, &source, None, None)
        }

        /// Accept a record for sending, and return at once.
        ///
        /// It waits, up to `max_block_ms` (a minute by default), only while the topic's metadata is unknown or
        /// `buffer_memory` (32 MiB) is used up.
        ///
        /// Parameters
        /// ----------
        /// topic : str
        /// value : bytes, str, dict, list, dataclass or pydantic model, optional
        ///     Anything with a buffer is sent as it is, `str` as UTF-8, and the others as JSON. `None` is a tombstone.
        /// key : bytes, str, dict, list, dataclass or pydantic model, optional
        ///     Like `value`.
        /// partition : int, optional
        ///     By default the key selects the partition, or the producer if there is no key.
        /// timestamp : int, datetime, date or str, optional
        ///     The time of the event: milliseconds since 1970 (also as text), a `datetime` or `date`, pandas' or
        ///     numpy's, or ISO 8601. A time without a zone is in UTC. By default the current time. The first time that
        ///     is older than the retention of the topic causes a warning.
        /// headers : dict or list of pairs, optional
        ///     Names (`str`) and values (bytes, `str` or `None`).
        /// value_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     By default "json"; with `schema` its language, or for a model or Arrow that of the topic's subject if it has
        ///     one. The others need a schema registry, and without `schema` they use the latest schema of that subject.
        /// schema : Schema, optional
        ///     A schema of Arrow, a pydantic model, a dataclass, the text of an Avro, Protobuf or JSON schema, or a
        ///     generated Protobuf class. The first call registers it. Values are converted to its types if that is exact.
        /// key_format, key_schema : optional
        ///     The same for the key.
        ///
        /// Returns
        /// -------
        /// Delivery
        ///     The pending result of the record.
        ///
        /// Raises
        /// ------
        /// ValueError
        ///     If the value or the key does not fit its schema. The error names the field, its value and its type.
        /// BufferExhaustedError
        ///     If `buffer_memory` is still used up after `max_block_ms`.
        /// InvalidRequestError
        ///     If the topic has no such partition, or the timestamp is negative.
        /// MessageTooLargeError
        ///     If the record is larger than `max_request_size`.
        /// KafkaError
        ///     If the topic's metadata is not available after `max_block_ms`: the last error.
        ///
        /// Examples
        /// --------
        /// >>> from strandline import Cluster
        /// >>> with Cluster() as cluster, cluster.producer() as producer:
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
            let value = self.0.schemas.payload(inner, topic, value, Encoding::value(value_format, schema))?;
            let key = self.0.schemas.payload(inner, topic, key, Encoding::key(key_format, key_schema))?;
            with_record(topic, value.as_deref(), key.as_deref(), partition, timestamp, headers, |record| {
                let sent = match inner.sender().try_send(record) {
                    Ok(sent) => Ok(sent),
                    Err(NotSent::Failed(error)) => Err(error),
                    Err(NotSent::WouldBlock) => runtime::wait(py, inner.sender().send_async(record))?,
                };
                let delivery = Delivery::new(sent.map_err(errors::client)?);
                inner.warn_if_old(py, topic, record.timestamp)?;
                Ok(delivery)
            })
        }

        /// Send the rows of a table as records, and wait until each is written or known to have failed.
        ///
        /// The table is read batch by batch, so it may be larger than memory; no row becomes a Python object. While
        /// `buffer_memory` is used up this waits, as `send` does. Rows that fail are also logged as an error.
        ///
        /// Parameters
        /// ----------
        /// topic : str
        /// data : table
        ///     Any object with Arrow's PyCapsule interface (`__arrow_c_stream__` or `__arrow_c_array__`): tables,
        ///     batches and readers of pyarrow, frames of polars and pandas, relations of DuckDB, a scan of a topic.
        ///     Or a list of dicts, which needs pyarrow; a field that a dict lacks is null, or its default. With
        ///     `schema`, the list may have models, dataclasses or Protobuf messages.
        /// key : str or list of str, optional
        ///     A column: bytes and text are sent unchanged, numbers big-endian, as in Kafka's serializers and
        ///     `scan(key_format="int64")`. A list of columns becomes a JSON object. By default the key is null.
        ///     Unlike in `strandline load`, a number is not sent as text, and the column is not in the value
        ///     without `keep`.
        /// key_format : {"binary", "text", "json", "json-schema", "avro", "protobuf"}, optional
        ///     "text" sends the column `key` as text, such as `b"42"`. The last four are as in `send`.
        /// key_schema : Schema, optional
        ///     The schema of the keys, as in `send`.
        /// keep : bool, default False
        ///     Whether the default value also has the columns of `key` and `timestamp`.
        /// keep_key : bool, default False
        ///     The same for the columns of `key` alone.
        /// value : str or list of str, optional
        ///     Like `key`. By default a JSON object of all columns without another use.
        /// partition : int or str, optional
        ///     A number, or a column of numbers. By default the key selects the partition, or the producer if there is
        ///     no key.
        /// value_format : {"json", "json-schema", "avro", "protobuf"}, optional
        ///     The default is as in `send`. All formats but "json" need a schema registry. For these and without
        ///     `schema`, the value has the schema of the topic's subject if the columns fit into it, and otherwise one
        ///     that is inferred from the columns and registered.
        /// schema : Schema, optional
        ///     The schema of the values, as in `send`. A row that does not fit it fails. A column that it names is in
        ///     the value, even if it is the key or the timestamp too.
        /// tombstones : str, optional
        ///     A column of booleans. A row with `True` becomes a record without a value, which deletes its key from a
        ///     compacted topic.
        /// allow_nan : bool, default False
        ///     Whether "json" has `NaN` and `Infinity`, which scans and Python's `json` read, instead of null.
        /// timestamp : str, optional
        ///     A column: timestamps (without a zone: UTC), dates, or int64 milliseconds since 1970. A null means the
        ///     current time, which is also the default.
        /// pace : float, optional
        ///     Replay the rows as if they were live: this many seconds of the column `timestamp` pass in one second, so
        ///     3600 is an hour a second. The rows keep their order and their timestamps; an older row follows at once.
        /// headers : str, optional
        ///     A column of `list<struct<key, value>>`, as in a scan, or of maps, dicts or lists of pairs.
        ///
        /// Returns
        /// -------
        /// SentTable
        ///     How many rows were written, to which offsets, and which rows failed, each with its exception.
        ///
        /// Raises
        /// ------
        /// TypeError
        ///     If `data` has no Arrow interface.
        /// ValueError
        ///     If an argument is invalid (a missing column, a type without a byte format), before anything is sent; or
        ///     if the data ends with an error, after the rows before it were sent.
        /// SchemaRegistryError
        ///     If the registry refuses the schema, for example because it is not compatible with earlier ones.
        ///
        /// Examples
        /// --------
        /// >>> import polars as pl
        /// >>> from strandline import Cluster
        /// >>> flights = pl.DataFrame({"carrier": ["UA", "AA"], "to": ["IAH", "MIA"], "delay": [11, None]})
        /// >>> with Cluster() as cluster, cluster.producer() as producer:
        /// ...     sent = producer.send_table("flights", flights, key="carrier")
        /// ...     topic = cluster.topic("flights")
        /// ...     values = topic.scan(value_format="text").to_pyarrow()["value"].to_pylist()
        /// ...     copied = producer.send_table("copy", topic.scan(), key="key", value="value", timestamp="timestamp")
        /// >>> sent
        /// SentTable(rows=2, partitions={0: SentPartition(rows=2, first_offset=0, last_offset=1)}, failed=[])
        /// >>> values
        /// ['{"to":"IAH","delay":11}', '{"to":"MIA","delay":null}']
        /// >>> copied.rows
        /// 2
        #[pyo3(signature = (
            topic, data, *, key=None, key_format=None, key_schema=None, keep=false, keep_key=false, value=None,
            value_format=None, schema=None, partition=None, timestamp=None, headers=None, tombstones=None, allow_nan=false,
            pace=None
        ))]
        #[allow(clippy::too_many_arguments)]
        fn send_table<'py>(
            &self,
            py: Python<'py>,
            #[pyo3(from_py_with = arg::topic)] topic: String,
            data: &Bound<'py, PyAny>,
            key: Option<&Bound<'py, PyAny>>,
            key_format: Option<&str>,
            key_schema: Option<&Bound<'py, PyAny>>,
            keep: bool,
            keep_key: bool,
            value: Option<&Bound<'py, PyAny>>,
            value_format: Option<&str>,
            schema: Option<&Bound<'py, PyAny>>,
            partition: Option<&Bound<'py, PyAny>>,
            timestamp: Option<String>,
            headers: Option<String>,
            tombstones: Option<String>,
            allow_nan: bool,
            pace: Option<f64>,
        ) -> PyResult<Bound<'py, PyAny>> {
            let options = send_table::options(key, value, partition, timestamp, headers)?;
            let options = TableOptions { tombstones, allow_nan, keeps_timestamp: keep, ..options };
            let key = Encoding::key(key_format, key_schema);
            let value = Encoding::value(value_format, schema);
            let arguments = Arguments { topic, options, keep_key, key, value, pace };
            let producer = (self.0.inner()?, &self.0.schemas);
            signals::watched(py, |raised| Table::new(producer, data, arguments, true)?.send_now(py, raised))
        }

        /// Return a transaction, for a `with` block: committed at its end, aborted if it raises an exception.
        ///
        /// The producer needs a `transactional_id`. It names the work, and stays the same when the program starts again.
        /// The first transaction waits until those of earlier producers with the same id have ended; these producers can
        /// no longer write. Outside of a transaction, such a producer sends no records.
        ///
        /// Returns
        /// -------
        /// Transaction
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     On entering the block: without a `transactional_id`, or while another transaction is open.
        /// TransactionAbortableError
        ///     On leaving it: if a record was not written, or if the transaction was open for longer than
        ///     `transaction_timeout_ms` (a minute). Nothing is committed, and the next transaction may try again.
        /// ProducerFencedError
        ///     On leaving it: if another producer has the same `transactional_id`. On clusters before Kafka 4.0 also after
        ///     the time-out.
        fn transaction(&self) -> PyResult<Transaction> {
            Ok(Transaction::new(self.0.inner()?))
        }

        fn __enter__(slf: Py<Self>) -> Py<Self> {
            slf
        }

        #[pyo3(signature = (*_exception))]
        fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
            self.close(py, None).map(drop)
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
            let source = Source::with_configs(py, Scope::Producer, bootstrap_servers, config.as_deref(), configs)?;
            AsyncProducer::make(py, &source, None, None)
        }

        /// Accept a record for sending, and return an awaitable of its metadata.
        ///
        /// The call itself accepts the record, so records are sent in the order of the calls, whether or not they are
        /// awaited. It never waits. While the topic's metadata is unknown or `buffer_memory` (32 MiB) is used up,
        /// records wait in a line, each up to `max_block_ms`. This line may use up to `buffer_memory` once more.
        /// Cancelling the wait does not cancel the record. Only the first record with a schema waits, for the registry.
        ///
        /// Parameters
        /// ----------
        /// topic, value, key, partition, timestamp, headers, value_format, schema, key_format, key_schema
        ///     As in `Producer.send`.
        ///
        /// Returns
        /// -------
        /// AsyncDelivery
        ///     It is done when the record is written, and returns its `RecordMetadata`.
        ///
        /// Raises
        /// ------
        /// BufferExhaustedError
        ///     If the line is full too, because the program sends without ever awaiting.
        /// MessageTooLargeError
        ///     If the record is larger than `max_request_size`.
        ///
        /// Examples
        /// --------
        /// >>> import asyncio
        /// >>> from strandline import Cluster
        /// >>> async def main():
        /// ...     async with Cluster() as cluster, cluster.async_producer() as producer:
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
            let value = self.0.schemas.payload(inner, topic, value, Encoding::value(value_format, schema))?;
            let key = self.0.schemas.payload(inner, topic, key, Encoding::key(key_format, key_schema))?;
            with_record(topic, value.as_deref(), key.as_deref(), partition, timestamp, headers, |record| {
                inner.log_if_old(topic, record.timestamp)?;
                let mut held = None;
                let taken = || {
                    let made = untracked(py, AsyncDelivery::new(event_loop.clone_ref(py), None));
                    held = made.as_ref().ok().map(|made| made.clone_ref(py));
                    made.map_or_else(|_| Box::new(drop) as _, AsyncDelivery::taken)
                };
                match inner.line.send(record, taken).map_err(errors::client)? {
                    Some(sent) => untracked(py, AsyncDelivery::new(event_loop, Some(sent))),
                    None => held.ok_or_else(|| errors::closed("producer")),
                }
            })
        }

        /// Send the rows of a table as records, and wait until each is written or known to have failed.
        ///
        /// The table is read in a thread. If the wait is cancelled, only the rows that were accepted by then are sent.
        ///
        /// Parameters
        /// ----------
        /// topic, data, key, key_format, key_schema, keep, keep_key, value, value_format, schema
        ///     As in `Producer.send_table`.
        /// partition, timestamp, headers, tombstones, allow_nan, pace
        ///     As in `Producer.send_table`, with the same result and errors.
        ///
        /// Examples
        /// --------
        /// >>> import asyncio
        /// >>> import polars as pl
        /// >>> from strandline import Cluster
        /// >>> async def main():
        /// ...     async with Cluster() as cluster, cluster.async_producer() as producer:
        /// ...         return await producer.send_table("flights", pl.DataFrame({"carrier": ["UA", "AA"]}))
        /// >>> asyncio.run(main()).rows
        /// 2
        #[pyo3(signature = (
            topic, data, *, key=None, key_format=None, key_schema=None, keep=false, keep_key=false, value=None,
            value_format=None, schema=None, partition=None, timestamp=None, headers=None, tombstones=None, allow_nan=false,
            pace=None
        ))]
        #[allow(clippy::too_many_arguments)]
        fn send_table<'py>(
            slf: &Bound<'py, Self>,
            #[pyo3(from_py_with = arg::topic)] topic: String,
            data: &Bound<'py, PyAny>,
            key: Option<&Bound<'py, PyAny>>,
            key_format: Option<&str>,
            key_schema: Option<&Bound<'py, PyAny>>,
            keep: bool,
            keep_key: bool,
            value: Option<&Bound<'py, PyAny>>,
            value_format: Option<&str>,
            schema: Option<&Bound<'py, PyAny>>,
            partition: Option<&Bound<'py, PyAny>>,
            timestamp: Option<String>,
            headers: Option<String>,
            tombstones: Option<String>,
            allow_nan: bool,
            pace: Option<f64>,
        ) -> PyResult<Coroutine> {
            let options = send_table::options(key, value, partition, timestamp, headers)?;
            let options = TableOptions { tombstones, allow_nan, keeps_timestamp: keep, ..options };
            let key = Encoding::key(key_format, key_schema);
            let value = Encoding::value(value_format, schema);
            let arguments = Arguments { topic, options, keep_key, key, value, pace };
            let producer = (slf.get().0.inner()?, &slf.get().0.schemas);
            Ok(Table::new(producer, data, arguments, false)?.send_later().later("AsyncProducer.send_table", slf))
        }

        /// Return a transaction, for a `async with` block: committed at its end, aborted if it raises an exception.
        ///
        /// The producer needs a `transactional_id`. It names the work, and stays the same when the program starts again.
        /// The first transaction waits until those of earlier producers with the same id have ended; these producers can
        /// no longer write. Outside of a transaction, such a producer sends no records.
        ///
        /// Returns
        /// -------
        /// AsyncTransaction
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     On entering the block: without a `transactional_id`, or while another transaction is open.
        /// TransactionAbortableError
        ///     On leaving it: if a record was not written, or if the transaction was open for longer than
        ///     `transaction_timeout_ms` (a minute). Nothing is committed, and the next transaction may try again.
        /// ProducerFencedError
        ///     On leaving it: if another producer has the same `transactional_id`. On clusters before Kafka 4.0 also after
        ///     the time-out.
        fn transaction(&self) -> PyResult<AsyncTransaction> {
            Ok(AsyncTransaction::new(self.0.inner()?))
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
            Coroutine::enters("AsyncProducer.__aenter__", slf)
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
            AsyncProducer::close(slf, None)
        }

        fn __repr__(&self) -> PyResult<String> {
            self.0.repr("AsyncProducer")
        }
    }
}

/// Calls `send` with a record of Python's values.
#[inline]
fn with_record<T>(
    topic: &str,
    value: Option<&[u8]>,
    key: Option<&[u8]>,
    partition: Option<i32>,
    timestamp: Option<&Bound<'_, PyAny>>,
    headers: Option<&Bound<'_, PyAny>>,
    send: impl FnOnce(&Record<'_>) -> PyResult<T>,
) -> PyResult<T> {
    let timestamp = timestamp.map(convert::timestamp).transpose()?;
    let record = Record { topic, partition, timestamp, key, value, headers: &[] };
    let Some(headers) = headers else { return send(&record) };
    let pairs = header_pairs(headers)?;
    let headers: Vec<_> =
        pairs.iter().map(|(key, value)| Header { key: key.as_bytes(), value: value.as_deref() }).collect();
    send(&Record { headers: &headers, ..record })
}
