//! Keeps the log cleaner from removing records that are not in their topic's table yet.
//!
//! Every broker compacts its own replicas, and any of them may become the leader that the table is read from. So each
//! broker reads the table's offsets from the store. If a table makes no progress for a day, the cleaner stops waiting:
//! the log would fill the disk.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::Turn;
use strandline_common::ids::{Offset, Timestamp, Uuid};
use strandline_config::topic as key;
use strandline_metadata::Image;
use strandline_replica::Partition;

use super::folder::Folder;
use super::{Tables, folder_name};

/// How often the offsets of tables that other brokers commit are read.
const READ: Duration = Duration::from_secs(30);
/// How long the cleaner waits for a table that makes no progress, in milliseconds.
const PATIENCE: Timestamp = 24 * 3_600_000;

/// How far the tables of compacted topics have read.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The next offset of each partition, by the id of the topic.
    offsets: HashMap<Uuid, BTreeMap<i32, Offset>>,
    /// For each partition that the cleaner waits for: the table's offset, and since when it has been there.
    waits: HashMap<(Uuid, i32), (Offset, Timestamp)>,
}

impl Tables {
    /// Makes the log cleaner wait for the tables.
    pub(super) fn hold_compaction(self: &Arc<Tables>) {
        let tables = Arc::downgrade(self);
        let limit = move |partition: &Partition| tables.upgrade().map_or(0, |tables| tables.cleanable(partition));
        self.broker.limit_cleaning(limit);
    }

    /// Notes the offsets that a table has committed.
    pub(super) fn note_offsets(&self, topic: Uuid, offsets: BTreeMap<i32, Offset>) {
        self.progress.lock().offsets.insert(topic, offsets);
    }

    /// Returns the offset below which a partition may be compacted.
    fn cleanable(&self, partition: &Partition) -> Offset {
        let (id, name) = (partition.topic_id(), partition.id());
        if self.broker.read(|image| !self.is_compacted(image, &name.topic)) {
            return Offset::MAX;
        }
        let (now, end) = (self.node.clock.now(), partition.high_watermark());
        let mut progress = self.progress.lock();
        let next = progress.offsets.get(&id).and_then(|offsets| offsets.get(&name.partition)).copied().unwrap_or(0);
        let wait = progress.waits.entry((id, name.partition)).or_insert((next, now));
        if wait.0 != next || next >= end {
            *wait = (next, now);
        }
        if wait.1 != Timestamp::MIN && now - wait.1 > PATIENCE {
            wait.1 = Timestamp::MIN;
            tracing::warn!(partition = %name, next, "the table has made no progress for a day: compaction may remove records that it lacks");
        }
        if wait.1 == Timestamp::MIN { Offset::MAX } else { next }
    }

    /// Returns whether a topic is compacted and a table.
    fn is_compacted(&self, image: &Image, topic: &str) -> bool {
        self.values(image, topic).is_some_and(|values| values.get(key::CLEANUP_POLICY).iter().any(|it| it == "compact"))
    }

    /// Reads the offsets of the compacted tables that other brokers commit, until this one stops.
    pub(super) async fn follow_offsets(self: Arc<Tables>, mut turn: Turn) {
        let Some(store) = &self.store else { return };
        loop {
            let next = self.node.clock.turn(READ);
            drop(turn);
            turn = tokio::select! {
                turn = next => turn,
                () = self.node.shutdown.begun() => return,
            };
            let topics: HashMap<Uuid, String> = self.broker.read(|image| {
                let compacted = image.topics().filter(|topic| self.is_compacted(image, &topic.name));
                compacted.map(|topic| (topic.id, topic.name.clone())).collect()
            });
            self.progress.lock().offsets.retain(|id, _| topics.contains_key(id));
            self.progress.lock().waits.retain(|(id, _), _| topics.contains_key(id));
            for (id, name) in topics {
                if self.running.lock().contains_key(&id) {
                    continue;
                }
                let folder = Folder::of(store, &self.node.cluster_id, &folder_name(&name, id));
                match self.node.shutdown.unless_begun(folder.newest()).await {
                    None => return,
                    Some(Ok(newest)) => {
                        self.note_offsets(id, newest.map(|(_, table)| table.offsets()).unwrap_or_default())
                    }
                    Some(Err(error)) => {
                        tracing::warn!(topic = name, %error, "could not read a table: compaction waits for it")
                    }
                }
            }
        }
    }
}
