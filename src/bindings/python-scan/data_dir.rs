//! Reads topics without a broker, from the data directory of a stopped Strandline or Apache Kafka broker, or from a
//! cluster's remote segments in an object store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::temporary::TemporaryDir;
use strandline_common::ids::Offset;
use strandline_common::numbers::{bytes, grouped};
use strandline_log::ReadOnlyDataDir;
use strandline_log::fs::RealFs;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, arg, errors, log};
use strandline_scan::find::{GroupOffsetsByTopic, OFFSETS_TOPIC};
use strandline_scan::source::SharedScanSource;
use strandline_scan::store::ObjectStoreSource;
use strandline_scan::store::data_dir::{DataDirTopicSource, unused_partitions};
use strandline_scan::{LocalLogSource, ScanOptions, ScanSource as _, TopicScan};
use strandline_snapshot::{is_archive, unpack};
use strandline_tiered::topics::{RemoteTopicCatalog, is_store};

use crate::find::{NativeSearch, SearchOutcome};
use crate::origin::{TopicLocation, TopicOrigin, dir_topic};
use crate::scan::ScanArguments;
use crate::scannable;
use crate::store_logs::StoreLocation;
use crate::{scan, store_logs};

/// Above this many offsets, `record_count` returns an estimate instead of counting the records.
const MAX_COUNTED: Offset = 1_000_000;

/// The prefix of Kafka's internal topics.
const INTERNAL: &str = "__";

/// Read topics directly from a data directory, snapshot or object store, without a broker.
///
/// A local data directory must belong to a stopped Strandline or Apache Kafka broker. It is opened
/// read-only, and no lock file is created. After an unclean shutdown, each log is read up to its last
/// complete batch, and `DataDirTopic.notes` describes any skipped data.
///
/// Scans of an object store download only the segments they need, in parallel. With tiered storage, you
/// see the segments uploaded so far. If the entire data directory is in the object store, you see every
/// record acknowledged before this call, and the broker can keep running.
///
/// Parameters
/// ----------
/// data_dir : str or path-like
///     The broker's `log.dirs` or `object.store.url`: a directory, or an `s3://`, `gs://` or `az://`
///     URL. Also accepts a snapshot directory or `.tar.zst` archive.
/// cluster_id : str, optional
///     Cluster to read when several clusters share the object store. By default, a cluster is preferred
///     over its forks. A restored cluster is preferred over the original, provided that the original
///     has written nothing since the restore.
/// **options : str
///     Object store options, such as `aws_endpoint`. Options are also read from the environment.
///
/// Returns
/// -------
/// DataDir
///     A read-only handle to the stored topics.
///
/// Raises
/// ------
/// KafkaStorageError
///     If a running broker is using the directory. The message includes its process ID.
/// OSError
///     If the directory cannot be read.
/// ValueError
///     If the path is not a data directory, or the object store contains no segments.
///
/// Examples
/// --------
/// >>> import tempfile
/// >>> import strandline as sl
/// >>> folder = tempfile.TemporaryDirectory()
/// >>> with sl.Cluster(folder.name) as cluster:
/// ...     with cluster.producer() as producer:
/// ...         for carrier in ("UA", "AA"):
/// ...             _ = producer.send("flights", key=carrier)
/// >>> data = sl.open_log(folder.name)
/// >>> data.topics()
/// ['flights']
/// >>> data.topic("flights").scan(columns=["offset", "key"], key_format="text").to_polars().rows()
/// [(0, 'UA'), (1, 'AA')]
#[pyfunction]
#[pyo3(signature = (data_dir, cluster_id=None, **options))]
pub fn open_log(
    py: Python<'_>,
    #[pyo3(from_py_with = arg::stored_data_dir)] data_dir: PathBuf,
    cluster_id: Option<String>,
    options: Option<BTreeMap<String, String>>,
) -> PyResult<DataDir> {
    let options = BTreeMap::from_iter(runtime::paths::resolve_configs(options.unwrap_or_default())?);

    if let Some(url) = data_dir.to_str().filter(|url| url.contains("://") || is_store(&RealFs, &data_dir)) {
        let location = StoreLocation { url: url.to_owned(), options, cluster_id };
        if let Some(dir) = location.data_dir(py)? {
            let logs = Logs::Dir(dir, TopicLocation::Store(location), None);
            return Ok(DataDir { inner: ProcessLocal::new("data dir", Arc::new(logs)) });
        }
        let topics = location.list(py)?;
        return Ok(DataDir { inner: ProcessLocal::new("object store", Arc::new(Logs::Store(topics, location))) });
    }

    if let Some(name) = options.keys().next().map_or(cluster_id.as_ref().map(|_| "cluster_id"), |name| Some(name)) {
        let message =
            format!("{name} is for object stores, whose address contains ://: {} is a directory", data_dir.display());
        return Err(PyValueError::new_err(message));
    }

    // An archive is extracted to a temporary directory, which exists for as long as its topics are in use.
    let unpacked = if is_archive(&data_dir) { Some(Arc::new(TemporaryDir::new()?)) } else { None };
    if let Some(temp_dir) = &unpacked {
        let result = runtime::outside(py, || unpack(&RealFs, &data_dir, temp_dir.path()));
        result.map_err(|error| strandline_python_runtime::errors::copy(&error))?;
    }

    let root = unpacked.as_ref().map_or(data_dir.as_path(), |temp_dir| temp_dir.path());
    let opened = runtime::outside(py, || ReadOnlyDataDir::open(RealFs::shared(), root));
    let logs = Logs::Dir(opened.map_err(errors::storage)?, TopicLocation::DataDir(root.to_owned()), unpacked);
    Ok(DataDir { inner: ProcessLocal::new("data dir", Arc::new(logs)) })
}

