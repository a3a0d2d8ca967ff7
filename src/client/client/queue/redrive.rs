//! Redrives a group's dead letters: sends them back to the partitions they came from.
//!
//! A dead letter records its origin in the `__dlq.errors.*` headers, whether a worker or the broker wrote it. Progress
//! through the dead-letter topic is committed to the consumer group `GROUP.redrive`, so a later call sends only new
//! letters. Each call joins that group, so concurrent calls share the partitions. Its offsets do not
//! expire, because a later call would then resend the old letters.
//!
//! Crash: the offset is committed after the brokers have acknowledged the records. The last letters may be sent twice.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_admin::Admin;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::ConfigValues;
use strandline_network::fetch::FetchBatchesRequest;
use strandline_network::offsets::CommittedOffset;
use strandline_protocol::ErrorCode;
use strandline_record::{Header, RecordView, batches};

use super::other_readers::OtherReaders;
use crate::consumer::{Consumer, FetchedBatch, RebalanceEvent};
use crate::producer::{Producer, ProducerRecord};
use crate::{ClientError, ConnectionFactory, Result};

/// The prefix of the headers that a dead letter adds to the original record's headers.
const PREFIX: &[u8] = b"__dlq.errors.";
/// The header that marks a resent record. Its value is the group for which the record was resent.
pub(super) const MARKER_HEADER: &str = "__dlq.redrive.group";
/// How long the brokers keep a redrive's progress: a century.
const PROGRESS_RETENTION: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The consumer configuration for [`redrive`].
pub const CONSUMER: [(&str, &str); 7] = [
    // Only a member of a classic group can choose the retention of its offsets.
    ("group.protocol", "classic"),
    ("auto.offset.reset", "earliest"),
    ("enable.auto.commit", "false"),
    ("allow.auto.create.topics", "false"),
    ("isolation.level", "read_committed"),
    // After an interrupted call, the next call waits this long for the old member's session to expire.
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "500"),
];
/// The configuration for a producer of dead letters. The limits are high, so that only the topic restricts the record
/// size.
pub const LETTERS: [(&str, &str); 2] = [("max.request.size", "104857600"), ("buffer.memory", "134217728")];
/// The producer configuration for [`redrive`]. A record may fit its topic's size limit only when compressed, and every
/// client supports gzip.
pub const PRODUCER: [(&str, &str); 4] = [LETTERS[0], LETTERS[1], ("compression.type", "gzip"), ("linger.ms", "0")];
/// Errors with which a topic permanently rejects a single record.
const REFUSALS: [ErrorCode; 3] =
    [ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::RECORD_LIST_TOO_LARGE, ErrorCode::INVALID_RECORD];

/// The result of [`redrive`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeadLetterRedriveReport {
    /// The number of letters that were sent back.
    pub sent: u64,
    /// The number of letters that were skipped, because their partition was deleted or rejected them, or because they
    /// contain no copy of their record and the original was deleted.
    pub skipped: u64,
}

/// Returns the id of the consumer group that tracks the redrive progress of `group`.
pub fn progress_group(group: &str) -> String {
    format!("{group}.redrive")
}

/// Creates the consumer for [`redrive`]. `values` must include the [`CONSUMER`] configuration and the group id from
/// [`progress_group`].
///
/// # Errors
/// The errors of [`Consumer::new`].
pub fn consumer(connector: ConnectionFactory, values: &ConfigValues) -> Result<Consumer> {
    Consumer::with_offset_retention(connector, values, Some(PROGRESS_RETENTION))
}

/// Sends the dead letters of `group` in `topic` back to their origins, with a consumer from [`consumer`].
///
/// # Errors
/// Any error from reading, writing or committing. The next call resumes after the last commit.
pub fn redrive<'a>(
    admin: &'a Admin,
    consumer: &'a mut Consumer,
    producer: &'a Producer,
    group: &'a str,
    topic: &'a str,
) -> BoxFuture<'a, Result<DeadLetterRedriveReport>> {
    Box::pin(async move {
        let partition_counts = partition_counts(admin).await?;
        let Some(count) = partition_counts.get(topic) else {
            return Err(ClientError::kafka(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                format!("dead-letter topic {topic}"),
            ));
        };

        let latest = (0..*count).map(|index| (TopicPartition::new(topic, index), strandline_network::offsets::LATEST));
        // Stop at the current end offsets, so that a message that fails again is not redriven in a loop.
        let end_offsets = consumer.list_offsets(&latest.collect()).await?;
        let end_offsets = end_offsets.into_iter().map(|(partition, end)| (partition, end.offset)).collect();

        let mut redrive = DeadLetterRedrive {
            admin,
            producer,
            group,
            partition_counts,
            end_offsets,
            other_readers: OtherReaders::default(),
            report: DeadLetterRedriveReport::default(),
        };
        consumer.subscribe([topic])?;
        let result = redrive.run(consumer).await;
        consumer.unsubscribe().await;
        result.map(|()| redrive.report)
    })
}

