//! A snapshot of all metric values.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::histogram::HistogramSnapshot;
use super::table::{Metric, MetricDef, MetricType};

/// The quantiles that a summary reports, with their label values.
const QUANTILES: [(f64, &str); 6] =
    [(0.5, "0.50"), (0.75, "0.75"), (0.95, "0.95"), (0.98, "0.98"), (0.99, "0.99"), (0.999, "0.999")];
/// The upper bounds of a histogram's buckets, as base-2 exponents of microseconds.
const BOUNDS: [u32; 10] = [7, 9, 11, 13, 15, 17, 19, 21, 23, 25];

/// The maximum number of labels per metric.
const MAX_LABELS: usize = 4;

/// The name and value of the label `le` or `quantile`.
type BucketOrQuantileLabel = (&'static str, String);

/// One output line of a summary or a histogram.
#[derive(Debug, Clone, PartialEq)]
pub struct DistributionLine {
    /// What the line appends to the metric's name, such as `_sum`.
    pub suffix: &'static str,
    /// The `le` or `quantile` label, if any.
    pub label: Option<BucketOrQuantileLabel>,
    /// The line's value.
    pub value: f64,
}

/// The value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The value of a gauge or a counter.
    Number(f64),
    /// The value of a summary or a histogram.
    Many {
        /// The output lines.
        lines: Vec<DistributionLine>,
    },
}

macro_rules! from_numbers {
    ($($type:ty)+) => {
        $(impl From<$type> for Value {
            fn from(number: $type) -> Value {
                // All Prometheus values are floats.
                Value::Number(number as f64)
            }
        })+
    };
}

from_numbers!(f64 i32 i64 u64 usize);

impl From<bool> for Value {
    fn from(is_true: bool) -> Value {
        Value::from(i32::from(is_true))
    }
}

impl Value {
    /// Returns the value of a summary in milliseconds.
    pub fn summary(distribution: &HistogramSnapshot) -> Value {
        let quantile = |(rank, text): (f64, &str)| {
            let found = distribution.quantile(rank)?;
            Some(DistributionLine { suffix: "", label: Some(("quantile", text.to_owned())), value: millis(found) })
        };
        let mut lines: Vec<_> = QUANTILES.into_iter().filter_map(quantile).collect();
        lines.push(DistributionLine { suffix: "_sum", label: None, value: millis(distribution.sum()) });
        lines.push(DistributionLine { suffix: "_count", label: None, value: distribution.count() as f64 });
        Value::Many { lines }
    }

    /// Returns the value of a histogram in seconds.
    pub fn histogram(distribution: &HistogramSnapshot) -> Value {
        let count = distribution.count() as f64;
        let bucket =
            |bound: String, count| DistributionLine { suffix: "_bucket", label: Some(("le", bound)), value: count };
        let bounded = BOUNDS.into_iter().map(|exponent| {
            let bound = f64::from(1 << exponent) / 1e6;
            bucket(bound.to_string(), distribution.count_below(exponent) as f64)
        });
        let mut lines: Vec<_> = bounded.collect();
        lines.push(bucket("+Inf".to_owned(), count));
        lines.push(DistributionLine { suffix: "_sum", label: None, value: distribution.sum().as_secs_f64() });
        lines.push(DistributionLine { suffix: "_count", label: None, value: count });
        Value::Many { lines }
    }

    /// Returns a summary that reports only its count.
    pub fn count(count: u64) -> Value {
        Value::Many { lines: vec![DistributionLine { suffix: "_count", label: None, value: count as f64 }] }
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

/// One sample, which corresponds to one line in the text format.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricSampleLine<'a> {
    /// The metric's name.
    pub name: &'static str,
    /// The name suffix, such as `_total`.
    pub suffix: &'static str,
    /// The names and values of the labels.
    pub labels: Vec<(&'static str, &'a str)>,
    /// The sample's value.
    pub value: f64,
    /// The metric's type.
    pub kind: MetricType,
}

/// An owned, serializable [`MetricSampleLine`], for sending to another process or building a table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MetricSample {
    /// The metric's name with its suffix.
    pub name: String,
    /// The names and values of the labels.
    pub labels: Vec<(Cow<'static, str>, String)>,
    /// The sample's value.
    pub value: f64,
    /// The metric's type.
    pub kind: MetricType,
}

impl From<MetricSampleLine<'_>> for MetricSample {
    fn from(line: MetricSampleLine<'_>) -> MetricSample {
        let labels = line.labels.into_iter().map(|(name, value)| (Cow::Borrowed(name), value.to_owned()));
        let name = format!("{}{}", line.name, line.suffix);
        MetricSample { name, labels: labels.collect(), value: line.value, kind: line.kind }
    }
}

