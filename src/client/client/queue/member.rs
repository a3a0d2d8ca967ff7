//! Share group membership: sends heartbeats, and starts a reader for each broker that leads assigned partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_network::{BrokerConnectionPurpose, MetadataRequestScope};
use strandline_protocol::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use strandline_protocol::{ApiKey, ErrorCode, Str};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{PartitionId, ShareConsumerInner, reader, stalls, start};
use crate::{ClientError, Result};

/// The epoch with which a member leaves.
const LEAVE_EPOCH: i32 = -1;
/// The maximum time spent leaving the group. The coordinator removes the member after its session timeout anyway.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member that has left sleeps, unless it is woken earlier.
const FOREVER: Duration = Duration::from_secs(1 << 30);
/// The delay between metadata refreshes while a partition's leader is unknown.
const LEADER_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// Sends heartbeats until the queue is closed or fails.
pub(super) fn start(inner: &Arc<ShareConsumerInner>) -> JoinHandle<()> {
    stalls::start(inner);

    let weak = Arc::downgrade(inner);
    let network = inner.network.clone();
    let subject = format!("group {}", inner.config.group_id);

    inner.network.spawn(async move {
        let mut member = ShareMembership::default();
        let mut failures = 0;
        while let Some(inner) = Weak::upgrade(&weak) {
            let mut revisions = inner.revision.subscribe();
            if inner.state.lock().is_closing_or_failed() {
                // Wait for the readers' final acknowledgements first, because a broker releases the records of a member
                // that has left.
                let readers = std::mem::take(&mut inner.state.lock().readers);
                // Ignore join errors: the supervisor reports the readers' panics.
                futures_util::future::join_all(readers.into_values()).await;
                inner.leave(&member).await;
                inner.has_left.send_replace(true);
                return;
            }

            let delay = match inner.advance(&mut member).await {
                Ok(delay) => {
                    failures = 0;
                    network.connection_errors().record_recovery(&subject);
                    delay
                }
                Err(error) if error.retriable() => {
                    network.record_error(&subject, &error);
                    failures += 1;
                    network.config().retry.after(failures)
                }
                Err(error) => {
                    inner.fail(error);
                    continue;
                }
            };
            drop(inner);

            let sleep = network.connector().clock.sleep(delay);
            if !wait_for_next_step(sleep, &weak, &mut revisions, &member, failures > 0).await {
                return;
            }
        }
    })
}

/// Waits until `sleep` completes, or until a state change requires the member to act. Returns `false` if the queue was
/// dropped.
async fn wait_for_next_step(
    sleep: impl Future<Output = ()>,
    weak: &Weak<ShareConsumerInner>,
    revisions: &mut watch::Receiver<u64>,
    member: &ShareMembership,
    is_backing_off: bool,
) -> bool {
    let mut sleep = std::pin::pin!(sleep);
    loop {
        let changed = tokio::select! {
            () = &mut sleep => return true,
            changed = revisions.changed() => changed,
        };
        // An error means that the queue was dropped.
        if changed.is_err() {
            return false;
        }
        let Some(inner) = weak.upgrade() else { return false };

        let state = inner.state.lock();
        let should_rejoin = (member.epoch == 0 || member.is_unsubscribed) && state.demand.has_waiting_callers();
        if state.is_closing_or_failed() || (!is_backing_off && (state.are_leaders_stale || should_rejoin)) {
            return true;
        }
    }
}

/// The member's state in its share group.
#[derive(Debug, Default)]
struct ShareMembership {
    /// The member epoch; 0 before joining.
    epoch: i32,
    /// When the next heartbeat is due.
    next_heartbeat_at: Duration,
    /// Whether the group's start position has been configured.
    is_group_configured: bool,
    /// Whether the member has cleared its subscription, so that other members get its partitions.
    is_unsubscribed: bool,
}

