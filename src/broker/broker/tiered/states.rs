//! The states of partitions in the store, as far as this broker knows them.
//!
//! A state is read when it is needed, and kept. The leader writes it, so the leader always has the newest one. Another
//! replica reads it again if it lacks an offset. There is one read of a state at a time, for all requests that need it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::{TopicPartition, Uuid};
use strandline_metadata::MetadataImage;
use strandline_replica::Partition;
use strandline_tiered::{RemoteLogState, RemotePartitionDir, RemoteSegmentStore, RemoteStorageError};

use super::loading::{self, SharedRemoteReadFuture};
use super::{PartitionKey, key_of};
use crate::ObjectStoreCheckpoint;
use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;

/// The states of all partitions.
pub(super) struct RemoteLogStateCache {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    files: RemoteSegmentStore,
    checkpoint: Arc<ObjectStoreCheckpoint>,
    entries: Mutex<HashMap<PartitionKey, CachedRemoteLogState>>,
}

#[derive(Default, Clone)]
struct CachedRemoteLogState {
    /// The newest known state.
    known: Option<Arc<RemoteLogState>>,
    /// The read that is in progress.
    loading: Option<SharedRemoteReadFuture<Arc<RemoteLogState>>>,
}

impl RemoteLogStateCache {
    pub(super) fn new(
        node: Arc<LocalNode>,
        metadata: Arc<ClusterMetadata>,
        files: RemoteSegmentStore,
        checkpoint: Arc<ObjectStoreCheckpoint>,
    ) -> Arc<RemoteLogStateCache> {
        Arc::new(RemoteLogStateCache { node, metadata, files, checkpoint, entries: Mutex::default() })
    }

    /// Returns the folder of a partition in the store.
    pub(super) fn name(&self, id: &TopicPartition, topic_id: Uuid) -> RemotePartitionDir {
        let (cluster_id, topic) = (self.node.cluster_id.to_string(), id.topic.to_string());
        RemotePartitionDir { cluster_id, topic, topic_id, partition: id.partition }
    }

    /// Returns the newest known state of a partition.
    pub(super) fn known(&self, partition: &Partition) -> Option<Arc<RemoteLogState>> {
        self.entries.lock().get(&key_of(partition))?.known.clone()
    }

    /// Records the state that this broker has as the leader.
    pub(super) fn set(&self, partition: &Partition, state: RemoteLogState) {
        self.entries.lock().entry(key_of(partition)).or_default().known = Some(Arc::new(state));
    }

    /// Forgets the partitions of a deleted topic.
    pub(super) fn remove(&self, topic_id: Uuid) {
        self.entries.lock().retain(|(id, _), _| *id != topic_id);
    }

    /// Returns the known state of a partition if `is_enough` accepts it, and otherwise the newest one in the store.
    pub(super) async fn get(
        self: &Arc<Self>,
        partition: &Partition,
        is_enough: impl Fn(&RemoteLogState) -> bool,
    ) -> Result<Arc<RemoteLogState>, RemoteStorageError> {
        let CachedRemoteLogState { known, loading } =
            self.entries.lock().get(&key_of(partition)).cloned().unwrap_or_default();
        if let Some(known) = known.filter(|known| is_enough(known)) {
            return Ok(known);
        }
        if let Some(earlier) = loading {
            // This read began before the call, so it may have missed a newer state.
            let state = earlier.await.map_err(RemoteStorageError::Shared)?;
            if is_enough(&state) {
                return Ok(state);
            }
        }
        self.load(partition).await.map_err(RemoteStorageError::Shared)
    }

    /// Begins to read the state of a partition, unless that is in progress.
    fn load(self: &Arc<Self>, partition: &Partition) -> SharedRemoteReadFuture<Arc<RemoteLogState>> {
        let (key, mut entries) = (key_of(partition), self.entries.lock());
        let entry = entries.entry(key).or_default();
        let (this, name, before) = (self.clone(), self.name(partition.id(), partition.topic_id()), entry.known.clone());
        let read = async move {
            let found = this.newest(&name).await;
            let state = found.map(|found| Arc::new(found.map_or_else(RemoteLogState::default, |(_, state)| state)));
            if let Some(entry) = this.entries.lock().get_mut(&key) {
                entry.loading = None;
                // What this broker has written meanwhile is newer.
                let is_unchanged = entry.known.as_ref().map(Arc::as_ptr) == before.as_ref().map(Arc::as_ptr);
                if let (Ok(state), true) = (&state, is_unchanged) {
                    entry.known = Some(state.clone());
                }
            }
            state
        };
        entry.loading.get_or_insert_with(|| loading::spawn(&self.node.shutdown, read)).clone()
    }

    /// Reads the newest state file of a partition, and returns it with its number. A forked or restored topic that has none
    /// gets its first one.
    pub(super) async fn newest(
        &self,
        name: &RemotePartitionDir,
    ) -> Result<Option<(u64, RemoteLogState)>, RemoteStorageError> {
        let directory = name.states();
        if let Some(found) = self.checkpoint.checked(name.topic_id, &directory, self.files.newest_state(name)).await? {
            return Ok(Some(found));
        }
        let origin = |image: &MetadataImage| image.origin_of(&image.topic_by_id(name.topic_id)?.name);
        let Some(origin) = self.metadata.read(origin) else { return Ok(None) };
        // A restored topic needs these records. If its first state lacked them, so would all later ones.
        let needed = origin.end_of(name.partition).filter(|end| *end > 0 && !origin.is_complete && !origin.is_fork);
        if let Some(end) = needed
            && self.files.inherited(name, &origin, false).await?.reach() == 0
        {
            return Err(RemoteStorageError::Behind(format!(
                "{} lacks the offsets before {end} in {}/{}, from which the topic was restored: mount the store's \
                 volume, or correct object.store.url. If they are permanently lost, delete the topic's config \
                 remote.log.restore.from",
                self.files.url(),
                origin.folder,
                name.partition
            )));
        }
        let (number, state) = self.files.adopt(name, &origin, false).await?;
        self.checkpoint.note(name.topic_id, &directory, number);
        Ok(Some((number, state)))
    }
}
