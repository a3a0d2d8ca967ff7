//! Topics: create, delete, describe and list them, add partitions, and delete old records.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_common::ids::{NodeId, Offset, TopicPartition, Uuid};
use strandline_common::random;
use strandline_network::MetadataRequestScope;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use strandline_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use strandline_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use strandline_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{Admin, PerItemResults, item_result, missing_item_error};
use crate::{ClientError, Result, offsets};

/// The first version of DeleteTopics that accepts topics by name or id.
const TOPIC_STRUCTS_MIN_VERSION: i16 = 6;

/// A topic to create.
#[derive(Debug, Clone, Default)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions; `None` uses the broker's default (`num.partitions`).
    pub partitions: Option<i32>,
    /// The replication factor; `None` uses the broker's default (`default.replication.factor`).
    pub replication_factor: Option<i16>,
    /// Explicit replicas by partition index. If not empty, this overrides `partitions` and `replication_factor`.
    pub assignments: BTreeMap<i32, Vec<NodeId>>,
    /// The topic's configs.
    pub configs: BTreeMap<String, String>,
}

impl NewTopic {
    /// Specifies a topic with this number of partitions and the broker's defaults for everything else.
    pub fn new(name: impl Into<String>, partitions: i32) -> NewTopic {
        NewTopic { name: name.into(), partitions: Some(partitions), ..NewTopic::default() }
    }
}

/// A topic that was created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic id.
    pub id: Uuid,
    /// The number of partitions; `None` if the broker did not return it.
    pub partitions: Option<i32>,
    /// The replication factor; `None` if the broker did not return it.
    pub replication_factor: Option<i16>,
}

/// Whether a CreateTopics request takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CreateTopicsMode {
    Create,
    ValidateOnly,
}

impl Admin {
    /// Creates topics.
    ///
    /// # Errors
    /// Fails if the request fails. Per-topic errors are returned in the result.
    pub async fn create_topics(&self, topics: &[NewTopic]) -> Result<PerItemResults<String, CreatedTopic>> {
        self.create_or_validate_topics(topics, CreateTopicsMode::Create).await
    }

    /// Like [`Admin::create_topics`], but only validates the request.
    ///
    /// # Errors
    /// The errors of [`Admin::create_topics`].
    pub async fn validate_new_topics(&self, topics: &[NewTopic]) -> Result<PerItemResults<String, CreatedTopic>> {
        self.create_or_validate_topics(topics, CreateTopicsMode::ValidateOnly).await
    }

    async fn create_or_validate_topics(
        &self,
        topics: &[NewTopic],
        mode: CreateTopicsMode,
    ) -> Result<PerItemResults<String, CreatedTopic>> {
        let validate_only = mode == CreateTopicsMode::ValidateOnly;
        self.within_quota(topics, |admin, topics| {
            Box::pin(async move { admin.try_create_topics(&topics, validate_only).await })
        })
        .await
    }

    async fn try_create_topics(
        &self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<PerItemResults<String, CreatedTopic>> {
        let creatable = topics.iter().map(creatable_topic).collect();
        let request = CreateTopicsRequest {
            topics: creatable,
            timeout_ms: self.timeout_ms(),
            validate_only,
            retry_token: random::value(),
        };
        // Retry only if the request missed the controller. Apache Kafka ignores the token, so repeating the request
        // after other errors could fail the topics that were just created.
        let is_not_controller = |code: &ErrorCode| *code == ErrorCode::NOT_CONTROLLER;
        let response = self
            .call_until(&request, |response| {
                response.topics.iter().map(|topic| topic.error_code).find(is_not_controller)
            })
            .await?;

        let results = topics.iter().map(|topic| {
            let context = || format!("create topic {}", topic.name);
            let entry = response.topics.iter().find(|entry| *entry.name == *topic.name);
            let result = entry.ok_or_else(|| missing_item_error(context())).and_then(|entry| {
                let created = CreatedTopic {
                    id: entry.topic_id,
                    partitions: (entry.num_partitions >= 0).then_some(entry.num_partitions),
                    replication_factor: (entry.replication_factor >= 0).then_some(entry.replication_factor),
                };
                item_result(ApiKey::CreateTopics, entry.error_code, entry.error_message.as_ref(), context, created)
            });
            (topic.name.clone(), result)
        });
        Ok(results.collect())
    }

    /// Returns whether a topic whose creation failed with `error` already exists. Brokers check permissions before
    /// existence, so the error alone does not always tell.
    pub async fn already_exists(&self, name: &str, error: &ClientError) -> bool {
        if !error.is_unavailable() {
            return error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS);
        }
        let described = self.describe_topics(&[name.to_owned()]).await;
        described.is_ok_and(|topics| topics.iter().all(|(_, topic)| topic.is_ok()))
    }

