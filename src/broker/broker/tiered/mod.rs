//! Tiered storage: a broker uploads the segments of partitions that it leads, and can read the remote segments of any
//! replica.
//!
//! | topic | module |
//! |---|---|
//! | what to upload or delete next | [`manager`](strandline_tiered::manager), a state machine whose tasks `copying` executes |
//! | serving fetches from the store | `reading`, through `cache` |
//! | each partition's list of remote segments | `states` |
//! | positioning an empty log after the store's records | `log_start` |
//! | reads that outlive client requests | `loading` |
//! | transfer counters and quotas | `traffic` |

mod cache;
mod copying;
mod deleting;
mod loading;
mod log_start;
mod reading;
mod states;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::{TopicIdPartition, TopicPartition, Uuid};
use strandline_config::{ConfigValues, broker as key, topic as topic_key};
use strandline_log::checkpoint;
use strandline_log::fs::{FileSystem, SharedFs};
use strandline_metadata::MetadataImage;
use strandline_replica::Partition;
use strandline_store::Store;
use strandline_tiered::{RemoteLogManager, RemoteLogState, RemoteSegmentStore};

use super::metadata::ClusterMetadata;
use super::node::LocalNode;
use super::store_checkpoint::ObjectStoreCheckpoint;

pub(super) use copying::start;
#[cfg(feature = "test-util")]
pub use copying::{apply_to_log, collect_log_state};
pub(super) use reading::{RemoteFetch, RemoteRecords, WAIT_WITH_OTHERS};
pub(crate) use traffic::{RemoteStorageTraffic, RemoteTransferCounts, RemoteTransferDirection};

use cache::RemoteSegmentCache;
use log_start::RemoteLogStartResolver;
use states::RemoteLogStateCache;

fn key_of(partition: &Partition) -> TopicIdPartition {
    TopicIdPartition { topic_id: partition.topic_id(), partition: partition.id().partition }
}

/// Manages this broker's remote segments in the object store.
pub(super) struct RemoteSegments {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    files: RemoteSegmentStore,
    checkpoint: Arc<ObjectStoreCheckpoint>,
    cache: RemoteSegmentCache,
    traffic: Arc<RemoteStorageTraffic>,
    states: Arc<RemoteLogStateCache>,
    /// The remote log managers of the partitions that this broker leads.
    managers: Mutex<HashMap<TopicIdPartition, Arc<tokio::sync::Mutex<RemoteLogManager>>>>,
    /// The starting state of empty leader logs.
    log_start_resolver: Mutex<RemoteLogStartResolver>,
    /// The topics that existed when this broker started.
    topics_at_start: HashSet<Uuid>,
    /// Limits the number of concurrent uploads and other tiering tasks.
    task_permits: tokio::sync::Semaphore,
    /// The deleted topics whose objects may still be in the store.
    topic_deletions: deleting::RemoteTopicDeletions,
}

/// Returns whether a topic sets `remote.storage.enable=true`.
pub fn is_tiered(image: &MetadataImage, topic: &str) -> bool {
    image.topic_config(topic, topic_key::REMOTE_STORAGE_ENABLE.name()) == Some("true")
}

/// Checks that a broker without an object store has no tiered topics, because it could not read their remote records. A
/// topic restored from a snapshot is accepted as long as the log directory `root` contains all its records.
///
/// # Errors
/// A message that names the offending topic.
pub(super) fn check_topics(image: &MetadataImage, fs: &dyn FileSystem, root: &Path) -> Result<(), String> {
    const NEEDED: &str = "set remote.log.storage.system.enable=true and object.store.url";
    let mut tiered = image.topics().filter(|topic| is_tiered(image, &topic.name)).peekable();
    if tiered.peek().is_none() {
        return Ok(());
    }

    let starts = checkpoint::read(fs, root, checkpoint::LOG_START).unwrap_or_default();
    for topic in tiered {
        let name = topic.name.as_str();
        // A partition is complete on this disk if its first segment begins at or before its log start offset.
        let is_local = |(index, _)| {
            let id = TopicPartition::new(name, index);
            let files = fs.list(&root.join(id.to_string())).unwrap_or_default();
            let first = files.iter().filter_map(|file| strandline_log::ownership::segment_base(&file.name)).min();
            first.unwrap_or(0) <= starts.get(&id).copied().unwrap_or(0)
        };

        let is_self_contained = image.origin_of(name).is_some_and(|origin| origin.is_complete);
        if !is_self_contained || !(0..).zip(&topic.partitions).all(is_local) {
            return Err(format!("topic {name} is tiered, and may have remote records in an object store: {NEEDED}"));
        }

        tracing::warn!(
            "topic {name} keeps all records on the brokers without retention, because this cluster has no \
             tiered storage: {NEEDED}, or give the topic remote.storage.enable=false and \
             remote.log.delete.on.disable=true"
        );
    }
    Ok(())
}

impl std::fmt::Debug for RemoteSegments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteSegments").field("store", &self.files.url()).finish_non_exhaustive()
    }
}

impl RemoteSegments {
    /// Creates the tiered storage component for a store. The cache is kept in the log directory.
    pub(super) fn new(
        node: Arc<LocalNode>,
        metadata: Arc<ClusterMetadata>,
        store: Store,
        checkpoint: Arc<ObjectStoreCheckpoint>,
        fs: SharedFs,
        dir: std::path::PathBuf,
    ) -> RemoteSegments {
        let files = RemoteSegmentStore::new(store);
        let values = node.values();
        let size = |value: i64| u64::try_from(value).unwrap_or(0);
        let count = |value: i32| usize::try_from(value).unwrap_or(1);

        let traffic = Arc::new(RemoteStorageTraffic::default());
        traffic.configure(&values);

        // A data directory in an object store keeps this cache on its cache disk, and cannot evict it.
        let cache_disk = node.bucket.as_ref().and_then(|bucket| bucket.volume(&dir).ok());
        let max_cache_bytes = cache_disk.map_or(u64::MAX, |volume| volume.usable / 4);
        let cache_bytes = size(values.get(key::REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES)).min(max_cache_bytes);
        let readers = count(values.get(key::REMOTE_LOG_READER_THREADS));
        let cache = RemoteSegmentCache::new(
            files.clone(),
            fs.clone(),
            dir.clone(),
            cache_bytes,
            readers,
            node.shutdown.clone(),
            traffic.clone(),
        );

        RemoteSegments {
            cache,
            traffic,
            states: RemoteLogStateCache::new(node.clone(), metadata.clone(), files.clone(), checkpoint.clone()),
            checkpoint,
            managers: Mutex::default(),
            log_start_resolver: Mutex::default(),
            topics_at_start: metadata.read(|image| image.topics().map(|topic| topic.id).collect()),
            task_permits: tokio::sync::Semaphore::new(count(
                values.get(key::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE),
            )),
            topic_deletions: deleting::RemoteTopicDeletions::read(fs, &dir),
            node,
            metadata,
            files,
        }
    }

    /// Applies changed transfer quotas.
    pub(super) fn configure(&self, values: &ConfigValues) {
        self.traffic.configure(values);
    }

    /// Returns the transfer counters.
    pub(super) fn traffic(&self) -> &RemoteStorageTraffic {
        &self.traffic
    }

    /// Returns the newest known state of a partition.
    pub(super) fn known_state(&self, partition: &Partition) -> Option<Arc<RemoteLogState>> {
        self.states.cached_state(partition)
    }
}
