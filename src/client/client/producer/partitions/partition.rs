//! The state machine for one partition's batches. It tracks their order, their sequence numbers, and which of them may
//! already be in the log.
//!
//! ```text
//!        sequenced                  retriable error, then a retry
//! queue ──────────> in flight <────────────────────────────────────────> again
//!                       │
//!                       ├── out of sequence, with no older batch pending ──> refused
//!                       └── written, or failed
//! ```
//! Rules for all producers:
//! - A batch that needs a retry is sent before newer batches, alone, and only when no older batch is in flight.
//! - Without idempotence, newer batches wait for a batch that is larger than any written so far, or that has grown
//!   beyond `batch.size`. If that batch had to be split, they would overtake its parts.
//!
//! Rules for an idempotent producer, which writes each record exactly once and in order, or fails it:
//! - A batch gets its sequence number when it is first sent. It keeps its producer id, epoch and sequence number for as
//!   long as it may be in the log, so that the broker can detect a duplicate.
//! - A broker detects duplicates only among a producer's last five batches. At most four batches are therefore sent
//!   after one that is still in flight, even if those four have completed.
//! - The first batch of an epoch is sent alone. A broker that does not know the producer accepts any starting sequence
//!   number, so it would accept the second batch even if the first is missing. The same applies after each failed
//!   attempt, because a new leader or a recreated topic may not know the producer.
//! - After a restart, a broker may remember only the sequence numbers of its last batch. One out-of-sequence rejection
//!   is therefore inconclusive, and the next sequenced batch is sent as well. If that batch is in the log, so are the
//!   batches before it, unless the responses contradict this (see [`PartitionProduceState::on_batch_written`]). If all
//!   batches are rejected, none of them is in the log.
//! - A failed batch may leave a gap in the sequence. New batches wait until a later batch is written, or all are
//!   rejected.
//! - If all batches are rejected, the producer continues with a new epoch, starting at sequence number 0. A rejected
//!   batch is renumbered only if every attempt was rejected. If an attempt got no response, a copy may still arrive, so
//!   the batch fails.
//!
//! Rules for a batch in which the broker has identified invalid records:
//! - The valid records replace the batch, but only if every attempt was rejected. Otherwise they could be duplicated.
//! - With idempotence, the removed records leave a hole in the sequence, so the broker rejects all newer batches too.
//!   The valid records and those batches are renumbered under a new epoch. A sequence number is never reused within an
//!   epoch, because the broker could mistake the batch for a duplicate.
//! - Without idempotence, nothing holds newer batches back. The valid records are resent only if no newer batch was
//!   sent.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, ProducerEpoch, ProducerId, Uuid};
use strandline_record::batch::increment_sequence;
use strandline_record::{Batch, BatchBuilder, BatchError, BatchOptions, BatchProducerFields};

use super::batch_limit::BatchSizeLimit;
use crate::ClientError;
use crate::producer::delivery::{BatchDeliveryHandle, BatchSplitPoint};
use crate::producer::partition_queue::{UnsentBatch, UnsentBatchQueue};
use crate::producer::repartition::{DisplacedBatch, PinnedRecords, TopicLayout};

/// The batch size that every topic is assumed to accept.
const ALWAYS_ACCEPTED_BYTES: usize = 1024;
/// The number of recent batches per producer and partition among which a broker detects duplicates.
const DEDUPLICATION_WINDOW: u64 = 5;

/// The id and epoch of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerIdAndEpoch {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
}

/// A batch's position in its partition's send order. The second field orders the parts of a split batch, by the index
/// of their first record.
type BatchOrderKey = (u64, u32);

