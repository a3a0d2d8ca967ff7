//! The `Topic` handle. It refers to a topic by name, and its properties send requests to the cluster.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use strandline_admin::configs::ConfigResource;
use strandline_admin::record_counts::OffsetRange;
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_common::numbers::{bytes, grouped};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, LATEST};
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use strandline_protocol::{ApiKey, ErrorCode, Str};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, arg, convert, errors, types};
use strandline_python_scan::origin::TopicOrigin;
use strandline_python_scan::scan::ScanArguments;
use strandline_python_scan::scannable;
use strandline_python_scan::stream::StreamArguments;
use strandline_python_scan::{guesses, scan, stream};
use strandline_python_source::{ClusterSource, PickleReduction, reduce_via_client};

use crate::clients::{client, described};

/// The timeout for a topic's `repr`, and for counting records before falling back to an estimate.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle for reading and inspecting a topic.
///
/// Get one from the `topic` or `create_topic` method of a `Cluster` or `Client`. Properties are not
/// cached, so each access queries the cluster.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     cluster.create_topic("flights", num_partitions=4)
/// Topic 'flights': 4 partitions, 0 records, 0 bytes, replication 1, in sync
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Topic {
    inner: ProcessLocal<(Arc<ClusterSource>, String)>,
}

/// Unwraps the result of an admin call that was made for a single item.
fn single_result<K, T>(results: Result<Vec<(K, Result<T>)>>) -> Result<T> {
    let unanswered = || Err(ClientError::kafka(ErrorCode::UNKNOWN_SERVER_ERROR, "the broker did not respond"));
    results?.into_iter().next().map_or_else(unanswered, |(_, result)| result)
}

impl Topic {
    pub(crate) fn new(source: &Arc<ClusterSource>, name: &str) -> Topic {
        Topic { inner: ProcessLocal::new("topic", (source.clone(), name.to_owned())) }
    }

    pub(crate) fn parts(&self) -> PyResult<(&Arc<ClusterSource>, &str)> {
        self.inner.get().map(|(source, name)| (source, name.as_str()))
    }

    fn origin(&self) -> PyResult<(TopicOrigin<'_>, &str)> {
        self.parts().map(|(source, name)| (TopicOrigin::Cluster(source), name))
    }

    fn view(&self, py: Python<'_>) -> PyResult<Arc<CachedTopicMetadata>> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        runtime::wait(py, async { single_result(admin.describe_topics(&[name.to_owned()]).await) })?
            .map_err(errors::client)
    }

    fn offsets(&self, py: Python<'_>, timestamp: i64) -> PyResult<Vec<Offset>> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let asking = async {
            let view = single_result(admin.describe_topics(&[name.to_owned()]).await)?;
            offsets(admin, &view, timestamp).await
        };
        runtime::wait(py, asking)?.map_err(errors::client)
    }
}

type Client = strandline_admin::Admin;

fn partitions(view: &CachedTopicMetadata) -> Vec<TopicPartition> {
    (0..view.partitions.len()).map(|index| TopicPartition::new(&*view.name, index as i32)).collect()
}

async fn offsets(admin: &Client, view: &CachedTopicMetadata, timestamp: i64) -> Result<Vec<Offset>> {
    let names = partitions(view);
    let wanted: HashMap<_, _> = names.iter().map(|name| (name.clone(), timestamp)).collect();
    let found = admin.list_offsets(&wanted).await?;
    Ok(names.iter().map(|name| found.get(name).map_or(0, |listed| listed.offset)).collect())
}

async fn log_ranges(admin: &Client, view: &CachedTopicMetadata) -> Result<Vec<OffsetRange>> {
    let (starts, ends) = tokio::try_join!(offsets(admin, view, EARLIEST), offsets(admin, view, LATEST))?;
    let ranges = partitions(view).into_iter().zip(starts.into_iter().zip(ends));
    Ok(ranges.map(|(partition, (start, end))| OffsetRange { partition, start: start.min(end), end }).collect())
}

