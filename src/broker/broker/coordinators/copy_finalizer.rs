//! Finalizes a copy of a cluster by ending the work that clients of the original cluster had in progress, because those
//! clients cannot reach the copy.
//!
//! ```text
//! a transaction with a decided outcome         missing markers are written to its partitions
//! an open transaction                          is aborted
//! group members                                are removed; committed offsets are kept
//! a group offset past the end of a partition   is lowered to the log end offset
//! ```
//! The regular coordinators do this work directly on the copy's files, before a broker opens them. Their timeouts
//! expire immediately, their records are appended to the logs, and this module answers their calls to other brokers.
//! Every reader of the copy therefore sees only complete transactions, with or without a broker.

mod done_ranges;
mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition};
use strandline_common::job_names;
use strandline_config::ConfigValues;
use strandline_coordinator::groups::offsets::CommittedOffset;
use strandline_coordinator::records::GroupRecord;
use strandline_coordinator::transactions::{TxnCoordinatorRpc, TxnCoordinatorRpcResult, TxnMarker};
use strandline_coordinator::{
    Coordinator, CoordinatorEndTxnMarker, GroupCoordinatorShard, ProducerIdAndEpoch, TransactionalWrite,
    TxnCoordinatorShard,
};
use strandline_log::checkpoint::CheckpointOffsets;
use strandline_log::fs::SharedFs;
use strandline_log::{
    AppendError, AppendOptions, AppendOrigin, FileCache, Log, LogConfig, LogOptions, LogReader, StorageError,
    TxnVerificationGuard,
};
use strandline_metadata::MetadataImage;
use strandline_record::{Batch, BatchError};
use strandline_replica::FetchError;

use super::loading::{CoordinatorLoadError, MAX_BATCH, replay_log};
use super::shard::{self, CoordinatorBatchError, batch};
use super::topics::{InternalTopic, OFFSETS, SHARE_STATE, TRANSACTIONS};

pub use positions::{ClusterGroupOffsets, expiring_groups, write_positions};

/// Capacity of the open file cache.
const MAX_OPEN_FILES: usize = 64;
/// The maximum number of times that a coordinator's timeouts are fired. One timeout may schedule another.
const MAX_ROUNDS: usize = 1_000;
/// Why a group's position at the restore time is unknown, if [`PointInTimeRestore::lacks_group_history`] is set.
const NO_GROUP_HISTORY: &str = "a snapshot taken over the Kafka protocol contains only its latest offsets";

/// The reason why a copy cannot be finalized.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRecoveryError {
    /// A log cannot be opened or closed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The records of a coordinator cannot be read.
    #[error("{partition}: {problem}")]
    Load {
        /// The coordinator's partition.
        partition: TopicPartition,
        /// The error message.
        problem: String,
    },
    /// A record or marker cannot be written.
    #[error("could not append to {partition}: {problem}")]
    Append {
        /// The partition.
        partition: TopicPartition,
        /// The error message.
        problem: String,
    },
}

/// Finalization state for a copy that no broker has opened yet.
#[derive(Debug)]
struct ClusterSnapshotRecovery<'a> {
    file_cache: FileCache,
    root: PathBuf,
    image: &'a MetadataImage,
    now: Timestamp,
    /// The logs that were opened.
    logs: BTreeMap<TopicPartition, Log>,
    next_producer_id: ProducerId,
    first_aborted_offsets: CheckpointOffsets,
    warnings: Vec<String>,
}

/// Information about a copy whose logs were truncated to a point in time, the restore time.
#[derive(Debug, Default)]
pub struct PointInTimeRestore {
    /// The truncation offset of each log: the first offset written at or after the restore time, if there is one.
    pub truncation_offsets: CheckpointOffsets,
    /// The log start offset of each partition.
    pub start_offsets: CheckpointOffsets,
    /// The restore time.
    pub restore_time: Timestamp,
    /// For each log, the offset from which all records up to the truncation offset or the log end are missing, because
    /// they were compacted or deleted.
    pub unknown_from: CheckpointOffsets,
    /// The partitions of internal topics that may be missing records that existed at the restore time.
    pub lossy_partitions: BTreeSet<TopicPartition>,
    /// Whether the snapshot was taken over the Kafka protocol, which returns only each group's latest position.
    pub lacks_group_history: bool,
    /// The timestamp and producer epoch of each producer's last commit marker.
    pub committed_txns: BTreeMap<ProducerId, (Timestamp, ProducerEpoch)>,
    /// Each producer's first marker after the restore time in each partition, as (is a commit, producer epoch).
    pub txn_outcomes: BTreeMap<(TopicPartition, ProducerId), (bool, ProducerEpoch)>,
    /// The last offsets that groups committed after the restore time, used where a group has no earlier offset. `None`
    /// for transactional commits, because the transaction's records were removed too.
    pub later_commits: BTreeMap<(String, TopicPartition), Option<CommittedOffset>>,
    /// The highest offset that each group ever committed, including transactional commits.
    pub highest_commits: BTreeMap<(String, TopicPartition), Offset>,
}

