//! Moves pending records to their partitions in a topic that was recreated with another partition count.
//!
//! A record is partitioned when it is sent, by the partition count that the producer knows then. Requests identify a
//! topic by its id, so a recreated topic rejects the record, and the producer learns the new count. The sender then
//! holds the topic's batches until none is in flight, and replaces each batch with one part per new partition.
//!
//! Only the sender switches to the new count, while no record can be appended, so each key's records stay in order.
//! Records with an explicit partition stay in it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::MetadataSnapshot;
use strandline_record::{Batch, BatchBuilder, BatchError, BatchOptions};

use super::delivery::{BatchDeliveryHandle, SplitPosition};
use super::partition_queue::UnsentBatch;
use super::partitioner::partition_of_key;

/// The id and partition count of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicLayout {
    pub(crate) id: Uuid,
    pub(crate) partition_count: usize,
}

impl TopicLayout {
    /// Returns the layout of a topic, if the metadata lists its partitions.
    pub(crate) fn in_view(view: &MetadataSnapshot, topic: &str) -> Option<TopicLayout> {
        let topic = view.topics.get(topic).filter(|topic| !topic.partitions.is_empty())?;
        Some(TopicLayout { id: topic.id, partition_count: topic.partitions.len() })
    }

    /// Returns whether `newer` is a recreated topic with another partition count.
    pub(crate) fn needs_repartition_for(self, newer: TopicLayout) -> bool {
        let has_ids = !self.id.is_zero() && !newer.id.is_zero();
        has_ids && self.id != newer.id && self.partition_count != newer.partition_count
    }
}

/// The indexes of a batch's records whose partition the application chose, as ascending ranges.
#[derive(Debug, Default)]
pub(crate) struct PinnedRecords(Vec<Range<u32>>);

impl PinnedRecords {
    /// Adds an index, which must be the highest so far.
    #[inline]
    pub(crate) fn push(&mut self, index: u32) {
        match self.0.last_mut() {
            Some(last) if last.end == index => last.end += 1,
            _ => self.0.push(index..index + 1),
        }
    }

    /// Adds the indexes of a batch that was merged into this one at index `start`.
    pub(crate) fn append(&mut self, other: &PinnedRecords, start: u32) {
        self.0.extend(other.0.iter().map(|range| range.start + start..range.end + start));
    }

    pub(crate) fn contains(&self, index: u32) -> bool {
        let position = self.0.partition_point(|range| range.end <= index);
        self.0.get(position).is_some_and(|range| range.contains(&index))
    }
}

/// A batch that was partitioned for a deleted topic.
pub(crate) struct DisplacedBatch {
    pub(crate) bytes: Result<Bytes, BatchError>,
    pub(crate) delivery: Arc<BatchDeliveryHandle>,
    pub(crate) pinned: PinnedRecords,
    pub(crate) created_at: Duration,
    pub(crate) reserved_bytes: usize,
}

/// The records of a [`DisplacedBatch`], by their new partition.
pub(super) struct RepartitionedBatch {
    /// The parts, which share the memory that the batch had reserved.
    pub(super) parts: Vec<UnsentBatch>,
    /// The position in `parts` of each record.
    pub(super) positions: Vec<SplitPosition>,
}

impl From<UnsentBatch> for DisplacedBatch {
    fn from(unsent: UnsentBatch) -> DisplacedBatch {
        let UnsentBatch { builder, delivery, pinned, created_at, reserved_bytes, .. } = unsent;
        DisplacedBatch { bytes: builder.build(), delivery, pinned, created_at, reserved_bytes }
    }
}

impl DisplacedBatch {
    /// Distributes the records over `partition_count` partitions.
    pub(super) fn repartition(
        &self,
        config: &ProducerConfig,
        partition_count: usize,
    ) -> Result<RepartitionedBatch, BatchError> {
        let batch = Batch::parse(self.bytes.as_ref().map_err(BatchError::clone)?)?;
        // This producer built the batch, so its size needs no limit.
        let body = batch.body(i32::MAX as usize)?;
        let previous_partition = self.delivery.partition();
        let keyless_partition = previous_partition % i32::try_from(partition_count).unwrap_or(i32::MAX);

        let mut parts = Vec::new();
        let mut part_by_partition = BTreeMap::new();
        let mut positions = Vec::new();
        for (previous_index, record) in (0..).zip(body.iter()) {
            let record = record?;
            let is_pinned = self.pinned.contains(previous_index);
            let partition = if is_pinned {
                previous_partition
            } else {
                partition_of_key(config.partitioner, record.key, partition_count).unwrap_or(keyless_partition)
            };

            let part = *part_by_partition.entry(partition).or_insert_with(|| {
                parts.push(self.empty_part(config, partition));
                parts.len() - 1
            });
            let UnsentBatch { builder, delivery, pinned, .. } = &mut parts[part];
            let index = builder.append(record.timestamp, record.key, record.value, record.headers) as u32;
            delivery.set_records(index + 1);
            if is_pinned {
                pinned.push(index);
            }
            positions.push(SplitPosition { part, index });
        }

        let mut unassigned_bytes = self.reserved_bytes;
        for (remaining_parts, part) in (1..=parts.len()).rev().zip(&mut parts) {
            part.reserved_bytes = unassigned_bytes / remaining_parts;
            unassigned_bytes -= part.reserved_bytes;
        }
        Ok(RepartitionedBatch { parts, positions })
    }

    fn empty_part(&self, config: &ProducerConfig, partition: i32) -> UnsentBatch {
        let options = BatchOptions {
            compression: config.compression,
            transactional: config.transactional.is_some(),
            ..BatchOptions::default()
        };
        UnsentBatch {
            builder: BatchBuilder::new(options),
            delivery: BatchDeliveryHandle::new(self.delivery.topic().into(), partition),
            pinned: PinnedRecords::default(),
            created_at: self.created_at,
            reserved_bytes: 0,
            size_limit: config.batch_size,
        }
    }
}
