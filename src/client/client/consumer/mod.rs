//! The consumer, which reads record batches from manually assigned or group-assigned partitions.
//!
//! | module | contents |
//! |---|---|
//! | `topics` | the subscribed topics, by name or by pattern |
//! | `subscription` | I/O-free state for each assigned partition's position and buffered records |
//! | `locate` | resolving positions: from commits, by timestamp, or by validation after a leader change |
//! | `positions` | seeking, pausing, and querying positions |
//! | `fetcher`, `session`, `fetch_size` | prefetching, fetch sessions, and adaptive fetch sizes |
//! | `whole_topics` | reading all partitions of topics without a group |
//! | `idle` | diagnosing a consumer that receives no records |
//! | [`batch`] | fetched record batches: [`FetchedBatch`] |
//! | `member` | I/O-free group membership state machines, for both protocols |
//! | `group` | the task that sends a member's requests |
//! | `rebalance` | advancing the membership on each poll |
//! | `commit` | explicit, periodic and pre-revoke offset commits |
//! | `uncommitted` | detecting offsets that would skip the input of an aborted transaction |
//! | `metrics` | counters and lag: [`ConsumerMetrics`] |
//! | `end_offsets` | keeping the lag of stalled partitions current |
//! | [`assignor`] | partition assignment strategies |
//! | `protocol` | encoding of subscriptions and assignments |
//!
//! All slow work runs in the background on the runtime. [`Consumer::poll`] returns prefetched records and rebalance
//! events. Revoked partitions are reported by one poll and removed by the next, so that the caller can commit in
//! between.

pub mod assignor;
pub mod batch;
mod commit;
mod end_offsets;
mod fetch_size;
mod fetcher;
mod group;
mod idle;
mod locate;
#[doc(hidden)]
pub mod member;
mod metrics;
mod positions;
mod protocol;
mod rebalance;
mod session;
mod subscription;
mod topics;
mod uncommitted;
mod whole_topics;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use regex::Regex;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_config::ConfigValues;
use strandline_network::NetworkClient;
use strandline_network::config::{ConsumerConfig, NetworkConfig};
use strandline_network::offsets::{self, CommittedOffset, EARLIEST, IsolationLevel, ListedOffset};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use self::whole_topics::WholeTopic;
use crate::open_transactions::{self, BlockedPartitions, OpenTransactionWatch};
use crate::{ClientError, ConnectionFactory, Result};

pub use batch::FetchedBatch;
use commit::PreRevokeCommitTask;
use fetcher::Fetcher;
use group::GroupMembershipDriver;
use idle::ConsumerIdleTracker;
pub use metrics::{ConsumerMetrics, ReadAhead};
use rebalance::ConsumerPollGuard;
use subscription::{Assignment, ConsumerPosition};
use topics::{Subscription, TopicPattern};
pub use uncommitted::UncommittedRecords;

/// How often polls check for partitions that an open transaction blocks.
const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A change to a consumer's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebalanceEvent {
    /// These partitions were assigned.
    Assigned(Vec<TopicPartition>),
    /// These partitions are removed by the next poll; until then their offsets can be committed.
    Revoked(Vec<TopicPartition>),
    /// These partitions were lost, and may already belong to another member.
    Lost(Vec<TopicPartition>),
}

/// The result of a poll.
#[derive(Debug, Default)]
pub struct PollResult {
    /// Rebalance events. If there are any, `batches` is empty.
    pub events: Vec<RebalanceEvent>,
    /// The fetched record batches.
    pub batches: Vec<FetchedBatch>,
}

