//! The `metrics` method of both consumers. It does not lock the Rust consumer, so it works during a poll.

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client::metrics::CONSUMER;

use super::shared::Shared;
use super::{AsyncConsumer, Consumer};

fn read(py: Python<'_>, consumer: &Shared) -> PyResult<Py<PyDict>> {
    let inner = consumer.inner()?;
    let buffer = inner.buffer.lock();
    let buffered = buffer.places().into_iter().map(|(partition, (first, _))| (partition, first.offset)).collect();
    let snapshot = inner.metrics.snapshot(buffer.returned, &buffered);
    drop(buffer);
    crate::metrics::to_dict(py, CONSUMER, &snapshot)
}

macro_rules! metrics_methods {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Return the consumer's metrics, under the Java client's names.
            ///
            /// This method makes no request. Any thread can call it, even while another thread polls.
            ///
            /// Returns
            /// -------
            /// dict
            ///     Values by metric name. `"records-lag"` is a dict from `TopicPartition` to lag. Averages and
            ///     maximums of times cover the last 30 to 60 seconds, and are NaN if there was no request.
            ///
            /// Examples
            /// --------
            /// >>> import strandline as sl
            /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
            /// ...     for order in ("tea", "cake"):
            /// ...         _ = producer.send("orders", order).result()
            /// ...     with cluster.consumer("orders", start="earliest") as consumer:
            /// ...         _ = next(consumer)
            /// ...         consumer.metrics()["records-lag"]
            /// {TopicPartition(topic='orders', partition=0): 1}
            fn metrics(&self, py: Python<'_>) -> PyResult<Py<PyDict>> {
                read(py, &self.0)
            }

            fn _client_id(&self) -> PyResult<String> {
                Ok(self.0.inner()?.metrics.client_id().to_owned())
            }
        }
    };
}

metrics_methods!(Consumer);
metrics_methods!(AsyncConsumer);
