//! Takes a snapshot of any Kafka cluster over the Kafka protocol.
//!
//! Record batches are written exactly as the brokers return them, so records keep their offsets, timestamps and
//! headers. Topic configs, groups, ACLs, quotas and users are included if the client may read them.
//!
//! ```text
//! 1. Wait for the markers of transactions that have started to commit.
//! 2. Read the group offsets. Reading them first ensures that no group is ahead of its output in the snapshot.
//! 3. Read the high watermarks of all partitions.
//! 4. Read the records below them. Transactions that are still open there are aborted in the copy.
//! 5. If concurrent changes may have made the copy inconsistent, repeat these steps for the new records.
//! ```
//! The cluster keeps running during the snapshot. Compaction may replace a record with one above the high watermark
//! from step 3, and a transaction that ends during that step may have its marker in only some partitions. Each further
//! round is shorter, and repairs the inconsistencies of the earlier rounds. Any that may remain after the last round
//! are reported in a note.
//!
//! If a topic is deleted during the snapshot, it is omitted and the round restarts. A topic recreated with the same
//! name counts as a different topic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_admin::Admin;
use strandline_admin::configs::ConfigResource;
use strandline_broker::write_positions;
use strandline_client::ClientError;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, rules, topic as key};
use strandline_log::AppendError;
use strandline_log::checkpoint::CheckpointOffsets;
use strandline_log::fs::{OpenMode, SharedFs};
use strandline_metadata::records::{PartitionRecord, RemoveTopicRecord, TopicRecord};
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType, plan};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, LATEST};
use strandline_protocol::Str;
use strandline_record::{Batch, BatchError, batches};
use strandline_scan::source::{PartitionOffsetRange, ScanSource};
use strandline_scan::{KafkaFetchSource, ScanError};

use super::access::{Access, listed};
use super::assemble::{AssembledLogDir, CopyError, open_log};
use super::deletions::Watch;
use super::directory::{self, Manifest};
use super::groups::Groups;
use super::mask::Mask;
use super::remote::deleted_meanwhile;

/// The interval between polls for transactions that have started to commit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of rounds.
const MAX_ROUNDS: usize = 5;
/// Kafka's config source code for a topic-level override.
const TOPIC_CONFIG_SOURCE: i8 = 1;

/// An error in taking a snapshot over the Kafka protocol.
#[derive(Debug, thiserror::Error)]
pub enum FetchedError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The records of a topic cannot be read.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The snapshot cannot be written.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// A mask rule matches no record.
    #[error("{0}")]
    Mask(String),
    /// A record cannot be written or masked.
    #[error("{partition} at offset {offset}: {problem}")]
    Record {
        /// The partition.
        partition: TopicPartition,
        /// The offset of the record, or of its batch.
        offset: Offset,
        /// A description of the problem.
        problem: String,
    },
}

impl From<strandline_log::StorageError> for FetchedError {
    fn from(error: strandline_log::StorageError) -> FetchedError {
        FetchedError::Copy(error.into())
    }
}

impl From<strandline_metadata::image::MetadataImageError> for FetchedError {
    fn from(error: strandline_metadata::image::MetadataImageError) -> FetchedError {
        FetchedError::Copy(error.into())
    }
}

/// Writes a snapshot of `topics` (or of all topics) to `path`. The snapshot has a single broker, configured by
/// `values`. This blocks on requests, so call it from a thread outside the client's runtime.
///
/// # Errors
/// [`FetchedError`]. Nothing is left at `path`.
pub fn fetch_snapshot(
    fs: &SharedFs,
    admin: &Admin,
    path: &Path,
    topics: Option<&[String]>,
    mut mask: Option<Mask>,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<Manifest, FetchedError> {
    let workspace = directory::begin(fs, path)?;
    let node = rules::node_id(values);

    let mut image = MetadataImage::default();
    plan::bootstrap().iter().try_for_each(|record| image.apply(record))?;
    let root = workspace.snapshot_dir();
    fs.create_dir_all(&root).map_err(CopyError::file(&root))?;

    let mut fetched =
        SnapshotWriter { fs, admin, node, now, copy: AssembledLogDir::new(image, &root), topics: BTreeMap::new() };
    fetched.write(topics, &mut mask, values)?;

    let origin = admin.network().view().cluster_id.clone().unwrap_or_else(|| Uuid::random().to_string());
    Ok(fetched.copy.publish(fs, workspace, (&origin, mask.is_some()), node, values, now)?)
}

/// A snapshot in progress.
struct SnapshotWriter<'a> {
    fs: &'a SharedFs,
    admin: &'a Admin,
    /// The id of the snapshot's single broker.
    node: NodeId,
    now: Timestamp,
    copy: AssembledLogDir,
    topics: BTreeMap<String, FetchedTopic>,
}