async fn record_count(admin: &Client, view: &CachedTopicMetadata) -> Result<i64> {
    Ok(admin.count_records_without_deadline(&log_ranges(admin, view).await?, LOOKUP_TIMEOUT).await.into_iter().sum())
}

/// Formats the record count in time for a repr, and labels an estimate.
async fn estimated_record_count(admin: &Client, view: &CachedTopicMetadata) -> Result<String> {
    let counts = admin.estimate_records(&log_ranges(admin, view).await?, LOOKUP_TIMEOUT / 2).await;
    let total = grouped(counts.iter().map(|count| count.records).sum());
    Ok(if counts.iter().all(|count| count.is_exact) { total } else { format!("about {total}") })
}

/// The size of the leaders' logs, in bytes.
struct TopicSizes {
    local: i64,
    /// The records that exist only in the object store; `None` if the store does not respond.
    remote: Option<i64>,
    /// The cached columns of all replicas.
    cached: i64,
}

async fn sizes(admin: &Client, view: &CachedTopicMetadata) -> Result<TopicSizes> {
    let mut local = 0;
    let mut remote = Some(0);
    let mut cached = 0;
    let names = partitions(view);
    for (broker, dirs) in admin.describe_log_dirs_for(&names).await? {
        for replica in dirs?.iter().flat_map(|dir| &dir.replicas) {
            let TopicPartition { topic, partition } = &replica.partition;
            let known = usize::try_from(*partition).ok().and_then(|index| view.partitions.get(index));
            let is_leader = **topic == *view.name && known.is_some_and(|known| known.leader == Some(broker));
            cached += replica.column_cache_size;
            // Count each partition once. A future replica is a copy being moved between log directories.
            if is_leader && !replica.is_future {
                local += replica.size;
                remote = remote.zip(replica.remote_size).map(|(sum, size)| sum + size);
            }
        }
    }

    Ok(TopicSizes { local, remote, cached })
}

fn no_remote_size() -> PyErr {
    let message = "the brokers cannot read the object store: local_size reports the size on their local disks";
    errors::coded(ErrorCode::KAFKA_STORAGE_ERROR, message.to_owned())
}

impl Topic {
    fn sizes(&self, py: Python<'_>) -> PyResult<TopicSizes> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let asking = async {
            let view = single_result(admin.describe_topics(&[name.to_owned()]).await)?;
            sizes(admin, &view).await
        };
        runtime::wait(py, asking)?.map_err(errors::client)
    }
}

/// Returns the summary in a topic's `repr`.
async fn summary(admin: &Client, name: &str) -> Result<String> {
    // The size is optional, so its lookup must not use up the time limit of the whole summary.
    let deadline = tokio::time::Instant::now() + LOOKUP_TIMEOUT * 9 / 10;
    let view = match single_result(admin.describe_topics(&[name.to_owned()]).await) {
        Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => return Ok("not there".to_owned()),
        view => view?,
    };

    let count = view.partitions.len();
    let replicas = view.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(0);
    let under_replicated =
        view.partitions.iter().filter(|partition| partition.isr.len() < partition.replicas.len()).count();
    let state = match under_replicated {
        0 => "in sync".to_owned(),
        under_replicated => format!("{under_replicated} of them not in sync"),
    };
    let plural = if count == 1 { "" } else { "s" };

    let (records, sizes) =
        tokio::join!(estimated_record_count(admin, &view), tokio::time::timeout_at(deadline, sizes(admin, &view)));
    let records = records?;
    let size = match sizes {
        Ok(Ok(TopicSizes { local, remote: Some(0), cached: 0 })) => bytes(local),
        Ok(Ok(TopicSizes { local, remote: Some(0), cached })) => {
            format!("{} and {} of cached columns", bytes(local), bytes(cached))
        }
        Ok(Ok(TopicSizes { local, remote: Some(remote), .. })) => {
            format!("{} ({} local, {} remote)", bytes(local + remote), bytes(local), bytes(remote))
        }
        Ok(Ok(TopicSizes { local, remote: None, .. })) => {
            format!("{} local, and more in an object store that does not respond", bytes(local))
        }
        Ok(Err(error)) if error.is_unavailable() => "size unknown".to_owned(),
        Ok(Err(error)) => format!("size unknown ({error})"),
        Err(_) => "size unknown (a broker has not responded)".to_owned(),
    };

    Ok(format!("{count} partition{plural}, {records} records, {size}, replication {replicas}, {state}"))
}

