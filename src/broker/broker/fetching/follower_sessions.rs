//! Follower fetch sessions (KIP-227), optimized for thousands of partitions of which few change.
//!
//! A session works like a consumer's (see [`fetch_session`](crate::fetching::fetch_session)), but it keeps its
//! partitions open and watches them, so a request's cost depends on the number of changes rather than the number of
//! partitions. A request examines only the *due* partitions. A partition is due if the request lists it, if it has
//! changed since it was last examined ([`ChangedSessionPartitions`]), if the last response contained its records, or if
//! the follower is out of sync. In the last case, every request records the follower's position until it is back in
//! sync.
//!
//! Sessions identify topics by id. A follower that sends no ids, or for which this cache has no space, is served like a
//! consumer: every request examines all its partitions.
//!
//! Nothing in this module waits or depends on a request type.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use ahash::RandomState;
use strandline_common::blocking::DiskMutex;
use strandline_common::ids::TopicIdPartition;
use strandline_common::random;
use strandline_protocol::ErrorCode;
use strandline_replica::{ChangedSessionPartitions, FetchSessionPartitionWatch, Partition};

use crate::fetching::fetch_session::{LastFetchResponseOffsets, PartitionFetchTarget};

/// A session that was idle this long may be evicted.
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);
/// The maximum number of partitions across all sessions.
const MAX_PARTITIONS: usize = if cfg!(test) { 1_000 } else { 1_000_000 };

/// One partition of a session.
#[derive(Debug)]
pub(crate) struct FollowerSessionPartition {
    pub(crate) key: TopicIdPartition,
    pub(crate) target: PartitionFetchTarget,
    /// The open partition, or the reason why it is unavailable.
    pub(crate) partition: Result<Arc<Partition>, ErrorCode>,
    watch: Arc<FetchSessionPartitionWatch>,
    /// Whether this entry is in the session's list of due partitions.
    is_due: bool,
}

impl FollowerSessionPartition {
    /// Starts watching for subsequent changes.
    pub(crate) fn begin(&self) {
        self.watch.clear_mark();
    }
}

/// The partitions that one follower, or one of its fetchers, fetches from this broker.
#[derive(Debug)]
pub(crate) struct FollowerFetchSession {
    /// The epoch of the next request.
    epoch: i32,
    entries: Vec<Option<FollowerSessionPartition>>,
    free_slots: Vec<usize>,
    slots_by_key: HashMap<TopicIdPartition, usize, RandomState>,
    /// The entries to examine, in this order.
    due_slots: Vec<usize>,
    changed_partitions: Arc<ChangedSessionPartitions>,
    last_used: Duration,
}

/// A request's handle to its session, with the epoch expected of the next request.
#[derive(Debug, Clone)]
pub(crate) struct FollowerFetchContext {
    pub(crate) session_id: i32,
    /// Held while the request waits for a partition's lock, which is held during appends.
    session: Arc<DiskMutex<FollowerFetchSession>>,
    /// Wakes the request when a partition changes.
    pub(crate) changed_partitions: Arc<ChangedSessionPartitions>,
    next_epoch: i32,
}

/// What a response contained for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExaminedPartition {
    /// `None` after an error.
    pub(crate) sent_offsets: Option<LastFetchResponseOffsets>,
    /// When the partition is due next.
    pub(crate) priority: PartitionFetchPriority,
}

/// The new or changed partitions that a request lists, each with its lookup result.
pub(crate) type FollowerFetchPartitions =
    Vec<(TopicIdPartition, PartitionFetchTarget, Result<Arc<Partition>, ErrorCode>)>;

/// When an entry is examined next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartitionFetchPriority {
    /// When the partition changes.
    Idle,
    /// With the next request.
    Due,
    /// With the next request, but after the other entries. Its records were just sent, and the response may not have
    /// space for all partitions.
    DueLast,
}

impl FollowerFetchSession {
    fn new(now: Duration) -> FollowerFetchSession {
        FollowerFetchSession {
            epoch: 1,
            entries: Vec::new(),
            free_slots: Vec::new(),
            slots_by_key: HashMap::default(),
            due_slots: Vec::new(),
            changed_partitions: ChangedSessionPartitions::new(),
            last_used: now,
        }
    }

