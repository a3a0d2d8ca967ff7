//! The queue client: a share group member (KIP-932) that consumes records individually. Requires Kafka 4.2 or later.
//!
//! | module | contents |
//! |---|---|
//! | this module | [`ShareConsumer`]: taking and acknowledging records |
//! | `state` | I/O-free state for prefetched records and the choice of the next message |
//! | `records` | prefetched records, which stay compressed beyond a byte budget |
//! | `member` | heartbeats, the assignment, and starting a reader per leader |
//! | `start` | the start position and isolation level, which are group configs |
//! | `reader` | the task that fetches from and acknowledges to one broker |
//! | `session` | I/O-free share session state, which builds the reader's requests |
//! | `locks` | I/O-free state for this member's record locks |
//! | `releases` | I/O-free state for the backoff of released records |
//! | `delivery_limit` | the rules that keep the group's delivery limit from dropping a record |
//! | `demand` | I/O-free state that decides how many records to prefetch |
//! | `stalls` | the task that warns when a slow message stalls its partition |
//! | `blocked` | the task that warns when an open transaction holds back the queue |
//! | [`redrive`] | sending dead letters back to their topics |
//! | `other_readers` | the warning that other groups receive those records too |
//!
//! A broker locks each record (a "message") for one member, and redelivers it to another member if it is not acknowledged
//! in time. The locks of long-running messages are renewed automatically.

mod blocked;
mod delivery_limit;
mod demand;
mod locks;
mod member;
mod other_readers;
mod reader;
mod records;
pub mod redrive;
mod releases;
mod session;
mod stalls;
mod start;
mod state;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, Uuid};
use strandline_config::ConfigValues;
use strandline_network::NetworkClient;
use strandline_network::config::NetworkConfig;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::consumer::FetchedBatch;
use crate::metrics::QueueSnapshot;
use crate::{ClientError, ConnectionFactory, Result};
use state::ShareConsumerState;

/// How often a waiting caller rechecks whether the group has been joined or a suspect message can be taken.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A topic id and a partition index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct PartitionId {
    topic_id: Uuid,
    index: i32,
}

/// The configuration of a queue.
#[derive(Debug, Clone)]
pub struct ShareConsumerConfig {
    /// The share group.
    pub group_id: String,
    /// The topics.
    pub topics: BTreeSet<String>,
    /// The `share.auto.offset.reset` value to set on the group. If `None`, the group keeps its current value, or gets
    /// `earliest` if it has none.
    pub start: Option<String>,
    /// The `share.isolation.level` value to set on the group. If `None`, the group keeps its current value, or gets
    /// `read_committed` if it has none.
    pub isolation_level: Option<String>,
    /// The maximum number of prefetched records.
    pub max_records: usize,
    /// The maximum size of a fetch response, in bytes.
    pub max_bytes: i32,
    /// How long a broker waits for records before responding.
    pub max_wait: Duration,
}

impl ShareConsumerConfig {
    /// Returns the configuration for a group and its topics.
    pub fn new(group_id: &str, topics: impl IntoIterator<Item = String>) -> ShareConsumerConfig {
        ShareConsumerConfig {
            group_id: group_id.to_owned(),
            topics: topics.into_iter().collect(),
            start: None,
            isolation_level: None,
            max_records: 500,
            max_bytes: 50 << 20,
            max_wait: Duration::from_millis(500),
        }
    }
}

/// The outcome of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareRecordOutcome {
    /// The message succeeded.
    Accept,
    /// The message is redelivered after a backoff, however often it has been released.
    Release,
    /// The message cannot be processed, and the group does not redeliver it.
    Reject,
    /// The member is stopping or has not started the message. The message is released, and Strandline brokers do not count the
    /// delivery.
    HandBack,
    /// The message was written to a dead-letter topic. It is accepted, and Strandline brokers count it as given up.
    DeadLetter,
}

