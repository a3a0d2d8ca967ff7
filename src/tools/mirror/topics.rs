//! The survey of the topics: which are copied, which cannot be, and what the target must create or change.
//!
//! A copy belongs to the topic whose cluster id and topic id it has in `mirror.source`. The mirror never deletes a topic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use strandline_admin::Admin;
use strandline_admin::topics::NewTopic;
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_config::mirror::{FOLLOWED, MIRRORING, STOPPED};
use strandline_config::topic as key;
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_network::MetadataScope;
use strandline_network::metadata::{ClusterView, TopicView};
use strandline_network::offsets::{self, LATEST};
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::{ErrorCode, Str};

use super::lane::{COPY_AGAIN, LaneSpec};
use super::{CALL, Mirror, MirrorError, SCHEMAS, Start, State};

/// Kafka's number for a topic among the resources with configs.
const TOPIC: i8 = 2;

pub(super) type Configs = BTreeMap<String, String>;

/// A topic that a survey has found.
#[derive(Debug, Clone)]
pub(super) struct Surveyed {
    pub(super) state: State,
    /// The number of its partitions in the source.
    pub(super) partitions: i32,
    /// What its lanes need, while it is mirroring.
    pub(super) spec: Option<LaneSpec>,
}

impl From<State> for Surveyed {
    fn from(state: State) -> Surveyed {
        Surveyed { state, partitions: 0, spec: None }
    }
}

/// What a survey may change in the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Changes {
    None,
    /// It creates topics and partitions. It leaves configs alone, which a run with other options may have overridden.
    Partitions,
    All,
}

/// The topics of the target that a selection has, with their configs.
pub(super) struct Copies {
    pub(super) view: Arc<ClusterView>,
    pub(super) configs: BTreeMap<String, ClientResult<Configs>>,
}

impl Copies {
    pub(super) async fn read(
        target: &Admin,
        is_selected: impl Fn(&str) -> bool,
        more_keys: impl Iterator<Item = &str>,
    ) -> Result<Copies, MirrorError> {
        let own = [key::MIRROR_SOURCE.name(), key::MIRROR_STATE.name(), key::MIRROR_SYNCED_MS.name()];
        let keys: Vec<Str> = FOLLOWED.into_iter().chain(own).map(Str::from).chain(more_keys.map(Str::from)).collect();
        let view = view_of(target).await.map_err(MirrorError::Target)?;
        let topics = view.topics.values().filter(|topic| !topic.internal && is_selected(&topic.name));
        let names = topics.map(|topic| topic.name.to_string()).collect();
        let mut configs = describe(target, names, keys).await.map_err(MirrorError::Target)?;
        configs.retain(|_, configs| !configs.as_ref().is_err_and(ClientError::is_missing_topic));
        Ok(Copies { view, configs })
    }

    /// Returns the topics whose `mirror.state` is `state`.
    pub(super) fn in_state(&self, state: &str) -> impl Iterator<Item = &String> {
        let has_state = move |configs: &Configs| configs.get(key::MIRROR_STATE.name()).is_some_and(|it| it == state);
        self.configs.iter().filter(move |(_, configs)| configs.as_ref().is_ok_and(has_state)).map(|(name, _)| name)
    }
}

async fn view_of(cluster: &Admin) -> ClientResult<Arc<ClusterView>> {
    offsets::retrying(cluster.network(), CALL, || cluster.network().refresh(MetadataScope::All, false)).await
}

/// Returns the effective values of some configs of topics, by one request.
async fn describe(
    cluster: &Admin,
    topics: Vec<String>,
    keys: Vec<Str>,
) -> ClientResult<BTreeMap<String, ClientResult<Configs>>> {
    let resource = |name: &String| DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configuration_keys: Some(keys.clone()),
    };
    let request = DescribeConfigsRequest { resources: topics.iter().map(resource).collect(), ..Default::default() };
    let response = offsets::retrying(cluster.network(), CALL, || cluster.network().call_any(&request)).await?;
    let each = response.results.into_iter().map(|result| {
        let values = result.configs.iter().filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
        let configs = outcome(result.error_code, &result.resource_name, result.error_message.as_deref());
        (result.resource_name.to_string(), configs.map(|()| values.collect()))
    });
    Ok(each.collect())
}

