//! Connects the [transaction](super::transaction) state machine to the application, whose calls wait for results, and
//! to the coordinators, which receive its requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_connection::Connection;
use strandline_network::config::ProducerConfig;
use strandline_network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};
use strandline_protocol::{ErrorCode, Str};
use tokio::sync::oneshot;

use super::transaction::{TxnOperationId, TxnRequest, TxnResponse, TxnStateMachine, VersionedTxnRequest};
use crate::{ClientError, Result};

/// Manages the transactions of a producer with a transactional id.
#[derive(Debug)]
pub struct TransactionManager {
    id: Str,
    /// A copy of [`TxnStateMachine::accepts_records`], so that accepting a record needs no lock.
    accepts_records: AtomicBool,
    state: Mutex<TransactionManagerState>,
    coordinator: Mutex<Option<NodeId>>,
}

#[derive(Debug)]
struct TransactionManagerState {
    machine: TxnStateMachine,
    pending_calls: HashMap<TxnOperationId, oneshot::Sender<Result<()>>>,
}

impl TransactionManager {
    pub(crate) fn new(id: &str, timeout_ms: i32, config: &ProducerConfig, seed: u64) -> TransactionManager {
        let machine = TxnStateMachine::new(id, timeout_ms, config, seed);
        TransactionManager {
            id: id.into(),
            accepts_records: AtomicBool::new(false),
            state: Mutex::new(TransactionManagerState { machine, pending_calls: HashMap::new() }),
            coordinator: Mutex::default(),
        }
    }

    /// Returns whether a record can be accepted now.
    #[inline]
    pub(crate) fn accepts_records(&self) -> bool {
        self.accepts_records.load(Ordering::Acquire)
    }

    /// Returns an error if no record can be accepted now.
    #[inline]
    pub(crate) fn check_accepts_records(&self) -> Result<()> {
        if self.accepts_records() { Ok(()) } else { Err(self.rejection_error()) }
    }

    /// Returns the error that explains why records are currently rejected.
    #[cold]
    pub(crate) fn rejection_error(&self) -> ClientError {
        self.state.lock().machine.rejection_error()
    }

    /// Passes an event to the state machine.
    pub fn handle_event<T>(&self, event: impl FnOnce(&mut TxnStateMachine) -> T) -> T {
        let mut state = self.state.lock();
        let result = event(&mut state.machine);
        self.publish_results(&mut state);
        result
    }

    /// Passes an application call to the state machine, and returns a receiver for its result. The caller must then
    /// wake the sender task.
    pub fn call(&self, call: impl FnOnce(&mut TxnStateMachine) -> TxnOperationId) -> oneshot::Receiver<Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        let ticket = call(&mut state.machine);
        state.pending_calls.insert(ticket, sender);
        self.publish_results(&mut state);
        receiver
    }

    fn publish_results(&self, state: &mut TransactionManagerState) {
        self.accepts_records.store(state.machine.accepts_records(), Ordering::Release);
        for (ticket, result) in state.machine.take_results() {
            if let Some(waiting) = state.pending_calls.remove(&ticket) {
                // The application may have stopped waiting.
                let _ = waiting.send(result);
            }
        }
    }

    /// Returns whether any application call is waiting for its result.
    pub(crate) fn is_busy(&self) -> bool {
        !self.state.lock().pending_calls.is_empty()
    }

    /// Sends one of the state machine's requests and returns the response.
    pub(crate) async fn send(&self, network: &NetworkClient, mut call: VersionedTxnRequest) -> Result<TxnResponse> {
        let request = &mut call.request;
        let timeout = network.config().request_timeout;
        if let TxnRequest::Features(request) = request {
            return network.call_any(request).await.map(TxnResponse::Features);
        }

        let connection = self.connection(network, request).await?;
        let version = connection.version_up_to(request.key(), call.max_version)?;
        request.downgrade_to(version);

        let response = match &*request {
            TxnRequest::Features(request) => {
                connection.call_at(request, version, timeout).await.map(TxnResponse::Features)
            }
            TxnRequest::Init(request) => connection.call_at(request, version, timeout).await.map(TxnResponse::Init),
            TxnRequest::AddPartitions(request) => {
                connection.call_at(request, version, timeout).await.map(TxnResponse::AddPartitions)
            }
            TxnRequest::AddOffsets(request) => {
                connection.call_at(request, version, timeout).await.map(TxnResponse::AddOffsets)
            }
            TxnRequest::CommitOffsets(request) => {
                connection.call_at(request, version, timeout).await.map(TxnResponse::CommitOffsets)
            }
            TxnRequest::End(request) => connection.call_at(request, version, timeout).await.map(TxnResponse::End),
        };

        // Without a response, the coordinator may have moved, so look it up again too.
        let code = response.as_ref().map_or(ErrorCode::NOT_COORDINATOR, TxnResponse::error);
        if matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
            self.forget_coordinator(network, request);
        }

        let subject = format!("transactional.id {}", self.id);
        match &response {
            Ok(_) if code.is_none() => network.connection_errors().record_recovery(&subject),
            Ok(_) if code.retriable() => {
                network.record_error(&subject, &ClientError::kafka(code, format!("{} of {subject}", request.key())));
            }
            _ => {}
        }
        response
    }

    /// Returns a connection to the transaction coordinator, or to the group coordinator for an offset commit.
    async fn connection(&self, network: &NetworkClient, request: &TxnRequest) -> Result<Arc<Connection>> {
        if let TxnRequest::CommitOffsets(commit) = request {
            let node = network.coordinator(&commit.group_id).await?;
            return network
                .connection_for(node, BrokerConnectionPurpose::Group)
                .await
                .inspect_err(|_| self.forget_coordinator(network, request));
        }

        let known = *self.coordinator.lock();
        let node = match known {
            Some(node) => node,
            None => {
                let node = network.transaction_coordinator(&self.id).await?;
                *self.coordinator.lock() = Some(node);
                node
            }
        };

        if !network.view().brokers.contains_key(&node) {
            // A request for no topics returns only the brokers, which supplies the coordinator's address.
            network.refresh(MetadataRequestScope::Topics(&[])).await?;
        }
        network.connection(node).await.inspect_err(|_| self.forget_coordinator(network, request))
    }

    fn forget_coordinator(&self, network: &NetworkClient, request: &TxnRequest) {
        match request {
            TxnRequest::CommitOffsets(commit) => network.forget_coordinator(&commit.group_id),
            _ => *self.coordinator.lock() = None,
        }
    }
}
