//! Settles the copy of a cluster: ends what the clients of the original have begun, because none of them can reach the copy.
//!
//! ```text
//! a transaction whose outcome was decided    each partition that lacks its marker gets it
//! an open transaction                        is aborted
//! the members of a group                     leave it; the committed offsets stay
//! a position after the end of its partition  is set to that end
//! ```
//! The coordinators themselves do this, on the files of the copy, before a broker opens them. Their time-outs are due at
//! once, their records go to the logs, and the calls to other brokers are answered here. So every reader of the copy finds
//! whole transactions, with a broker or without.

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

/// How many files stay open.
const MAX_OPEN_FILES: usize = 64;
/// How often time-outs may follow from earlier ones.
const MAX_ROUNDS: usize = 1_000;

/// Why a copy cannot be settled.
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
        /// What is wrong.
        problem: String,
    },
    /// A record or marker cannot be written.
    #[error("could not append to {partition}: {problem}")]
    Append {
        /// The partition.
        partition: TopicPartition,
        /// What is wrong.
        problem: String,
    },
}

/// The files of a copy, which no broker has opened.
#[derive(Debug)]
struct ClusterSnapshotRecovery<'a> {
    file_cache: FileCache,
    root: PathBuf,
    image: &'a MetadataImage,
    now: Timestamp,
    /// The logs that were opened.
    logs: BTreeMap<TopicPartition, Log>,
    next_producer_id: ProducerId,
    aborted: CheckpointOffsets,
    notes: Vec<String>,
}

/// What is known of a copy whose logs were cut at a moment.
#[derive(Debug, Default)]
pub struct PointInTimeRestore {
    /// The first offset that was written at the moment or later, of each log that has one.
    pub cuts: CheckpointOffsets,
    /// The moment.
    pub moment: Timestamp,
    /// The offset from which a log lacks all records up to its cut or its end, because they were compacted or deleted.
    pub unknown: CheckpointOffsets,
    /// The partitions of internal topics that may lack records of the moment.
    pub lossy: BTreeSet<TopicPartition>,
    /// The time and the producer epoch of the last commit marker of each producer.
    pub committed: BTreeMap<ProducerId, (Timestamp, ProducerEpoch)>,
    /// The first later marker of each producer in each partition: whether it is a commit, and its producer epoch.
    pub outcomes: BTreeMap<(TopicPartition, ProducerId), (bool, ProducerEpoch)>,
    /// The last offsets that groups have committed later, which a group without earlier ones gets. `None` if they belong to
    /// a transaction, whose records were removed too.
    pub later: BTreeMap<(String, TopicPartition), Option<CommittedOffset>>,
    /// The highest offset that each group has committed at any time, also in a transaction.
    pub highest: BTreeMap<(String, TopicPartition), Offset>,
}

impl PointInTimeRestore {
    /// Returns whether the log of a topic is truncated. That of share groups gets new records instead, because it may lack
    /// their earlier states.
    pub fn is_truncated(topic: &str) -> bool {
        topic != SHARE_STATE.name
    }

    /// Returns whether a job wrote its first state after the restored time.
    fn precedes_job(&self, name: &str) -> bool {
        self.cuts.get(&TopicPartition::new(job_names::state_topic(name), 0)) == Some(&0)
    }

    /// Adds the offsets in a log of the offsets topic, before those from `cut` on are removed.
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

