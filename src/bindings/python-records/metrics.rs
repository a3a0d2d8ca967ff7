//! Converts the metrics of producers, consumers and queues to Python.

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client::metrics::{CONSUMER, ClientMetric, HANDLER, MetricValue, PRODUCER, QUEUE};
use strandline_python_runtime::types;

/// The kind of client, and the group, name and description of a metric.
type MetricRow = (&'static str, &'static str, &'static str, &'static str);

/// Return the kind of client, and the group, name and description of each client metric.
#[pyfunction]
pub(crate) fn _client_metric_table() -> Vec<MetricRow> {
    let tables = [
        rows("producer", PRODUCER),
        rows("consumer", CONSUMER),
        rows("consumer", HANDLER),
        rows("queue", QUEUE),
        rows("queue", HANDLER),
    ];
    tables.concat()
}

fn rows<S>(client: &'static str, table: &[ClientMetric<S>]) -> Vec<MetricRow> {
    table.iter().map(|metric| (client, metric.group, metric.name, metric.description)).collect()
}

/// Returns the values of `table` by name.
pub(crate) fn to_dict<S>(py: Python<'_>, table: &[ClientMetric<S>], snapshot: &S) -> PyResult<Py<PyDict>> {
    let values = PyDict::new(py);
    add_values(&values, table, snapshot)?;
    Ok(values.unbind())
}

/// Adds the values of `table` to a dict.
pub(crate) fn add_values<S>(values: &Bound<'_, PyDict>, table: &[ClientMetric<S>], snapshot: &S) -> PyResult<()> {
    let py = values.py();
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
    Ok(())
}
