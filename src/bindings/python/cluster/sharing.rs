//! The native part of `open_cluster`, which is in `python/strandline/_directory`.

use std::path::PathBuf;

use pyo3::prelude::*;
use strandline_cluster::owner::{DirectoryOwner, lock_holder};
use strandline_python_runtime::errors;
use strandline_python_source::ClusterSource;

use crate::clients::client::Client;
use crate::cluster::Cluster;

#[pymethods]
impl Cluster {
    /// Return a client, or `None` if the cluster is closed. Closing the last such client stops the cluster.
    fn _share(&self, py: Python<'_>) -> PyResult<Option<Client>> {
        Ok(ClusterSource::share(&self.inner.get()?.0, py)?.map(Client::new))
    }

    /// Return the process that has locked a data directory.
    #[staticmethod]
    fn _lock_holder(directory: PathBuf) -> Option<String> {
        lock_holder(&directory)
    }

    /// Return a client of the broker that has locked a data directory, once it has published its address.
    #[staticmethod]
    fn _connect_to_owner(py: Python<'_>, directory: PathBuf) -> PyResult<Option<Client>> {
        let Some(owner) = DirectoryOwner::of(&directory) else { return Ok(None) };
        let address = owner.bootstrap_servers.clone();
        if !owner.is_plaintext {
            return Err(errors::invalid(format!(
                "the broker that owns {} requires TLS or SASL: call connect({address:?}, ...) with its security settings",
                directory.display()
            )));
        }

        let config = owner.schema_registry.iter().map(|url| ("schema.registry.url".to_owned(), url.clone()));
        let source = ClusterSource::new(py, address, config.collect(), None, None)?;
        source.watch_owner(directory, owner)?;
        Ok(Some(Client::new(source)))
    }
}