/// A topic of the copy.
struct FetchedTopic {
    /// The topic's id in the cluster (zero before Kafka 2.8).
    source_id: Uuid,
    /// The topic's id in the copy.
    copy_id: Uuid,
    /// `delete.retention.ms`
    tombstone_ms: u128,
    /// Whether compaction has removed any of the topic's records.
    has_gaps: bool,
}

/// A partition to read in a round.
struct PartitionSource {
    source: KafkaFetchSource,
    id: TopicPartition,
    /// The topic's id in the copy.
    topic_id: Uuid,
    watermark_before_round: Offset,
}

/// What one round observed in a partition.
#[derive(Debug, Default)]
struct PartitionObservations {
    /// The offset after the last batch.
    next_offset: Offset,
    /// Whether compaction has removed any record.
    has_gaps: bool,
    /// The producers whose transaction marker was written after the round started.
    ended_producers: BTreeSet<ProducerId>,
    /// The producers whose transaction is open at the end.
    open_producers: BTreeSet<ProducerId>,
}

impl PartitionObservations {
    /// Records the next batch. Batches at or after offset `recent` were written after the round started.
    fn add(&mut self, batch: &Batch<'_>, recent: Offset) {
        self.has_gaps |= batch.base_offset() > self.next_offset || batch.record_count() <= batch.last_offset_delta();
        self.next_offset = batch.next_offset();
        self.ended_producers.extend((batch.is_control() && batch.base_offset() >= recent).then(|| batch.producer_id()));
    }
}

/// The result of one round of copying.
struct CopyRound {
    groups: Groups,
    /// A note about unfinished commits.
    commit_note: Option<String>,
    /// A message for each possible inconsistency.
    inconsistencies: Vec<String>,
}