/// Sets configs of topics by one request, and returns the errors by topic.
pub(super) async fn set_configs(
    target: &Admin,
    changes: &BTreeMap<String, Configs>,
) -> Result<BTreeMap<String, ClientError>, MirrorError> {
    if changes.is_empty() {
        return Ok(BTreeMap::new());
    }
    let set = |(name, value): (&String, &String)| AlterableConfig {
        name: name.into(),
        config_operation: 0,
        value: Some(value.into()),
    };
    let resource = |(name, configs): (&String, &Configs)| AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: name.into(),
        configs: configs.iter().map(set).collect(),
    };
    let request =
        IncrementalAlterConfigsRequest { resources: changes.iter().map(resource).collect(), validate_only: false };
    let response = offsets::retrying(target.network(), CALL, || target.network().call_any(&request)).await;
    let errors = response.map_err(MirrorError::Target)?.responses.into_iter().filter_map(|answer| {
        let error = outcome(answer.error_code, &answer.resource_name, answer.error_message.as_deref()).err()?;
        Some((answer.resource_name.to_string(), error))
    });
    Ok(errors.collect())
}

fn outcome(code: ErrorCode, topic: &str, message: Option<&str>) -> ClientResult<()> {
    if code.is_none() { Ok(()) } else { Err(ClientError::with_message(code, format!("topic {topic:?}"), message)) }
}

/// Returns the state of a topic after a request for it has failed. `operation` is the permission that the request needs.
fn refused(side: &str, operation: &str, topic: &str, error: &ClientError) -> State {
    match error.code() {
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            State::Failed(format!("the {side}'s user needs {operation} on topic {topic:?}"))
        }
        // Another process was faster, or the next survey succeeds.
        Some(ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::INVALID_PARTITIONS) => State::Pending,
        _ if error.retriable() => State::Pending,
        _ => State::Failed(format!("the {side} refuses topic {topic:?}: {error}")),
    }
}

/// Returns why a topic of the target is not the copy of the source's topic with this id.
fn mismatch(name: &str, copy: &Configs, cluster_id: &str, topic_id: Option<Uuid>) -> Option<String> {
    let problem = match copy.get(key::MIRROR_SOURCE.name()).and_then(|source| source.rsplit_once('/')) {
        None if name == SCHEMAS => {
            return Some(format!(
                "topic {name:?} exists here and is not a mirror topic, so the ids in the copied records would mean other \
                 schemas: {COPY_AGAIN}, or leave it out with --no-schemas"
            ));
        }
        None => "exists here and is not a mirror topic".to_owned(),
        Some((of, _)) if of != cluster_id => {
            format!("is a mirror of cluster {of}, but the source is cluster {cluster_id}")
        }
        Some(_) if topic_id.is_none() => "was deleted on the source".to_owned(),
        // A source before Kafka 2.8 has no topic ids, and may get them by an upgrade.
        Some((_, id)) if id == Uuid::ZERO.to_string() || topic_id.is_some_and(|it| it.to_string() == id) => {
            return None;
        }
        Some(_) => "was created again on the source".to_owned(),
    };
    Some(format!("topic {name:?} {problem}: {COPY_AGAIN}"))
}

/// What a survey has found that the target lacks.
#[derive(Default)]
struct Lacking {
    topics: Vec<NewTopic>,
    partitions: Vec<(String, i32)>,
    configs: BTreeMap<String, Configs>,
}

impl Mirror {
    pub(super) async fn copies(&self) -> Result<Copies, MirrorError> {
        let overridden = self.options.config.keys().map(String::as_str);
        Copies::read(&self.target, |name| self.options.selects(name), overridden).await
    }

