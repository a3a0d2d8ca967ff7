//! Network driver between the membership state machine ([`member`](super::member)) and the group coordinator.
//!
//! One task sends the member's requests, feeds it the responses, and runs its timers. The coordinator may delay
//! JoinGroup and SyncGroup responses, and it serves each connection's requests in order. These two requests therefore
//! use a dedicated connection, so that they do not block heartbeats, commits and LeaveGroup.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use strandline_common::ids::{TopicPartition, Uuid};
use strandline_common::random;
use strandline_connection::Connection;
use strandline_network::config::ConsumerConfig;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{self, CommittedOffset, ConsumerGroupMetadata};
use strandline_network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};
use strandline_protocol::embedded::read_assignment;
use strandline_protocol::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroupMember,
};
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use strandline_protocol::{ErrorCode, Str};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::member::classic::ClassicMember;
use super::member::consumer::ConsumerMember;
use super::member::plan::{GroupAssignmentInput, GroupAssignmentResult};
use super::member::{
    CommitErrorAction, GroupMemberConfig, GroupMemberEffects, GroupMemberRequest, GroupMemberResponse, GroupMembership,
    OutgoingMemberRequest,
};
use crate::{ClientError, Result};

/// How long a join may take before a warning lists the group's other members.
const SLOW_JOIN_THRESHOLD: Duration = Duration::from_millis(1500);
/// How long a commit waits for a rebalance to finish.
const COMMIT_REBALANCE_TIMEOUT: Duration = Duration::from_secs(2);

/// A consumer's membership in its group.
#[derive(Debug)]
pub(super) struct GroupMembershipDriver {
    pub(super) shared: Arc<SharedGroupState>,
    task: Option<JoinHandle<()>>,
}

/// State shared by the consumer, its commits and the driver task.
#[derive(Debug)]
pub(super) struct SharedGroupState {
    network: Arc<NetworkClient>,
    config: Arc<ConsumerConfig>,
    group: Arc<str>,
    state: Mutex<MembershipDriverState>,
    /// The connection that carries the heartbeats, until the driver task has seen it close.
    heartbeat_connection: Mutex<Option<Arc<Connection>>>,
    /// Wakes the driver task.
    driver_wakeup: Notify,
    /// Wakes the caller.
    caller_wakeup: Arc<Notify>,
}

#[derive(Debug)]
struct MembershipDriverState {
    member: Box<dyn GroupMembership>,
    /// Requests waiting for the driver task to send them.
    unsent_requests: Vec<OutgoingMemberRequest>,
    wake_at: Option<Duration>,
}

impl GroupMembershipDriver {
    /// Creates the member, which joins with the first poll.
    ///
    /// # Errors
    /// The errors of [`GroupMemberConfig::new`].
    pub(super) fn new(
        network: Arc<NetworkClient>,
        config: Arc<ConsumerConfig>,
        group: &str,
        caller_wakeup: Arc<Notify>,
    ) -> Result<GroupMembershipDriver> {
        let settings = GroupMemberConfig::new(&config, group, random::value())?;
        let member: Box<dyn GroupMembership> = if config.uses_consumer_protocol {
            Box::new(ConsumerMember::new(settings, Uuid::random().to_string()))
        } else {
            Box::new(ClassicMember::new(settings))
        };

        let state = Mutex::new(MembershipDriverState { member, unsent_requests: Vec::new(), wake_at: None });
        let shared_state = SharedGroupState {
            network,
            config,
            group: group.into(),
            state,
            heartbeat_connection: Mutex::default(),
            driver_wakeup: Notify::new(),
            caller_wakeup,
        };
        Ok(GroupMembershipDriver { shared: Arc::new(shared_state), task: None })
    }

    /// Advances the membership during a poll: see [`GroupMembership::poll`].
    pub(super) fn poll(&mut self, topics: Option<&BTreeSet<String>>, view: &MetadataSnapshot) -> GroupMemberEffects {
        if self.task.as_ref().is_none_or(JoinHandle::is_finished) {
            self.task = Some(self.shared.network.spawn(self.shared.clone().run()));
        }
        self.shared.handle_event(|member, now| member.poll(topics, view, now))
    }

    /// Leaves the group and waits until the member has left or a background task has failed.
    pub(super) async fn leave(&self, reason: &'static str) {
        self.shared.handle_event(|member, now| member.leave(reason, now));
        while !self.shared.state.lock().member.has_left() && self.shared.network.supervisor().failure().is_none() {
            self.shared.caller_wakeup.notified().await;
        }
    }

