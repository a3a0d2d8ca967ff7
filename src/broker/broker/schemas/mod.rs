//! The cluster's schema registry, stored in the topic `_schemas`.
//!
//! | file | responsibility |
//! |---|---|
//! | `content` | the in-memory state, replayed from this broker's replica of the topic |
//! | `leader` | writes, on the topic's leader |
//! | `permissions` | authorization by subject |
//! | `validation` | rejecting produced records without a registered schema ID |
//! | `schema_uses` | looking up whether a schema ID is registered for a topic |
//!
//! A broker with a replica serves reads from it, up to the high watermark. All other requests go to the partition's
//! leader, which serializes writes. The registry therefore needs no election of its own. The topic can be taken over
//! from Confluent Schema Registry, and vice versa.

mod content;
mod leader;
mod permissions;
mod schema_uses;
mod validation;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use strandline_common::ids::NodeId;
use strandline_common::principal::Principal;
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_protocol::{ErrorCode, Str};
use strandline_registry::{Operation, RegistryApiError, RegistryEnvironment, RegistryResponse, routes};

use super::access::AccessControl;
use super::node::LocalNode;
use super::partitions::LocalPartitions;
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::controller_channel::ControllerChannel;
use content::SchemaRegistryState;
use schema_uses::ConfirmedUses;

pub(super) use leader::SCHEMAS;
pub(super) use validation::SchemaValidationError;

/// An HTTP request to the registry.
#[derive(Debug, Clone)]
pub struct SchemaRegistryHttpRequest {
    /// The HTTP method.
    pub method: String,
    /// The path, as it was sent.
    pub path: String,
    /// The part of the URL after `?`.
    pub query: String,
    /// The request body.
    pub body: Bytes,
}

/// An HTTP response from the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaRegistryHttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The response body.
    pub body: Bytes,
}

impl From<Result<RegistryResponse, RegistryApiError>> for SchemaRegistryHttpResponse {
    fn from(result: Result<RegistryResponse, RegistryApiError>) -> SchemaRegistryHttpResponse {
        let (status, body) = match result {
            Ok(RegistryResponse::Json(value)) => (200, value.to_string()),
            Ok(RegistryResponse::Text(text)) => (200, text),
            Ok(RegistryResponse::Nothing) => (204, String::new()),
            Err(problem) => (problem.status(), problem.body().to_string()),
        };
        SchemaRegistryHttpResponse { status, body: body.into() }
    }
}

/// The schema registry service of one broker.
#[derive(Debug)]
pub struct SchemaRegistry {
    node: Arc<LocalNode>,
    partitions: Arc<LocalPartitions>,
    to_controller: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    access: Arc<AccessControl>,
    content: Arc<SchemaRegistryState>,
    /// Serializes writes.
    turn: tokio::sync::Mutex<()>,
    confirmed_uses: ConfirmedUses,
}

