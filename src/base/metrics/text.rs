//! The Prometheus exposition formats: OpenMetrics 1.0, and the older text format 0.0.4.
//!
//! ```text
//! # TYPE kafka_consumergroup_lag gauge
//! # HELP kafka_consumergroup_lag Consumer lag in offsets, including transaction markers.
//! kafka_consumergroup_lag{consumergroup="billing",topic="flights",partition="0"} 17
//! # EOF
//! ```

use std::fmt::Write;

use super::samples::{MetricSampleLine, MetricSamples};
use super::table::{Metric, MetricDef, MetricType};

/// A text format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpositionFormat {
    /// OpenMetrics 1.0.
    OpenMetrics,
    /// The text format of Prometheus, version 0.0.4.
    Prometheus,
}

impl ExpositionFormat {
    /// Negotiates the format from an `Accept` header. Returns OpenMetrics unless the client prefers plain text or, as
    /// browsers do, HTML. A browser displays plain text, but would download OpenMetrics as a file.
    pub fn accepted(accept: &str) -> ExpositionFormat {
        let open_metrics = accept_weight(accept, &["application/openmetrics-text", "application/*", "*/*"]);
        let text = accept_weight(accept, &["text/plain", "text/html", "text/*"]);
        if open_metrics == Some(0.0) || text > open_metrics {
            ExpositionFormat::Prometheus
        } else {
            ExpositionFormat::OpenMetrics
        }
    }

    /// Returns the value of the header `Content-Type`.
    pub fn content_type(self) -> &'static str {
        match self {
            ExpositionFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            ExpositionFormat::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Returns the weight that the `Accept` header `accept` gives to the first of `types` that it lists. `types` is ordered
/// from most to least specific.
fn accept_weight(accept: &str, types: &[&str]) -> Option<f64> {
    for media_type in types {
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            if parts.next().is_some_and(|name| name.eq_ignore_ascii_case(media_type)) {
                let weight = parts.find_map(|part| part.strip_prefix("q="));
                return Some(weight.and_then(|text| text.parse().ok()).unwrap_or(1.0));
            }
        }
    }
    None
}

/// Returns the samples as text.
pub fn encode(samples: &MetricSamples, format: ExpositionFormat) -> String {
    let mut text = String::new();
    for metric in Metric::ALL {
        let mut samples = samples.for_metric(*metric).peekable();
        if samples.peek().is_none() {
            continue;
        }

        let MetricDef { name, kind, help, .. } = metric.row();
        // In the older format, the suffix of counters is part of the name.
        let suffix = if format == ExpositionFormat::Prometheus && *kind == MetricType::Counter { "_total" } else { "" };
        write_header(&mut text, name, suffix, *kind, help);
        samples.for_each(|line| write_line(&mut text, &line));
    }

    if format == ExpositionFormat::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

/// Appends a metric that is not in the broker's table, in [`ExpositionFormat::Prometheus`]. Each sample has labels and
/// a value.
pub fn write_metric<'a>(
    text: &mut String,
    name: &'static str,
    kind: MetricType,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<(&'static str, &'a str)>, f64)>,
) {
    write_header(text, name, "", kind, help);
    for (labels, value) in samples {
        write_line(text, &MetricSampleLine { name, suffix: "", labels, value, kind });
    }
}

fn write_header(text: &mut String, name: &str, suffix: &str, kind: MetricType, help: &str) {
    // Writing to a String cannot fail.
    let _ = write!(text, "# TYPE {name}{suffix} {kind}\n# HELP {name}{suffix} {help}\n");
}

