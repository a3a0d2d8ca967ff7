//! Describes a client to `python/strandline/opentelemetry`, which names the client in its spans.

use strandline_network::NetworkClient;

/// The client ID, the host and port of the first bootstrap server, and the consumer group.
pub(crate) type ClientIdentity = (String, Option<(String, u16)>, Option<String>);

pub(crate) fn client_identity(network: &NetworkClient, group_id: Option<&str>) -> ClientIdentity {
    let config = network.config();
    (config.client_id.clone(), config.bootstrap.first().cloned(), group_id.map(str::to_owned))
}
