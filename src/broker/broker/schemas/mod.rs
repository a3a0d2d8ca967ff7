//! The cluster's schema registry, stored in the topic `_schemas`.
//!
//! | file | responsibility |
//! |---|---|
//! | `content`, `changes` | the in-memory state, and the records that advance it |
//! | `sync`, `sync_schedule` | bringing that state up to date with the topic's leader before a read |
//! | `confirmation` | checking that the leader has not been replaced |
//! | `leader` | writes, on the topic's leader |
//! | `permissions` | authorization by subject |
//! | `validation` | rejecting produced records without a registered schema ID |
//! | `schema_uses` | looking up whether a schema ID is registered for a topic |
//!
//! Every broker serves reads from its own state, which it first synchronizes with the partition's leader unless the
//! read is a lookup of a known schema. Writes go to the leader, which serializes them. The registry therefore needs no
//! election of its own. The topic can be taken over from Confluent Schema Registry, and vice versa.

mod changes;
mod confirmation;
mod content;
mod leader;
mod permissions;
mod schema_uses;
mod sync;
mod sync_schedule;
mod validation;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use strandline_common::ids::NodeId;
use strandline_common::principal::Principal;
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_protocol::{ErrorCode, Str};
use strandline_registry::{Operation, RegistryApiError, RegistryEnvironment, RegistryImage, RegistryResponse, routes};

use super::access::AccessControl;
use super::node::LocalNode;
use super::partitions::LocalPartitions;
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::controller_channel::ControllerChannel;
use content::SchemaRegistryState;
use sync::SyncRounds;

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

/// Where a request is evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseSource {
    /// The local image, which contains the requested schema but may lack recent writes.
    CachedImage,
    /// The local image, which reflects every write that was acknowledged before the request arrived.
    CurrentImage,
    /// The topic's leader: for writes, and for reads if the leader runs a release that cannot synchronize.
    Leader,
}

/// The schema registry service of one broker.
#[derive(Debug)]
pub struct SchemaRegistry {
    node: Arc<LocalNode>,
    partitions: Arc<LocalPartitions>,
    controller_channel: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    access: Arc<AccessControl>,
    state: Arc<SchemaRegistryState>,
    /// Serializes writes.
    write_lock: tokio::sync::Mutex<()>,
    sync_rounds: SyncRounds,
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
            controller_channel: to_controller.clone(),
            broker_channel: broker_channel.clone(),
            access: access.clone(),
            state: Arc::default(),
            write_lock: tokio::sync::Mutex::default(),
            sync_rounds: SyncRounds::default(),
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
                // The response does not depend on the registry's contents, so an empty image is enough.
                if operation.is_static() {
                    return Ok(read_image(&RegistryImage::default(), &operation, &self.environment()).into());
                }

                let mut source = self.source_for(&operation).await?;
                if let Err(denial) = self.authorize(&operation, client, source).await {
                    if source != ResponseSource::CachedImage {
                        return Err(denial);
                    }
                    // The schema may just have been registered under a subject that the client may describe.
                    source = self.synchronize().await?;
                    self.authorize(&operation, client, source).await?;
                }