/// One call of [`redrive`].
struct DeadLetterRedrive<'a> {
    admin: &'a Admin,
    producer: &'a Producer,
    group: &'a str,
    /// The number of partitions of each topic.
    partition_counts: HashMap<String, i32>,
    /// The end offsets of the dead-letter topic when the call started.
    end_offsets: HashMap<TopicPartition, Offset>,
    other_readers: OtherReaders,
    report: DeadLetterRedriveReport,
}

impl DeadLetterRedrive<'_> {
    /// Redrives the letters in the partitions assigned to this member.
    async fn run(&mut self, consumer: &mut Consumer) -> Result<()> {
        let mut is_assigned = false;
        while !(is_assigned && self.is_at_end(consumer).await?) {
            let polled = consumer.poll(None, Duration::from_millis(100)).await?;
            if let Some(event) = polled.events.last() {
                is_assigned = matches!(event, RebalanceEvent::Assigned(_));
            }

            let mut offsets = HashMap::new();
            let sent = self.send_all(&polled.batches, &mut offsets).await;
            // Commit even after an error, so that the next call does not resend the letters that succeeded.
            if !offsets.is_empty() {
                consumer.commit(Some(offsets)).await?;
            }
            sent?;
        }
        Ok(())
    }

    fn end(&self, partition: &TopicPartition) -> Offset {
        self.end_offsets.get(partition).copied().unwrap_or(0)
    }

    async fn is_at_end(&self, consumer: &mut Consumer) -> Result<bool> {
        for partition in consumer.assignment() {
            if consumer.position(&partition, self.admin.timeout()).await? < self.end(&partition) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends the letters one at a time, stopping at the first failure. Adds the offsets to commit to `offsets`.
    async fn send_all(
        &mut self,
        batches: &[FetchedBatch],
        offsets: &mut HashMap<TopicPartition, CommittedOffset>,
    ) -> Result<()> {
        for batch in batches {
            let partition = TopicPartition::clone(batch.partition());
            let end = self.end(&partition);
            let letters: Vec<RecordView<'_>> = batch.records().filter(|letter| letter.offset < end).collect();
            for letter in letters {
                if header(&letter, "group") == Some(self.group) {
                    self.send_one(&partition, &letter).await?;
                }
                offsets.insert(partition.clone(), CommittedOffset::new(letter.offset + 1));
            }
        }
        Ok(())
    }

    /// Resends one dead letter to its original partition. Skips it if that partition is gone, if neither a copy nor the
    /// original record exists, or if the broker rejects it.
    async fn send_one(&mut self, partition: &TopicPartition, letter: &RecordView<'_>) -> Result<()> {
        let origin = origin(letter).filter(|(name, _)| {
            self.partition_counts.get(&name.topic).is_some_and(|count| (0..*count).contains(&name.partition))
        });

        if let Some((origin, _)) = &origin {
            self.other_readers.warn(self.admin, self.group, &origin.topic).await;
        }

        let reason = match send_back(self.admin, self.producer, self.group, letter, origin).await {
            Ok(true) => {
                self.report.sent += 1;
                return Ok(());
            }
            Ok(false) => "its origin no longer exists".to_owned(),
            Err(error) if error.code().is_some_and(|code| REFUSALS.contains(&code)) => error.to_string(),
            Err(error) => return Err(error),
        };

        self.report.skipped += 1;
        tracing::warn!("{partition} at offset {} is not sent back: {reason}", letter.offset);
        Ok(())
    }
}

/// Returns the number of partitions of each topic.
async fn partition_counts(admin: &Admin) -> Result<HashMap<String, i32>> {
    admin.list_all_topics().await?;
    let view = admin.network().view();
    let count = |partitions: usize| i32::try_from(partitions).unwrap_or(i32::MAX);
    Ok(view.topics.values().map(|topic| (topic.name.to_string(), count(topic.partitions.len()))).collect())
}

/// Returns the index of the first header that this letter added. If the original record was itself a dead letter,
/// earlier headers have the same prefix.
fn original_headers(letter: &RecordView<'_>) -> usize {
    let keys: Vec<&[u8]> = letter.headers.map(|header| header.key).collect();
    keys.iter().rposition(|key| key.strip_prefix(PREFIX) == Some("topic".as_bytes())).unwrap_or(0)
}

/// Returns the value of the header `__dlq.errors.NAME` that this letter added.
fn header<'a>(letter: &RecordView<'a>, name: &str) -> Option<&'a str> {
    let added = letter.headers.skip(original_headers(letter));
    let headers = added.filter(|header| header.key.strip_prefix(PREFIX) == Some(name.as_bytes()));
    std::str::from_utf8(headers.last()?.value?).ok()
}

