//! Computes consumer group lag, in records and in time.
//!
//! Record lag is derived from the high watermark, which is requested with one ListOffsets request per remote leader.
//! Time lag is the age of the next unread record. It comes from batch headers, which are read from the local replica,
//! or fetched from the leader if this broker has no replica.
//!
//! A batch's timestamp is cached until the group commits another offset, and each call has a read budget
//! ([`LOCAL_READ_BUDGET`], [`MAX_FETCHES`], [`MAX_BYTES`]). Later calls fill in the missing timestamps, because each
//! call starts with a different partition.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_coordinator::groups::admin::GroupMetricsSnapshot;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::{Request, Str};

use super::unread::{OldestUnconsumedRecord, first_unread};
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;

/// The maximum time that one call spends reading batches from the local disk.
const LOCAL_READ_BUDGET: Duration = Duration::from_millis(250);
/// The maximum number of batches that one call fetches from each remote leader.
const MAX_FETCHES: usize = 100;
/// The maximum size of one such fetch. Only the first batch may exceed it.
const MAX_BYTES: i32 = 1 << 20;
/// How far one call searches a local replica for the marker that ends a transaction, in bytes.
const MARKER_SEARCH_BYTES: usize = 16 << 20;
/// How long to wait for a remote leader to respond.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The timestamp for which ListOffsets returns the high watermark.
const LATEST: i64 = -1;

/// The data needed to compute consumer group lag, by partition.
#[derive(Debug, Default)]
pub(crate) struct GroupLags {
    partitions: HashMap<TopicPartition, PartitionCommittedOffsets>,
    now: Timestamp,
}

/// An incomplete search for the first unread record after a committed offset.
struct PendingSearch {
    committed: Offset,
    resume_at: Offset,
}

/// A partition with committed offsets.
#[derive(Debug)]
struct PartitionCommittedOffsets {
    topic_id: Uuid,
    leader: NodeId,
    /// Whether this broker has a replica.
    is_local: bool,
    /// The high watermark, if the leader is known and has responded.
    high_watermark: Option<Offset>,
    /// The search result so far for the first unread record after each committed offset.
    oldest_unconsumed: BTreeMap<Offset, OldestUnconsumedRecord>,
}

impl GroupLags {
    /// Returns the number of records after a committed offset; `None` if the end of the partition is unknown.
    pub(super) fn records(&self, id: &TopicPartition, committed: Offset) -> Option<Offset> {
        Some((self.partitions.get(id)?.high_watermark? - committed).max(0))
    }

    /// Returns the age of the first record after a committed offset; `None` if it is unknown.
    pub(super) fn seconds(&self, id: &TopicPartition, committed: Offset) -> Option<f64> {
        let progress = self.partitions.get(id)?;
        let end = progress.high_watermark?;
        match *progress.oldest_unconsumed.get(&committed)? {
            _ if committed >= end => Some(0.0),
            OldestUnconsumedRecord::NothingBefore(offset) => (offset >= end).then_some(0.0),
            OldestUnconsumedRecord::Record(time) | OldestUnconsumedRecord::Undecided(time) => {
                Some(self.now.saturating_sub(time).max(0) as f64 / 1e3)
            }
        }
    }

    /// Returns the cached search result for a committed offset, unless it may have changed since the last call.
    fn cached_result(&self, id: &TopicPartition, topic_id: Uuid, committed: Offset) -> OldestUnconsumedRecord {
        let progress = self.partitions.get(id).filter(|progress| progress.topic_id == topic_id);
        match progress.and_then(|progress| progress.oldest_unconsumed.get(&committed)) {
            None | Some(OldestUnconsumedRecord::Undecided(_)) => OldestUnconsumedRecord::NothingBefore(committed),
            Some(known) => *known,
        }
    }
}

impl PartitionCommittedOffsets {
    fn pending_searches(&self) -> Vec<PendingSearch> {
        let end = self.high_watermark.unwrap_or(0);
        let missing = self.oldest_unconsumed.iter().filter_map(|(committed, unread)| match unread {
            OldestUnconsumedRecord::NothingBefore(offset) if *offset < end => {
                Some(PendingSearch { committed: *committed, resume_at: *offset })
            }
            _ => None,
        });
        missing.collect()
    }
}

struct BatchToFetch<'a> {
    id: &'a TopicPartition,
    topic_id: Uuid,
    offset: Offset,
}

/// The result of resuming a search at `offset` on a partition's leader.
struct FetchedSearchResult {
    id: TopicPartition,
    offset: Offset,
    unread: OldestUnconsumedRecord,
}

