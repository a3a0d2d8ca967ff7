//! The client settings for reading remote segments directly from the object store.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::LocalCluster;
use strandline_python_runtime::paths;
use strandline_store::{ObjectStoreOptions, OpenStoreError, Store};
use strandline_tiered::RemoteSegmentStore;

/// The names of the client's object store settings. Kafka's clients have no equivalent.
const URL: &str = "object.store.url";
const OPTION: &str = "object.store.option.";

/// Returns the client settings for reading remote segments from `url`, which is an object store URL or a directory.
pub fn client_keys(url: &str, options: impl IntoIterator<Item = (String, String)>) -> PyResult<Vec<(String, String)>> {
    let options = options.into_iter().map(|(name, value)| (format!("{OPTION}{name}"), value));
    Ok(paths::resolve_configs([(URL.to_owned(), url.to_owned())].into_iter().chain(options))?)
}

/// Parses the object store options in a broker's config.
pub fn options(text: &str) -> PyResult<Vec<(String, String)>> {
    strandline_store::parse(text).map(ObjectStoreOptions::into_pairs).map_err(invalid)
}

/// Opens the object store that a client's settings specify, if any.
pub(crate) fn open_store(config: &[(String, String)]) -> PyResult<Option<RemoteSegmentStore>> {
    let Some((_, url)) = config.iter().find(|(name, _)| name == URL) else { return Ok(None) };
    let option = |(name, value): &(String, String)| Some((name.strip_prefix(OPTION)?.to_owned(), value.clone()));
    let store = Store::open(url, &config.iter().filter_map(option).collect()).map_err(invalid)?;
    Ok(Some(RemoteSegmentStore::new(store)))
}

/// Updates the client's object store with the brokers' current options, such as credentials.
pub(crate) fn sync_store_options(cluster: &LocalCluster, files: &RemoteSegmentStore) -> PyResult<()> {
    let Some((_, options)) = cluster.store_of_remote_segments() else { return Ok(()) };
    strandline_store::parse(&options).and_then(|options| files.store().set_options(&options)).map_err(invalid)
}

pub(crate) fn invalid(error: OpenStoreError) -> PyErr {
    PyValueError::new_err(error.to_string())
}
