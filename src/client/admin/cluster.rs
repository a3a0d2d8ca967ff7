//! Describes the cluster, its brokers and their log directories.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_network::MetadataRequestScope;
use strandline_network::metadata::CachedBrokerMetadata;
use strandline_protocol::messages::describe_cluster::DescribeClusterRequest;
use strandline_protocol::messages::describe_log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{Admin, PerItemResults, item_result};
use crate::{Result, offsets};

/// The first version of DescribeCluster that can return fenced brokers.
const FENCED_BROKERS_MIN_VERSION: i16 = 2;

/// A cluster's id, controller and brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The cluster id.
    pub id: Option<String>,
    /// The broker that admin requests are sent to.
    pub controller: Option<NodeId>,
    /// The brokers, sorted by id.
    pub brokers: Vec<CachedBrokerMetadata>,
}

/// A broker, and whether it is fenced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedBroker {
    /// The broker's id and address.
    pub broker: CachedBrokerMetadata,
    /// Whether the broker is barred from leading partitions and serving clients because it is down or starting.
    pub is_fenced: bool,
}

/// A log directory of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDir {
    /// The directory's path.
    pub path: String,
    /// The volume's capacity in bytes; `None` if the broker did not report it.
    pub total_bytes: Option<i64>,
    /// The volume's free space in bytes; `None` if the broker did not report it.
    pub usable_bytes: Option<i64>,
    /// Whether the directory is closed to new replicas.
    pub is_cordoned: bool,
    /// The replicas stored in the directory.
    pub replicas: Vec<LogDirReplica>,
}

/// A replica in a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDirReplica {
    /// The partition.
    pub partition: TopicPartition,
    /// The replica's size in bytes.
    pub size: i64,
    /// How many offsets the replica lags behind the high watermark or, for a future replica, behind the current
    /// replica.
    pub offset_lag: i64,
    /// Whether this is a future replica, which is being moved into this directory.
    pub is_future: bool,
    /// The size in bytes of the records held only in the object store; `None` if the store does not respond. Only
    /// Strandline leaders report this; followers report 0.
    pub remote_size: Option<i64>,
    /// The lag of the topic's Iceberg table in milliseconds, if this replica commits to the table.
    pub table_lag_ms: Option<i64>,
    /// The size in bytes of the replica's cached columns, which `size` excludes.
    pub column_cache_size: i64,
}

