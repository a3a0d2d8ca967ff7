//! The topics that a store has, and which life of each is the newest.
//!
//! | the store has | the topic is that of |
//! |---|---|
//! | several topics of one name in one cluster | the highest generation: the one that wrote its first state last |
//! | a cluster and its forks | the cluster |
//! | a cluster and one that was restored from it | the restored one, if the first has written nothing since its start |
//! | the same, but the restored one has not uploaded all shared records | the cluster whose id is given |
//! | the same, but only the first has records after the shared ones | the cluster whose id is given |
//! | the same, and both have such records | the restored one, with a warning |
//! | anything else | the cluster whose id is given |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use strandline_common::ids::{Offset, Uuid};
use strandline_log::fs::{DirEntry, FileSystem};
use strandline_log::meta_properties::MetaProperties;
use strandline_store::{self as store, ObjectStoreOptions, Store};

use super::files::{MORE, RemoteSegmentStore, RemoteStorageError};
use super::incarnations::{VersionedRemoteLogState, is_continued_by};
use super::names::{RemotePartitionDir, topic_of};
use super::state::{RemoteLogState, RemoteTopicMetadata};

/// Why the topics in a store cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum RemoteTopicLookupError {
    /// The store cannot be opened.
    #[error(transparent)]
    Open(#[from] store::OpenStoreError),
    /// A request failed.
    #[error("{url}: {source}")]
    Read {
        /// The URL of the store.
        url: String,
        /// The reason.
        source: RemoteStorageError,
    },
    /// The store has no remote segments.
    #[error("{0} has no remote segments of topics")]
    Empty(String),
    /// The URL contains neither a data directory nor remote segments.
    #[error(
        "{0} is not a data directory and has no remote segments: check the URL for typos. It must match the broker's \
         log.dirs or object.store.url exactly"
    )]
    NoData(String),
    /// The store has several clusters, or not this one.
    #[error(
        "{url} contains segments from these clusters: {}; select one with --cluster-id or cluster_id=",
        .known.join(", ")
    )]
    Cluster {
        /// The URL of the store.
        url: String,
        /// The ids of the clusters, each with its origin.
        known: Vec<String>,
    },
}

/// Returns whether a folder is a store with remote segments, and not a data dir.
pub fn is_store(fs: &dyn FileSystem, root: &Path) -> bool {
    let subdirs = |dir: &Path| fs.list(dir).unwrap_or_default().into_iter().filter(|entry| entry.is_dir);
    let is_topic = |name: &str| topic_of(name).is_some() || name.ends_with(MORE);
    let has_topics = |cluster: DirEntry| subdirs(&root.join(cluster.name)).any(|entry| is_topic(&entry.name));
    !MetaProperties::is_in(fs, root) && subdirs(root).any(has_topics)
}

impl RemoteTopicLookupError {
    /// Adapts the error for a caller that has already looked for a data directory at the URL.
    #[must_use]
    pub fn without_data_dir(self) -> RemoteTopicLookupError {
        match self {
            RemoteTopicLookupError::Empty(url) => RemoteTopicLookupError::NoData(url),
            other => other,
        }
    }
}

/// A topic in a store.
#[derive(Debug, Clone)]
pub struct RemoteStorageTopic {
    /// The id of its cluster.
    pub cluster_id: String,
    /// Its id.
    pub topic_id: Uuid,
    /// Its latest configs and numbers.
    pub info: RemoteTopicMetadata,
    /// The newest state of each partition.
    pub partitions: BTreeMap<i32, RemoteLogState>,
    /// A sentence for each origin that has records which this life lacks.
    pub notes: Vec<String>,
}

/// A life of a topic with the newest state of each partition.
struct TopicIncarnation {
    name: RemotePartitionDir,
    states: BTreeMap<i32, VersionedRemoteLogState>,
}

impl TopicIncarnation {
    fn partition_states(&self) -> impl Iterator<Item = &RemoteLogState> {
        self.states.values().map(|(_, state)| state)
    }

