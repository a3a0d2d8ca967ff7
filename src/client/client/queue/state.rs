//! Buffers prefetched records and chooses the next message. An I/O-free state machine.
//!
//! When a member crashes, every record it has locked loses a delivery attempt, so a poison record would exhaust the
//! attempts of other records too. A *suspect*, meaning a record that has used half of its attempts, is therefore
//! isolated:
//!
//! ```text
//! when it arrives           fetching pauses, and the other prefetched records are handed back
//! before it is taken        pending fetches and acknowledgements complete
//! until it is acknowledged  records are fetched only for waiting callers
//! ```

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Uuid};
use strandline_protocol::ErrorCode;
use tokio::task::JoinHandle;

use super::delivery_limit::DeliveryLimit;
use super::demand::{ShareFetchDemand, ShareFetchRequestLimits};
use super::locks::{AcknowledgeType, AcquisitionLocks};
use super::records::WaitingRecords;
use super::releases::ReleasedRecords;
use super::{PartitionId, ShareConsumerRecord, ShareConsumerRecordId, ShareRecordOutcome, ShareRecordOutcomeCounts};
use crate::ClientError;
use crate::consumer::batch::DECOMPRESSED_BUDGET;

/// How long a prefetched record waits for a caller before it is handed back to the group.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// No fetch is sent while the prefetched records contain this many bytes.
const PREFETCH_BUDGET: usize = 16 << 20;
/// The maximum time a suspect is held back while waiting for slow brokers to respond.
const ISOLATION_TIMEOUT: Duration = Duration::from_millis(750);

#[derive(Debug, Default)]
pub(super) struct ShareConsumerState {
    /// The assigned partitions.
    pub(super) assigned: Arc<BTreeSet<PartitionId>>,
    /// Whether the leaders of the assigned partitions may have changed.
    pub(super) are_leaders_stale: bool,
    pub(super) locks: AcquisitionLocks,
    /// The prefetched records. Suspects come first, in descending order of delivery count.
    pub(super) prefetched: VecDeque<PrefetchedShareRecords>,
    /// The suspects that callers have taken.
    pub(super) suspects: HashSet<ShareConsumerRecordId>,
    /// Whether the last record taken was a suspect, in which case its neighbors probably are too.
    was_last_suspect: bool,
    pub(super) demand: ShareFetchDemand,
    /// The brokers with a fetch in flight.
    pub(super) fetching_brokers: BTreeSet<NodeId>,
    /// The brokers with an acknowledgement in flight.
    pub(super) acknowledging_brokers: BTreeSet<NodeId>,
    pub(super) delivery_limit: DeliveryLimit,
    /// Names the record that is about to reach the delivery limit. No more messages are returned, but those that were taken
    /// can still be acknowledged.
    pub(super) delivery_limit_error: Option<ClientError>,
    pub(super) released: ReleasedRecords,
    /// Whether the group is known to read only committed records.
    pub(super) reads_committed: bool,
    /// When the first fetch was sent. Cleared when the member leaves its group or unsubscribes.
    pub(super) first_fetch_at: Option<Duration>,
    /// When a caller last took a message or stopped waiting for one.
    pub(super) polled_at: Option<Duration>,
    pub(super) readers: HashMap<NodeId, JoinHandle<()>>,
    pub(super) heartbeat_task: Option<JoinHandle<()>>,
    pub(super) counts: ShareRecordOutcomeCounts,
    /// The error with which the queue has failed.
    pub(super) fatal_error: Option<ClientError>,
    pub(super) is_stopped: bool,
    pub(super) is_closing: bool,
}

/// Consecutive records that no caller has taken yet.
#[derive(Debug)]
pub(super) struct PrefetchedShareRecords {
    pub(super) records: WaitingRecords,
    pub(super) delivery_count: i16,
    pub(super) topic_id: Uuid,
    /// When the records were acquired.
    pub(super) acquired_at: Duration,
}

impl PrefetchedShareRecords {
    fn delivery_limit_error(&self) -> ClientError {
        let offset = self.records.offsets().first().copied().unwrap_or_default();
        let message = format!(
            "the message was delivered {} times without being acknowledged, so it may be crashing its workers. The \
             queue has stopped, because the group would discard it at its delivery limit: call process() with \
             dead_letter= to set the message aside, or raise the group's share.delivery.count.limit to try it again",
            self.delivery_count - 1
        );
        let context = format!("{} at offset {offset}", self.records.partition());
        ClientError::with_message(ErrorCode::INVALID_RECORD_STATE, context, Some(&message))
    }
}

impl ShareConsumerState {
    fn is_suspect(&self, deliveries: i16) -> bool {
        deliveries >= ((self.delivery_limit.effective() + 1) / 2).max(2)
    }

