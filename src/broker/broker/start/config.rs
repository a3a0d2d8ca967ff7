//! Validates a broker's static configuration before anything is opened.

use std::path::PathBuf;
use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_config::{broker as key, listener, rules};
use strandline_controller::QuorumNode;
use strandline_security::{ClientSecurity, nodes};

use super::BrokerOptions;
use crate::access::authorizer;

/// The validated settings that startup derives from [`BrokerOptions`].
pub(super) struct StartupConfig {
    pub(super) node_id: NodeId,
    /// The only entry of `log.dirs`.
    pub(super) data_dir: PathBuf,
    /// `controller.quorum.bootstrap.servers`.
    pub(super) bootstrap_servers: Vec<HostPort>,
    /// This node's own address, if it is the only bootstrap server.
    pub(super) sole_bootstrap_address: Option<HostPort>,
    /// Whether the cluster has no other nodes.
    pub(super) is_single_node: bool,
    /// Whether this node may be a voter of the metadata quorum.
    pub(super) may_vote: bool,
    /// The name of the listener for connections between brokers.
    pub(super) inter_broker_listener: String,
    /// The TLS and SASL settings for connections to controllers.
    pub(super) controller_security: ClientSecurity,
    /// The TLS and SASL settings for connections to other brokers.
    pub(super) broker_security: ClientSecurity,
    /// How long a node with damaged metadata waits for a peer that has a copy.
    pub(super) repair_timeout: Duration,
}

impl StartupConfig {
    /// Checks every setting that does not depend on the data directory's contents. The error names the config key.
    pub(super) fn validate(options: &BrokerOptions) -> Result<StartupConfig, String> {
        let properties = &options.properties;

        let bootstrap_servers = listener::bootstrap_servers(properties)?;
        let cordoned_dirs = properties.get(key::CORDONED_LOG_DIRS).join(",");
        rules::check_cordoned(&cordoned_dirs, properties)?;
        let nodes::InterNodeSecurity { to_controllers: controller_security, to_brokers: broker_security } =
            nodes::between(properties).map_err(|error| error.0)?;
        let sole_bootstrap_address = listener::names_itself_alone(properties)?;
        let data_dir = only_data_dir(&rules::data_dirs(properties))?;
        let inter_broker_listener = listener::inter_broker(properties)?;

        if !properties.get(key::AUTHORIZER_CLASS_NAME).is_empty() {
            authorizer::super_users(properties)?;
        }
        if let Some(tables) = options.iceberg_sink_factory {
            (tables.check)(properties)?;
        }

        let node_id = rules::node_id(properties);
        let is_initial_voter = options.voters.iter().any(|voter| voter.id == node_id);
        let has_other_voters = options.voters.iter().any(|voter| voter.id != node_id);
        // A node whose only bootstrap server is itself has no peer from which to repair damaged metadata.
        let repair_timeout_ms = match sole_bootstrap_address {
            Some(_) => 0,
            None => properties.get(key::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS),
        };

        Ok(StartupConfig {
            node_id,
            data_dir,
            is_single_node: !has_other_voters && bootstrap_servers.is_empty(),
            may_vote: listener::has_role(properties, "controller") || is_initial_voter,
            bootstrap_servers,
            sole_bootstrap_address,
            inter_broker_listener,
            controller_security,
            broker_security,
            repair_timeout: Duration::from_millis(u64::try_from(repair_timeout_ms).unwrap_or(0)),
        })
    }

    /// Returns the other nodes to ask for the active controller: the initial `voters`, then the bootstrap servers.
    pub(super) fn other_controllers(&self, voters: &[QuorumNode]) -> Vec<QuorumNode> {
        let other_voters = voters.iter().filter(|voter| voter.id != self.node_id).cloned();

        // The bootstrap servers' ids are not known yet, so each gets a distinct placeholder.
        let bootstrap_nodes = (2..).zip(&self.bootstrap_servers).map(|(id, HostPort { host, port })| QuorumNode {
            id: -id,
            host: host.clone(),
            port: *port,
            ..Default::default()
        });
        other_voters.chain(bootstrap_nodes).collect()
    }
}

/// Returns the only entry of `log.dirs`.
fn only_data_dir(dirs: &[String]) -> Result<PathBuf, String> {
    match dirs {
        [dir] => Ok(PathBuf::from(dir)),
        _ => Err(format!("log.dirs lists {} directories: exactly one is supported", dirs.len())),
    }
}
