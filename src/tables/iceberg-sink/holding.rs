//! Keeps compaction and `retention.ms` from removing records that are not in their topic's table yet.
//!
//! Every broker cleans its own replicas, and any replica may become the leader that feeds the table, so each broker
//! reads the table's offsets from the store. To keep logs from filling the disk, the hold is released if a table makes
//! no progress for a day, and `retention.bytes` is never held back.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::ClockWorkGuard;
use strandline_common::ids::{Offset, Timestamp, Uuid};
use strandline_config::topic as key;
use strandline_metadata::image::TopicImage;
use strandline_replica::Partition;

use super::table_dir::TableDir;
use super::{IcebergTables, table_dir_name};

/// How often to poll the offsets of tables that other brokers commit.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How long records are held for a table that makes no progress, in addition to `iceberg.target.lag.ms`, in
/// milliseconds.
const MAX_HOLD_MS: Timestamp = 24 * 3_600_000;
/// Extra time granted once the hold has expired, in milliseconds. The clock may have jumped before the committer had a
/// chance to run.
const GRACE_MS: Timestamp = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PartitionKey {
    topic_id: Uuid,
    partition: i32,
}

/// How far each table has read its topic.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The next offset of each partition, by topic id.
    offsets: HashMap<Uuid, BTreeMap<i32, Offset>>,
    /// The partitions that contain records not yet in their table.
    waits: HashMap<PartitionKey, Wait>,
}

/// A partition's wait for its table to pass an offset.
#[derive(Debug, Clone, Copy)]
struct Wait {
    next: Offset,
    until: Timestamp,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Holding,
    Grace,
    Over,
}

impl Wait {
    /// Advances to the next stage if the deadline has passed. Returns whether this ended the wait.
    fn advance(&mut self, now: Timestamp) -> bool {
        if now < self.until || self.stage == Stage::Over {
            return false;
        }
        self.until = now.saturating_add(GRACE_MS);
        self.stage = if self.stage == Stage::Holding { Stage::Grace } else { Stage::Over };
        self.stage == Stage::Over
    }
}

impl IcebergTables {
    /// Registers the removal limit that stops compaction and retention from overtaking the tables.
    pub(super) fn hold_records(self: &Arc<IcebergTables>) {
        let tables = Arc::downgrade(self);
        let limit =
            move |partition: &Partition| tables.upgrade().map_or(0, |tables| tables.removable_end_offset(partition));
        self.broker.limit_removal(limit);
    }

    /// Records the offsets that a table has committed.
    pub(super) fn record_committed_offsets(&self, topic: Uuid, offsets: BTreeMap<i32, Offset>) {
        self.progress.lock().offsets.insert(topic, offsets);
    }

    /// Returns the offset below which records of a partition may be compacted, or deleted by their age.
    fn removable_end_offset(&self, partition: &Partition) -> Offset {
        let id = partition.topic_id();
        let name = partition.id();
        let Some(values) = self.broker.read(|image| self.topic_configs(image, &name.topic)) else { return Offset::MAX };

        let now = self.node.clock.now();
        let log_start = partition.log_start_offset();
        let stable_end = partition.last_stable_offset();
        let mut progress = self.progress.lock();
        let next = progress.offsets.get(&id).and_then(|offsets| offsets.get(&name.partition)).copied().unwrap_or(0);
        // `next` is the first offset that the table lacks. If the table has caught up, no records are waiting for it.
        if next.max(log_start) >= stable_end {
            progress.waits.remove(&PartitionKey { topic_id: id, partition: name.partition });
            return next.max(log_start);
        }

        // Records are held only for a limited time, so that a stalled table cannot block retention forever.
        let until = now.saturating_add(MAX_HOLD_MS).saturating_add(values.get(key::ICEBERG_TARGET_LAG_MS));
        let new_wait = Wait { next, until, stage: Stage::Holding };
        if self.store.is_none()
            && !progress.waits.contains_key(&PartitionKey { topic_id: id, partition: name.partition })
        {
            tracing::warn!(
                partition = %name,
                "the topic is a table, but this broker has no store, so compaction and retention wait for a day: set \
                 object.store.url, or give the topic iceberg.mode=disabled"
            );
        }

        let wait = progress.waits.entry(PartitionKey { topic_id: id, partition: name.partition }).or_insert(new_wait);
        // The table has made progress, so restart the timeout.
        if wait.next != next {
            *wait = new_wait;
        }
        if wait.advance(now) {
            tracing::warn!(
                partition = %name,
                next,
                "the table has made no progress for a day: compaction and retention may remove records that it lacks"
            );
        }

        if wait.stage == Stage::Over { Offset::MAX } else { next }
    }

    /// Polls the offsets of the tables that other brokers commit, until this broker stops.
    pub(super) async fn poll_committed_offsets(self: Arc<IcebergTables>, mut work_guard: ClockWorkGuard) {
        let Some(store) = &self.store else { return };
        loop {
            // `work_guard` marks this task as busy for the clock. Set the next timer before releasing it, so that a
            // simulated clock cannot advance in between.
            let timer = self.node.clock.turn(POLL_INTERVAL);
            drop(work_guard);
            work_guard = tokio::select! {
                work_guard = timer => work_guard,
                () = self.node.shutdown.begun() => return,
            };

            let has_local_replica = |topic: &&TopicImage| {
                topic.partitions.iter().any(|partition| partition.replicas.contains(&self.node.id))
            };
            let topics: HashMap<Uuid, String> = self.broker.read(|image| {
                let tables = image.topics().filter(|topic| self.topic_configs(image, &topic.name).is_some());
                tables.filter(has_local_replica).map(|topic| (topic.id, topic.name.clone())).collect()
            });

            self.progress.lock().offsets.retain(|id, _| topics.contains_key(id));
            self.progress.lock().waits.retain(|key, _| topics.contains_key(&key.topic_id));
            for (id, name) in topics {
                // This broker's own committers record their offsets directly.
                if self.committers.lock().contains_key(&id) {
                    continue;
                }
                let dir = TableDir::new(store, &self.node.cluster_id, &table_dir_name(&name, id));
                match self.node.shutdown.unless_begun(self.newest_metadata(id, &dir)).await {
                    None => return,
                    Some(Ok(newest)) => {
                        self.record_committed_offsets(id, newest.map(|(_, table)| table.offsets()).unwrap_or_default())
                    }
                    Some(Err(error)) => {
                        tracing::warn!(topic = name, %error, "could not read a table: compaction and retention wait for it")
                    }
                }
            }
        }
    }
}
