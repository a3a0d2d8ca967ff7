//! Sends the dead letters of a group back to the partitions that they came from.
//!
//! A letter names its origin in the headers `__dlq.errors.*`, whether a worker or the broker wrote it. The consumer group
//! `GROUP.redrive` stores how far the dead-letter topic was sent back, so a second call sends only new letters.
//!
//! Crash: the offset is committed after the brokers have acknowledged the records. The last letters may be sent twice.

use std::collections::HashMap;
use std::sync::Arc;

use crate::client::admin::Admin;
use crate::client::consumer::{Consumer, FetchedBatch};
use crate::client::fetch::FetchBatches;
use crate::client::offsets::CommittedOffset;
use crate::client::producer::{Delivery, Producer, Record};
use crate::client::{ClientError, Result};
use crate::common::ids::{Offset, TopicPartition};
use crate::protocol::ErrorCode;
use crate::record::{Header, RecordView, batches};

/// How the headers begin that a dead letter has in addition to those of its record.
const PREFIX: &[u8] = b"__dlq.errors.";
/// The configs of the consumer of [`redrive`].
pub const CONSUMER: [(&str, &str); 4] = [
    ("auto.offset.reset", "earliest"),
    ("enable.auto.commit", "false"),
    ("allow.auto.create.topics", "false"),
    ("isolation.level", "read_committed"),
];
/// The configs of a producer that writes dead letters or sends them back. Only the topic limits the size of a record.
pub const PRODUCER: [(&str, &str); 2] = [("max.request.size", "104857600"), ("buffer.memory", "134217728")];

/// The result of [`redrive`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Redriven {
    /// The number of letters that were sent back.
    pub sent: u64,
    /// The number of letters that were not: their partition is deleted, or they lack their record and it is deleted.
    pub skipped: u64,
}

/// Returns the id of the consumer group that stores how far the dead letters of `group` were sent back.
pub fn progress_group(group: &str) -> String {
    format!("{group}.redrive")
}

/// Sends the letters that `topic` has from `group` back. `consumer` has the configs [`CONSUMER`] and the id [`progress_group`].
///
/// # Errors
/// The errors of reading, writing and committing. The next call continues after the last commit.
pub async fn redrive(
    admin: &Admin,
    consumer: &mut Consumer,
    producer: &Producer,
    group: &str,
    topic: &str,
) -> Result<Redriven> {
    let counts = partition_counts(admin).await?;
    let Some(count) = counts.get(topic) else {
        return Err(ClientError::kafka(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("dead-letter topic {topic}")));
    };
    let latest = (0..*count).map(|index| (TopicPartition::new(topic, index), crate::client::offsets::LATEST));
    // Letters that arrive meanwhile stay, so that a job that fails again does not circulate.
    let ends = consumer.list_offsets(&latest.collect()).await?;
    let mut redriven = Redriven::default();
    for (partition, end) in ends {
        consumer.assign([partition.clone()])?;
        while consumer.position(&partition, admin.timeout()).await? < end.offset {
            let polled = consumer.poll(None, std::time::Duration::from_millis(100)).await?;
            let mut deliveries = Vec::new();
            let letters: Vec<RecordView<'_>> = polled.batches.iter().flat_map(FetchedBatch::records).collect();
            for letter in letters {
                if letter.offset >= end.offset || header(&letter, "group") != Some(group) {
                    continue;
                }
                let origin = origin(&letter).filter(|(name, _)| {
                    counts.get(&name.topic).is_some_and(|count| (0..*count).contains(&name.partition))
                });
                match send_back(admin, producer, &letter, origin).await? {
                    Some(delivery) => deliveries.push(delivery),
                    None => {
                        redriven.skipped += 1;
                        let offset = letter.offset;
                        tracing::warn!("{partition} at offset {offset} is not sent back: its origin no longer exists");
                    }
                }
            }
            for delivery in deliveries {
                delivery.await?;
                redriven.sent += 1;
            }
            let next = consumer.position(&partition, admin.timeout()).await?.min(end.offset);
            consumer.commit(Some(HashMap::from([(partition.clone(), CommittedOffset::new(next))]))).await?;
        }
    }
    Ok(redriven)
}

/// Returns the number of partitions of each topic.
async fn partition_counts(admin: &Admin) -> Result<HashMap<String, i32>> {
    admin.list_topics(true).await?;
    let view = admin.network().view();
    let count = |partitions: usize| i32::try_from(partitions).unwrap_or(i32::MAX);
    Ok(view.topics.values().map(|topic| (topic.name.to_string(), count(topic.partitions.len()))).collect())
}

/// Returns the text of the last header `__dlq.errors.NAME`.
fn header<'a>(letter: &RecordView<'a>, name: &str) -> Option<&'a str> {
    let headers = letter.headers.filter(|header| header.key.strip_prefix(PREFIX) == Some(name.as_bytes()));
    std::str::from_utf8(headers.last()?.value?).ok()
}

/// Returns the partition and the offset of a letter's record.
fn origin(letter: &RecordView<'_>) -> Option<(TopicPartition, Offset)> {
    let partition = TopicPartition::new(header(letter, "topic")?, header(letter, "partition")?.parse().ok()?);
    Some((partition, header(letter, "offset")?.parse().ok()?))
}

/// Sends a letter's record. If the letter lacks it, it is read from its topic. Returns `None` if it is not there any more.
async fn send_back(
    admin: &Admin,
    producer: &Producer,
    letter: &RecordView<'_>,
    origin: Option<(TopicPartition, Offset)>,
) -> Result<Option<Delivery>> {
    let Some((partition, offset)) = origin else { return Ok(None) };
    if header(letter, "omitted").is_none() && (letter.key.is_some() || letter.value.is_some()) {
        return send(producer, &partition, letter).await.map(Some);
    }
    let fetch =
        FetchBatches { partition: partition.clone(), offset, max_bytes: 1, read_committed: false, check_crcs: true };
    let fetched = match fetch.fetch(admin.network(), admin.timeout()).await {
        Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => return Ok(None),
        fetched => fetched?,
    };
    let Some(Ok(size)) = batches(&fetched.batches).next().map(|batch| batch.map(|batch| batch.size_in_bytes())) else {
        return Ok(None);
    };
    let batch = FetchedBatch::new(&Arc::new(partition.clone()), fetched.batches.slice(..size), offset);
    let batch = batch.map_err(|error| ClientError::invalid(format!("{partition} at offset {offset}: {error}")))?;
    let record = batch.as_ref().and_then(|batch| batch.records().next()).filter(|record| record.offset == offset);
    match record {
        Some(record) => send(producer, &partition, &record).await.map(Some),
        None => Ok(None),
    }
}

async fn send(producer: &Producer, partition: &TopicPartition, record: &RecordView<'_>) -> Result<Delivery> {
    let headers: Vec<Header<'_>> = record.headers.filter(|header| !header.key.starts_with(PREFIX)).collect();
    let record = Record {
        topic: &partition.topic,
        partition: Some(partition.partition),
        timestamp: None,
        key: record.key,
        value: record.value,
        headers: &headers,
    };
    producer.send_async(&record).await
}
