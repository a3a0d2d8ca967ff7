//! Makes mirror topics writable: by a promotion, which first copies everything, or by a failover, which never asks the source.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_admin::Admin;
use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_config::mirror::{MIRRORING, STOPPED};
use strandline_config::topic as key;
use strandline_connection::ClientError;
use strandline_network::offsets::{self, LATEST};
use strandline_network::{MetadataScope, Network};
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::AclFilter;

use super::groups::Groups;
use super::lane::Append;
use super::requests::{self, Ticket};
use super::run::Run;
use super::topics::{Changes, Configs, Copies, partitions_of, set_configs};
use super::{CALL, Mirror, MirrorError, SCHEMAS, State};

/// How long the source's ends must not have moved before a promotion.
const QUIET: Duration = Duration::from_secs(2);
/// How often they are read.
const LOOK: Duration = Duration::from_millis(100);

type Ends = HashMap<TopicPartition, Offset>;

/// Makes the mirror topics of a cluster writable as they are: these, or all. Returns their names.
///
/// # Errors
/// A named topic is no mirror topic, in which case nothing is changed; or a request to the cluster fails.
pub fn failover(target: Arc<Network>, topics: Option<&[String]>) -> BoxFuture<'_, Result<Vec<String>, MirrorError>> {
    Box::pin(async move {
        target.any().await.map_err(MirrorError::Target)?;
        let target = Admin::with_network(target, CALL);
        let copies = Copies::read(&target, |_| true, std::iter::empty()).await?;
        let known: BTreeSet<&String> = copies.in_state(MIRRORING).chain(copies.in_state(STOPPED)).collect();
        let unknown = topics.into_iter().flatten().filter(|name| !known.contains(name)).map(|name| {
            let sentence = match copies.configs.get(name) {
                Some(Err(error)) => format!("the target: {error}"),
                _ => format!("topic {name:?} is not a mirror topic here"),
            };
            (name.clone(), sentence)
        });
        fail_with(unknown.collect())?;
        let chosen = topics.map_or_else(|| copies.in_state(MIRRORING).cloned().collect(), <[String]>::to_vec);
        stop(&target, chosen, topics.is_some_and(|topics| topics.iter().any(|name| name == SCHEMAS))).await
    })
}

fn fail_with(topics: BTreeMap<String, String>) -> Result<(), MirrorError> {
    if topics.is_empty() { Ok(()) } else { Err(MirrorError::Topics(topics)) }
}

/// Stops mirror topics, and waits until each of their leaders accepts writes. Returns their names. `_schemas` is stopped if it
/// was named, or with the last other topic.
async fn stop(target: &Admin, mut topics: Vec<String>, names_schemas: bool) -> Result<Vec<String>, MirrorError> {
    let copies = Copies::read(target, |_| true, std::iter::empty()).await?;
    topics.retain(|name| name != SCHEMAS);
    let left: Vec<&String> = copies.in_state(MIRRORING).filter(|name| !topics.contains(name)).collect();
    if left.iter().any(|name| *name == SCHEMAS) && (names_schemas || left.len() == 1) {
        topics.push(SCHEMAS.to_owned());
    }
    topics.sort();
    let stopped = Configs::from([(key::MIRROR_STATE.name().to_owned(), STOPPED.to_owned())]);
    let changes = topics.iter().map(|name| (name.clone(), stopped.clone())).collect();
    let errors = set_configs(target, &changes).await?;
    fail_with(errors.into_iter().map(|(name, error)| (name, format!("the target: {error}"))).collect())?;
    let names: Vec<Arc<str>> = topics.iter().map(|name| name.as_str().into()).collect();
    let writable = offsets::retrying(target.network(), 3 * CALL, || check_writable(target.network(), &names)).await;
    writable.map_err(MirrorError::Target)?;
    Ok(topics)
}