impl PointInTimeRestore {
    /// Returns whether a restore truncates the logs of `topic`. The share state log is corrected by appending records
    /// instead, because its earlier states may have been deleted.
    pub fn is_truncated(topic: &str) -> bool {
        topic != SHARE_STATE.name
    }

    /// Returns the offset of a partition's oldest record.
    fn start_offset(&self, partition: &TopicPartition) -> Offset {
        self.start_offsets.get(partition).copied().unwrap_or(0)
    }

    /// Returns why a partition of `__consumer_offsets` may lack commits from before the restore time.
    fn missing_commits_cause(&self, partition: &TopicPartition) -> Option<&'static str> {
        if self.lacks_group_history {
            return Some(NO_GROUP_HISTORY);
        }
        let cause = "compaction of __consumer_offsets may have removed its offsets of that time";
        self.lossy_partitions.contains(partition).then_some(cause)
    }

    /// Returns whether a job wrote its first state after the restore time.
    fn precedes_job(&self, name: &str) -> bool {
        self.truncation_offsets.get(&TopicPartition::new(job_names::state_topic(name), 0)) == Some(&0)
    }

    /// Collects the committed offsets from a `__consumer_offsets` log. Call this before truncating the log at `cut`.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn add_offsets(
        &mut self,
        partition: &TopicPartition,
        reader: &LogReader,
        cut: Offset,
    ) -> Result<(), SnapshotRecoveryError> {
        if partition.topic != OFFSETS.name {
            return Ok(());
        }
        self.read_offsets(reader, cut)
            .map_err(|error| SnapshotRecoveryError::Load { partition: partition.clone(), problem: error.to_string() })
    }

    /// Scans a `__consumer_offsets` log for each group's highest commits, and for its last commits after
    /// `truncation_offset`, where a point-in-time restore truncates this log.
    fn read_offsets(&mut self, reader: &LogReader, truncation_offset: Offset) -> Result<(), CoordinatorLoadError> {
        let mut batches = reader.batches(reader.log_start_offset()..Offset::MAX);
        while let Some(batch) = batches.next_batch().map_err(FetchError::from)? {
            let body = batch.body(MAX_BATCH)?;
            if batch.is_control() {
                continue;
            }

            for record in body.iter() {
                let record = record?;
                let key = record.key.unwrap_or_default();
                let value = record.value.map(Bytes::copy_from_slice);

                // Group records other than offset commits are skipped.
                if let Ok(Some(GroupRecord::Offset { group_id, topic, partition, value })) =
                    GroupRecord::decode(Bytes::copy_from_slice(key), value)
                {
                    let key = (group_id, TopicPartition::new(topic, partition));
                    let highest = self.highest_commits.entry(key.clone()).or_default();
                    *highest = value.as_ref().map_or(*highest, |committed| committed.offset.max(*highest));
                    if batch.next_offset() > truncation_offset {
                        // A transactional commit is unusable, because the restore removes the transaction's records
                        // too.
                        let committed = if batch.is_transactional() { None } else { value };
                        self.later_commits.insert(key, committed);
                    }
                }
            }
        }
        Ok(())
    }
}

/// A copy whose logs were closed cleanly.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotRecoveryInput<'a> {
    /// The copy's log directory.
    pub root: &'a Path,
    /// The copy's metadata.
    pub image: &'a MetadataImage,
    /// The end offset of each log.
    pub end_offsets: &'a CheckpointOffsets,
    /// The partitions that may contain an open transaction, or producer ids and leader epochs that are missing from the
    /// metadata.
    pub unchecked_partitions: &'a [TopicPartition],
    /// Set if the logs were truncated to a point in time.
    pub as_of: Option<&'a PointInTimeRestore>,
}