/// A fully encoded batch.
pub(crate) struct SealedBatch {
    pub(crate) delivery: Arc<BatchDeliveryHandle>,
    pub(crate) bytes: Bytes,
    pub(crate) record_count: i32,
    pub(super) uncompressed_size: usize,
    /// The monotonic time at which the first record was appended.
    pub(super) created_at: Duration,
    /// The bytes of buffer memory reserved for the batch.
    pub(super) reserved_bytes: usize,
    /// The number of times the batch has been sent, excluding attempts that were rejected because of other records.
    pub(crate) attempts: u32,
    /// Whether the batch may already be in the log, because an attempt got no response or an inconclusive one.
    pub(super) may_be_written: bool,
    /// The topic id in the last attempt, or [`Uuid::ZERO`] if its request identified the topic by name.
    pub(crate) attempted_topic_id: Uuid,
    pinned: PinnedRecords,
    order: BatchOrderKey,
    /// The producer id and epoch under which the sequence number was assigned.
    identity: Option<ProducerIdAndEpoch>,
    base_sequence: i32,
}

impl SealedBatch {
    /// Returns whether the batch has a sequence number.
    pub(super) fn has_sequence(&self) -> bool {
        self.identity.is_some()
    }
}

/// A rejected batch and the broker's error.
pub(super) type RejectedBatch = (SealedBatch, ClientError);

/// A batch that was rejected as out of sequence, and whose outcome a newer batch has revealed.
pub(super) struct SettledBatch {
    pub(super) batch: SealedBatch,
    pub(super) error: ClientError,
    /// Whether the batch is in the log despite the rejection.
    pub(super) is_written: bool,
}

/// The position of a written batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WrittenBatchPosition {
    order: BatchOrderKey,
    /// The offset that follows the batch, if the broker returned one.
    end_offset: Option<Offset>,
}

/// A batch from which invalid records were removed.
struct RecordRemoval {
    order: BatchOrderKey,
    /// The error for the records that fail as a result.
    error: ClientError,
}

/// The send state of one partition.
pub(crate) struct PartitionProduceState {
    pub(crate) queue: Arc<UnsentBatchQueue>,
    /// Whether the partition is in the scheduler's list of partitions with batches.
    pub(super) is_active: bool,
    /// Nothing is sent before this time, on the monotonic clock.
    pub(super) not_before: Duration,
    /// When a batch was last written, on the monotonic clock.
    pub(super) last_written_at: Duration,
    /// Why the last batch was not written.
    pub(super) last_error: Option<ClientError>,
    pub(super) size_limit: BatchSizeLimit,
    /// Batches that were merged into others and that the scheduler has not collected yet.
    pub(super) coalesced: Vec<Arc<BatchDeliveryHandle>>,
    /// Batches waiting to be retried, in order.
    retry_queue: VecDeque<SealedBatch>,
    /// Batches rejected as out of sequence, in order. All other batches are newer.
    out_of_sequence: Vec<RejectedBatch>,
    in_flight: BTreeSet<BatchOrderKey>,
    /// The broker to which the in-flight batches were sent.
    leader: NodeId,
    next_order: u64,
    identity: Option<ProducerIdAndEpoch>,
    next_sequence: i32,
    /// Whether the broker knows the producer: a batch was written under `identity`, and no attempt has failed since.
    is_producer_known: bool,
    newest_written: Option<WrittenBatchPosition>,
    /// The newest sequenced batch that has failed. Cleared once a newer batch is written.
    sequence_gap: Option<BatchOrderKey>,
    /// The oldest batch of this epoch from which invalid records were removed.
    removed_records: Option<RecordRemoval>,
    /// The newest batch that was ever sent.
    last_sent: BatchOrderKey,
    /// The largest batch size that the topic is known to accept.
    accepted_bytes: usize,
    /// The batch in flight that newer batches wait for, because it may be too large.
    size_probe: Option<BatchOrderKey>,
}