    /// Returns whether `later` continues this life, which has written nothing since.
    fn is_continued_by(&self, later: &TopicIncarnation) -> bool {
        let topic_dir = self.name.topic_folder();
        later.states.iter().all(|(index, (_, state))| {
            is_continued_by(&topic_dir, self.states.get(index).map(|(number, _)| *number), state)
        })
    }
}

/// Compares a restored life with an origin. `shared` has the offsets before which both had the same records. Returns what
/// only the origin has in the store, and whether the restored life can be taken all the same.
fn find_missing_records(
    own: &BTreeMap<i32, RemoteLogState>,
    origin: &TopicIncarnation,
    shared: &BTreeMap<i32, Offset>,
) -> Option<(String, bool)> {
    let (topic, mut later) = (&origin.name.topic, None);
    for (index, (_, state)) in &origin.states {
        let Some(end) = state.end() else { continue };
        let diverged_at = shared.get(index).copied().unwrap_or(Offset::MAX);
        let (from, to) = (own.get(index).map_or(0, RemoteLogState::reach).max(state.log_start), end.min(diverged_at));
        if from < to {
            let last = to - 1;
            return Some((format!("has not uploaded the offsets {from} to {last} of {topic}-{index}"), false));
        }
        if end > diverged_at && later.is_none() {
            later = Some(format!("lacks the origin's offsets {diverged_at} to {} of {topic}-{index}", end - 1));
        }
    }
    let has_own_records =
        own.iter().any(|(index, state)| shared.get(index).is_some_and(|diverged_at| state.reach() > *diverged_at));
    later.map(|later| (later, has_own_records))
}

/// Returns the largest timestamp of a partition.
fn newest_record(state: &RemoteLogState) -> Option<i64> {
    state.segments.iter().map(|segment| segment.max_timestamp).max()
}

/// A cluster in a store.
#[derive(Debug, Clone, Default)]
struct RemoteStorageCluster {
    topics: Vec<(String, Uuid)>,
    /// The other clusters whose topics it continues.
    origins: BTreeSet<String>,
    is_fork: bool,
}

impl RemoteStorageCluster {
    async fn read(files: &RemoteSegmentStore, cluster_id: &str) -> Result<RemoteStorageCluster, RemoteStorageError> {
        let mut cluster = RemoteStorageCluster::default();
        for (topic, topic_id) in files.topics(cluster_id).await? {
            let name = RemotePartitionDir { cluster_id: cluster_id.to_owned(), topic, topic_id, partition: 0 };
            // The folder of a deleted topic keeps the objects that other lives use.
            let Some(state) = files.any_state(&name).await?.filter(|state| !state.is_deleted()) else { continue };
            if let Some(ancestor) = state.ancestor()
                && let Some(origin) = RemotePartitionDir::in_folder(&ancestor.folder, 0)
                && origin.cluster_id != cluster_id
            {
                cluster.is_fork |= ancestor.is_fork;
                cluster.origins.insert(origin.cluster_id);
            }
            // A fork of an earlier release has no record of its origin, but the same topic id.
            let owners = state.segments.iter().filter_map(|segment| segment.object.rsplitn(3, '/').nth(2));
            let mut owners = owners.filter_map(|topic_dir| RemotePartitionDir::in_folder(topic_dir, 0));
            if state.ancestor().is_none()
                && let Some(origin) = owners.find(|owner| owner.topic_id == topic_id && owner.cluster_id != cluster_id)
            {
                cluster.is_fork = true;
                cluster.origins.insert(origin.cluster_id);
            }
            cluster.topics.push((name.topic, topic_id));
        }
        Ok(cluster)
    }

    /// Returns its id with its origin.
    fn describe(&self, id: &str) -> String {
        let origins = self.origins.iter().map(String::as_str).collect::<Vec<_>>().join(" and ");
        match (origins.is_empty(), self.is_fork) {
            (true, _) => id.to_owned(),
            (false, true) => format!("{id} (a fork of {origins})"),
            (false, false) => format!("{id} (restored from {origins})"),
        }
    }
}

