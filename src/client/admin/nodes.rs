//! Decommissioning a node: cordoning it, removing it from the quorum's voters, and unregistering it.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_protocol::acl::{AclFilter, ResourceKind};
use strandline_protocol::messages::unregister_broker::UnregisterBrokerRequest;
use strandline_protocol::messages::unregister_controller::UnregisterControllerRequest;
use strandline_protocol::{ApiKey, ErrorCode};

use super::configs::{ConfigChange, ConfigResource};
use super::quorum::{QuorumDescription, QuorumReplica};
use super::{Admin, item_result};
use crate::{ClientError, Result, offsets};

const CORDONED: &str = "cordoned.log.dirs";
/// A probe topic name that only a wildcard ACL is expected to match.
const ANY_TOPIC: &str = "0.any-other-topic";
/// Polling interval for the broker list and the voters.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A voter is considered down after this long without contacting the leader. This is also how long to wait for contact.
const VOTER_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason reported when removing a voter would leave the quorum without a running majority.
const NO_MAJORITY: &str = "too few of the other voters are running: start them first";

/// Whether a departing node is removed from the quorum's voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterChange {
    /// The voter is removed, leaving these voters.
    Removed(Vec<NodeId>),
    /// The voter is kept for the given reason.
    Kept(&'static str),
}

impl VoterChange {
    /// Returns a note for the user that describes the change to node `id`.
    pub(super) fn note(&self, id: NodeId) -> String {
        match self {
            VoterChange::Removed(voters) => {
                format!("node {id} leaves the metadata quorum: the remaining voters are {voters:?}")
            }
            VoterChange::Kept(why) => format!("node {id} remains a voter in the metadata quorum because {why}"),
        }
    }
}

impl Admin {
    /// Cordons or uncordons a running broker by setting `cordoned.log.dirs`. A cordoned broker receives no new
    /// replicas.
    ///
    /// # Errors
    /// BROKER_NOT_AVAILABLE if the broker is down, because only the broker itself can change its configs. Also fails if
    /// the request fails.
    pub async fn set_cordoned(&self, id: NodeId, is_cordoned: bool) -> Result<()> {
        self.with_running_brokers(|| async move {
            if !self.running_brokers().await?.contains(&id) {
                return Err(ClientError::kafka(ErrorCode::BROKER_NOT_AVAILABLE, format!("{CORDONED} of broker {id}")));
            }
            // Uncordon by setting an empty list, which also overrides a cordon in the broker's static config.
            let change = ConfigChange::Set(CORDONED.to_owned(), if is_cordoned { "*" } else { "" }.to_owned());
            let results = self.alter_configs(&[(ConfigResource::Broker(Some(id)), vec![change])]).await?;
            results.into_iter().try_for_each(|(_, result)| result)
        })
        .await
    }

    /// Cordons a broker. Returns a note instead of failing if the broker is down or does not support cordoning.
    pub(super) async fn cordon_if_possible(&self, id: NodeId) -> Result<Option<String>> {
        let is_cordoned = true;
        let Err(error) = self.set_cordoned(id, is_cordoned).await else { return Ok(None) };
        let why = match error.code() {
            Some(ErrorCode::BROKER_NOT_AVAILABLE) => "it is down".to_owned(),
            Some(ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REQUEST) => error.to_string(),
            _ => return Err(error),
        };
        Ok(Some(format!("broker {id} is not cordoned, so it may get replicas of new topics: {why}")))
    }

