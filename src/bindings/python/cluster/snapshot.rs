//! The `snapshot` methods of `Cluster` and `Client`.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyo3::types::{IntoPyDict as _, PyBytes};
use strandline_common::clock::SystemClock;
use strandline_config::ConfigValues;
use strandline_log::fs::RealFs;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::convert::header_pairs;
use strandline_python_runtime::errors::local;
use strandline_python_runtime::{arg, errors};
use strandline_python_source as source;
use strandline_record::RecordKeyValueHeaders;
use strandline_snapshot::{FetchedError, Mask, fetch_snapshot};

use crate::clients::client::Client;
use crate::cluster::Cluster;

/// Returns whether a function has a `headers` parameter. Returns `false` if its signature cannot be inspected.
fn takes_headers(function: &Bound<'_, PyAny>) -> bool {
    let inspect = || function.py().import("inspect")?.call_method1("signature", (function,))?.getattr("parameters");
    inspect().is_ok_and(|parameters| parameters.contains("headers").unwrap_or(false))
}

/// Converts the `mask` argument, which is either a Python function or a list of field names.
fn mask(argument: Bound<'_, PyAny>) -> PyResult<Mask> {
    if !argument.is_callable() {
        return Ok(Mask::fields(argument.extract()?));
    }

    let takes_headers = takes_headers(&argument);
    let function = argument.unbind();
    Ok(Mask::with(Box::new(move |topic, content| {
        let call = |py: Python<'_>| -> PyResult<RecordKeyValueHeaders> {
            let bytes = |bytes: &Option<Vec<u8>>| bytes.as_ref().map(|bytes| PyBytes::new(py, bytes));
            let key = bytes(&content.key);
            let value = bytes(&content.value);
            if !takes_headers {
                let (key, value) = function.call1(py, (topic, key, value))?.extract(py)?;
                return Ok(RecordKeyValueHeaders { key, value, headers: content.headers.clone() });
            }

            let headers = content.headers.iter();
            let headers = headers.map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), bytes(value)));
            let keywords = [("headers", headers.collect::<Vec<_>>())].into_py_dict(py)?;
            let returned = function.bind(py).call((topic, key, value), Some(&keywords))?;

            let (key, value, headers): (_, _, Bound<'_, PyAny>) = returned.extract()?;
            let headers = header_pairs(&headers)?.into_iter().map(|(name, value)| (name.into_bytes(), value));
            Ok(RecordKeyValueHeaders { key, value, headers: headers.collect() })
        };

        match Python::try_attach(call) {
            Some(result) => result.map_err(|error| format!("mask failed: {error}")),
            None => Err("the interpreter is shutting down".to_owned()),
        }
    })))
}

#[pymethods]
impl Cluster {
    /// Write a consistent point-in-time snapshot of the cluster.
    ///
    /// The snapshot contains records, groups, transactions, users, ACLs and configs. Clients can keep
    /// writing while it is taken. Records in tiered storage are downloaded, so the snapshot is
    /// self-contained. Read it with `open_log`, or restore it with `Cluster(from_snapshot=...)`.
    ///
    /// Parameters
    /// ----------
    /// path : str or path-like
    ///     Directory or `.tar.zst` archive to create. An existing snapshot at this path is replaced once
    ///     the new one is complete. If the directory is on the same volume as the cluster's data, closed
    ///     segment files are shared instead of copied. On another volume, only segments missing from the
    ///     existing snapshot are copied.
    /// topics : str, Topic or list of str or Topic, optional
    ///     Topics to include. Defaults to all topics.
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
    /// Write a snapshot of any Kafka cluster, for use as a backup or test fixture.
    ///
    /// The snapshot preserves records with their offsets, timestamps and headers, along with topic configs,
    /// group offsets and group configs. It also includes the ACLs, quotas and users that the client is
    /// authorized to read. Restore it with `Cluster(from_snapshot=...)`.
    ///
    /// The Kafka protocol does not expose passwords, so restored users need new passwords before they can
    /// authenticate.
    ///
    /// Parameters
    /// ----------
    /// path : str or path-like
    ///     Directory or `.tar.zst` archive to create. An existing snapshot at this path is replaced.
    /// topics : str, Topic or list of str or Topic, optional
    ///     Topics to include. Defaults to all except internal topics.
    /// mask : list of str or callable, optional
    ///     Sensitive data to mask. A list can name JSON fields (`"card.number"`), the record key (`"key"`)
    ///     and headers (`"header:user"`). Strings are replaced with consistent pseudonyms, and numbers with
    ///     0.
    ///
    ///     A function is called as `mask(topic, key, value)` and returns the new `(key, value)`, each as
    ///     `bytes` or `None`. If it has a `headers` parameter, it also receives the header pairs and
    ///     returns `(key, value, headers)`.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If `mask` names a field or header that does not appear in any record.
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
        let admin = self.source()?.owned_admin()?;
        let mask = mask.map(self::mask).transpose()?;
        let (values, _) = ConfigValues::broker(std::iter::empty::<(&str, &str)>())
            .map_err(|error| errors::invalid(error.to_string()))?;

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
