//! The topic survey: decides which topics can be copied, and what must be created or changed on the target.
//!
//! A mirror topic identifies its source by the cluster id and topic id in `mirror.source`. The mirror never deletes a
//! topic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use strandline_admin::Admin;
use strandline_admin::topics::NewTopic;
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_config::mirror::{self, MIRRORING, STOPPED, STOPPING};
use strandline_config::topic as key;
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_network::MetadataRequestScope;
use strandline_network::metadata::{CachedTopicMetadata, MetadataSnapshot};
use strandline_network::offsets::{self, IsolationLevel, LATEST};
use strandline_protocol::ErrorCode;

use super::configs::{self, Configs, Edits, LeftOut, Plan};
use super::partition_copy::{COPY_AGAIN, TopicSpec};
use super::{CALL_TIMEOUT, Mirror, MirrorError, SCHEMAS, Start, State};

/// A kind of topic failure that affects how a run or promotion treats the other topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The target has a topic of this name that does not mirror the source topic.
    NameConflict,
    /// The source has deleted the topic, so there is nothing to wait for.
    Deleted,
}

/// The result of surveying one topic.
#[derive(Debug, Clone)]
pub(super) struct Surveyed {
    pub(super) state: State,
    /// The topic's partition count on the source.
    pub(super) partitions: i32,
    /// The properties that its partition copies need. Set only while the topic is mirroring.
    pub(super) spec: Option<TopicSpec>,
    pub(super) cause: Option<Cause>,
    /// The source topic's configs that are not copied.
    pub(super) omitted_configs: Vec<LeftOut>,
    /// Each partition's end offset at failover, if the topic was failed over.
    pub(super) failover_offsets: Option<Vec<Offset>>,
}

impl From<State> for Surveyed {
    fn from(state: State) -> Surveyed {
        Surveyed { state, partitions: 0, spec: None, cause: None, omitted_configs: Vec::new(), failover_offsets: None }
    }
}

/// The changes that a survey may make on the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Changes {
    None,
    /// All changes, except to configs that a run with other options may have overridden.
    KeepingOverrides,
    All,
}

/// The selected topics that exist on the target, with their configs.
pub(super) struct Copies {
    pub(super) view: Arc<MetadataSnapshot>,
    pub(super) configs: BTreeMap<String, ClientResult<Configs>>,
}

impl Copies {
    pub(super) async fn read(target: &Admin, is_selected: impl Fn(&str) -> bool) -> Result<Copies, MirrorError> {
        let view = view_of(target).await.map_err(MirrorError::Target)?;
        let topics = view.topics.values().filter(|topic| !topic.internal && is_selected(&topic.name));
        let names = topics.map(|topic| topic.name.to_string()).collect();
        let mut configs = configs::describe(target, names).await.map_err(MirrorError::Target)?;
        configs.retain(|_, configs| !configs.as_ref().is_err_and(ClientError::is_missing_topic));
        Ok(Copies { view, configs })
    }

    /// Returns the configs of a topic, if they could be read.
    pub(super) fn configs_for(&self, topic: &str) -> Option<&Configs> {
        self.configs.get(topic)?.as_ref().ok()
    }

    /// Returns the `mirror.state` of a topic.
    pub(super) fn state(&self, topic: &str) -> Option<&str> {
        self.configs_for(topic)?.state()
    }

    /// Returns the mirror topics that still reject producers.
    pub(super) fn read_only_topics(&self) -> impl Iterator<Item = &String> {
        self.configs.keys().filter(|name| matches!(self.state(name), Some(MIRRORING | STOPPING)))
    }

    /// Returns a topic's state if it no longer accepts records from a mirror.
    pub(super) fn ended_state(&self, topic: &str) -> Option<State> {
        match self.state(topic)? {
            STOPPING => Some(State::Stopping),
            STOPPED => Some(State::Stopped),
            _ => None,
        }
    }
}

async fn view_of(cluster: &Admin) -> ClientResult<Arc<MetadataSnapshot>> {
    offsets::retrying(cluster.network(), CALL_TIMEOUT, || cluster.network().refresh(MetadataRequestScope::All)).await
}

/// Maps a failed request for a topic to the topic's state. `operation` is the permission that the request requires.
fn rejected_state(side: &str, operation: &str, topic: &str, error: &ClientError) -> State {
    match error.code() {
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            State::Failed(format!("the {side}'s user needs {operation} on topic {topic:?}"))
        }
        // Another process made the change first, or the error is transient. The next survey resolves either.
        Some(ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::INVALID_PARTITIONS) => State::Pending,
        _ if error.retriable() => State::Pending,
        _ => State::Failed(format!("the {side} rejected topic {topic:?}: {error}")),
    }
}