    fn read_offsets(&mut self, reader: &LogReader, cut: Offset) -> Result<(), CoordinatorLoadError> {
        let mut batches = reader.batches(reader.log_start_offset()..Offset::MAX);
        while let Some(batch) = batches.next_batch().map_err(FetchError::from)? {
            for record in batch.body(MAX_BATCH)?.iter().filter(|_| !batch.is_control()) {
                let record = record?;
                let (key, value) = (record.key.unwrap_or_default(), record.value.map(Bytes::copy_from_slice));
                // Other records of groups are left out.
                if let Ok(Some(GroupRecord::Offset { group_id, topic, partition, value })) =
                    GroupRecord::decode(Bytes::copy_from_slice(key), value)
                {
                    let key = (group_id, TopicPartition::new(topic, partition));
                    let highest = self.highest.entry(key.clone()).or_default();
                    *highest = value.as_ref().map_or(*highest, |committed| committed.offset.max(*highest));
                    if batch.next_offset() > cut {
                        self.later.insert(key, value.filter(|_| !batch.is_transactional()));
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
    /// Its log dir.
    pub root: &'a Path,
    /// Its metadata.
    pub image: &'a MetadataImage,
    /// The ends of its logs.
    pub ends: &'a CheckpointOffsets,
    /// The partitions that may have an open transaction, or producer ids and leader epochs that the metadata lacks.
    pub unchecked: &'a [TopicPartition],
    /// Set if its logs were cut at a moment.
    pub as_of: Option<&'a PointInTimeRestore>,
}

/// What has changed in a settled copy.
#[derive(Debug, Default)]
pub struct SnapshotRecoveryReport {
    /// The new ends of the logs that were opened.
    pub ends: CheckpointOffsets,
    /// Their latest leader epochs.
    pub epochs: BTreeMap<TopicPartition, LeaderEpoch>,
    /// The first producer id that was not assigned yet.
    pub next_producer_id: ProducerId,
    /// The first offset of the transactions that were aborted here, of each log that had any.
    pub aborted: CheckpointOffsets,
    /// A sentence for each group that is not as it was at the moment.
    pub notes: Vec<String>,
}

/// Settles a copy.
///
/// # Errors
/// The copy is then incomplete.
pub fn settle(
    fs: SharedFs,
    copy: &SnapshotRecoveryInput<'_>,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<SnapshotRecoveryReport, SnapshotRecoveryError> {
    let mut recovery = ClusterSnapshotRecovery::new(fs, copy.root, copy.image, now);
    // A transaction may have committed offsets, so the groups come later.
    recovery.settle_all::<TxnCoordinatorShard>(&TRANSACTIONS, values, |copy, call| Ok(Some(copy.answer(call)?)))?;
    for partition in copy.unchecked {
        recovery.end_orphaned_transactions(partition, copy.as_of)?;
    }
    recovery.limit_offsets(copy, values)?;
    recovery.limit_share_states(copy, values)?;
    // The coordinator of a share group repeats its calls when a broker loads it.
    recovery.settle_all::<GroupCoordinatorShard>(&OFFSETS, values, |_, _| Ok(None))?;
    recovery.close()
}

/// Answers a call of a coordinator, or leaves it unanswered.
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
            aborted: CheckpointOffsets::new(),
            notes: Vec::new(),
        }
    }

    /// Closes all logs.
    fn close(self) -> Result<SnapshotRecoveryReport, SnapshotRecoveryError> {
        let mut settled = SnapshotRecoveryReport {
            next_producer_id: self.next_producer_id,
            aborted: self.aborted,
            notes: self.notes,
            ..SnapshotRecoveryReport::default()
        };
        for (partition, mut log) in self.logs {
            log.close_unsynced(self.now)?;
            if let Some((last, _)) = log.producers().describe().last() {
                settled.next_producer_id = settled.next_producer_id.max(last.saturating_add(1));
            }
            settled.epochs.extend(log.leader_epochs().latest().map(|epoch| (partition.clone(), epoch)));
            settled.ends.insert(partition, log.log_end_offset());
        }
        Ok(settled)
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
            let is_internal = InternalTopic::named(&partition.topic).is_some();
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
                clean: true,
                now: self.now,
            };
            let (log, _) = Log::open(options)?;
            self.logs.insert(partition.clone(), log);
        }
        Ok(self.logs.get_mut(partition))
    }

    /// Runs the coordinators of an internal topic until no client is left.
    fn settle_all<C: Coordinator>(
        &mut self,
        topic: &InternalTopic,
        values: &ConfigValues,
        answer: CoordinatorRpcHandler<C>,
    ) -> Result<(), SnapshotRecoveryError> {
        let epochs: Vec<LeaderEpoch> = self
            .image
            .topic(topic.name)
            .map_or_else(Vec::new, |topic| topic.partitions.iter().map(|partition| partition.leader_epoch).collect());
        for (index, epoch) in (0..).zip(epochs) {
            let partition = TopicPartition::new(topic.name, index);
            let Some(log) = self.log(&partition)?.filter(|log| log.log_end_offset() > log.log_start_offset()) else {
                continue;
            };
            let (reader, end) = (log.reader(), log.log_end_offset());
            let mut machine = C::configured(values);
            replay_log(&partition, &reader, end, &mut machine).map_err(|error: CoordinatorLoadError| {
                SnapshotRecoveryError::Load { partition: partition.clone(), problem: error.to_string() }
            })?;
            self.run(&partition, epoch, machine, answer)?;
        }
        Ok(())
    }

