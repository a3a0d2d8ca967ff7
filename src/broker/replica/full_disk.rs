//! Partition behavior when the disk of this broker or of another replica is full.
//!
//! A leader rejects produced records before writing them. Internal topics and transaction markers are still written,
//! and deleted segments are unlinked without waiting for `file.delete.delay.ms`. The controller decides the leader and
//! the ISR (see [`DiskFullReplicas`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use strandline_common::ids::{NodeId, Timestamp, TopicPartition};
use strandline_log::AppendOrigin;
use strandline_log::disk_space::DiskSpace;
use strandline_log::fs::RemoteFs;
use strandline_metadata::plan::DiskFullReplicas;
use strandline_metadata::topic_name::is_internal;

use super::partition::RequiredAcks;
use super::{Partition, PartitionAppendError, ReplicaManager};

/// Looks up a partition's replicas with full disks in the metadata.
pub(super) type DiskFullReplicasLookup = Box<dyn Fn(&TopicPartition) -> Option<DiskFullReplicas> + Send + Sync>;

/// Disk space information shared by a broker's partitions.
#[derive(Default)]
pub(super) struct DiskStatus {
    sources: OnceLock<(Arc<DiskSpace>, DiskFullReplicasLookup)>,
    /// Whether the metadata marks any broker as full. If not, appends skip the metadata lookup.
    is_any_full: AtomicBool,
}

impl DiskStatus {
    fn full_replicas(&self, id: &TopicPartition) -> Option<DiskFullReplicas> {
        if !self.is_any_full.load(Ordering::Relaxed) {
            return None;
        }
        let (_, find_full_replicas) = self.sources.get()?;
        find_full_replicas(id)
    }

    /// Returns whether `bytes` fit on this broker's disk, as of its last measurement.
    pub(super) fn has_space_for(&self, bytes: u64) -> bool {
        let space = self.sources.get().and_then(|(disk_space, _)| disk_space.last_measured());
        space.is_none_or(|space| space.free.saturating_sub(space.reserve) > bytes)
    }

    /// Returns this broker's disk space tracker if the disk is full.
    fn local_if_full(&self) -> Option<&DiskSpace> {
        self.sources.get().map(|(disk_space, _)| &**disk_space).filter(|disk_space| disk_space.is_full())
    }
}

impl Partition {
    /// Checks that this broker's disk has space for a produced batch and, with [`RequiredAcks::All`], that enough
    /// in-sync replicas do too.
    pub(super) fn check_disk_space(
        &self,
        origin: AppendOrigin,
        acks: RequiredAcks,
    ) -> Result<(), PartitionAppendError> {
        let disks = &self.shared_state.disk_status;
        // Coordinators keep writing on a full disk, so that offsets are committed and transactions can end.
        if origin != AppendOrigin::Client {
            return Ok(());
        }

        if let Some(disk_space) = disks.local_if_full()
            && !is_internal(&self.id.topic)
        {
            if self.shared_state.remote().is_some() {
                return Err(PartitionAppendError::CacheFull);
            }
            let broker = format!("broker {} ({})", self.local_id, disk_space.root().display());
            return Err(PartitionAppendError::DiskFull(broker));
        }

        if self.shared_state.remote().is_some_and(RemoteFs::is_behind) {
            return Err(PartitionAppendError::StoreBehind);
        }

        let shortage =
            disks.full_replicas(&self.id).filter(|shortage| acks == RequiredAcks::All && !shortage.has_enough);
        // Ignore the metadata's view of this broker, whose disk was checked directly above.
        match shortage.and_then(|shortage| shortage.full_brokers.into_iter().find(|id| *id != self.local_id)) {
            Some(id) => Err(PartitionAppendError::DiskFull(format!("broker {id}, which has a replica,"))),
            None => Ok(()),
        }
    }

    /// Returns whether a follower must stay out of the ISR, because its disk is full and enough other replicas have
    /// space.
    pub(super) fn is_kept_out(&self, node: NodeId) -> bool {
        let shortage = self.shared_state.disk_status.full_replicas(&self.id);
        shortage.is_some_and(|shortage| shortage.has_enough && shortage.full_brokers.contains(&node))
    }
}

impl ReplicaManager {
    /// Enables disk space checks for this broker and for other replicas. Only the first call has an effect.
    pub fn enable_disk_checks(&self, disk_space: Arc<DiskSpace>, shortage: DiskFullReplicasLookup) {
        self.shared_state.disk_status.sources.get_or_init(|| (disk_space, shortage));
    }

    /// Sets whether the metadata marks any broker's disk as full.
    pub fn set_any_full(&self, is_any_full: bool) {
        self.shared_state.disk_status.is_any_full.store(is_any_full, Ordering::Relaxed);
    }

    /// Frees disk space by removing all records that are deleted or past their retention limit.
    pub fn free_space(&self, now: Timestamp) {
        self.empty_trash(Timestamp::MAX);
        for partition in self.all_open() {
            // Roll a log whose records are all deleted, because retention only removes the active segment once it
            // expires.
            let rolled = partition.with_log(|log| {
                let is_fully_deleted = log.size() > 0 && log.log_start_offset() == log.log_end_offset();
                if is_fully_deleted { log.roll(now) } else { Ok(()) }
            });
            if let Err(error) = rolled {
                tracing::debug!(partition = %partition.id(), %error, "could not close a segment of deleted records");
            }
        }

        self.enforce_retention(now);
        self.empty_trash(Timestamp::MAX);
        for partition in self.all_open() {
            self.trim(&partition, now);
        }
    }

    /// If the disk is still full, enforces `retention.bytes` by trimming the partition's first segment.
    fn trim(&self, partition: &Partition, now: Timestamp) {
        let Some((disk_space, _)) = self.shared_state.disk_status.sources.get() else { return };
        if !disk_space.was_full() {
            return;
        }

        // Trimming copies the segment, and may use up to half of the reserved space for that.
        let usable = disk_space.last_measured().map_or(0, |space| space.free.saturating_sub(space.reserve / 2));
        let high_watermark = partition.high_watermark();

        match partition.with_log(|log| log.trim_to_retention(high_watermark, usable, now)) {
            Ok(None) => {}
            Ok(Some(removed)) => {
                tracing::info!(
                    partition = %partition.id(),
                    "the disk is full: deleted the records beyond retention.bytes"
                );
                self.deletion_queue.schedule(removed, now);
                self.empty_trash(Timestamp::MAX);
                self.shared_state.note_log_start();
                disk_space.measure();
            }
            Err(error) => tracing::debug!(partition = %partition.id(), %error, "could not trim a segment"),
        }
    }

    /// Unlinks all removed files if the disk is full.
    pub(super) fn empty_trash_if_full(&self) {
        if self.shared_state.disk_status.local_if_full().is_some() {
            self.empty_trash(Timestamp::MAX);
        }
    }

    /// Returns a partition whose log has failed and rejects writes until it is reopened, if any.
    pub fn failed_log(&self) -> Option<TopicPartition> {
        let failed = self.all_open().into_iter().find(|partition| partition.with_log(|log| log.needs_reopening()));
        failed.map(|partition| partition.id().clone())
    }
}