/// Returns a failure if the target's topic does not mirror the source topic with this cluster id and topic id.
fn mismatch(name: &str, copy: &Configs, cluster_id: &str, topic_id: Option<Uuid>) -> Option<Surveyed> {
    let failed = |message, cause| Some(Surveyed { cause, ..State::Failed(message).into() });
    // `mirror.source` is `CLUSTER_ID/TOPIC_ID`.
    let (problem, cause) = match copy.source().and_then(|source| source.rsplit_once('/')) {
        None if name == SCHEMAS => {
            let message = format!(
                "topic {name:?} exists on the target and is not a mirror topic, so the ids in the copied records \
                 would refer to different schemas: {COPY_AGAIN}, or exclude it with --no-schemas"
            );
            return failed(message, Some(Cause::NameConflict));
        }
        None => ("exists on the target and is not a mirror topic".to_owned(), Some(Cause::NameConflict)),
        Some((mirrored_cluster, _)) if mirrored_cluster != cluster_id => (
            format!("is a mirror of cluster {mirrored_cluster}, but the source is cluster {cluster_id}"),
            Some(Cause::NameConflict),
        ),
        Some(_) if topic_id.is_none() => ("was deleted on the source".to_owned(), Some(Cause::Deleted)),
        // A source older than Kafka 2.8 has no topic ids, but may acquire them in an upgrade.
        Some((_, id)) if id == Uuid::ZERO.to_string() || topic_id.is_some_and(|actual| actual.to_string() == id) => {
            return None;
        }
        Some(_) if copy.state() != Some(MIRRORING) => {
            ("is writable on the target and was recreated on the source".to_owned(), Some(Cause::NameConflict))
        }
        Some(_) => ("was recreated on the source".to_owned(), None),
    };
    failed(format!("topic {name:?} {problem}: {COPY_AGAIN}"), cause)
}

/// Returns the survey result for a stopping or stopped mirror topic. The result is a failure if the source has a
/// different topic of the same name, because its records would not be copied.
fn ended(name: &str, state: State, copy: &Configs, source: &MetadataSnapshot) -> Surveyed {
    let cluster_id = source.cluster_id.as_deref().unwrap_or_default();
    let failure = source.topics.get(name).and_then(|topic| mismatch(name, copy, cluster_id, Some(topic.id)));
    let history = copy.source().zip(copy.failovers());
    let failover_offsets = history.and_then(|(source, failovers)| mirror::failover_ends(source, failovers));
    Surveyed { failover_offsets, ..failure.unwrap_or_else(|| state.into()) }
}

/// The topics, partitions and config changes that a survey found missing on the target.
#[derive(Default)]
struct MissingOnTarget {
    topics: Vec<NewTopic>,
    partitions: Vec<(String, i32)>,
    configs: BTreeMap<String, Edits>,
}

/// The result of [`Mirror::survey`].
pub(super) struct Survey {
    pub(super) topics: BTreeMap<String, Surveyed>,
    /// The topics that the survey created on the target.
    pub(super) created: Vec<String>,
}

impl Mirror {
    pub(super) async fn copies(&self) -> Result<Copies, MirrorError> {
        Copies::read(&self.target, |name| self.options.selects(name)).await
    }

