//! Waits for cluster conditions, so that tests need not sleep, and for changes to propagate to all brokers.
//!
//! Each broker responds once the condition holds in its own metadata ([`health`](super::health)). The query is reissued
//! whenever a broker starts, stops or dies, or a link changes.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_admin::topics::{CreatedTopic, NewTopic};
use strandline_admin::{Admin, PerItemResults};
use strandline_client as client;
use strandline_common::ids::NodeId;
use strandline_network::NetworkClient;

use super::health::Conditions;
use super::local::{LocalCluster, LocalError, Member};
use super::orders::{BrokerCommand, BrokerReply};
use super::runner::BrokerState;

/// How long a broker may take to report its state after a wait times out, or to receive a change from the controller.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

impl LocalCluster {
    /// Waits until every running broker can lead, and every partition has a leader and all its running replicas in
    /// sync.
    ///
    /// # Errors
    /// [`LocalError::Unhealthy`], with the condition that is not met, after `within`.
    pub async fn wait_healthy(&self, within: Duration) -> Result<(), LocalError> {
        tokio::select! {
            () = self.until_healthy() => Ok(()),
            () = self.clock.sleep(within) => {
                let what = tokio::select! {
                    what = self.problem() => what,
                    () = self.clock.sleep(GRACE_PERIOD) => Some("not all brokers reported their state".to_owned()),
                };
                what.map_or(Ok(()), |what| Err(LocalError::Unhealthy { within, what }))
            }
        }
    }

    async fn until_healthy(&self) {
        let mut changes = self.changes.subscribe();
        loop {
            let up = self.live_members();
            let healthy = async {
                if up.is_empty() || up.iter().any(|member| member.state() == BrokerState::Paused) {
                    // The cluster cannot become healthy until a broker changes state.
                    std::future::pending::<()>().await;
                }

                let command = BrokerCommand::UntilHealthy(self.conditions(&up).await);
                let requests = up.iter().map(|member| member.runner.call(command.clone()));
                futures_util::future::join_all(requests).await;
                // The brokers responded at different times, so confirm that all of them are healthy now.
                self.problem().await.is_none()
            };

            tokio::select! {
                healthy = healthy => if healthy { return },
                // Cannot fail, because `self` owns the sender.
                _ = changes.changed() => {}
            }
        }
    }

    /// Returns why the cluster is not healthy according to its running brokers.
    async fn problem(&self) -> Option<String> {
        let up = self.live_members();
        if up.is_empty() {
            return Some("no broker is running".to_owned());
        }
        if let Some(paused) = up.iter().find(|member| member.state() == BrokerState::Paused) {
            return Some(format!("broker {} is paused", paused.id));
        }

        let command = BrokerCommand::Problem(self.conditions(&up).await);
        let requests = up.iter().map(|member| async {
            match member.runner.call(command.clone()).await {
                Some(BrokerReply::Problem(problem)) => problem,
                _ => Some(format!("broker {} has exited", member.id)),
            }
        });
        futures_util::future::join_all(requests).await.into_iter().flatten().next()
    }

    /// Waits until a broker no longer runs, because it was stopped or has died.
    ///
    /// # Errors
    /// [`LocalError::Unknown`], [`LocalError::StillUp`] after `within`.
    pub async fn wait_down(&self, id: NodeId, within: Duration) -> Result<(), LocalError> {
        let member = self.member(id)?;

        let mut changes = self.changes.subscribe();
        let down = async {
            while member.state().is_up() {
                // Cannot fail, because `self` owns the sender.
                let _ = changes.changed().await;
            }
        };
        tokio::select! {
            () = down => Ok(()),
            () = self.clock.sleep(within) => Err(LocalError::StillUp { id, within }),
        }
    }

