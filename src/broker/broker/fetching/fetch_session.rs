//! Fetch sessions (KIP-227): a consumer lists its partitions once, and afterwards only the changes.
//!
//! A request contains the id of its session and an epoch that increases by one with each request:
//!
//! | id | epoch | meaning |
//! |---|---|---|
//! | any | -1 | no session; closes the session with this id |
//! | any | 0 | a full request; closes the session with this id, and opens a new session if there is space |
//! | n | e | the next request of session n; adds or updates the listed partitions, and removes the forgotten partitions |
//!
//! An incremental response contains only partitions that have records, an error, or a watermark that has moved. To
//! detect this, a session stores the offsets from its last response. Partitions that returned records move to the end
//! of the read order, so that no partition starves. The cache has a fixed number of slots
//! (`max.incremental.fetch.session.cache.slots`). A new session may evict a session that has been idle for two minutes.
//! If no slot is available, the consumer gets no session and sends full requests.
//!
//! A client may send its next request while the previous one still waits for records. The previous request then stops
//! waiting.
//!
//! A session outlives the request that created it, so it owns its topic names instead of slices of a frame. All
//! sessions together hold at most [`MAX_PARTITIONS`] partitions. Beyond that, consumers send full requests.
//!
//! Nothing in this module reads a log or waits.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ahash::RandomState;
use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Offset, Uuid};
use strandline_common::random;
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::PartitionWaiter;

/// A session that was idle this long may be evicted (as in Apache Kafka).
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);

/// The maximum number of partitions across all sessions.
const MAX_PARTITIONS: usize = 1_000_000;

/// How a fetch request identifies a topic: by id since version 13, and by name in earlier versions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum FetchTopicKey {
    /// The topic id.
    Id(Uuid),
    /// The topic name.
    Name(Str),
}

impl FetchTopicKey {
    /// Returns a copy that owns its name, so that it does not keep the request frame alive.
    fn detached_copy(&self) -> FetchTopicKey {
        match self {
            FetchTopicKey::Id(id) => FetchTopicKey::Id(*id),
            FetchTopicKey::Name(name) => FetchTopicKey::Name(Str::from(name.as_str())),
        }
    }
}

/// One partition in a fetch request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionFetchTarget {
    pub(crate) topic: FetchTopicKey,
    pub(crate) partition: i32,
    pub(crate) current_leader_epoch: LeaderEpoch,
    pub(crate) fetch_offset: Offset,
    pub(crate) last_fetched_epoch: LeaderEpoch,
    pub(crate) max_bytes: i32,
    /// The end of the offsets that a consumer needs, if it accepts an excerpt of a large batch.
    pub(crate) end_offset: Option<Offset>,
    /// The follower's log start offset, or -1 for a consumer.
    pub(crate) log_start_offset: Offset,
    /// The follower's high watermark, or `Offset::MAX` if the request does not include it.
    pub(crate) high_watermark: Offset,
    /// The offsets in the session's last response for this partition.
    pub(crate) last_sent: Option<LastFetchResponseOffsets>,
}

impl PartitionFetchTarget {
    /// Returns whether the follower's high watermark or log start offset is behind the leader's offsets.
    pub(crate) fn is_behind(&self, leader: LastFetchResponseOffsets) -> bool {
        let reported =
            LastFetchResponseOffsets { high_watermark: self.high_watermark, log_start_offset: self.log_start_offset };
        let known = self.last_sent.unwrap_or(reported);
        known.high_watermark < leader.high_watermark || known.log_start_offset < leader.log_start_offset
    }
}

/// The offsets that the last response contained for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastFetchResponseOffsets {
    pub(crate) high_watermark: Offset,
    pub(crate) log_start_offset: Offset,
}

#[derive(Debug)]
struct FetchSessionPartition {
    target: PartitionFetchTarget,
    last_sent: Option<LastFetchResponseOffsets>,
}

impl FetchSessionPartition {
    fn new(target: PartitionFetchTarget) -> FetchSessionPartition {
        FetchSessionPartition {
            target: PartitionFetchTarget { topic: target.topic.detached_copy(), ..target },
            last_sent: None,
        }
    }

    /// Returns the fetch target, including the offsets sent in the last response.
    fn to_target(&self) -> PartitionFetchTarget {
        PartitionFetchTarget { last_sent: self.last_sent, ..self.target.clone() }
    }

    /// Replaces the fetch position and limits of the same partition.
    fn update(&mut self, target: PartitionFetchTarget) {
        let topic = std::mem::replace(&mut self.target.topic, FetchTopicKey::Id(Uuid::ZERO));
        self.target = PartitionFetchTarget { topic, ..target };
    }
}

