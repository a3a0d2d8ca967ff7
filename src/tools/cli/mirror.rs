//! `strandline mirror run | status | promote | failover`: continuously replicates another cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use clap::{Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_client::ConnectionFactory;
use strandline_common::datetime;
use strandline_common::ids::Offset;
use strandline_config::ConfigScope;
use strandline_metrics::table::MetricType;
use strandline_metrics::text::write_metric;
use strandline_mirror::{
    DeletedRecordPolicy, MirrorError, MirrorSummary, Options, Run, Start, Status, TopicStatus, failover,
};
use strandline_network::NetworkClient;
use strandline_scan::scan::ScanBound;

use super::Failure;
use super::connect::{self, Connect};
use super::output::{Output, counted};
use super::table::Table;

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline mirror run --source kafka:9092 -b new:9092\n         \
                        strandline mirror promote --source kafka:9092 -b new:9092")]
pub(super) struct Mirror {
    #[command(flatten)]
    connect: Connect,
    /// Topics to mirror [default: all except internal topics]
    #[arg(long, global = true, value_name = "NAME,..", value_delimiter = ',')]
    topics: Option<Vec<String>>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Replicate topics, group offsets and schemas until interrupted or until all topics are promoted
    Run {
        #[command(flatten)]
        source: Source,
        /// Start position for the mirror topics created at startup: earliest, latest, a timestamp, or a duration before
        /// now
        #[arg(long, value_name = "TIME", default_value = "earliest")]
        start: String,
        /// Topic config that overrides the source topic's value (may be repeated)
        #[arg(long, value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// Exit after copying the records that currently exist
        #[arg(long, value_name = "END", value_parser = ["latest"])]
        until: Option<String>,
        /// Serve per-topic state and lag at /metrics. Accepts HOST:PORT, or a port on 127.0.0.1
        #[arg(long, value_name = "PORT")]
        metrics: Option<String>,
    },
    /// Show each topic's state, lag and failover offsets, and list anything that is not replicated. Exits with status 1
    /// if a topic has failed
    Status {
        #[command(flatten)]
        source: Source,
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Copy the remaining records and make the topics writable. Stop the source cluster's clients first
    Promote {
        #[command(flatten)]
        source: Source,
        /// Maximum time to wait for the source to go idle and the mirror to catch up
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = super::tokens::duration)]
        timeout: Duration,
    },
    /// Make the topics writable immediately, without contacting the source
    Failover,
}

#[derive(Debug, Args)]
struct Source {
    /// Bootstrap servers of the source cluster
    #[arg(long, value_name = "HOST:PORT,..")]
    source: String,
    /// Client properties file for the source cluster, for example with TLS and authentication settings
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Do not copy consumer group offsets
    #[arg(long)]
    no_groups: bool,
    /// Do not copy the _schemas topic
    #[arg(long)]
    no_schemas: bool,
    /// Also copy ACLs and quotas
    #[arg(long)]
    acls: bool,
    /// Resume after records that the source deleted before they were copied, instead of failing the topic
    #[arg(long)]
    skip_deleted: bool,
}

impl Mirror {
    pub(super) fn run(self) -> Result<(), Failure> {
        connect::run(async |connector| {
            let target = network(&self.connect, &connector)?;
            let mirror = |source: &Source, start, config| -> Result<_, Failure> {
                let connect =
                    Connect::for_second_cluster(&source.source, "--source-config", source.source_config.clone());
                let options = Options {
                    topics: self.topics.clone(),
                    start,
                    config,
                    copies_groups: !source.no_groups,
                    copies_schemas: !source.no_schemas,
                    copies_acls: source.acls,
                    deleted_records: if source.skip_deleted {
                        DeletedRecordPolicy::Skip
                    } else {
                        DeletedRecordPolicy::Fail
                    },
                };
                Ok(strandline_mirror::Mirror::new(network(&connect, &connector)?, target.clone(), options))
            };

            match &self.action {
                Action::Run { source, start, config, until, metrics } => {
                    let config = config
                        .iter()
                        .map(|text| connect::parse_key_value("--config", text).map(|(key, value)| (key.into(), value)));
                    let mirror = mirror(source, start_of(start, &connector)?, config.collect::<Result<_, _>>()?)?;
                    let stopped = connect::stop_signal()?;
                    tokio::select! {
                        ran = copy(&mirror, until.is_some(), metrics.as_deref(), &connector) => ran,
                        () = stopped => if until.is_some() { Err("stopped before the copy was complete".into()) } else { Ok(()) },
                    }
                }
                Action::Status { source, json } => {
                    let status =
                        mirror(source, Start::Earliest, Default::default())?.status().await.map_err(to_failure)?;
                    show(&status, *json)?;
                    summarize(&format_state_counts(&status), &status.summary);
                    status.check().map_err(to_failure)
                }
                Action::Promote { source, timeout } => {
                    let mirror = mirror(source, Start::Earliest, Default::default())?;
                    let promoted = mirror.promote(*timeout).await.map_err(to_failure)?;
                    writable(&promoted.topics)?;
                    let topics = counted(promoted.topics.len() as u64, "topic", "topics");
                    summarize(&format!("promoted {topics}"), &promoted.summary);
                    Ok(())
                }
                Action::Failover => {
                    writable(&failover(target.clone(), self.topics.as_deref()).await.map_err(to_failure)?)
                }
            }
        })
    }
}

fn network(connect: &Connect, connector: &ConnectionFactory) -> Result<Arc<NetworkClient>, Failure> {
    Ok(Admin::new(connector.clone(), &connect.values(ConfigScope::Admin, &[])?)?.network().clone())
}

