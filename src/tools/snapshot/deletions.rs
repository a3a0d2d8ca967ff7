//! Detects that a topic was deleted while a snapshot is reading it. Otherwise the reader would wait for the topic until
//! it timed out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Uuid;
use strandline_common::shutdown::{Shutdown, ShutdownOnDrop};
use strandline_network::{MetadataRequestScope, NetworkClient};

/// How often the client's cached metadata is checked. A failing reader refreshes that cache.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches a set of topics for deletion, until dropped.
pub(super) struct Watch {
    network: Arc<NetworkClient>,
    /// The id of each topic, which is zero before Kafka 2.8.
    ids: Arc<HashMap<String, Uuid>>,
    deleted: Shutdown,
    _stop_on_drop: ShutdownOnDrop,
}

impl Watch {
    /// Starts watching these topics, which must be in `network`'s cached metadata.
    pub(super) fn begin(network: &Arc<NetworkClient>, topics: impl Iterator<Item = (String, Uuid)>) -> Watch {
        // Polling ends when the `Watch` is dropped. `deleted` fires as soon as a topic is found to be deleted.
        let (polling_shutdown, stop_guard) = Shutdown::scoped();
        let watch = Watch {
            network: network.clone(),
            ids: Arc::new(topics.collect()),
            deleted: Shutdown::new(),
            _stop_on_drop: stop_guard,
        };

        let network = network.clone();
        let ids = watch.ids.clone();
        let deleted = watch.deleted.clone();
        watch.network.connector().runtime.spawn(async move {
            while polling_shutdown.unless_begun(network.connector().clock.sleep(POLL_INTERVAL)).await.is_some() {
                if is_any_deleted(&network, &ids) {
                    return deleted.begin();
                }
            }
        });
        watch
    }

    /// Returns a signal that fires when a watched topic is deleted.
    pub(super) fn deleted(&self) -> &Shutdown {
        &self.deleted
    }

    /// Refreshes the metadata, and returns whether a watched topic was deleted. A failed refresh counts as no deletion.
    pub(super) async fn has_deletions(&self) -> bool {
        self.deleted.has_begun()
            || self.network.refresh(MetadataRequestScope::All).await.is_ok() && is_any_deleted(&self.network, &self.ids)
    }
}

fn is_any_deleted(network: &NetworkClient, ids: &HashMap<String, Uuid>) -> bool {
    let view = network.view();
    ids.iter().any(|(name, id)| view.topics.get(name.as_str()).is_none_or(|topic| topic.id != *id))
}