/// A record that is locked for this member.
#[derive(Debug, Clone)]
pub struct ShareConsumerRecord {
    /// The record, as a single-record slice of its batch.
    pub record: FetchedBatch,
    /// The delivery count, including this delivery.
    pub delivery_count: i16,
    /// Whether the record has used half of its delivery attempts. It may be crashing members, so it should be processed
    /// in isolation.
    pub is_suspect: bool,
    /// Whether this is the last delivery attempt. If the record's member crashes, the record is not redelivered,
    /// except as described in [`ShareConsumer::keep_last_deliveries`].
    pub is_last_delivery: bool,
    /// The message's id in this queue.
    pub id: ShareConsumerRecordId,
}

/// The id of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareConsumerRecordId {
    partition: PartitionId,
    offset: Offset,
}

impl ShareConsumerRecordId {
    /// Returns the record's offset.
    pub fn offset(self) -> Offset {
        self.offset
    }
}

/// The result of waiting for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareConsumerPollStatus {
    /// A message has arrived.
    Message,
    /// No message arrived within the idle timeout.
    Nothing,
    /// The queue was closed or stopped.
    Closed,
}

/// Counts of acknowledged messages, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShareRecordOutcomeCounts {
    /// The number of accepted messages, including dead-lettered ones.
    pub accepted: u64,
    /// The number of released messages.
    pub released: u64,
    /// The number of rejected messages, plus the offsets skipped because their batch was corrupt.
    pub rejected: u64,
    /// The number of messages whose acknowledgement came too late or was not confirmed. They may be redelivered.
    pub late: u64,
}

/// A member of a share group. Clones refer to the same member.
#[derive(Debug, Clone)]
pub struct ShareConsumer {
    inner: Arc<ShareConsumerInner>,
}

#[derive(Debug)]
struct ShareConsumerInner {
    network: Arc<NetworkClient>,
    config: ShareConsumerConfig,
    member_id: String,
    state: Mutex<ShareConsumerState>,
    /// Wakes the callers that are waiting for a message.
    record_arrived: Notify,
    /// Wakes the callers that are waiting for the brokers to confirm all acknowledgements.
    acknowledgements_confirmed: Notify,
    /// Whether the member has closed its sessions and left its group. Also set after a panic, so that `close` returns.
    has_left: watch::Sender<bool>,
    /// Incremented to wake the reader and heartbeat tasks after a state change.
    revision: watch::Sender<u64>,
}

/// Counts a caller as waiting for a message until the guard is dropped.
struct ShareConsumerPollGuard<'a>(&'a ShareConsumerInner);

impl ShareConsumer {
    /// Creates a queue. `values` holds the configuration common to all clients. The queue joins its group when the
    /// first message is requested.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for an invalid configuration.
    pub fn new(
        connector: ConnectionFactory,
        values: &ConfigValues,
        config: ShareConsumerConfig,
    ) -> Result<ShareConsumer> {
        let network_config = NetworkConfig::new(&connector, values)?;
        if config.group_id.is_empty() || config.topics.is_empty() {
            return Err(ClientError::invalid("a queue needs a group_id and at least one topic"));
        }

        let inner = ShareConsumerInner {
            network: NetworkClient::new(connector, network_config),
            config,
            member_id: Uuid::random().to_string(),
            state: Mutex::default(),
            record_arrived: Notify::new(),
            acknowledgements_confirmed: Notify::new(),
            has_left: watch::Sender::new(false),
            revision: watch::Sender::new(0),
        };
        let inner = Arc::new(inner);

        let weak = Arc::downgrade(&inner);
        inner.network.supervisor().on_failure(move |cause| {
            if let Some(inner) = weak.upgrade() {
                inner.fail(ClientError::panicked(cause));
                // The task that leaves the group may be the one that panicked.
                inner.has_left.send_replace(true);
            }
        });
        Ok(ShareConsumer { inner })
    }

    /// Returns the queue's network client.
    pub fn network(&self) -> &Arc<NetworkClient> {
        &self.inner.network
    }

    /// Waits for the next message. Returns `None` after the queue was closed or stopped.
    ///
    /// # Errors
    /// The errors of [`ShareConsumer::wait`].
    pub async fn next(&self) -> Result<Option<ShareConsumerRecord>> {
        loop {
            if let Some(message) = self.take() {
                return Ok(Some(message));
            }
            if self.wait(None).await? == ShareConsumerPollStatus::Closed {
                return Ok(None);
            }
        }
    }