/// Reads records from a cluster's partitions.
#[derive(Debug)]
pub struct Consumer {
    network: Arc<NetworkClient>,
    config: Arc<ConsumerConfig>,
    assignment: Arc<Mutex<Assignment>>,
    caller_wakeup: Arc<Notify>,
    fetcher: Fetcher,
    subscription: Subscription,
    /// The subscribed topics for which a poll has returned an authorization error.
    denied_topics: BTreeSet<String>,
    group: Option<GroupMembershipDriver>,
    /// Partitions that a poll has reported as revoked. The next poll removes them.
    revoked: Vec<TopicPartition>,
    /// The in-progress commit that precedes a revocation. While it runs, polls return no records but still honor their
    /// timeout.
    pre_revoke_commit: Option<PreRevokeCommitTask>,
    /// Topics that are read in full without a group.
    whole_topics: Vec<WholeTopic>,
    /// The earliest monotonic time at which the metadata of the `whole_topics` topics may be refreshed again.
    next_topic_refresh: Duration,
    /// Rebalance events that are held back until the pre-revoke commit has ended.
    deferred_events: Vec<RebalanceEvent>,
    /// The monotonic time of the next auto-commit.
    next_commit_at: Duration,
    /// Held by the commit in progress, so that an older commit cannot arrive after a newer one.
    commit_lock: Arc<tokio::sync::Mutex<commit::CommitMetadata>>,
    idle_tracker: ConsumerIdleTracker,
    transaction_watch: OpenTransactionWatch,
    /// The monotonic time at which a poll next checks for open transactions.
    next_transaction_check: Duration,
    /// The task that [`Consumer::track_lag`] has started.
    lag_tracker: Option<JoinHandle<()>>,
    is_closed: bool,
}

impl Consumer {
    /// Creates a consumer from configuration `values` in
    /// [`ConfigScope::Consumer`](strandline_config::ConfigScope::Consumer). Connections are opened lazily, by the first
    /// request.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for invalid values.
    pub fn new(connector: ConnectionFactory, values: &ConfigValues) -> Result<Consumer> {
        Consumer::with_offset_retention(connector, values, None)
    }

    /// Like [`Consumer::new`], but asks the brokers to keep the committed offsets for `offset_retention`.
    pub(crate) fn with_offset_retention(
        connector: ConnectionFactory,
        values: &ConfigValues,
        offset_retention: Option<Duration>,
    ) -> Result<Consumer> {
        let config = Arc::new(ConsumerConfig::new(values)?);
        let network_config = NetworkConfig { offset_retention, ..NetworkConfig::new(&connector, values)? };
        let network = NetworkClient::new(connector, network_config);

        let assignment = Arc::new(Mutex::new(Assignment::default()));
        let caller_wakeup = Arc::new(Notify::new());
        // If a background task panics, wake a blocked caller so that it sees the failure.
        let waiting_call = caller_wakeup.clone();
        network.supervisor().on_failure(move |_| waiting_call.notify_one());

        let group = config
            .group_id
            .as_deref()
            .map(|id| GroupMembershipDriver::new(network.clone(), config.clone(), id, caller_wakeup.clone()))
            .transpose()?;
        let fetcher = Fetcher::new(network.clone(), config.clone(), assignment.clone(), caller_wakeup.clone());
        let next_commit_at = network.connector().clock.monotonic() + config.auto_commit.unwrap_or_default();
        Ok(Consumer {
            network,
            assignment,
            caller_wakeup,
            fetcher,
            subscription: Subscription::None,
            denied_topics: BTreeSet::new(),
            group,
            revoked: Vec::new(),
            pre_revoke_commit: None,
            whole_topics: Vec::new(),
            next_topic_refresh: Duration::ZERO,
            deferred_events: Vec::new(),
            next_commit_at,
            commit_lock: Arc::default(),
            idle_tracker: ConsumerIdleTracker::default(),
            transaction_watch: OpenTransactionWatch::default(),
            next_transaction_check: Duration::ZERO,
            lag_tracker: None,
            is_closed: false,
            config,
        })
    }

    /// Returns the consumer's configuration.
    pub fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    /// Returns the consumer's network client.
    pub fn network(&self) -> &Arc<NetworkClient> {
        &self.network
    }

    /// Returns the consumer's metrics.
    pub fn metrics(&self) -> Arc<ConsumerMetrics> {
        self.fetcher.metrics.clone()
    }

    /// Keeps the lag current even in partitions that are not being fetched, until the consumer is closed.
    pub fn track_lag(&mut self) {
        self.lag_tracker.get_or_insert_with(|| self.network.spawn(end_offsets::track(self.fetcher.clone())));
    }