/// Fails with a retriable error unless each leader of these topics refuses the appends of a mirror.
async fn check_writable(target: &Network, topics: &[Arc<str>]) -> Result<(), ClientError> {
    let view = target.refresh(MetadataScope::Topics(topics), false).await?;
    let waiting = |id: &TopicPartition| {
        let sentence = "it is stopped, but has no leader that accepts writes yet";
        ClientError::with_message(ErrorCode::LEADER_NOT_AVAILABLE, id.to_string(), Some(sentence))
    };
    let mut by_leader: BTreeMap<NodeId, Vec<Ticket>> = BTreeMap::new();
    for topic in topics.iter().filter_map(|name| view.topics.get(name)) {
        for id in partitions_of(&topic.name, topic.partitions.len() as i32) {
            let (leader, leader_epoch) = view.leader(&id.topic, id.partition).ok_or_else(|| waiting(&id))?;
            let ticket = Ticket { id: Arc::new(id), topic_id: topic.id, generation: 0, leader_epoch, offset: -1 };
            by_leader.entry(leader).or_default().push(ticket);
        }
    }
    for (leader, tickets) in by_leader {
        let question = Append { expected_end: -1, log_start: 0, batches: Bytes::new(), records: 0 };
        let answers = requests::append(target, leader, &tickets, vec![question; tickets.len()]).await?;
        for (ticket, answer) in tickets.iter().zip(answers) {
            match answer.map(|answer| answer.error_code) {
                Some(ErrorCode::POLICY_VIOLATION) => {}
                Some(code @ ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                    return Err(ClientError::kafka(code, format!("{} is stopped, but cannot be checked", ticket.id)));
                }
                _ => return Err(waiting(&ticket.id)),
            }
        }
    }
    Ok(())
}

impl Mirror {
    /// Copies all records and the offsets of groups, and then makes the topics writable. Returns their names.
    ///
    /// # Errors
    /// A topic has failed, or the source's ends have not been the copy's for two seconds within `timeout`: then no topic is
    /// stopped. Or the source got records during the promotion: then all are stopped.
    pub fn promote(self: &Arc<Self>, timeout: Duration) -> BoxFuture<'_, Result<Vec<String>, MirrorError>> {
        Box::pin(async move {
            let deadline = self.clock().monotonic() + timeout;
            let run = self.begin_with(Changes::Partitions).await?;
            let (mut groups, problems) = (Groups::new(), Mutex::new(Ok(())));
            let ends = tokio::select! {
                never = run.copy(false) => match never {},
                never = run.keep_surveying() => match never {},
                ends = run.settle(&mut groups, &problems) => ends?,
                () = self.clock().sleep(deadline.saturating_sub(self.clock().monotonic())) => {
                    let late = format!("nothing was promoted, because {timeout:?} were too short: the source's ends must \
                                        stay the same for {QUIET:?}, and then the groups are copied");
                    return Err(problems.lock().clone().err().unwrap_or(MirrorError::Clusters(late)));
                }
            };
            self.warn_of_clients(&groups).await;
            let topics: BTreeSet<String> = ends.keys().map(|id| id.topic.clone()).collect();
            let names_schemas = self.options.topics.iter().flatten().any(|name| name == SCHEMAS);
            let promoted = stop(&self.target, Vec::from_iter(topics), names_schemas).await?;
            let ids: Vec<_> = ends.keys().filter(|id| promoted.contains(&id.topic)).cloned().collect();
            let later = self.source_offsets(&ids, LATEST, false).await.map_err(|error| {
                MirrorError::Clusters(format!(
                    "the topics are promoted, but could not be checked for late records: {error}"
                ))
            })?;
            let mut late: BTreeMap<String, String> = BTreeMap::new();
            for (id, end) in BTreeMap::from_iter(later) {
                let Some(copied) = ends.get(&id).filter(|copied| **copied < end) else { continue };
                let first =
                    || format!("topic {:?} is promoted, but the source got late records that it may lack:", id.topic);
                let offsets = format!(" offsets {copied} to {} of partition {}.", end - 1, id.partition);
                late.entry(id.topic.clone()).or_insert_with(first).push_str(&offsets);
            }
            fail_with(late).map(|()| promoted)
        })
    }

    /// Warns of groups that a move may disturb, and of ACLs that the target lacks.
    async fn warn_of_clients(&self, groups: &Groups) {
        for (id, group) in groups {
            if group.is_active {
                tracing::warn!("group {id:?} still has members on the source: what they commit there is not copied");
            }
            if let Some(partition) = self.further_here(id, group).await.first() {
                tracing::warn!("group {id:?} is further here than on the source in {partition}, and stays there");
            }
        }
        let acls = async |cluster: &Admin| cluster.describe_acls(&AclFilter::default()).await;
        let lacks_acls = match acls(&self.target).await {
            Ok(found) => found.is_empty(),
            Err(error) => error.code() == Some(ErrorCode::SECURITY_DISABLED),
        };
        let has_acls = async || match acls(&self.source).await {
            Ok(found) => !found.is_empty(),
            Err(error) => error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
        };
        if lacks_acls && has_acls().await {
            tracing::warn!("the source has ACLs, and the target has none: ACLs, users and quotas are not copied");
        }
    }
}

