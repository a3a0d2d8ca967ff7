//! Converts the metrics of producers and consumers to Python.

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client::metrics::{CONSUMER, ClientMetric, MetricValue, PRODUCER};
use strandline_python_runtime::types;

/// Return the group, name and description of each client metric.
#[pyfunction]
pub(crate) fn _client_metric_table() -> Vec<(&'static str, &'static str, &'static str)> {
    let producer = PRODUCER.iter().map(|metric| (metric.group, metric.name, metric.description));
    let consumer = CONSUMER.iter().map(|metric| (metric.group, metric.name, metric.description));
    producer.chain(consumer).collect()
}

/// Returns the values of `table` by name.
pub(crate) fn to_dict<S>(py: Python<'_>, table: &[ClientMetric<S>], snapshot: &S) -> PyResult<Py<PyDict>> {
    let values = PyDict::new(py);
    for metric in table {
        match (metric.read)(snapshot) {
            MetricValue::Count(count) => values.set_item(metric.name, count)?,
            MetricValue::Measure(measure) => values.set_item(metric.name, measure)?,
            MetricValue::ByPartition(numbers) => {
                let numbers = types::by_partition(py, &numbers, |number| Ok(number.into_pyobject(py)?.into_any()))?;
                values.set_item(metric.name, numbers)?;
            }
        }
    }
    Ok(values.unbind())
}
