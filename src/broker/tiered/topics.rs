//! Discovers the topics in an object store, and selects the current incarnation of each.
//!
//! | the store contains | selected incarnation |
//! |---|---|
//! | several topics with one name in one cluster | the highest generation, which wrote its first state last |
//! | a cluster and its forks | the original cluster's |
//! | an origin and a cluster restored from it | the restored cluster's, if the origin has written nothing since |
//! | as above, but the restored cluster has not uploaded all shared records | requires an explicit cluster id |
//! | as above, but only the origin has records after the shared ones | requires an explicit cluster id |
//! | as above, and both have records after the shared ones | the restored cluster's, with a warning |
//! | anything else | requires an explicit cluster id |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use strandline_common::ids::{Offset, Uuid};
use strandline_log::fs::{DirEntry, FileSystem};
use strandline_log::meta_properties::MetaProperties;
use strandline_store::{self as store, ObjectStoreOptions, Store};

use super::files::{RemoteSegmentStore, RemoteStorageError, SPLIT_MARKER};
use super::incarnations::{VersionedRemoteLogState, is_continued_by};
use super::names::{RemotePartitionDir, topic_of};
use super::state::{RemoteLogState, RemoteTopicMetadata};

/// An error from discovering the topics in an object store.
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
        /// The underlying error.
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
    /// The choice of cluster is ambiguous, or the requested cluster is not in the store.
    #[error(
        "{url} contains segments from these clusters: {}; select one with --cluster-id or cluster_id=",
        .known.join(", ")
    )]
    Cluster {
        /// The URL of the store.
        url: String,
        /// The candidate cluster ids, each annotated with its origin.
        known: Vec<String>,
    },
}

/// Returns whether a directory is an object store with remote segments, rather than a data directory.
pub fn is_store(fs: &dyn FileSystem, root: &Path) -> bool {
    let subdirs = |dir: &Path| fs.list(dir).unwrap_or_default().into_iter().filter(|entry| entry.is_dir);
    let is_topic = |name: &str| topic_of(name).is_some() || name.ends_with(SPLIT_MARKER);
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
    /// The id of the topic's cluster.
    pub cluster_id: String,
    /// The topic id.
    pub topic_id: Uuid,
    /// The topic's latest configs, partition count and replication factor.
    pub info: RemoteTopicMetadata,
    /// The latest state of each partition.
    pub partitions: BTreeMap<i32, RemoteLogState>,
    /// A warning for each origin that contains records missing from this incarnation.
    pub warnings: Vec<String>,
}

/// An incarnation of a topic, with the latest state of each partition.
struct TopicIncarnation {
    name: RemotePartitionDir,
    states: BTreeMap<i32, VersionedRemoteLogState>,
}

impl TopicIncarnation {
    fn partition_states(&self) -> impl Iterator<Item = &RemoteLogState> {
        self.states.values().map(|(_, state)| state)
    }

    /// Returns whether `later` continues this incarnation, and this incarnation has written nothing since.
    fn is_continued_by(&self, later: &TopicIncarnation) -> bool {
        let topic_dir = self.name.topic_prefix();
        later.states.iter().all(|(index, (_, state))| {
            is_continued_by(&topic_dir, self.states.get(index).map(|(number, _)| *number), state)
        })
    }

    /// Returns whether any of `incarnations` continues this one.
    fn has_successor_in(&self, incarnations: &[TopicIncarnation]) -> bool {
        incarnations.iter().any(|later| self.is_continued_by(later))
    }
}

/// Returns a cluster's newest incarnation of a topic.
fn newest_in_cluster<'a>(incarnations: &'a [TopicIncarnation], cluster_id: &str) -> Option<&'a TopicIncarnation> {
    let in_cluster = incarnations.iter().filter(|incarnation| incarnation.name.cluster_id == cluster_id);

    // States from earlier releases have no generation, so break ties by succession and then by the newest record.
    in_cluster.max_by_key(|incarnation| {
        let generation = incarnation.partition_states().map(|state| state.generation).max();
        let is_last = !incarnation.has_successor_in(incarnations);
        let max_timestamp = incarnation.partition_states().filter_map(newest_record).max();
        (generation, is_last, max_timestamp)
    })
}

/// Remote records that a restored incarnation lacks.
struct MissingRecords {
    description: String,
    /// Whether the restored incarnation can be selected regardless.
    can_select: bool,
}