    /// Compares the topics of the source with their copies, and makes the allowed changes. A topic that it creates or
    /// extends is [`State::Pending`] until the next survey. Also returns the topics that it has created.
    pub(super) async fn survey(
        &self,
        copies: &Copies,
        changes: Changes,
    ) -> Result<(BTreeMap<String, Surveyed>, Vec<String>), MirrorError> {
        let view = view_of(&self.source).await.map_err(MirrorError::Source)?;
        let cluster_id = view.cluster_id.as_deref().unwrap_or_default();
        if view.cluster_id == copies.view.cluster_id {
            return Err(MirrorError::Clusters(format!("the source and the target are both cluster {cluster_id}")));
        }
        let stopped: BTreeSet<&String> = copies.in_state(STOPPED).collect();
        let is_ours = |configs: &Configs| {
            let source = configs.get(key::MIRROR_SOURCE.name()).and_then(|source| source.rsplit_once('/'));
            source.is_some_and(|(of, _)| of == cluster_id)
        };
        let theirs = view.topics.values().filter(|topic| !topic.internal && self.options.selects(&topic.name));
        let ours = copies.configs.iter().filter(|(_, configs)| configs.as_ref().is_ok_and(is_ours));
        let mut names: BTreeSet<String> = theirs.map(|topic| topic.name.to_string()).collect();
        names.extend(ours.map(|(name, _)| name).chain(self.options.topics.iter().flatten()).cloned());
        // Asked by name, the source also says whether its user may not see a topic.
        let asked = names.iter().filter(|name| !stopped.contains(name)).cloned().collect();
        let keys = FOLLOWED.map(Str::from).to_vec();
        let mut originals = describe(&self.source, asked, keys).await.map_err(MirrorError::Source)?;
        let (mut found, mut lacking) = (BTreeMap::new(), Lacking::default());
        for name in names {
            let topic = view.topics.get(name.as_str());
            let surveyed = match (originals.remove(&name), copies.configs.get(&name)) {
                _ if stopped.contains(&name) => State::Stopped.into(),
                (_, Some(Err(error))) => refused("target", "DescribeConfigs", &name, error).into(),
                (Some(Err(error)), _) if topic.is_some() || !error.is_missing_topic() => {
                    refused("source", "Read and DescribeConfigs", &name, &error).into()
                }
                (original, copy) => {
                    let original = original.and_then(Result::ok);
                    let copy = copies.view.topics.get(name.as_str()).zip(copy.and_then(|copy| copy.as_ref().ok()));
                    match topic.is_some() == original.is_some() {
                        true => self.compare(&name, cluster_id, topic.zip(original), copy, &mut lacking),
                        // The topic was created between the two requests.
                        false => State::Pending.into(),
                    }
                }
            };
            found.insert(name, surveyed);
        }
        // Once both registries give out ids, an id of the source may mean another schema here.
        if self.options.has_schemas && stopped.iter().any(|name| *name == SCHEMAS) {
            for topic in std::mem::take(&mut lacking.topics) {
                let sentence = format!(
                    "topic {:?} is not copied, because {SCHEMAS:?} is writable here, so the ids in its records may mean other \
                     schemas: if it has no schemas, or both registries agree, use --no-schemas",
                    topic.name
                );
                found.insert(topic.name, State::Failed(sentence).into());
            }
        }
        if changes < Changes::All {
            lacking.configs.clear();
        }
        let created = if changes > Changes::None { self.supply(lacking, &mut found).await? } else { Vec::new() };
        Ok((found, created))
    }

    fn compare(
        &self,
        name: &str,
        cluster_id: &str,
        original: Option<(&Arc<TopicView>, Configs)>,
        copy: Option<(&Arc<TopicView>, &Configs)>,
        lacking: &mut Lacking,
    ) -> Surveyed {
        let topic_id = original.as_ref().map(|(topic, _)| topic.id);
        if let Some(problem) = copy.and_then(|(_, configs)| mismatch(name, configs, cluster_id, topic_id)) {
            return State::Failed(problem).into();
        }
        let Some((topic, mut configs)) = original else {
            return State::Failed(format!("topic {name:?} does not exist on the source")).into();
        };
        let number = |configs: &Configs, name: &str| configs.get(name).and_then(|value| value.parse::<i64>().ok());
        let is_compacted = configs.get(key::CLEANUP_POLICY.name()).is_some_and(|policy| policy.contains("compact"));
        let tombstones_ms = number(&configs, key::DELETE_RETENTION_MS.name()).filter(|_| is_compacted);
        if name != SCHEMAS {
            configs.extend(self.options.config.clone());
        }
        let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let pending = Surveyed { state: State::Pending, partitions, spec: None };
        let Some((copy, have)) = copy else {
            let own = [
                (key::MIRROR_SOURCE.name(), format!("{cluster_id}/{}", topic.id)),
                (key::MIRROR_STATE.name(), MIRRORING.to_owned()),
                (key::MIRROR_SYNCED_MS.name(), self.clock().now().to_string()),
            ];
            configs.extend(own.map(|(name, value)| (name.to_owned(), value)));
            lacking.topics.push(NewTopic { configs, ..NewTopic::new(name, partitions) });
            return pending;
        };
        configs.retain(|name, value| have.get(name) != Some(value));
        if !configs.is_empty() {
            lacking.configs.insert(name.to_owned(), configs);
        }
        if copy.partitions.len() < topic.partitions.len() {
            lacking.partitions.push((name.to_owned(), partitions));
            return pending;
        }
        let synced = number(have, key::MIRROR_SYNCED_MS.name()).unwrap_or(0);
        let spec = LaneSpec { source_id: topic.id, target_id: copy.id, tombstones_ms, synced };
        Surveyed { state: State::Mirroring, partitions, spec: Some(spec) }
    }