    fn now(&self) -> Duration {
        self.network.connector().clock.monotonic()
    }

    /// Subscribes to these topics, whose partitions are shared with the other members of `group.id`.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] without `group.id`, or after [`Consumer::assign`].
    pub fn subscribe(&mut self, topics: impl IntoIterator<Item = impl Into<String>>) -> Result<()> {
        self.set_group_subscription(Subscription::Topics(Arc::new(topics.into_iter().map(Into::into).collect())))
    }

    /// Subscribes to all topics whose whole name matches, including topics that are created later.
    ///
    /// # Errors
    /// The errors of [`Consumer::subscribe`], or an error for an invalid pattern.
    pub fn subscribe_pattern(&mut self, pattern: &str) -> Result<()> {
        let regex = |text: &str| Regex::new(text).map_err(|error| ClientError::invalid(error.to_string()));
        // The pattern is first compiled without the anchors, so that an error message quotes the user's text.
        regex(pattern)?;
        let whole = regex(&format!("^(?:{pattern})$"))?;
        self.set_group_subscription(Subscription::Pattern(TopicPattern::new(whole, self.config.exclude_internal)))
    }

    fn set_group_subscription(&mut self, subscription: Subscription) -> Result<()> {
        self.check_open()?;
        if self.group.is_none() {
            return Err(ClientError::invalid(
                "group.id is not set: set it to subscribe to topics, or assign partitions",
            ));
        }
        if matches!(self.subscription, Subscription::Assigned) {
            return Err(ClientError::invalid("partitions were assigned: unsubscribe before subscribing to topics"));
        }

        self.subscription = subscription;
        self.denied_topics.clear();
        self.whole_topics.clear();
        Ok(())
    }

    /// Reads exactly these partitions, without group assignment.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] after [`Consumer::subscribe`].
    pub fn assign(&mut self, partitions: impl IntoIterator<Item = TopicPartition>) -> Result<()> {
        self.check_open()?;
        if self.subscription.is_shared() {
            return Err(ClientError::invalid("topics are subscribed to: unsubscribe before assigning partitions"));
        }
        self.subscription = Subscription::Assigned;
        self.whole_topics.clear();
        self.assignment.lock().set(partitions);
        self.fetcher.start_requests();
        Ok(())
    }

    /// Like [`Consumer::assign`], starting at these offsets, or at the first record if the offset is `None`, regardless
    /// of `auto.offset.reset`. Partitions that were already assigned keep their positions.
    ///
    /// # Errors
    /// The errors of [`Consumer::assign`], and [`ClientError::Invalid`] for a negative offset.
    pub fn assign_from(
        &mut self,
        partitions: impl IntoIterator<Item = (TopicPartition, Option<Offset>)>,
    ) -> Result<()> {
        self.check_open()?;
        if self.subscription.is_shared() {
            return Err(ClientError::invalid("topics are subscribed to: unsubscribe before assigning partitions"));
        }
        let partitions: Vec<_> = partitions.into_iter().collect();
        if let Some((name, offset)) = partitions.iter().find(|(_, offset)| offset.is_some_and(|offset| offset < 0)) {
            let offset = offset.unwrap_or_default();
            return Err(ClientError::invalid(format!("the offset of {name} is {offset}: it must be at least 0")));
        }

        self.subscription = Subscription::Assigned;
        {
            // The lock is held throughout, so that no position is looked up in between.
            let mut assignment = self.assignment.lock();
            let already_assigned = assignment.names();
            assignment.set(partitions.iter().map(|(name, _)| name.clone()));
            for (name, offset) in partitions.iter().filter(|(name, _)| !already_assigned.contains(name)) {
                assignment.seek(name, offset.map_or(ConsumerPosition::Reset(EARLIEST), ConsumerPosition::At));
            }
        }
        self.fetcher.start_requests();
        Ok(())
    }

