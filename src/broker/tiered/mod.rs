//! Old segments in an object store: this broker copies those of the partitions that it leads, and reads any.
//!
//! | to know | read |
//! |---|---|
//! | what is copied and deleted next | [`keeper`](crate::tiered::keeper), a state machine; `copying` carries its tasks out |
//! | how a fetch gets records from the store | `reading`, through a `cache` |
//! | how much is transferred | `traffic` |
//!
//! A partition's state in the store is read when it is needed, and kept. Its leader writes it, so the leader always has the
//! newest one. Another replica reads it again if it lacks an offset.

mod cache;
mod copying;
mod deleting;
mod reading;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::metadata::ClusterMetadata;
use super::node::Node;
use crate::common::ids::{LeaderEpoch, Offset, TopicPartition, Uuid};
use crate::config::{Values, broker as key, topic as topic_key};
use crate::log::LogStart;
use crate::log::fs::SharedFs;
use crate::metadata::{Image, ResourceType};
use crate::protocol::ErrorCode;
use crate::replica::{Partition, PartitionSpec};
use crate::store::Store;
use crate::tiered::{Files, Keeper, PartitionName, RemoteLog, RemoteState, StoreError};

pub(super) use copying::start;
#[cfg(test)]
pub(super) use copying::{apply_to_log, examined};
pub(super) use reading::{RemoteRecords, Wanted};
pub(in crate::broker) use traffic::{Counts, Direction, Traffic};

use cache::SegmentCache;

/// A partition by topic id and index.
type Key = (Uuid, i32);

/// The old segments in the object store.
pub(super) struct OldSegments {
    node: Arc<Node>,
    metadata: Arc<ClusterMetadata>,
    files: Files,
    cache: SegmentCache,
    traffic: Arc<Traffic>,
    /// The newest known states.
    states: Mutex<HashMap<Key, Arc<RemoteState>>>,
    /// The partitions that this broker leads.
    keepers: Mutex<HashMap<Key, Arc<tokio::sync::Mutex<Keeper>>>>,
    /// The partitions for which the store had no records when their leader had none, with that leader epoch.
    new: Mutex<HashMap<Key, LeaderEpoch>>,
    /// Limits how many segments are copied at the same time, and other requests for them.
    copies: tokio::sync::Semaphore,
    /// The deleted topics whose objects may remain.
    deleted: deleting::DeletedTopics,
}

/// Checks that a broker without an object store has no tiered topics, whose old records it could not read.
///
/// # Errors
/// A sentence with such a topic.
pub(super) fn check_topics(image: &Image) -> Result<(), String> {
    let is_tiered = |topic: &&str| {
        let configs = image.configs(ResourceType::Topic, topic);
        configs.and_then(|configs| configs.get(topic_key::REMOTE_STORAGE_ENABLE.name())).is_some_and(|on| on == "true")
    };
    match image.configured(ResourceType::Topic).find(is_tiered) {
        None => Ok(()),
        Some(topic) => Err(format!(
            "topic {topic} has old records in an object store: set remote.log.storage.system.enable=true and object.store.url"
        )),
    }
}

impl std::fmt::Debug for OldSegments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OldSegments").field("store", &self.files.url()).finish_non_exhaustive()
    }
}

impl OldSegments {
    /// Creates the access to a store. The cache is in the log dir.
    pub(super) fn new(
        node: Arc<Node>,
        metadata: Arc<ClusterMetadata>,
        store: Store,
        (fs, dir): (SharedFs, std::path::PathBuf),
    ) -> OldSegments {
        let (files, values) = (Files::new(store), node.values());
        let size = |value: i64| u64::try_from(value).unwrap_or(0);
        let count = |value: i32| usize::try_from(value).unwrap_or(1);
        let traffic = Arc::new(Traffic::default());
        traffic.configure(&values);
        let limits = (
            size(values.get(key::REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES)),
            count(values.get(key::REMOTE_LOG_READER_THREADS)),
        );
        let place = (fs.clone(), dir.clone());
        let cache = SegmentCache::new(files.clone(), place, limits, node.shutdown.clone(), traffic.clone());
        OldSegments {
            cache,
            traffic,
            states: Mutex::default(),
            keepers: Mutex::default(),
            new: Mutex::default(),
            copies: tokio::sync::Semaphore::new(count(values.get(key::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE))),
            deleted: deleting::DeletedTopics::read(fs, &dir),
            node,
            metadata,
            files,
        }
    }

    /// Applies changed limits.
    pub(super) fn configure(&self, values: &Values) {
        self.traffic.configure(values);
    }

    /// Returns the counters of what was transferred.
    pub(super) fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Returns the newest known state of a partition.
    pub(super) fn known_state(&self, partition: &Partition) -> Option<Arc<RemoteState>> {
        self.states.lock().get(&(partition.topic_id(), partition.id().partition)).cloned()
    }