    /// Returns whether the next record is a suspect.
    pub(super) fn is_suspect_next(&self) -> bool {
        self.prefetched.front().is_some_and(|next| self.is_suspect(next.delivery_count))
    }

    /// Returns whether the brokers have responded to all acknowledgements, or the queue is shutting down.
    pub(super) fn are_acknowledgements_confirmed(&self) -> bool {
        self.is_closing_or_failed()
            || (self.acknowledging_brokers.is_empty() && !self.locks.has_unsent_acknowledgements())
    }

    /// Returns whether the queue is closing or has failed.
    pub(super) fn is_closing_or_failed(&self) -> bool {
        self.is_closing || self.fatal_error.is_some()
    }

    /// Returns how many more decompressed bytes may be prefetched.
    pub(super) fn decompression_budget(&self) -> usize {
        DECOMPRESSED_BUDGET.saturating_sub(self.prefetched.iter().map(|ready| ready.records.decompressed_bytes()).sum())
    }

    /// Adds the records of a response.
    pub(super) fn add(&mut self, records: impl IntoIterator<Item = PrefetchedShareRecords>) {
        for ready in records {
            if self.delivery_limit.must_stop_at(ready.delivery_count) {
                self.delivery_limit_error.get_or_insert_with(|| ready.delivery_limit_error());
            }

            // A suspect is a record that has used half of its delivery attempts, and may be crashing workers. Suspects
            // go first, ordered by delivery count.
            let position = if self.is_suspect(ready.delivery_count) {
                self.prefetched.iter().take_while(|known| known.delivery_count >= ready.delivery_count).count()
            } else {
                self.prefetched.len()
            };
            self.prefetched.insert(position, ready);
        }

        // Hand other records back while a suspect is processed, so that a crash does not cost them a delivery attempt.
        let limit = self.delivery_limit.effective();
        if self.is_closing_or_failed() || self.delivery_limit_error.is_some() {
            self.hand_back(|_| true);
        } else if self.is_suspect_next()
            && let Some(suspect) = self.split_first()
        {
            self.hand_back(|ready| ready.delivery_count < limit);
            self.prefetched.push_front(suspect);
        } else if !self.suspects.is_empty() && !self.demand.has_waiting_callers() {
            self.hand_back(|_| true);
        }
    }

    /// Returns the limits for the next fetch from `node`, if one is needed. At most `max_records` records are
    /// prefetched.
    pub(super) fn next_fetch_limits(
        &mut self,
        node: NodeId,
        max_records: usize,
        now: Duration,
    ) -> Option<ShareFetchRequestLimits> {
        // A suspect (a record that may crash its worker) is processed in isolation, so fetch nothing while one is next.
        if self.is_stopped || self.delivery_limit_error.is_some() || self.is_suspect_next() {
            return None;
        }
        let prefetched_bytes: usize = self.prefetched.iter().map(|ready| ready.records.record_bytes()).sum();
        if prefetched_bytes >= PREFETCH_BUDGET {
            return None;
        }

        // Suspects tend to be adjacent, so fetch only for waiting callers after seeing one.
        let has_recent_suspect = self.was_last_suspect || !self.suspects.is_empty();
        let max_records = if has_recent_suspect { max_records.min(self.demand.waiting_callers()) } else { max_records };
        let ready = self.prefetched.iter().map(|ready| ready.records.len()).sum();
        self.demand.next_fetch_limits(node, ready, max_records, now)
    }

    /// Returns whether a caller may take the next record.
    pub(super) fn has_job(&self, now: Duration) -> bool {
        self.has_prefetched_message(now) || !self.released.redeliveries.is_empty()
    }

    fn has_prefetched_message(&self, now: Duration) -> bool {
        self.prefetched.front().is_some_and(|next| {
            !self.is_suspect(next.delivery_count)
                || (self.fetching_brokers.is_empty() && self.are_acknowledgements_confirmed())
                || now >= next.acquired_at + ISOLATION_TIMEOUT
        })
    }

    /// Returns the next message.
    pub(super) fn take(&mut self, now: Duration) -> Option<ShareConsumerRecord> {
        self.polled_at = Some(now);
        while !self.is_closing && self.delivery_limit_error.is_none() && self.has_job(now) {
            // New records go first, so that records that keep failing cannot starve them.
            let message = if self.has_prefetched_message(now) { self.pop() } else { self.pop_redelivery() };
            if let Some(message) = message {
                self.demand.on_record_taken(now);
                return Some(message);
            }
        }
        None
    }

    /// Returns the next message if it is on its last delivery.
    pub(super) fn take_last(&mut self) -> Option<ShareConsumerRecord> {
        while self.prefetched.front()?.delivery_count >= self.delivery_limit.effective() {
            if let Some(message) = self.pop() {
                return Some(message);
            }
        }
        None
    }

