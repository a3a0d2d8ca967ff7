//! The records that no caller has taken yet, and which of them is next. A state machine without I/O.
//!
//! If a member crashes, each record that it has locked loses a delivery. A record that crashes its members would thus take the
//! others with it. So a *suspect*, a record that has used up half of its deliveries, is isolated:
//!
//! ```text
//! when it arrives      nothing more is fetched, and the other records that were locked ahead are handed back
//! before it is taken   the brokers have answered all fetches and all decisions
//! until it is decided  records are locked only for callers that wait
//! ```

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Uuid};
use tokio::task::JoinHandle;

use super::demand::{ShareFetchDemand, ShareFetchRequestLimits};
use super::locks::{AcknowledgeType, AcquisitionLocks};
use super::{PartitionId, ShareConsumerRecord, ShareConsumerRecordId, ShareRecordOutcomeCounts};
use crate::ClientError;
use crate::consumer::FetchedBatch;

/// How long a locked record waits for a caller. Then another member gets it.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a suspect waits for the answers of slow brokers.
const ISOLATION_TIMEOUT: Duration = Duration::from_millis(750);
/// Kafka's default of `share.delivery.count.limit`, for a group whose configs cannot be read.
const DEFAULT_LIMIT: i16 = 5;

#[derive(Debug, Default)]
pub(super) struct ShareConsumerState {
    /// The assigned partitions.
    pub(super) assigned: Arc<BTreeSet<PartitionId>>,
    /// Whether the leaders of some may have changed.
    pub(super) is_stale: bool,
    pub(super) locks: AcquisitionLocks,
    /// The records that no caller has taken yet. Suspects are in front, and the most delivered one is first.
    pub(super) ready: VecDeque<PrefetchedShareRecords>,
    /// The suspects that callers have taken.
    pub(super) suspects: HashSet<ShareConsumerRecordId>,
    /// Whether the last record that was taken is a suspect. Then its neighbours probably are too.
    was_suspect: bool,
    pub(super) demand: ShareFetchDemand,
    /// The brokers that have not answered a fetch yet.
    pub(super) fetching: BTreeSet<NodeId>,
    /// The brokers that have not answered a report yet.
    pub(super) reporting: BTreeSet<NodeId>,
    /// How often the group delivers a record; 0 until that is known.
    pub(super) delivery_limit: i16,
    /// Whether the caller writes the jobs with their last delivery to a dead-letter topic.
    pub(super) has_dead_letters: bool,
    /// When the first broker was asked for records.
    pub(super) reads_since: Option<Duration>,
    pub(super) readers: HashMap<NodeId, JoinHandle<()>>,
    pub(super) heartbeats: Option<JoinHandle<()>>,
    pub(super) counts: ShareRecordOutcomeCounts,
    /// The error with which the queue has ended.
    pub(super) failed: Option<ClientError>,
    pub(super) is_stopped: bool,
    pub(super) is_closing: bool,
}

/// Neighbouring records that no caller has taken yet.
#[derive(Debug)]
pub(super) struct PrefetchedShareRecords {
    pub(super) records: FetchedBatch,
    pub(super) deliveries: i16,
    pub(super) topic: Uuid,
    /// When they were locked.
    pub(super) since: Duration,
}

impl ShareConsumerState {
    fn limit(&self) -> i16 {
        if self.delivery_limit > 0 { self.delivery_limit } else { DEFAULT_LIMIT }
    }

    /// Returns the delivery with which a job goes to the caller's dead-letter topic; 0 without that topic.
    pub(super) fn dead_letter_delivery(&self) -> i16 {
        if self.has_dead_letters { self.limit() } else { 0 }
    }

    fn is_suspect(&self, deliveries: i16) -> bool {
        deliveries >= ((self.limit() + 1) / 2).max(2)
    }

    /// Returns whether the next record is a suspect.
    pub(super) fn is_isolating(&self) -> bool {
        self.ready.front().is_some_and(|next| self.is_suspect(next.deliveries))
    }