scannable!(Topic);

#[pymethods]
impl Topic {
    /// The topic name.
    #[getter]
    fn name(&self) -> PyResult<&str> {
        Ok(self.parts()?.1)
    }

    /// The number of partitions.
    #[getter]
    fn num_partitions(&self, py: Python<'_>) -> PyResult<usize> {
        Ok(self.view(py)?.partitions.len())
    }

    /// The number of replicas per partition.
    #[getter]
    fn replication_factor(&self, py: Python<'_>) -> PyResult<usize> {
        Ok(self.view(py)?.partitions.first().map_or(0, |partition| partition.replicas.len()))
    }

    /// Return whether the broker reports that this client lacks the permission to write to the topic.
    fn _denies_writing(&self, py: Python<'_>) -> PyResult<bool> {
        /// The first version of Metadata that returns the authorized operations.
        const WITH_OPERATIONS: i16 = 8;
        let (source, name) = self.parts()?;
        let admin = source.admin()?;

        let lookup = async {
            let connection = admin.network().any_connection().await?;
            if connection.version(ApiKey::Metadata)? < WITH_OPERATIONS {
                return Ok::<_, ClientError>(false);
            }

            let request = MetadataRequest {
                topics: Some(vec![MetadataRequestTopic { name: Some(Str::from(name)), ..Default::default() }]),
                allow_auto_topic_creation: false,
                include_topic_authorized_operations: true,
                ..Default::default()
            };
            // The operations are a bit set, which is negative if the broker omitted it.
            let denies = |operations: i32| operations > 0 && operations & (1 << Operation::Write as i8) == 0;
            Ok(connection.call(&request).await?.topics.iter().any(|topic| denies(topic.topic_authorized_operations)))
        };
        runtime::wait(py, lookup)?.map_err(errors::client)
    }