    /// Returns the next message, if one has arrived.
    pub fn take(&self) -> Option<ShareConsumerRecord> {
        let mut state = self.inner.state.lock();
        if state.is_stopped {
            return None;
        }
        let message = state.take(self.inner.network.connector().clock.monotonic())?;
        drop(state);
        self.inner.wake_tasks();
        Some(message)
    }

    /// Declares that the caller writes every message on its last delivery to a dead-letter topic instead of processing it.
    /// Strandline brokers then repeat that delivery until the caller has acknowledged the message.
    pub fn keep_last_deliveries(&self) {
        self.inner.state.lock().delivery_limit.has_member_dead_letters = true;
    }

    /// Declares that the caller processes `records` messages at a time, so that one fetch can fill a batch.
    pub fn set_batch_size(&self, records: usize) {
        self.inner.state.lock().demand.set_batch_size(records);
    }

    /// Returns a buffered message that is on its last delivery, even after [`ShareConsumer::stop`].
    pub fn take_last(&self) -> Option<ShareConsumerRecord> {
        self.inner.state.lock().take_last()
    }

    /// Waits until the brokers have responded to all acknowledgements so far. Also returns if the queue is closing, has
    /// failed or has lost the session that carried them, so returning does not prove that they were stored.
    pub async fn flush(&self) {
        loop {
            let mut confirmed = std::pin::pin!(self.inner.acknowledgements_confirmed.notified());
            confirmed.as_mut().enable();
            if self.inner.state.lock().are_acknowledgements_confirmed() {
                return;
            }
            confirmed.await;
        }
    }

    /// Waits until [`ShareConsumer::take`] would return a message, or until no message has arrived for `idle`. The first call
    /// joins the group.
    ///
    /// # Errors
    /// Fails if the group or its topics cannot be read, or if the delivery limit is about to drop a record. The queue
    /// then returns no more messages.
    pub fn wait(&self, idle: Option<Duration>) -> BoxFuture<'_, Result<ShareConsumerPollStatus>> {
        Box::pin(async move {
            let inner = &*self.inner;
            let clock = &self.inner.network.connector().clock;
            let started_at = clock.monotonic();
            let mut poll_guard = None;
            loop {
                let mut arrived = std::pin::pin!(inner.record_arrived.notified());
                // Register before checking the state, so that no notification is missed.
                arrived.as_mut().enable();

                let idle_deadline = {
                    let mut state = inner.state.lock();
                    if let Some(error) = state.fatal_error.as_ref().or(state.delivery_limit_error.as_ref()) {
                        return Err(error.clone());
                    }
                    if state.is_closing || state.is_stopped {
                        return Ok(ShareConsumerPollStatus::Closed);
                    }

                    if state.heartbeat_task.is_none() {
                        state.heartbeat_task = Some(member::start(&self.inner));
                    }
                    if state.has_job(clock.monotonic()) {
                        return Ok(ShareConsumerPollStatus::Message);
                    }
                    if poll_guard.is_none() {
                        state.demand.begin_wait();
                        poll_guard = Some(ShareConsumerPollGuard(inner));
                    }

                    // Start the idle timeout only once fetching has begun, because no message can arrive while joining.
                    let idle_deadline = idle.map(|idle| state.first_fetch_at.map(|since| since.max(started_at) + idle));
                    if state.prefetched.is_empty() { idle_deadline } else { Some(None) }
                };
                inner.wake_tasks();

                // `Some(None)` means that the idle deadline cannot be set yet, so check again shortly.
                let idle = async {
                    match idle_deadline {
                        Some(Some(idle_deadline)) => clock.sleep_until(idle_deadline).await,
                        Some(None) => clock.sleep(RECHECK_INTERVAL).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = arrived => {}
                    () = idle => if idle_deadline.flatten().is_some_and(|at| clock.monotonic() >= at) {
                        return Ok(ShareConsumerPollStatus::Nothing);
                    }
                }
            }
        })
    }