    /// Waits until a partition is led by a running broker that is not in `not_in`, and returns that broker. Then waits
    /// for the leader to see its own leadership, but for at most a second, because it may be partitioned off.
    ///
    /// # Errors
    /// [`LocalError::Late`] after `within`.
    pub async fn wait_leader(
        &self,
        topic: &str,
        partition: i32,
        not_in: &BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<NodeId, LocalError> {
        let command = BrokerCommand::UntilLed(topic.to_owned(), partition, not_in.clone());
        let mut changes = self.changes.subscribe();

        let leader_elected = async {
            loop {
                let responsive = self.responsive_members();
                let requests = responsive.iter().map(|member| {
                    let response = member.runner.call(command.clone());
                    Box::pin(async move {
                        match response.await {
                            Some(BrokerReply::Leader(leader)) => leader,
                            // This broker has exited, so leave the response to the others.
                            _ => std::future::pending().await,
                        }
                    })
                });

                let first_response = async {
                    // `select_all` panics on an empty list. Wait for a broker to change state instead.
                    if responsive.is_empty() {
                        std::future::pending::<()>().await;
                    }
                    futures_util::future::select_all(requests).await.0
                };

                tokio::select! {
                                    // A broker that was cut off may not know yet that the old leader is gone.
                leader = first_response => {
                                        if self.live_members().iter().any(|member| member.id == leader) {
                                            return leader;
                                        }
                                        let _ = changes.changed().await;
                                    }
                                    // Cannot fail, because `self` owns the sender.
                                    _ = changes.changed() => {}
                                }
            }
        };

        let leader = tokio::select! {
            leader = leader_elected => leader,
            () = self.clock.sleep(within) => {
                let what = format!("partition {partition} of {topic:?} has no running leader outside {not_in:?}");
                return Err(LocalError::Late { what, within });
            }
        };

        let all_but_leader = self.ids().into_iter().filter(|id| *id != leader).collect();
        let leader_member = self.responsive_members().into_iter().filter(|member| member.id == leader).collect();
        self.send_to(leader_member, &BrokerCommand::UntilLed(topic.to_owned(), partition, all_but_leader)).await;
        Ok(leader)
    }

    /// Waits until every replica of a topic is running, can reach its leader, and is in sync according to all running
    /// brokers.
    ///
    /// # Errors
    /// [`LocalError::Late`] after `within`.
    pub async fn wait_in_sync(&self, topic: &str, within: Duration) -> Result<(), LocalError> {
        let mut changes = self.changes.subscribe();
        let synced = async {
            loop {
                let responsive = self.responsive_members();
                let all_in_sync = async {
                    // With no responses, the check below would pass trivially. Wait for a broker to change state
                    // instead.
                    if responsive.is_empty() {
                        std::future::pending::<()>().await;
                    }
                    let command = BrokerCommand::UntilInSync(topic.to_owned(), self.conditions(&responsive).await);
                    let requests = responsive.iter().map(|member| member.runner.call(command.clone()));
                    futures_util::future::join_all(requests).await.iter().all(Option::is_some)
                };

                tokio::select! {
                    true = all_in_sync => return,
                    // Cannot fail, because `self` owns the sender.
                    _ = changes.changed() => {}
                }
            }
        };

        tokio::select! {
            () = synced => Ok(()),
            () = self.clock.sleep(within) => {
                Err(LocalError::Late { what: format!("not every replica of {topic:?} is in sync"), within })
            }
        }
    }

    /// Creates topics with `admin`, a client of this cluster, and waits until they appear in every reachable broker's
    /// metadata. A broker that is cut off from the controller delays the call by at most a second.
    ///
    /// # Errors
    /// Fails if the request as a whole fails. Per-topic errors are returned in the result.
    pub async fn create_topics(
        &self,
        admin: &Admin,
        topics: &[NewTopic],
    ) -> client::Result<PerItemResults<String, CreatedTopic>> {
        self.deprioritize_unresponsive(admin.network());
        let results = admin.create_topics(topics).await?;
        let created: Vec<String> =
            results.iter().filter(|(_, created)| created.is_ok()).map(|(name, _)| name.clone()).collect();
        if !created.is_empty() {
            self.send_to_all(&BrokerCommand::UntilKnown(created)).await;
        }
        Ok(results)
    }

    /// Waits up to a second for every reachable broker to see broker `id` as fenced.
    pub(super) async fn until_known_down(&self, id: NodeId) {
        self.send_to_all(&BrokerCommand::UntilFenced(id)).await;
    }

    pub(super) async fn send_to_all(&self, command: &BrokerCommand) {
        self.send_to(self.responsive_members(), command).await;
    }

    async fn send_to(&self, members: Vec<&Member>, command: &BrokerCommand) {
        let requests = members.into_iter().map(|member| member.runner.call(command.clone()));
        tokio::select! {
            _ = futures_util::future::join_all(requests) => {}
            () = self.clock.sleep(GRACE_PERIOD) => {}
        }
    }

    /// Makes a client try stopped and paused brokers last, because a paused broker accepts connections but never
    /// responds.
    pub fn deprioritize_unresponsive(&self, network: &NetworkClient) {
        for member in self.members.iter() {
            if member.state() != BrokerState::Running {
                member.bootstrap.lock().split(',').for_each(|address| network.deprioritize_address(address));
            }
        }
    }

    /// Returns the brokers that run and are not paused.
    pub(super) fn responsive_members(&self) -> Vec<&Member> {
        self.live_members().into_iter().filter(|member| member.state() == BrokerState::Running).collect()
    }

    async fn conditions(&self, running: &[&Member]) -> Conditions {
        Conditions {
            running: running.iter().map(|member| member.id).collect(),
            links: self.link_faults.lock().await.clone(),
        }
    }
}
