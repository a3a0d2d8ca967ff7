//! Adds brokers to and removes brokers from a running cluster.
//!
//! ```text
//! add      starts a broker with the next id on free ports, and promotes it if the cluster needs more voters
//! remove   drains the broker, replaces it as a voter, stops it, unregisters it, and deletes its directory
//! ```

use std::path::PathBuf;

use strandline_admin::Admin;
use strandline_admin::balance::{BalanceReport, ReassignmentOptions};
use strandline_admin::nodes::VoterChange;
use strandline_admin::quorum::NewVoter;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_config::listener::ListenerEndpoint;
use strandline_controller::QuorumNode;
use strandline_network::offsets::retrying;
use strandline_protocol::ErrorCode;

use super::access::CONTROLLERS;
use super::data_dirs::format;
use super::fork::run_blocking;
use super::local::{LocalCluster, LocalError, Member, voter_count};
use super::members::Roster;
use super::orders::BrokerCommand;
use super::runner::BrokerState;

impl LocalCluster {
    /// Starts a new broker without replicas, and returns its id. The broker uses the cluster's settings, overridden by
    /// `configs`. `admin` must be a client of this cluster.
    ///
    /// # Errors
    /// [`LocalError::Members`] for a cluster that was started with one broker, [`LocalError::Start`],
    /// [`LocalError::DataDir`], [`LocalError::Client`].
    pub async fn add_broker(&self, admin: &Admin, configs: &[(String, String)]) -> Result<NodeId, LocalError> {
        if self.members.len() == 1 {
            let message = "a single broker has no listener for other brokers: start the cluster with brokers=2 or more";
            return Err(LocalError::Members(message.to_owned()));
        }

        let mut next_id = self.next_id.lock().await;
        let id = *next_id;
        let template = self.members.original();
        let cluster_id = self.cluster_id().await?;
        let dir = self.data_dir().join(format!("broker-{id}"));

        let mut settings = template.settings.on_free_ports(&dir);
        settings.set("node.id", &id.to_string());
        configs.iter().for_each(|(key, value)| settings.set(key, value));
        let runner = template.runner.sibling(&settings, id);
        let mut member = Member::new(id, settings, runner);

        let bound = member.runner.bind(&member.settings, Vec::new()).await.map_err(|source| member.failed(source))?;
        run_blocking(|| format(self.file_system().as_ref(), &[(id, dir)], Some(cluster_id)))?;
        member.keep_addresses(&bound);
        *next_id = id.saturating_add(1);

        let ports: Vec<(u16, NodeId)> = bound.ports.iter().map(|port| (*port, id)).collect();
        self.ports.lock().extend_from_slice(&ports);
        for other in self.members.iter() {
            other.runner.send(BrokerCommand::Ports(ports.clone())).await;
        }

        self.members.push(member);
        if let Err(error) = self.start_new(id).await {
            self.members.remove(id);
            return Err(error);
        }

        // The broker has joined even if its promotion to voter fails, so record it before returning that error.
        let promoted = self.fill_voters(admin, None).await;
        self.write_roster(*next_id)?;
        self.send_to_all(&BrokerCommand::UntilActive(id)).await;
        promoted.map(|()| id)
    }

    async fn start_new(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let _guard = member.lifecycle_lock.lock().await;

        let started = member.runner.start(&self.startup_info().await).await;
        match &started {
            Ok(addresses) => member.bootstrap.lock().clone_from(addresses),
            Err(_) => member.runner.kill().await,
        }
        self.changes.send_replace(());
        started.map(drop).map_err(|source| member.failed(source))
    }

