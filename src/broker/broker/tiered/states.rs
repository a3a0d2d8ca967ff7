//! A cache of each partition's remote log state.
//!
//! A state is loaded on demand. The leader writes the state, so it always has the newest version. Other replicas reload
//! it when it does not cover a requested offset. Concurrent requests share one load per partition.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::{TopicIdPartition, TopicPartition, Uuid};
use strandline_metadata::MetadataImage;
use strandline_replica::Partition;
use strandline_tiered::{RemoteLogState, RemotePartitionDir, RemoteSegmentStore, RemoteStorageError};

use super::key_of;
use super::loading::{self, SharedRemoteReadFuture};
use crate::ObjectStoreCheckpoint;
use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;

/// The cached remote log states of all partitions.
pub(super) struct RemoteLogStateCache {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    files: RemoteSegmentStore,
    checkpoint: Arc<ObjectStoreCheckpoint>,
    entries: Mutex<HashMap<TopicIdPartition, CachedRemoteLogState>>,
}

#[derive(Default, Clone)]
struct CachedRemoteLogState {
    /// The newest known state.
    latest: Option<Arc<RemoteLogState>>,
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

    /// Returns a partition's directory in the store.
    pub(super) fn name(&self, id: &TopicPartition, topic_id: Uuid) -> RemotePartitionDir {
        let cluster_id = self.node.cluster_id.to_string();
        let topic = id.topic.to_string();
        RemotePartitionDir { cluster_id, topic, topic_id, partition: id.partition }
    }

    /// Returns the newest known state of a partition.
    pub(super) fn cached_state(&self, partition: &Partition) -> Option<Arc<RemoteLogState>> {
        self.entries.lock().get(&key_of(partition))?.latest.clone()
    }

    /// Caches the state that this broker maintains as the leader.
    pub(super) fn set(&self, partition: &Partition, state: RemoteLogState) {
        self.entries.lock().entry(key_of(partition)).or_default().latest = Some(Arc::new(state));
    }

    /// Removes the entries of a deleted topic.
    pub(super) fn remove(&self, topic_id: Uuid) {
        self.entries.lock().retain(|key, _| key.topic_id != topic_id);
    }

    /// Returns a partition's cached state if `is_sufficient` accepts it, or else the newest state in the store.
    pub(super) async fn get(
        self: &Arc<Self>,
        partition: &Partition,
        is_sufficient: impl Fn(&RemoteLogState) -> bool,
    ) -> Result<Arc<RemoteLogState>, RemoteStorageError> {
        let CachedRemoteLogState { latest, loading } =
            self.entries.lock().get(&key_of(partition)).cloned().unwrap_or_default();
        if let Some(latest) = latest.filter(|latest| is_sufficient(latest)) {
            return Ok(latest);
        }

        if let Some(earlier) = loading {
            // This load started before the call, so it may have missed a newer state.
            let state = earlier.await.map_err(RemoteStorageError::Shared)?;
            if is_sufficient(&state) {
                return Ok(state);
            }
        }

        self.load(partition).await.map_err(RemoteStorageError::Shared)
    }

    /// Starts loading a partition's state, unless a load is already in progress.
    fn load(self: &Arc<Self>, partition: &Partition) -> SharedRemoteReadFuture<Arc<RemoteLogState>> {
        let key = key_of(partition);
        let mut entries = self.entries.lock();
        let entry = entries.entry(key).or_default();
        let this = self.clone();
        let name = self.name(partition.id(), partition.topic_id());
        let known_before = entry.latest.clone();

        let read = async move {
            let found = this.read_newest(&name).await;
            let state = found.map(|found| Arc::new(found.map_or_else(RemoteLogState::default, |(_, state)| state)));
            if let Some(entry) = this.entries.lock().get_mut(&key) {
                entry.loading = None;
                // Keep any state that this broker set during the load, because it is newer.
                let is_unchanged = entry.latest.as_ref().map(Arc::as_ptr) == known_before.as_ref().map(Arc::as_ptr);
                if is_unchanged && let Ok(state) = &state {
                    entry.latest = Some(state.clone());
                }
            }
            state
        };

        entry.loading.get_or_insert_with(|| loading::spawn(&self.node.shutdown, read)).clone()
    }

    /// Reads a partition's newest state file, and returns it with its number. For a forked or restored topic without a
    /// state file, creates the first state from the topic's origin.
    pub(super) async fn read_newest(
        &self,
        name: &RemotePartitionDir,
    ) -> Result<Option<(u64, RemoteLogState)>, RemoteStorageError> {
        let directory = name.states();
        if let Some(found) =
            self.checkpoint.read_validated(name.topic_id, &directory, self.files.newest_state(name)).await?
        {
            return Ok(Some(found));
        }

        let origin = |image: &MetadataImage| image.origin_of(&image.topic_by_id(name.topic_id)?.name);
        let Some(origin) = self.metadata.read(origin) else { return Ok(None) };
        // A segment that extends past the origin's end offset is truncated there, not omitted.
        let whole_segments = false;

        // A restored topic needs these records. If they were missing from its first state, all later states would omit
        // them too.
        let needed = origin.end_of(name.partition).filter(|end| *end > 0 && !origin.is_complete && !origin.is_fork);
        if let Some(end) = needed
            && self.files.inherited(name, &origin, whole_segments).await?.covered_end() == 0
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

        let (number, state) = self.files.adopt(name, &origin, whole_segments).await?;
        self.checkpoint.record_file(name.topic_id, &directory, number);
        Ok(Some((number, state)))
    }
}