    /// Compares the source's topics with the target's, and makes the changes that `changes` allows. A topic that is
    /// created or gains partitions is [`State::Pending`] until the next survey.
    pub(super) async fn survey(&self, copies: &Copies, changes: Changes) -> Result<Survey, MirrorError> {
        let view = view_of(&self.source).await.map_err(MirrorError::Source)?;
        let cluster_id = view.cluster_id.as_deref().unwrap_or_default();
        if view.cluster_id == copies.view.cluster_id {
            return Err(MirrorError::Clusters(format!("the source and the target are both cluster {cluster_id}")));
        }

        let is_ours =
            |configs: &Configs| configs.source().is_some_and(|source| mirror::cluster_of(source) == cluster_id);
        let source_topics = view.topics.values().filter(|topic| !topic.internal && self.options.selects(&topic.name));
        let mirror_topics = copies.configs.iter().filter(|(_, configs)| configs.as_ref().is_ok_and(is_ours));
        let mut names: BTreeSet<String> = source_topics.map(|topic| topic.name.to_string()).collect();
        names.extend(mirror_topics.map(|(name, _)| name).chain(self.options.topics.iter().flatten()).cloned());

        // Describing topics by name also reveals those that the source's user is not authorized to see.
        let to_describe = names.iter().filter(|name| copies.ended_state(name).is_none()).cloned().collect();
        let mut originals = configs::describe(&self.source, to_describe).await.map_err(MirrorError::Source)?;

        let mut surveys = BTreeMap::new();
        let mut missing = MissingOnTarget::default();
        for name in names {
            if let Some((state, copy)) = copies.ended_state(&name).zip(copies.configs_for(&name)) {
                let surveyed = ended(&name, state, copy, &view);
                surveys.insert(name, surveyed);
                continue;
            }

            let topic = view.topics.get(name.as_str());
            let surveyed = match (originals.remove(&name), copies.configs.get(&name)) {
                (_, Some(Err(error))) => rejected_state("target", "DescribeConfigs", &name, error).into(),
                (Some(Err(error)), _) if topic.is_some() || !error.is_missing_topic() => {
                    rejected_state("source", "Read and DescribeConfigs", &name, &error).into()
                }
                (original, copy) => {
                    let original = original.and_then(Result::ok);
                    let copy = copies.view.topics.get(name.as_str()).zip(copy.and_then(|copy| copy.as_ref().ok()));
                    if topic.is_some() == original.is_some() {
                        self.compare(&name, cluster_id, topic.zip(original), copy, changes, &mut missing)
                    } else {
                        // The topic was created between the two requests.
                        State::Pending.into()
                    }
                }
            };
            surveys.insert(name, surveyed);
        }

        // Once both registries assign ids, a schema id from the source may refer to a different schema on the target.
        if self.options.copies_schemas && copies.ended_state(SCHEMAS).is_some() {
            for topic in std::mem::take(&mut missing.topics) {
                let message = format!(
                    "topic {:?} is not copied, because {SCHEMAS:?} is writable on the target, so the ids in its \
                     records may refer to different schemas: if it has no schemas, or both registries agree, use \
                     --no-schemas",
                    topic.name
                );
                surveys.insert(topic.name, State::Failed(message).into());
            }
        }

        let created =
            if changes > Changes::None { self.create_missing(missing, &mut surveys).await? } else { Vec::new() };
        Ok(Survey { topics: surveys, created })
    }

    /// Compares a source topic (`original`) with its mirror topic (`copy`), and adds what the target lacks to
    /// `missing`.
    fn compare(
        &self,
        name: &str,
        cluster_id: &str,
        original: Option<(&Arc<CachedTopicMetadata>, Configs)>,
        copy: Option<(&Arc<CachedTopicMetadata>, &Configs)>,
        changes: Changes,
        missing: &mut MissingOnTarget,
    ) -> Surveyed {
        let topic_id = original.as_ref().map(|(topic, _)| topic.id);
        if let Some(failed) = copy.and_then(|(_, configs)| mismatch(name, configs, cluster_id, topic_id)) {
            return failed;
        }
        let Some((topic, configs)) = original else {
            return State::Failed(format!("topic {name:?} does not exist on the source")).into();
        };

        let no_configs = Configs::default();
        let no_overrides = BTreeMap::new();
        let copy_configs = copy.map_or(&no_configs, |(_, target_configs)| target_configs);
        let overrides = if name == SCHEMAS { &no_overrides } else { &self.options.config };
        let mut plan = Plan::new(name, &configs, copy_configs, overrides, changes < Changes::All);
        plan.inherit(&configs, copy_configs, &topic.id.to_string());
        let Plan { mut edits, omitted_configs } = plan;

        let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let pending = Surveyed { partitions, omitted_configs, ..State::Pending.into() };
        let Some((copy, target_configs)) = copy else {
            edits.extend(configs::setting([
                (key::MIRROR_SOURCE.name(), &format!("{cluster_id}/{}", topic.id)),
                (key::MIRROR_STATE.name(), MIRRORING),
                (key::MIRROR_SYNCED_MS.name(), &self.clock().now().to_string()),
            ]));
            let configs = edits.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
            let source_replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min();
            let replication_factor = source_replicas.and_then(|count| i16::try_from(count).ok());
            missing.topics.push(NewTopic { configs, replication_factor, ..NewTopic::new(name, partitions) });
            return pending;
        };

        if !edits.is_empty() {
            missing.configs.insert(name.to_owned(), edits);
        }
        if copy.partitions.len() < topic.partitions.len() {
            missing.partitions.push((name.to_owned(), partitions));
            return pending;
        }

        let is_compacted = configs.get(key::CLEANUP_POLICY.name()).is_some_and(|policy| policy.contains("compact"));
        let delete_retention_ms = if is_compacted { configs.number(key::DELETE_RETENTION_MS.name()) } else { None };
        let synced = target_configs.number(key::MIRROR_SYNCED_MS.name()).unwrap_or(0);
        let spec = TopicSpec { source_id: topic.id, target_id: copy.id, delete_retention_ms, synced_at: synced };
        Surveyed { state: State::Mirroring, spec: Some(spec), ..pending }
    }