    /// Reassigns all of a broker's replicas, and then removes the broker and its data. The broker may be down. An
    /// interrupted call can safely be retried.
    ///
    /// # Errors
    /// [`LocalError::Members`] if fewer than two brokers, or no majority of voters, would remain;
    /// [`LocalError::Client`] if the drain fails; [`LocalError::Unknown`], [`LocalError::State`], [`LocalError::Stop`],
    /// [`LocalError::DataDir`].
    pub async fn remove_broker(
        &self,
        admin: &Admin,
        id: NodeId,
        options: &ReassignmentOptions,
    ) -> Result<BalanceReport, LocalError> {
        let next_id = self.next_id.lock().await;
        let member = self.member(id)?;
        if self.members.len() <= 2 {
            return Err(LocalError::Members(format!(
                "broker {id} cannot be removed: at least two brokers must remain"
            )));
        }
        if member.state() == BrokerState::Paused {
            return Err(LocalError::State { id, state: "is paused: resume it, or kill it" });
        }

        // The broker keeps its vote until a replacement has been promoted, below.
        let keep_vote = true;
        let report = match admin.drain(&[id], keep_vote, options).await {
            // An interrupted call may already have unregistered the broker.
            Err(error) if error.code() == Some(ErrorCode::BROKER_ID_NOT_REGISTERED) => BalanceReport::default(),
            report => report?,
        };

        self.fill_voters(admin, Some(id)).await?;
        if let [(_, VoterChange::Kept(reason))] = admin.retire_voters(&[id]).await?.as_slice() {
            return Err(LocalError::Members(format!("broker {id} is empty but remains a voter because {reason}")));
        }
        self.voters.lock().retain(|voter| voter.id != id);
        self.write_roster(*next_id)?;

        if member.state().is_up() {
            self.stop_broker(id).await?;
        }
        self.deprioritize_unresponsive(admin.network());
        admin.forget_node(id).await?;

        let dir = self.log_dir(id).unwrap_or_default();
        self.members.remove(id);
        self.write_roster(*next_id)?;
        run_blocking(|| strandline_log::ownership::remove_data_dir(self.file_system().as_ref(), &dir))
            .map_err(|source| LocalError::DataDir { path: dir, source })?;
        Ok(report)
    }

    /// Promotes running observers to voters until the cluster, excluding `leaving`, has enough voters for its size.
    async fn fill_voters(&self, admin: &Admin, leaving: Option<NodeId>) -> Result<(), LocalError> {
        let target_count = voter_count(self.members.len() - usize::from(leaving.is_some()));
        let quorum = admin.describe_quorum().await?;
        let mut count = quorum.voters.iter().filter(|voter| Some(voter.id) != leaving).count();

        for observer in quorum.observers.iter().filter(|observer| Some(observer.id) != leaving) {
            if count >= target_count {
                continue;
            }

            let running = self.member(observer.id).ok().filter(|member| member.state() == BrokerState::Running);
            let Some(HostPort { host, port }) = running.and_then(|member| member.controller_address.clone()) else {
                continue;
            };

            let id = observer.id;
            let directory_id = observer.directory_id;
            let listener = ListenerEndpoint { name: CONTROLLERS.to_owned(), host: host.clone(), port };
            let voter = NewVoter { id, directory_id, listener };
            match retrying(admin.network(), admin.timeout(), || admin.add_voter(&voter)).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(error) if error.code() == Some(ErrorCode::DUPLICATE_VOTER) => {}
                added => added?,
            }

            let mut known_voters = self.voters.lock();
            known_voters.retain(|voter| voter.id != id);
            known_voters.push(QuorumNode { id, directory_id, host, port });
            count += 1;
        }
        Ok(())
    }

    fn write_roster(&self, next: NodeId) -> Result<(), LocalError> {
        let voters = self.voters.lock().iter().map(|voter| voter.id).collect();
        let roster = Roster { brokers: self.ids(), voters, next };
        let is_durable = self.members.first().settings.durable;
        run_blocking(|| roster.write(self.file_system().as_ref(), &self.data_dir(), is_durable))
    }

    /// Returns the parent of the `broker-<id>` directories.
    fn data_dir(&self) -> PathBuf {
        let mut dir = self.log_dir(self.members.first().id).unwrap_or_default();
        dir.pop();
        dir
    }
}
