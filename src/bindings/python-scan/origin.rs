//! The storage that a scan reads from: a cluster, a data directory or an object store.

use std::path::PathBuf;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_log::ReadOnlyDataDir;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_python_source::ClusterSource;
use strandline_scan::formats::SchemaLookup;
use strandline_scan::store::ObjectStoreSource;
use strandline_scan::store::data_dir::DataDirTopicSource;
use strandline_scan::{Binary, ColumnForm, LocalLogSource, ScanError, ValueSchemas};

use crate::store_logs::StoreLocation;

/// The storage that holds a topic's records.
pub enum TopicOrigin<'a> {
    /// A running cluster.
    Cluster(&'a Arc<ClusterSource>),
    /// A data directory, along with the location that another process can use to reopen it.
    Logs(&'a DataDirTopicSource, &'a ReadOnlyDataDir, &'a TopicLocation),
    /// Remote segments in an object store.
    Store(&'a ObjectStoreSource, &'a StoreLocation),
}

impl TopicOrigin<'_> {
    /// Returns the schemas of the topic's values or keys.
    pub(crate) fn schemas(&self, py: Python<'_>, form: ColumnForm) -> PyResult<Arc<ValueSchemas>> {
        match self {
            TopicOrigin::Cluster(source) => match source.registry() {
                Some(registry) => Ok(ValueSchemas::new(registry.clone(), runtime::handle()?.clone(), form)),
                None if form == ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
                None => Err(source::no_registry()),
            },
            TopicOrigin::Logs(_, dir, _) => schemas(py, dir, form),
            TopicOrigin::Store(..) => store_schemas(form),
        }
    }

    /// Returns a function that looks up the schemas, or yields `None` if this origin has no schema registry.
    pub(crate) fn catalog(&self) -> PyResult<SchemaLookup> {
        Ok(match self {
            TopicOrigin::Cluster(source) => {
                let registry = source.registry().cloned();
                let runtime = runtime::handle()?.clone();
                Arc::new(move |form| {
                    Ok(registry.clone().map(|client| ValueSchemas::new(client, runtime.clone(), form)))
                })
            }
            TopicOrigin::Logs(_, dir, _) => {
                let dir = (*dir).clone();
                Arc::new(move |form| {
                    let opened = LocalLogSource::in_dir(&dir, SCHEMAS_TOPIC);
                    let opened = opened.map_err(|error| ScanError::Store(error.to_string()))?;
                    opened.map(|log| strandline_scan::stored_schemas(Arc::new(log.source), form)).transpose()
                })
            }
            TopicOrigin::Store(..) => Arc::new(|_| Ok(None)),
        })
    }

    /// Returns the location that another process can use to reopen the topic.
    pub fn place(&self) -> TopicLocation {
        match self {
            TopicOrigin::Cluster(source) => {
                TopicLocation::Cluster { bootstrap: source.bootstrap().into(), config: source.config().into() }
            }
            TopicOrigin::Logs(_, _, place) => (*place).clone(),
            TopicOrigin::Store(_, place) => TopicLocation::Store((*place).clone()),
        }
    }
}

/// Returns the schemas for a topic in tiered storage. The schemas topic is compacted and so is never tiered, which
/// means that only schemaless Debezium events are supported.
pub(crate) fn store_schemas(form: ColumnForm) -> PyResult<Arc<ValueSchemas>> {
    if form == ColumnForm::Debezium {
        return Ok(ValueSchemas::of_plain_changes());
    }
    let advice = "scan the topic of a running cluster, which has a schema registry";
    Err(PyValueError::new_err(format!("an object store has no schemas: {advice}")))
}

pub(crate) fn layout(binary: &str) -> PyResult<Binary> {
    match binary {
        "auto" | "view" => Ok(Binary::View),
        "large" => Ok(Binary::Large),
        "small" => Ok(Binary::Small),
        other => {
            let message = format!("binary is {other:?}: it must be 'auto', 'view', 'large' or 'small'");
            Err(PyValueError::new_err(message))
        }
    }
}

/// Opens a topic in the data directory at `location`. Returns `None` if the topic does not exist.
pub(crate) fn dir_topic(
    py: Python<'_>,
    dir: &ReadOnlyDataDir,
    location: &TopicLocation,
    name: &str,
) -> PyResult<Option<DataDirTopicSource>> {
    let options = match location {
        TopicLocation::Store(store) => store.options.clone().into_iter().collect(),
        TopicLocation::Cluster { .. } | TopicLocation::DataDir(_) => strandline_store::ObjectStoreOptions::default(),
    };
    let dir = dir.clone();
    let name = name.to_owned();
    let handle = runtime::handle()?.clone();
    let opening = move || DataDirTopicSource::open(&dir, &name, &options, &handle);
    runtime::join(py, &mut runtime::apart(opening)?)?.map_err(errors::storage)
}

/// Returns the value or key schemas stored in a data directory.
pub(crate) fn schemas(py: Python<'_>, dir: &ReadOnlyDataDir, form: ColumnForm) -> PyResult<Arc<ValueSchemas>> {
    let opened = runtime::outside(py, || LocalLogSource::in_dir(dir, SCHEMAS_TOPIC));
    match opened.map_err(errors::storage)? {
        Some(log) => strandline_scan::stored_schemas(Arc::new(log.source), form).map_err(errors::scan),
        None if form == ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
        None => {
            let message = format!("{} has no schemas: its broker had no schema registry", dir.root().display());
            Err(PyValueError::new_err(message))
        }
    }
}

/// The information that another process needs to reopen a topic.
#[derive(Clone)]
pub enum TopicLocation {
    /// A running cluster, identified by its bootstrap servers and client configuration.
    Cluster {
        /// The bootstrap servers, as `host:port,...`.
        bootstrap: Arc<str>,
        /// The remaining arguments to `connect`.
        config: Arc<[(String, String)]>,
    },
    /// The path of a data directory.
    DataDir(PathBuf),
    /// An object store.
    Store(StoreLocation),
}
