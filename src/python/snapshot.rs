//! Snapshots of clusters, clusters from snapshots, and the differences between two clusters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::{IntoPyDict as _, PyBytes};

use strandline::cluster::BrokerSettings;
use strandline::common::clock::SystemClock;
use strandline::common::ids::{NodeId, TopicPartition};
use strandline::config::Values;
use strandline::log::fs::RealFs;
use strandline::protocol::ErrorCode;
use strandline::record::Content;
use strandline::snapshot::{DiffError, DiffOptions, Difference, FetchedError, Mask, diff_table, fetch_snapshot};

use super::batches::NativeBatch;
use super::client::Client;
use super::cluster::{Cluster, local};
use super::producer::header_pairs;
use super::source::{self, Source};
use super::{errors, fork, runtime, scan};

/// How many differences are printed.
const SHOWN: usize = 20;

/// Returns the cells of a difference as text.
fn texts(difference: &Difference) -> Vec<String> {
    let Difference { what, topic, partition, offset, name, here, there } = difference;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let numbers = [partition.map(|index| index.to_string()), offset.map(|offset| offset.to_string())];
    let [partition, offset] = numbers.map(Option::unwrap_or_default);
    vec![(*what).to_owned(), topic.clone(), partition, offset, text(name), text(here), text(there)]
}

/// Checks the arguments of `diff`.
pub(super) fn diff_options(
    topics: Option<Vec<String>>,
    limit: usize,
    ignore: Option<Vec<String>>,
    by: &str,
) -> PyResult<DiffOptions> {
    if !["offset", "key"].contains(&by) {
        return Err(pyo3::exceptions::PyValueError::new_err(format!("by is {by:?}: it must be \"offset\" or \"key\"")));
    }
    Ok(DiffOptions { topics, limit, ignore: ignore.unwrap_or_default(), by_key: by == "key" })
}

/// Returns the differences between the cluster of `source` and another one.
pub(super) fn diff<'py>(
    py: Python<'py>,
    source: &Arc<Source>,
    other: &Bound<'py, PyAny>,
    options: DiffOptions,
) -> PyResult<Bound<'py, PyAny>> {
    let there = match (other.cast::<Cluster>(), other.cast::<Client>()) {
        (Ok(cluster), _) => cluster.get().source()?,
        (_, Ok(client)) => client.get().source()?,
        _ => {
            let kind = other.get_type().name()?.to_string();
            return Err(pyo3::exceptions::PyTypeError::new_err(format!(
                "other is a {kind}: it must be a Cluster or a Client"
            )));
        }
    };
    let brokers = (source.brokers().cloned(), there.brokers().cloned());
    let (here, there) = (source.asker()?, there.asker()?);
    let mut work = runtime::apart(move || {
        let shared = |partition: &TopicPartition, leaders| match &brokers {
            (Some(ours), Some(theirs)) => ours.local().shared_offsets(theirs.local(), partition, leaders),
            _ => Vec::new(),
        };
        let found = strandline::snapshot::diff((&here, &there), &options, &shared)?;
        let first: Vec<Vec<String>> = found.iter().take(SHOWN).map(texts).collect();
        Ok::<_, DiffError>((diff_table(&found)?, first))
    })?;
    let (table, first) = runtime::join(py, &mut work)?.map_err(|error| match error {
        DiffError::Client(error) => errors::client(error),
        DiffError::Scan(error) => scan::error(error),
        DiffError::Arrow(error) => pyo3::exceptions::PyValueError::new_err(error.to_string()),
    })?;
    py.import("strandline.differences")?.getattr("Differences")?.call1((NativeBatch::new(table), first))
}

/// Makes the data dir of a new cluster from a snapshot.
pub(super) fn restore(
    py: Python<'_>,
    settings: &BrokerSettings,
    snapshot: &Path,
    data_dir: &Path,
    brokers: NodeId,
) -> PyResult<()> {
    let restored = runtime::outside(py, || settings.restore(snapshot, data_dir, brokers, None, true));
    source::warn(py, &restored.map_err(|error| fork::failed(&error))?.notes)
}

/// Returns whether a function has a parameter `headers`. Some functions do not show their parameters.
fn takes_headers(function: &Bound<'_, PyAny>) -> bool {
    let inspect = || function.py().import("inspect")?.call_method1("signature", (function,))?.getattr("parameters");
    inspect().is_ok_and(|parameters| parameters.contains("headers").unwrap_or(false))
}

/// Returns a mask that calls a Python function, or names fields.
fn mask(given: Bound<'_, PyAny>) -> PyResult<Mask> {
    if !given.is_callable() {
        return Ok(Mask::fields(given.extract()?));
    }
    let takes_headers = takes_headers(&given);
    let function = given.unbind();
    Ok(Mask::with(Box::new(move |topic, content| {
        let call = |py: Python<'_>| -> PyResult<Content> {
            let bytes = |bytes: &Option<Vec<u8>>| bytes.as_ref().map(|bytes| PyBytes::new(py, bytes));
            let (key, value) = (bytes(&content.key), bytes(&content.value));
            if !takes_headers {
                let (key, value) = function.call1(py, (topic, key, value))?.extract(py)?;
                return Ok(Content { key, value, headers: content.headers.clone() });
            }
            let headers = content.headers.iter();
            let headers = headers.map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), bytes(value)));
            let named = [("headers", headers.collect::<Vec<_>>())].into_py_dict(py)?;
            let returned = function.bind(py).call((topic, key, value), Some(&named))?;
            let (key, value, headers): (_, _, Bound<'_, PyAny>) = returned.extract()?;
            let headers = header_pairs(&headers)?.into_iter().map(|(name, value)| (name.into_bytes(), value));
            Ok(Content { key, value, headers: headers.collect() })
        };
        match Python::try_attach(call) {
            Some(result) => result.map_err(|error| format!("mask failed: {error}")),
            None => Err("the interpreter ends".to_owned()),
        }
    })))
}

