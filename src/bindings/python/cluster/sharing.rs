//! The native part of `open_cluster`, which is in `python/strandline/_directory`.

use std::path::PathBuf;

use pyo3::prelude::*;
use strandline_python_runtime::log;
use strandline_python_source::ClusterSource;

use crate::clients::client::Client;
use crate::cluster::Cluster;

#[pymethods]
impl Cluster {
    /// Return a client of the brokers of a shared directory, and start them if necessary.
    #[staticmethod]
    fn _open_shared(py: Python<'_>, directory: PathBuf) -> PyResult<Client> {
        let source = ClusterSource::open_shared(py, &directory)?;
        log::all(py)?;
        Ok(Client::new(source))
    }
}