#[derive(Debug)]
struct FetchSession {
    epoch: i32,
    /// The partitions in the order in which they are read.
    read_order: Vec<FetchSessionPartition>,
    last_used: Duration,
    /// The previous request's waiter, if that request is still waiting.
    waiter: Weak<PartitionWaiter>,
    /// [`FetchSessionCache::partition_count`], which includes this session's partitions until it is dropped.
    partition_count: Arc<AtomicUsize>,
}

impl Drop for FetchSession {
    fn drop(&mut self) {
        self.partition_count.fetch_sub(self.read_order.len(), Ordering::Relaxed);
    }
}

impl FetchSession {
    /// Applies the changes of a request.
    fn update(&mut self, targets: Vec<PartitionFetchTarget>, forgotten: &[(FetchTopicKey, i32)]) {
        self.partition_count.fetch_sub(self.read_order.len(), Ordering::Relaxed);
        self.upsert_all(targets);
        if !forgotten.is_empty() {
            let forgotten: HashSet<(&FetchTopicKey, i32)> =
                forgotten.iter().map(|(topic, partition)| (topic, *partition)).collect();
            self.read_order
                .retain(|FetchSessionPartition { target, .. }| !forgotten.contains(&(&target.topic, target.partition)));
        }
        self.partition_count.fetch_add(self.read_order.len(), Ordering::Relaxed);
    }

    fn upsert(&mut self, target: PartitionFetchTarget) {
        let same = |entry: &&mut FetchSessionPartition| {
            entry.target.topic == target.topic && entry.target.partition == target.partition
        };
        match self.read_order.iter_mut().find(same) {
            Some(entry) => entry.update(target),
            None => self.read_order.push(FetchSessionPartition::new(target)),
        }
    }

    /// Like [`FetchSession::upsert`], for many partitions. A large update builds an index instead of searching the list
    /// for each partition.
    fn upsert_all(&mut self, targets: Vec<PartitionFetchTarget>) {
        // Building the index is not worthwhile for a few partitions, and a new session has nothing to search.
        if targets.len() < 8 || self.read_order.is_empty() {
            let is_new_session = self.read_order.is_empty();
            for target in targets {
                if is_new_session {
                    self.read_order.push(FetchSessionPartition::new(target));
                } else {
                    self.upsert(target);
                }
            }
            return;
        }

        let mut indexes = HashMap::with_capacity_and_hasher(self.read_order.len(), RandomState::new());
        for (index, entry) in self.read_order.iter().enumerate() {
            indexes.insert((entry.target.topic.clone(), entry.target.partition), index);
        }

        for target in targets {
            match indexes.get(&(target.topic.clone(), target.partition)) {
                Some(index) => self.read_order[*index].update(target),
                None => {
                    indexes.insert((target.topic.clone(), target.partition), self.read_order.len());
                    self.read_order.push(FetchSessionPartition::new(target));
                }
            }
        }
    }
}

/// The result of accepting a request.
#[derive(Debug)]
pub(crate) struct FetchContext {
    /// The session id, or 0 if there is no session.
    pub(crate) session_id: i32,
    /// The epoch of the next request.
    next_epoch: i32,
    /// Whether the response contains only changed partitions.
    pub(crate) is_incremental: bool,
    /// The partitions to read, in this order.
    pub(crate) targets: Vec<PartitionFetchTarget>,
}

#[derive(Debug, Default)]
struct FetchSessionCache {
    sessions: HashMap<i32, Arc<Mutex<FetchSession>>>,
    partition_count: Arc<AtomicUsize>,
    /// No session can be evicted before this time, so a full cache need not lock every session on each request.
    next_eviction: Duration,
}

impl FetchSessionCache {
    /// Returns the total number of partitions in all sessions.
    fn partitions(&self) -> usize {
        self.partition_count.load(Ordering::Relaxed)
    }

    /// Removes the sessions that have been idle for [`EVICTABLE_AFTER`].
    fn evict_idle(&mut self, now: Duration) {
        if now <= self.next_eviction {
            return;
        }

        self.sessions.retain(|_, session| now.saturating_sub(session.lock().last_used) <= EVICTABLE_AFTER);
        let oldest = self.sessions.values().map(|session| session.lock().last_used).min();
        self.next_eviction = oldest.unwrap_or(now) + EVICTABLE_AFTER;
    }
}

/// All fetch sessions of a broker.
#[derive(Debug)]
pub(crate) struct FetchSessions {
    max_sessions: usize,
    max_partitions: usize,
    cache: Mutex<FetchSessionCache>,
}