impl SnapshotWriter<'_> {
    fn block_on<T>(&self, request: impl Future<Output = T>) -> T {
        self.admin.network().connector().runtime.block_on(request)
    }

    /// Copies the records in rounds, until a round sees no inconsistency or `MAX_ROUNDS` is reached. Then adds the
    /// schemas, access control and group offsets.
    fn write(
        &mut self,
        topics: Option<&[String]>,
        mask: &mut Option<Mask>,
        values: &ConfigValues,
    ) -> Result<(), FetchedError> {
        let clock = self.admin.network().connector().clock.clone();
        let started_at = clock.monotonic();

        let mut round = 0;
        let mut is_first = true;
        let groups = loop {
            let views = self.topic_metadata(topics, std::mem::take(&mut is_first))?;
            self.remove_deleted_topics(&views)?;
            let deletion_watch =
                Watch::begin(self.admin.network(), views.iter().map(|topic| (topic.name.to_string(), topic.id)));
            let CopyRound { groups, commit_note: note, inconsistencies } =
                match self.copy_round(&views, &deletion_watch, topics.is_none(), mask) {
                    // A topic was deleted during the round. Retry without it.
                    Err(_) if self.block_on(deletion_watch.has_deletions()) => continue,
                    ended => ended?,
                };

            round += 1;
            if inconsistencies.is_empty() || round == MAX_ROUNDS {
                self.copy.notes.extend(note.into_iter().chain(inconsistencies));
                break groups;
            }
        };

        self.add_schemas(topics, mask)?;
        if let Some(mask) = mask {
            mask.check().map_err(FetchedError::Mask)?;
        }

        let access = self.block_on(Access::read(self.admin, &self.copy.image, topics.is_none()))?;
        let copy = &mut self.copy;
        access.records.iter().try_for_each(|record| copy.image.apply(record))?;
        groups.apply_configs(&mut copy.image)?;
        copy.unchecked_partitions = copy.end_offsets.keys().cloned().collect();
        let written =
            write_positions(self.fs, &copy.root, &mut copy.image, self.node, &groups.positions, values, self.now);
        copy.end_offsets.extend(written.map_err(CopyError::from)?);
        copy.notes.extend(groups.notes.into_iter().chain(access.notes));

        // Compaction may have removed the tombstone of a key whose value was already copied.
        let elapsed_ms = clock.monotonic().saturating_sub(started_at).as_millis();
        let tombstones_at_risk =
            self.topics.iter().filter(|(_, topic)| topic.has_gaps && topic.tombstone_ms <= elapsed_ms);
        copy.notes.extend(tombstones_at_risk.map(|(name, _)| {
            format!(
                "the snapshot may be missing tombstones of topic {name}, because it took longer than \
                 delete.retention.ms"
            )
        }));
        Ok(())
    }

    /// Copies the new records.
    fn copy_round(
        &mut self,
        views: &[Arc<CachedTopicMetadata>],
        watch: &Watch,
        is_whole: bool,
        mask: &mut Option<Mask>,
    ) -> Result<CopyRound, FetchedError> {
        views.iter().try_for_each(|topic| self.add_topic(topic))?;
        let watermarks_before_round = self.block_on(offsets(self.admin, partitions(views), LATEST))?;
        let commit_note = self.block_on(wait_for_commits(self.admin))?;
        let is_copied = |id: &TopicPartition| self.copy.image.partition(&id.topic, id.partition).is_some();
        // Read the group offsets before the records, so that no group is ahead of the copied logs.
        let groups = self.block_on(Groups::read(self.admin, is_copied, is_whole))?;
        let observations = self.add_new_records(views, &watermarks_before_round, watch.deleted(), mask)?;
        Ok(CopyRound { groups, commit_note, inconsistencies: self.inconsistencies(&observations)? })
    }

    /// Removes topics from the copy that were deleted or recreated in the cluster.
    fn remove_deleted_topics(&mut self, current: &[Arc<CachedTopicMetadata>]) -> Result<(), FetchedError> {
        let current: HashMap<&str, Uuid> = current.iter().map(|topic| (&*topic.name, topic.id)).collect();
        let is_gone = |name: &String, topic: &mut FetchedTopic| current.get(name.as_str()) != Some(&topic.source_id);
        for (name, topic) in self.topics.extract_if(.., is_gone) {
            let copy = &mut self.copy;
            for index in 0..copy.image.topic(&name).map_or(0, |known| known.partitions.len()) {
                let dir = copy.root.join(format!("{name}-{index}"));
                if self.fs.stat(&dir).map_err(CopyError::file(&dir))?.is_some() {
                    self.fs.remove_dir_all(&dir).map_err(CopyError::file(&dir))?;
                }
            }

            copy.image.apply(&MetadataRecord::RemoveTopic(RemoveTopicRecord { topic_id: topic.copy_id }))?;
            copy.end_offsets.retain(|id, _| id.topic != name);
            copy.start_offsets.retain(|id, _| id.topic != name);
            copy.replicas.remove(&name);

            let suffix = if current.contains_key(name.as_str()) {
                ", and includes the new topic with the same name"
            } else {
                ""
            };
            copy.notes.push(format!("topic {name} was deleted during the snapshot: the snapshot omits it{suffix}"));
        }
        Ok(())
    }

    /// Returns the metadata of `topics` (or of all topics), sorted by name. A missing topic is an error only in the
    /// first round.
    fn topic_metadata(
        &self,
        topics: Option<&[String]>,
        is_first: bool,
    ) -> Result<Vec<Arc<CachedTopicMetadata>>, ClientError> {
        let mut topics = match topics {
            None => self.block_on(self.admin.list_topics())?,
            Some(names) => {
                let described = self.block_on(self.admin.describe_topics(names))?;
                let is_wanted =
                    |topic: &Result<_, _>| is_first || !topic.as_ref().is_err_and(ClientError::is_missing_topic);
                described.into_iter().map(|(_, topic)| topic).filter(is_wanted).collect::<Result<Vec<_>, _>>()?
            }
        };

        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics.dedup_by(|a, b| a.name == b.name);
        Ok(topics)
    }

    /// Adds a topic, its configs and its partitions to the copy's metadata, unless they are already there.
    fn add_topic(&mut self, topic: &CachedTopicMetadata) -> Result<(), FetchedError> {
        let id = match self.topics.get(&*topic.name) {
            Some(known) => known.copy_id,
            None => self.add_configs(topic)?,
        };

        let image = &mut self.copy.image;
        let known = image.topic(&topic.name).map_or(0, |known| known.partitions.len());
        for (index, partition) in (0..).zip(&topic.partitions).skip(known) {
            image.apply(&MetadataRecord::Partition(PartitionRecord {
                partition_id: index,
                topic_id: id,
                leader: self.node,
                leader_epoch: partition.leader_epoch.max(0),
                isr: vec![self.node],
                replicas: vec![self.node],
                directories: vec![Uuid::ZERO],
                ..Default::default()
            }))?;
        }

        // A client cannot tell whether a topic took the default replication factor. It may have, if it uses every broker.
        let brokers = self.admin.network().view().brokers.len();
        if topic.partitions.iter().all(|partition| partition.replicas.len() >= brokers) {
            image.await_replicas(&topic.name)?;
        }

        let replicas = topic.partitions.iter().map(|partition| partition.replicas.clone()).collect();
        self.copy.replicas.insert(topic.name.to_string(), replicas);
        Ok(())
    }

    /// Adds a new topic with its configs to the metadata, and returns its id.
    fn add_configs(&mut self, topic: &CachedTopicMetadata) -> Result<Uuid, FetchedError> {
        let described = self.block_on(self.admin.describe_configs(&[ConfigResource::Topic(topic.name.to_string())]))?;
        let id = if topic.id.is_zero() { Uuid::random() } else { topic.id };
        self.copy.image.apply(&MetadataRecord::Topic(TopicRecord { name: Str::from(&*topic.name), topic_id: id }))?;
        let added = FetchedTopic { source_id: topic.id, copy_id: id, tombstone_ms: u128::MAX, has_gaps: false };
        let added = self.topics.entry(topic.name.to_string()).or_insert(added);

        for (_, configs) in described {
            if let Err(error) = &configs
                && error.is_unavailable()
            {
                self.copy.notes.push(format!(
    "the snapshot does not include the configs of topic {}, so it is restored without a retention limit or \
                     compaction: {error}",
    topic.name
));
                // The new brokers' retention could delete records that the source keeps.
                self.copy.image.set_config(ResourceType::Topic, &topic.name, key::RETENTION_MS.name(), Some("-1"))?;
                continue;
            }

            for config in configs? {
                let name = &config.name;
                let value = config.value.as_deref();
                if name == key::DELETE_RETENTION_MS.name() {
                    added.tombstone_ms = value.and_then(|value| value.parse().ok()).unwrap_or(u128::MAX);
                }
                if config.source == TOPIC_CONFIG_SOURCE {
                    self.copy.image.set_config(ResourceType::Topic, &topic.name, name, value)?;
                } else if let Some(value) = value {
                    self.copy.note_default(name, value);
                }
            }
        }
        Ok(id)
    }

    /// Copies the missing records, up to the current high watermarks. `before` holds the high watermarks from the start
    /// of the round. Fails immediately once `stop` fires.
    fn add_new_records(
        &mut self,
        topics: &[Arc<CachedTopicMetadata>],
        before: &CheckpointOffsets,
        stop: &Shutdown,
        mask: &mut Option<Mask>,
    ) -> Result<BTreeMap<TopicPartition, PartitionObservations>, FetchedError> {
        let ends = self.block_on(offsets(self.admin, partitions(topics), LATEST))?;
        let starts = self.block_on(offsets(self.admin, partitions(topics), EARLIEST))?;

        let mut observations = BTreeMap::new();
        for ((id, end), start) in ends.into_iter().zip(starts.into_values()) {
            let Some(&FetchedTopic { source_id, copy_id, .. }) = self.topics.get(&id.topic) else { continue };
            let source =
                KafkaFetchSource::new(self.admin.network().clone(), &id.topic, self.admin.timeout()).with_id(source_id);
            let source = source.until(stop);
            let part = PartitionSource {
                source,
                topic_id: copy_id,
                watermark_before_round: before.get(&id).copied().unwrap_or(end),
                id,
            };

            let observed = self.add_partition(&part, start.min(end)..end, mask)?;
            self.topics.entry(part.id.topic.clone()).and_modify(|topic| topic.has_gaps |= observed.has_gaps);
            observations.insert(part.id, observed);
        }
        Ok(observations)
    }

    /// Returns a message for each kind of inconsistency that concurrent changes may have caused in a round.
    fn inconsistencies(
        &self,
        observations: &BTreeMap<TopicPartition, PartitionObservations>,
    ) -> Result<Vec<String>, ClientError> {
        // In a compacted partition that has grown, an uncopied record may have replaced one that was never read.
        let compacted = observations.iter().filter(|(_, observations)| observations.has_gaps).map(|(id, _)| id.clone());
        let ends = self.block_on(offsets(self.admin, compacted.collect(), LATEST))?;
        let grown = ends.iter().filter(|(id, end)| self.copy.end_offsets.get(*id) < Some(*end)).map(|(id, _)| id);

        let ended: BTreeSet<&ProducerId> =
            observations.values().flat_map(|observations| &observations.ended_producers).collect();
        // A transaction is torn if it ended in one copied partition, but is still open in another.
        let is_torn = |observations: &PartitionObservations| {
            observations
                .open_producers
                .difference(&observations.ended_producers)
                .any(|producer| ended.contains(producer))
        };
        let torn = observations.iter().filter(|(_, observations)| is_torn(observations)).map(|(id, _)| id);

        let causes: [(Vec<_>, _); 2] = [
            (grown.collect(), "keys that were overwritten and compacted while it was taken"),
            (torn.collect(), "records of a transaction that ended while it was taken"),
        ];
        let note = |(ids, what): (Vec<&TopicPartition>, &str)| {
            format!("in {}, the snapshot may be missing {what}", listed(ids.iter().map(ToString::to_string)))
        };
        Ok(causes.into_iter().filter(|(ids, _)| !ids.is_empty()).map(note).collect())
    }

    /// Copies the schemas last, so that the copy contains every record's schema. Without them, a restored registry would
    /// reuse their ids for other schemas.
    fn add_schemas(&mut self, topics: Option<&[String]>, mask: &mut Option<Mask>) -> Result<(), FetchedError> {
        let described = self.block_on(self.admin.describe_topics(&[SCHEMAS_TOPIC.to_owned()]))?;
        let topic = match described.into_iter().next() {
            Some((_, Ok(topic))) => topic,
            Some((_, Err(error))) if !error.is_missing_topic() => {
                self.copy.notes.push(format!(
                    "the snapshot does not include any schemas: if values have schema ids, grant READ on topic \
                     {SCHEMAS_TOPIC}, because a new schema would reuse one of these ids ({error})"
                ));
                return Ok(());
            }
            _ => return Ok(()),
        };

        // A mask function expects only the topics that its caller selected.
        let is_selected = topics.is_none_or(|topics| topics.iter().any(|name| name == SCHEMAS_TOPIC));
        let mask = if is_selected { mask } else { &mut None };
        self.add_topic(&topic)?;
        self.add_new_records(&[topic], &CheckpointOffsets::new(), &Shutdown::new(), mask).map(drop)
    }

    /// Copies the part of `offsets` that is not copied yet. If retention deletes records before they are read, the copy
    /// restarts at the new log start offset.
    fn add_partition(
        &mut self,
        part: &PartitionSource,
        offsets: Range<Offset>,
        mask: &mut Option<Mask>,
    ) -> Result<PartitionObservations, FetchedError> {
        let id = &part.id;
        let dir = self.copy.root.join(part.id.to_string());
        let copied_end = self.copy.end_offsets.get(id).copied();
        let first_log_start =
            copied_end.map_or(offsets.start, |_| self.copy.start_offsets.get(id).copied().unwrap_or(0));
        let start = copied_end.unwrap_or(first_log_start);
        let mut log_start = first_log_start;
        let mut range = PartitionOffsetRange { partition: id.partition, start, end: offsets.end.max(start) };

        let observations = loop {
            match self.add_records(part, range, mask) {
                Err(FetchedError::Scan(ScanError::Gone { log_start: new_start, .. }))
                    if new_start.min(range.end) > range.start =>
                {
                    self.fs.remove_dir_all(&dir).map_err(CopyError::file(&dir))?;
                    self.copy.end_offsets.remove(id);
                    range.start = new_start.min(range.end);
                    log_start = range.start;
                }
                added => break added?,
            }
        };

        self.copy
            .notes
            .extend((log_start > first_log_start).then(|| deleted_meanwhile(id, first_log_start..log_start)));
        self.copy.start_offsets.extend((log_start > 0).then(|| (id.clone(), log_start)));
        Ok(observations)
    }

    /// Copies the records in `range` of a partition.
    fn add_records(
        &mut self,
        PartitionSource { source, id: partition, topic_id, watermark_before_round }: &PartitionSource,
        range: PartitionOffsetRange,
        mask: &mut Option<Mask>,
    ) -> Result<PartitionObservations, FetchedError> {
        let mut log =
            open_log(self.fs, &self.copy.root, partition, self.copy.end_offsets.contains_key(partition), self.now)?;
        let mut max_producer_id = -1;
        let mut observations = PartitionObservations { next_offset: range.start, ..PartitionObservations::default() };
        log.set_topic_id(*topic_id)?;

        let read_committed = false;
        let mut cursor = if range.start < range.end { Some(source.open(range, read_committed)?) } else { None };
        while let Some(chunk) = cursor.as_mut().map_or(Ok(None), |cursor| cursor.next())? {
            for batch in batches(&chunk.batches) {
                let fail = |offset: Offset, problem: String| FetchedError::Record {
                    partition: partition.clone(),
                    offset,
                    problem,
                };
                let batch = batch.map_err(|error: BatchError| fail(log.log_end_offset(), error.to_string()))?;
                let offset = batch.base_offset();
                if offset >= range.end {
                    break;
                }

                // The first batch may start before or after the log start offset, because compaction does not move that
                // offset.
                if log.log_end_offset() == 0 && offset.min(range.start) > 0 {
                    log.truncate_fully_and_start_at(offset.min(range.start), self.now)?;
                }

                observations.add(&batch, *watermark_before_round);
                max_producer_id = batch.producer_id().max(max_producer_id);
                let bytes = match mask {
                    Some(mask) if !batch.is_control() => {
                        mask.apply(&partition.topic, &batch).map_err(|failure| fail(failure.offset, failure.reason))?
                    }
                    _ => Bytes::copy_from_slice(batch.as_bytes()),
                };
                let appended = log.append_as_follower(bytes, self.now);
                appended.map_err(|error: AppendError| fail(offset, error.to_string()))?;
            }
        }

        if log.log_end_offset() == 0 && range.end > 0 {
            // All records were deleted. Start the log at the source's offset, so that their offsets are not reused.
            log.truncate_fully_and_start_at(range.start, self.now)?;
        }
        log.close_unsynced()?;

        if log.log_end_offset() < range.end {
            // Compaction removed the last records, so create an empty segment whose name preserves the log end offset.
            let path = log.dir().join(format!("{:020}.log", range.end));
            self.fs.open(&path, OpenMode::Create).map_err(CopyError::file(&path))?;
        }

        // The restored cluster must not reassign a producer id that appears in the log.
        self.copy.image.set_next_producer_id(max_producer_id.saturating_add(1))?;
        self.copy.end_offsets.insert(partition.clone(), log.log_end_offset().max(range.end));
        let open = log.producers().describe().into_iter().filter(|(_, entry)| entry.current_txn_first_offset.is_some());
        Ok(PartitionObservations {
            open_producers: open.map(|(id, _)| id).collect(),
            has_gaps: observations.has_gaps || observations.next_offset < range.end,
            ..observations
        })
    }
}

