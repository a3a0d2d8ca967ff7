//! Looks up whether a schema ID is registered for a topic.
//!
//! A local replica of `_schemas` can accept an ID, but may not have received a recent registration yet. Only the
//! topic's leader can therefore reject an ID. A broker without a replica briefly caches the IDs that the leader accepts.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_protocol::Str;
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_registry::validation::{SchemaUse, UnregisteredSchema};

use super::leader::has_registry;
use super::{SCHEMAS, SchemaRegistry, SchemaRegistryHttpResponse};

/// The method of the inter-broker request that asks the leader about a [`SchemaUse`]. HTTP clients cannot use it.
pub(super) const CHECK_METHOD: &str = "CHECK";
const STATUS_REGISTERED: u16 = 200;
/// The response body is the cause.
const STATUS_UNREGISTERED: u16 = 422;

/// How long a broker relies on the leader's confirmation, and so how long it may still accept a deleted schema.
const CONFIRMATION_TTL: Duration = Duration::from_secs(5);
/// How long a produce request waits for the leader of `_schemas`.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

type Verdict = Result<(), UnregisteredSchema>;

/// The uses that the leader has confirmed, each with its expiry time on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct ConfirmedUses(Mutex<HashMap<SchemaUse, Duration>>);

impl ConfirmedUses {
    fn contains(&self, schema_use: &SchemaUse, now: Duration) -> bool {
        self.0.lock().get(schema_use).is_some_and(|expiry| now < *expiry)
    }

    fn insert(&self, schema_use: SchemaUse, now: Duration) {
        let mut uses = self.0.lock();
        // Evicting only before the table grows keeps the amortized cost constant.
        if uses.len() == uses.capacity() {
            uses.retain(|_, expiry| now < *expiry);
        }
        uses.insert(schema_use, now + CONFIRMATION_TTL);
    }
}

impl SchemaRegistry {
    /// Checks that a schema is registered for this use. Returns `None` if the leader of `_schemas` is unavailable.
    pub(super) async fn check_use(&self, schema_use: &SchemaUse) -> Option<Verdict> {
        if self.is_accepted_locally(schema_use).await {
            return Some(Ok(()));
        }
        tokio::select! {
            biased;
            verdict = self.check_on_leader(schema_use) => Some(verdict),
            () = self.node.socket_clock.sleep(LEADER_TIMEOUT) => None,
            () = self.node.shutdown.begun() => None,
        }
    }

    async fn is_accepted_locally(&self, schema_use: &SchemaUse) -> bool {
        let Ok(replica) = self.partitions.find(SCHEMAS.name, 0).await else {
            return self.confirmed_uses.contains(schema_use, self.node.socket_clock.monotonic());
        };
        self.catch_up(&replica).await.is_ok() && self.content.read(|image| image.check_use(schema_use)).is_ok()
    }

    /// Asks the current leader, retrying until one responds.
    async fn check_on_leader(&self, schema_use: &SchemaUse) -> Verdict {
        let has_topic = self.partitions.metadata.read(|image| image.topic(SCHEMAS.name).is_some());
        if !has_topic && !has_registry(&self.node.values()) {
            let cause = "the cluster has no built-in schema registry: set schema.registry.listener on each node";
            return Err(UnregisteredSchema(cause.to_owned()));
        }

        loop {
            // Another broker may have created the topic a moment ago.
            let exists = self.to_controller.ensure_internal_topic(&SCHEMAS).await.is_ok();
            let verdict = match self.leader().filter(|_| exists) {
                Some(leader) if leader == self.node.id => self.check_as_leader(schema_use).await,
                Some(leader) => self.request_check(leader, schema_use).await,
                None => None,
            };
            if let Some(verdict) = verdict {
                return verdict;
            }
            self.to_controller.rest().await;
        }
    }

    /// Returns `None` if this broker is not a working leader of `_schemas`.
    async fn check_as_leader(&self, schema_use: &SchemaUse) -> Option<Verdict> {
        self.catch_up_as_leader().await.ok()?;
        Some(self.content.read(|image| image.check_use(schema_use)))
    }

    async fn request_check(&self, leader: NodeId, schema_use: &SchemaUse) -> Option<Verdict> {
        let request = SchemaRegistryRequest {
            method: Str::from(CHECK_METHOD),
            body: schema_use.to_json().to_string().into(),
            ..Default::default()
        };
        let response = self.broker_channel.ask(leader, &request).await.ok()?;

        match u16::try_from(response.status).ok()? {
            STATUS_REGISTERED => {
                self.confirmed_uses.insert(schema_use.clone(), self.node.socket_clock.monotonic());
                Some(Ok(()))
            }
            STATUS_UNREGISTERED => Some(Err(UnregisteredSchema(String::from_utf8_lossy(&response.body).into_owned()))),
            _ => None,
        }
    }

    /// Handles another broker's [`CHECK_METHOD`] request. Returns `None` if this broker cannot decide it.
    pub(super) async fn answer_check(&self, body: &[u8]) -> Option<SchemaRegistryHttpResponse> {
        let schema_use = SchemaUse::from_json(&serde_json::from_slice(body).ok()?)?;
        Some(match self.check_as_leader(&schema_use).await? {
            Ok(()) => SchemaRegistryHttpResponse { status: STATUS_REGISTERED, body: Bytes::new() },
            Err(cause) => SchemaRegistryHttpResponse { status: STATUS_UNREGISTERED, body: cause.0.into() },
        })
    }
}