/// The inputs to [`PartitionProduceState::next_action`].
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchDrainContext {
    /// The time on the monotonic clock.
    pub(super) now: Duration,
    /// `linger.ms`
    pub(super) linger: Duration,
    /// Whether batches are sent without waiting for `linger.ms`.
    pub(super) skips_linger: bool,
    /// The partition's leader.
    pub(super) leader: NodeId,
    /// Whether batches get sequence numbers.
    pub(super) idempotent: bool,
    /// The producer id and epoch for new batches; `None` if no new batch can be sent.
    pub(super) identity: Option<ProducerIdAndEpoch>,
}

/// The next action for a partition.
pub(super) enum PartitionSendAction {
    /// Send this batch.
    Batch(SealedBatch),
    /// Wait, until this time if it is known.
    Wait(Option<Duration>),
    /// A new batch is ready, but the producer has no id and epoch.
    NeedsIdentity,
    /// A batch could not be built.
    Failed(Arc<BatchDeliveryHandle>, usize, BatchError),
}

impl PartitionProduceState {
    pub(super) fn new(queue: Arc<UnsentBatchQueue>) -> PartitionProduceState {
        PartitionProduceState {
            queue,
            is_active: false,
            not_before: Duration::ZERO,
            last_written_at: Duration::ZERO,
            last_error: None,
            size_limit: BatchSizeLimit::default(),
            coalesced: Vec::new(),
            retry_queue: VecDeque::new(),
            out_of_sequence: Vec::new(),
            in_flight: BTreeSet::new(),
            leader: -1,
            next_order: 0,
            identity: None,
            next_sequence: 0,
            is_producer_known: false,
            newest_written: None,
            sequence_gap: None,
            removed_records: None,
            last_sent: (0, 0),
            accepted_bytes: ALWAYS_ACCEPTED_BYTES,
            size_probe: None,
        }
    }

    /// Returns `topic-partition`.
    pub(super) fn name(&self) -> String {
        format!("{}-{}", self.queue.topic, self.queue.partition)
    }

    /// Returns whether every batch that was sent has been written or has failed.
    pub(super) fn is_idle(&self) -> bool {
        self.retry_queue.is_empty() && self.out_of_sequence.is_empty() && self.in_flight.is_empty()
    }

    /// Returns whether the partition can continue only under a new epoch.
    pub(super) fn needs_epoch(&self) -> bool {
        self.has_gap() && self.retry_queue.is_empty() && self.in_flight.is_empty()
    }

    /// Returns whether the next sequence number may differ from the one the broker expects.
    pub(super) fn has_gap(&self) -> bool {
        self.sequence_gap.is_some() || self.removed_records.is_some() || !self.out_of_sequence.is_empty()
    }

    /// Returns the producer id and epoch under which the partition's batches are sequenced.
    pub(super) fn identity(&self) -> Option<ProducerIdAndEpoch> {
        self.identity
    }

    /// Returns the next batch to send.
    pub(super) fn next_action(&mut self, context: &BatchDrainContext) -> PartitionSendAction {
        if context.now < self.not_before {
            return PartitionSendAction::Wait(Some(self.not_before));
        }
        // Wait for the old leader's responses, because the new leader may be missing the in-flight batches.
        if context.idempotent && !self.in_flight.is_empty() && self.leader != context.leader {
            return PartitionSendAction::Wait(None);
        }
        self.leader = context.leader;

        // Retries go before new batches, but only after all older batches have completed, which preserves the order.
        if let Some(first) = self.retry_queue.front() {
            if self.in_flight.first().is_some_and(|oldest| *oldest < first.order) {
                return PartitionSendAction::Wait(None);
            }
            if let Some(mut sealed) = self.retry_queue.pop_front() {
                sealed.attempts += 1;
                self.last_sent = self.last_sent.max(sealed.order);
                self.in_flight.insert(sealed.order);
                return PartitionSendAction::Batch(sealed);
            }
        }

        // New batches must wait for a sequence gap to be closed, and for a batch that may have to be split.
        if self.has_gap() || self.size_probe.is_some() {
            return PartitionSendAction::Wait(None);
        }
        if context.idempotent {
            match context.identity {
                None => {
                    return match self.queue.next_batch_at(context.linger, context.skips_linger) {
                        Some(due) if due <= context.now => PartitionSendAction::NeedsIdentity,
                        due => PartitionSendAction::Wait(due),
                    };
                }
                // Batches sent under the previous id or epoch must complete first.
                Some(identity) if self.identity != Some(identity) => {
                    if !self.in_flight.is_empty() {
                        return PartitionSendAction::Wait(None);
                    }
                    self.identity = Some(identity);
                    self.next_sequence = 0;
                    self.is_producer_known = false;
                }
                // A broker that does not know the producer accepts any sequence number, so send one batch at a time.
                Some(_) if !self.is_producer_known && !self.in_flight.is_empty() => {
                    return PartitionSendAction::Wait(None);
                }
                Some(_) if self.is_window_full() => return PartitionSendAction::Wait(None),
                Some(_) => {}
            }
        }

        let Some(mut waiting) = self.queue.take(context.now, context.linger, context.skips_linger) else {
            return PartitionSendAction::Wait(self.queue.next_batch_at(context.linger, context.skips_linger));
        };
        self.coalesced = self.queue.coalesce(&mut waiting);
        self.seal_batch(waiting)
    }