    fn name(&self, id: &TopicPartition, topic_id: Uuid) -> PartitionName {
        let (cluster_id, topic) = (self.node.cluster_id.to_string(), id.topic.to_string());
        PartitionName { cluster_id, topic, topic_id, partition: id.partition }
    }

    /// Returns the newest state file of a partition with its number. A restored topic begins with the state of the topic
    /// that it was restored from.
    async fn load(&self, name: &PartitionName) -> Result<Option<(u64, RemoteState)>, StoreError> {
        if let Some(found) = self.files.newest_state(name).await? {
            return Ok(Some(found));
        }
        let Some(origin) = self.metadata.read(|image| restored_from(image, &name.topic)) else { return Ok(None) };
        let found = self.files.newest_state(&PartitionName { partition: name.partition, ..origin }).await?;
        Ok(found.map(|(_, state)| (0, state)))
    }

    /// Returns the state of a partition that is known, or otherwise the newest one. `is_enough` says whether a known state
    /// has what is needed.
    async fn state(
        &self,
        id: &TopicPartition,
        topic_id: Uuid,
        is_enough: impl Fn(&RemoteState) -> bool,
    ) -> Result<Arc<RemoteState>, StoreError> {
        let key = (topic_id, id.partition);
        if let Some(known) = self.states.lock().get(&key).filter(|state| is_enough(state)) {
            return Ok(known.clone());
        }
        let state = self.load(&self.name(id, topic_id)).await?.map_or_else(RemoteState::default, |(_, state)| state);
        let state = Arc::new(state);
        self.states.lock().insert(key, state.clone());
        Ok(state)
    }

    /// Returns how the log of a partition begins if its folder is missing, although the partition is not new. Then the
    /// disk was lost, or the topic is restored. Returns `None` if the store has no records of it.
    pub(super) async fn start_of(&self, spec: &PartitionSpec) -> Result<Option<LogStart>, StoreError> {
        self.start(&spec.id, spec.topic_id).await
    }

    async fn start(&self, id: &TopicPartition, topic_id: Uuid) -> Result<Option<LogStart>, StoreError> {
        let state = self.state(id, topic_id, |_| false).await?;
        let log = RemoteLog { state: &state, reader: &self.cache };
        match state.end() {
            Some(end) => log.start_behind(end).await,
            None => Ok(None),
        }
    }

    /// Lets the log of a leader without records continue behind the store, if that has records. Otherwise a replica that
    /// lost its disk would begin again at offset 0.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the store or the disk cannot be read.
    pub(super) async fn fill(&self, partition: &Arc<Partition>) -> Result<(), ErrorCode> {
        let (key, epoch) = ((partition.topic_id(), partition.id().partition), partition.leader_epoch());
        // A partition in its first leader epoch is new.
        let may_lack = partition.log_end_offset() == 0 && epoch > 0 && partition.is_leader();
        if !may_lack || self.new.lock().get(&key) == Some(&epoch) {
            return Ok(());
        }
        if partition.with_log(|log| log.config().tiered.is_some()) {
            let failed = |error: String| {
                tracing::error!(partition = %partition.id(), error, "the leader has no records, and cannot continue behind the object store");
                ErrorCode::KAFKA_STORAGE_ERROR
            };
            let start = self.start(partition.id(), partition.topic_id()).await;
            if let Some(start) = start.map_err(|error| failed(error.to_string()))? {
                let (working, now) = (partition.clone(), self.node.clock.now());
                let continued = self.node.shutdown.blocking(move || working.continue_behind(&start, now)).await;
                return continued.unwrap_or(Ok(())).map_err(|error| failed(error.to_string()));
            }
        }
        self.new.lock().insert(key, epoch);
        Ok(())
    }

    /// Returns how the log of a follower without records begins, if the leader's first record on disk is `offset`.
    pub(super) async fn start_behind(&self, partition: &Partition, offset: Offset) -> Result<LogStart, String> {
        let has = |state: &RemoteState| state.end().is_some_and(|end| end >= offset);
        let state = self.state(partition.id(), partition.topic_id(), has).await.map_err(|error| error.to_string())?;
        let start = RemoteLog { state: &state, reader: &self.cache }.start_behind(offset).await;
        start.map_err(|error| error.to_string())?.ok_or_else(|| format!("the object store ends before offset {offset}"))
    }
}

/// Returns the folder from which a topic was restored, with any partition.
fn restored_from(image: &Image, topic: &str) -> Option<PartitionName> {
    let configs = image.configs(ResourceType::Topic, topic)?;
    let (origin, _) = crate::config::tiered::origin(configs.get(topic_key::REMOTE_LOG_RESTORE_FROM.name())?)?;
    let (cluster_id, folder) = origin.split_once('/')?;
    let (topic, topic_id) = crate::tiered::names::topic_of(folder)?;
    Some(PartitionName { cluster_id: cluster_id.to_owned(), topic: topic.to_owned(), topic_id, partition: 0 })
}
