//! Snapshots of clusters, clusters from snapshots, and the differences between two clusters.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyo3::types::{IntoPyDict as _, PyBytes};
use strandline_common::clock::SystemClock;
use strandline_config::Values;
use strandline_log::fs::RealFs;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::convert::header_pairs;
use strandline_python_runtime::errors::local;
use strandline_python_runtime::{arg, errors};
use strandline_python_source as source;
use strandline_record::Content;
use strandline_snapshot::{FetchedError, Mask, fetch_snapshot};

use crate::clients::client::Client;
use crate::cluster::Cluster;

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
    /// topics : str, Topic or list of those, optional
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
    fn snapshot(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::path)] path: PathBuf,
        #[pyo3(from_py_with = arg::topics)] topics: Option<Vec<String>>,
    ) -> PyResult<()> {
        let brokers = self.running()?;
        let writing = async move { brokers.local().snapshot(&path, topics.as_deref()).await };
        source::warn(py, &runtime::wait(py, writing)?.map_err(local)?.notes)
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
    /// topics : str, Topic or list of those, optional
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
    /// ...     [(order.key, order.value) for order in cluster.consumer("orders", start="earliest", stop_at_end=True)]
    /// [(b'4711', b'{}')]
    #[pyo3(signature = (path, *, topics=None, mask=None))]
    fn snapshot(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::path)] path: PathBuf,
        #[pyo3(from_py_with = arg::topics)] topics: Option<Vec<String>>,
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
            FetchedError::Scan(error) => errors::scan(error),
            FetchedError::Copy(error) => errors::copy(&error),
            error @ FetchedError::Mask(_) => errors::invalid(error.to_string()),
            error @ FetchedError::Record { .. } => errors::coded(ErrorCode::INVALID_RECORD, error.to_string()),
        })?;
        source::warn(py, &written.notes)
    }
}