/// The changes that finalization made to a copy.
#[derive(Debug, Default)]
pub struct SnapshotRecoveryReport {
    /// The new end offsets of the logs that were opened.
    pub end_offsets: CheckpointOffsets,
    /// The latest leader epoch of each opened log.
    pub leader_epochs: BTreeMap<TopicPartition, LeaderEpoch>,
    /// The first producer id that was not assigned yet.
    pub next_producer_id: ProducerId,
    /// For each log in which finalization aborted transactions, the first offset of the earliest such transaction.
    pub first_aborted_offsets: CheckpointOffsets,
    /// Warnings about groups whose progress may differ from their progress at the restore time.
    pub warnings: Vec<String>,
}

/// Finalizes a copy: ends its transactions, removes group members and clamps group offsets.
///
/// # Errors
/// A log cannot be read or written. The copy is left incomplete.
pub fn finalize(
    fs: SharedFs,
    copy: &SnapshotRecoveryInput<'_>,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<SnapshotRecoveryReport, SnapshotRecoveryError> {
    let mut recovery = ClusterSnapshotRecovery::new(fs, copy.root, copy.image, now);

    // Transactions go first, because they may commit group offsets.
    recovery.finalize_all::<TxnCoordinatorShard>(&TRANSACTIONS, values, |copy, call| Ok(Some(copy.answer(call)?)))?;
    for partition in copy.unchecked_partitions {
        recovery.end_orphaned_transactions(partition, copy.as_of)?;
    }

    recovery.clamp_group_offsets(copy, values)?;
    recovery.clamp_share_states(copy, values)?;

    // Share group calls are left unanswered: the coordinator repeats them when a broker loads it.
    recovery.finalize_all::<GroupCoordinatorShard>(&OFFSETS, values, |_, _| Ok(None))?;
    recovery.close()
}

/// Handles a coordinator's call. Returns `None` to leave the call unanswered.
type CoordinatorRpcHandler<C> = fn(
    &mut ClusterSnapshotRecovery<'_>,
    <C as Coordinator>::Call,
) -> Result<Option<<C as Coordinator>::Answer>, SnapshotRecoveryError>;

