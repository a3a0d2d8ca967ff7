//! `strandline topics list --long`: the topics with their counts, sizes and formats.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use strandline_admin::Admin;
use strandline_admin::record_counts::OffsetRange;
use strandline_common::ids::TopicPartition;
use strandline_common::numbers::bytes;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST};
use strandline_scan::formats::SchemaLookup;
use strandline_scan::scan::INFERRED_FROM;
use strandline_scan::{ColumnForm, KafkaFetchSource, ScanError, ScanOptions, TopicScan};

use super::Failure;
use super::table::Table;
use super::topics::replication;

/// Timeout for looking up offsets, and again for counting records. Offsets still uncounted are then assumed to be
/// records.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds the long topic listing. Values that cannot be read are null, with the reason on stderr. With `is_json`, sizes
/// are plain byte counts.
pub(super) async fn long_listing(
    admin: &Admin,
    internal: bool,
    catalog: &SchemaLookup,
    is_json: bool,
) -> Result<Table, Failure> {
    let topics = admin.list_topics_with_internal(internal).await?;
    let partitions =
        |name: &str, count: usize| (0..count as i32).map(|index| TopicPartition::new(name, index)).collect::<Vec<_>>();
    let all_partitions: Vec<_> =
        topics.iter().flat_map(|topic| partitions(&topic.name, topic.partitions.len())).collect();

    let [earliest, latest] = [EARLIEST, LATEST]
        .map(|timestamp| all_partitions.iter().map(|partition| (partition.clone(), timestamp)).collect::<Vec<_>>());
    let (starts, ends) = tokio::join!(
        admin.list_offsets_best_effort(&earliest, IsolationLevel::ReadCommitted, LOOKUP_TIMEOUT),
        admin.list_offsets_best_effort(&latest, IsolationLevel::ReadCommitted, LOOKUP_TIMEOUT)
    );

    let range = |name: &TopicPartition| {
        Some(OffsetRange { partition: name.clone(), start: starts.get(name)?.offset, end: ends.get(name)?.offset })
    };
    let ranges: Vec<_> = all_partitions.iter().filter_map(range).collect();
    let counts = admin.estimate_records(&ranges, LOOKUP_TIMEOUT).await;

    let estimated = ranges.iter().zip(&counts).filter(|(_, count)| !count.is_exact);
    let mut estimated: Vec<&str> = estimated.map(|(range, _)| range.partition.topic.as_str()).collect();
    estimated.dedup();
    if !is_json && !estimated.is_empty() {
        eprintln!("strandline: the record counts of these topics are estimates: {}", estimated.join(", "));
    }

    let counts = counts.iter().map(|count| count.records);
    let counts: HashMap<_, _> = ranges.into_iter().map(|range| range.partition).zip(counts).collect();
    let sizes = partition_sizes(admin).await;

    let columns =
        ["topic", "partitions", "replication_factor", "records", "size", "key_format", "value_format", "topic_id"];
    let mut table = Table::new(&columns);
    for topic in &topics {
        let topic_partitions = partitions(&topic.name, topic.partitions.len());
        // The sum is `None` if any partition's number is missing.
        let sum = |numbers: &HashMap<TopicPartition, i64>| {
            topic_partitions.iter().map(|partition| numbers.get(partition)).sum::<Option<i64>>()
        };
        let size = if is_json { json!(sum(&sizes)) } else { json!(sum(&sizes).map(bytes)) };
        let [key, value] = match sum(&counts) {
            // Formats are detected from records, so the topic must have some.
            Some(1..) => detect_formats(admin, &topic.name, catalog).await,
            _ => [None; 2],
        };

        let id = (!topic.id.is_zero()).then(|| topic.id.to_string());
        let name = json!(&*topic.name);
        let replicas = json!(replication(topic));
        table.row([
            name,
            json!(topic_partitions.len()),
            replicas,
            json!(sum(&counts)),
            size,
            json!(key),
            json!(value),
            json!(id),
        ]);
    }
    Ok(table)
}

/// Returns each partition's size in bytes: its largest replica, including remote records.
async fn partition_sizes(admin: &Admin) -> HashMap<TopicPartition, i64> {
    let brokers = admin.describe_log_dirs(&[]).await.unwrap_or_else(|error| vec![(0, Err(error))]);
    let dirs =
        brokers.into_iter().filter_map(|(_, dirs)| dirs.inspect_err(|error| eprintln!("strandline: {error}")).ok());

    let mut sizes = HashMap::new();
    for replica in dirs.flatten().flat_map(|dir| dir.replicas).filter(|replica| !replica.is_future) {
        let size = sizes.entry(replica.partition).or_insert(0);
        *size = (replica.size + replica.remote_size.unwrap_or(0)).max(*size);
    }
    sizes
}

/// Returns the formats that `auto` chooses for the keys and the values of a topic.
async fn detect_formats(admin: &Admin, topic: &str, catalog: &SchemaLookup) -> [Option<&'static str>; 2] {
    let source = KafkaFetchSource::new(admin.network().clone(), topic, admin.timeout());
    let catalog = catalog.clone();
    let reading = tokio::task::spawn_blocking(move || {
        let scan = TopicScan::new(Arc::new(source), ScanOptions::default())?;
        let name = |form| scan.format(form, &catalog, Some(INFERRED_FROM)).map(|format| Some(format.name()));
        Ok::<_, ScanError>([name(ColumnForm::Key)?, name(ColumnForm::Value)?])
    });

    let detected =
        reading.await.map_err(|error| error.to_string()).and_then(|result| result.map_err(|error| error.to_string()));
    detected
        .inspect_err(|error| eprintln!("strandline: could not detect the formats of topic {topic}: {error}"))
        .unwrap_or_default()
}
