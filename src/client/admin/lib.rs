//! The admin client: topics, configs, groups and their offsets, the cluster.
//!
//! | file | what is in it |
//! |---|---|
//! | [`topics`] | create, delete, describe and list topics; add partitions; delete records |
//! | `topic_readiness` | wait until new topics can be used |
//! | [`configs`] | describe and alter configs |
//! | [`groups`] | list, describe and delete groups; their offsets |
//! | [`share_groups`] | the jobs of share groups, and the offsets of groups of any kind |
//! | [`share_stalls`] | the partitions in which one unfinished record stalls a share group |
//! | [`acls`] | create, describe and delete ACLs |
//! | [`users`] | describe and delete users, set their passwords |
//! | [`quotas`] | describe and alter quotas |
//! | [`delegation_tokens`] | create, renew, expire and describe delegation tokens |
//! | [`timeline`] | the number of records in a topic over time |
//! | [`record_counts`] | the number of records between two offsets |
//! | [`reassign`] | move replicas to other brokers |
//! | [`balance`] | plan and execute the moves that balance a cluster or drain a broker |
//! | [`nodes`] | cordon a broker, remove its vote, unregister it |
//! | [`cluster`] | brokers and log dirs |
//! | [`health`] | each broker's current status and problems |
//! | [`replicas`] | the log end offset of each replica |
//! | `best_effort_offsets` | offset lookups that return partial results on timeout |
//! | [`transactions`] | list, describe and abort transactions |
//! | [`jobs`] | publish and list job status; delete jobs |
//! | [`doctor`] | diagnose why a client cannot read or write |
//! | [`quorum`] | the controllers: voters, observers and their log end offsets |
//!
//! A call that operates on several items returns one result per item, in argument order, so one failure does not hide
//! the other results. Retriable errors are retried until `default.api.timeout.ms` expires.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod acls;
pub mod balance;
mod best_effort_offsets;
pub mod cluster;
pub mod configs;
mod consumer_groups;
pub mod delegation_tokens;
pub mod doctor;
pub mod groups;
pub mod health;
pub mod jobs;
pub mod nodes;
pub mod quorum;
mod quota_retry;
pub mod quotas;
pub mod reassign;
pub mod record_counts;
pub mod replicas;
pub mod retention;
pub mod share_groups;
pub mod share_stalls;
mod streams_groups;
pub mod throttle;
pub mod timeline;
mod topic_readiness;
pub mod topics;
pub mod transactions;
pub mod users;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use strandline_common::ids::{NodeId, Timestamp, TopicPartition};
use strandline_config::{ConfigValues, client};
use strandline_protocol::{ApiKey, ErrorCode, Request, Str};

use strandline_connection::{ClientError, ConnectionFactory, Result};
use strandline_network::NetworkClient;
use strandline_network::config::NetworkConfig;
use strandline_network::offsets::{self, IsolationLevel, ListedOffset};

/// Maximum number of concurrent requests for calls that send one request per item.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The result for each item of a call.
pub type PerItemResults<K, T> = Vec<(K, Result<T>)>;

/// An admin client for a Kafka-compatible cluster.
#[derive(Debug)]
pub struct Admin {
    network: Arc<NetworkClient>,
    /// `default.api.timeout.ms`
    timeout: Duration,
    record_count_cache: record_counts::RecordCountCache,
    /// Whether the cluster has permanently rejected DescribeQuorum.
    is_quorum_hidden: AtomicBool,
}

impl Admin {
    /// Creates an admin client from config `values` in [`ConfigScope::Admin`](strandline_config::ConfigScope::Admin).
    /// Connections are opened lazily, on the first request.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for invalid values.
    pub fn new(connector: ConnectionFactory, values: &ConfigValues) -> Result<Admin> {
        let connections = NetworkConfig::new(&connector, values)?;
        let network = NetworkClient::new(connector, connections);
        let timeout = values.get(client::admin::DEFAULT_API_TIMEOUT_MS).max(0) as u64;
        Ok(Admin::with_network(network, Duration::from_millis(timeout)))
    }