fn write_line(text: &mut String, line: &MetricSampleLine<'_>) {
    text.push_str(line.name);
    text.push_str(line.suffix);

    for (index, (name, value)) in line.labels.iter().enumerate() {
        text.push(if index == 0 { '{' } else { ',' });
        text.push_str(name);
        text.push_str("=\"");
        for character in value.chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                '"' => text.push_str("\\\""),
                '\n' => text.push_str("\\n"),
                other => text.push(other),
            }
        }
        text.push('"');
    }
    if !line.labels.is_empty() {
        text.push('}');
    }

    let _ = writeln!(text, " {}", line.value);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::histogram::Histogram;
    use crate::samples::Value;

    #[test]
    fn both_formats_have_the_same_samples() {
        let mut samples = MetricSamples::default();
        samples.add(Metric::MessagesIn, &[""], 12u64);
        samples.add(Metric::MessagesIn, &["flights"], 5u64);
        samples.add(Metric::Members, &["a \"b\"\\\nc"], 2u64);
        insta::assert_snapshot!(encode(&samples, ExpositionFormat::OpenMetrics), @r#"
        # TYPE kafka_server_brokertopicmetrics_messagesin counter
        # HELP kafka_server_brokertopicmetrics_messagesin Records appended to partitions led by this broker.
        kafka_server_brokertopicmetrics_messagesin_total 12
        kafka_server_brokertopicmetrics_messagesin_total{topic="flights"} 5
        # TYPE kafka_consumergroup_members gauge
        # HELP kafka_consumergroup_members Number of members.
        kafka_consumergroup_members{consumergroup="a \"b\"\\\nc"} 2
        # EOF
        "#);
        let old = encode(&samples, ExpositionFormat::Prometheus);
        assert!(old.contains("# TYPE kafka_server_brokertopicmetrics_messagesin_total counter\n"), "{old}");
        let without_comments = |text: &str| text.lines().filter(|line| !line.starts_with('#')).collect::<String>();
        assert_eq!(without_comments(&old), without_comments(&encode(&samples, ExpositionFormat::OpenMetrics)));
    }

    #[test]
    fn a_histogram_has_cumulative_buckets_and_a_summary_has_quantiles() {
        let histogram = Histogram::default();
        for millis in [1, 3, 100] {
            histogram.record(Duration::from_millis(millis));
        }
        let mut samples = MetricSamples::default();
        let read = histogram.read(Duration::ZERO);
        samples.add(Metric::RequestTime, &["Fetch"], Value::summary(&read));
        samples.add(Metric::RequestDuration, &["Fetch"], Value::histogram(&read));
        let text = encode(&samples, ExpositionFormat::OpenMetrics);
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        insta::assert_snapshot!(samples.join("\n"), @r#"
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.50"} 2.816
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.75"} 102.4
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.95"} 112.23
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.98"} 113.704
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.99"} 114.196
        kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.999"} 114.638
        kafka_network_requestmetrics_totaltimems_sum{request="Fetch"} 104
        kafka_network_requestmetrics_totaltimems_count{request="Fetch"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.000128"} 0
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.000512"} 0
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.002048"} 1
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.008192"} 2
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.032768"} 2
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.131072"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="0.524288"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="2.097152"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="8.388608"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="33.554432"} 3
        strandline_request_duration_seconds_bucket{request="Fetch",le="+Inf"} 3
        strandline_request_duration_seconds_sum{request="Fetch"} 0.104
        strandline_request_duration_seconds_count{request="Fetch"} 3
        "#);
    }

    #[test]
    fn accept_header_selects_format() {
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            (prometheus, ExpositionFormat::OpenMetrics),
            ("application/openmetrics-text", ExpositionFormat::OpenMetrics),
            ("text/plain;version=0.0.4;q=0.9, application/openmetrics-text; q=0.1", ExpositionFormat::Prometheus),
            ("application/openmetrics-text;q=0", ExpositionFormat::Prometheus),
            ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", ExpositionFormat::Prometheus),
            ("text/plain", ExpositionFormat::Prometheus),
            ("*/*", ExpositionFormat::OpenMetrics),
            ("", ExpositionFormat::OpenMetrics),
        ] {
            assert_eq!(ExpositionFormat::accepted(accept), format, "{accept:?}");
        }
    }
}