impl ShareConsumerInner {
    /// Sends a heartbeat if one is due, and resolves the partition leaders. Returns how long to wait before the next
    /// call.
    ///
    /// While the caller takes no messages, other members should read this member's partitions. A member that holds no locks
    /// therefore leaves the group. A member with a long-running message stays to keep its lock, but unsubscribes unless it
    /// is assigned all partitions.
    async fn advance(self: &Arc<Self>, member: &mut ShareMembership) -> Result<Duration> {
        let clock = &self.network.connector().clock;
        let (demand_lapses_at, has_locks, assigned_count) = {
            let state = self.state.lock();
            let has_locks = !state.locks.is_empty()
                || !state.acknowledging_brokers.is_empty()
                || !state.fetching_brokers.is_empty();
            (state.demand.lapses_at(), has_locks, state.assigned.len())
        };

        // Demand lapses when the caller has not asked for a message for a while.
        let has_demand_lapsed = demand_lapses_at.is_some_and(|demand_lapses_at| demand_lapses_at <= clock.monotonic());
        if has_demand_lapsed && !has_locks {
            self.leave(member).await;
            *member = ShareMembership { is_group_configured: member.is_group_configured, ..ShareMembership::default() };
            self.state.lock().assigned = Arc::default();
            self.state.lock().first_fetch_at = None;
            self.wake_tasks();
            return Ok(FOREVER);
        }

        let unsubscribes = has_demand_lapsed && (member.is_unsubscribed || assigned_count < self.partition_count());
        if clock.monotonic() >= member.next_heartbeat_at || unsubscribes != member.is_unsubscribed {
            self.send_heartbeat(member, unsubscribes).await?;
        }

        let has_all_leaders = self.start_missing_readers().await?;
        let wake_at = match demand_lapses_at {
            Some(demand_lapses_at) if !has_demand_lapsed => demand_lapses_at.min(member.next_heartbeat_at),
            _ => member.next_heartbeat_at,
        };
        let delay = wake_at.saturating_sub(clock.monotonic());
        Ok(if has_all_leaders { delay } else { delay.min(LEADER_REFRESH_INTERVAL) })
    }

    /// Returns the number of partitions of all topics.
    fn partition_count(&self) -> usize {
        let view = self.network.view();
        let topics = self.config.topics.iter().filter_map(|name| view.topics.get(name.as_str()));
        topics.map(|topic| topic.partitions.len()).sum()
    }

    /// Sends a heartbeat and applies its assignment. With member epoch 0, this joins the group. With `unsubscribes`,
    /// the member gives up its partitions but stays in the group.
    async fn send_heartbeat(&self, member: &mut ShareMembership, unsubscribes: bool) -> Result<()> {
        // A member cannot join with an empty subscription.
        let unsubscribes = unsubscribes && member.epoch != 0;

        if member.epoch == 0 {
            for topic in &self.config.topics {
                // Look each topic up first, so that an error identifies the topic.
                let auto_create = true;
                self.network
                    .topic(&Arc::from(topic.as_str()), auto_create, self.network.config().request_timeout)
                    .await?;
            }
            if !member.is_group_configured {
                // An older cluster rejects the group's configs with an error that hides the cause.
                self.network.any_connection().await?.version(ApiKey::ShareGroupHeartbeat)?;
                let configs = start::prepare_group(&self.network, &self.config).await?;
                let mut state = self.state.lock();
                state.delivery_limit.configured = configs.delivery_limit;
                state.delivery_limit.has_group_dead_letters = configs.has_dead_letters;
                state.reads_committed = configs.reads_committed;
                member.is_group_configured = true;
            }
        }

        let subscribed_topics = if unsubscribes { &BTreeSet::new() } else { &self.config.topics };
        let topics = subscribed_topics.iter().map(|name| Str::from(name.as_str()));
        let sends_subscription = member.epoch == 0 || unsubscribes != member.is_unsubscribed;
        let request = ShareGroupHeartbeatRequest {
            group_id: Str::from(self.config.group_id.as_str()),
            member_id: Str::from(self.member_id.as_str()),
            member_epoch: member.epoch,
            subscribed_topic_names: sends_subscription.then(|| topics.collect()),
            ..Default::default()
        };

        let coordinator = self.network.coordinator(&self.config.group_id).await?;
        let exchange = async {
            let connection = self.network.connection_for(coordinator, BrokerConnectionPurpose::Group).await?;
            connection.call(&request).await
        };
        let response = exchange.await.inspect_err(|error| {
            if error.wants_metadata() {
                self.network.forget_coordinator(&self.config.group_id);
            }
        })?;

        match response.error_code {
            ErrorCode::NONE => {}
            ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID if member.epoch != 0 => {
                tracing::info!("group {} has removed this member; rejoining", self.config.group_id);
                member.epoch = 0;
                return Ok(());
            }
            code => {
                if matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
                    self.network.forget_coordinator(&self.config.group_id);
                }
                let context = format!("share group {}", self.config.group_id);
                return Err(ClientError::with_message(code, context, response.error_message.as_deref())
                    .for_request(ApiKey::ShareGroupHeartbeat));
            }
        }