    /// Removes the next record.
    fn split_first(&mut self) -> Option<PrefetchedShareRecords> {
        let ready = self.prefetched.front_mut()?;
        let first = PrefetchedShareRecords { records: WaitingRecords::Ready(ready.records.split_first()), ..*ready };
        if ready.records.is_empty() {
            self.prefetched.pop_front();
        }
        Some(first)
    }

    /// Removes the next record and returns it as a message, or returns `None` if its lock has been lost.
    fn pop(&mut self) -> Option<ShareConsumerRecord> {
        let ready = self.prefetched.front_mut()?;
        let record = ready.records.split_first();
        let PrefetchedShareRecords { delivery_count, topic_id, .. } = *ready;
        if ready.records.is_empty() {
            self.prefetched.pop_front();
        }

        let id = ShareConsumerRecordId {
            partition: PartitionId { topic_id, index: record.partition().partition },
            offset: record.records().next()?.offset,
        };
        if !self.locks.is_locked(id.partition, id.offset) {
            return None;
        }
        let is_suspect = self.is_suspect(delivery_count);
        self.was_last_suspect = is_suspect;
        if is_suspect {
            self.suspects.insert(id);
        }

        let is_last_delivery = delivery_count >= self.delivery_limit.effective();
        let message = ShareConsumerRecord { record, delivery_count, is_suspect, is_last_delivery, id };
        self.released.on_taken(&message, self.delivery_limit.is_near(delivery_count));
        Some(message)
    }

    /// Removes the next record that this member redelivers itself, or returns `None` if its lock has been lost.
    fn pop_redelivery(&mut self) -> Option<ShareConsumerRecord> {
        let message = self.released.redeliveries.pop_front()?;
        if !self.locks.is_locked(message.id.partition, message.id.offset) {
            return None;
        }
        let is_near_limit = true;
        self.released.on_taken(&message, is_near_limit);
        Some(message)
    }

    /// Acknowledges a message, after a backoff if it is released. Returns `false` if its lock has been lost.
    pub(super) fn acknowledge(
        &mut self,
        id: ShareConsumerRecordId,
        outcome: ShareRecordOutcome,
        now: Duration,
    ) -> bool {
        self.suspects.remove(&id);
        if outcome != ShareRecordOutcome::Release || !self.locks.is_locked(id.partition, id.offset) {
            self.released.forget(id);
            return self.locks.acknowledge(id.partition, id.offset, outcome.into());
        }

        // The other releases are counted when the broker confirms them.
        let is_kept = self.released.release(id, now);
        self.counts.released += u64::from(is_kept);
        true
    }

    /// Releases the records whose backoff is over, and returns when the next backoff ends. A member that is closing
    /// cannot wait, so it returns all released records.
    pub(super) fn end_backoffs(&mut self, now: Duration) -> Option<Duration> {
        let is_closing = self.is_closing_or_failed();
        for id in self.released.end_backoffs(if is_closing { Duration::MAX } else { now }) {
            self.locks.acknowledge(id.partition, id.offset, AcknowledgeType::Release);
        }
        if is_closing {
            for ShareConsumerRecord { id, .. } in self.released.redeliveries.drain(..) {
                self.locks.acknowledge(id.partition, id.offset, AcknowledgeType::HandBack);
            }
        }
        self.released.next_backoff_end()
    }

    /// Hands back the records that no caller has taken in time, except for those on their last delivery, which Apache
    /// Kafka would then drop. Hands back nothing if the group's delivery limit is unknown. Returns when the next
    /// records are due to be handed back.
    pub(super) fn hand_back_expired(&mut self, now: Duration) -> Option<Duration> {
        let limit = self.delivery_limit.configured;
        self.hand_back(|ready| ready.acquired_at + PREFETCH_TIMEOUT <= now && ready.delivery_count < limit);
        self.prefetched
            .iter()
            .filter(|ready| ready.delivery_count < limit)
            .map(|ready| ready.acquired_at + PREFETCH_TIMEOUT)
            .min()
    }

    /// Hands back the prefetched records that match `predicate`.
    pub(super) fn hand_back(&mut self, predicate: impl Fn(&PrefetchedShareRecords) -> bool) {
        let ShareConsumerState { prefetched, locks, .. } = self;
        prefetched.retain(|prefetched| {
            if !predicate(prefetched) {
                return true;
            }
            let partition =
                PartitionId { topic_id: prefetched.topic_id, index: prefetched.records.partition().partition };
            for offset in prefetched.records.offsets() {
                locks.acknowledge(partition, offset, AcknowledgeType::HandBack);
            }
            false
        });
    }
}