    /// Creates and changes what the target lacks, notes its refusals, and returns the topics that were created.
    async fn supply(
        &self,
        lacking: Lacking,
        found: &mut BTreeMap<String, Surveyed>,
    ) -> Result<Vec<String>, MirrorError> {
        let (mut refusals, mut created) = (Vec::new(), Vec::new());
        // One request may create only 10,000 partitions.
        for topics in lacking.topics.chunks(20) {
            for (name, result) in self.target.create_topics(topics, false).await.map_err(MirrorError::Target)? {
                match result {
                    Ok(_) => created.push(name),
                    Err(error) if error.code() == Some(ErrorCode::INVALID_CONFIG) => {
                        self.check_support(&name).await?;
                        refusals.push((name, "Create", error));
                    }
                    Err(error) => refusals.push((name, "Create", error)),
                }
            }
        }
        if !lacking.partitions.is_empty() {
            let results =
                self.target.create_partitions(&lacking.partitions, false).await.map_err(MirrorError::Target)?;
            refusals.extend(results.into_iter().filter_map(|(name, result)| Some((name, "Alter", result.err()?))));
        }
        let errors = set_configs(&self.target, &lacking.configs).await?;
        refusals.extend(errors.into_iter().map(|(name, error)| (name, "AlterConfigs", error)));
        for (name, operation, error) in refusals {
            if let state @ State::Failed(_) = refused("target", operation, &name, &error) {
                found.insert(name, state.into());
            }
        }
        Ok(created)
    }

    /// Fails if the target refuses a topic that has no configs but those of a mirror topic.
    async fn check_support(&self, name: &str) -> Result<(), MirrorError> {
        let own =
            [(key::MIRROR_SOURCE.name(), format!("-/{}", Uuid::ZERO)), (key::MIRROR_STATE.name(), MIRRORING.into())];
        let topic =
            NewTopic { configs: own.map(|(name, value)| (name.to_owned(), value)).into(), ..NewTopic::new(name, 1) };
        match self.target.create_topics(&[topic], true).await.map_err(MirrorError::Target)?.pop() {
            Some((_, Err(error))) if error.code() == Some(ErrorCode::INVALID_CONFIG) => {
                Err(MirrorError::Clusters(format!(
                    "the target has no mirror topics: all its brokers must be Strandline, in a version that has them ({error})"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the offsets at which the user wants the partitions of these topics to begin.
    pub(super) async fn starts(&self, topics: &[String]) -> Result<HashMap<TopicPartition, Offset>, MirrorError> {
        let view = self.source.network().view();
        // A consumer needs the schemas of all times.
        let topics = topics.iter().filter(|name| *name != SCHEMAS).filter_map(|name| view.topics.get(name.as_str()));
        let ids: Vec<TopicPartition> =
            topics.flat_map(|topic| partitions_of(&topic.name, topic.partitions.len() as i32)).collect();
        let time = match self.options.start {
            Start::Earliest => return Ok(HashMap::new()),
            Start::Latest => LATEST,
            Start::Time(time) => time.max(0),
        };
        let mut starts = self.source_offsets(&ids, LATEST, true).await?;
        starts.extend(self.source_offsets(&ids, time, true).await?.into_iter().filter(|(_, offset)| *offset >= 0));
        Ok(starts)
    }

    /// Looks up an offset of each of these partitions in the source.
    pub(super) async fn source_offsets(
        &self,
        ids: &[TopicPartition],
        time: i64,
        is_committed: bool,
    ) -> Result<HashMap<TopicPartition, Offset>, MirrorError> {
        let wanted = ids.iter().map(|id| (id.clone(), time)).collect();
        let found = offsets::list_offsets(self.source.network(), &wanted, is_committed, CALL).await;
        Ok(found.map_err(MirrorError::Source)?.into_iter().map(|(id, listed)| (id, listed.offset)).collect())
    }
}

/// Returns the first `count` partitions of a topic.
pub(super) fn partitions_of(topic: &str, count: i32) -> impl Iterator<Item = TopicPartition> {
    (0..count).map(move |index| TopicPartition::new(topic, index))
}
