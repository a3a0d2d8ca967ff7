//! The `metrics` method of both consumers. It does not lock the Rust consumer, so it works during a poll.

use std::collections::HashMap;
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client::consumer::{Consumer as Reader, ConsumerMetrics, ReadAhead};
use strandline_client::metrics::CONSUMER;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_python_runtime::types::PartitionArgument;

use super::inner::Inner;
use super::{AsyncConsumer, Consumer};
use crate::handler_meter::HandlerMeter;

/// The sources of a consumer's metrics.
pub(crate) struct ConsumerMeters {
    client: Arc<ConsumerMetrics>,
    handlers: HandlerMeter,
}

impl ConsumerMeters {
    pub(super) fn start(reader: &mut Reader) -> ConsumerMeters {
        reader.track_lag();
        ConsumerMeters { client: reader.metrics(), handlers: HandlerMeter::new() }
    }
}

/// Returns the consumer's metrics. Buffered records, and those waiting for a handler, do not count as consumed.
fn read(py: Python<'_>, inner: &Inner) -> PyResult<Py<PyDict>> {
    let earlier_record_counts = waiting_for_handlers(py, inner)?;
    let received = inner.meters.handlers.received();

    let buffer = inner.buffer.lock();
    let first_offsets =
        buffer.buffered_positions().into_iter().map(|(partition, range)| (partition, range.first.offset)).collect();
    let mut consumed = buffer.returned;
    consumed.count += received.count;
    consumed.bytes += received.bytes;
    let snapshot = inner.meters.client.snapshot(consumed, &ReadAhead { first_offsets, earlier_record_counts });
    drop(buffer);

    let values = crate::metrics::to_dict(py, CONSUMER, &snapshot)?;
    inner.meters.handlers.add_values(values.bind(py))?;
    Ok(values)
}

/// Returns the number of messages in each partition that `process` has read ahead of its handlers.
fn waiting_for_handlers(py: Python<'_>, inner: &Inner) -> PyResult<HashMap<TopicPartition, Offset>> {
    let Some(processor) = inner.processor(py) else { return Ok(HashMap::new()) };
    let counts: HashMap<PartitionArgument, Offset> = processor.call_method0("waiting_counts")?.extract()?;
    Ok(counts.into_iter().map(|(partition, count)| (partition.0, count)).collect())
}

macro_rules! metrics_methods {
    ($class:ident) => {
        #[pymethods]
        impl $class {
            /// Return the metrics of the consumer and its handlers.
            ///
            /// This method makes no request. Any thread can call it, even while another thread polls.
            ///
            /// Returns
            /// -------
            /// dict
            ///     Values by metric name. `"records-lag"` is a dict from `TopicPartition` to lag. Averages and
            ///     maximums cover the last 30 to 60 seconds, and are NaN if there was nothing to measure.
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
                read(py, self.0.inner()?)
            }

            fn _client_id(&self) -> PyResult<String> {
                Ok(self.0.inner()?.meters.client.client_id().to_owned())
            }

            fn _handler_meter(&self) -> PyResult<HandlerMeter> {
                Ok(self.0.inner()?.meters.handlers.share())
            }
        }
    };
}

metrics_methods!(Consumer);
metrics_methods!(AsyncConsumer);
