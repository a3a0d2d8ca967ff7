//! Creates and deletes topics, and adds partitions.
//!
//! The controller persists each change to disk, and in a cluster replicates it to a majority of the voters. `publisher`
//! then applies the result on this broker.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{NodeId, Uuid};
use strandline_config::broker as key;
use strandline_log::{StorageError, ownership};
use strandline_metadata::image::{ResourceConfigMap, TopicImage};
use strandline_metadata::plan::{self, CreateTopic};
use strandline_metadata::topic_name::{INTERNAL_TOPICS, METADATA_TOPIC};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use strandline_protocol::{ErrorCode, Str};

use crate::access::client_quotas::ControllerMutationQuota;
use crate::coordinators::topics::{InternalTopic, registered_brokers};
use crate::metadata::{ClusterMetadata, MetadataChangeResult, NotController};
use crate::peers::controller_channel::ControllerChannel;
use crate::{Broker, LocalNode};

/// How long to wait for a new topic to reach this broker's metadata before the client is asked to retry.
const TOPIC_PROPAGATION_TIMEOUT: Duration = Duration::from_millis(500);

/// The id and settings of a newly created topic.
#[derive(Debug)]
pub(crate) struct CreatedTopic {
    pub(crate) id: Uuid,
    pub(crate) partitions: i32,
    pub(crate) replication_factor: i16,
    pub(crate) configs: ResourceConfigMap,
}

impl ClusterMetadata {
    /// Creates topics in a single metadata write. Each topic can fail independently. Results are in request order.
    pub(crate) async fn create_topics(
        &self,
        new_topics: Vec<CreateTopic>,
        quota: Arc<ControllerMutationQuota>,
        validate_only: bool,
    ) -> MetadataChangeResult<Vec<Result<CreatedTopic, ApiError>>> {
        let node = self.node.clone();
        let values = node.values();

        let decide = move |image: &MetadataImage| {
            let mut all_records = Vec::new();
            // Names that are taken but may not be in the image: internal topics, and earlier topics in this request.
            let mut reserved_names: Vec<String> =
                INTERNAL_TOPICS.into_iter().chain([METADATA_TOPIC]).map(Into::into).collect();

            let results = new_topics.into_iter().map(|mut new_topic| {
                if new_topic.name == METADATA_TOPIC {
                    let message = format!(
                        "'{METADATA_TOPIC}' is reserved for the metadata of the cluster: choose \
                                            another name"
                    );
                    return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
                }

                if let Some(internal) = InternalTopic::find_by_name(&new_topic.name) {
                    internal.fill_defaults(&mut new_topic, &values, registered_brokers(image));
                }
                if let Some(topic) = image.topic(&new_topic.name).filter(|topic| new_topic.has_created(topic)) {
                    return Ok(CreatedTopic::from_image(topic, new_topic.configs));
                }
                let records = plan::create_topic(image, &new_topic, &values)?;

                let others =
                    image.topics().map(|topic| topic.name.as_str()).chain(reserved_names.iter().map(String::as_str));
                if let Some(message) = node.name_rules.name_error(&new_topic.name, others) {
                    return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
                }
                check_partition_dirs(&node, &new_topic.name, &records)?;

                let created = CreatedTopic::from_records(&records, new_topic.configs, validate_only);
                quota.charge(usize::try_from(created.partitions).unwrap_or(0))?;
                all_records.extend(records);
                reserved_names.push(new_topic.name);
                Ok(created)
            });
            Ok((results.collect(), all_records))
        };

        self.change_or_validate_for_client(decide, validate_only).await
    }