    /// Deletes topics.
    ///
    /// # Errors
    /// Fails if the request fails. Per-topic errors are returned in the result.
    pub async fn delete_topics(&self, names: &[String]) -> Result<PerItemResults<String, ()>> {
        self.within_quota(names, |admin, names| Box::pin(async move { admin.try_delete_topics(&names).await })).await
    }

    async fn try_delete_topics(&self, names: &[String]) -> Result<PerItemResults<String, ()>> {
        let has_topic_structs =
            self.network.any_connection().await?.version(ApiKey::DeleteTopics)? >= TOPIC_STRUCTS_MIN_VERSION;
        let request = DeleteTopicsRequest {
            topics: if has_topic_structs {
                names.iter().map(|name| DeleteTopicState { name: Some(name.into()), topic_id: Uuid::ZERO }).collect()
            } else {
                Vec::new()
            },
            topic_names: if has_topic_structs { Vec::new() } else { names.iter().map(Str::from).collect() },
            timeout_ms: self.timeout_ms(),
        };
        let response = self.call_with_retries(&request).await?;

        let results = names.iter().map(|name| {
            let context = || format!("delete topic {name}");
            let entry = response.responses.iter().find(|entry| entry.name.as_deref() == Some(name));
            let result = entry.ok_or_else(|| missing_item_error(context())).and_then(|entry| {
                item_result(ApiKey::DeleteTopics, entry.error_code, entry.error_message.as_ref(), context, ())
            });
            (name.clone(), result)
        });
        Ok(results.collect())
    }

