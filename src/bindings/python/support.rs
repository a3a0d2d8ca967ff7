//! Functions that only the Python package calls.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Instant;

use pyo3::prelude::*;
use strandline_cluster::BrokerSettings;
use strandline_python_runtime::errors;

/// A topic's name, partition count and configs.
type TopicSpec = (String, i32, BTreeMap<String, String>);

type Pairs = Vec<(String, String)>;

/// Return the seconds since some moment in this process.
#[pyfunction]
pub(crate) fn _monotonic() -> f64 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGAN.elapsed().as_secs_f64()
}

#[pyfunction]
pub(crate) fn _read_image_variables(variables: BTreeMap<String, String>) -> PyResult<(Pairs, Vec<TopicSpec>)> {
    let settings = BrokerSettings::new().with_variables(variables.into_iter());
    let (config, topics) = settings.map_err(|error| errors::invalid(error.to_string()))?.into_parts();
    Ok((config, topics.into_iter().map(|topic| (topic.name, topic.partitions, topic.configs)).collect()))
}
