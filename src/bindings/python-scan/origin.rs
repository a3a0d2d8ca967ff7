//! Where the records of a scan come from: a cluster, a data dir or an object store.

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

/// Where the records of a topic are.
pub enum TopicOrigin<'a> {
    /// On the brokers of a cluster.
    Cluster(&'a Arc<ClusterSource>),
    /// In the logs of this data dir, which another process finds at this location.
    Logs(&'a DataDirTopicSource, &'a ReadOnlyDataDir, &'a TopicLocation),
    /// In this object store.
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

    /// Returns where the schemas are, if there are any.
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
                    opened.map(|(source, _)| strandline_scan::stored_schemas(Arc::new(source), form)).transpose()
                })
            }
            TopicOrigin::Store(..) => Arc::new(|_| Ok(None)),
        })
    }

    /// Returns whether the topic is in an `open_cluster` directory, whose scans return the same rows in every process.
    pub(crate) fn shares_directory(&self) -> bool {
        matches!(self, TopicOrigin::Cluster(source) if source.shares_directory())
    }

    /// Returns how another process finds the topic.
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

/// Returns the schemas for a topic in an object store, which has none: the topic with the schemas is compacted.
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

/// Opens a topic in the data directory at `location`; `None` if it has no such topic.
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

/// Returns the schemas in a data dir, for the values or keys of its topics.
pub(crate) fn schemas(py: Python<'_>, dir: &ReadOnlyDataDir, form: ColumnForm) -> PyResult<Arc<ValueSchemas>> {
    let opened = runtime::outside(py, || LocalLogSource::in_dir(dir, SCHEMAS_TOPIC));
    match opened.map_err(errors::storage)? {
        Some((source, _)) => strandline_scan::stored_schemas(Arc::new(source), form).map_err(errors::scan),
        None if form == ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
        None => {
            let message = format!("{} has no schemas: its broker had no schema registry", dir.root().display());
            Err(PyValueError::new_err(message))
        }
    }
}

/// How another process finds the topic.
#[derive(Clone)]
pub enum TopicLocation {
    /// At these servers, with these config keys for its clients.
    Cluster {
        /// `host:port,...`
        bootstrap: Arc<str>,
        /// The other arguments of `connect`.
        config: Arc<[(String, String)]>,
    },
    /// In this data dir.
    DataDir(PathBuf),
    /// In this object store.
    Store(StoreLocation),
}