    fn run<C: Coordinator>(
        &mut self,
        partition: &TopicPartition,
        epoch: LeaderEpoch,
        mut machine: C,
        answer: CoordinatorRpcHandler<C>,
    ) -> Result<(), SnapshotRecoveryError> {
        let now = self.now;
        let mut steps = vec![machine.on_metadata(self.image, &[], now), machine.on_loaded(epoch, now)];
        for _ in 0..MAX_ROUNDS {
            while let Some(step) = steps.pop() {
                for write in step.writes {
                    if !write.is_empty() {
                        self.append::<C>(partition, &write.records, write.transactional)?;
                    }
                    steps.push(machine.on_written(write.id, Ok(()), now));
                }
                for call in step.calls {
                    if let Some(answer) = answer(self, call)? {
                        steps.push(machine.on_answer(answer, now));
                    }
                }
            }
            if !machine.abandon_clients(now) {
                return Ok(());
            }
            steps.push(machine.on_time(now));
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
        // Only clients write records of transactions, and markers go through `write_marker`.
        debug_assert!(transactional.is_none(), "a copy has no clients");
        let fail = |problem: String| SnapshotRecoveryError::Append { partition: partition.clone(), problem };
        let batch = batch::<C>(records, self.now).map_err(|error: CoordinatorBatchError| fail(error.to_string()))?;
        let (now, epoch) = (self.now, self.epoch(partition));
        let Some(log) = self.log(partition)? else { return Ok(()) };
        log.append(batch, epoch, AppendOrigin::Coordinator, now).map(drop).map_err(|error| fail(error.to_string()))
    }

    /// Answers a call of the coordinator of transactions.
    fn answer(&mut self, call: TxnCoordinatorRpc) -> Result<TxnCoordinatorRpcResult, SnapshotRecoveryError> {
        Ok(match call {
            TxnCoordinatorRpc::AllocateProducerId => {
                self.next_producer_id += 1;
                TxnCoordinatorRpcResult::ProducerId(Ok(self.next_producer_id - 1))
            }
            TxnCoordinatorRpc::Rest(id) => TxnCoordinatorRpcResult::Rested(id),
            TxnCoordinatorRpc::WriteMarker(marker) => {
                let TxnMarker { partition, producer, committed, coordinator_epoch, version, .. } = marker.clone();
                self.write_marker(
                    &partition,
                    CoordinatorEndTxnMarker { producer, committed, coordinator_epoch, version },
                )?;
                TxnCoordinatorRpcResult::Marked(marker)
            }
        })
    }

    /// Ends the transactions of a partition that no coordinator knows. One that is committed in another partition is
    /// committed here too, and the others are aborted.
    fn end_orphaned_transactions(
        &mut self,
        partition: &TopicPartition,
        as_of: Option<&PointInTimeRestore>,
    ) -> Result<(), SnapshotRecoveryError> {
        let Some(log) = self.log(partition)? else { return Ok(()) };
        let mut ends = Vec::new();
        for (id, entry) in log.producers().describe() {
            let Some(first) = entry.current_txn_first_offset else { continue };
            let begun = || match log.reader().read(first, 1, Offset::MAX, true) {
                Ok(read) => Ok(Batch::parse(&read.records).ok().map(|batch| batch.base_timestamp())),
                Err(strandline_log::ReadError::OffsetOutOfRange { .. }) => Ok(None),
                Err(error) => {
                    Err(SnapshotRecoveryError::Load { partition: partition.clone(), problem: error.to_string() })
                }
            };
            let outcome = as_of.and_then(|as_of| as_of.outcomes.get(&(partition.clone(), id)));
            let committed = match (outcome, as_of.and_then(|as_of| as_of.committed.get(&id))) {
                // The last commit belongs to this transaction if its marker has a producer epoch of its own (KIP-890), or
                // if it is newer than the first record.
                (Some((true, epoch)), Some((at, last_epoch))) if epoch == last_epoch => {
                    *epoch > entry.epoch || begun()?.is_some_and(|begun| *at > begun)
                }
                _ => false,
            };
            ends.push(CoordinatorEndTxnMarker {
                producer: ProducerIdAndEpoch { id, epoch: entry.epoch },
                committed,
                coordinator_epoch: entry.coordinator_epoch.max(0),
                version: 0,
            });
        }
        ends.into_iter().try_for_each(|end| self.write_marker(partition, end))
    }

    /// Writes the marker of a transaction to a partition, unless it has it.
    fn write_marker(
        &mut self,
        partition: &TopicPartition,
        end: CoordinatorEndTxnMarker,
    ) -> Result<(), SnapshotRecoveryError> {
        let fail = |problem: String| SnapshotRecoveryError::Append { partition: partition.clone(), problem };
        self.log(partition)?;
        let (now, epoch) = (self.now, self.epoch(partition));
        let Some(log) = self.log(partition)? else { return Ok(()) };
        let producer = log.producers().get(end.producer.id);
        let Some(first) = producer.and_then(|producer| producer.current_txn_first_offset) else { return Ok(()) };
        // A cut at a moment keeps all records before a marker that is older than the moment.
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
            self.aborted.entry(partition.clone()).and_modify(|known| *known = first.min(*known)).or_insert(first);
        }
        Ok(())
    }
}