#[pymethods]
impl Cluster {
    /// Write a snapshot of this cluster, as of one moment during this call.
    ///
    /// It has what `fork` copies: records, groups, transactions, users, permissions and configs. Read it with `open_log`, and
    /// start a cluster from it with `Cluster(from_snapshot=...)`. Clients can go on writing meanwhile. Records that are only
    /// in the object store are downloaded, so the snapshot does not depend on the store.
    ///
    /// Parameters
    /// ----------
    /// path : path-like
    ///     A new folder, or a file whose name ends in `.tar.zst`. An older snapshot there is replaced when the new one is
    ///     complete. A folder on the volume of the data shares the files of closed segments. On another volume they are
    ///     copied, except for those that the older snapshot has.
    /// topics : list of str, optional
    ///     The topics to copy; by default all.
    ///
    /// Examples
    /// --------
    /// >>> import tempfile
    /// >>> import strandline as sl
    /// >>> folder = tempfile.TemporaryDirectory()
    /// >>> with sl.Cluster() as cluster:
    /// ...     with cluster.producer() as producer:
    /// ...         delivery = producer.send("flights", value="EWR-IAH")
    /// ...     cluster.snapshot(folder.name + "/flights.tar.zst")
    /// >>> with sl.Cluster(from_snapshot=folder.name + "/flights.tar.zst") as cluster:
    /// ...     cluster.topic("flights").record_count
    /// 1
    #[pyo3(signature = (path, *, topics=None))]
    fn snapshot(&self, py: Python<'_>, path: PathBuf, topics: Option<Vec<String>>) -> PyResult<()> {
        let brokers = self.running()?;
        let writing = async move { brokers.local().snapshot(&path, topics.as_deref()).await };
        runtime::wait(py, writing)?.map(drop).map_err(local)
    }
}

#[pymethods]
impl Client {
    /// Write a snapshot of this cluster, read through the protocol: of any Kafka cluster.
    ///
    /// It has the records with their offsets, timestamps and headers, the configs of the topics, the offsets and configs
    /// of all kinds of groups, and the ACLs, quotas and users that this client may read. No cluster
    /// returns passwords, so these users cannot log in until the new cluster sets new ones. A slice of production becomes
    /// the fixture of a test: `Cluster(from_snapshot=...)`.
    ///
    /// Parameters
    /// ----------
    /// path : path-like
    ///     A new folder, or a file whose name ends in `.tar.zst`. An older snapshot there is replaced.
    /// topics : list of str, optional
    ///     The topics to copy; by default all but internal ones.
    /// mask : list of str or callable, optional
    ///     What replaces personal details on the way. Names are those of fields of JSON values, as in `"card.number"`;
    ///     `"key"` is the record's key, and `"header:user"` a header. Each text becomes a pseudonym, the same one wherever it
    ///     comes again, and a number 0. A function gets the topic, the key and the value, and returns the new key and value as
    ///     `bytes` or `None`. If it has a parameter `headers`, it also gets a list of their names and values, and returns the
    ///     new one as third.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If `mask` names a field or a header that no record has.
    ///
    /// Examples
    /// --------
    /// >>> import tempfile
    /// >>> import strandline as sl
    /// >>> folder = tempfile.TemporaryDirectory()
    /// >>> with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
    /// ...     with client.producer() as producer:
    /// ...         delivery = producer.send("orders", key="4711", value='{"name": "Ann", "total": 20}')
    /// ...     client.snapshot(folder.name + "/orders", mask=lambda topic, key, value: (key, b"{}"))
    /// >>> with sl.Cluster(from_snapshot=folder.name + "/orders") as cluster:
    /// ...     [(order.key, order.value) for order in cluster.consumer("orders", auto_offset_reset="earliest", stop_at_end=True)]
    /// [(b'4711', b'{}')]
    #[pyo3(signature = (path, *, topics=None, mask=None))]
    fn snapshot(
        &self,
        py: Python<'_>,
        path: PathBuf,
        topics: Option<Vec<String>>,
        mask: Option<Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        let admin = self.source()?.asker()?;
        let mask = mask.map(self::mask).transpose()?;
        let (values, _) =
            Values::broker(std::iter::empty::<(&str, &str)>()).map_err(|error| errors::invalid(error.to_string()))?;
        let mut work = runtime::apart(move || {
            let now = SystemClock::shared().now();
            fetch_snapshot(&RealFs::shared(), &admin, &path, topics.as_deref(), mask, &values, now)
        })?;
        let written = runtime::join(py, &mut work)?.map_err(|error| match error {
            FetchedError::Client(error) => errors::client(error),
            FetchedError::Scan(error) => scan::error(error),
            FetchedError::Copy(error) => fork::failed(&error),
            error @ FetchedError::Mask(_) => errors::invalid(error.to_string()),
            error @ FetchedError::Record { .. } => errors::coded(ErrorCode::INVALID_RECORD, error.to_string()),
        })?;
        source::warn(py, &written.notes)
    }
}