    /// Returns whether the brokers have answered all decisions, or the queue has ended.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_over() || (self.reporting.is_empty() && !self.locks.has_decisions())
    }

    /// Returns whether the queue has ended, or is about to.
    pub(super) fn is_over(&self) -> bool {
        self.is_closing || self.failed.is_some()
    }

    /// Adds the records of a response.
    pub(super) fn add(&mut self, records: impl IntoIterator<Item = PrefetchedShareRecords>) {
        for ready in records {
            let position = match self.is_suspect(ready.deliveries) {
                true => self.ready.iter().take_while(|known| known.deliveries >= ready.deliveries).count(),
                false => self.ready.len(),
            };
            self.ready.insert(position, ready);
        }
        let limit = self.limit();
        if self.is_over() {
            self.hand_back(|_| true);
        } else if let Some(suspect) = self.is_isolating().then(|| self.split_first()).flatten() {
            self.hand_back(|ready| ready.deliveries < limit);
            self.ready.push_front(suspect);
        } else if !self.suspects.is_empty() && !self.demand.is_urgent() {
            self.hand_back(|_| true);
        }
    }

    /// Returns what to request from a broker, if anything. `max_records` records may be locked ahead.
    pub(super) fn ask(&mut self, node: NodeId, max_records: usize, now: Duration) -> Option<ShareFetchRequestLimits> {
        if self.is_stopped || self.is_isolating() {
            return None;
        }
        let is_careful = self.was_suspect || !self.suspects.is_empty();
        let max_records = if is_careful { max_records.min(self.demand.waiting()) } else { max_records };
        let ready = self.ready.iter().map(|ready| ready.records.len()).sum();
        self.demand.ask(node, ready, max_records, now)
    }

    /// Returns whether a caller may take the next record.
    pub(super) fn has_job(&self, now: Duration) -> bool {
        self.ready.front().is_some_and(|next| {
            !self.is_suspect(next.deliveries)
                || (self.fetching.is_empty() && self.is_confirmed())
                || now >= next.since + ISOLATION_TIMEOUT
        })
    }

    /// Returns the next job.
    pub(super) fn take(&mut self, now: Duration) -> Option<ShareConsumerRecord> {
        while !self.is_closing && self.has_job(now) {
            if let Some(job) = self.pop() {
                self.demand.taken(now);
                return Some(job);
            }
        }
        None
    }

    /// Returns the next job if this is its last delivery.
    pub(super) fn take_last(&mut self) -> Option<ShareConsumerRecord> {
        while self.ready.front()?.deliveries >= self.limit() {
            if let Some(job) = self.pop() {
                return Some(job);
            }
        }
        None
    }

    /// Removes the next record.
    fn split_first(&mut self) -> Option<PrefetchedShareRecords> {
        let ready = self.ready.front_mut()?;
        let first = PrefetchedShareRecords { records: ready.records.split_to(1), ..*ready };
        if ready.records.is_empty() {
            self.ready.pop_front();
        }
        Some(first)
    }

    /// Removes the next record, and returns its job; `None` if its broker has taken the lock back.
    fn pop(&mut self) -> Option<ShareConsumerRecord> {
        let PrefetchedShareRecords { records: record, deliveries, topic, .. } = self.split_first()?;
        let id = ShareConsumerRecordId {
            partition: (topic, record.partition().partition),
            offset: record.records().next()?.offset,
        };
        if !self.locks.is_locked(id.partition, id.offset) {
            return None;
        }
        let is_suspect = self.is_suspect(deliveries);
        self.was_suspect = is_suspect;
        if is_suspect {
            self.suspects.insert(id);
        }
        Some(ShareConsumerRecord { record, deliveries, is_suspect, is_last: deliveries >= self.limit(), id })
    }

    /// Hands back the records that no caller has taken for a while. One that Apache Kafka would give up then stays. Returns when
    /// the next ones are due.
    pub(super) fn give_back(&mut self, now: Duration) -> Option<Duration> {
        let limit = self.delivery_limit;
        self.hand_back(|ready| ready.since + PREFETCH_TIMEOUT <= now && ready.deliveries < limit);
        self.ready.iter().filter(|ready| ready.deliveries < limit).map(|ready| ready.since + PREFETCH_TIMEOUT).min()
    }

    /// Hands back some of the records that no caller has taken.
    pub(super) fn hand_back(&mut self, predicate: impl Fn(&PrefetchedShareRecords) -> bool) {
        let ShareConsumerState { ready, locks, .. } = self;
        ready.retain(|ready| {
            if !predicate(ready) {
                return true;
            }
            let partition = (ready.topic, ready.records.partition().partition);
            for record in ready.records.records() {
                locks.decide(partition, record.offset, AcknowledgeType::HandBack);
            }
            false
        });
    }
}