    /// Deletes topics in a single metadata write, and returns an error code for each, in order. Every broker removes
    /// its partitions and files when it applies the change.
    pub(crate) async fn delete_topics(
        &self,
        ids: Vec<Uuid>,
        quota: Arc<ControllerMutationQuota>,
    ) -> MetadataChangeResult<Vec<ErrorCode>> {
        if ids.is_empty() {
            return Ok(Ok(Vec::new()));
        }

        let decide = move |image: &MetadataImage| {
            let mut records = Vec::new();
            let mut deleted = HashSet::new();
            let codes = ids.into_iter().map(|id| {
                if deleted.contains(&id) {
                    return ErrorCode::UNKNOWN_TOPIC_ID;
                }
                let Some(topic) = image.topic_by_id(id) else {
                    return ErrorCode::UNKNOWN_TOPIC_ID;
                };
                if let Err(refusal) = quota.charge(topic.partitions.len()) {
                    return refusal.code;
                }

                deleted.insert(id);
                records.extend(plan::delete_topic(topic));
                ErrorCode::NONE
            });
            Ok((codes.collect(), records))
        };

        self.change_for_client(decide).await
    }

    /// Increases a topic to `count` partitions.
    pub(crate) async fn create_partitions(
        &self,
        name: &str,
        count: i32,
        assignments: Option<Vec<Vec<NodeId>>>,
        quota: Arc<ControllerMutationQuota>,
        validate_only: bool,
    ) -> MetadataChangeResult<()> {
        let name = name.to_owned();
        let node = self.node.clone();
        let decide = move |image: &MetadataImage| {
            let records = plan::create_partitions(image, &name, count, assignments.as_deref())?;
            check_partition_dirs(&node, &name, &records)?;
            // Each record is a new partition.
            quota.charge(records.len())?;
            Ok(((), records))
        };
        self.change_or_validate_for_client(decide, validate_only).await
    }

    /// Returns whether a client's request for a missing topic creates it (`auto.create.topics.enable`).
    pub(crate) fn auto_creates_topics(&self) -> bool {
        self.node.values().get(key::AUTO_CREATE_TOPICS_ENABLE)
    }

    /// Returns whether topics may be deleted (`delete.topic.enable`).
    pub(crate) fn deletes_topics(&self) -> bool {
        self.node.values().get(key::DELETE_TOPIC_ENABLE)
    }
}

/// Rejects new partitions whose names collide with the user's files in this node's data directory. Another node reports
/// such a collision when it opens the log.
fn check_partition_dirs(node: &LocalNode, topic: &str, records: &[MetadataRecord]) -> Result<(), ApiError> {
    let LocalNode { data_dir_fs: fs, data_dir: root, .. } = node;
    for record in records {
        let MetadataRecord::Partition(partition) = record else { continue };
        let dir = root.join(format!("{topic}-{}", partition.partition_id));
        if partition.replicas.contains(&node.id)
            && let Err(error @ StorageError::Foreign { .. }) = ownership::check_available(fs.as_ref(), &dir, None)
        {
            // The response to an automatic topic creation cannot carry the message.
            tracing::warn!(topic, "rejected a new partition: {error}");
            return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.to_string()));
        }
    }
    Ok(())
}

impl Broker {
    /// Creates the topics listed in the broker's settings, unless they exist. Topics that need more brokers or a
    /// controller are created in the background as soon as possible.
    pub fn create_first_topics(&self, topics: Vec<CreateTopic>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let to_controller = self.controller_channel.clone();
            let mut waiting = to_controller.create_missing(topics).await;
            if waiting.is_empty() {
                return;
            }

            let names: Vec<&str> = waiting.iter().map(|topic| topic.name.as_str()).collect();
            tracing::info!("topics {names:?} will be created when enough brokers are running");
            self.node.shutdown.spawn(async move {
                let node = &to_controller.node;
                while !waiting.is_empty() {
                    tokio::select! {
                        () = node.socket_clock.sleep(TOPIC_PROPAGATION_TIMEOUT) => {}
                        () = node.shutdown.begun() => return,
                    }
                    waiting = to_controller.create_missing(waiting).await;
                }
            });
        })
    }
}