    /// Returns all topics except Kafka's internal ones, sorted by name.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub fn list_topics(&self) -> BoxFuture<'_, Result<Vec<Arc<CachedTopicMetadata>>>> {
        self.list_topics_with_internal(false)
    }

    /// Like [`Admin::list_topics`], but includes Kafka's internal topics.
    ///
    /// # Errors
    /// The errors of [`Admin::list_topics`].
    pub fn list_all_topics(&self) -> BoxFuture<'_, Result<Vec<Arc<CachedTopicMetadata>>>> {
        self.list_topics_with_internal(true)
    }

    /// Like [`Admin::list_topics`], but includes Kafka's internal topics if `internal` is set.
    ///
    /// # Errors
    /// The errors of [`Admin::list_topics`].
    pub fn list_topics_with_internal(&self, internal: bool) -> BoxFuture<'_, Result<Vec<Arc<CachedTopicMetadata>>>> {
        Box::pin(async move {
            let view =
                offsets::retrying(&self.network, self.timeout, || self.network.refresh(MetadataRequestScope::All))
                    .await?;
            let mut topics: Vec<_> =
                view.topics.values().filter(|topic| internal || !topic.internal).cloned().collect();
            topics.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(topics)
        })
    }

    /// Describes these topics, with their partitions.
    ///
    /// # Errors
    /// Fails if the request fails. Per-topic errors are returned in the result.
    pub async fn describe_topics(&self, names: &[String]) -> Result<PerItemResults<String, Arc<CachedTopicMetadata>>> {
        let topics: Vec<Arc<str>> = names.iter().map(|name| Arc::from(name.as_str())).collect();
        let view = offsets::retrying(&self.network, self.timeout, || {
            self.network.refresh(MetadataRequestScope::Topics(&topics))
        })
        .await?;

        let results = names.iter().map(|name| {
            let error = view.errors.get(name.as_str()).copied();
            let result = match (view.topics.get(name.as_str()), error) {
                (Some(topic), None) => Ok(topic.clone()),
                (_, error) => {
                    let code = error.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                    Err(ClientError::kafka(code, format!("topic {name}")).for_request(ApiKey::Metadata))
                }
            };
            (name.clone(), result)
        });
        Ok(results.collect())
    }

    /// Increases each topic's partition count to the given total.
    ///
    /// # Errors
    /// Fails if the request fails. Per-topic errors are returned in the result.
    pub async fn create_partitions(&self, totals: &[(String, i32)]) -> Result<PerItemResults<String, ()>> {
        self.within_quota(totals, |admin, totals| Box::pin(async move { admin.try_create_partitions(&totals).await }))
            .await
    }

    async fn try_create_partitions(&self, totals: &[(String, i32)]) -> Result<PerItemResults<String, ()>> {
        let topics = totals.iter().map(|(name, count)| CreatePartitionsTopic {
            name: name.into(),
            count: *count,
            assignments: None,
        });
        let request =
            CreatePartitionsRequest { topics: topics.collect(), timeout_ms: self.timeout_ms(), validate_only: false };
        let response = self.call_with_retries(&request).await?;

        let results = totals.iter().map(|(name, count)| {
            let context = || format!("grow topic {name} to {count} partitions");
            let entry = response.results.iter().find(|entry| *entry.name == **name);
            let result = entry.ok_or_else(|| missing_item_error(context())).and_then(|entry| {
                item_result(ApiKey::CreatePartitions, entry.error_code, entry.error_message.as_ref(), context, ())
            });
            (name.clone(), result)
        });
        Ok(results.collect())
    }

    /// Deletes the records before the given offset in each partition (-1 deletes all records), and returns each
    /// partition's new log start offset.
    ///
    /// # Errors
    /// Per-partition errors, including request failures, are returned in the result.
    pub async fn delete_records(
        &self,
        before: &[(TopicPartition, Offset)],
    ) -> Result<PerItemResults<TopicPartition, Offset>> {
        let done = parking_lot::Mutex::new(HashMap::new());
        let last_attempt =
            offsets::retrying(&self.network, self.timeout, || self.delete_records_once(before, &done)).await;

        let mut done = done.into_inner();
        let results = before.iter().map(|(partition, _)| {
            let missing = || match &last_attempt {
                Err(error) => Err(error.clone()),
                Ok(()) => Err(missing_item_error(format!("delete records of {partition}"))),
            };
            (partition.clone(), done.remove(partition).unwrap_or_else(missing))
        });
        Ok(results.collect())
    }

    /// Makes one attempt for the partitions that are not in `done`, and stores their final results there. Fails if any
    /// partition needs a retry.
    async fn delete_records_once(
        &self,
        before: &[(TopicPartition, Offset)],
        done: &parking_lot::Mutex<HashMap<TopicPartition, Result<Offset>>>,
    ) -> Result<()> {
        let mut topics: Vec<Arc<str>> = before.iter().map(|(partition, _)| Arc::from(&*partition.topic)).collect();
        topics.sort();
        topics.dedup();
        let view = self.network.refresh(MetadataRequestScope::Topics(&topics)).await?;

        let mut retriable_error = None;
        let mut requests: HashMap<NodeId, BTreeMap<&str, Vec<DeleteRecordsPartition>>> = HashMap::new();
        for (partition, offset) in before {
            if done.lock().contains_key(partition) {
                continue;
            }
            let Some((leader, _)) = view.leader(&partition.topic, partition.partition) else {
                let code = view.errors.get(partition.topic.as_str()).copied();
                let code = code.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                let error =
                    ClientError::kafka(code, format!("records of {partition}")).for_request(ApiKey::DeleteRecords);
                done.lock().insert(partition.clone(), Err(error));
                continue;
            };
            let partitions = requests.entry(leader).or_default().entry(&partition.topic).or_default();
            partitions.push(DeleteRecordsPartition { partition_index: partition.partition, offset: *offset });
        }

        for (leader, topics) in requests {
            let topics =
                topics.into_iter().map(|(name, partitions)| DeleteRecordsTopic { name: name.into(), partitions });
            let request = DeleteRecordsRequest { topics: topics.collect(), timeout_ms: self.timeout_ms() };
            for topic in self.network.call(leader, &request).await?.topics {
                for entry in topic.partitions {
                    let partition = TopicPartition::new(topic.name.to_string(), entry.partition_index);
                    let context = || format!("delete records of {partition}");
                    match item_result(ApiKey::DeleteRecords, entry.error_code, None, context, entry.low_watermark) {
                        Err(error) if error.retriable() => retriable_error = Some(error),
                        result => {
                            done.lock().insert(partition, result);
                        }
                    }
                }
            }
        }
        retriable_error.map_or(Ok(()), Err)
    }
}

fn creatable_topic(topic: &NewTopic) -> CreatableTopic {
    let assignments = topic
        .assignments
        .iter()
        .map(|(index, brokers)| CreatableReplicaAssignment { partition_index: *index, broker_ids: brokers.clone() });
    let configs =
        topic.configs.iter().map(|(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
    CreatableTopic {
        name: topic.name.as_str().into(),
        // -1 selects the broker's default, and is required if the replicas are assigned explicitly.
        num_partitions: if topic.assignments.is_empty() { topic.partitions.unwrap_or(-1) } else { -1 },
        replication_factor: if topic.assignments.is_empty() { topic.replication_factor.unwrap_or(-1) } else { -1 },
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}