    /// Removes the `forgotten` partitions, and adds or updates the `listed` ones. Each listed partition is marked as
    /// due, so that this request reads it. A slot is an index into `entries`.
    fn apply_request(&mut self, listed: FollowerFetchPartitions, forgotten: &[TopicIdPartition]) {
        for key in forgotten {
            if let Some(slot) = self.slots_by_key.remove(key) {
                self.entries[slot] = None;
                self.free_slots.push(slot);
            }
        }
        self.due_slots.retain(|slot| self.entries[*slot].is_some());

        for (key, target, partition) in listed {
            match self.slots_by_key.get(&key).copied() {
                Some(slot) => {
                    if let Some(entry) = self.entries[slot].as_mut() {
                        let last_sent = entry.target.last_sent;
                        entry.target = PartitionFetchTarget { last_sent, ..target };
                        if !is_same_partition(&entry.partition, &partition) {
                            // The topic was deleted and recreated, or the partition could not be opened earlier.
                            entry.partition = partition;
                            entry.target.last_sent = None;
                            entry.watch = start_watch(&self.changed_partitions, slot, &entry.partition);
                        }
                        self.mark_due(slot);
                    }
                }
                None => {
                    let slot = self.free_slots.pop().unwrap_or(self.entries.len());
                    if slot == self.entries.len() {
                        self.entries.push(None);
                    }
                    let watch = start_watch(&self.changed_partitions, slot, &partition);
                    self.entries[slot] =
                        Some(FollowerSessionPartition { key, target, partition, watch, is_due: false });
                    self.slots_by_key.insert(key, slot);
                    self.mark_due(slot);
                }
            }
        }
    }

    fn mark_due(&mut self, slot: usize) {
        if let Some(entry) = self.entries.get_mut(slot).and_then(Option::as_mut)
            && !std::mem::replace(&mut entry.is_due, true)
        {
            self.due_slots.push(slot);
        }
    }

    /// Marks the changed partitions as due.
    fn take_marked(&mut self) {
        for slot in self.changed_partitions.take_marked() {
            self.mark_due(slot);
        }
    }
}

fn start_watch(
    marks: &Arc<ChangedSessionPartitions>,
    slot: usize,
    found: &Result<Arc<Partition>, ErrorCode>,
) -> Arc<FetchSessionPartitionWatch> {
    let watch = FetchSessionPartitionWatch::new(marks, slot);
    if let Ok(partition) = found {
        partition.watch_as_replica(&watch);
    }
    watch
}

fn is_same_partition(a: &Result<Arc<Partition>, ErrorCode>, b: &Result<Arc<Partition>, ErrorCode>) -> bool {
    matches!((a, b), (Ok(a), Ok(b)) if Arc::ptr_eq(a, b))
}

impl FollowerFetchContext {
    /// Returns whether the follower has already sent its next request, which supersedes this request.
    pub(crate) fn is_superseded(&self) -> bool {
        self.session.lock().epoch != self.next_epoch
    }

    /// Calls `examine_partitions` for each due entry. Does nothing if the follower has already sent its next request.
    pub(crate) fn examine_partitions(&self, mut examine: impl FnMut(&FollowerSessionPartition)) {
        let mut session = self.session.lock();
        if session.epoch != self.next_epoch {
            return;
        }

        session.take_marked();
        for slot in &session.due_slots {
            if let Some(entry) = session.entries[*slot].as_ref() {
                examine(entry);
            }
        }
    }

