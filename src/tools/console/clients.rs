//! `/api/clients`: lists the clients that push metrics to the brokers, and returns a single client's metrics.
//!
//! The Kafka protocol has no request that returns these metrics, so the code that hosts the brokers implements
//! [`PushedMetrics`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};
use strandline_common::ids::NodeId;
use strandline_metrics::samples::MetricSample;
use strandline_metrics::table::{Metric, MetricType};

use super::Console;
use super::answer::{Page, Params, Problem, Rows};
use super::control::ControlFuture;

/// The metrics that clients have pushed to the brokers of this process.
pub trait PushedMetrics: Debug + Send + Sync {
    /// Returns each broker's samples, which may include metrics other than client metrics.
    fn samples(&self) -> ControlFuture<'_, Vec<(NodeId, Vec<MetricSample>)>>;
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Selection {
    /// A case-insensitive substring of a client's id, library or attributes, or of a metric's name or attributes.
    search: Option<String>,
}

impl Selection {
    /// Returns whether any of `texts` contains the search string.
    fn matches(&self, texts: &[&str]) -> bool {
        let search = self.search.as_deref().unwrap_or_default().to_lowercase();
        texts.iter().any(|text| text.to_lowercase().contains(&search))
    }
}

#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct ClientRow {
    /// The client instance id.
    instance: String,
    client_id: String,
    /// The client library's name and version.
    software: String,
    /// Attributes that the client reports, such as its group id.
    attributes: String,
    /// The broker that receives the client's metrics.
    broker: NodeId,
    /// The number of metric values.
    values: usize,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct ValueRow {
    metric: String,
    attributes: String,
    value: f64,
    /// Whether the metric is a monotonic counter.
    is_counter: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct OneClient {
    client: ClientRow,
    values: Rows<ValueRow>,
}

/// Handles `GET /api/clients`. Returns null if the brokers do not run in this process.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(wanted): Params<Selection>,
    Params(page): Params<Page>,
) -> Json<Option<Rows<ClientRow>>> {
    let Some(pushed) = &console.options.pushed else { return Json(None) };
    let mut clients: Vec<ClientRow> = grouped(pushed.samples().await).into_values().map(|(client, _)| client).collect();
    clients.retain(|client| wanted.matches(&[&client.client_id, &client.software, &client.attributes]));
    clients.sort_by(|a, b| (&a.client_id, &a.instance).cmp(&(&b.client_id, &b.instance)));
    Json(Some(Rows { total: clients.len(), rows: page.slice(clients) }))
}

/// Handles `GET /api/clients/{instance}`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(instance): Path<String>,
    Params(wanted): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<OneClient>, Problem> {
    let samples = match &console.options.pushed {
        Some(pushed) => pushed.samples().await,
        None => Vec::new(),
    };
    let missing = || Problem::missing(format!("no client is pushing metrics as {instance}: it may have exited"));
    let (client, mut values) = grouped(samples).remove(&instance).ok_or_else(missing)?;
    values.retain(|value| wanted.matches(&[&value.metric, &value.attributes]));
    Ok(Json(OneClient { client, values: Rows { total: values.len(), rows: page.slice(values) } }))
}

/// Groups the client metric samples by client instance id.
fn grouped(samples: Vec<(NodeId, Vec<MetricSample>)>) -> BTreeMap<String, (ClientRow, Vec<ValueRow>)> {
    let mut clients: BTreeMap<String, (ClientRow, Vec<ValueRow>)> = BTreeMap::new();
    // All client metrics share the prefix of the info metric, which describes the client itself.
    let prefix = Metric::ClientInfo.row().name.trim_end_matches("info");
    let samples =
        samples.into_iter().flat_map(|(id, broker_samples)| broker_samples.into_iter().map(move |metric| (id, metric)));

    for (broker, sample) in samples {
        if !sample.name.starts_with(prefix) {
            continue;
        }

        let mut labels: BTreeMap<_, _> = sample.labels.into_iter().collect();
        let mut take_label = |name: &str| labels.remove(name).unwrap_or_default();
        let instance = take_label("client_instance_id");
        if instance.is_empty() {
            continue;
        }

        let (client, values) = clients.entry(instance.clone()).or_default();
        if sample.name == Metric::ClientInfo.row().name {
            let client_id = take_label("client_id");
            let software = take_label("software");
            let attributes = take_label("attributes");
            *client = ClientRow { instance, client_id, software, attributes, broker, values: client.values };
        } else {
            client.values += 1;
            let is_counter = sample.kind == MetricType::Counter;
            let metric = take_label("metric");
            let attributes = take_label("attributes");
            values.push(ValueRow { metric, attributes, value: sample.value, is_counter });
        }
    }
    clients
}

#[cfg(test)]
mod tests {
    use strandline_metrics::samples::MetricSamples;

    use super::*;

    #[test]
    fn client_metrics_are_grouped_by_instance_id() {
        let mut samples = MetricSamples::default();
        samples.add(Metric::ClientInfo, &["billing", "a1", "librdkafka 2.12.0", "group_id=payments"], 1);
        samples.add(Metric::ClientInfo, &["other", "b2", "", ""], 1);
        samples.add(Metric::ClientGauge, &["billing", "a1", "poll.idle.ratio.avg", ""], 0.5);
        samples.add(Metric::ClientCounter, &["billing", "a1", "connection.creation.total", "node_id=1"], 3);
        samples.add(Metric::ClientInstances, &[], 2);
        let clients = grouped(vec![(4, samples.all().collect())]);
        let ids: Vec<&String> = clients.keys().collect();
        assert_eq!(ids, ["a1", "b2"]);
        let (client, values) = &clients["a1"];
        let named = (client.client_id.as_str(), client.attributes.as_str(), client.broker, client.values);
        assert_eq!(named, ("billing", "group_id=payments", 4, 2));
        let shown: Vec<_> =
            values.iter().map(|row| (&*row.metric, &*row.attributes, row.value, row.is_counter)).collect();
        let gauge = ("poll.idle.ratio.avg", "", 0.5, false);
        let counter = ("connection.creation.total", "node_id=1", 3.0, true);
        assert_eq!(shown, [gauge, counter]);
    }
}
