//! Background tasks that scrub a broker's logs, and report and repair corruption.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{TopicPartition, Uuid};
use strandline_config::broker as key;
use strandline_metadata::plan::{CorruptReplicaReport, ReplicaRepairAction};
use strandline_protocol::messages::broker_heartbeat::{ReplicaDamage, ReplicaRepair};
use strandline_replica::{CorruptReplica, LogScrubProgress};

use super::lifecycle::BrokerLifecycle;
use super::partitions::LocalPartitions;

/// The delay before the first scrub, so that it does not compete with startup.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(60);
/// The maximum number of bytes scrubbed per second, so that one step cannot delay a shutdown.
const MAX_SCRUB_STEP_BYTES: u64 = 1 << 30;

/// Starts the tasks.
pub(super) fn start(partitions: &Arc<LocalPartitions>, lifecycle: &Arc<BrokerLifecycle>) {
    let shutdown = &partitions.node.shutdown;
    shutdown.spawn(watch_for_damage(partitions.clone(), lifecycle.clone()));
    // An object store verifies its own disks.
    if partitions.node.bucket.is_none() {
        shutdown.spawn(scrub(partitions.clone()));
    }
}

/// Expires cached checksum verifications, reports corruption promptly, and completes repairs.
async fn watch_for_damage(partitions: Arc<LocalPartitions>, lifecycle: Arc<BrokerLifecycle>) {
    let LocalPartitions { node, metadata, replicas, .. } = &*partitions;
    let repair_lock = Arc::new(tokio::sync::Mutex::new(()));
    loop {
        replicas.dir().file_cache().integrity().tick();
        if node.next_tick().await.is_none() {
            return;
        }
        if !replicas.may_have_repairs() || !metadata.has_joined() {
            continue;
        }

        if !replicas.damaged().is_empty() {
            lifecycle.trigger_heartbeat();
        }
        // A slow disk must not stop the ticks.
        if let Ok(permit) = repair_lock.clone().try_lock_owned() {
            let replicas = replicas.clone();
            let shutdown = node.shutdown.clone();
            node.shutdown.spawn(async move {
                if let Some(Err(error)) = shutdown.blocking(move || replicas.finish_repairs()).await {
                    tracing::warn!(%error, "could not finish the repair of a damaged log");
                }
                drop(permit);
            });
        }
    }
}

/// Periodically verifies the checksums of the local logs. A pass advances by one rate-limited step per tick, and `pass`
/// is `None` between passes.
async fn scrub(partitions: Arc<LocalPartitions>) {
    let node = &partitions.node;
    let started_at = node.socket_clock.monotonic();
    let mut last_pass_at = None;
    let mut pass = None;

    while node.next_tick().await.is_some() {
        let now = node.socket_clock.monotonic();
        let rate = node.values().get(key::LOG_SCRUB_BYTES_PER_SECOND).unsigned_abs();
        let interval = Duration::from_millis(node.values().get(key::LOG_SCRUB_INTERVAL_MS).unsigned_abs());
        let due = last_pass_at.map_or(started_at + interval.min(FIRST_SCRUB_DELAY), |at| at + interval);
        if rate == 0 || !partitions.metadata.has_joined() || (pass.is_none() && now < due) {
            continue;
        }

        if pass.is_none() {
            last_pass_at = Some(now);
        }
        let partitions = partitions.clone();
        pass = node.shutdown.blocking(move || partitions.scrub_step(pass, rate)).await.flatten();
    }
}

impl LocalPartitions {
    /// Continues a scrub pass or starts a new pass. Returns its progress, or `None` once it is complete.
    fn scrub_step(&self, pass: Option<LogScrubProgress>, budget: u64) -> Option<LogScrubProgress> {
        let mut pass = pass.unwrap_or_else(|| {
            let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
            self.replicas.open_stored(|id| if self.node.shutdown.has_begun() { None } else { spec(id) });
            LogScrubProgress::new(&self.replicas, u128::from_be_bytes(Uuid::random().0) as usize)
        });

        pass.step(&self.replicas, budget.min(MAX_SCRUB_STEP_BYTES));
        (!pass.is_complete()).then_some(pass)
    }

    /// Applies the controller's repair decisions, which are in the same order as `damaged`. Controllers of older
    /// releases send no decisions.
    pub(super) fn repair(&self, damaged: &[CorruptReplica], repairs: &[ReplicaRepair]) {
        for (index, CorruptReplica { partition, .. }) in damaged.iter().enumerate() {
            let id = partition.id();
            let action = repairs.get(index).map_or(ReplicaRepairAction::Keep, decode_action);
            let current = || self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
            if let Err(error) = self.replicas.repair(partition, action, current) {
                tracing::error!(partition = %id, %error, "could not repair a damaged log");
            }
        }
    }
}

pub(super) fn encode_report(report: CorruptReplicaReport) -> ReplicaDamage {
    ReplicaDamage {
        topic_id: report.topic_id,
        partition_index: report.partition,
        max_fetch_epoch: report.max_fetch_epoch,
        can_replace: report.can_replace,
        missing_before: report.missing_before.unwrap_or(-1),
    }
}

pub(super) fn decode_report(damage: &ReplicaDamage) -> CorruptReplicaReport {
    CorruptReplicaReport {
        topic_id: damage.topic_id,
        partition: damage.partition_index,
        max_fetch_epoch: damage.max_fetch_epoch,
        can_replace: damage.can_replace,
        missing_before: Some(damage.missing_before).filter(|offset| *offset >= 0),
    }
}

pub(super) fn encode_action(action: ReplicaRepairAction) -> ReplicaRepair {
    ReplicaRepair {
        replace_in_epoch: if let ReplicaRepairAction::Replace(epoch) = action { epoch } else { -1 },
        accept_missing_start: action == ReplicaRepairAction::AcceptMissingStart,
    }
}

fn decode_action(repair: &ReplicaRepair) -> ReplicaRepairAction {
    match repair.replace_in_epoch {
        epoch @ 0.. => ReplicaRepairAction::Replace(epoch),
        _ if repair.accept_missing_start => ReplicaRepairAction::AcceptMissingStart,
        _ => ReplicaRepairAction::Keep,
    }
}