/// Finds the remote records that only `origin` has, compared with a restored incarnation whose states are `restored`.
/// `shared` contains the offset at which each partition diverged.
fn find_missing_records(
    restored: &BTreeMap<i32, RemoteLogState>,
    origin: &TopicIncarnation,
    shared: &BTreeMap<i32, Offset>,
) -> Option<MissingRecords> {
    let topic = &origin.name.topic;
    let mut diverged_records = None;
    for (index, (_, state)) in &origin.states {
        let Some(end) = state.end() else { continue };
        let diverged_at = shared.get(index).copied().unwrap_or(Offset::MAX);
        let from = restored.get(index).map_or(0, RemoteLogState::covered_end).max(state.log_start);
        let to = end.min(diverged_at);

        if from < to {
            let last = to - 1;
            return Some(MissingRecords {
                description: format!("has not uploaded the offsets {from} to {last} of {topic}-{index}"),
                can_select: false,
            });
        }
        if end > diverged_at && diverged_records.is_none() {
            diverged_records =
                Some(format!("lacks the origin's offsets {diverged_at} to {} of {topic}-{index}", end - 1));
        }
    }

    let has_own_records = restored
        .iter()
        .any(|(index, state)| shared.get(index).is_some_and(|diverged_at| state.covered_end() > *diverged_at));
    diverged_records.map(|description| MissingRecords { description, can_select: has_own_records })
}

/// Returns the largest timestamp of a partition.
fn newest_record(state: &RemoteLogState) -> Option<i64> {
    state.segments.iter().map(|segment| segment.max_timestamp).max()
}

/// A cluster in a store.
#[derive(Debug, Clone, Default)]
struct RemoteStorageCluster {
    topics: Vec<(String, Uuid)>,
    /// The other clusters from which this cluster's topics were forked or restored.
    origins: BTreeSet<String>,
    is_fork: bool,
}

