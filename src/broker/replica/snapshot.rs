//! A cut through the partitions that a broker leads: their state at one moment.
//!
//! All their logs are locked at the same time, and no partition can be opened. So appends wait until the locks are
//! released, and cost nothing otherwise. While they are locked, the positions are only noted; the files are copied later
//! ([`LogSnapshot`]). A log may be in use for long, because an append waits for the disk. All others are released meanwhile.
//!
//! For a cut through several brokers, the locks of the first are held until the last has noted its own: then there is a
//! moment at which all of them were locked. A record that was sent because of another one is never in the cut without
//! it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use strandline_common::ids::{LeaderEpoch, TopicPartition, Uuid};
use strandline_log::LogSnapshot;

use super::partition::{PartitionInner, ReplicaRole};
use super::{Partition, ReplicaManager};

/// How long to wait for a log that is in use, while others are locked.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);
/// How many logs may make a cut wait before it begins again.
const MAX_WAITS: usize = 4;
/// How often a cut begins again before it waits for each log as long as it takes.
const MAX_ATTEMPTS: usize = 200;

/// A led partition at the moment of a cut.
#[derive(Debug)]
pub struct LeaderPartitionSnapshot {
    /// Its topic and partition index.
    pub id: TopicPartition,
    /// The topic id.
    pub topic_id: Uuid,
    /// The leader epoch in which this broker led it.
    pub leader_epoch: LeaderEpoch,
    /// Its log.
    pub log: LogSnapshot,
}

/// The partitions of a broker at the moment of a cut.
#[derive(Debug, Default)]
pub struct ReplicaManagerSnapshot {
    /// Those that it led.
    pub led: Vec<LeaderPartitionSnapshot>,
    /// The others that have records.
    pub followed: Vec<TopicPartition>,
}

impl ReplicaManager {
    /// Returns the state of all open partitions at a moment during which `locked` runs. Blocks until the logs of those
    /// that this broker leads can be locked. Appends wait until `locked` returns.
    pub fn cut<R>(&self, locked: impl FnOnce() -> R) -> (ReplicaManagerSnapshot, R) {
        let mut attempts = 0;
        loop {
            // No partition is opened as long as this is locked.
            let open = self.open.read();
            let (led, others): (Vec<&Arc<Partition>>, Vec<_>) =
                open.values().flat_map(|partitions| partitions.values()).partition(|partition| partition.is_leader());
            let busy = match lock_all(&led, attempts >= MAX_ATTEMPTS) {
                Ok(inners) => {
                    let cut = ReplicaManagerSnapshot::of(&led, &inners, &others);
                    return (cut, locked());
                }
                Err(busy) => busy.clone(),
            };
            drop(open);
            drop(busy.inner.lock());
            attempts += 1;
        }
    }
}

impl ReplicaManagerSnapshot {
    fn of(
        led: &[&Arc<Partition>],
        inners: &[MutexGuard<'_, PartitionInner>],
        others: &[&Arc<Partition>],
    ) -> ReplicaManagerSnapshot {
        let mut cut = ReplicaManagerSnapshot::default();
        for (partition, inner) in led.iter().zip(inners) {
            match inner.role {
                ReplicaRole::Leading(_) => cut.led.push(LeaderPartitionSnapshot {
                    id: partition.id().clone(),
                    topic_id: partition.topic_id(),
                    leader_epoch: partition.leader_epoch(),
                    log: inner.log.take_cut(),
                }),
                ReplicaRole::Following => cut.followed.push(partition.id().clone()),
            }
        }
        let has_records = |partition: &&&Arc<Partition>| partition.log_end_offset() > partition.log_start_offset();
        cut.followed.extend(others.iter().filter(has_records).map(|partition| partition.id().clone()));
        cut
    }
}

/// Locks all logs. If that takes too long and `is_last` is not set, returns the one that is in use, and locks none.
fn lock_all<'a>(
    partitions: &[&'a Arc<Partition>],
    is_last: bool,
) -> Result<Vec<MutexGuard<'a, PartitionInner>>, &'a Arc<Partition>> {
    let mut waits = 0;
    let mut locked = Vec::with_capacity(partitions.len());
    for &partition in partitions {
        let inner = match partition.inner.try_lock() {
            Some(inner) => inner,
            None if is_last => partition.inner.lock(),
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