    /// Aborts the driver task, so that no more requests are sent.
    pub(super) fn stop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

/// The outcome of an [`OutgoingMemberRequest`].
struct CompletedMemberRequest {
    ticket: u64,
    response: Result<GroupMemberResponse>,
}

impl SharedGroupState {
    /// Passes an event to the member and queues the resulting requests for the driver task.
    fn handle_event(
        &self,
        event: impl FnOnce(&mut dyn GroupMembership, Duration) -> GroupMemberEffects,
    ) -> GroupMemberEffects {
        self.handle_event_with(|member, now| ((), event(member, now))).1
    }

    /// Like [`SharedGroupState::handle_event`], for an event that also returns a value.
    fn handle_event_with<T>(
        &self,
        event: impl FnOnce(&mut dyn GroupMembership, Duration) -> (T, GroupMemberEffects),
    ) -> (T, GroupMemberEffects) {
        let now = self.network.connector().clock.monotonic();
        let mut state = self.state.lock();
        let (result, mut effects) = event(&mut *state.member, now);

        // Wake the background task only if it has requests to send, or its timer must fire sooner.
        let is_earlier = effects.wake_at.is_some_and(|at| state.wake_at.is_none_or(|before| at < before));
        state.wake_at = effects.wake_at;
        state.unsent_requests.append(&mut effects.requests);
        let has_work = is_earlier || !state.unsent_requests.is_empty();
        drop(state);

        if has_work {
            self.driver_wakeup.notify_one();
        }
        (result, effects)
    }

    /// Records that the caller has entered `poll`.
    pub(super) fn on_poll_start(&self) {
        self.state.lock().member.idle_since(None);
    }

    /// Records that the caller has returned from `poll`.
    pub(super) fn on_poll_end(&self) {
        self.state.lock().member.idle_since(Some(self.network.connector().clock.monotonic()));
    }

    /// Returns the topics to watch for partition changes: see [`GroupMembership::watched_topics`].
    pub(super) fn watched_topics(&self) -> Vec<String> {
        self.state.lock().member.watched_topics()
    }

    /// Returns the identity for commits.
    pub(super) fn committer(&self) -> ConsumerGroupMetadata {
        self.state.lock().member.committer()
    }

    /// Drives the membership state machine: sends its requests, and feeds it their responses and its timer events.
    async fn run(self: Arc<Self>) {
        let clock = self.network.connector().clock.clone();
        let mut pending = FuturesUnordered::new();
        loop {
            let (outgoing, wake_at) = {
                let mut state = self.state.lock();
                (std::mem::take(&mut state.unsent_requests), state.wake_at)
            };
            pending.extend(outgoing.into_iter().map(|outgoing| self.send_request(outgoing)));

            let wake = async {
                match wake_at {
                    Some(at) => clock.sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(CompletedMemberRequest { ticket, response }) = pending.next() => {
                    self.handle_event(|member, now| member.on_response(ticket, response, now));
                }
                () = wake => {
                    self.handle_event(|member, now| member.wake(now));
                }
                () = self.wait_for_disconnect() => {
                    self.handle_event(|member, now| member.on_disconnect(now));
                }
                () = self.driver_wakeup.notified() => continue,
            }
            self.caller_wakeup.notify_one();
        }
    }

    /// Waits until the current heartbeat connection closes.
    async fn wait_for_disconnect(&self) {
        let connection = self.heartbeat_connection.lock().clone();
        let Some(connection) = connection else { return std::future::pending().await };

        connection.closed().await;
        self.heartbeat_connection.lock().take_if(|current| Arc::ptr_eq(current, &connection));
    }

    async fn send_request(&self, outgoing: OutgoingMemberRequest) -> CompletedMemberRequest {
        let OutgoingMemberRequest { ticket, request } = outgoing;
        let timeout = self.network.config().request_timeout;
        let response = match request {
            GroupMemberRequest::Join(request) => self.join(ticket, &request).await.map(GroupMemberResponse::Join),
            GroupMemberRequest::Assign(plan) => self.assign(&plan).await.map(GroupMemberResponse::Assigned),
            GroupMemberRequest::Sync(request) => self
                .call_coordinator(ticket, BrokerConnectionPurpose::Join, |_| request, timeout)
                .await
                .map(GroupMemberResponse::Sync),
            GroupMemberRequest::Heartbeat(request) => {
                let timeout = timeout.min(self.config.session_timeout);
                self.call_coordinator(ticket, BrokerConnectionPurpose::Group, |_| request, timeout)
                    .await
                    .map(GroupMemberResponse::Heartbeat)
            }
            GroupMemberRequest::Leave(leave) => self
                .call_coordinator(ticket, BrokerConnectionPurpose::Group, |version| leave.request(version), timeout)
                .await
                .map(GroupMemberResponse::Leave),
            GroupMemberRequest::ConsumerHeartbeat(request) => self
                .call_coordinator(ticket, BrokerConnectionPurpose::Group, |_| request, timeout)
                .await
                .map(GroupMemberResponse::ConsumerHeartbeat),
        };
        self.observe_response(&response);
        CompletedMemberRequest { ticket, response }
    }

    /// Invalidates the cached coordinator if the response requires it, and logs persistent failures.
    fn observe_response(&self, response: &Result<GroupMemberResponse>) {
        let code = match response {
            Ok(response) => response.code(),
            Err(error) => {
                // Connection failures are logged separately.
                tracing::debug!(group = %self.group, %error, "a request of a member has failed");
                return;
            }
        };

        if matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
            self.network.forget_coordinator(&self.group);
        }

        let subject = format!("group {}", self.group);
        match code {
            ErrorCode::NONE => self.network.connection_errors().record_recovery(&subject),
            code if code.retriable() => self.network.record_error(&subject, &ClientError::kafka(code, &*subject)),
            code => tracing::debug!(group = %self.group, %code, "the coordinator has refused a request of a member"),
        }
    }