impl RemoteStorageCluster {
    async fn read(files: &RemoteSegmentStore, cluster_id: &str) -> Result<RemoteStorageCluster, RemoteStorageError> {
        let mut cluster = RemoteStorageCluster::default();
        for (topic, topic_id) in files.topics(cluster_id).await? {
            let name = RemotePartitionDir { cluster_id: cluster_id.to_owned(), topic, topic_id, partition: 0 };
            // Skip deleted topics, whose directories remain while other incarnations reference their objects.
            let Some(state) = files.any_state(&name).await?.filter(|state| !state.is_deleted()) else { continue };

            if let Some(ancestor) = state.ancestor()
                && let Some(origin) = RemotePartitionDir::from_topic_prefix(&ancestor.folder, 0)
                && origin.cluster_id != cluster_id
            {
                cluster.is_fork |= ancestor.is_fork;
                cluster.origins.insert(origin.cluster_id);
            }

            // A fork made by an earlier release does not record its origin, but shares the origin's topic id.
            let owners = state.segments.iter().filter_map(|segment| segment.object.rsplitn(3, '/').nth(2));
            let mut owners = owners.filter_map(|topic_dir| RemotePartitionDir::from_topic_prefix(topic_dir, 0));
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

    /// Formats the cluster's id along with its origin.
    fn describe(&self, id: &str) -> String {
        let origins = self.origins.iter().map(String::as_str).collect::<Vec<_>>().join(" and ");
        match (origins.is_empty(), self.is_fork) {
            (true, _) => id.to_owned(),
            (false, true) => format!("{id} (a fork of {origins})"),
            (false, false) => format!("{id} (restored from {origins})"),
        }
    }
}

/// The topics of one cluster in a store, or of a cluster and the clusters restored from it.
#[derive(Debug, Clone)]
pub struct RemoteTopicCatalog {
    /// The store.
    pub files: RemoteSegmentStore,
    /// The cluster id. For a chain of restores, this is the last cluster in the chain.
    pub cluster_id: String,
    /// The topic ids for each name. A recreated topic has several ids.
    pub topics: BTreeMap<String, Vec<Uuid>>,
    clusters: BTreeMap<String, RemoteStorageCluster>,
    /// The forks, whose topics are only selected when the fork's cluster id is given.
    forks: BTreeMap<String, RemoteStorageCluster>,
}

impl RemoteTopicCatalog {
    /// Lists the topics of a cluster. If `cluster_id` is `None`, uses the store's only cluster and any clusters
    /// restored from it.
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
        if let Some(requested) = cluster_id.filter(|requested| ids.iter().any(|id| id == requested)) {
            ids = vec![requested.to_owned()];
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
        // Set the forks aside if any other cluster exists.
        if clusters.values().any(|cluster| !cluster.is_fork) {
            (forks, clusters) = clusters.into_iter().partition(|(_, cluster)| cluster.is_fork);
        } else if clusters.values().flat_map(|fork| &fork.origins).any(|origin| ids.contains(origin)) {
            // The origin has deleted its topics. Do not fall back to a fork, which may contain experimental records.
            return Err(RemoteTopicLookupError::Cluster { url: url.to_owned(), known });
        } else if cluster_id.is_none() && !known.is_empty() {
            tracing::warn!("{url} has only the segments of {}", known.join(", "));
        }

        let is_original = |cluster: &&RemoteStorageCluster| !cluster.origins.iter().any(|id| clusters.contains_key(id));
        let is_ambiguous = clusters.values().filter(is_original).count() > 1;
        let is_unknown = cluster_id.is_some_and(|requested| !clusters.is_empty() && !clusters.contains_key(requested));
        if is_ambiguous || is_unknown {
            return Err(RemoteTopicLookupError::Cluster { url: url.to_owned(), known });
        }

        // Prefer the end of the restore chain, which is the cluster that no other was restored from.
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

    /// Reads the state of a topic's current incarnation. Returns `None` if the topic does not exist or has uploaded
    /// nothing.
    ///
    /// # Errors
    /// [`RemoteTopicLookupError::Read`] if a request fails, and [`RemoteTopicLookupError::Cluster`] if the topic has
    /// diverged across several clusters or exists only in forks.
    pub async fn topic(&self, name: &str) -> Result<Option<RemoteStorageTopic>, RemoteTopicLookupError> {
        let failed = |source| RemoteTopicLookupError::Read { url: self.files.url(), source };
        let mut incarnations = Vec::new();
        for (cluster_id, cluster) in &self.clusters {
            for (topic, topic_id) in cluster.topics.iter().filter(|(topic, _)| topic == name).cloned() {
                let name = RemotePartitionDir { cluster_id: cluster_id.clone(), topic, topic_id, partition: 0 };
                let states = self.files.partitions(&name).await.map_err(failed)?;
                let incarnation = TopicIncarnation { name, states };
                if !incarnation.states.is_empty() && !incarnation.partition_states().any(RemoteLogState::is_deleted) {
                    incarnations.push(incarnation);
                }
            }
        }

        let Some(incarnation) = self.select_current(name, &incarnations)? else { return Ok(None) };

        let partitions = self.files.with_inherited(&incarnation.states).await.map_err(failed)?;
        let warnings = self.check_origins(incarnation, &partitions, &incarnations)?;

        let latest = incarnation
            .partition_states()
            .max_by_key(|state| (state.configured_at, state.leader_epoch, newest_record(state)));
        Ok(Some(RemoteStorageTopic {
            cluster_id: incarnation.name.cluster_id.clone(),
            topic_id: incarnation.name.topic_id,
            info: latest.map(|state| state.topic.clone()).unwrap_or_default(),
            partitions,
            warnings,
        }))
    }

    /// Selects the current incarnation of the topic `name`. Fails if the user must choose a cluster.
    fn select_current<'a>(
        &self,
        name: &str,
        incarnations: &'a [TopicIncarnation],
    ) -> Result<Option<&'a TopicIncarnation>, RemoteTopicLookupError> {
        let candidates: Vec<&TopicIncarnation> = self
            .clusters
            .keys()
            .filter_map(|cluster_id| newest_in_cluster(incarnations, cluster_id))
            .filter(|incarnation| !incarnation.has_successor_in(incarnations))
            .collect();

        let known: Vec<String> = match candidates[..] {
            [only] => return Ok(Some(only)),
            [] => {
                let forks = self.forks.iter().filter(|(_, fork)| fork.topics.iter().any(|(topic, _)| topic == name));
                forks.map(|(id, fork)| fork.describe(id)).collect()
            }
            _ => {
                let has_candidate = |id: &String| candidates.iter().any(|candidate| candidate.name.cluster_id == *id);
                let clusters = self.clusters.iter().filter(|(id, _)| has_candidate(id));
                clusters.map(|(id, cluster)| cluster.describe(id)).collect()
            }
        };

        if known.is_empty() {
            return Ok(None);
        }
        Err(RemoteTopicLookupError::Cluster { url: self.files.url(), known })
    }

    /// Checks that selecting an incarnation does not hide records from its origins in other clusters. Returns any
    /// warnings.
    fn check_origins(
        &self,
        incarnation: &TopicIncarnation,
        partitions: &BTreeMap<i32, RemoteLogState>,
        incarnations: &[TopicIncarnation],
    ) -> Result<Vec<String>, RemoteTopicLookupError> {
        let cluster_id = &incarnation.name.cluster_id;
        let mut descendant = incarnation;
        let mut shared_ends = BTreeMap::new();
        let mut notes = Vec::new();

        // Bound the loop, because a corrupt store may contain a cycle.
        for _ in 0..incarnations.len() {
            let Some(origin) = incarnations.iter().find(|origin| origin.is_continued_by(descendant)) else { break };
            for (index, (_, state)) in &descendant.states {
                if let Some(end) = state.ancestor().and_then(|ancestor| ancestor.end) {
                    shared_ends.entry(*index).and_modify(|known: &mut Offset| *known = end.min(*known)).or_insert(end);
                }
            }
            descendant = origin;

            let origin_id = &origin.name.cluster_id;
            if origin_id == cluster_id {
                continue;
            }
            let Some(MissingRecords { description: missing, can_select }) =
                find_missing_records(partitions, origin, &shared_ends)
            else {
                continue;
            };

            let restored = format!("{cluster_id} (restored from {origin_id})");
            if !can_select {
                let known = vec![origin_id.clone(), format!("{restored}, which {missing}")];
                return Err(RemoteTopicLookupError::Cluster { url: self.files.url(), known });
            }

            let note = format!(
                "using cluster {restored}, which {missing} and has its own records: for those of the origin, name \
                 {origin_id} with --cluster-id or cluster_id="
            );
            tracing::warn!("{note}");
            notes.push(note);
        }

        Ok(notes)
    }
}
