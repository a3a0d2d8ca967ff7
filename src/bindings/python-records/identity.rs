//! Describes a client to `python/strandline/opentelemetry`, which names the client in its spans.

use strandline_network::NetworkClient;

/// The client ID, the host and port of the first bootstrap server, and the consumer group.
pub(crate) type ClientIdentity = (String, Option<(String, u16)>, Option<String>);

pub(crate) fn client_identity(network: &NetworkClient, group_id: Option<&str>) -> ClientIdentity {
    let config = network.config();
    let server = config.bootstrap.first().map(|server| (server.host.clone(), server.port));
    (config.client_id.clone(), server, group_id.map(str::to_owned))
}
