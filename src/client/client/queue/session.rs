//! The share session with one broker: builds requests and extracts the records from responses, without I/O.
//!
//! Fetches and acknowledgements share one epoch counter, and must reach the broker in epoch order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_protocol::Str;
use strandline_protocol::messages::share_acknowledge::{self as acknowledge, ShareAcknowledgeRequest};
use strandline_protocol::messages::share_fetch::{
    AcquiredRecords, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use strandline_record::{BatchError, batches};

use super::demand::ShareFetchRequestLimits;
use super::locks::{AcknowledgeType, AcknowledgedRange};
use super::records::WaitingRecords;
use super::{PartitionId, ShareConsumerConfig};
use crate::consumer::FetchedBatch;

/// The epoch that closes a session.
const FINAL_EPOCH: i32 = -1;
/// The acquire mode in which a broker locks no more records than requested.
const RECORD_LIMIT: i8 = 1;

/// The client's state of a share session with one broker.
#[derive(Debug)]
pub(super) struct ShareSession {
    group_id: Str,
    member_id: Str,
    /// The epoch of the next request; 0 opens the session.
    epoch: i32,
    partitions: BTreeSet<PartitionId>,
}

impl ShareSession {
    pub(super) fn new(group_id: &str, member_id: &str) -> ShareSession {
        let group_id = Str::from(group_id);
        let member_id = Str::from(member_id);
        ShareSession { group_id, member_id, epoch: 0, partitions: BTreeSet::new() }
    }

    /// Returns whether a request has been sent to open the session.
    pub(super) fn is_open(&self) -> bool {
        self.epoch != 0
    }

    /// Builds a ShareFetch request for these partitions.
    pub(super) fn fetch(
        &mut self,
        partitions: &BTreeSet<PartitionId>,
        limits: ShareFetchRequestLimits,
        config: &ShareConsumerConfig,
    ) -> ShareFetchRequest {
        // The session remembers its partitions, so the request lists only the changes.
        let added = by_topic(partitions.difference(&self.partitions).map(|partition| (*partition, ())));
        let partition = |(partition_index, ())| FetchPartition { partition_index, ..Default::default() };
        let topics = added.into_iter().map(|(topic_id, partitions)| FetchTopic {
            topic_id,
            partitions: partitions.into_iter().map(partition).collect(),
        });

        let forgotten = by_topic(self.partitions.difference(partitions).map(|partition| (*partition, ())));
        let forgotten = forgotten.into_iter().map(|(topic_id, partitions)| ForgottenTopic {
            topic_id,
            partitions: partitions.into_iter().map(|(index, ())| index).collect(),
        });

        let records = i32::try_from(limits.max_records).unwrap_or(i32::MAX);
        let max_wait = if limits.should_wait { config.max_wait } else { Duration::ZERO };
        let request = ShareFetchRequest {
            group_id: Some(self.group_id.clone()),
            member_id: Some(self.member_id.clone()),
            share_session_epoch: self.next_epoch(),
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: config.max_bytes,
            max_records: records,
            batch_size: records,
            share_acquire_mode: RECORD_LIMIT,
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            ..Default::default()
        };
        self.partitions = partitions.clone();
        request
    }

    /// Builds a ShareAcknowledge request. With `is_last`, it closes the session, which releases all of this member's
    /// records.
    pub(super) fn acknowledge(
        &mut self,
        acknowledgements: &[AcknowledgedRange],
        is_last: bool,
    ) -> ShareAcknowledgeRequest {
        let mut batches: BTreeMap<PartitionId, Vec<acknowledge::AcknowledgementBatch>> = BTreeMap::new();
        for range in acknowledgements {
            batches.entry(range.partition).or_default().push(acknowledge::AcknowledgementBatch {
                first_offset: range.first,
                last_offset: range.last,
                acknowledge_types: vec![range.kind.code()],
                is_handed_back: range.kind == AcknowledgeType::HandBack,
                is_dead_letter: range.kind == AcknowledgeType::DeadLetter,
            });
        }

        let partition = |(partition_index, acknowledgement_batches)| acknowledge::AcknowledgePartition {
            partition_index,
            acknowledgement_batches,
        };
        let topics = by_topic(batches).into_iter().map(|(topic_id, partitions)| acknowledge::AcknowledgeTopic {
            topic_id,
            partitions: partitions.into_iter().map(partition).collect(),
        });

        ShareAcknowledgeRequest {
            group_id: Some(self.group_id.clone()),
            member_id: Some(self.member_id.clone()),
            share_session_epoch: if is_last { FINAL_EPOCH } else { self.next_epoch() },
            is_renew_ack: acknowledgements.iter().any(|range| range.kind == AcknowledgeType::Renew),
            topics: topics.collect(),
        }
    }

    fn next_epoch(&mut self) -> i32 {
        let epoch = self.epoch;
        self.epoch = epoch.checked_add(1).unwrap_or(1);
        epoch
    }
}

/// Groups partitions by topic.
fn by_topic<T>(partitions: impl IntoIterator<Item = (PartitionId, T)>) -> BTreeMap<Uuid, Vec<(i32, T)>> {
    let mut topics: BTreeMap<Uuid, Vec<(i32, T)>> = BTreeMap::new();
    for (partition, value) in partitions {
        topics.entry(partition.topic_id).or_default().push((partition.index, value));
    }
    topics
}

/// Records that are locked for this member and share a delivery count.
#[derive(Debug)]
pub(super) struct LockedRecords {
    pub(super) records: WaitingRecords,
    pub(super) delivery_count: i16,
}

/// An inclusive range of locked offsets whose batch is corrupt.
#[derive(Debug)]
pub(super) struct CorruptRange {
    pub(super) first: Offset,
    pub(super) last: Offset,
    pub(super) error: BatchError,
}

/// The records of one partition in a response.
#[derive(Debug, Default)]
pub(super) struct ShareFetchedRecords {
    pub(super) messages: Vec<LockedRecords>,
    /// Ranges of locked offsets that contain no record.
    pub(super) gaps: Vec<RangeInclusive<Offset>>,
    pub(super) corrupt_ranges: Vec<CorruptRange>,
}

/// Extracts the records in the `acquired` ranges. The response may also contain records that were not acquired.
///
/// Each batch is decompressed to find its records, but stays decompressed only within `decompression_budget` bytes.
pub(super) fn acquired_records(
    partition: &Arc<TopicPartition>,
    records: &Bytes,
    acquired: &[AcquiredRecords],
    mut decompression_budget: usize,
) -> ShareFetchedRecords {
    let mut fetched = ShareFetchedRecords::default();
    let mut position = 0;
    // For each range, the first offset that has not been accounted for yet.
    let mut next_offsets: Vec<Offset> = acquired.iter().map(|range| range.first_offset).collect();
    for batch in batches(records).map_while(std::result::Result::ok) {
        let bytes = records.slice(position..position + batch.size_in_bytes());
        position += batch.size_in_bytes();
        for (range, next_offset) in acquired.iter().zip(&mut next_offsets) {
            let first = batch.base_offset().max(*next_offset);
            let last = batch.last_offset().min(range.last_offset);
            if first > last || batch.is_control() {
                continue;
            }

            let part = match batch.verify_crc().and_then(|()| FetchedBatch::new(partition, bytes.clone(), first)) {
                Ok(part) => part,
                Err(error) => {
                    fetched.corrupt_ranges.push(CorruptRange { first, last, error });
                    *next_offset = last + 1;
                    continue;
                }
            };
            let Some(mut part) = part else { continue };
            let count = part.records().take_while(|record| record.offset <= last).count();
            if count == 0 {
                continue;
            }

            let part = part.split_to(count);
            for record in part.records() {
                if record.offset > *next_offset {
                    fetched.gaps.push(*next_offset..=record.offset - 1);
                }
                *next_offset = record.offset + 1;
            }

            let decompressed_bytes = part.decompressed_bytes();
            let records = if decompressed_bytes > 0 && decompression_budget == 0 {
                WaitingRecords::Deflated(part.deflate())
            } else {
                WaitingRecords::Ready(part)
            };
            decompression_budget = decompression_budget.saturating_sub(decompressed_bytes);
            fetched.messages.push(LockedRecords { records, delivery_count: range.delivery_count });
        }
    }

    for (range, next_offset) in acquired.iter().zip(next_offsets) {
        if next_offset <= range.last_offset {
            fetched.gaps.push(next_offset..=range.last_offset);
        }
    }
    fetched
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions, Codec, Compression};

    use super::*;

    const TOPIC: Uuid = Uuid([1; 16]);

    fn batch(base_offset: Offset, count: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, ..BatchOptions::default() });
        for _ in 0..count {
            builder.append(0, None, Some(b"v"), std::iter::empty());
        }
        builder.build().unwrap().to_vec()
    }

    #[test]
    fn share_fetch_sends_only_partition_changes() {
        let config = ShareConsumerConfig::new("g", ["t".to_owned()]);
        let mut session = ShareSession::new("g", "m");
        let both =
            BTreeSet::from([PartitionId { topic_id: TOPIC, index: 0 }, PartitionId { topic_id: TOPIC, index: 1 }]);
        let first = session.fetch(&both, ShareFetchRequestLimits { max_records: 5, should_wait: true }, &config);
        assert_eq!((first.share_session_epoch, first.topics[0].partitions.len()), (0, 2));
        assert_eq!((first.max_records, first.max_wait_ms), (5, 500));
        let next = session.fetch(
            &BTreeSet::from([PartitionId { topic_id: TOPIC, index: 0 }]),
            ShareFetchRequestLimits { max_records: 5, should_wait: false },
            &config,
        );
        assert_eq!((next.share_session_epoch, next.topics.len(), next.max_wait_ms), (1, 0, 0));
        assert_eq!(next.forgotten_topics_data[0].partitions, [1]);
        let renewal = AcknowledgedRange {
            partition: PartitionId { topic_id: TOPIC, index: 1 },
            first: 3,
            last: 4,
            kind: AcknowledgeType::Renew,
        };
        let acknowledge = session.acknowledge(&[renewal], false);
        assert!(acknowledge.share_session_epoch == 2 && acknowledge.is_renew_ack);
        assert_eq!(acknowledge.topics[0].partitions[0].acknowledgement_batches[0].acknowledge_types, [4]);
        assert_eq!(session.acknowledge(&[], true).share_session_epoch, -1);
    }

    #[test]
    fn jobs_beyond_the_budget_are_decompressed_when_they_are_taken() {
        let mut records = Vec::new();
        for base_offset in [0, 2, 4, 6] {
            let compression = Compression::new(Codec::Zstd);
            let mut builder = BatchBuilder::new(BatchOptions { base_offset, compression, ..BatchOptions::default() });
            for offset in base_offset..base_offset + 2 {
                builder.append(0, None, Some(&[offset as u8; 1000]), std::iter::empty());
            }
            records.extend_from_slice(&builder.build().unwrap());
        }
        let acquired = [AcquiredRecords { first_offset: 1, last_offset: 6, delivery_count: 1 }];
        let found = acquired_records(&Arc::new(TopicPartition::new("t", 0)), &records.into(), &acquired, 3000);
        let is_decompressed = found.messages.iter().map(|message| message.records.decompressed_bytes() > 0);
        assert_eq!(is_decompressed.collect::<Vec<_>>(), [true, true, false, false]);
        assert_eq!(
            found.messages.iter().flat_map(|message| message.records.offsets()).collect::<Vec<_>>(),
            [1, 2, 3, 4, 5, 6]
        );

        let mut values = Vec::new();
        for LockedRecords { records: mut part, .. } in found.messages {
            while !part.is_empty() {
                values.extend(part.split_first().records().map(|record| record.value.unwrap()[0]));
            }
        }
        assert_eq!(values, [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn only_acquired_records_become_jobs_and_missing_offsets_are_gaps() {
        let partition = Arc::new(TopicPartition::new("t", 0));
        let mut damaged = batch(20, 2);
        *damaged.last_mut().unwrap() ^= 1;
        let records: Bytes = [batch(0, 5), batch(8, 3), damaged].concat().into();
        let range =
            |first_offset, last_offset, delivery_count| AcquiredRecords { first_offset, last_offset, delivery_count };
        let acquired = [range(1, 2, 3), range(4, 9, 1), range(21, 21, 1), range(30, 31, 1)];
        let found = acquired_records(&partition, &records, &acquired, 0);
        let messages = found.messages.iter().map(|message| (message.records.offsets(), message.delivery_count));
        assert_eq!(messages.collect::<Vec<_>>(), [(vec![1, 2], 3), (vec![4], 1), (vec![8, 9], 1)]);
        assert_eq!(found.gaps, [5..=7, 30..=31]);
        assert_eq!(found.corrupt_ranges.iter().map(|range| (range.first, range.last)).collect::<Vec<_>>(), [(21, 21)]);
    }
}
