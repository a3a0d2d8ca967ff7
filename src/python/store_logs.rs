//! Topics in an object store, read without a broker; and the store with the remote records of a cluster's topics.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;

use strandline::arrow::store::StoreSource;
use strandline::arrow::store::joined::JoinedSource;
use strandline::arrow::{FetchSource, ScanError, Source as _, source::SharedSource};
use strandline::cluster::LocalCluster;
use strandline::protocol::ErrorCode;
use strandline::store::{Options, Store, StoreError};
use strandline::tiered::Files;
use strandline::tiered::topics::{StoredTopics, TopicsError};

use super::source::{self, Source};
use super::{errors, runtime, scan};

/// The names of a client's settings for the object store of its cluster. Kafka's clients have none.
const URL: &str = "object.store.url";
const OPTION: &str = "object.store.option.";

/// How an object store is found, also by another process.
#[derive(Clone)]
pub(crate) struct StoreLocation {
    /// Its URL.
    pub(crate) url: String,
    /// The given options, which may be secret.
    pub(crate) options: BTreeMap<String, String>,
    /// The cluster, if one was named.
    pub(crate) cluster_id: Option<String>,
}

impl StoreLocation {
    /// Lists the topics there.
    pub(super) fn list(&self, py: Python<'_>) -> PyResult<StoredTopics> {
        let place = self.clone();
        let listing = async move {
            let options = place.options.into_iter().collect();
            StoredTopics::list(&place.url, &options, place.cluster_id.as_deref()).await
        };
        runtime::wait(py, listing)?.map_err(error)
    }
}

/// Opens a topic.
pub(super) fn topic(py: Python<'_>, topics: &StoredTopics, name: &str) -> PyResult<StoreSource> {
    let (looking, wanted) = (topics.clone(), name.to_owned());
    let found = runtime::wait(py, async move { looking.topic(&wanted).await })?.map_err(error)?;
    let found = found.ok_or_else(|| {
        let known = topics.topics.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let sentence = format!("topic {name}: {} has {known}", topics.files.url());
        errors::coded(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, sentence)
    })?;
    let runtime = runtime::handle()?.clone();
    Ok(StoreSource::new(topics.files.clone(), runtime, name, found.topic_id, found.partitions))
}

fn error(error: TopicsError) -> PyErr {
    let sentence = error.to_string();
    match error {
        TopicsError::Read { .. } => PyOSError::new_err(sentence),
        TopicsError::Open(_) | TopicsError::Empty(_) | TopicsError::Cluster { .. } => PyValueError::new_err(sentence),
    }
}

/// Returns the settings of a client whose cluster has remote records in the store at `url`, or in a folder.
pub(super) fn client_keys(
    url: &str,
    options: impl IntoIterator<Item = (String, String)>,
) -> PyResult<Vec<(String, String)>> {
    // Another process may have another working directory.
    let url = match url.contains("://") {
        true => url.to_owned(),
        false => std::path::absolute(Path::new(url))?.display().to_string(),
    };
    let options = options.into_iter().map(|(name, value)| (format!("{OPTION}{name}"), value));
    Ok([(URL.to_owned(), url)].into_iter().chain(options).collect())
}

/// Parses the options of a store from a broker's config.
pub(super) fn options(text: &str) -> PyResult<Vec<(String, String)>> {
    strandline::store::parse(text).map(Options::into_pairs).map_err(invalid)
}

/// Opens the store that a client's settings name, if there is one.
pub(super) fn of_client(config: &[(String, String)]) -> PyResult<Option<Files>> {
    let Some((_, url)) = config.iter().find(|(name, _)| name == URL) else { return Ok(None) };
    let option = |(name, value): &(String, String)| Some((name.strip_prefix(OPTION)?.to_owned(), value.clone()));
    let store = Store::open(url, &config.iter().filter_map(option).collect()).map_err(invalid)?;
    Ok(Some(Files::new(store)))
}

/// Gives the client's access to a store the current options of the cluster's brokers.
pub(super) fn use_keys_of(cluster: &LocalCluster, files: &Files) -> PyResult<()> {
    let Some((_, options)) = cluster.store_of_remote_segments() else { return Ok(()) };
    strandline::store::parse(&options).and_then(|options| files.store().set_options(&options)).map_err(invalid)
}

fn invalid(error: StoreError) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// Returns the same records, but the old ones are read from the cluster's object store, if the client knows it.
pub(super) fn joined(cluster: &Source, brokers: FetchSource) -> PyResult<SharedSource> {
    Ok(match cluster.store()? {
        Some(files) => Arc::new(JoinedSource::new(brokers, files.clone(), runtime::handle()?.clone())),
        None => Arc::new(brokers),
    })
}

/// Does the same, and checks that the store can be read. Otherwise it warns the user, and the brokers send all records.
pub(super) fn checked(py: Python<'_>, cluster: &Source, brokers: FetchSource) -> PyResult<SharedSource> {
    let Some(files) = cluster.store()? else { return Ok(Arc::new(brokers)) };
    let source = JoinedSource::new(brokers.clone(), files.clone(), runtime::handle()?.clone());
    let checking = source.clone();
    match runtime::join(py, &mut runtime::apart(move || checking.check())?)? {
        Ok(()) => Ok(Arc::new(source)),
        Err(ScanError::Store(reason)) => {
            let sentence = format!(
                "remote records of topic {} are read through the brokers, because the object store has a problem: {reason}",
                brokers.topic()
            );
            source::warn(py, &[sentence])?;
            Ok(Arc::new(brokers))
        }
        Err(error) => Err(scan::error(error)),
    }
}