    /// Creates an admin client on an existing network client. Each call times out after `timeout`.
    pub fn with_network(network: Arc<NetworkClient>, timeout: Duration) -> Admin {
        Admin {
            network,
            timeout,
            record_count_cache: record_counts::RecordCountCache::default(),
            is_quorum_hidden: AtomicBool::new(false),
        }
    }

    /// Returns the underlying network client.
    pub fn network(&self) -> &Arc<NetworkClient> {
        &self.network
    }

    /// Returns how long a call may take (`default.api.timeout.ms`).
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Looks up offsets by time: see [`offsets::list_offsets`].
    ///
    /// # Errors
    /// The errors of [`offsets::list_offsets`].
    pub async fn list_offsets(
        &self,
        wanted: &HashMap<TopicPartition, Timestamp>,
    ) -> Result<HashMap<TopicPartition, ListedOffset>> {
        offsets::list_offsets(&self.network, wanted, IsolationLevel::ReadUncommitted, self.timeout).await
    }

    /// Closes all connections.
    pub fn close(&self) {
        self.network.close();
    }

    fn timeout_ms(&self) -> i32 {
        self.network.config().request_timeout.as_millis().min(i32::MAX as u128) as i32
    }

    /// Returns the version of `api` negotiated with the cluster.
    async fn version_of(&self, api: ApiKey) -> Result<i16> {
        offsets::retrying(&self.network, self.timeout, || self.network.any_connection()).await?.version(api)
    }

    /// Sends a request once to a broker that can serve it. KRaft brokers forward requests to the controller, but
    /// brokers that use ZooKeeper do not.
    async fn call_once<R: Request>(&self, request: &R) -> Result<R::Response> {
        if R::KEY.spec().on_controller
            && let Some(controller) = self.zookeeper_controller().await?
        {
            return self.network.call(controller, request).await;
        }
        self.network.call_any(request).await
    }

    /// Returns the controller broker of a ZooKeeper-based cluster, or `None` for a KRaft cluster.
    async fn zookeeper_controller(&self) -> Result<Option<NodeId>> {
        if self.network.any_connection().await?.version(ApiKey::DescribeQuorum).is_ok() {
            return Ok(None);
        }
        Ok(self.network.refresh(strandline_network::MetadataRequestScope::Topics(&[])).await?.controller)
    }

    /// Like [`Admin::call_once`], with retries.
    async fn call_with_retries<R: Request>(&self, request: &R) -> Result<R::Response> {
        offsets::retrying(&self.network, self.timeout, || self.call_once(request)).await
    }

    /// Like [`Admin::call_with_retries`], but also retries while `error_code` extracts a retriable error from the
    /// response.
    async fn call_until<R: Request>(
        &self,
        request: &R,
        error_code: impl Fn(&R::Response) -> Option<ErrorCode>,
    ) -> Result<R::Response> {
        let error_code = &error_code;
        let last_response = parking_lot::Mutex::new(None);
        let network = &self.network;
        let last_response_slot = &last_response;

        let result = offsets::retrying(network, self.timeout, || async move {
            let response = self.call_once(request).await?;
            match error_code(&response).filter(|code| code.retriable()) {
                Some(code) => {
                    *last_response_slot.lock() = Some(response);
                    Err(ClientError::kafka(code, R::KEY.name()))
                }
                None => Ok(response),
            }
        })
        .await;

        // Return the last response if there is one: its per-item results are more useful than a single error.
        match result {
            Err(error) if error.code().is_some() => last_response.into_inner().ok_or(error),
            other => other,
        }
    }

    /// Calls `ask` for every broker and concatenates the results. Each retry refreshes the broker list, because other
    /// brokers take over from a failed broker.
    async fn collect_from_all_brokers<T, F: Future<Output = Result<Vec<T>>>>(
        &self,
        ask: impl Fn(NodeId) -> F,
    ) -> Result<Vec<T>> {
        offsets::retrying(&self.network, self.timeout, || async {
            let view = self.network.refresh(strandline_network::MetadataRequestScope::Topics(&[])).await?;
            let mut all = Vec::new();
            for node in view.brokers.keys() {
                all.extend(ask(*node).await?);
            }
            Ok(all)
        })
        .await
    }