        member.epoch = response.member_epoch;
        let was_unsubscribed = std::mem::replace(&mut member.is_unsubscribed, unsubscribes);
        if unsubscribes && !was_unsubscribed {
            self.state.lock().first_fetch_at = None;
        }
        let interval = Duration::from_millis(u64::try_from(response.heartbeat_interval_ms).unwrap_or(0));
        member.next_heartbeat_at = self.network.connector().clock.monotonic() + interval;

        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            let partitions = topics.flat_map(|topic| {
                topic.partitions.into_iter().map(move |index| PartitionId { topic_id: topic.topic_id, index })
            });
            self.state.lock().assigned = Arc::new(partitions.collect());
            self.wake_tasks();
        }
        Ok(())
    }

    /// Starts any missing readers for the brokers that lead assigned partitions. Returns whether all leaders are known.
    async fn start_missing_readers(self: &Arc<Self>) -> Result<bool> {
        let is_stale = std::mem::take(&mut self.state.lock().are_leaders_stale);
        let mut leaders = self.leaders();
        if is_stale || leaders.values().any(Option::is_none) {
            let topics: Vec<Arc<str>> = self.config.topics.iter().map(|topic| Arc::from(topic.as_str())).collect();
            self.network.refresh(MetadataRequestScope::Topics(&topics)).await?;
            leaders = self.leaders();
            self.wake_tasks();
        }

        let nodes: BTreeSet<NodeId> = leaders.values().copied().flatten().collect();
        let mut state = self.state.lock();
        for node in nodes {
            if !state.is_closing_or_failed() && state.readers.get(&node).is_none_or(JoinHandle::is_finished) {
                state.readers.insert(node, reader::start(self, node));
            }
        }
        Ok(leaders.values().all(Option::is_some))
    }

    /// Returns the leader of each assigned partition, or `None` where it is unknown.
    pub(super) fn leaders(&self) -> BTreeMap<PartitionId, Option<NodeId>> {
        let view = self.network.view();
        let assigned = self.state.lock().assigned.clone();
        let leader = |partition: &PartitionId| {
            let topic = view.topics.values().find(|known| known.id == partition.topic_id)?;
            topic.partitions.get(usize::try_from(partition.index).ok()?)?.leader
        };
        assigned.iter().map(|partition| (*partition, leader(partition))).collect()
    }

    async fn leave(&self, member: &ShareMembership) {
        if member.epoch == 0 {
            return;
        }

        let request = ShareGroupHeartbeatRequest {
            group_id: Str::from(self.config.group_id.as_str()),
            member_id: Str::from(self.member_id.as_str()),
            member_epoch: LEAVE_EPOCH,
            ..Default::default()
        };

        let leaving = async {
            let coordinator = self.network.coordinator(&self.config.group_id).await?;
            self.network.connection_for(coordinator, BrokerConnectionPurpose::Group).await?.call(&request).await
        };
        tokio::select! {
            left = leaving => if let Err(error) = left {
                tracing::debug!(%error, "the group learns by its session timeout that this member has left");
            },
            () = self.network.connector().clock.sleep(LEAVE_TIMEOUT) => {}
        }
    }
}