    /// Records what the response contained, and which partitions are due with the next request.
    pub(crate) fn record_response(&self, replies: &HashMap<TopicIdPartition, ExaminedPartition, impl BuildHasher>) {
        let mut session = self.session.lock();
        if session.epoch != self.next_epoch {
            // The next request will examine all these partitions again.
            return;
        }

        let examined = std::mem::take(&mut session.due_slots);
        let mut due_last = Vec::new();
        for slot in examined {
            let Some(entry) = session.entries[slot].as_mut() else { continue };
            let priority = match replies.get(&entry.key) {
                Some(reply) => {
                    entry.target.last_sent = reply.sent_offsets.or(entry.target.last_sent);
                    reply.priority
                }
                None => PartitionFetchPriority::Due,
            };

            entry.is_due = priority != PartitionFetchPriority::Idle;
            match priority {
                PartitionFetchPriority::Idle => {}
                PartitionFetchPriority::Due => session.due_slots.push(slot),
                PartitionFetchPriority::DueLast => due_last.push(slot),
            }
        }
        session.due_slots.append(&mut due_last);
    }
}

/// The fetch sessions of all followers.
#[derive(Debug)]
pub(crate) struct FollowerFetchSessions {
    max_sessions: usize,
    sessions: DiskMutex<HashMap<i32, Arc<DiskMutex<FollowerFetchSession>>>>,
}

impl FollowerFetchSessions {
    /// Creates a cache of `max_sessions` sessions.
    pub(crate) fn new(max_sessions: usize) -> FollowerFetchSessions {
        FollowerFetchSessions { max_sessions, sessions: DiskMutex::new(HashMap::new()) }
    }

    /// Opens a session, or returns `None` if the cache is full.
    pub(crate) fn open(&self, listed: FollowerFetchPartitions, now: Duration) -> Option<FollowerFetchContext> {
        let mut sessions = self.sessions.lock();
        let is_full = |sessions: &HashMap<i32, Arc<DiskMutex<FollowerFetchSession>>>| {
            let partition_count: usize = sessions.values().map(|session| session.lock().slots_by_key.len()).sum();
            sessions.len() >= self.max_sessions || partition_count + listed.len() > MAX_PARTITIONS
        };
        if is_full(&sessions) {
            sessions.retain(|_, session| now.saturating_sub(session.lock().last_used) <= EVICTABLE_AFTER);
            if is_full(&sessions) {
                return None;
            }
        }

        let session_id = loop {
            let id = random::in_range(1..=i32::MAX);
            if !sessions.contains_key(&id) {
                break id;
            }
        };
        let mut session = FollowerFetchSession::new(now);
        session.apply_request(listed, &[]);
        let changed_partitions = session.changed_partitions.clone();
        let session = Arc::new(DiskMutex::new(session));
        sessions.insert(session_id, session.clone());
        Some(FollowerFetchContext { session_id, session, changed_partitions, next_epoch: 1 })
    }

    /// Returns whether there is a session with this id.
    pub(crate) fn has(&self, session_id: i32) -> bool {
        self.sessions.lock().contains_key(&session_id)
    }

    /// Ends a session.
    pub(crate) fn end(&self, session_id: i32) {
        self.sessions.lock().remove(&session_id);
    }

    /// Accepts the next request of a session: adds or changes the listed partitions and removes the forgotten ones.
    ///
    /// Fails with FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH. The follower then starts a new session.
    pub(crate) fn next_context(
        &self,
        session_id: i32,
        epoch: i32,
        listed: FollowerFetchPartitions,
        forgotten: &[TopicIdPartition],
        now: Duration,
    ) -> Result<FollowerFetchContext, ErrorCode> {
        let shared_session =
            self.sessions.lock().get(&session_id).cloned().ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;

        let mut session = shared_session.lock();
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }

        session.epoch = epoch.checked_add(1).unwrap_or(1);
        session.last_used = now;
        // Wake the previous request if it is still waiting.
        session.changed_partitions.wake();
        session.apply_request(listed, forgotten);

        let changed_partitions = session.changed_partitions.clone();
        let next_epoch = session.epoch;
        drop(session);
        Ok(FollowerFetchContext { session_id, session: shared_session, changed_partitions, next_epoch })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_util::FutureExt;
    use strandline_common::clock::ManualClock;
    use strandline_common::ids::{Offset, TopicPartition, Uuid};
    use strandline_log::fs::memory::MemoryFs;
    use strandline_log::{FileCache, LogConfig, LogDir};
    use strandline_record::{BatchBuilder, BatchOptions};
    use strandline_replica::{PartitionSpec, ReplicaManager, ThrottledReplicaRoles};

