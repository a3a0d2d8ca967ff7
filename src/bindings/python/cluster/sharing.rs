//! The native part of `open_cluster`, which is in `python/strandline/_directory`.

use std::path::PathBuf;

use pyo3::prelude::*;
use strandline_python_runtime::{errors, log};
use strandline_python_source::{ClusterSource, SharedConnection};

use crate::clients::client::Client;
use crate::cluster::{Cluster, startup};

#[pymethods]
impl Cluster {
    /// Return a client of the brokers of a shared directory, and start them if necessary.
    #[staticmethod]
    fn _open_shared(py: Python<'_>, directory: PathBuf) -> PyResult<Client> {
        let name = directory.to_str().ok_or_else(|| errors::invalid("directory is not valid UTF-8"))?;
        let SharedConnection { source, has_started_brokers } = ClusterSource::open_shared(py, &directory)?;
        let client = Client::new(source.clone());

        if has_started_brokers && let Err(raised) = startup::warn_of_expired(py, &source, vec![name.to_owned()]) {
            client.close(py)?;
            return Err(raised);
        }
        log::all(py)?;
        Ok(client)
    }
}