    /// The number of records, excluding transaction markers and aborted records.
    ///
    /// For partitions with more than 100,000 offsets, this is an estimate that counts every offset as a
    /// record. See `Admin.count_records`.
    #[getter]
    fn record_count(&self, py: Python<'_>) -> PyResult<i64> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let asking = async {
            let view = single_result(admin.describe_topics(&[name.to_owned()]).await)?;
            record_count(admin, &view).await
        };
        runtime::wait(py, asking)?.map_err(errors::client)
    }

    /// The total size in bytes, before replication. This is `local_size` plus `remote_size`.
    #[getter]
    fn size(&self, py: Python<'_>) -> PyResult<i64> {
        let TopicSizes { local, remote, .. } = self.sizes(py)?;
        Ok(local + remote.ok_or_else(no_remote_size)?)
    }

    /// The size in bytes of the records on broker disks, before replication.
    #[getter]
    fn local_size(&self, py: Python<'_>) -> PyResult<i64> {
        Ok(self.sizes(py)?.local)
    }

    /// The size in bytes of the records that exist only in tiered storage.
    ///
    /// Always 0 on Apache Kafka, which does not report it.
    #[getter]
    fn remote_size(&self, py: Python<'_>) -> PyResult<i64> {
        self.sizes(py)?.remote.ok_or_else(no_remote_size)
    }

    /// Return the offset of the first available record in each partition, in partition order.
    fn earliest_offsets(&self, py: Python<'_>) -> PyResult<Vec<Offset>> {
        self.offsets(py, EARLIEST)
    }

    /// Return the offset that follows the last record in each partition, in partition order.
    fn latest_offsets(&self, py: Python<'_>) -> PyResult<Vec<Offset>> {
        self.offsets(py, LATEST)
    }

    /// Compute a histogram of record timestamps, from the first record to the newest.
    ///
    /// The counts come from the brokers' time indexes, so no records are read. They are based on offsets,
    /// and therefore include transaction markers, aborted records and records removed by compaction.
    ///
    /// Parameters
    /// ----------
    /// buckets : int, default 24
    ///     Number of equal-width time intervals, from 1 to 1000.
    ///
    /// Returns
    /// -------
    /// list of TimeSpan
    ///     The record count for each interval, or an empty list if the topic is empty.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     topic = cluster.create_topic("flights")
    /// ...     with cluster.producer() as producer:
    /// ...         for hour in (0, 0, 1, 3, 3, 3):
    /// ...             _ = producer.send("flights", "v", timestamp=f"2013-01-01T0{hour}:00")
    /// ...     [span.records for span in topic.records_over_time(4)]
    /// [2, 1, 0, 3]
    #[pyo3(signature = (buckets=24))]
    fn records_over_time<'py>(&self, py: Python<'py>, buckets: usize) -> PyResult<Bound<'py, PyList>> {
        if !(1..=1000).contains(&buckets) {
            return Err(PyValueError::new_err(format!("buckets is {buckets}: it must be 1 to 1000")));
        }

        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let lookup = async {
            let view = single_result(admin.describe_topics(&[name.to_owned()]).await)?;
            admin.records_over_time(&partitions(&view), buckets).await
        };

        let spans = runtime::wait(py, lookup)?.map_err(errors::client)?.into_iter().map(|span| {
            let moment = |timestamp| convert::datetime(py, timestamp);
            names::types::TimeSpan.call(py, (moment(span.start)?, moment(span.end)?, span.records))
        });
        PyList::new(py, spans.collect::<PyResult<Vec<_>>>()?)
    }

    /// Read the topic continuously as Arrow record batches.
    ///
    /// Rows from the same partition arrive in offset order. Without a `group_id`, the stream discovers new
    /// partitions at the next metadata refresh (`metadata_max_age_ms`) and reads them from the beginning.
    ///
    /// Parameters
    /// ----------
    /// start : Position, default "latest"
    ///     Where to start: `"earliest"`, `"latest"`, an offset, per-partition offsets, a time, or a
    ///     duration before now. `"latest"` reads the records written after this call. If you pass a time,
    ///     the stream starts at the first record at or after that time, and returns all subsequent records
    ///     regardless of timestamp.
    /// end : Position, optional
    ///     Where to stop (exclusive). The stream then returns the same rows as `scan(start, end)`, and `start`
    ///     defaults to `"earliest"`. A time cannot be combined with `group_id`.
    /// partitions : int or list of int, optional
    ///     Partitions to read. Defaults to all partitions.
    /// columns : list of str or dict of str to str, optional
    ///     Columns or value fields to read. Defaults to all. Use `{"new_name": "column"}` to rename.
    /// key_format : str, default "binary"
    ///     How to decode keys: `"binary"`, `"text"`, `"json"`, `"schema"`, `"auto"`, or a numeric type such
    ///     as `"int64"`.
    /// value_format : str, default "binary"
    ///     How to decode values: any key format, or `"debezium"`. Structured formats produce one column per
    ///     field.
    /// schema : pyarrow.Schema, dict, model, generated Protobuf class or str, optional
    ///     Names and types of the value fields. Inferred from the records by default. A Protobuf or Avro
    ///     definition decodes values that have no schema ID.
    /// key_schema : generated Protobuf class, str or dict, optional
    ///     The Protobuf or Avro definition of keys that have no schema ID.
    /// parse_dates : bool or list of str, default False
    ///     Parse JSON fields that contain only ISO 8601 strings as dates or timestamps.
    ///     A list, such as `["at", "meta.seen"]`, selects the fields to parse.
    /// binary : {"auto", "view", "large", "small"}, default "auto"
    ///     Arrow layout for binary columns. `"view"` is zero-copy.
    /// errors : {"raise", "null", "column"}, default "raise"
    ///     Whether an undecodable value raises an error, becomes null, or is reported in an `error` column.
    /// batch_rows : int, default 65536
    ///     Maximum number of rows per batch. A batch is returned earlier if it reaches about 32 MiB or
    ///     `max_wait` elapses.
    /// max_wait : float, str or timedelta, default 1.0
    ///     Maximum time to wait for a batch to fill after its first record arrives, in seconds. Use 0 for
    ///     the lowest latency.
    /// group_id : str, optional
    ///     Consumer group to join. The stream reads its assigned partitions from their committed offsets,
    ///     or from `start` if there are none.
    /// commit : bool, default True
    ///     Commit each batch's offsets when the next batch is requested, for at-least-once delivery. If
    ///     `False`, commit with `Stream.commit` or `Transaction.send_offsets`.
    /// stop_at_end : bool, default False
    ///     End the iteration after the records that exist when you call this method.
    /// headers : bool, default True
    ///     Include the `headers` column.
    /// isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
    ///     Use `"read_uncommitted"` to include records from open and aborted transactions.
    /// tombstones : str, optional
    ///     Add a boolean column with this name that is `True` for records with a null value.
    /// strict : bool, default False
    ///     Also raise `OffsetOutOfRangeError` if a single offset is past the end of the topic.
    /// on_assign : callable, optional
    ///     Called with a list of `TopicPartition` after the group assigns partitions. Callbacks run while
    ///     you read the stream.
    /// on_revoke : callable, optional
    ///     Called with the partitions being revoked, after their last rows have been returned. The callback
    ///     can still commit offsets.
    /// on_lost : callable, optional
    ///     Called with partitions that have already been reassigned to another member. Defaults to
    ///     `on_revoke`.
    ///
    /// Returns
    /// -------
    /// Stream
    ///     An iterator of `pyarrow.RecordBatch`, which is unbounded unless you pass `end` or `stop_at_end`.
    ///
    /// Raises
    /// ------
    /// UnknownTopicOrPartitionError
    ///     If the topic does not exist or is deleted while streaming.
    /// OffsetOutOfRangeError
    ///     If retention deletes unread records.
    /// ValueError
    ///     If an argument is invalid.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     topic = cluster.create_topic("flights")
    /// ...     with topic.stream(key_format="text", columns=["offset", "key"], max_wait=0) as stream:
    /// ...         for carrier in ("UA", "AA"):
    /// ...             _ = producer.send("flights", key=carrier).result()
    /// ...             print(next(stream).to_pylist())
    /// [{'offset': 0, 'key': 'UA'}]
    /// [{'offset': 1, 'key': 'AA'}]
    #[pyo3(
        signature = (
            start=None, end=None, *, partitions=None, columns=None, headers=true, key_format=None, value_format=None, schema=None,
            key_schema=None, parse_dates=None, binary="auto", errors="raise", batch_rows=None, max_wait=None, group_id=None, commit=true,
            stop_at_end=false,
            isolation_level="read_committed", tombstones=None, strict=false, on_assign=None, on_revoke=None, on_lost=None,
            **unknown
        ),
        text_signature = "($self, start='latest', end=None, *, partitions=None, columns=None, headers=True, key_format='binary', \
            value_format='binary', schema=None, key_schema=None, parse_dates=False, binary='auto', errors='raise', batch_rows=None, \
            max_wait=None, group_id=None, commit=True, stop_at_end=False, isolation_level='read_committed', \
            tombstones=None, strict=False, on_assign=None, on_revoke=None, on_lost=None)"
    )]
    #[allow(clippy::too_many_arguments)]
    fn stream<'py>(
        &self,
        py: Python<'py>,
        start: Option<&Bound<'py, PyAny>>,
        end: Option<&Bound<'py, PyAny>>,
        #[pyo3(from_py_with = arg::partitions)] partitions: Option<Vec<i32>>,
        columns: Option<&Bound<'py, PyAny>>,
        headers: bool,
        key_format: Option<&Bound<'py, pyo3::types::PyString>>,
        value_format: Option<&Bound<'py, pyo3::types::PyString>>,
        schema: Option<&Bound<'py, PyAny>>,
        key_schema: Option<&Bound<'py, PyAny>>,
        parse_dates: Option<&Bound<'py, PyAny>>,
        binary: &str,
        errors: &str,
        batch_rows: Option<usize>,
        #[pyo3(from_py_with = arg::max_wait)] max_wait: Option<f64>,
        group_id: Option<&str>,
        commit: bool,
        stop_at_end: bool,
        isolation_level: &str,
        tombstones: Option<String>,
        strict: bool,
        on_assign: Option<Bound<'py, PyAny>>,
        on_revoke: Option<Bound<'py, PyAny>>,
        on_lost: Option<Bound<'py, PyAny>>,
        unknown: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        guesses::reject_unknown("Topic", "stream", unknown)?;
        let (source, name) = self.parts()?;

        let given = ScanArguments {
            start,
            end,
            partitions,
            keys: None,
            columns,
            key: key_format,
            value: value_format,
            schema,
            key_schema,
            parse_dates,
            binary,
            errors,
            batch_rows,
            limit: None,
            isolation: isolation_level,
            headers,
            tombstones,
            strict,
            check_crcs: true,
            follows: true,
            group_id,
            for_job: false,
        };

        let callbacks = [on_assign, on_revoke, on_lost];
        stream::make(py, source, name, given, StreamArguments { max_wait, commit, stop_at_end, callbacks })
    }

    /// Load the latest value of each key into a read-only mapping that follows the topic.
    ///
    /// The call returns once the mapping reflects every record that was readable when the call began. A
    /// background thread then applies new records, so lookups make no request. Tombstones delete their key.
    /// Records of aborted transactions are skipped. If a record has no key, iteration raises `ValueError`.
    ///
    /// Parameters
    /// ----------
    /// key_format : str, default "binary"
    ///     How to decode keys: `"binary"`, `"text"`, `"json"`, `"schema"`, or a numeric type such as
    ///     `"int64"`. Binary and text keys can be looked up as either `bytes` or `str`.
    /// value_format : str, default "binary"
    ///     How to decode values: any key format. `"json"` decodes like `Message.json`, and `"schema"` like
    ///     `Message.decode`.
    /// timeout : float, str or timedelta, optional
    ///     Maximum time to wait for the initial load, in seconds. By default, there is no limit.
    ///
    /// Returns
    /// -------
    /// TopicMapping
    ///     A `collections.abc.Mapping`. Close it, or use it in a `with` block.
    ///
    /// Raises
    /// ------
    /// UnknownTopicOrPartitionError
    ///     If the topic does not exist.
    /// RequestTimedOutError
    ///     If the timeout expires.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     topic = cluster.create_topic("stock", cleanup_policy="compact")
    /// ...     _ = producer.send("stock", {"left": 5}, key="tea").result()
    /// ...     with topic.mapping(key_format="text", value_format="json") as stock:
    /// ...         print(stock["tea"])
    /// ...         _ = producer.send("stock", {"left": 4}, key="tea").result()
    /// ...         stock.catch_up()
    /// ...         print(stock["tea"])
    /// {'left': 5}
    /// {'left': 4}
    #[pyo3(signature = (*, key_format="binary", value_format="binary", timeout=None))]
    fn mapping<'py>(
        &self,
        py: Python<'py>,
        key_format: &str,
        value_format: &str,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (source, name) = self.parts()?;
        let connection = client::Client::new(source.clone());
        names::mapping::TopicMapping.call(py, (connection, name, key_format, value_format, timeout))
    }

    /// Create the asyncio version of `mapping`.
    ///
    /// Await the result, or use it in an `async with` block, to load the mapping. Lookups are not awaited.
    ///
    /// Parameters
    /// ----------
    /// key_format : str, default "binary"
    ///     How to decode keys, as in `mapping`.
    /// value_format : str, default "binary"
    ///     How to decode values, as in `mapping`.
    /// timeout : float, str or timedelta, optional
    ///     Maximum time to wait for the initial load, in seconds. By default, there is no limit.
    ///
    /// Returns
    /// -------
    /// AsyncTopicMapping
    ///     A `collections.abc.Mapping` whose `catch_up` and `close` methods are coroutines.
    ///
    /// Examples
    /// --------
    /// >>> import asyncio
    /// >>> import strandline as sl
    /// >>> async def main():
    /// ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
    /// ...         await producer.send("stock", {"left": 5}, key="tea")
    /// ...         async with cluster.topic("stock").async_mapping(value_format="json") as stock:
    /// ...             return stock["tea"]
    /// >>> asyncio.run(main())
    /// {'left': 5}
    #[pyo3(signature = (*, key_format="binary", value_format="binary", timeout=None))]
    fn async_mapping<'py>(
        &self,
        py: Python<'py>,
        key_format: &str,
        value_format: &str,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (source, name) = self.parts()?;
        let connection = client::Client::new(source.clone());
        names::mapping::AsyncTopicMapping.call(py, (connection, name, key_format, value_format, timeout))
    }

    /// Describe the topic's partitions and replication status.
    ///
    /// A replica's lag is the number of offsets by which it trails the leader. The lag is `None` if the
    /// replica's broker does not respond within two seconds.
    ///
    /// Returns
    /// -------
    /// TopicStatus
    ///     Each partition's leader, replicas, offsets and lag. It displays as a table.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster(brokers=3) as cluster:
    /// ...     topic = cluster.create_topic("flights", replication_factor=3)
    /// ...     with cluster.producer(acks="all") as producer:
    /// ...         _ = producer.send("flights", "v").result()
    /// ...     [partition] = topic.describe().partitions
    /// ...     print(sorted(partition.isr), partition.latest_offset, sorted(partition.lag.items()))
    /// [0, 1, 2] 1 [(0, 0), (1, 0), (2, 0)]
    fn describe<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let request = async {
            let view = single_result(admin.describe_topics(&[name.to_owned()]).await)?;
            let offsets = admin.replica_offsets(&view).await;
            Ok((view, offsets))
        };
        let (view, offsets) = runtime::wait(py, request)?.map_err(errors::client)?;

        let partitions = view.partitions.iter().zip(offsets).enumerate().map(|(index, (partition, offsets))| {
            let log_ends = PyDict::new(py);
            for node in &partition.replicas {
                log_ends.set_item(node, offsets.log_ends.get(node))?;
            }
            let epoch = types::epoch(partition.leader_epoch);
            let replicas = &partition.replicas;
            let isr = &partition.isr;
            let offline = &partition.offline;
            let fields =
                (index, partition.leader, epoch, replicas, isr, offline, offsets.earliest, offsets.latest, log_ends);
            names::types::PartitionStatus.call(py, fields)
        });
        let partitions = PyList::new(py, partitions.collect::<PyResult<Vec<_>>>()?)?;

        let id = (!view.id.is_zero()).then(|| view.id.to_string());
        names::types::TopicStatus.call(py, (&*view.name, id, view.internal, partitions))
    }

    /// Return the topic's configuration as a dict of config names to `ConfigEntry` objects.
    fn configs<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let resource = [ConfigResource::Topic(name.to_owned())];
        let asking = async { single_result(admin.describe_configs(&resource).await) };
        described::configs(py, &runtime::wait(py, asking)?.map_err(errors::client)?)
    }

    /// Delete the topic and all its records.
    fn delete(&self, py: Python<'_>) -> PyResult<()> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        runtime::wait(py, async { single_result(admin.delete_topics(&[name.to_owned()]).await) })?
            .map_err(errors::client)
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<PickleReduction<'py>> {
        let (source, name) = self.parts()?;
        reduce_via_client(py, source, "topic", Some(name))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let (source, name) = self.parts()?;
        let summary = match source.admin() {
            Err(_) => "its cluster is closed".to_owned(),
            Ok(admin) => match runtime::wait_for(py, summary(admin, name), Some(LOOKUP_TIMEOUT))? {
                Some(Ok(summary)) => summary,
                Some(Err(error)) => error.to_string(),
                None => format!("no answer within {} s", LOOKUP_TIMEOUT.as_secs()),
            },
        };
        Ok(format!("Topic '{name}': {summary}"))
    }
}
