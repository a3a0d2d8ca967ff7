//! The config keys with which a client reads remote segments from the object store.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::LocalCluster;
use strandline_python_runtime::paths;
use strandline_store::{ObjectStoreOptions, OpenStoreError, Store};
use strandline_tiered::RemoteSegmentStore;

/// The names of a client's settings for the object store of its cluster. Kafka's clients have none.
const URL: &str = "object.store.url";
const OPTION: &str = "object.store.option.";

/// Returns the settings of a client whose cluster has remote records in the store at `url`, or in a folder.
pub fn client_keys(url: &str, options: impl IntoIterator<Item = (String, String)>) -> PyResult<Vec<(String, String)>> {
    let options = options.into_iter().map(|(name, value)| (format!("{OPTION}{name}"), value));
    Ok(paths::resolve_configs([(URL.to_owned(), url.to_owned())].into_iter().chain(options))?)
}

/// Parses the options of a store from a broker's config.
pub fn options(text: &str) -> PyResult<Vec<(String, String)>> {
    strandline_store::parse(text).map(ObjectStoreOptions::into_pairs).map_err(invalid)
}

/// Opens the store that a client's settings name, if there is one.
pub(crate) fn of_client(config: &[(String, String)]) -> PyResult<Option<RemoteSegmentStore>> {
    let Some((_, url)) = config.iter().find(|(name, _)| name == URL) else { return Ok(None) };
    let option = |(name, value): &(String, String)| Some((name.strip_prefix(OPTION)?.to_owned(), value.clone()));
    let store = Store::open(url, &config.iter().filter_map(option).collect()).map_err(invalid)?;
    Ok(Some(RemoteSegmentStore::new(store)))
}

/// Gives the client's access to a store the current options of the cluster's brokers.
pub(crate) fn use_keys_of(cluster: &LocalCluster, files: &RemoteSegmentStore) -> PyResult<()> {
    let Some((_, options)) = cluster.store_of_remote_segments() else { return Ok(()) };
    strandline_store::parse(&options).and_then(|options| files.store().set_options(&options)).map_err(invalid)
}

pub(crate) fn invalid(error: OpenStoreError) -> PyErr {
    PyValueError::new_err(error.to_string())
}