/// Log storage that is read directly, without a broker.
enum Logs {
    /// A data directory. For an archive, it also holds the temporary directory, which is deleted when the last handle
    /// to it is dropped.
    Dir(ReadOnlyDataDir, TopicLocation, Option<Arc<TemporaryDir>>),
    Store(RemoteTopicCatalog, StoreLocation),
}

/// A read-only data directory, snapshot or object store, returned by `open_log`.
///
/// Examples
/// --------
/// >>> import tempfile
/// >>> import strandline as sl
/// >>> with tempfile.TemporaryDirectory() as folder:
/// ...     with sl.Cluster(folder) as cluster, cluster.producer() as producer:
/// ...         _ = producer.send("orders", "tea")
/// ...     sl.open_log(folder).topics()
/// ['orders']
#[pyclass(frozen, module = "strandline")]
pub struct DataDir {
    inner: ProcessLocal<Arc<Logs>>,
}

/// Returns the number of partitions of each topic in the data directory.
fn topics(dir: &ReadOnlyDataDir) -> PyResult<BTreeMap<String, usize>> {
    let mut topics = BTreeMap::new();
    let unused = unused_partitions(dir).map_err(errors::storage)?;
    for partition in dir.partitions().map_err(errors::storage)?.into_iter().chain(unused) {
        *topics.entry(partition.topic.to_string()).or_default() += 1;
    }
    Ok(topics)
}

fn pluralize(count: usize, what: &str) -> String {
    format!("{} {what}{}", grouped(count as i64), if count == 1 { "" } else { "s" })
}

impl DataDir {
    /// Returns the committed consumer group offsets, or `None` for tiered storage, which does not contain them.
    fn groups(&self, py: Python<'_>) -> PyResult<Option<GroupOffsetsByTopic>> {
        let Logs::Dir(dir, ..) = &**self.inner.get()? else { return Ok(None) };
        let log = runtime::outside(py, || LocalLogSource::in_dir(dir, OFFSETS_TOPIC)).map_err(errors::storage)?;
        let Some(log) = log else { return Ok(Some(GroupOffsetsByTopic::default())) };
        let groups =
            runtime::join(py, &mut runtime::apart(move || GroupOffsetsByTopic::from_log(Arc::new(log.source)))?)?;
        groups.map(Some).map_err(errors::scan)
    }
}

crate::queryable!(DataDir);

#[pymethods]
impl DataDir {
    /// Add a topic to a search.
    fn _search(&self, py: Python<'_>, search: &NativeSearch, topic: String) -> PyResult<()> {
        let topic = self.topic(py, topic)?;
        let (origin, name) = topic.origin()?;
        search.add(py, &origin, name)
    }