    /// Changes the batch size limit, and applies it to the queue.
    pub(super) fn update_size_limit(&mut self, update: impl FnOnce(&mut BatchSizeLimit)) {
        update(&mut self.size_limit);
        self.queue.size_limit.store(self.size_limit.bytes(), Ordering::Relaxed);
    }

    /// Returns whether a new batch would make the broker forget the oldest batch in flight, which may need a retry.
    ///
    /// The parts of a split batch need no counting, because they are sent only when no older batch is in flight.
    fn is_window_full(&self) -> bool {
        self.in_flight.first().is_some_and(|(oldest, _)| self.next_order - oldest >= DEDUPLICATION_WINDOW)
    }

    /// Assigns the batch its sequence numbers, encodes it, and marks it as in flight.
    fn seal_batch(&mut self, unsent: UnsentBatch) -> PartitionSendAction {
        let UnsentBatch { mut builder, delivery, pinned, created_at, reserved_bytes, .. } = unsent;
        let record_count = builder.record_count();
        let uncompressed_size = builder.uncompressed_size();

        let identity = self.identity;
        let base_sequence = self.next_sequence;
        if let Some(ProducerIdAndEpoch { id, epoch }) = identity {
            builder.set_producer(BatchProducerFields { id, epoch, base_sequence });
        }
        let bytes = match builder.build() {
            Ok(bytes) => bytes,
            Err(error) => return PartitionSendAction::Failed(delivery, reserved_bytes, error),
        };
        self.queue.record_compression_ratio(uncompressed_size, bytes.len());

        // The second component orders the parts if the batch is split later.
        let order = (self.next_order, 0);
        self.next_order += 1;
        self.last_sent = order;
        self.next_sequence = increment_sequence(base_sequence, record_count);
        self.in_flight.insert(order);

        PartitionSendAction::Batch(SealedBatch {
            delivery,
            bytes,
            record_count,
            uncompressed_size,
            created_at,
            reserved_bytes,
            attempts: 1,
            may_be_written: false,
            attempted_topic_id: Uuid::ZERO,
            pinned,
            order,
            identity,
            base_sequence,
        })
    }

    /// Holds back newer batches while this one is in flight, if it may have to be split.
    pub(super) fn hold_if_it_may_split(&mut self, sealed: &SealedBatch, is_grown: bool) {
        if sealed.record_count > 1 && (is_grown || sealed.bytes.len() > self.accepted_bytes) {
            self.size_probe = self.size_probe.max(Some(sealed.order));
        }
    }

    /// Marks a batch as no longer in flight, whatever its result.
    pub(super) fn remove_in_flight(&mut self, sealed: &SealedBatch) {
        self.in_flight.remove(&sealed.order);
        self.size_probe.take_if(|order| *order == sealed.order);
    }