                let response = self.execute(request, &operation, source).await?;
                Ok(self.filter_visible(&operation, client, response))
            };
            match answering.await {
                Ok(response) => response,
                Err(problem) => Err(problem).into(),
            }
        })
    }

    /// Handles another broker's request. Returns `None` if the sender is wrong about who leads the topic.
    pub(super) async fn handle_peer_request(
        &self,
        request: &SchemaRegistryHttpRequest,
    ) -> Option<SchemaRegistryHttpResponse> {
        let result = match request.method.as_str() {
            schema_uses::CHECK_METHOD => return self.answer_check(&request.body).await,
            confirmation::CONFIRM_METHOD => return self.answer_confirm(request.body.clone()),
            sync::SYNC_METHOD => self.answer_sync(request.body.clone()).await,
            method => match routes::operation(method, &request.path, &request.query, &request.body) {
                Ok(operation) => self.execute_as_leader(&operation).await,
                Err(problem) => Ok(Err(problem).into()),
            },
        };

        match result {
            Ok(response) => Some(response),
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => None,
            Err(code) => Some(Err(unavailable(code)).into()),
        }
    }

    /// Returns where to evaluate an operation, after synchronizing with the leader if that is necessary.
    async fn source_for(&self, operation: &Operation) -> Result<ResponseSource, RegistryApiError> {
        if operation.is_write() {
            Ok(ResponseSource::Leader)
        } else if self.is_cached(|image| image.is_known_lookup(operation)).await {
            Ok(ResponseSource::CachedImage)
        } else {
            self.synchronize().await
        }
    }

    /// Executes an operation locally, or on the topic's leader.
    async fn execute(
        &self,
        request: &SchemaRegistryHttpRequest,
        operation: &Operation,
        source: ResponseSource,
    ) -> Result<SchemaRegistryHttpResponse, RegistryApiError> {
        if source != ResponseSource::Leader {
            return self.read(operation).await.map_err(unavailable);
        }

        let timeout = self.node.request_timeout();
        tokio::select! {
            response = self.execute_on_leader(request, operation) => response,
            () = self.node.socket_clock.sleep(timeout) => {
                let message = format!("no broker could change _schemas within {} s", timeout.as_secs());
                Err(RegistryApiError::new(50002, message))
            }
            () = self.node.shutdown.begun() => Err(RegistryApiError::new(50004, "this broker is stopping")),
        }
    }

    /// Executes an operation on the leader of `_schemas`, which may be this broker. Retries until a leader responds.
    async fn execute_on_leader(
        &self,
        request: &SchemaRegistryHttpRequest,
        operation: &Operation,
    ) -> Result<SchemaRegistryHttpResponse, RegistryApiError> {
        loop {
            let created = self.controller_channel.ensure_internal_topic(&SCHEMAS).await;
            let leader = if created.is_ok() { self.leader() } else { None };
            match leader {
                None => {}
                Some(id) if id == self.node.id => match self.execute_as_leader(operation).await {
                    Ok(response) => return Ok(response),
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
                    match self.broker_channel.send_request(id, &request).await {
                        Ok(response) if response.status != 0 => {
                            let status = u16::try_from(response.status).unwrap_or(500);
                            return Ok(SchemaRegistryHttpResponse { status, body: response.body });
                        }
                        // Status 0 means that the other broker is not the leader.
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

            self.controller_channel.back_off().await;
        }
    }

    async fn execute_as_leader(&self, operation: &Operation) -> Result<SchemaRegistryHttpResponse, ErrorCode> {
        if operation.is_write() {
            return Ok(self.evaluate_and_commit(operation).await?.into());
        }
        self.catch_up_as_leader().await?;
        self.read(operation).await
    }

    /// Executes a read-only operation on the local image.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS if the image has just been reset.
    async fn read(&self, operation: &Operation) -> Result<SchemaRegistryHttpResponse, ErrorCode> {
        let environment = self.environment();
        let content = self.state.clone();
        let operation = operation.clone();

        // Comparing schemas can be slow, so use a blocking thread.
        let read = move || content.read(|image, _| read_image(image, &operation, &environment));
        let response = self.node.shutdown.blocking(read).await.ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
        Ok(response.ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?.into())
    }

    fn environment(&self) -> RegistryEnvironment {
        RegistryEnvironment { cluster_id: self.node.cluster_id.to_string() }
    }

    /// Returns the leader of the topic.
    fn leader(&self) -> Option<NodeId> {
        let leader = self.partitions.metadata.read(|image| Some(image.partition(SCHEMAS.name, 0)?.leader));
        leader.filter(|leader| *leader >= 0)
    }
}

fn read_image(
    image: &RegistryImage,
    operation: &Operation,
    environment: &RegistryEnvironment,
) -> Result<RegistryResponse, RegistryApiError> {
    debug_assert!(!operation.is_write(), "only the leader evaluates writes");
    image.read(operation, environment).unwrap_or_else(|| Err(RegistryApiError::new(500, "this request is not a read")))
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
