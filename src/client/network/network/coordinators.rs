//! Finds the coordinators of groups and transactional ids. Group coordinators are cached.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, Result};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;

use super::{HedgedResponse, NetworkClient};
use crate::metadata::{CachedBrokerMetadata, MetadataSnapshot};

/// The key types in FindCoordinator requests.
const GROUP_ID: i8 = 0;
const TRANSACTIONAL_ID: i8 = 1;

impl NetworkClient {
    /// Returns the coordinator of a group, from the cache or else from the cluster.
    ///
    /// # Errors
    /// [`ErrorCode::COORDINATOR_NOT_AVAILABLE`] and others, which the caller retries if they are retriable.
    pub fn coordinator<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<NodeId>> {
        Box::pin(async move {
            if let Some(node) = self.coordinators.lock().get(group) {
                return Ok(*node);
            }

            let HedgedResponse { response, .. } =
                self.call_hedged(|version| coordinator_request(GROUP_ID, group, version)).await?;
            // Newer versions return a list of coordinators, and older versions use top-level fields.
            let (code, message, node, host, port) = match response.coordinators.into_iter().next() {
                Some(found) => (found.error_code, found.error_message, found.node_id, found.host, found.port),
                None => (response.error_code, response.error_message, response.node_id, response.host, response.port),
            };
            if code != ErrorCode::NONE {
                let context = format!("coordinator of group {group}");
                return Err(ClientError::with_message(code, context, message.as_deref()));
            }

            // The coordinator may be missing from the cached metadata, and connecting to it requires its address.
            let mut view = self.view.write();
            if !view.brokers.contains_key(&node)
                && let Ok(port) = u16::try_from(port)
            {
                let mut newer = MetadataSnapshot::clone(&view);
                newer.brokers.insert(node, CachedBrokerMetadata { id: node, host: host.to_string(), port, rack: None });
                *view = Arc::new(newer);
            }
            drop(view);

            self.coordinators.lock().insert(group.to_owned(), node);
            Ok(node)
        })
    }

    /// Requests the coordinator of a transactional id.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::coordinator`].
    pub fn transaction_coordinator<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<NodeId>> {
        Box::pin(async move {
            let HedgedResponse { response, .. } =
                self.call_hedged(|version| coordinator_request(TRANSACTIONAL_ID, id, version)).await?;
            let (code, message, node) = match response.coordinators.into_iter().next() {
                Some(found) => (found.error_code, found.error_message, found.node_id),
                None => (response.error_code, response.error_message, response.node_id),
            };
            if code != ErrorCode::NONE {
                let context = format!("coordinator of transactional.id {id}");
                return Err(ClientError::with_message(code, context, message.as_deref()));
            }
            Ok(node)
        })
    }

    /// Evicts a group's coordinator from the cache and deprioritizes it, because it may have moved, be down, or be
    /// partitioned from the cluster.
    pub fn forget_coordinator(&self, group: &str) {
        let forgotten = self.coordinators.lock().remove(group);
        forgotten.into_iter().for_each(|node| self.deprioritize(node));
    }
}

fn coordinator_request(key_type: i8, key: &str, version: i16) -> FindCoordinatorRequest {
    match version {
        4.. => FindCoordinatorRequest { key_type, coordinator_keys: vec![key.into()], ..Default::default() },
        _ => FindCoordinatorRequest { key_type, key: key.into(), ..Default::default() },
    }
}