/// The topics of one cluster in a store, or of a cluster and those that were restored from it.
#[derive(Debug, Clone)]
pub struct RemoteTopicCatalog {
    /// The store.
    pub files: RemoteSegmentStore,
    /// The cluster's id. Of several, it is the one from which none was restored.
    pub cluster_id: String,
    /// The ids of the topics, by name. A topic that was created again has several.
    pub topics: BTreeMap<String, Vec<Uuid>>,
    clusters: BTreeMap<String, RemoteStorageCluster>,
    /// The forks, whose topics are only taken by their id.
    forks: BTreeMap<String, RemoteStorageCluster>,
}

impl RemoteTopicCatalog {
    /// Lists the topics of a cluster; `None` for the only one that the store has, with its restored successors.
    ///
    /// # Errors
    /// [`RemoteTopicLookupError`].
    pub async fn list(
        url: &str,
        options: &ObjectStoreOptions,
        cluster_id: Option<&str>,
    ) -> Result<RemoteTopicCatalog, RemoteTopicLookupError> {
        let files = RemoteSegmentStore::new(Store::open(url, options)?);
        let failed = |source| RemoteTopicLookupError::Read { url: url.to_owned(), source };
        let mut ids = files.clusters().await.map_err(failed)?;
        if let Some(given) = cluster_id.filter(|given| ids.iter().any(|id| id == given)) {
            ids = vec![given.to_owned()];
        }
        let mut clusters = BTreeMap::new();
        for id in &ids {
            let cluster = RemoteStorageCluster::read(&files, id).await.map_err(failed)?;
            if !cluster.topics.is_empty() {
                clusters.insert(id.clone(), cluster);
            }
        }
        let known: Vec<String> = clusters.iter().map(|(id, cluster)| cluster.describe(id)).collect();
        let mut forks = BTreeMap::new();
        if clusters.values().any(|cluster| !cluster.is_fork) {
            (forks, clusters) = clusters.into_iter().partition(|(_, cluster)| cluster.is_fork);
        } else if clusters.values().flat_map(|fork| &fork.origins).any(|origin| ids.contains(origin)) {
            // The origin has deleted its topics. A fork is no substitute, because it has the records of a trial.
            return Err(RemoteTopicLookupError::Cluster { url: url.to_owned(), known });
        } else if cluster_id.is_none() && !known.is_empty() {
            tracing::warn!("{url} has only the segments of {}", known.join(", "));
        }
        let is_first = |cluster: &&RemoteStorageCluster| !cluster.origins.iter().any(|id| clusters.contains_key(id));
        if clusters.values().filter(is_first).count() > 1
            || cluster_id.is_some_and(|given| !clusters.is_empty() && !clusters.contains_key(given))
        {
            return Err(RemoteTopicLookupError::Cluster { url: url.to_owned(), known });
        }
        let is_last = |id: &&String| !clusters.values().any(|cluster| cluster.origins.contains(*id));
        let Some(cluster_id) = clusters.keys().max_by_key(is_last).cloned() else {
            return Err(RemoteTopicLookupError::Empty(url.to_owned()));
        };
        let mut topics: BTreeMap<String, Vec<Uuid>> = BTreeMap::new();
        for (topic, id) in clusters.values().flat_map(|cluster| &cluster.topics) {
            topics.entry(topic.clone()).or_default().push(*id);
        }
        Ok(RemoteTopicCatalog { files, cluster_id, topics, clusters, forks })
    }