/// Waits for the markers of transactions that have started to commit, because their producers already consider them
/// committed. Returns a warning if the wait times out.
async fn wait_for_commits(admin: &Admin) -> Result<Option<String>, ClientError> {
    let clock = &admin.network().connector().clock;
    let states = ["PrepareCommit".to_owned()];
    let committing = async || match admin.list_transactions(&states, &[]).await {
        Err(ClientError::UnsupportedVersion { .. }) => Ok(Vec::new()),
        listed => listed,
    };
    let mut waiting = committing().await?;
    let deadline = clock.monotonic() + admin.timeout();
    while let Some(first) = waiting.first() {
        if clock.monotonic() >= deadline {
            return Ok(Some(format!(
                "the snapshot may be missing records of transaction {}: its commit has not completed",
                first.id
            )));
        }
        clock.sleep(POLL_INTERVAL).await;

        let still_committing = committing().await?;
        waiting.retain(|transaction| still_committing.contains(transaction));
    }
    Ok(None)
}

/// Returns all partitions of these topics.
fn partitions(topics: &[Arc<CachedTopicMetadata>]) -> Vec<TopicPartition> {
    let each = topics.iter().flat_map(|topic| (0..).zip(&topic.partitions).map(|(index, _)| (&*topic.name, index)));
    each.map(|(topic, index)| TopicPartition::new(topic, index)).collect()
}

/// Returns the log start offsets or the high watermarks of all these partitions.
async fn offsets(
    admin: &Admin,
    partitions: Vec<TopicPartition>,
    which: Timestamp,
) -> Result<CheckpointOffsets, ClientError> {
    let found = admin.list_offsets(&partitions.iter().map(|id| (id.clone(), which)).collect::<HashMap<_, _>>()).await?;
    let offset = |id: TopicPartition| match found.get(&id) {
        Some(found) => Ok((id, found.offset)),
        None => Err(ClientError::timeout(format!("the offsets of {id}"), admin.timeout())),
    };
    partitions.into_iter().map(offset).collect()
}