impl Run {
    /// Returns the source's ends once they have been the copy's for [`QUIET`], and a round has followed. Until then
    /// `problems` has what is in the way.
    async fn settle(
        &self,
        groups: &mut Groups,
        problems: &Mutex<Result<(), MirrorError>>,
    ) -> Result<Ends, MirrorError> {
        let clock = self.mirror.clock();
        // When the ends of each topic were last seen to move.
        let (mut known, mut moved, began) = (Ends::new(), BTreeMap::new(), clock.monotonic());
        let mut has_round = false;
        loop {
            self.status().check()?;
            let (ends, now) = (self.mirror.source_offsets(&self.partitions(), LATEST, false).await, clock.monotonic());
            let found = ends.and_then(|ends| {
                let changed = ends.iter().filter(|(id, end)| !known.is_empty() && known.get(*id) != Some(*end));
                moved.extend(changed.map(|(id, _)| (id.topic.clone(), now)));
                moved.retain(|_, at| now < *at + QUIET);
                known = ends;
                fail_with(self.in_the_way(&known, &moved))
            });
            let is_quiet = found.is_ok() && now >= began + QUIET;
            *problems.lock() = found;
            if is_quiet && has_round {
                return Ok(known);
            }
            has_round = false;
            match is_quiet {
                true => {
                    let round = self.round(groups).await;
                    has_round = round.is_ok();
                    *problems.lock() = round;
                }
                false => clock.sleep(LOOK).await,
            }
        }
    }

    /// Returns why topics cannot be promoted yet. `moved` has those whose ends have moved lately.
    fn in_the_way(&self, ends: &Ends, moved: &BTreeMap<String, Duration>) -> BTreeMap<String, String> {
        let (states, progress) = (self.status().topics, self.progress.lock());
        let mut problems = BTreeMap::new();
        for (name, (state, _)) in &states {
            let (mut behind, mut open) = (None, None);
            for (id, lane) in progress.lanes.range(Arc::new(TopicPartition::new(name.as_str(), 0))..) {
                let Some(end) = ends.get(&**id).filter(|_| id.topic == *name) else { break };
                if !lane.has_reached(*end) {
                    *behind.get_or_insert(0) += (end - lane.copied_to.unwrap_or(0)).max(0);
                    let held = lane.source.filter(|it| it.stable < it.high_watermark && lane.has_reached(it.stable));
                    open = open.or(held.map(|it| (it.stable, id.partition)));
                }
            }
            let problem = match (open, behind) {
                _ if moved.contains_key(name) => "is still written on the source".to_owned(),
                (Some((offset, index)), _) => {
                    format!("has an open transaction at offset {offset} of partition {index}")
                }
                (_, Some(count)) => format!("is {count} offsets behind"),
                _ if *state == State::Pending => "is not created here yet".to_owned(),
                _ => continue,
            };
            problems.insert(name.clone(), format!("topic {name:?} {problem}"));
        }
        problems
    }
}