    /// Sends a request to one broker.
    async fn call_broker<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response> {
        offsets::retrying(&self.network, self.timeout, || async {
            if !self.network.view().brokers.contains_key(&node) {
                self.network.refresh(strandline_network::MetadataRequestScope::Topics(&[])).await?;
            }
            self.network.call(node, request).await
        })
        .await
    }
}

/// Returns `value` if `code` is `NONE`. Otherwise builds an error from the code and message in the response to `api`.
fn item_result<T>(
    api: ApiKey,
    code: ErrorCode,
    message: Option<&Str>,
    context: impl FnOnce() -> String,
    value: T,
) -> Result<T> {
    if code == ErrorCode::NONE {
        return Ok(value);
    }

    let message = message.map(|message| &**message);
    let error = ClientError::with_message(code, context(), message);
    // If the broker's message already names the missing permission, which may be on another resource such as a topic
    // that a config refers to, do not add the API's usual permission.
    let names_permission = message.is_some_and(|text| text.contains(" permission on "));
    Err(if names_permission { error } else { error.for_request(api) })
}

/// Returns the error for an item that is missing from the response.
fn missing_item_error(context: String) -> ClientError {
    ClientError::kafka(ErrorCode::UNKNOWN_SERVER_ERROR, format!("{context}: the broker did not respond"))
}

#[cfg(test)]
mod tests {
    use strandline_config::ConfigScope;
    use strandline_connection::testing::{
        FakeBroker, ScriptedResponse, all_versions, connector, metadata, values, while_time_passes,
    };
    use strandline_protocol::messages::api_versions::ApiVersionsRequest;
    use strandline_protocol::messages::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    use strandline_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    use strandline_protocol::messages::metadata::{MetadataRequest, MetadataResponseBroker};

    use super::*;

    #[tokio::test]
    async fn zookeeper_cluster_gets_admin_changes_sent_to_its_controller() {
        let broker = FakeBroker::new(1);
        let controller = FakeBroker::new(1);
        broker.join("controller", &controller);
        broker.on(|_: ApiVersionsRequest, _| {
            let mut versions = all_versions();
            versions.api_keys.retain(|api| api.api_key != ApiKey::DescribeQuorum as i16);
            ScriptedResponse::Reply(versions)
        });
        broker.on(|request: MetadataRequest, _| {
            let mut response = metadata(&request, 1);
            response.brokers.push(MetadataResponseBroker {
                node_id: 2,
                host: "controller".into(),
                port: 9092,
                rack: None,
            });
            response.controller_id = 2;
            ScriptedResponse::Reply(response)
        });
        controller.on(|_: DeleteTopicsRequest, _| ScriptedResponse::Reply(DeleteTopicsResponse::default()));
        let (connector, clock) = connector(&broker);
        let admin = Admin::new(connector, &values(ConfigScope::Admin, &[])).unwrap();

        while_time_passes(&clock, admin.delete_topics(&["t".to_owned()])).await.unwrap();
        assert_eq!(broker.count(ApiKey::DeleteTopics), 0);
        assert_eq!(controller.count(ApiKey::DeleteTopics), 1);
    }

    #[test]
    fn authorization_error_names_only_one_permission() {
        for (message, names_create) in
            [("Authorization failed.", true), ("it requires the READ permission on u", false)]
        {
            let code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            let error = item_result(ApiKey::CreateTopics, code, Some(&message.into()), String::new, ()).unwrap_err();
            assert_eq!(error.to_string().contains("CREATE permission"), names_create);
        }
    }

    #[tokio::test]
    async fn empty_log_dirs_response_is_an_authorization_error() {
        let broker = FakeBroker::new(1);
        broker.on(|_: DescribeLogDirsRequest, _| ScriptedResponse::Reply(DescribeLogDirsResponse::default()));
        let admin = Admin::new(connector(&broker).0, &values(ConfigScope::Admin, &[])).unwrap();
        assert!(admin.log_dirs_of(1).await.unwrap_err().is_denied());
    }
}