    use super::*;
    use crate::fetching::fetch_session::FetchTopicKey;

    const TOPIC: Uuid = Uuid([5; 16]);
    const NOW: Duration = Duration::ZERO;

    /// Returns two partitions that broker 1 leads.
    fn partitions() -> Vec<Arc<Partition>> {
        let dir = LogDir::open(FileCache::new(Arc::new(MemoryFs::new()), 8), Path::new("/data"), "test").unwrap();
        let manager = ReplicaManager::new(dir, ManualClock::new(0)).unwrap();
        let open = |index| {
            let spec = PartitionSpec {
                id: TopicPartition::new("t", index),
                topic_id: TOPIC,
                local_id: 1,
                leader: 1,
                leader_epoch: 0,
                partition_epoch: 0,
                replicas: vec![1, 2],
                isr: vec![1, 2],
                assignment_epoch: None,
                config: LogConfig::default(),
                min_in_sync_replicas: 1,
                throttled: ThrottledReplicaRoles::default(),
            };
            manager.open_blocking(spec).unwrap()
        };
        (0..2).map(open).collect()
    }

    fn named(partitions: &[Arc<Partition>], offset: Offset) -> FollowerFetchPartitions {
        let name = |partition: &Arc<Partition>| {
            let target = PartitionFetchTarget {
                topic: FetchTopicKey::Id(TOPIC),
                partition: partition.id().partition,
                current_leader_epoch: 0,
                fetch_offset: offset,
                last_fetched_epoch: -1,
                max_bytes: 100,
                end_offset: None,
                log_start_offset: 0,
                high_watermark: 0,
                last_sent: None,
            };
            (TopicIdPartition { topic_id: TOPIC, partition: partition.id().partition }, target, Ok(partition.clone()))
        };
        partitions.iter().map(name).collect()
    }