    /// Records the acknowledgement of a batch, which took `elapsed` including any throttle time.
    pub(super) fn on_acknowledged(&mut self, now: Duration, sealed: &SealedBatch, elapsed: Duration) {
        self.last_written_at = now;
        self.update_size_limit(|limit| limit.on_acknowledged(sealed.uncompressed_size, elapsed));
    }

    /// Records that a batch is in the log. Returns the older rejected batches, which its success settles.
    ///
    /// A broker that has forgotten the producer accepts a batch without its predecessors. A rejected batch therefore
    /// counts as written only if no newer batch has overtaken it and the offsets leave room for its records. If the
    /// broker forgets the producer while responses are being lost, other producers' records in that offset range can
    /// hide the gap.
    pub(super) fn on_batch_written(&mut self, sealed: &SealedBatch, base_offset: Option<Offset>) -> Vec<SettledBatch> {
        self.accepted_bytes = self.accepted_bytes.max(sealed.bytes.len());
        if !sealed.has_sequence() {
            return Vec::new();
        }

        self.is_producer_known |= sealed.identity == self.identity;
        self.sequence_gap = self.sequence_gap.filter(|gap| *gap > sealed.order);
        let previous_order = self.newest_written.map(|written| written.order);
        let previous_end = self.newest_written.and_then(|written| written.end_offset);
        let end_offset = base_offset.map(|offset| offset.saturating_add(sealed.record_count.into()));
        self.newest_written = self.newest_written.max(Some(WrittenBatchPosition { order: sealed.order, end_offset }));

        let rejected_records: i64 = self.out_of_sequence.iter().map(|(older, _)| i64::from(older.record_count)).sum();
        let rejected_records_fit =
            previous_end.zip(base_offset).is_none_or(|(end, base)| base - end >= rejected_records);
        let mut outcomes = Vec::with_capacity(self.out_of_sequence.len());
        for (older, error) in self.out_of_sequence.drain(..) {
            let is_written = older.may_be_written && rejected_records_fit && Some(older.order) > previous_order;
            outcomes.push(SettledBatch { batch: older, error, is_written });
        }
        outcomes
    }

    /// Returns whether no older batch is in flight or waiting for a retry.
    pub(super) fn is_oldest(&self, sealed: &SealedBatch) -> bool {
        let is_newer = |order: Option<&BatchOrderKey>| order.is_none_or(|order| *order > sealed.order);
        is_newer(self.in_flight.first()) && is_newer(self.retry_queue.front().map(|first| &first.order))
    }

    /// Queues a batch to be sent again.
    pub(super) fn queue_retry(&mut self, sealed: SealedBatch) {
        let at = self.retry_queue.partition_point(|other| other.order < sealed.order);
        self.retry_queue.insert(at, sealed);
        self.is_producer_known = false;
    }

    /// Sets aside the oldest batch, which the broker rejected as out of sequence.
    pub(super) fn set_aside_out_of_sequence(&mut self, sealed: SealedBatch, error: ClientError) {
        self.out_of_sequence.push((sealed, error));
    }

    /// Records that a batch has failed, which may leave a gap in the log's sequence numbers.
    pub(super) fn on_batch_failed(&mut self, sealed: &SealedBatch) {
        if sealed.has_sequence() {
            self.sequence_gap = self.sequence_gap.max(Some(sealed.order));
        }
    }