/// Computes consumer group lag.
pub(super) struct GroupLagCalculator<'a> {
    pub(super) partitions: &'a LocalPartitions,
    pub(super) broker_channel: &'a InterBrokerChannel,
}

impl GroupLagCalculator<'_> {
    /// Returns the lag of `groups`. `previous` is the result of the previous call.
    pub(super) async fn find(&self, groups: &[GroupMetricsSnapshot], previous: &GroupLags) -> GroupLags {
        let mut lags = GroupLags { partitions: self.progress(groups, previous), now: self.partitions.node.clock.now() };
        self.find_high_watermarks(&mut lags.partitions).await;
        self.read_local_timestamps(&mut lags.partitions).await;
        self.fetch_remote_timestamps(&mut lags.partitions).await;
        lags
    }

    /// Returns the partitions that have committed offsets, including any cached timestamps.
    fn progress(
        &self,
        groups: &[GroupMetricsSnapshot],
        previous: &GroupLags,
    ) -> HashMap<TopicPartition, PartitionCommittedOffsets> {
        let mut partitions = HashMap::new();
        self.partitions.metadata.read(|image| {
            for (id, committed) in groups.iter().flat_map(|group| &group.offsets) {
                if !partitions.contains_key(id) {
                    let Some(topic) = image.topic(&id.topic) else { continue };
                    let Some(partition) = image.partition(&id.topic, id.partition) else { continue };

                    let is_local = partition.replicas.contains(&self.partitions.node.id);
                    let topic_id = topic.id;
                    let leader = partition.leader;
                    let progress = PartitionCommittedOffsets {
                        topic_id,
                        leader,
                        is_local,
                        high_watermark: None,
                        oldest_unconsumed: BTreeMap::new(),
                    };
                    partitions.insert(id.clone(), progress);
                }

                if let Some(progress) = partitions.get_mut(id) {
                    progress
                        .oldest_unconsumed
                        .insert(*committed, previous.cached_result(id, progress.topic_id, *committed));
                }
            }
        });
        partitions
    }

    /// Fills in each partition's high watermark, from the local replica or with one ListOffsets request per leader.
    async fn find_high_watermarks(&self, partitions: &mut HashMap<TopicPartition, PartitionCommittedOffsets>) {
        let mut requests_by_leader: BTreeMap<NodeId, BTreeMap<&str, Vec<ListOffsetsPartition>>> = BTreeMap::new();
        let mut ends = Vec::new();
        for (id, progress) in &*partitions {
            if progress.leader == self.partitions.node.id {
                let high_watermark = self.partitions.replicas.offsets(id).high_watermark;
                ends.push((id.clone(), high_watermark));
            } else if progress.leader >= 0 {
                let requested =
                    ListOffsetsPartition { partition_index: id.partition, timestamp: LATEST, ..Default::default() };
                requests_by_leader.entry(progress.leader).or_default().entry(&id.topic).or_default().push(requested);
            }
        }

        let requests = requests_by_leader.into_iter().map(|(leader, topics)| async move {
            let topic = |(name, partitions)| ListOffsetsTopic { name: Str::from(name), partitions };
            let topics = topics.into_iter().map(topic).collect();
            self.send_to_leader(leader, ListOffsetsRequest { topics, ..Default::default() }).await
        });

        for topic in join_all(requests).await.into_iter().flatten().flat_map(|response| response.topics) {
            for partition in topic.partitions.iter().filter(|partition| partition.error_code.is_none()) {
                ends.push((TopicPartition::new(&*topic.name, partition.partition_index), partition.offset));
            }
        }

        for (id, end) in ends {
            if let Some(progress) = partitions.get_mut(&id) {
                progress.high_watermark = Some(end);
            }
        }
    }

    /// Reads missing timestamps from the local replicas.
    async fn read_local_timestamps(&self, partitions: &mut HashMap<TopicPartition, PartitionCommittedOffsets>) {
        let started_at = self.partitions.node.socket_clock.monotonic();
        for (id, progress) in partitions.iter_mut().filter(|(_, progress)| progress.is_local) {
            // Retention may have removed a record whose timestamp is cached.
            let start = self.partitions.replicas.offsets(id).log_start;
            for (_, unread) in progress.oldest_unconsumed.range_mut(..start) {
                *unread = OldestUnconsumedRecord::NothingBefore(start);
            }

            let missing = progress.pending_searches();
            if missing.is_empty() {
                continue;
            }
            if self.partitions.node.socket_clock.monotonic().saturating_sub(started_at) > LOCAL_READ_BUDGET {
                break;
            }

            // `find` logs its own failures.
            let Ok(partition) = self.partitions.find(&id.topic, id.partition).await else { continue };
            let log = partition.log_reader();
            let end = progress.high_watermark.unwrap_or(0);
            for PendingSearch { committed, resume_at } in missing {
                let offset = resume_at.max(partition.local_log_start_offset());
                // Without transactions, reading the first batch is enough.
                for max_bytes in [0, MARKER_SEARCH_BYTES] {
                    let min_one_batch = true;
                    let Ok(read) = log.read(offset, max_bytes, end, min_one_batch) else { break };
                    // Records before the local log are in the object store, so an empty read proves nothing.
                    if read.records.is_empty() {
                        break;
                    }

                    let unread = first_unread(&read.records, offset);
                    progress.oldest_unconsumed.insert(committed, unread);
                    if matches!(unread, OldestUnconsumedRecord::Record(_)) {
                        break;
                    }
                }
            }

            // Let other tasks on this thread run.
            tokio::task::yield_now().await;
        }
    }

    /// Fetches missing timestamps from the leaders of partitions that have no local replica.
    async fn fetch_remote_timestamps(&self, partitions: &mut HashMap<TopicPartition, PartitionCommittedOffsets>) {
        let mut offsets_by_leader: BTreeMap<NodeId, Vec<BatchToFetch<'_>>> = BTreeMap::new();
        for (id, progress) in partitions.iter().filter(|(_, progress)| !progress.is_local) {
            let leader_offsets = offsets_by_leader.entry(progress.leader).or_default();
            // Only one offset per partition, because a fetch can list each partition only once.
            if leader_offsets.len() < MAX_FETCHES
                && let Some(search) = progress.pending_searches().first()
            {
                leader_offsets.push(BatchToFetch { id, topic_id: progress.topic_id, offset: search.resume_at });
            }
        }

        offsets_by_leader.retain(|_, offsets| !offsets.is_empty());
        let requests = offsets_by_leader.into_iter().map(|(leader, offsets)| self.fetch_batches(leader, offsets));
        let results: Vec<_> = join_all(requests).await.into_iter().flatten().collect();

        for FetchedSearchResult { id, offset, unread } in results {
            let Some(progress) = partitions.get_mut(&id) else { continue };
            for cached in progress.oldest_unconsumed.values_mut() {
                // Update every committed offset whose search was to resume at the fetched offset.
                if *cached == OldestUnconsumedRecord::NothingBefore(offset) {
                    *cached = unread;
                }
            }
        }
    }

    /// Returns the first unread record at each offset, for as many batches as fit in one response.
    async fn fetch_batches(&self, leader: NodeId, wanted: Vec<BatchToFetch<'_>>) -> Vec<FetchedSearchResult> {
        let topics = wanted.iter().map(|BatchToFetch { id, topic_id, offset }| {
            let partition = FetchPartition {
                partition: id.partition,
                fetch_offset: *offset,
                partition_max_bytes: MAX_BYTES / 16,
                ..Default::default()
            };
            FetchTopic { topic: Str::from(id.topic.as_str()), topic_id: *topic_id, partitions: vec![partition] }
        });
        let request = FetchRequest { max_bytes: MAX_BYTES, topics: topics.collect(), ..Default::default() };
        let Some(response) = self.send_to_leader(leader, request).await else { return Vec::new() };

        let mut times = Vec::new();
        for topic in &response.responses {
            for partition in &topic.partitions {
                // The response identifies the topic by id, or by name in older versions.
                let requested = wanted.iter().find(|BatchToFetch { id, topic_id, .. }| {
                    id.partition == partition.partition_index
                        && (*topic_id == topic.topic_id || *id.topic == *topic.topic)
                });
                let Some(&BatchToFetch { id, offset, .. }) = requested else { continue };
                let records = partition.records.as_ref().map_or(&[][..], |records| records);
                times.push(FetchedSearchResult { id: id.clone(), offset, unread: first_unread(records, offset) });
            }
        }
        times
    }

    /// Sends a request to another leader. Returns `None` if it fails or times out.
    async fn send_to_leader<R: Request>(&self, leader: NodeId, request: R) -> Option<R::Response> {
        tokio::select! {
            answer = self.broker_channel.send_request(leader, &request) => {
                answer.inspect_err(|error| tracing::debug!(leader, %error, "could not compute consumer group lag")).ok()
            }
            () = self.partitions.node.socket_clock.sleep(LEADER_TIMEOUT) => None,
        }
    }
}
