//! `strandline cluster add-voter | remove-voter`: changes the voters of the metadata quorum, with the options and
//! messages of Kafka's `kafka-metadata-quorum.sh add-controller | remove-controller`.

use std::path::{Path, PathBuf};

use clap::Args;
use strandline_admin::Admin;
use strandline_admin::quorum::NewVoter;
use strandline_cluster::BrokerSettings;
use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Uuid};
use strandline_config::{listener, rules};
use strandline_log::fs::RealFs;
use strandline_log::meta_properties::MetaProperties;
use strandline_security::Secret;

use super::Failure;
use super::output::Output;

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline cluster add-voter --config server-2.properties -b 10.0.0.1:9092")]
pub(super) struct AddVoter {
    /// The controller's server.properties file. Its data directory must be on this machine, so that the directory ID
    /// can be read
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Controller config that overrides the properties file (may be repeated)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<Secret>,
    /// Print the plan without applying it
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline cluster remove-voter -i 2 -d Q8avnqiVQViocJEVS5OKxg -b 10.0.0.1:9092")]
pub(super) struct RemoveVoter {
    /// Node ID of the voter
    #[arg(short = 'i', long, value_name = "ID")]
    controller_id: NodeId,
    /// Metadata directory ID, as shown by `cluster status` [default: the voter's current directory ID]
    #[arg(short = 'd', long, value_name = "ID")]
    controller_directory_id: Option<Uuid>,
    /// Print the plan without applying it
    #[arg(long)]
    dry_run: bool,
}

impl AddVoter {
    pub(super) async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        let voter = self.voter()?;
        if !self.dry_run {
            admin.add_voter(&voter).await?;
        }

        let action = if self.dry_run { "DRY RUN of adding" } else { "Added" };
        let NewVoter { id, directory_id, listener: endpoint } = &voter;
        writeln!(output, "{action} controller {id} with directory id {directory_id} and endpoints: {endpoint}")?;
        Ok(())
    }

    /// Returns the voter that the properties describe.
    fn voter(&self) -> Result<NewVoter, Failure> {
        let mut settings = match &self.config {
            Some(file) => BrokerSettings::from_properties(file)?,
            None => BrokerSettings::new(),
        };
        for pair in &self.overrides {
            let (key, value) = super::connect::parse_key_value("--override", pair.reveal())?;
            settings.set(key, &value);
        }

        if !settings.is_set("node.id") || !settings.is_set("process.roles") {
            return Err("node.id and process.roles must be set: is this a controller's configuration?".into());
        }
        let values = settings.values()?;
        if !listener::has_role(&values, "controller") {
            return Err("process.roles does not include controller: only a controller can be a voter".into());
        }

        let listeners = listener::bound(&values, listener::ListenerRole::Controller)?;
        let endpoint =
            &listeners.first().ok_or("listeners must include a listener named in controller.listener.names")?.endpoint;
        let HostPort { host, port } = listener::advertised_controller(&values, &endpoint.host, endpoint.port)?;
        let host = if host.is_empty() { "localhost".to_owned() } else { host };

        let dirs = rules::data_dirs(&values);
        let dir = dirs.first().map(Path::new).unwrap_or(Path::new("."));
        let meta = MetaProperties::read(RealFs::shared().as_ref(), dir)?;
        let meta = meta.ok_or_else(|| format!("Unable to read meta.properties from {}", dir.display()))?;
        let listener = listener::ListenerEndpoint { name: endpoint.name.clone(), host, port };
        Ok(NewVoter { id: rules::node_id(&values), directory_id: meta.directory_id, listener })
    }
}

impl RemoveVoter {
    pub(super) async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        let RemoveVoter { controller_id: id, controller_directory_id, dry_run } = self;
        let directory = match controller_directory_id {
            Some(directory) => *directory,
            None => {
                let voters = admin.describe_quorum().await?.voters;
                let ids: Vec<NodeId> = voters.iter().map(|voter| voter.id).collect();
                let voter = voters.iter().find(|voter| voter.id == *id);
                voter.ok_or_else(|| format!("node {id} is not a voter: the voters are {ids:?}"))?.directory_id
            }
        };

        if !dry_run {
            admin.remove_voter(*id, directory).await?;
        }
        let action = if *dry_run { "DRY RUN of removing" } else { "Removed" };
        writeln!(output, "{action} KRaft controller {id} with directory id {directory}")?;
        Ok(())
    }
}