impl Admin {
    /// Returns the cluster's id and brokers.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription> {
        let view =
            offsets::retrying(&self.network, self.timeout, || self.network.refresh(MetadataRequestScope::Topics(&[])))
                .await?;
        let mut brokers: Vec<_> = view.brokers.values().cloned().collect();
        brokers.sort_by_key(|broker| broker.id);
        Ok(ClusterDescription { id: view.cluster_id.clone(), controller: view.controller, brokers })
    }

    /// Returns all registered brokers, sorted by id. Clusters older than Kafka 4.0 omit fenced brokers.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn describe_brokers(&self) -> Result<Vec<DescribedBroker>> {
        let include_fenced_brokers = match self.lists_fenced_brokers().await {
            Err(error) if error.is_unsupported() => {
                let brokers = self.describe_cluster().await?.brokers;
                return Ok(brokers.into_iter().map(|broker| DescribedBroker { broker, is_fenced: false }).collect());
            }
            result => result?,
        };

        let request = DescribeClusterRequest { include_fenced_brokers, ..Default::default() };
        let response = self.call_with_retries(&request).await?;
        let context = || "describe the cluster".to_owned();
        item_result(ApiKey::DescribeCluster, response.error_code, response.error_message.as_ref(), context, ())?;

        let described = response.brokers.into_iter().map(|broker| DescribedBroker {
            broker: CachedBrokerMetadata {
                id: broker.broker_id,
                host: broker.host.to_string(),
                port: u16::try_from(broker.port).unwrap_or(0),
                rack: broker.rack.map(|rack| rack.to_string()),
            },
            is_fenced: broker.is_fenced,
        });
        let mut brokers: Vec<DescribedBroker> = described.collect();
        brokers.sort_by_key(|described| described.broker.id);
        Ok(brokers)
    }

    pub(super) async fn lists_fenced_brokers(&self) -> Result<bool> {
        Ok(self.version_of(ApiKey::DescribeCluster).await? >= FENCED_BROKERS_MIN_VERSION)
    }

    /// Returns the log directories of `brokers`, or of all brokers if it is empty. A broker with a failed directory is
    /// reported as an error.
    ///
    /// # Errors
    /// Fails if the metadata request fails. Per-broker errors are returned in the result.
    pub async fn describe_log_dirs(&self, brokers: &[NodeId]) -> Result<PerItemResults<NodeId, Vec<LogDir>>> {
        let mut all = brokers.to_vec();
        if all.is_empty() {
            all = self.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
        }
        Ok(join_all(all.into_iter().map(|node| async move { (node, self.log_dirs_of(node).await) })).await)
    }

    /// Returns the log directories of all brokers, with only the replicas of `partitions`. Unlike
    /// [`Admin::describe_log_dirs`], this does no work for the other partitions.
    ///
    /// # Errors
    /// Fails if the metadata request fails. Per-broker errors are returned in the result.
    pub async fn describe_log_dirs_for(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<PerItemResults<NodeId, Vec<LogDir>>> {
        let request = &log_dirs_request(partitions);
        let nodes: Vec<NodeId> = self.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
        let requests = nodes.into_iter().map(|node| async move { (node, self.request_log_dirs(node, request).await) });
        Ok(join_all(requests).await)
    }

    pub(super) async fn log_dirs_of(&self, node: NodeId) -> Result<Vec<LogDir>> {
        self.request_log_dirs(node, &DescribeLogDirsRequest { topics: None }).await
    }

    async fn request_log_dirs(&self, node: NodeId, request: &DescribeLogDirsRequest) -> Result<Vec<LogDir>> {
        let response = self.call_broker(node, request).await?;
        // Before Kafka 3.2, an unauthorized request gets an empty response instead of an error code.
        let is_denied = response.error_code.is_none() && response.results.is_empty();
        let code = if is_denied { ErrorCode::CLUSTER_AUTHORIZATION_FAILED } else { response.error_code };
        item_result(ApiKey::DescribeLogDirs, code, None, || format!("log dirs of broker {node}"), ())?;

        let if_known = |bytes: i64| (bytes >= 0).then_some(bytes);
        let dirs = response.results.into_iter().map(|dir| {
            let replicas = dir.topics.iter().flat_map(|topic| {
                let name = topic.name.to_string();
                topic.partitions.iter().map(move |replica| LogDirReplica {
                    partition: TopicPartition::new(name.clone(), replica.partition_index),
                    size: replica.partition_size,
                    offset_lag: replica.offset_lag,
                    is_future: replica.is_future_key,
                    remote_size: if_known(replica.remote_size),
                    table_lag_ms: if_known(replica.table_lag_ms),
                    column_cache_size: replica.column_cache_size,
                })
            });

            let described = LogDir {
                path: dir.log_dir.to_string(),
                total_bytes: if_known(dir.total_bytes),
                usable_bytes: if_known(dir.usable_bytes),
                is_cordoned: dir.is_cordoned,
                replicas: replicas.collect(),
            };
            let context = || format!("log dir {} of broker {node}", dir.log_dir);
            item_result(ApiKey::DescribeLogDirs, dir.error_code, None, context, described)
        });
        dirs.collect()
    }
}

fn log_dirs_request(partitions: &[TopicPartition]) -> DescribeLogDirsRequest {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        by_topic.entry(partition.topic.as_str()).or_default().push(partition.partition);
    }

    let mut topics = Vec::new();
    for (name, indexes) in by_topic {
        topics.push(DescribableLogDirTopic { topic: Str::from(name), partitions: indexes });
    }
    DescribeLogDirsRequest { topics: Some(topics) }
}
