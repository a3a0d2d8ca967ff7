//! Restores a snapshot into the data dir of a cluster that is about to start.

use std::path::Path;

use pyo3::prelude::*;

use strandline::cluster::BrokerSettings;
use strandline::common::ids::NodeId;

use crate::runtime::errors;
use crate::{runtime, source};

/// Makes the data dir of a new cluster from a snapshot.
pub(crate) fn restore(
    py: Python<'_>,
    settings: &BrokerSettings,
    snapshot: &Path,
    data_dir: &Path,
    brokers: NodeId,
) -> PyResult<()> {
    let restored = runtime::outside(py, || settings.restore(snapshot, data_dir, brokers, None, true));
    source::warn(py, &restored.map_err(|error| errors::copy(&error))?.notes)
}