    /// Acknowledges a message. Returns `false` if its lock has been lost, in which case the message may be redelivered to
    /// another member.
    pub fn acknowledge(&self, message: ShareConsumerRecordId, decision: ShareRecordOutcome) -> bool {
        let is_in_time = {
            let mut state = self.inner.state.lock();
            let is_in_time = state.acknowledge(message, decision, self.inner.network.connector().clock.monotonic());
            // Do not count the message as late if closing the queue has already released it.
            state.counts.late +=
                u64::from(!is_in_time && !state.is_closing && decision != ShareRecordOutcome::HandBack);
            is_in_time
        };
        self.inner.wake_tasks();
        is_in_time
    }

    /// Renews a message's lock now. Locks are also renewed automatically before they expire.
    pub fn renew(&self, message: ShareConsumerRecordId) {
        self.inner.state.lock().locks.renew_soon(message.partition, message.offset);
        self.inner.wake_tasks();
    }

    /// Returns the number of messages with each outcome. Accepted, released and rejected messages count once a broker has
    /// confirmed them.
    pub fn counts(&self) -> ShareRecordOutcomeCounts {
        self.inner.state.lock().counts
    }

    /// Returns a snapshot for reading the [queue's metrics](crate::metrics::QUEUE).
    pub fn metrics(&self) -> QueueSnapshot {
        let network = &self.inner.network;
        let now = network.connector().clock.monotonic();
        let traffic = network.config().traffic.snapshot();

        let state = self.inner.state.lock();
        let polled_at = if state.demand.waiting_callers() > 0 { Some(now) } else { state.polled_at };
        QueueSnapshot { now, traffic, polled_at }
    }

    /// Returns the queue's configuration.
    pub fn config(&self) -> &ShareConsumerConfig {
        &self.inner.config
    }

    /// Stops returning messages. Jobs that were already taken can still be acknowledged.
    pub fn stop(&self) {
        self.inner.state.lock().is_stopped = true;
        self.inner.record_arrived.notify_waiters();
    }

    /// Returns whether the queue has stopped returning messages.
    pub fn is_over(&self) -> bool {
        let state = self.inner.state.lock();
        state.is_stopped || state.is_closing_or_failed()
    }

    /// Hands back all unacknowledged messages, including those already taken, and stops returning messages.
    pub fn hand_back(&self) {
        {
            let mut state = self.inner.state.lock();
            state.is_closing = true;
            state.end_backoffs(self.inner.network.connector().clock.monotonic());
            state.locks.hand_back_all();
        }
        self.inner.record_arrived.notify_waiters();
        self.inner.wake_tasks();
    }

    /// Sends the pending acknowledgements, releases the messages that were taken, hands back the rest, and leaves the
    /// group. A concurrent call waits for the same shutdown.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has_joined = {
                let mut state = self.inner.state.lock();
                state.is_closing = true;
                state.hand_back(|_| true);
                state.heartbeat_task.is_some()
            };

            self.inner.record_arrived.notify_waiters();
            self.inner.acknowledgements_confirmed.notify_waiters();
            self.inner.wake_tasks();

            if has_joined {
                // This cannot fail, because `self` owns the channel's sender.
                let _ = self.inner.has_left.subscribe().wait_for(|has_left| *has_left).await;
            }
        })
    }
}

impl ShareConsumerInner {
    /// Wakes the reader and heartbeat tasks.
    fn wake_tasks(&self) {
        self.revision.send_modify(|revision| *revision = revision.wrapping_add(1));
    }

    /// Fails the queue permanently.
    fn fail(&self, error: ClientError) {
        self.state.lock().fatal_error.get_or_insert(error);
        self.record_arrived.notify_waiters();
        self.acknowledgements_confirmed.notify_waiters();
        self.wake_tasks();
    }
}

impl Drop for ShareConsumerPollGuard<'_> {
    fn drop(&mut self) {
        let now = self.0.network.connector().clock.monotonic();
        let mut state = self.0.state.lock();
        state.demand.end_wait(now);
        state.polled_at = Some(now);
    }
}

impl Drop for ShareConsumerInner {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        // The broker releases the locks when the connection closes.
        state.readers.values().chain(&state.heartbeat_task).for_each(JoinHandle::abort);
        self.network.close();
    }
}