impl ControllerChannel {
    /// Creates the missing topics, and returns the topics that cannot be created yet.
    async fn create_missing(&self, topics: Vec<CreateTopic>) -> Vec<CreateTopic> {
        let mut waiting = Vec::new();
        for topic in topics {
            let Err(refusal) = self.create_topic(topic.clone()).await else { continue };
            match refusal.code {
                ErrorCode::TOPIC_ALREADY_EXISTS => {}
                ErrorCode::INVALID_REPLICATION_FACTOR | ErrorCode::NOT_CONTROLLER | ErrorCode::REQUEST_TIMED_OUT => {
                    waiting.push(topic);
                }
                _ => tracing::error!(topic = topic.name, %refusal, "could not create a topic"),
            }
        }
        waiting
    }

    /// Creates one topic.
    ///
    /// The request goes to the active controller, like a client's request. The topic may reach this broker's metadata
    /// slightly later.
    pub(crate) async fn create_topic(&self, new_topic: CreateTopic) -> Result<(), ApiError> {
        if self.metadata.is_active_controller() {
            let validate_only = false;
            let created = self.metadata.create_topics(vec![new_topic], Arc::default(), validate_only).await;
            let created = created.unwrap_or_else(|NotController(refusal)| Err(refusal))?;
            return created.into_iter().try_for_each(|created| created.map(|_| ()));
        }

        let to_config = |(name, value): (String, String)| CreatableTopicConfig {
            name: Str::from(name),
            value: Some(Str::from(value)),
        };
        let topic = CreatableTopic {
            name: Str::from(new_topic.name),
            num_partitions: new_topic.partitions,
            replication_factor: new_topic.replication_factor,
            configs: new_topic.configs.into_iter().map(to_config).collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };

        let is_not_controller = |response: &CreateTopicsResponse| {
            response.topics.iter().any(|topic| topic.error_code == ErrorCode::NOT_CONTROLLER)
        };
        let result = self.send_request(&request, is_not_controller).await;
        let response = result.map_err(|code| ApiError::new(code, "no controller responded"))?;

        match response.topics.into_iter().next() {
            Some(topic) if topic.error_code == ErrorCode::NONE => {
                self.wait_for_topic(&topic.name).await;
                Ok(())
            }
            Some(topic) => {
                let error_message = topic.error_message.map(|message| message.to_string()).unwrap_or_default();
                Err(ApiError::new(topic.error_code, error_message))
            }
            None => Err(ApiError::new(ErrorCode::UNKNOWN_SERVER_ERROR, "the controller's response lacks the topic")),
        }
    }

    /// Waits briefly for a topic to appear in this broker's metadata.
    async fn wait_for_topic(&self, topic: &str) {
        let mut applied = self.metadata.controller.subscribe();
        let topic_visible = async {
            while self.metadata.controller.read(|image| image.topic(topic).is_none()) && applied.recv().await.is_some()
            {
            }
        };
        tokio::select! {
            () = topic_visible => {}
            () = self.node.socket_clock.sleep(TOPIC_PROPAGATION_TIMEOUT) => {}
            () = self.node.shutdown.begun() => {}
        }
    }
}

impl CreatedTopic {
    fn from_image(topic: &TopicImage, configs: ResourceConfigMap) -> CreatedTopic {
        let replica_count = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        CreatedTopic {
            id: topic.id,
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(replica_count).unwrap_or(i16::MAX),
            configs,
        }
    }

    /// Summarizes a new topic from its metadata records. With `validate_only`, the id is zero.
    fn from_records(records: &[MetadataRecord], configs: ResourceConfigMap, validate_only: bool) -> CreatedTopic {
        let mut created = CreatedTopic { id: Uuid::ZERO, partitions: 0, replication_factor: 0, configs };
        for record in records {
            match record {
                MetadataRecord::Topic(topic) if !validate_only => created.id = topic.topic_id,
                MetadataRecord::Partition(partition) => {
                    created.partitions += 1;
                    created.replication_factor = i16::try_from(partition.replicas.len()).unwrap_or(i16::MAX);
                }
                _ => {}
            }
        }
        created
    }
}
