//! Looks up whether schema IDs are registered for a topic.
//!
//! The local image can accept an ID, but may not have received a recent registration yet. It therefore rejects an ID
//! only after synchronizing with the leader of `_schemas`.

use bytes::Bytes;
use strandline_protocol::Str;
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_registry::validation::{SchemaUse, UnregisteredSchema};

use super::leader::has_registry;
use super::sync::LEADER_TIMEOUT;
use super::{ResponseSource, SchemaRegistry, SchemaRegistryHttpResponse};

/// The method of the inter-broker request that asks the leader about a [`SchemaUse`]. It is used only during a rolling
/// upgrade from a release that cannot synchronize. HTTP clients cannot use it.
pub(super) const CHECK_METHOD: &str = "CHECK";
const STATUS_REGISTERED: u16 = 200;
/// The response body is the cause.
const STATUS_UNREGISTERED: u16 = 422;

type Verdict = Result<(), UnregisteredSchema>;

impl SchemaRegistry {
    /// Returns a verdict for each use, or `None` if the leader of `_schemas` is needed and unavailable.
    pub(super) async fn check_uses(&self, uses: &[SchemaUse]) -> Option<Vec<Verdict>> {
        // The local image can accept an ID, but may reject one only after synchronizing, because it may be stale.
        if uses.is_empty() || self.is_cached(|image| uses.iter().all(|used| image.check_use(used).is_ok())).await {
            return Some(vec![Ok(()); uses.len()]);
        }
        if !self.has_topic() && !has_registry(&self.node.values()) {
            let cause = "the cluster has no built-in schema registry: set schema.registry.listener on each node";
            return Some(vec![Err(UnregisteredSchema(cause.to_owned())); uses.len()]);
        }

        if self.synchronize().await.ok()? != ResponseSource::Leader {
            return self.state.read(|image, _| uses.iter().map(|used| image.check_use(used)).collect());
        }
        tokio::select! {
            biased;
            verdicts = self.request_checks(uses) => verdicts,
            () = self.node.socket_clock.sleep(LEADER_TIMEOUT) => None,
            () = self.node.shutdown.begun() => None,
        }
    }

    async fn request_checks(&self, uses: &[SchemaUse]) -> Option<Vec<Verdict>> {
        let mut verdicts = Vec::with_capacity(uses.len());
        for schema_use in uses {
            let request = SchemaRegistryRequest {
                method: Str::from(CHECK_METHOD),
                body: schema_use.to_json().to_string().into(),
                ..Default::default()
            };
            let response = self.broker_channel.send_request(self.leader()?, &request).await.ok()?;

            verdicts.push(match u16::try_from(response.status).ok()? {
                STATUS_REGISTERED => Ok(()),
                STATUS_UNREGISTERED => Err(UnregisteredSchema(String::from_utf8_lossy(&response.body).into_owned())),
                _ => return None,
            });
        }
        Some(verdicts)
    }

    /// Handles another broker's [`CHECK_METHOD`] request. Returns `None` if this broker cannot decide it.
    pub(super) async fn answer_check(&self, body: &[u8]) -> Option<SchemaRegistryHttpResponse> {
        let schema_use = SchemaUse::from_json(&serde_json::from_slice(body).ok()?)?;
        self.catch_up_as_leader().await.ok()?;

        Some(match self.state.read(|image, _| image.check_use(&schema_use))? {
            Ok(()) => SchemaRegistryHttpResponse { status: STATUS_REGISTERED, body: Bytes::new() },
            Err(cause) => SchemaRegistryHttpResponse { status: STATUS_UNREGISTERED, body: cause.0.into() },
        })
    }
}