    /// Switches to a new producer id or epoch, once no batch is in flight or waiting for a retry. Renumbers the
    /// rejected batches, except for those that may be in the log or were overtaken by a newer batch, which are
    /// returned.
    pub(super) fn reset_sequence(&mut self, identity: ProducerIdAndEpoch) -> Vec<RejectedBatch> {
        debug_assert!(self.retry_queue.is_empty() && self.in_flight.is_empty());
        self.identity = Some(identity);
        self.next_sequence = 0;
        self.is_producer_known = false;
        self.sequence_gap = None;
        self.removed_records = None;

        let newest_written_order = self.newest_written.map(|written| written.order);
        let must_fail =
            |(sealed, _): &RejectedBatch| sealed.may_be_written || Some(sealed.order) < newest_written_order;
        let (failed, unwritten): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.out_of_sequence).into_iter().partition(must_fail);

        for (mut sealed, _) in unwritten {
            // Parsing cannot fail, because this producer built the batch.
            if let Ok(batch) = Batch::parse(&sealed.bytes) {
                sealed.bytes = batch.with_producer(identity.id, identity.epoch, self.next_sequence);
            }
            sealed.identity = Some(identity);
            sealed.base_sequence = self.next_sequence;
            self.next_sequence = increment_sequence(self.next_sequence, sealed.record_count);
            self.retry_queue.push_back(sealed);
        }
        failed
    }

    /// Takes the batches that were sent, are not in flight, and were created before `oldest`.
    pub(super) fn take_older(&mut self, oldest: Duration) -> Vec<SealedBatch> {
        let mut old = Vec::new();
        while self.out_of_sequence.first().is_some_and(|(sealed, _)| sealed.created_at < oldest) {
            old.push(self.out_of_sequence.remove(0).0);
        }
        while self.retry_queue.front().is_some_and(|sealed| sealed.created_at < oldest) {
            old.extend(self.retry_queue.pop_front());
        }
        old.iter().for_each(|sealed| self.on_batch_failed(sealed));
        old
    }

    pub(super) fn has_batches_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Takes the batches that were sent to the predecessor of the recreated topic `layout`, in order. A batch that the
    /// new topic may already contain stays, because only its sequence number keeps it from being written twice.
    pub(super) fn take_displaced(&mut self, layout: TopicLayout) -> Vec<DisplacedBatch> {
        debug_assert!(self.in_flight.is_empty());
        let exists = (self.queue.partition as usize) < layout.partition_count;
        let may_be_in_new_topic = |sealed: &SealedBatch| {
            exists && sealed.may_be_written && [Uuid::ZERO, layout.id].contains(&sealed.attempted_topic_id)
        };

        let rejected = self.out_of_sequence.extract_if(.., |(sealed, _)| !may_be_in_new_topic(sealed));
        let mut displaced: Vec<SealedBatch> = rejected.map(|(sealed, _)| sealed).collect();
        for sealed in std::mem::take(&mut self.retry_queue) {
            if may_be_in_new_topic(&sealed) {
                self.retry_queue.push_back(sealed);
            } else {
                displaced.push(sealed);
            }
        }
        self.is_producer_known = false;

        // A broker accepts any first sequence number from an unknown producer, except in a transaction, where it must
        // be 0. If the deleted topic has acknowledged some of a transaction's records, the transaction rightly fails.
        let is_first = |sealed: &SealedBatch| sealed.identity == self.identity && sealed.base_sequence == 0;
        let is_transactional =
            |sealed: &SealedBatch| Batch::parse(&sealed.bytes).is_ok_and(|batch| batch.is_transactional());
        if self.is_idle() && displaced.first().is_some_and(|first| is_first(first) && is_transactional(first)) {
            self.next_sequence = 0;
        }
        displaced.into_iter().map(DisplacedBatch::from).collect()
    }

    /// Returns when the oldest batch that is not in flight was created.
    pub(super) fn oldest_created_at(&self) -> Option<Duration> {
        let refused = self.out_of_sequence.first().map(|(sealed, _)| sealed.created_at);
        let retried = self.retry_queue.front().map(|sealed| sealed.created_at);
        refused.into_iter().chain(retried).chain(self.queue.oldest_created_at()).min()
    }

    /// Returns whether the valid records of a rejected batch can be resent without duplicating or reordering them.
    pub(super) fn can_resend(&self, sealed: &SealedBatch) -> bool {
        !sealed.may_be_written && (sealed.has_sequence() || sealed.order == self.last_sent)
    }

    /// Records that this batch will not be resent with its sequence numbers, because it contains invalid records.
    pub(super) fn note_removed_records(&mut self, sealed: &SealedBatch, error: ClientError) {
        if sealed.has_sequence() && self.removal_error_before(sealed).is_none() {
            self.removed_records = Some(RecordRemoval { order: sealed.order, error });
        }
    }

    /// Returns the reason for a hole in the sequence at or before this batch.
    pub(super) fn removal_error_before(&self, sealed: &SealedBatch) -> Option<&ClientError> {
        let RecordRemoval { order, error } = self.removed_records.as_ref()?;
        (*order <= sealed.order).then_some(error)
    }

    /// Sets aside the batches behind a hole for the next epoch. Call this before
    /// [`PartitionProduceState::next_action`]: a broker that does not know the producer would accept them out of order.
    pub(super) fn set_aside_after_removal(&mut self) {
        while let Some(first) = self.retry_queue.front()
            && !first.may_be_written
            && self.in_flight.first().is_none_or(|oldest| *oldest > first.order)
            && let Some(error) = self.removal_error_before(first).cloned()
            && let Some(sealed) = self.retry_queue.pop_front()
        {
            self.out_of_sequence.push((sealed, error));
        }
    }
}