    async fn coordinator(&self, purpose: BrokerConnectionPurpose) -> Result<Arc<Connection>> {
        let node = self.network.coordinator(&self.group).await?;
        let connection = self.network.connection_for(node, purpose).await;
        let connection = connection.inspect_err(|_| self.network.forget_coordinator(&self.group))?;

        if purpose == BrokerConnectionPurpose::Group {
            *self.heartbeat_connection.lock() = Some(connection.clone());
        }
        Ok(connection)
    }

    async fn call_coordinator<R: strandline_protocol::Request>(
        &self,
        ticket: u64,
        purpose: BrokerConnectionPurpose,
        request: impl FnOnce(i16) -> R,
        timeout: Duration,
    ) -> Result<R::Response> {
        let connection = self.coordinator(purpose).await?;
        self.call_on_connection(&connection, ticket, request, timeout).await
    }

    async fn call_on_connection<R: strandline_protocol::Request>(
        &self,
        connection: &Connection,
        ticket: u64,
        request: impl FnOnce(i16) -> R,
        timeout: Duration,
    ) -> Result<R::Response> {
        let version = connection.version(R::KEY)?;
        if !self.state.lock().member.send(ticket) {
            return Err(ClientError::Closed("membership"));
        }
        let response = connection.call_at(&request(version), version, timeout).await;
        response.inspect_err(|_| self.network.forget_coordinator(&self.group))
    }

    async fn join(&self, ticket: u64, request: &JoinGroupRequest) -> Result<JoinGroupResponse> {
        // Open the heartbeat connection too, because it is needed as soon as the member has joined.
        let (connection, _) = tokio::join!(
            self.coordinator(BrokerConnectionPurpose::Join),
            self.coordinator(BrokerConnectionPurpose::Group)
        );
        let mut connection = connection?;

        if connection.in_flight() > 0 {
            // An earlier JoinGroup is still in flight and would block this one.
            connection.close("JoinGroup is sent again");
            connection = self.coordinator(BrokerConnectionPurpose::Join).await?;
        }

        // The coordinator responds once all members have joined, or after the rebalance timeout.
        let timeout = self.config.max_poll_interval.max(self.network.config().request_timeout) + Duration::from_secs(5);
        let log_if_slow = async {
            self.network.connector().clock.sleep(SLOW_JOIN_THRESHOLD).await;
            self.log_awaited_members(&request.member_id).await;
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            response = self.call_on_connection(&connection, ticket, |_| request.clone(), timeout) => response,
            never = log_if_slow => match never {},
        }
    }

    /// Computes the assignment for the whole group. Only the group leader calls this.
    async fn assign(&self, plan: &GroupAssignmentInput) -> Result<GroupAssignmentResult> {
        let topics: Vec<Arc<str>> = plan.topics().into_iter().map(Arc::from).collect();
        let view = self
            .network
            .refresh_with_auto_create(MetadataRequestScope::Topics(&topics), self.config.allow_auto_create)
            .await?;
        if plan.keeps_assignment() {
            return Ok(plan.keep_assignment(&self.assigned_partitions().await));
        }

        let count = |name: &Arc<str>| Some((name.to_string(), view.topics.get(name)?.partitions.len()));
        Ok(plan.assign(topics.iter().filter_map(count).collect()))
    }