fn start_of(text: &str, connector: &ConnectionFactory) -> Result<Start, Failure> {
    match (text, ScanBound::ago(text, connector.clock.now()), datetime::parse(text)) {
        ("earliest", ..) => Ok(Start::Earliest),
        ("latest", ..) => Ok(Start::Latest),
        (_, Some(ScanBound::Time(time)), _) | (.., Some(time)) => Ok(Start::Time(time)),
        _ => Err(format!(
            "--start {text}: it must be earliest, latest, a time like 2026-03-01T12:00:00Z, or a duration like 15m"
        )
        .into()),
    }
}

/// Converts a mirror error to a `Failure`, printing one line per failed topic.
fn to_failure(error: MirrorError) -> Failure {
    let MirrorError::Topics(topics) = error else { return error.into() };
    topics.values().for_each(|message| eprintln!("strandline: {message}"));
    Failure::Reported
}

/// Runs the mirror, and serves Prometheus metrics at the address `metrics`, if any. With `is_once`, returns once the
/// target has caught up.
async fn copy(
    mirror: &Arc<strandline_mirror::Mirror>,
    is_once: bool,
    metrics: Option<&str>,
    connector: &ConnectionFactory,
) -> Result<(), Failure> {
    let run = Arc::new(mirror.begin().await.map_err(to_failure)?);
    if let Some(address) = metrics {
        let (host, port) = address.rsplit_once(':').unwrap_or(("127.0.0.1", address));
        let port = port.parse().map_err(|_| format!("--metrics {address}: it must be PORT or HOST:PORT"))?;
        let listener = connector.transport.bind(host.trim_matches(['[', ']']), port).await;
        let listener = listener.map_err(|error| format!("--metrics {address}: {error}"))?;
        let run = run.clone();
        let page = Router::new().route("/metrics", get(async move || prometheus_metrics(&run)));
        tokio::spawn(strandline_console::http::serve(listener, connector.clock.clone(), page, std::future::pending()));
    }

    let copied = run.status().topics.values().filter(|topic| topic.state.is_copied()).count();
    eprintln!("strandline: mirroring {}", counted(copied as u64, "topic", "topics"));
    run.run(is_once).await.map_err(to_failure)?;
    eprintln!("strandline: copied {}", counted(run.status().copied_records, "record", "records"));
    Ok(())
}

/// Returns the status in the Prometheus text format.
fn prometheus_metrics(run: &Run) -> String {
    let status = run.status();
    let mut page = String::new();
    let copied = [(Vec::new(), status.copied_records as f64)];
    write_metric(&mut page, "strandline_mirror_records_total", MetricType::Counter, "Records copied.", copied);

    let name = "strandline_mirror_last_round_timestamp_seconds";
    let last_round = [(Vec::new(), (status.last_round_at / 1000) as f64)];
    write_metric(&mut page, name, MetricType::Gauge, "Time of the last complete round.", last_round);

    let mut lags = Vec::new();
    for (topic, TopicStatus { state, lag }) in &status.topics {
        lags.push((vec![("topic", &**topic), ("state", state.name())], *lag as f64));
    }
    write_metric(&mut page, "strandline_mirror_lag", MetricType::Gauge, "Offsets not copied yet.", lags);
    page
}

fn show(status: &Status, json: bool) -> Result<(), Failure> {
    let has_failovers = !status.failovers.is_empty();
    let columns = ["topic", "state", "lag", "failover"];
    let mut table = Table::new(if has_failovers { &columns } else { &columns[..3] });

    for (topic, TopicStatus { state, lag }) in &status.topics {
        let mut row = vec![json!(topic), json!(state.name()), json!(state.is_copied().then_some(lag))];
        if has_failovers {
            let ends = status.failovers.get(topic);
            row.push(if json { json!(ends) } else { json!(ends.map(|ends| as_start(ends))) });
        }
        table.row(row);
    }

    let mut output = Output::stdout();
    table.write(&mut output, json)?;
    output.flush()
}

/// Formats per-partition offsets in the syntax that `scan --start` accepts.
fn as_start(offsets: &[Offset]) -> String {
    let each: Vec<String> = offsets.iter().enumerate().map(|(index, offset)| format!("{index}:{offset}")).collect();
    each.join(",")
}

/// Formats the number of topics in each state, for the summary line.
fn format_state_counts(status: &Status) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for TopicStatus { state, .. } in status.topics.values() {
        *counts.entry(state.name()).or_default() += 1;
    }
    let each: Vec<String> =
        counts.iter().map(|(state, count)| format!("{} {state}", counted(*count, "topic", "topics"))).collect();
    if each.is_empty() { "no topics".to_owned() } else { each.join(", ") }
}

/// Prints a summary of what was and was not copied. It goes to stderr, because scripts parse the rows on stdout.
fn summarize(topics: &str, summary: &MirrorSummary) {
    let here = summary.groups.values().filter(|is_here| **is_here).count();
    let groups = counted(summary.groups.len() as u64, "group", "groups");
    eprintln!("strandline: {topics}; the target has {here} of {groups}");
    for message in &summary.omissions {
        eprintln!("strandline: not copied: {message}");
    }
}

fn writable(topics: &[String]) -> Result<(), Failure> {
    let mut output = Output::stdout();
    if topics.is_empty() {
        eprintln!("strandline: no topics were being mirrored");
    }
    topics.iter().try_for_each(|topic| writeln!(output, "{topic} is writable"))?;
    output.flush()
}