    /// Reads the state of the newest life of a topic. Returns `None` if there is none, or nothing of it was copied.
    ///
    /// # Errors
    /// [`RemoteTopicLookupError::Read`]; [`RemoteTopicLookupError::Cluster`] if the topic has gone on in several clusters, or only in forks.
    pub async fn topic(&self, name: &str) -> Result<Option<RemoteStorageTopic>, RemoteTopicLookupError> {
        let failed = |source| RemoteTopicLookupError::Read { url: self.files.url(), source };
        let mut incarnations = Vec::new();
        for (cluster_id, cluster) in &self.clusters {
            for (topic, topic_id) in cluster.topics.iter().filter(|(topic, _)| topic == name).cloned() {
                let name = RemotePartitionDir { cluster_id: cluster_id.clone(), topic, topic_id, partition: 0 };
                let incarnation =
                    TopicIncarnation { states: self.files.partitions(&name).await.map_err(failed)?, name };
                if !incarnation.states.is_empty() && !incarnation.partition_states().any(RemoteLogState::is_deleted) {
                    incarnations.push(incarnation);
                }
            }
        }
        let is_continued =
            |incarnation: &TopicIncarnation| incarnations.iter().any(|later| incarnation.is_continued_by(later));
        // States of earlier releases have no generation.
        let rank = |incarnation: &TopicIncarnation| {
            let generation = incarnation.partition_states().map(|state| state.generation).max();
            (generation, !is_continued(incarnation), incarnation.partition_states().filter_map(newest_record).max())
        };
        let newest_in = |cluster_id: &String| {
            incarnations
                .iter()
                .filter(|incarnation| incarnation.name.cluster_id == *cluster_id)
                .max_by_key(|incarnation| rank(incarnation))
        };
        let newest: Vec<&TopicIncarnation> =
            self.clusters.keys().filter_map(newest_in).filter(|incarnation| !is_continued(incarnation)).collect();
        let incarnation = match newest[..] {
            [] => {
                let forks = self.forks.iter().filter(|(_, fork)| fork.topics.iter().any(|(topic, _)| topic == name));
                let known: Vec<String> = forks.map(|(id, fork)| fork.describe(id)).collect();
                return if known.is_empty() {
                    Ok(None)
                } else {
                    Err(RemoteTopicLookupError::Cluster { url: self.files.url(), known })
                };
            }
            [only] => only,
            _ => {
                let has = |id: &String| newest.iter().any(|incarnation| incarnation.name.cluster_id == *id);
                let known = self.clusters.iter().filter(|(id, _)| has(id)).map(|(id, cluster)| cluster.describe(id));
                return Err(RemoteTopicLookupError::Cluster { url: self.files.url(), known: known.collect() });
            }
        };
        let partitions = self.files.with_inherited(&incarnation.states).await.map_err(failed)?;
        let notes = self.check_origins(incarnation, &partitions, &incarnations)?;
        let latest = incarnation
            .partition_states()
            .max_by_key(|state| (state.configured_at, state.leader_epoch, newest_record(state)));
        Ok(Some(RemoteStorageTopic {
            cluster_id: incarnation.name.cluster_id.clone(),
            topic_id: incarnation.name.topic_id,
            info: latest.map(|state| state.topic.clone()).unwrap_or_default(),
            partitions,
            notes,
        }))
    }

    /// Checks that a life does not hide records of its origins in other clusters. Returns the warnings.
    fn check_origins(
        &self,
        incarnation: &TopicIncarnation,
        partitions: &BTreeMap<i32, RemoteLogState>,
        incarnations: &[TopicIncarnation],
    ) -> Result<Vec<String>, RemoteTopicLookupError> {
        let (own, mut later) = (&incarnation.name.cluster_id, incarnation);
        let (mut shared, mut notes) = (BTreeMap::new(), Vec::new());
        // Only a damaged store has a cycle.
        for _ in 0..incarnations.len() {
            let Some(origin) = incarnations.iter().find(|origin| origin.is_continued_by(later)) else { break };
            for (index, (_, state)) in &later.states {
                if let Some(end) = state.ancestor().and_then(|ancestor| ancestor.end) {
                    shared.entry(*index).and_modify(|known: &mut Offset| *known = end.min(*known)).or_insert(end);
                }
            }
            later = origin;
            let other = &origin.name.cluster_id;
            let Some((missing, can_select)) =
                find_missing_records(partitions, origin, &shared).filter(|_| other != own)
            else {
                continue;
            };
            let restored = format!("{own} (restored from {other})");
            if !can_select {
                let known = vec![other.clone(), format!("{restored}, which {missing}")];
                return Err(RemoteTopicLookupError::Cluster { url: self.files.url(), known });
            }
            let note = format!(
                "using cluster {restored}, which {missing} and has its own records: for those of the origin, name \
                 {other} with --cluster-id or cluster_id="
            );
            tracing::warn!("{note}");
            notes.push(note);
        }
        Ok(notes)
    }
}