impl SchemaRegistry {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
        access: &Arc<AccessControl>,
    ) -> SchemaRegistry {
        SchemaRegistry {
            node: partitions.node.clone(),
            partitions: partitions.clone(),
            to_controller: to_controller.clone(),
            broker_channel: broker_channel.clone(),
            access: access.clone(),
            content: Arc::default(),
            turn: tokio::sync::Mutex::default(),
            confirmed_uses: ConfirmedUses::default(),
        }
    }

    /// Handles a client's request.
    pub fn answer<'a>(
        &'a self,
        request: &'a SchemaRegistryHttpRequest,
        client: (&'a Principal, IpAddr),
    ) -> BoxFuture<'a, SchemaRegistryHttpResponse> {
        Box::pin(async move {
            let answering = async {
                let operation = routes::operation(&request.method, &request.path, &request.query, &request.body)?;
                self.authorize(&operation, client).await?;
                let response = self.execute(request, &operation).await?;
                Ok(self.visible(&operation, client, response))
            };
            match answering.await {
                Ok(response) => response,
                Err(problem) => Err(problem).into(),
            }
        })
    }

    /// Handles a request forwarded by another broker. Returns `None` if it needs the topic's leader and this broker is
    /// not the leader.
    pub(super) async fn answer_here(&self, request: &SchemaRegistryHttpRequest) -> Option<SchemaRegistryHttpResponse> {
        if request.method == schema_uses::CHECK_METHOD {
            return self.answer_check(&request.body).await;
        }
        let operation = match routes::operation(&request.method, &request.path, &request.query, &request.body) {
            Ok(operation) => operation,
            Err(problem) => return Some(Err(problem).into()),
        };
        match self.read(&operation).await {
            Ok(Some(answer)) => return Some(answer.into()),
            Ok(None) => {}
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => return None,
            Err(code) => return Some(Err(unavailable(code)).into()),
        }
        match self.lead(&operation).await {
            Ok(answer) => Some(answer.into()),
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => None,
            Err(code) => Some(Err(unavailable(code)).into()),
        }
    }

    /// Executes an operation locally, or on the topic's leader.
    async fn execute(
        &self,
        request: &SchemaRegistryHttpRequest,
        operation: &Operation,
    ) -> Result<SchemaRegistryHttpResponse, RegistryApiError> {
        match self.read(operation).await {
            Ok(Some(answer)) => return Ok(answer.into()),
            // Writes go to the leader, and so do reads if there is no usable local replica.
            Ok(None) | Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => {}
            Err(code) => return Err(unavailable(code)),
        }
        let timeout = self.node.request_timeout();
        tokio::select! {
            response = self.on_leader(request, operation) => response,
            () = self.node.socket_clock.sleep(timeout) => {
                Err(RegistryApiError::new(50002, format!("no broker could change _schemas within {} s", timeout.as_secs())))
            }
            () = self.node.shutdown.begun() => Err(RegistryApiError::new(50004, "this broker is stopping")),
        }
    }

    async fn on_leader(
        &self,
        request: &SchemaRegistryHttpRequest,
        operation: &Operation,
    ) -> Result<SchemaRegistryHttpResponse, RegistryApiError> {
        loop {
            let created = self.to_controller.ensure_internal_topic(&SCHEMAS).await;
            match self.leader().filter(|_| created.is_ok()) {
                None => {}
                Some(id) if id == self.node.id => match self.lead(operation).await {
                    Ok(answer) => return Ok(answer.into()),
                    Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => {}
                    Err(code) => return Err(unavailable(code)),
                },
                Some(id) => {
                    let request = SchemaRegistryRequest {
                        method: Str::from(request.method.as_str()),
                        path: Str::from(request.path.as_str()),
                        query: Str::from(request.query.as_str()),
                        body: request.body.clone(),
                    };
                    match self.broker_channel.ask(id, &request).await {
                        Ok(response) if response.status != 0 => {
                            let status = u16::try_from(response.status).unwrap_or(500);
                            return Ok(SchemaRegistryHttpResponse { status, body: response.body });
                        }
                        Ok(_) => {}
                        // Do not retry a deletion. If the first attempt succeeded, a retry would report "not found".
                        Err(reason) if is_deletion(operation) => {
                            let message = format!("the leader of _schemas did not respond: {reason}");
                            return Err(RegistryApiError::new(50003, message));
                        }
                        Err(reason) => tracing::debug!(%reason, "the leader of _schemas did not respond"),
                    }
                }
            }

            self.to_controller.rest().await;
        }
    }

    /// Executes a read-only operation. Returns `None` for writes.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if this broker has no usable replica, or KAFKA_STORAGE_ERROR if it is the leader and
    /// cannot read its log.
    async fn read(
        &self,
        operation: &Operation,
    ) -> Result<Option<Result<RegistryResponse, RegistryApiError>>, ErrorCode> {
        if self.partitions.metadata.read(|image| image.topic(SCHEMAS.name).is_some()) {
            let partition = self.partitions.find(SCHEMAS.name, 0).await?;
            let caught_up = self.catch_up(&partition).await;
            let is_incomplete = caught_up.is_err() || self.partitions.replicas.repairing().contains(partition.id());
            if is_incomplete && !partition.is_leader() {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            caught_up?;
        } else {
            self.content.clear();
        }

        let environment = RegistryEnvironment { cluster_id: self.node.cluster_id.to_string() };
        let content = self.content.clone();
        let operation = operation.clone();
        // Comparing schemas can be slow, so use a blocking thread.
        let reading = self.node.shutdown.blocking(move || content.read(|image| image.read(&operation, &environment)));
        reading.await.ok_or(ErrorCode::KAFKA_STORAGE_ERROR)
    }

    /// Returns the leader of the topic.
    fn leader(&self) -> Option<NodeId> {
        let leader = self.partitions.metadata.read(|image| Some(image.partition(SCHEMAS.name, 0)?.leader));
        leader.filter(|leader| *leader >= 0)
    }
}

fn is_deletion(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::DeleteSubject(..)
            | Operation::DeleteVersion(..)
            | Operation::DeleteConfig(_)
            | Operation::DeleteMode(_)
    )
}

fn unavailable(code: ErrorCode) -> RegistryApiError {
    RegistryApiError::new(50001, format!("_schemas cannot be read or written: {}", code.message()))
}
