//! Restores a snapshot into the data directory of a cluster that is about to start.

use std::path::Path;

use pyo3::prelude::*;
use strandline_cluster::BrokerSettings;
use strandline_common::ids::NodeId;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_snapshot::RestoreOptions;

/// Populates a new cluster's data directory from a snapshot.
pub(crate) fn restore(
    py: Python<'_>,
    settings: &BrokerSettings,
    snapshot: &Path,
    data_dir: &Path,
    brokers: NodeId,
) -> PyResult<()> {
    let options = RestoreOptions { has_properties: true, ..RestoreOptions::default() };
    let restored = runtime::outside(py, || settings.restore(snapshot, data_dir, brokers, options));
    source::warn(py, &restored.map_err(|error| errors::copy(&error))?.notes)
}