impl FetchSessions {
    /// Creates a cache of `max_sessions` sessions.
    pub(crate) fn new(max_sessions: usize) -> FetchSessions {
        FetchSessions { max_sessions, max_partitions: MAX_PARTITIONS, cache: Mutex::default() }
    }

    /// Accepts a request: applies its changes to the session, and returns the partitions to read.
    ///
    /// Fails with FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH. The client then starts a new session.
    pub(crate) fn next_context(
        &self,
        session_id: i32,
        epoch: i32,
        targets: Vec<PartitionFetchTarget>,
        forgotten: &[(FetchTopicKey, i32)],
        now: Duration,
    ) -> Result<FetchContext, ErrorCode> {
        // A full fetch (KIP-227) closes any existing session. Epoch 0 opens a new one, and -1 does not. Session id 0
        // means no session.
        if epoch <= 0 {
            if session_id != 0 {
                self.cache.lock().sessions.remove(&session_id);
            }
            let session_id = if epoch == 0 && !targets.is_empty() { self.open(&targets, now) } else { 0 };
            return Ok(FetchContext { session_id, next_epoch: 1, is_incremental: false, targets });
        }

        let mut cache = self.cache.lock();
        if !targets.is_empty() && cache.partitions() + targets.len() > self.max_partitions {
            // Most of these partitions may already be in the session. Drop it anyway: the client then requests a new
            // session, which fails if the cache is still too full.
            cache.sessions.remove(&session_id);
        }
        let session = cache.sessions.get(&session_id).cloned();
        drop(cache);
        let session = session.ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;

        let mut session = session.lock();
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }

        session.epoch = epoch.checked_add(1).unwrap_or(1);
        session.last_used = now;
        // This request supersedes the previous one, which may still be waiting for records.
        if let Some(waiter) = std::mem::take(&mut session.waiter).upgrade() {
            waiter.wake();
        }