    /// Stops reading, and leaves the group. Commits first if auto-commit is enabled.
    pub fn unsubscribe(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.subscription.is_shared() {
                self.commit_before_revoke().await;
                self.leave("unsubscribed").await;
            }
            self.subscription = Subscription::None;
            self.whole_topics.clear();
            self.assignment.lock().clear();
        })
    }

    fn check_open(&self) -> Result<()> {
        if self.is_closed {
            return Err(ClientError::Closed("consumer"));
        }
        self.network.supervisor().failure().map_or(Ok(()), |cause| Err(ClientError::panicked(&cause)))
    }

    /// Returns the group membership, unless the partitions are assigned manually.
    fn active_group(&self) -> Option<&GroupMembershipDriver> {
        if self.subscription.is_shared() { self.group.as_ref() } else { None }
    }

    /// Returns the subscribed topics; for a pattern, the topics that match now.
    pub fn subscription(&self) -> BTreeSet<String> {
        BTreeSet::clone(&self.subscription.topics(&self.network.view()))
    }

    /// Returns the partitions that are assigned now.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.assignment.lock().names()
    }

    /// Waits up to `timeout` for records or a rebalance. Returns at most `max_records` records, which defaults to
    /// `max.poll.records`, and decompresses about 16 MiB at most.
    ///
    /// Dropping the future loses no record.
    ///
    /// # Errors
    /// Non-retriable errors, such as an authorization failure, a corrupt batch or no offset to start from. The consumer
    /// remains usable.
    pub fn poll(&mut self, max_records: Option<usize>, timeout: Duration) -> BoxFuture<'_, Result<PollResult>> {
        Box::pin(async move {
            self.check_open()?;
            if matches!(self.subscription, Subscription::None) {
                return Err(ClientError::invalid(
                    "this consumer has no topics: subscribe to some, or assign partitions, before polling",
                ));
            }

            let member = self.active_group();
            let _poll_guard = member.map(|group| ConsumerPollGuard::begin(&group.shared));
            let max_records = max_records.unwrap_or(self.config.max_poll_records).max(1);
            let deadline = self.now() + timeout;
            loop {
                self.fetcher.metrics.record_poll();
                self.auto_commit();
                self.assign_new_partitions();
                self.check_open_transactions();
                if self.subscription.is_shared() {
                    let events = self.advance_membership()?;
                    if !events.is_empty() {
                        return Ok(PollResult { events, batches: Vec::new() });
                    }
                }

                // Return no records during the last commit before a revocation, because that commit would not cover
                // them.
                let batches =
                    if self.pre_revoke_commit.is_some() { Vec::new() } else { self.take_records(max_records)? };
                // Taking records frees buffer space, so send the next fetch before the caller processes them.
                let wake_at = self.fetcher.start_requests();
                if !batches.is_empty() {
                    self.idle_tracker.on_record();
                    return Ok(PollResult { events: Vec::new(), batches });
                }

                let now = self.now();
                self.handle_empty_poll(now);
                if now >= deadline {
                    return Ok(PollResult::default());
                }

                let wake_at = wake_at.into_iter().chain(self.next_auto_commit()).fold(deadline, Duration::min);
                let wait = wake_at.saturating_sub(now).min(Duration::from_secs(1)).max(Duration::from_millis(1));
                tokio::select! {
                    () = self.caller_wakeup.notified() => {}
                    () = self.network.connector().clock.sleep(wait) => {}
                }
                self.check_open()?;
            }
        })
    }

    /// Logs the open transactions that have blocked a partition for a while.
    fn check_open_transactions(&mut self) {
        let now = self.now();
        if !self.config.read_committed || now < self.next_transaction_check {
            return;
        }
        self.next_transaction_check = now + TRANSACTION_CHECK_INTERVAL;

        let mut blocked = BlockedPartitions::new();
        for partition in self.assignment.lock().iter() {
            if let Some(offset) = partition.blocked_offset() {
                blocked.insert(TopicPartition::clone(&partition.name), offset);
            }
        }
        let due = self.transaction_watch.observe(blocked, now);
        if !due.is_empty() {
            self.network.spawn(open_transactions::warn(self.network.clone(), due));
        }
    }

    /// Takes buffered records, or a pending error. Records that precede a corrupt batch are returned before its error.
    fn take_records(&self, max_records: usize) -> Result<Vec<FetchedBatch>> {
        let mut assignment = self.assignment.lock();
        if let Some(error) = assignment.take_error() {
            return Err(error);
        }
        let batches = assignment.take(max_records, |failures| self.now() + self.config.retry.after(failures));
        if batches.is_empty()
            && let Some(error) = assignment.take_error()
        {
            return Err(error);
        }

        self.fetcher.metrics.record_lag(&assignment, &batches);
        Ok(batches)
    }

    /// Advances the group membership like [`Consumer::poll`] and returns the rebalance events, without waiting or
    /// returning records.
    ///
    /// # Errors
    /// Non-retriable group errors.
    pub fn poll_events(&mut self) -> Result<Vec<RebalanceEvent>> {
        self.check_open()?;
        self.fetcher.metrics.record_poll();
        let Some(group) = self.active_group() else { return Ok(Vec::new()) };
        let _poll_guard = ConsumerPollGuard::begin(&group.shared);
        self.advance_membership()
    }

    /// Returns the group's committed offsets for these partitions, omitting partitions without a committed offset.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] without a group, or an error from the group coordinator.
    pub fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> impl Future<Output = Result<HashMap<TopicPartition, CommittedOffset>>> + Send + use<> {
        let network = self.network.clone();
        let config = self.config.clone();
        let partitions = partitions.to_vec();
        async move {
            let Some(group) = &config.group_id else {
                return Err(ClientError::invalid("group.id is not set: nothing is committed"));
            };
            offsets::committed(&network, group, Some(&partitions), offsets::PendingOffsets::Await, config.api_timeout)
                .await
        }
    }

    /// Looks up an offset for each partition, by time: see [`offsets::list_offsets`].
    ///
    /// # Errors
    /// The errors of [`offsets::list_offsets`].
    pub fn list_offsets(
        &self,
        wanted: &HashMap<TopicPartition, Timestamp>,
    ) -> impl Future<Output = Result<HashMap<TopicPartition, ListedOffset>>> + Send + use<> {
        let network = self.network.clone();
        let config = self.config.clone();
        let wanted = wanted.clone();
        let isolation = IsolationLevel::from_read_committed(config.read_committed);
        async move { offsets::list_offsets(&network, &wanted, isolation, config.api_timeout).await }
    }

    /// Returns the partitions of a topic; waits up to `default.api.timeout.ms` until the topic exists.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::topic`].
    pub async fn partitions(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        let view = self.network.topic(&topic.into(), self.config.allow_auto_create, self.config.api_timeout).await?;
        Ok((0..view.partitions.len()).map(|index| TopicPartition::new(topic, index as i32)).collect())
    }

    /// Commits the positions if auto-commit is enabled, leaves the group, and closes all connections. Takes at most
    /// `timeout`.
    pub fn close(&mut self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.is_closed {
                return;
            }

            let clock = self.network.connector().clock.clone();
            let commit_and_leave = async {
                // Reserve part of the timeout for leaving the group, because the other members wait for that.
                tokio::select! {
                    biased;
                    () = self.commit_before_revoke() => {}
                    () = clock.sleep(timeout.mul_f64(0.8)) => {
                        tracing::warn!("the final offset commit timed out, so messages may be delivered again");
                    }
                }
                if self.subscription.is_shared() {
                    self.leave("the consumer was closed").await;
                }
            };
            tokio::select! {
                () = commit_and_leave => {}
                () = clock.sleep(timeout) => {}
            }

            self.shut_down();
        })
    }

    fn shut_down(&mut self) {
        self.is_closed = true;
        if let Some(lag_tracker) = self.lag_tracker.take() {
            lag_tracker.abort();
        }
        self.pre_revoke_commit = None;
        if let Some(group) = &mut self.group {
            group.stop();
        }
        self.idle_tracker = ConsumerIdleTracker::default();
        // The background tasks end when nothing is assigned.
        self.assignment.lock().clear();
        self.network.close();
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shut_down();
    }
}

fn not_assigned_error(partition: &TopicPartition) -> ClientError {
    ClientError::invalid(format!("{partition} is not assigned to this consumer"))
}

#[cfg(test)]
mod tests;