    /// Creates the missing topics and partitions, and applies the config changes. Records rejections in `surveys`, and
    /// returns the created topics.
    async fn create_missing(
        &self,
        mut missing: MissingOnTarget,
        surveys: &mut BTreeMap<String, Surveyed>,
    ) -> Result<Vec<String>, MirrorError> {
        self.fit_replication_factors(&mut missing.topics).await;

        let mut rejections = Vec::new();
        let mut created = Vec::new();

        // One request may create only 10,000 partitions.
        for topics in missing.topics.chunks(20) {
            for (name, result) in self.create(topics).await? {
                if result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::INVALID_CONFIG)) {
                    self.check_support(&name).await?;
                }
                match result {
                    Ok(()) => created.push(name),
                    Err(error) => rejections.push((name, "Create", error)),
                }
            }
        }

        if !missing.partitions.is_empty() {
            let results = self.target.create_partitions(&missing.partitions).await.map_err(MirrorError::Target)?;
            rejections.extend(results.into_iter().filter_map(|(name, result)| Some((name, "Alter", result.err()?))));
        }

        let errors = configs::alter(&self.target, &missing.configs).await?;
        rejections.extend(errors.into_iter().map(|(name, error)| (name, "AlterConfigs", error)));

        for (name, operation, error) in rejections {
            if let state @ State::Failed(_) = rejected_state("target", operation, &name, &error) {
                surveys.insert(name, state.into());
            }
        }
        Ok(created)
    }

    async fn create(&self, topics: &[NewTopic]) -> Result<Vec<(String, ClientResult<()>)>, MirrorError> {
        let results = self.target.create_topics(topics).await.map_err(MirrorError::Target)?;
        Ok(results.into_iter().map(|(name, result)| (name, result.map(drop))).collect())
    }

    /// Checks that the target supports mirror topics, by validating a topic that has only the mirror configs.
    async fn check_support(&self, name: &str) -> Result<(), MirrorError> {
        let mirror_configs =
            [(key::MIRROR_SOURCE.name(), format!("-/{}", Uuid::ZERO)), (key::MIRROR_STATE.name(), MIRRORING.into())];
        let topic = NewTopic {
            configs: mirror_configs.map(|(name, value)| (name.to_owned(), value)).into(),
            ..NewTopic::new(name, 1)
        };
        match self.target.validate_new_topics(&[topic]).await.map_err(MirrorError::Target)?.pop() {
            Some((_, Err(error))) if error.code() == Some(ErrorCode::INVALID_CONFIG) => {
                Err(MirrorError::Clusters(format!(
                    "the target does not support mirror topics: all its brokers must run a Strandline version that \
                     supports them ({error})"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the user-requested start offset of each partition of these topics.
    pub(super) async fn requested_starts(
        &self,
        topics: &[String],
    ) -> Result<HashMap<TopicPartition, Offset>, MirrorError> {
        let view = self.source.network().view();
        // Always copy `_schemas` from the start, because a record may reference a schema of any age.
        let topics = topics.iter().filter(|name| *name != SCHEMAS).filter_map(|name| view.topics.get(name.as_str()));
        let ids: Vec<TopicPartition> =
            topics.flat_map(|topic| partitions_of(&topic.name, topic.partitions.len() as i32)).collect();

        let time = match self.options.start {
            Start::Earliest => return Ok(HashMap::new()),
            Start::Latest => LATEST,
            Start::Time(time) => time.max(0),
        };

        // A partition with no record at or after `time` reports -1, and starts at its end.
        let mut starts = self.source_offsets(&ids, LATEST, Isolation::ReadCommitted).await?;
        let at_time = self.source_offsets(&ids, time, Isolation::ReadCommitted).await?;
        starts.extend(at_time.into_iter().filter(|(_, offset)| *offset >= 0));
        Ok(starts)
    }

    /// Lists the source's offset at `time` for each of these partitions.
    pub(super) async fn source_offsets(
        &self,
        ids: &[TopicPartition],
        time: i64,
        isolation: Isolation,
    ) -> Result<HashMap<TopicPartition, Offset>, MirrorError> {
        let is_committed = isolation == Isolation::ReadCommitted;
        let wanted = ids.iter().map(|id| (id.clone(), time)).collect();
        let found = offsets::list_offsets(
            self.source.network(),
            &wanted,
            IsolationLevel::from_read_committed(is_committed),
            CALL_TIMEOUT,
        )
        .await;
        Ok(found.map_err(MirrorError::Source)?.into_iter().map(|(id, listed)| (id, listed.offset)).collect())
    }
}

/// Kafka's isolation level, which decides whether the end of a log includes open transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// Returns the first `count` partitions of a topic.
pub(super) fn partitions_of(topic: &str, count: i32) -> impl Iterator<Item = TopicPartition> {
    (0..count).map(move |index| TopicPartition::new(topic, index))
}