    fn append_record(partition: &Partition) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(b"v"), std::iter::empty());
        partition.append(builder.build().unwrap(), 0).unwrap();
    }

    /// Examines the due partitions, records the same response for all of them, and returns their indexes and fetch
    /// offsets.
    fn examine_partitions(fetch_context: &FollowerFetchContext, next: PartitionFetchPriority) -> Vec<(i32, Offset)> {
        let mut examined = Vec::new();
        let mut replies = HashMap::new();
        fetch_context.examine_partitions(|entry| {
            entry.begin();
            examined.push((entry.key.partition, entry.target.fetch_offset));
            replies.insert(
                entry.key,
                ExaminedPartition {
                    sent_offsets: Some(LastFetchResponseOffsets { high_watermark: 0, log_start_offset: 0 }),
                    priority: next,
                },
            );
        });
        fetch_context.record_response(&replies);
        examined
    }

    #[test]
    fn request_examines_listed_partitions_then_only_changed_partitions() {
        let sessions = FollowerFetchSessions::new(10);
        let partitions = partitions();
        let first = sessions.open(named(&partitions, 0), NOW).unwrap();
        assert_eq!(examine_partitions(&first, PartitionFetchPriority::Idle), [(0, 0), (1, 0)]);

        let second = sessions.next_context(first.session_id, 1, Vec::new(), &[], NOW).unwrap();
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), []);
        assert!(second.changed_partitions.woken().now_or_never().is_some(), "the step before was woken");
        assert!(second.changed_partitions.woken().now_or_never().is_none());
        append_record(&partitions[1]);
        assert!(second.changed_partitions.woken().now_or_never().is_some());
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Due), [(1, 0)]);

        // A due partition is examined again, at the follower's new offset.
        let third = sessions.next_context(first.session_id, 2, named(&partitions[1..], 1), &[], NOW).unwrap();
        assert_eq!(examine_partitions(&third, PartitionFetchPriority::Due), [(1, 1)]);
        let fourth = sessions
            .next_context(first.session_id, 3, Vec::new(), &[TopicIdPartition { topic_id: TOPIC, partition: 1 }], NOW)
            .unwrap();
        assert_eq!(examine_partitions(&fourth, PartitionFetchPriority::Idle), []);
        append_record(&partitions[1]);
        assert_eq!(examine_partitions(&fourth, PartitionFetchPriority::Idle), [], "it is forgotten");
    }

    #[test]
    fn partitions_that_returned_records_come_last() {
        let sessions = FollowerFetchSessions::new(10);
        let partitions = partitions();
        let first = sessions.open(named(&partitions, 0), NOW).unwrap();
        let mut replies = HashMap::new();
        first.examine_partitions(|entry| {
            // The response had space for only one partition.
            let next =
                if entry.key.partition == 0 { PartitionFetchPriority::DueLast } else { PartitionFetchPriority::Due };
            replies.insert(entry.key, ExaminedPartition { sent_offsets: None, priority: next });
        });
        first.record_response(&replies);
        let second = sessions.next_context(first.session_id, 1, named(&partitions[..1], 5), &[], NOW).unwrap();
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), [(1, 0), (0, 5)]);
    }

    #[test]
    fn superseded_request_leaves_its_partitions_to_the_next_request() {
        let sessions = FollowerFetchSessions::new(10);
        let partitions = partitions();
        let first = sessions.open(named(&partitions[..1], 0), NOW).unwrap();
        let second = sessions.next_context(first.session_id, 1, named(&partitions[1..], 0), &[], NOW).unwrap();
        assert!(first.is_superseded() && !second.is_superseded());
        assert_eq!(examine_partitions(&first, PartitionFetchPriority::Idle), []);
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), [(0, 0), (1, 0)]);
    }

    #[test]
    fn a_recreated_partition_is_watched_again() {
        let sessions = FollowerFetchSessions::new(10);
        let old = partitions();
        let new = partitions();
        let first = sessions.open(named(&old[..1], 7), NOW).unwrap();
        examine_partitions(&first, PartitionFetchPriority::Idle);
        let second = sessions.next_context(first.session_id, 1, named(&new[..1], 0), &[], NOW).unwrap();
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), [(0, 0)]);
        append_record(&new[0]);
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), [(0, 0)]);
        append_record(&old[0]);
        assert_eq!(examine_partitions(&second, PartitionFetchPriority::Idle), []);
    }

    #[test]
    fn rejects_wrong_epoch_or_id_and_evicts_only_idle_sessions() {
        let sessions = FollowerFetchSessions::new(1);
        let id = sessions.open(Vec::new(), NOW).unwrap().session_id;
        let next_context = |id, epoch| sessions.next_context(id, epoch, Vec::new(), &[], NOW).map(|_| ());
        assert_eq!(next_context(id, 2), Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
        assert_eq!(next_context(id ^ 1, 1), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
        assert!(sessions.open(Vec::new(), NOW + EVICTABLE_AFTER).is_none());
        let later = NOW + EVICTABLE_AFTER + Duration::from_secs(1);
        assert!(sessions.open(Vec::new(), later).is_some() && !sessions.has(id));
    }

    #[test]
    fn concurrent_followers_beyond_either_limit_evict_only_idle_sessions() {
        let (_, target, _) = named(&partitions(), 0).remove(0);
        let entry = |index: usize| {
            (
                TopicIdPartition { topic_id: TOPIC, partition: index as i32 },
                target.clone(),
                Err(ErrorCode::UNKNOWN_TOPIC_ID),
            )
        };
        for (slots, partition_count) in [(2, 1), (10, MAX_PARTITIONS / 2)] {
            let requested: &FollowerFetchPartitions = &(0..partition_count).map(entry).collect();
            let sessions = &FollowerFetchSessions::new(slots);
            for now in [NOW, NOW + 2 * EVICTABLE_AFTER] {
                std::thread::scope(|scope| {
                    for _ in 0..4 {
                        scope.spawn(move || {
                            if let Some(context) = sessions.open(requested.clone(), now) {
                                sessions.next_context(context.session_id, 1, Vec::new(), &[], now).unwrap();
                            }
                        });
                    }
                });

                let open = sessions.sessions.lock();
                let last_used: Vec<Duration> = open.values().map(|session| session.lock().last_used).collect();
                assert_eq!(last_used, [now; 2]);
            }
        }
    }
}