impl<'a> ClusterSnapshotRecovery<'a> {
    fn new(fs: SharedFs, root: &Path, image: &'a MetadataImage, now: Timestamp) -> ClusterSnapshotRecovery<'a> {
        ClusterSnapshotRecovery {
            file_cache: FileCache::new(fs, MAX_OPEN_FILES),
            root: root.to_owned(),
            image,
            now,
            logs: BTreeMap::new(),
            next_producer_id: image.next_producer_id(),
            first_aborted_offsets: CheckpointOffsets::new(),
            warnings: Vec::new(),
        }
    }

    /// Closes all logs.
    fn close(self) -> Result<SnapshotRecoveryReport, SnapshotRecoveryError> {
        let mut report = SnapshotRecoveryReport {
            next_producer_id: self.next_producer_id,
            first_aborted_offsets: self.first_aborted_offsets,
            warnings: self.warnings,
            ..SnapshotRecoveryReport::default()
        };

        for (partition, mut log) in self.logs {
            log.close_unsynced()?;
            if let Some((last_producer_id, _)) = log.producers().describe().last() {
                report.next_producer_id = report.next_producer_id.max(last_producer_id.saturating_add(1));
            }
            report.leader_epochs.extend(log.leader_epochs().latest().map(|epoch| (partition.clone(), epoch)));
            report.end_offsets.insert(partition, log.log_end_offset());
        }
        Ok(report)
    }

    /// Returns the leader epoch in which records are appended to a partition.
    fn epoch(&self, partition: &TopicPartition) -> LeaderEpoch {
        let known = self.image.partition(&partition.topic, partition.partition).map_or(0, |known| known.leader_epoch);
        self.logs.get(partition).and_then(|log| log.leader_epochs().latest()).map_or(known, |latest| latest.max(known))
    }

    /// Returns the log of a partition, or `None` if the copy has none.
    fn log(&mut self, partition: &TopicPartition) -> Result<Option<&mut Log>, StorageError> {
        if !self.logs.contains_key(partition) {
            let dir = self.root.join(partition.to_string());
            if self.file_cache.fs().stat(&dir).map_err(StorageError::io("reading", &dir))?.is_none() {
                return Ok(None);
            }

            let is_internal = InternalTopic::find_by_name(&partition.topic).is_some();
            let options = LogOptions {
                partition: partition.clone(),
                dir,
                config: LogConfig {
                    max_message_bytes: i32::MAX as usize,
                    compact: is_internal,
                    producer_id_expiration_ms: i64::MAX,
                    ..LogConfig::default()
                },
                file_cache: self.file_cache.clone(),
                recovery_point: 0,
                log_start_offset: 0,
                cleaned_to: 0,
                was_clean: true,
                now: self.now,
            };

            let (log, _) = Log::open(options)?;
            self.logs.insert(partition.clone(), log);
        }
        Ok(self.logs.get_mut(partition))
    }

    /// Loads each coordinator shard of an internal topic and runs it until it has no clients left.
    fn finalize_all<C: Coordinator>(
        &mut self,
        topic: &InternalTopic,
        values: &ConfigValues,
        answer: CoordinatorRpcHandler<C>,
    ) -> Result<(), SnapshotRecoveryError> {
        let Some(topic_image) = self.image.topic(topic.name) else { return Ok(()) };
        let epochs: Vec<LeaderEpoch> = topic_image.partitions.iter().map(|partition| partition.leader_epoch).collect();

        for (index, epoch) in (0..).zip(epochs) {
            let partition = TopicPartition::new(topic.name, index);
            let Some(log) = self.log(&partition)?.filter(|log| log.log_end_offset() > log.log_start_offset()) else {
                continue;
            };

            let reader = log.reader();
            let end = log.log_end_offset();
            let mut machine = C::configured(values);
            replay_log(&partition, &reader, end, &mut machine).map_err(|error: CoordinatorLoadError| {
                SnapshotRecoveryError::Load { partition: partition.clone(), problem: error.to_string() }
            })?;
            self.run(&partition, epoch, machine, answer)?;
        }
        Ok(())
    }

    /// Drives a coordinator without a broker: performs its writes and calls, and expires its clients' timeouts until no
    /// session or transaction is left.
    fn run<C: Coordinator>(
        &mut self,
        partition: &TopicPartition,
        epoch: LeaderEpoch,
        mut machine: C,
        answer: CoordinatorRpcHandler<C>,
    ) -> Result<(), SnapshotRecoveryError> {
        let now = self.now;
        let mut results = vec![machine.on_metadata(self.image, now), machine.on_loaded(epoch, now)];

        for _ in 0..MAX_ROUNDS {
            while let Some(result) = results.pop() {
                for write in result.writes {
                    if !write.is_empty() {
                        self.append::<C>(partition, &write.records, write.transactional)?;
                    }
                    results.push(machine.on_written(write.id, Ok(()), now));
                }
                for call in result.calls {
                    if let Some(answer) = answer(self, call)? {
                        results.push(machine.on_answer(answer, now));
                    }
                }
            }

            if !machine.abandon_clients(now) {
                return Ok(());
            }
            results.push(machine.on_time(now));
        }

        let problem = "its clients cannot be removed".to_owned();
        Err(SnapshotRecoveryError::Load { partition: partition.clone(), problem })
    }

    fn append<C: Coordinator>(
        &mut self,
        partition: &TopicPartition,
        records: &[C::Record],
        transactional: Option<TransactionalWrite>,
    ) -> Result<(), SnapshotRecoveryError> {
        // Only clients write transactional records, and markers go through `write_marker`.
        debug_assert!(transactional.is_none(), "a copy has no clients");

        let fail = |problem: String| SnapshotRecoveryError::Append { partition: partition.clone(), problem };
        let batch = batch::<C>(records, self.now).map_err(|error: CoordinatorBatchError| fail(error.to_string()))?;

        let now = self.now;
        let epoch = self.epoch(partition);
        let Some(log) = self.log(partition)? else { return Ok(()) };
        log.append(batch, epoch, AppendOrigin::Coordinator, now).map(drop).map_err(|error| fail(error.to_string()))
    }

    /// Handles a call from the transaction coordinator.
    fn answer(&mut self, call: TxnCoordinatorRpc) -> Result<TxnCoordinatorRpcResult, SnapshotRecoveryError> {
        Ok(match call {
            TxnCoordinatorRpc::AllocateProducerId => {
                let producer_id = self.next_producer_id;
                self.next_producer_id += 1;
                TxnCoordinatorRpcResult::ProducerId(Ok(producer_id))
            }
            // A request to back off before a retry, which completes immediately here.
            TxnCoordinatorRpc::Rest(id) => TxnCoordinatorRpcResult::Rested(id),
            TxnCoordinatorRpc::WriteMarker(marker) => {
                let TxnMarker { partition, producer, committed, coordinator_epoch, version, .. } = marker.clone();
                let end = CoordinatorEndTxnMarker { producer, committed, coordinator_epoch, version };
                self.write_marker(&partition, end)?;
                TxnCoordinatorRpcResult::Marked(marker)
            }
        })
    }

    /// Ends a partition's open transactions that no coordinator knows about. A transaction that was committed in
    /// another partition is committed here too. All others are aborted.
    fn end_orphaned_transactions(
        &mut self,
        partition: &TopicPartition,
        as_of: Option<&PointInTimeRestore>,
    ) -> Result<(), SnapshotRecoveryError> {
        let Some(log) = self.log(partition)? else { return Ok(()) };

        let mut markers = Vec::new();
        for (id, entry) in log.producers().describe() {
            let Some(first_offset) = entry.current_txn_first_offset else { continue };

            let max_bytes = 1;
            let min_one_batch = true;
            let first_timestamp = || match log.reader().read(first_offset, max_bytes, Offset::MAX, min_one_batch) {
                Ok(read) => Ok(Batch::parse(&read.records).ok().map(|batch| batch.base_timestamp())),
                Err(strandline_log::ReadError::OffsetOutOfRange { .. }) => Ok(None),
                Err(error) => {
                    Err(SnapshotRecoveryError::Load { partition: partition.clone(), problem: error.to_string() })
                }
            };

            // The producer's first marker after the restore time in this partition, as (is a commit, epoch).
            let outcome = as_of.and_then(|as_of| as_of.txn_outcomes.get(&(partition.clone(), id)));
            // The time and epoch of the producer's last commit marker in any partition.
            let last_commit = as_of.and_then(|as_of| as_of.committed_txns.get(&id));
            let committed = match (outcome, last_commit) {
                // The producer's last commit belongs to this transaction if the marker bumped the producer epoch
                // (KIP-890), or if the marker is newer than the transaction's first record.
                (Some((true, epoch)), Some((committed_at, last_epoch))) if epoch == last_epoch => {
                    *epoch > entry.epoch || first_timestamp()?.is_some_and(|started_at| *committed_at > started_at)
                }
                _ => false,
            };

            markers.push(CoordinatorEndTxnMarker {
                producer: ProducerIdAndEpoch { id, epoch: entry.epoch },
                committed,
                coordinator_epoch: entry.coordinator_epoch.max(0),
                version: 0,
            });
        }

        markers.into_iter().try_for_each(|end| self.write_marker(partition, end))
    }

    /// Writes a transaction marker to a partition, unless the producer has no open transaction there.
    fn write_marker(
        &mut self,
        partition: &TopicPartition,
        end: CoordinatorEndTxnMarker,
    ) -> Result<(), SnapshotRecoveryError> {
        let fail = |problem: String| SnapshotRecoveryError::Append { partition: partition.clone(), problem };
        self.log(partition)?;
        let now = self.now;
        let epoch = self.epoch(partition);
        let Some(log) = self.log(partition)? else { return Ok(()) };
        let producer = log.producers().get(end.producer.id);
        let Some(first_offset) = producer.and_then(|producer| producer.current_txn_first_offset) else { return Ok(()) };

        // The marker must not be older than any earlier record: a point-in-time restore keeps everything before a
        // marker that precedes the restore time.
        let newest = log.reader().max_timestamp_offset().map_err(|error| fail(error.to_string()))?;
        let now = newest.map_or(now, |newest| now.max(newest.timestamp));

        let batch = shard::marker(&end, now).map_err(|error: BatchError| fail(error.to_string()))?;
        let append_options = AppendOptions {
            origin: AppendOrigin::Coordinator,
            guard: TxnVerificationGuard::Open,
            transaction_version: end.version,
        };
        log.append(batch, epoch, append_options, now).map_err(|error: AppendError| fail(error.to_string()))?;

        if !end.committed {
            let earliest = self.first_aborted_offsets.entry(partition.clone()).or_insert(first_offset);
            *earliest = first_offset.min(*earliest);
        }
        Ok(())
    }
}