/// Returns the partition and offset of a letter's original record.
fn origin(letter: &RecordView<'_>) -> Option<(TopicPartition, Offset)> {
    let partition = TopicPartition::new(header(letter, "topic")?, header(letter, "partition")?.parse().ok()?);
    Some((partition, header(letter, "offset")?.parse().ok()?))
}

/// Resends a letter's original record, reading it from its topic if the letter has no complete copy. Returns `false` if
/// `origin` is `None`, or if there is no copy and the original no longer exists.
async fn send_back(
    admin: &Admin,
    producer: &Producer,
    group: &str,
    letter: &RecordView<'_>,
    origin: Option<(TopicPartition, Offset)>,
) -> Result<bool> {
    let Some((partition, offset)) = origin else { return Ok(false) };
    let has_copy = header(letter, "omitted").is_none() && (letter.key.is_some() || letter.value.is_some());
    // A broker's dead letters omit the original headers. Only a broker's messages start with "Offset ".
    let lacks_headers = header(letter, "message").is_some_and(|reason| reason.starts_with("Offset "));
    let batch = if has_copy && !lacks_headers { None } else { batch_at(admin, &partition, offset).await? };

    // If the topic was recreated, a different record may be at this offset.
    let timestamp = header(letter, "timestamp").and_then(|text| text.parse::<i64>().ok());
    let is_original = |record: &RecordView<'_>| {
        let is_copied = !has_copy || (record.key, record.value) == (letter.key, letter.value);
        record.offset == offset && is_copied && timestamp.is_none_or(|timestamp| timestamp == record.timestamp)
    };

    if let Some(record) = batch.as_ref().and_then(|batch| batch.records().next()).filter(is_original) {
        let headers: Vec<Header<'_>> = record.headers.collect();
        return send_copy(producer, group, &partition, record.key, record.value, &headers).await.map(|()| true);
    }

    if has_copy {
        let own_header_count = original_headers(letter);
        let kept = letter
            .headers
            .enumerate()
            .filter(|(index, header)| *index < own_header_count || !header.key.starts_with(PREFIX));
        let headers: Vec<Header<'_>> = kept.map(|(_, header)| header).collect();
        let key = if header(letter, "keyless").is_some() { None } else { letter.key };
        send_copy(producer, group, &partition, key, letter.value, &headers).await?;
    }
    Ok(has_copy)
}

/// Returns the records of one batch starting at `offset`, or `None` if the log does not contain that offset.
async fn batch_at(admin: &Admin, partition: &TopicPartition, offset: Offset) -> Result<Option<FetchedBatch>> {
    let fetch = FetchBatchesRequest {
        partition: partition.clone(),
        offset,
        max_bytes: 1,
        read_committed: false,
        check_crcs: true,
    };

    let fetched = match fetch.fetch(admin.network(), admin.timeout()).await {
        Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => return Ok(None),
        fetched => fetched?,
    };

    let Some(Ok(first)) = batches(&fetched.batches).next() else { return Ok(None) };
    let bytes = fetched.batches.slice(..first.size_in_bytes());
    let batch = FetchedBatch::new(&Arc::new(partition.clone()), bytes, offset);
    batch.map_err(|error| ClientError::invalid(format!("{partition} at offset {offset}: {error}")))
}

/// Sends a record with a marker for `group`, which replaces the marker of an earlier redrive.
async fn send_copy(
    producer: &Producer,
    group: &str,
    partition: &TopicPartition,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &[Header<'_>],
) -> Result<()> {
    let marker = Header { key: MARKER_HEADER.as_bytes(), value: Some(group.as_bytes()) };
    let mut headers = headers.to_vec();
    headers.retain(|header| header.key != marker.key);
    headers.push(marker);

    let record = ProducerRecord {
        topic: &partition.topic,
        partition: Some(partition.partition),
        timestamp: None,
        key,
        value,
        headers: &headers,
    };
    producer.send_async(&record).await?.await?;
    Ok(())
}
