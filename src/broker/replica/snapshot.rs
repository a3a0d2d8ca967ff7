//! Takes a consistent cut (a point-in-time snapshot) of the partitions that a broker leads.
//!
//! All of their logs are locked at once, and no partition can be opened. Appends wait until the locks are released, but
//! pay no cost at other times. Only positions are captured under the locks, and the files are copied later (see
//! [`LogSnapshot`]). If one log stays busy, because an append is waiting for the disk, the other locks are released
//! until it is free.
//!
//! For a cut across several brokers, each broker holds its locks until the last has captured its positions, so there is
//! an instant at which all logs are locked. The cut is therefore causally consistent: if it contains a record that was
//! sent in reaction to another record, it contains both.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use strandline_common::ids::{LeaderEpoch, TopicPartition, Uuid};
use strandline_log::LogSnapshot;

use super::partition::{PartitionInner, ReplicaRole};
use super::{Partition, ReplicaManager};

/// How long to wait for a busy log while holding the other logs' locks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);
/// The number of busy logs that one attempt waits for before starting over.
const MAX_WAITS: usize = 4;
/// The number of attempts before a cut falls back to waiting indefinitely for each log.
const MAX_ATTEMPTS: usize = 200;

/// The state, at the time of a cut, of a partition that this broker leads.
#[derive(Debug)]
pub struct LeaderPartitionSnapshot {
    /// The topic and partition index.
    pub id: TopicPartition,
    /// The topic id.
    pub topic_id: Uuid,
    /// The leader epoch at the time of the cut.
    pub leader_epoch: LeaderEpoch,
    /// The snapshot of the partition's log.
    pub log: LogSnapshot,
}

/// A broker's partitions at the time of a cut.
#[derive(Debug, Default)]
pub struct ReplicaManagerSnapshot {
    /// The partitions that the broker led.
    pub leader_partitions: Vec<LeaderPartitionSnapshot>,
    /// The other open partitions that have records.
    pub follower_partitions: Vec<TopicPartition>,
}

impl ReplicaManager {
    /// Locks the logs of all partitions that this broker leads, captures their state, and runs `locked` before
    /// releasing them. Blocks until all locks are acquired. Appends wait until `locked` returns.
    pub fn cut<R>(&self, locked: impl FnOnce() -> R) -> (ReplicaManagerSnapshot, R) {
        let mut attempts = 0;
        loop {
            // Holding this lock prevents partitions from being opened.
            let open = self.open_partitions.read();
            let (led, others): (Vec<&Arc<Partition>>, Vec<_>) =
                open.values().flat_map(|partitions| partitions.values()).partition(|partition| partition.is_leader());

            let busy = match lock_all(&led, attempts >= MAX_ATTEMPTS) {
                Ok(guards) => {
                    let snapshot = ReplicaManagerSnapshot::capture(&led, &guards, &others);
                    return (snapshot, locked());
                }
                Err(busy) => busy.clone(),
            };

            drop(open);
            // Wait for the busy log without holding any other lock, so that appends to other partitions continue.
            drop(busy.inner.lock());
            attempts += 1;
        }
    }
}

impl ReplicaManagerSnapshot {
    fn capture(
        led: &[&Arc<Partition>],
        guards: &[MutexGuard<'_, PartitionInner>],
        others: &[&Arc<Partition>],
    ) -> ReplicaManagerSnapshot {
        let mut snapshot = ReplicaManagerSnapshot::default();
        for (partition, inner) in led.iter().zip(guards) {
            match inner.role {
                ReplicaRole::Leading(_) => snapshot.leader_partitions.push(LeaderPartitionSnapshot {
                    id: partition.id().clone(),
                    topic_id: partition.topic_id(),
                    leader_epoch: partition.leader_epoch(),
                    log: inner.log.take_cut(),
                }),
                // Leadership moved away before the lock was acquired.
                ReplicaRole::Following => snapshot.follower_partitions.push(partition.id().clone()),
            }
        }

        let has_records = |partition: &&&Arc<Partition>| partition.log_end_offset() > partition.log_start_offset();
        snapshot.follower_partitions.extend(others.iter().filter(has_records).map(|partition| partition.id().clone()));
        snapshot
    }
}

/// Locks all logs. Unless `is_last_attempt` is set, gives up if a log stays busy, releasing all locks and returning
/// that partition.
fn lock_all<'a>(
    partitions: &[&'a Arc<Partition>],
    is_last_attempt: bool,
) -> Result<Vec<MutexGuard<'a, PartitionInner>>, &'a Arc<Partition>> {
    let mut waits = 0;
    let mut locked = Vec::with_capacity(partitions.len());
    for &partition in partitions {
        let inner = match partition.inner.try_lock() {
            Some(inner) => inner,
            None if is_last_attempt => partition.inner.lock(),
            None if waits == MAX_WAITS => return Err(partition),
            None => {
                waits += 1;
                partition.inner.try_lock_for(LOCK_TIMEOUT).ok_or(partition)?
            }
        };
        locked.push(inner);
    }
    Ok(locked)
}
