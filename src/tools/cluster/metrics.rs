//! Exposes the metrics of all brokers as one Arrow table.
//!
//! | column | type | content |
//! |---|---|---|
//! | `name` | text | the metric name, as in `/metrics` |
//! | `value` | float | the value |
//! | `broker` | int | the node id of the broker that reports it |
//! | `type` | text | counter, gauge, summary or histogram |
//! | `topic`, `partition` ... | text | one column for each label; null if the metric does not have it |

use std::sync::Arc;

use arrow_array::builder::{Float64Builder, Int32Builder, StringBuilder};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::ArrowError;
use strandline_common::ids::NodeId;
use strandline_metrics::samples::MetricSample;
use strandline_metrics::table::Metric;

use super::local::LocalCluster;
use super::orders::{BrokerCommand, BrokerReply};

impl LocalCluster {
    /// Returns the metrics of each running broker, with its node id.
    pub async fn metrics(&self) -> Vec<(NodeId, Vec<MetricSample>)> {
        let requests = self.responsive_members().into_iter().map(|member| async {
            match member.runner.call(BrokerCommand::Metrics).await {
                Some(BrokerReply::Metrics(samples)) => Some((member.id, samples)),
                _ => None,
            }
        });
        futures_util::future::join_all(requests).await.into_iter().flatten().collect()
    }
}

/// Returns the names of all labels.
fn label_names() -> Vec<&'static str> {
    let mut names = Vec::new();
    for name in Metric::ALL.iter().flat_map(|metric| metric.row().labels).copied().chain(["quantile", "le"]) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns metrics as a table.
///
/// # Errors
/// Fails if the table is too large for Arrow.
pub fn metrics_table(metrics: &[(NodeId, Vec<MetricSample>)]) -> Result<RecordBatch, ArrowError> {
    let names = label_names();
    let mut labels: Vec<StringBuilder> = names.iter().map(|_| StringBuilder::new()).collect();
    let mut name = StringBuilder::new();
    let mut kind = StringBuilder::new();
    let mut value = Float64Builder::new();
    let mut broker = Int32Builder::new();

    for (id, sample) in metrics.iter().flat_map(|(id, samples)| samples.iter().map(move |sample| (id, sample))) {
        name.append_value(&sample.name);
        value.append_value(sample.value);
        broker.append_value(*id);
        kind.append_value(sample.kind.to_string());
        for (label, column) in names.iter().zip(&mut labels) {
            column.append_option(sample.labels.iter().find(|(known, _)| known == label).map(|(_, value)| value));
        }
    }

    let mut columns: Vec<(&str, ArrayRef, bool)> = vec![
        ("name", Arc::new(name.finish()), false),
        ("value", Arc::new(value.finish()), false),
        ("broker", Arc::new(broker.finish()), false),
        ("type", Arc::new(kind.finish()), false),
    ];
    columns
        .extend(names.iter().zip(labels).map(|(name, mut label)| (*name, Arc::new(label.finish()) as ArrayRef, true)));
    RecordBatch::try_from_iter_with_nullable(columns)
}

#[cfg(test)]
mod tests {
    use arrow_array::Array;
    use strandline_metrics::samples::MetricSamples;

    use super::*;

    #[test]
    fn every_label_has_its_own_column() {
        let mut samples = MetricSamples::default();
        samples.add(Metric::TopicPartitions, &["flights"], 4);
        samples.add(Metric::Brokers, &[], 1);
        let table = metrics_table(&[(3, samples.all().collect())]).unwrap();
        let topics = table.column_by_name("topic").unwrap();
        assert_eq!((topics.len(), topics.null_count()), (2, 1));
        let mut names: Vec<String> = table.schema().fields().iter().map(|field| field.name().clone()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), table.num_columns(), "a label is called like another column");
    }
}