    /// Return the result of a search.
    fn _found(&self, py: Python<'_>, search: &NativeSearch) -> PyResult<SearchOutcome> {
        search.finish(|| self.groups(py))
    }

    /// The directory path or object store URL.
    #[getter]
    fn path(&self) -> PyResult<&Path> {
        Ok(match &**self.inner.get()? {
            Logs::Dir(dir, ..) => dir.root(),
            Logs::Store(_, location) => Path::new(&location.url),
        })
    }

    /// List the names of all topics.
    ///
    /// Parameters
    /// ----------
    /// internal : bool, default False
    ///     Include Kafka's internal topics, such as `__consumer_offsets`.
    ///
    /// Returns
    /// -------
    /// list of str
    ///     The topic names, sorted.
    #[pyo3(signature = (internal=false))]
    fn topics(&self, internal: bool) -> PyResult<Vec<String>> {
        let names = match &**self.inner.get()? {
            Logs::Dir(dir, ..) => topics(dir)?.into_keys().collect(),
            Logs::Store(topics, _) => topics.topics.keys().cloned().collect::<Vec<_>>(),
        };
        Ok(names.into_iter().filter(|name| internal || !name.starts_with(INTERNAL)).collect())
    }

    /// Open a topic for reading, up to its current end offsets.
    ///
    /// Parameters
    /// ----------
    /// name : str
    ///     Topic name.
    ///
    /// Returns
    /// -------
    /// DataDirTopic
    ///     A handle for scanning the topic.
    ///
    /// Raises
    /// ------
    /// UnknownTopicOrPartitionError
    ///     If the data directory does not contain the topic.
    fn topic(&self, py: Python<'_>, #[pyo3(from_py_with = arg::topic_name)] name: String) -> PyResult<DataDirTopic> {
        let name = name.as_str();
        let (dir, location, unpacked) = match &**self.inner.get()? {
            Logs::Dir(dir, location, unpacked) => (dir, location.clone(), unpacked.clone()),
            Logs::Store(topics, location) => {
                let source = store_logs::topic(py, topics, name)?;
                let logs = TopicLogs::Store(source, location.clone());
                return Ok(DataDirTopic { inner: ProcessLocal::new("topic", logs) });
            }
        };

        let Some(source) = dir_topic(py, dir, &location, name)? else {
            let known: Vec<_> = topics(dir)?.into_keys().filter(|known| !known.starts_with(INTERNAL)).collect();
            let message = format!("topic {name}: {} has {}", dir.root().display(), known.join(", "));
            return Err(errors::coded(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
        };

        // Log the notes, because users of `sql` and `find` never see the topic object that carries them.
        for note in source.notes() {
            log::now(py, log::Level::Warning, note)?;
        }

        let source = match unpacked {
            Some(temp_dir) => source.keeping(temp_dir),
            None => source,
        };
        Ok(DataDirTopic { inner: ProcessLocal::new("topic", TopicLogs::Dir(source, dir.clone(), location)) })
    }

    fn __repr__(&self) -> PyResult<String> {
        let dir = match &**self.inner.get()? {
            Logs::Dir(dir, ..) => dir,
            Logs::Store(topics, location) => {
                let count = pluralize(topics.topics.len(), "topic");
                return Ok(format!("DataDir '{}': {count}, of cluster {}", location.url, topics.cluster_id));
            }
        };

        let topics: Vec<_> = topics(dir)?.into_iter().filter(|(name, _)| !name.starts_with(INTERNAL)).collect();
        let partitions = topics.iter().map(|(_, count)| count).sum();
        let node_suffix = dir.meta().map_or(String::new(), |meta| format!(", of node {}", meta.node_id));
        let state = if dir.is_clean().map_err(errors::storage)? { "closed cleanly" } else { "not closed cleanly" };
        Ok(format!(
            "DataDir '{}': {}, {}{node_suffix}, {state}",
            dir.root().display(),
            pluralize(topics.len(), "topic"),
            pluralize(partitions, "partition")
        ))
    }
}

/// The logs of a topic.
enum TopicLogs {
    Dir(DataDirTopicSource, ReadOnlyDataDir, TopicLocation),
    Store(ObjectStoreSource, StoreLocation),
}

/// A topic read directly from storage, returned by `DataDir.topic`.
///
/// In a broker's data directory, the topic contains only that broker's partitions. Each partition is
/// read to the end of its log, whether or not the records were replicated. In tiered storage, the topic
/// contains the records uploaded so far.
///
/// Examples
/// --------
/// >>> import tempfile
/// >>> import strandline as sl
/// >>> with tempfile.TemporaryDirectory() as folder:
/// ...     with sl.Cluster(folder) as cluster, cluster.producer() as producer:
/// ...         _ = producer.send("orders", "tea")
/// ...     sl.open_log(folder).topic("orders").record_count
/// 1
#[pyclass(frozen, module = "strandline")]
pub struct DataDirTopic {
    inner: ProcessLocal<TopicLogs>,
}

impl DataDirTopic {
    fn source(&self) -> PyResult<SharedScanSource> {
        Ok(match self.inner.get()? {
            TopicLogs::Dir(logs, ..) => logs.source(),
            TopicLogs::Store(source, _) => Arc::new(source.clone()),
        })
    }

    fn origin(&self) -> PyResult<(TopicOrigin<'_>, &str)> {
        Ok(match self.inner.get()? {
            TopicLogs::Dir(logs, dir, location) => (TopicOrigin::Logs(logs, dir, location), logs.name()),
            TopicLogs::Store(source, location) => (TopicOrigin::Store(source, location), source.topic()),
        })
    }
}

scannable!(DataDirTopic);

#[pymethods]
impl DataDirTopic {
    /// The topic name.
    #[getter]
    fn name(&self) -> PyResult<&str> {
        Ok(self.origin()?.1)
    }

    /// The `(start, end)` offsets of each partition. The end is exclusive.
    #[getter]
    fn ranges(&self) -> PyResult<BTreeMap<i32, (Offset, Offset)>> {
        let ranges = self.source()?.bounds(false).map_err(errors::scan)?;
        Ok(ranges.into_iter().map(|range| (range.partition, (range.start, range.end))).collect())
    }

    /// The number of records, excluding transaction markers and aborted records.
    ///
    /// For topics with more than a million offsets, this is an estimate that counts every offset as a
    /// record.
    #[getter]
    fn record_count(&self, py: Python<'_>) -> PyResult<i64> {
        let offsets: Offset = self.ranges()?.values().map(|(start, end)| end - start).sum();
        if offsets > MAX_COUNTED {
            return Ok(offsets);
        }
        let source = self.source()?;
        let count =
            runtime::outside(py, || TopicScan::new(source, ScanOptions::default()).and_then(|scan| scan.count()));
        Ok(i64::try_from(count.map_err(errors::scan)?).unwrap_or(i64::MAX))
    }

    /// The size of the stored records, in bytes.
    #[getter]
    fn size(&self) -> PyResult<u64> {
        Ok(match self.inner.get()? {
            TopicLogs::Dir(logs, ..) => logs.size(),
            TopicLogs::Store(source, _) => source.partitions().values().map(|state| state.bytes()).sum(),
        })
    }

    /// Notes on what scans skip: data that is damaged, blocked by an open transaction or tiered elsewhere.
    #[getter]
    fn notes(&self) -> PyResult<Vec<String>> {
        Ok(match self.inner.get()? {
            TopicLogs::Dir(logs, ..) => logs.notes().cloned().collect(),
            TopicLogs::Store(..) => Vec::new(),
        })
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let partitions = pluralize(self.ranges()?.len(), "partition");
        let records = grouped(self.record_count(py)?);
        let size = bytes(i64::try_from(self.size()?).unwrap_or(i64::MAX));
        let damage = match self.inner.get()? {
            TopicLogs::Dir(logs, ..) if !logs.damage.is_empty() => ", damaged: see its notes",
            TopicLogs::Dir(logs, ..) if !logs.omissions.is_empty() => ", incomplete: see its notes",
            _ => "",
        };
        let place = match self.inner.get()? {
            TopicLogs::Dir(..) => "a data dir",
            TopicLogs::Store(..) => "an object store",
        };
        Ok(format!("Topic '{}' in {place}: {partitions}, {records} records, {size}{damage}", self.name()?))
    }
}
