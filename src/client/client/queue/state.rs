//! Buffers prefetched records and chooses the next job. An I/O-free state machine.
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
use tokio::task::JoinHandle;

use super::demand::{ShareFetchDemand, ShareFetchRequestLimits};
use super::locks::{AcknowledgeType, AcquisitionLocks};
use super::records::WaitingRecords;
use super::{PartitionId, ShareConsumerRecord, ShareConsumerRecordId, ShareRecordOutcomeCounts};
use crate::ClientError;
use crate::consumer::batch::DECOMPRESSED_BUDGET;

/// How long a prefetched record waits for a caller before it is handed back to the group.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// No fetch is sent while the prefetched records contain this many bytes.
const PREFETCH_BUDGET: usize = 16 << 20;
/// The maximum time a suspect is held back while waiting for slow brokers to respond.
const ISOLATION_TIMEOUT: Duration = Duration::from_millis(750);
/// Kafka's default of `share.delivery.count.limit`, for a group whose configs cannot be read.
const DEFAULT_LIMIT: i16 = 5;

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
    /// The group's delivery count limit; 0 until it is known.
    pub(super) delivery_limit: i16,
    /// Whether the caller writes jobs on their last delivery to a dead-letter topic.
    pub(super) has_dead_letters: bool,
    /// When the first fetch was sent. Cleared when the member leaves its group or unsubscribes.
    pub(super) first_fetch_at: Option<Duration>,
    /// When a caller last took a job or stopped waiting for one.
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

impl ShareConsumerState {
    fn effective_delivery_limit(&self) -> i16 {
        if self.delivery_limit > 0 { self.delivery_limit } else { DEFAULT_LIMIT }
    }

    /// Returns the delivery count at which the caller dead-letters a job, or 0 if it has no dead-letter topic.
    pub(super) fn dead_letter_delivery(&self) -> i16 {
        if self.has_dead_letters { self.effective_delivery_limit() } else { 0 }
    }

    fn is_suspect(&self, deliveries: i16) -> bool {
        deliveries >= ((self.effective_delivery_limit() + 1) / 2).max(2)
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
        let limit = self.effective_delivery_limit();
        if self.is_closing_or_failed() {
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
        if self.is_stopped || self.is_suspect_next() {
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
        self.prefetched.front().is_some_and(|next| {
            !self.is_suspect(next.delivery_count)
                || (self.fetching_brokers.is_empty() && self.are_acknowledgements_confirmed())
                || now >= next.acquired_at + ISOLATION_TIMEOUT
        })
    }

    /// Returns the next job.
    pub(super) fn take(&mut self, now: Duration) -> Option<ShareConsumerRecord> {
        self.polled_at = Some(now);
        while !self.is_closing && self.has_job(now) {
            if let Some(job) = self.pop() {
                self.demand.on_record_taken(now);
                return Some(job);
            }
        }
        None
    }

    /// Returns the next job if it is on its last delivery.
    pub(super) fn take_last(&mut self) -> Option<ShareConsumerRecord> {
        while self.prefetched.front()?.delivery_count >= self.effective_delivery_limit() {
            if let Some(job) = self.pop() {
                return Some(job);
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

    /// Removes the next record and returns it as a job, or returns `None` if its lock has been lost.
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
        Some(ShareConsumerRecord {
            record,
            delivery_count,
            is_suspect,
            is_last_delivery: delivery_count >= self.effective_delivery_limit(),
            id,
        })
    }

    /// Hands back the records that no caller has taken in time, except for those on their last delivery, which Apache
    /// Kafka would then drop. Hands back nothing if the group's delivery limit is unknown. Returns when the next
    /// records are due to be handed back.
    pub(super) fn hand_back_expired(&mut self, now: Duration) -> Option<Duration> {
        let limit = self.delivery_limit;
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
            let partition = PartitionId { topic_id: prefetched.topic_id, index: prefetched.records.partition_index() };
            for offset in prefetched.records.offsets() {
                locks.acknowledge(partition, offset, AcknowledgeType::HandBack);
            }
            false
        });
    }
}