    /// Plans which of the `leaving` nodes can be removed from the voters, in the order that the changes must be
    /// applied.
    pub(super) async fn plan_votes(&self, leaving: &[NodeId]) -> Result<Vec<(QuorumReplica, VoterChange)>> {
        let clock = &self.network.connector().clock;
        let deadline = clock.monotonic() + VOTER_TIMEOUT;
        loop {
            let quorum = match self.describe_quorum().await {
                // The cluster has no KRaft quorum.
                Err(ClientError::UnsupportedVersion { .. }) => return Ok(Vec::new()),
                quorum => quorum?,
            };
            let brokers = self.describe_brokers().await?;
            let fenced: Vec<NodeId> =
                brokers.iter().filter(|described| described.is_fenced).map(|described| described.broker.id).collect();
            let plan = plan_votes(&quorum, leaving, &fenced);

            // A newly elected leader has not heard from the voters yet, so retry for a while before concluding that
            // they are down.
            if plan.iter().all(|(_, vote)| *vote != VoterChange::Kept(NO_MAJORITY)) || clock.monotonic() > deadline {
                return Ok(plan);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the `leaving` nodes from the voters, except where that would leave the quorum without a running
    /// majority.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn retire_voters(&self, leaving: &[NodeId]) -> Result<Vec<(QuorumReplica, VoterChange)>> {
        let mut plan = self.plan_votes(leaving).await?;
        for (voter, vote) in plan.iter_mut().filter(|(_, vote)| matches!(vote, VoterChange::Removed(_))) {
            let remove = || self.remove_voter(voter.id, voter.directory_id);
            match offsets::retrying(&self.network, self.timeout, remove).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(error) if error.code() == Some(ErrorCode::VOTER_NOT_FOUND) => {}
                Err(error) if error.is_unsupported() => {
                    *vote = VoterChange::Kept("this cluster has a static voter set")
                }
                removed => removed?,
            }
        }
        Ok(plan)
    }

    /// Removes a node's broker and controller registrations. The node must be stopped, host no replicas, and not be a
    /// voter.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the node is running, hosts replicas or is a voter; BROKER_ID_NOT_REGISTERED if it is
    /// not registered; TOPIC_AUTHORIZATION_FAILED if the user may not describe all topics. Also fails if a request
    /// fails.
    pub async fn unregister(&self, id: NodeId) -> Result<()> {
        let reject = |reason: String| Err(ClientError::invalid(format!("node {id} cannot be unregistered: {reason}")));
        let topics = self.list_all_topics().await?;
        let replicas = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .filter(|partition| partition.replicas.contains(&id))
            .count();
        if replicas > 0 {
            return reject(format!("it has {replicas} replicas, so drain it first"));
        }

        if self.describe_quorum().await?.voters.iter().any(|voter| voter.id == id) {
            return reject("it is a voter, so drain it or remove it from the quorum first".to_owned());
        }
        if self.running_brokers().await?.contains(&id) {
            return reject("it is running, so stop it first".to_owned());
        }

        self.require_all_topics(&format!("unregister node {id}")).await?;
        if self.forget_node(id).await? {
            Ok(())
        } else {
            Err(ClientError::kafka(ErrorCode::BROKER_ID_NOT_REGISTERED, format!("unregister node {id}")))
        }
    }

    /// Fails unless the user may describe every topic. Metadata responses silently omit unauthorized topics, so a
    /// broker that hosts only their replicas would look empty.
    pub(super) async fn require_all_topics(&self, context: &str) -> Result<()> {
        let filter = AclFilter { kind: Some(ResourceKind::Topic), ..Default::default() };
        let acls = match self.describe_acls(&filter).await {
            Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => return Ok(()),
            // Some authorizers do not list their ACLs.
            Err(error) if error.code().is_some() || error.is_unsupported() => Vec::new(),
            acls => acls?,
        };

        // Brokers authorize a topic name before looking it up, so names that do not exist can be probed too.
        let mut names: BTreeSet<String> = acls.into_iter().map(|acl| acl.name).filter(|name| name != "*").collect();
        names.insert(ANY_TOPIC.to_owned());
        let Some(name) = self.first_forbidden(names).await? else { return Ok(()) };

        let which = if name == ANY_TOPIC { "all topics".to_owned() } else { format!("topic {name}") };
        let message = format!(
            "this user is not authorized to describe {which}, so the broker may have replicas that it cannot see: \
             grant DESCRIBE on all topics"
        );
        Err(ClientError::with_message(ErrorCode::TOPIC_AUTHORIZATION_FAILED, context, Some(&message)))
    }

    /// Returns the first of these topics that this user may not describe.
    pub(super) async fn first_forbidden(&self, names: BTreeSet<String>) -> Result<Option<String>> {
        if names.is_empty() {
            return Ok(None);
        }
        let described = self.describe_topics(&Vec::from_iter(names)).await?;
        let is_forbidden = |error: &ClientError| error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        Ok(described.into_iter().find(|(_, result)| result.as_ref().is_err_and(is_forbidden)).map(|(name, _)| name))
    }

    /// Unregisters a node as a broker and as a controller, without any safety checks. Returns whether it was registered
    /// as either.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn forget_node(&self, id: NodeId) -> Result<bool> {
        let context = || format!("unregister node {id}");
        let request = UnregisterBrokerRequest { broker_id: id };
        let response = self.call_until(&request, |response| Some(response.error_code)).await?;
        let was_broker = response.error_code != ErrorCode::BROKER_ID_NOT_REGISTERED;
        if was_broker {
            item_result(ApiKey::UnregisterBroker, response.error_code, response.error_message.as_ref(), context, ())?;
        }

        let request = UnregisterControllerRequest { controller_id: id };
        let response = self.call_until(&request, |response| Some(response.error_code)).await;
        let unregistered = response.and_then(|response| {
            item_result(ApiKey::UnregisterController, response.error_code, response.error_message.as_ref(), context, ())
        });
        match unregistered {
            Ok(()) => Ok(true),
            Err(error) if error.code() == Some(ErrorCode::CONTROLLER_ID_NOT_REGISTERED) => Ok(was_broker),
            Err(error) if was_broker && error.is_unsupported() => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the brokers that serve clients.
    pub(super) async fn running_brokers(&self) -> Result<BTreeSet<NodeId>> {
        Ok(self.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect())
    }

    /// Runs `step`, which sends requests to individual brokers, and restarts it whenever the set of running brokers
    /// changes. Otherwise a request to a dead broker would be retried until it timed out.
    pub(super) async fn with_running_brokers<T, F>(&self, step: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            let before = self.running_brokers().await?;
            tokio::select! {
                done = Box::pin(step()) => return done,
                changed = self.until_brokers_differ(before) => changed?,
            }
        }
    }

    async fn until_brokers_differ(&self, before: BTreeSet<NodeId>) -> Result<()> {
        loop {
            self.network.connector().clock.sleep(POLL_INTERVAL).await;
            if self.running_brokers().await? != before {
                return Ok(());
            }
        }
    }
}

/// Decides for each leaving voter whether it can be removed, which requires a majority of the remaining voters to be
/// running. Voters that are down are removed first, because that strengthens the majority.
fn plan_votes(quorum: &QuorumDescription, leaving: &[NodeId], fenced: &[NodeId]) -> Vec<(QuorumReplica, VoterChange)> {
    // Fetch times come from the leader's clock, so compare them with each other and not with the local time.
    let newest_fetch = quorum.voters.iter().filter_map(|voter| voter.last_fetch).max().unwrap_or(0);
    let is_recent = |fetch: i64| newest_fetch - fetch < VOTER_TIMEOUT.as_millis() as i64;
    let is_running = |voter: &QuorumReplica| {
        voter.id == quorum.leader || voter.last_fetch.is_some_and(is_recent) && !fenced.contains(&voter.id)
    };

    let mut leaving_voters: Vec<_> = quorum.voters.iter().filter(|voter| leaving.contains(&voter.id)).collect();
    leaving_voters.sort_by_key(|voter| (is_running(voter), leaving.iter().position(|id| *id == voter.id)));

    let mut voters: Vec<_> = quorum.voters.iter().collect();
    let mut changes = Vec::new();
    for voter in leaving_voters {
        let remaining_voters: Vec<_> = voters.iter().copied().filter(|other| other.id != voter.id).collect();
        let vote = if remaining_voters.is_empty() {
            VoterChange::Kept("it is the only voter: add another one first")
        } else if remaining_voters.iter().filter(|other| is_running(other)).count() * 2 <= remaining_voters.len() {
            VoterChange::Kept(NO_MAJORITY)
        } else {
            voters = remaining_voters;
            VoterChange::Removed(voters.iter().map(|voter| voter.id).collect())
        };
        changes.push((voter.clone(), vote));
    }
    changes
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;

    use super::*;

    #[test]
    fn voter_is_removed_only_if_a_majority_of_the_rest_is_running() {
        let plan = |last_of_3, leaving: &[NodeId], fenced: &[NodeId]| -> Vec<(NodeId, VoterChange)> {
            let voter =
                |id, last_fetch| QuorumReplica { id, directory_id: Uuid::ZERO, log_end_offset: None, last_fetch };
            let voters = vec![voter(1, Some(60_000)), voter(2, Some(59_900)), voter(3, last_of_3)];
            let quorum = QuorumDescription { leader: 1, epoch: 1, high_watermark: 0, voters, observers: Vec::new() };
            plan_votes(&quorum, leaving, fenced).into_iter().map(|(voter, vote)| (voter.id, vote)).collect()
        };
        let left = |voters: &[NodeId]| VoterChange::Removed(voters.to_vec());
        assert_eq!(plan(Some(59_000), &[2, 1, 4], &[]), [(2, left(&[1, 3])), (1, left(&[3]))]);
        assert_eq!(plan(Some(59_000), &[2], &[3]), [(2, VoterChange::Kept(NO_MAJORITY))]);
        for last_of_3 in [Some(50_000), None] {
            assert_eq!(plan(last_of_3, &[2], &[]), [(2, VoterChange::Kept(NO_MAJORITY))]);
            assert_eq!(plan(last_of_3, &[2, 3], &[]), [(3, left(&[1, 2])), (2, left(&[1]))]);
        }
    }
}