        session.update(targets, forgotten);
        let targets = session.read_order.iter().map(FetchSessionPartition::to_target).collect();
        Ok(FetchContext { session_id, next_epoch: session.epoch, is_incremental: true, targets })
    }

    /// Returns whether the client has already sent its next request, which supersedes this request. If not, `waiter` is
    /// woken when the next request arrives.
    pub(crate) fn is_superseded(&self, fetch_context: &FetchContext, waiter: &Arc<PartitionWaiter>) -> bool {
        if fetch_context.session_id == 0 {
            return false;
        }

        let session = self.cache.lock().sessions.get(&fetch_context.session_id).cloned();
        let Some(session) = session else { return true };
        let mut session = session.lock();
        session.waiter = Arc::downgrade(waiter);
        session.epoch != fetch_context.next_epoch
    }

    /// Records the offsets of a response. Returns whether to include each partition, in the order of
    /// [`FetchContext::targets`]. Each reply contains the partition's offsets (`None` after an error) and whether it
    /// has records.
    pub(crate) fn reply(
        &self,
        fetch_context: &FetchContext,
        replies: &[(Option<LastFetchResponseOffsets>, bool)],
    ) -> Vec<bool> {
        let session = self.cache.lock().sessions.get(&fetch_context.session_id).cloned();
        let Some(session) = session else { return vec![true; replies.len()] };

        let mut session = session.lock();
        if session.epoch != fetch_context.next_epoch || session.read_order.len() != replies.len() {
            // The client has changed the session since this request started. The offsets are not recorded, so they will
            // be sent again.
            return replies
                .iter()
                .map(|(offsets, has_records)| !fetch_context.is_incremental || *has_records || offsets.is_none())
                .collect();
        }

        let mut included = Vec::with_capacity(replies.len());
        for (entry, (offsets, has_records)) in session.read_order.iter_mut().zip(replies) {
            included.push(
                !fetch_context.is_incremental || *has_records || offsets.is_none() || entry.last_sent != *offsets,
            );
            entry.last_sent = *offsets;
        }

        // Move entries with records to the end, in their order, so that the size limit cannot starve other partitions.
        let mut has_records_by_entry = replies.iter().map(|(_, has_records)| *has_records);
        let (served, mut order): (Vec<FetchSessionPartition>, Vec<FetchSessionPartition>) =
            std::mem::take(&mut session.read_order)
                .into_iter()
                .partition(|_| has_records_by_entry.next().unwrap_or(false));
        order.extend(served);
        session.read_order = order;
        included
    }

    /// Returns the session id for an empty response to a throttled client. An existing session is left unchanged. A
    /// session that this request opened is closed, because the client first needs a response with all partitions. The
    /// client then repeats the full request.
    pub(crate) fn throttled_session_id(&self, fetch_context: &FetchContext) -> i32 {
        if fetch_context.is_incremental {
            return fetch_context.session_id;
        }
        self.cache.lock().sessions.remove(&fetch_context.session_id);
        0
    }

    /// Opens a session and returns its id, or 0 (no session) if the cache is full.
    fn open(&self, targets: &[PartitionFetchTarget], now: Duration) -> i32 {
        let mut cache = self.cache.lock();
        let is_full = |cache: &FetchSessionCache| {
            cache.sessions.len() >= self.max_sessions || cache.partitions() + targets.len() > self.max_partitions
        };
        if is_full(&cache) {
            cache.evict_idle(now);
        }
        if is_full(&cache) {
            return 0;
        }

        let id = loop {
            let id = random::in_range(1..=i32::MAX);
            if !cache.sessions.contains_key(&id) {
                break id;
            }
        };
        let mut session = FetchSession {
            epoch: 1,
            read_order: Vec::new(),
            last_used: now,
            waiter: Weak::new(),
            partition_count: cache.partition_count.clone(),
        };
        session.update(targets.to_vec(), &[]);
        cache.sessions.insert(id, Arc::new(Mutex::new(session)));
        id
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn target(partition: i32, fetch_offset: Offset) -> PartitionFetchTarget {
        PartitionFetchTarget {
            topic: FetchTopicKey::Name(Str::from("t")),
            partition,
            current_leader_epoch: -1,
            fetch_offset,
            last_fetched_epoch: -1,
            max_bytes: 100,
            end_offset: None,
            log_start_offset: -1,
            high_watermark: Offset::MAX,
            last_sent: None,
        }
    }

    fn sent(high_watermark: Offset) -> Option<LastFetchResponseOffsets> {
        Some(LastFetchResponseOffsets { high_watermark, log_start_offset: 0 })
    }

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn first_fetch_is_full_and_later_fetches_are_incremental() {
        let sessions = FetchSessions::new(10);
        let full = sessions.next_context(0, 0, vec![target(0, 0), target(1, 0)], &[], NOW).unwrap();
        assert!(full.session_id != 0 && !full.is_incremental);
        assert_eq!(sessions.reply(&full, &[(sent(5), true), (sent(0), false)]), [true, true]);

        // Partition 0 had records, so it is last now.
        let next = sessions.next_context(full.session_id, 1, vec![target(0, 5)], &[], NOW).unwrap();
        let knowing = |target: PartitionFetchTarget, high_watermark| PartitionFetchTarget {
            last_sent: sent(high_watermark),
            ..target
        };
        assert_eq!(next.targets, [knowing(target(1, 0), 0), knowing(target(0, 5), 5)]);
        assert!(next.targets[1].is_behind(sent(6).unwrap()) && !next.targets[1].is_behind(sent(5).unwrap()));
        assert_eq!(sessions.reply(&next, &[(sent(0), false), (sent(5), false)]), [false, false]);

        let next = sessions.next_context(full.session_id, 2, vec![], &[], NOW).unwrap();
        assert_eq!(sessions.reply(&next, &[(sent(1), false), (None, false)]), [true, true]);
    }

    #[test]
    fn forgotten_partition_is_not_fetched() {
        let sessions = FetchSessions::new(10);
        let full = sessions.next_context(0, 0, vec![target(0, 0), target(1, 0)], &[], NOW).unwrap();
        let forgotten = [(FetchTopicKey::Name(Str::from("t")), 0)];
        let next = sessions.next_context(full.session_id, 1, vec![], &forgotten, NOW).unwrap();
        assert_eq!(next.targets.iter().map(|target| target.partition).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn session_rejects_wrong_epoch_or_id() {
        let sessions = FetchSessions::new(10);
        let id = sessions.next_context(0, 0, vec![target(0, 0)], &[], NOW).unwrap().session_id;
        assert_eq!(sessions.next_context(id, 2, vec![], &[], NOW).unwrap_err(), ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        assert_eq!(
            sessions.next_context(id ^ 1, 1, vec![], &[], NOW).unwrap_err(),
            ErrorCode::FETCH_SESSION_ID_NOT_FOUND
        );
        sessions.next_context(id, -1, vec![target(0, 0)], &[], NOW).unwrap();
        assert_eq!(sessions.next_context(id, 1, vec![], &[], NOW).unwrap_err(), ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
    }

    #[test]
    fn a_full_cache_evicts_only_idle_sessions() {
        let sessions = FetchSessions::new(1);
        let first = sessions.next_context(0, 0, vec![target(0, 0)], &[], NOW).unwrap().session_id;
        assert_eq!(sessions.next_context(0, 0, vec![target(0, 0)], &[], NOW).unwrap().session_id, 0);
        let later = NOW + EVICTABLE_AFTER + Duration::from_secs(1);
        let second = sessions.next_context(0, 0, vec![target(0, 0)], &[], later).unwrap().session_id;
        assert!(second != 0 && second != first);
    }

    #[test]
    fn next_request_in_session_wakes_waiting_fetch() {
        let sessions = FetchSessions::new(10);
        let full = sessions.next_context(0, 0, vec![target(0, 0)], &[], NOW).unwrap();
        let waiter = PartitionWaiter::new();
        assert!(!sessions.is_superseded(&full, &waiter));
        let next = sessions.next_context(full.session_id, 1, vec![target(1, 0)], &[], NOW).unwrap();
        assert!(waiter.woken().now_or_never().is_some() && sessions.is_superseded(&full, &waiter));
        // The new request does not assume that the client received the old response.
        assert_eq!(sessions.reply(&full, &[(sent(5), false)]), [true]);
        assert_eq!(sessions.reply(&next, &[(sent(5), false), (sent(0), false)]), [true, true]);
        assert!(!sessions.is_superseded(&next, &waiter));
    }

    #[test]
    fn a_session_does_not_keep_a_request_frame_in_memory() {
        let sessions = FetchSessions::new(10);
        let frame = bytes::Bytes::from(b"tide and a long frame after it".to_vec());
        let topic = FetchTopicKey::Name(Str::from_utf8_lossy(frame.slice(..4)));
        let named = PartitionFetchTarget { topic, ..target(0, 0) };
        let id = sessions.next_context(0, 0, vec![named.clone()], &[], NOW).unwrap().session_id;
        drop(sessions.next_context(id, 1, vec![PartitionFetchTarget { fetch_offset: 9, ..named }], &[], NOW).unwrap());
        assert!(frame.is_unique());
        assert_eq!(sessions.next_context(id, 2, vec![], &[], NOW).unwrap().targets[0].fetch_offset, 9);
    }

    #[test]
    fn the_total_number_of_partitions_in_sessions_is_limited() {
        let sessions = FetchSessions { max_partitions: 5, ..FetchSessions::new(10) };
        let many = |count| (0..count).map(|n| target(n, 0)).collect::<Vec<_>>();
        assert_eq!(sessions.next_context(0, 0, many(6), &[], NOW).unwrap().session_id, 0);
        let first = sessions.next_context(0, 0, many(3), &[], NOW).unwrap().session_id;
        assert_eq!(sessions.next_context(0, 0, many(3), &[], NOW).unwrap().session_id, 0);
        assert_eq!(sessions.next_context(first, 1, vec![], &[], NOW).unwrap().targets.len(), 3);
        let error = sessions.next_context(first, 2, many(4), &[], NOW).unwrap_err();
        assert_eq!(error, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        assert!(sessions.next_context(0, 0, many(5), &[], NOW).unwrap().session_id != 0);
    }

    #[test]
    fn concurrent_clients_beyond_the_partition_limit_leak_no_capacity() {
        let sessions = FetchSessions { max_partitions: 5, ..FetchSessions::new(3) };
        let targets = |count| (0..count).map(|n| target(n, 0)).collect::<Vec<_>>();
        let client = || {
            for _ in 0..500 {
                let opened = sessions.next_context(0, 0, targets(2), &[], NOW).unwrap();
                assert_eq!(opened.targets.len(), 2);
                match sessions.next_context(opened.session_id, 1, targets(3), &[], NOW) {
                    Ok(grown) => assert_eq!(grown.targets.len(), 3),
                    Err(code) => assert_eq!(code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND),
                }
                sessions.next_context(opened.session_id, -1, Vec::new(), &[], NOW).unwrap();
            }
        };
        std::thread::scope(|scope| (0..6).for_each(|_| drop(scope.spawn(client))));
        assert_eq!(sessions.cache.lock().partitions(), 0);

        assert_ne!(sessions.next_context(0, 0, targets(5), &[], NOW).unwrap().session_id, 0);
        let later = NOW + 2 * EVICTABLE_AFTER;
        assert_ne!(
            sessions.next_context(0, 0, targets(5), &[], later).unwrap().session_id,
            0,
            "the idle session is evicted"
        );
    }
}