/// The values of all metrics. A large cluster has hundreds of thousands of samples, so they are stored compactly.
#[derive(Debug)]
pub struct MetricSamples {
    /// The samples of each metric, indexed by [`Metric`].
    metrics: Vec<Vec<CompactMetricSample>>,
}

#[derive(Debug)]
struct CompactMetricSample {
    /// All label values, concatenated.
    labels: Box<str>,
    /// The end position of each value in `labels`.
    label_ends: [u32; MAX_LABELS],
    value: Value,
}

impl CompactMetricSample {
    /// Builds one output line from the sample's non-empty labels, followed by `extra`.
    fn line<'a>(
        &'a self,
        row: &MetricDef,
        suffix: &'static str,
        extra: Option<(&'static str, &'a str)>,
        value: f64,
    ) -> MetricSampleLine<'a> {
        let labels = row.labels.iter().copied().zip(self.labels()).filter(|(_, value)| !value.is_empty());
        MetricSampleLine { name: row.name, suffix, labels: labels.chain(extra).collect(), value, kind: row.kind }
    }

    /// Returns the values of the labels.
    fn labels(&self) -> impl Iterator<Item = &str> {
        let starts = std::iter::once(0).chain(self.label_ends);
        starts
            .zip(self.label_ends)
            .map(|(start, end)| self.labels.get(start as usize..end as usize).unwrap_or_default())
    }
}

impl Default for MetricSamples {
    fn default() -> MetricSamples {
        MetricSamples { metrics: Metric::ALL.iter().map(|_| Vec::new()).collect() }
    }
}

impl MetricSamples {
    /// Adds a sample. `labels` holds the values of the metric's labels, in declaration order. Empty labels are omitted
    /// from the output.
    pub fn add(&mut self, metric: Metric, labels: &[&str], value: impl Into<Value>) {
        debug_assert_eq!(labels.len(), metric.row().labels.len(), "the labels of {metric:?}");
        let mut label_ends = [0; MAX_LABELS];
        let mut length = 0;
        for (index, end) in label_ends.iter_mut().enumerate() {
            length += labels.get(index).map_or(0, |label| label.len());
            *end = u32::try_from(length).unwrap_or(u32::MAX);
        }
        let entry = CompactMetricSample { labels: labels.concat().into_boxed_str(), label_ends, value: value.into() };
        self.metrics[metric as usize].push(entry);
    }

    /// Iterates over the samples of one metric.
    pub fn for_metric(&self, metric: Metric) -> impl Iterator<Item = MetricSampleLine<'_>> {
        let row = metric.row();
        self.metrics[metric as usize].iter().flat_map(move |entry| {
            // A counter or gauge has one line, and a histogram has several. Chaining both cases yields one iterator
            // type.
            let (single_line, histogram_lines) = match &entry.value {
                Value::Number(number) => {
                    let suffix = if row.kind == MetricType::Counter { "_total" } else { "" };
                    (Some(entry.line(row, suffix, None, *number)), &[][..])
                }
                Value::Many { lines } => (None, &lines[..]),
            };
            let histogram_lines = histogram_lines.iter().map(move |line| {
                let extra = line.label.as_ref().map(|(name, value)| (*name, value.as_str()));
                entry.line(row, line.suffix, extra, line.value)
            });
            single_line.into_iter().chain(histogram_lines)
        })
    }

    /// Iterates over the samples of all metrics.
    pub fn all(&self) -> impl Iterator<Item = MetricSample> {
        Metric::ALL.iter().flat_map(|metric| self.for_metric(*metric)).map(MetricSample::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_label_is_omitted() {
        let mut samples = MetricSamples::default();
        samples.add(Metric::Lag, &["billing", "", "0"], 17);
        let line = samples.for_metric(Metric::Lag).next().unwrap();
        assert_eq!(line.labels, [("consumergroup", "billing"), ("partition", "0")]);
        assert_eq!((line.name, line.suffix, line.value), ("kafka_consumergroup_lag", "", 17.0));
    }

    #[test]
    fn no_metric_exceeds_max_labels() {
        assert!(Metric::ALL.iter().all(|metric| metric.row().labels.len() <= MAX_LABELS));
    }
}