    /// Returns the partitions that are assigned to any member. If they are unknown, returns none, so that the leader
    /// rebalances instead of leaving partitions unread.
    async fn assigned_partitions(&self) -> BTreeSet<TopicPartition> {
        let described = self.describe().await.unwrap_or_else(|error| {
            tracing::info!(%error, "could not read the assignment of group {}: rebalancing", self.group);
            DescribeGroupsResponse::default()
        });

        let members = described.groups.into_iter().flat_map(|group| group.members);
        members.flat_map(|member| read_assignment(member.member_assignment).unwrap_or_default()).collect()
    }

    async fn describe(&self) -> Result<DescribeGroupsResponse> {
        let coordinator = self.network.coordinator(&self.group).await?;
        let connection = self.network.connection(coordinator).await?;
        let request = DescribeGroupsRequest { groups: vec![Str::from(&*self.group)], ..Default::default() };
        connection.call(&request).await
    }

    /// Logs the group's other members, to explain a slow join.
    async fn log_awaited_members(&self, own_id: &str) {
        let Ok(described) = self.describe().await else { return };

        let display_name = |member: &DescribedGroupMember| match &*member.client_id {
            "" => member.member_id.to_string(),
            client => client.to_owned(),
        };

        let members = described.groups.iter().flat_map(|group| &group.members);
        let others = members.filter(|member| *member.member_id != *own_id);
        let others: Vec<_> = others
            .map(|member| format!("{} at {}", display_name(member), member.client_host.trim_start_matches('/')))
            .collect();

        if !others.is_empty() {
            tracing::warn!(
                "group {} is rebalancing and waits for its other members to poll ({}), or, if it is new, for more members to join \
                 (group.initial.rebalance.delay.ms): close any unused consumer. A member whose \
                 process has exited is removed after its session.timeout.ms at the latest",
                self.group,
                others.join(", ")
            );
        }
    }

    /// Commits a member's offsets, retrying for up to `within`. `committer` is the member's identity at the time the
    /// offsets were taken.
    ///
    /// # Errors
    /// Same as [`offsets::commit`]. Fails immediately if the member was removed from its group.
    pub(super) async fn commit(
        &self,
        mut committer: ConsumerGroupMetadata,
        offsets: &HashMap<TopicPartition, CommittedOffset>,
        within: Duration,
    ) -> Result<()> {
        let clock = &self.network.connector().clock;
        let started_at = clock.monotonic();
        while !offsets.is_empty() {
            self.check_membership()?;
            let remaining = (started_at + within).saturating_sub(clock.monotonic());
            let Err(error) = offsets::commit(&self.network, &committer, offsets, remaining).await else { break };

            let waited = clock.monotonic() - started_at;
            match self.on_commit_rejected(&committer, offsets, error.clone()) {
                CommitErrorAction::Refused(error) => return Err(error),
                CommitErrorAction::Repeat(current) if waited < within => committer = current,
                CommitErrorAction::RepeatLater if waited < within.min(COMMIT_REBALANCE_TIMEOUT) => {
                    clock.sleep(self.config.retry.initial).await;
                }
                CommitErrorAction::Repeat(_) | CommitErrorAction::RepeatLater => {
                    return Err(offsets::with_commit_advice(error));
                }
            }
        }
        Ok(())
    }

    /// Commits a member's offsets without retrying. After a failure, a later commit includes them.
    ///
    /// # Errors
    /// The errors of [`SharedGroupState::commit`].
    pub(super) async fn commit_once(
        &self,
        committer: &ConsumerGroupMetadata,
        offsets: &HashMap<TopicPartition, CommittedOffset>,
    ) -> Result<()> {
        self.check_membership()?;
        let committed = offsets::commit_once(&self.network, committer, offsets).await;
        committed.inspect_err(|error| drop(self.on_commit_rejected(committer, offsets, error.clone())))
    }

    fn check_membership(&self) -> Result<()> {
        self.state.lock().member.removal_error().map_or(Ok(()), Err)
    }

    fn on_commit_rejected(
        &self,
        committer: &ConsumerGroupMetadata,
        offsets: &HashMap<TopicPartition, CommittedOffset>,
        error: ClientError,
    ) -> CommitErrorAction {
        let partitions: Vec<_> = offsets.keys().collect();
        self.handle_event_with(|member, now| member.on_commit_rejected(committer, &partitions, error, now)).0
    }
}

impl Drop for GroupMembershipDriver {
    fn drop(&mut self) {
        self.stop();
    }
}