impl From<SealedBatch> for DisplacedBatch {
    fn from(sealed: SealedBatch) -> DisplacedBatch {
        let SealedBatch { bytes, delivery, pinned, created_at, reserved_bytes, .. } = sealed;
        DisplacedBatch { bytes: Ok(bytes), delivery, pinned, created_at, reserved_bytes }
    }
}

impl SealedBatch {
    /// Splits the batch into two that share its position and its sequence numbers. Neither part may be empty. The
    /// second part takes over the reserved memory.
    pub(super) fn split(
        &self,
        split_point: BatchSplitPoint,
        options: BatchOptions,
    ) -> Result<[SealedBatch; 2], BatchError> {
        let first_count = split_point.count() as i32;
        let counts = [first_count, self.record_count - first_count];
        let sequences = [self.base_sequence, increment_sequence(self.base_sequence, first_count)];
        let mut builders = sequences.map(|base_sequence| {
            let producer = match self.identity {
                Some(ProducerIdAndEpoch { id, epoch }) => BatchProducerFields { id, epoch, base_sequence },
                None => BatchProducerFields::NONE,
            };
            BatchBuilder::new(BatchOptions { producer, ..options })
        });

        let batch = Batch::parse(&self.bytes)?;
        // This producer built the batch, so its size needs no limit.
        let body = batch.body(i32::MAX as usize)?;
        let mut pinned = <[PinnedRecords; 2]>::default();
        for (index, record) in (0..).zip(body.iter()) {
            let record = record?;
            let position = split_point.locate(index);
            builders[position.part].append(record.timestamp, record.key, record.value, record.headers);
            if self.pinned.contains(index) {
                pinned[position.part].push(position.index);
            }
        }

        let uncompressed_sizes = builders.each_ref().map(BatchBuilder::uncompressed_size);
        let [first, second] = builders;
        let bytes = [first.build()?, second.build()?];
        let orders = [self.order, (self.order.0, self.order.1 + split_point.count())];
        let deliveries = self.delivery.split(split_point);
        Ok([0, 1].map(|part| SealedBatch {
            delivery: deliveries[part].clone(),
            bytes: bytes[part].clone(),
            record_count: counts[part],
            uncompressed_size: uncompressed_sizes[part],
            reserved_bytes: [0, self.reserved_bytes][part],
            pinned: std::mem::take(&mut pinned[part]),
            order: orders[part],
            base_sequence: sequences[part],
            ..*self
        }))
    }
}
