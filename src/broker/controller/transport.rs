//! The default [`QuorumNetwork`]: controllers communicate over connections.
//!
//! There is one connection to each address, opened on first use. It is replaced if it is closed, or owes a response for too
//! long. Requests in flight then keep the old one, because a slow disk may still answer them.
//!
//! The messages are Strandline's own, and their versions are not negotiated: a node that does not know them closes the
//! connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_connection::Connector;
use strandline_connection::{Connection, ConnectionOptions};
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse};
use strandline_protocol::{Request, Str};
use tokio::sync::Mutex;

use super::network::{QuorumNetwork, QuorumResponseFuture};
use super::types::QuorumNode;

/// The version of the messages.
const VERSION: i16 = 0;

/// The connections to the other controllers.
#[derive(Debug)]
pub(super) struct QuorumConnections {
    connector: Connector,
    timeout: Duration,
    patience: Duration,
    slots: parking_lot::Mutex<HashMap<(String, u16), Arc<QuorumConnectionSlot>>>,
}

#[derive(Debug, Default)]
struct QuorumConnectionSlot(Mutex<Option<Arc<Connection>>>);

impl QuorumConnections {
    /// A connection is closed if a response takes longer than `timeout`, and gets no new requests after `patience`.
    pub(super) fn new(connector: Connector, timeout: Duration, patience: Duration) -> QuorumConnections {
        QuorumConnections { connector, timeout, patience, slots: parking_lot::Mutex::default() }
    }

    async fn connection(&self, to: &QuorumNode) -> Result<Arc<Connection>, String> {
        let address = (to.host.clone(), to.port);
        let slot = self.slots.lock().entry(address).or_default().clone();
        let mut slot = slot.0.lock().await;
        if let Some(open) = slot.as_ref().filter(|connection| connection.is_responsive(self.patience)) {
            return Ok(open.clone());
        }
        *slot = None;
        let options = ConnectionOptions {
            client_id: Str::from_static("strandline-controller"),
            connect_timeout: self.patience,
            request_timeout: self.patience,
            max_idle: None,
        };
        let opened = Connection::dial(&self.connector, &to.host, to.port, options).await;
        let opened = opened.map_err(|error| error.to_string())?;
        *slot = Some(opened.clone());
        Ok(opened)
    }

    fn ask<'a, R: Request + Send + Sync + 'a>(
        &'a self,
        to: &'a QuorumNode,
        request: R,
    ) -> QuorumResponseFuture<'a, R::Response>
    where
        R::Response: Send,
    {
        Box::pin(async move {
            let connection = self.connection(to).await?;
            connection.call_at(&request, VERSION, self.timeout).await.map_err(|error| error.to_string())
        })
    }
}

impl QuorumNetwork for QuorumConnections {
    fn vote<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumVoteRequest,
    ) -> QuorumResponseFuture<'a, QuorumVoteResponse> {
        self.ask(to, request)
    }

    fn append<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumAppendRequest,
    ) -> QuorumResponseFuture<'a, QuorumAppendResponse> {
        self.ask(to, request)
    }

    fn snapshot<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumSnapshotRequest,
    ) -> QuorumResponseFuture<'a, QuorumSnapshotResponse> {
        self.ask(to, request)
    }

    fn hello<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumHelloRequest,
    ) -> QuorumResponseFuture<'a, QuorumHelloResponse> {
        self.ask(to, request)
    }
}
