//! Queues: a member of a share group (KIP-932) that takes records one by one, for any Kafka from 4.2 on.
//!
//! | file | what is in it |
//! |---|---|
//! | this one | [`ShareConsumer`]: the next record, and what became of it |
//! | `state` | the records that no caller has taken yet, and which of them is next: state without I/O |
//! | `member` | heartbeats: which partitions this member reads, and from which brokers |
//! | `start` | where a new group begins |
//! | `reader` | the requests to one broker |
//! | `session` | their content: state without I/O |
//! | `locks` | the records that are locked for this member: state without I/O |
//! | `demand` | how many records are locked ahead: state without I/O |
//! | [`redrive`] | sends dead letters back to their topics |
//!
//! A broker locks a record for this member, and gives it to another one if nothing is reported in time. The lock of a job
//! that takes longer is renewed.

mod demand;
mod locks;
mod member;
mod reader;
pub mod redrive;
mod session;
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
use crate::{ClientError, ConnectionFactory, Result};
use state::ShareConsumerState;

/// How often a caller looks whether the group was joined, or whether a suspect may be taken.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A partition by the id of its topic.
type PartitionId = (Uuid, i32);

/// The configuration of a queue.
#[derive(Debug, Clone)]
pub struct ShareConsumerConfig {
    /// The share group.
    pub group_id: String,
    /// The topics.
    pub topics: BTreeSet<String>,
    /// The value of `share.auto.offset.reset` that the group gets: where it begins. By default the group keeps its own
    /// value, and a group without one gets `earliest`.
    pub start: Option<String>,
    /// The most records that are locked ahead.
    pub max_records: usize,
    /// The most bytes in one response.
    pub max_bytes: i32,
    /// How long a broker waits for records before it answers.
    pub max_wait: Duration,
}

impl ShareConsumerConfig {
    /// Returns the configuration for a group and its topics.
    pub fn new(group_id: &str, topics: impl IntoIterator<Item = String>) -> ShareConsumerConfig {
        ShareConsumerConfig {
            group_id: group_id.to_owned(),
            topics: topics.into_iter().collect(),
            start: None,
            max_records: 500,
            max_bytes: 50 << 20,
            max_wait: Duration::from_millis(500),
        }
    }
}

/// What became of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareRecordOutcome {
    /// It is done.
    Accept,
    /// It may be tried again, by any member.
    Release,
    /// It cannot be done. The group gives it up.
    Reject,
    /// The member stops, or has not begun with it. It is released, and Strandline's brokers do not count the delivery.
    HandBack,
    /// It is in a dead-letter topic. It is accepted, and Strandline's brokers count it as given up.
    DeadLetter,
}

/// A record that is locked for this member.
#[derive(Debug, Clone)]
pub struct ShareConsumerRecord {
    /// The record: the only one of this part of its batch.
    pub record: FetchedBatch,
    /// How often it was delivered, this time included.
    pub deliveries: i16,
    /// Whether it has used up half of its deliveries. It may be the reason why members crash, so it should be processed alone.
    pub is_suspect: bool,
    /// Whether this is its last delivery: if it is released, or its member crashes, the group gives it up.
    pub is_last: bool,
    /// Its id in this queue.
    pub id: ShareConsumerRecordId,
}

/// The id of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ShareConsumerRecordId {
    partition: PartitionId,
    offset: Offset,
}

/// What a wait for a job has ended with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareConsumerPollStatus {
    /// A job has arrived.
    Job,
    /// No job has arrived for some time.
    Nothing,
    /// The queue was closed.
    Closed,
}

/// How many jobs were decided.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShareRecordOutcomeCounts {
    /// Accepted ones.
    pub accepted: u64,
    /// Released ones.
    pub released: u64,
    /// Rejected ones.
    pub rejected: u64,
    /// Those whose decision came too late: another member gets them, or has got them.
    pub late: u64,
}

/// A member of a share group. Clones share it.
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
    /// Wakes the callers that wait for a job.
    arrived: Notify,
    /// Wakes the callers that wait until the brokers have confirmed all decisions.
    confirmed: Notify,
    /// Whether the member has ended its sessions and left its group.
    has_left: watch::Sender<bool>,
    /// Increases when there is something new for the readers or for the heartbeats.
    news: watch::Sender<u64>,
}

/// Counts a caller that waits for a job.
struct ShareConsumerPollGuard<'a>(&'a ShareConsumerInner);

impl ShareConsumer {
    /// Creates a queue, with a configuration that all clients have. It joins its group when the first job is asked for.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for an invalid configuration.
    pub fn new(
        connector: ConnectionFactory,
        values: &ConfigValues,
        config: ShareConsumerConfig,
    ) -> Result<ShareConsumer> {
        let connections = NetworkConfig::new(&connector, values)?;
        if config.group_id.is_empty() || config.topics.is_empty() {
            return Err(ClientError::invalid("a queue needs a group_id and at least one topic"));
        }
        let inner = ShareConsumerInner {
            network: NetworkClient::new(connector, connections),
            config,
            member_id: Uuid::random().to_string(),
            state: Mutex::default(),
            arrived: Notify::new(),
            confirmed: Notify::new(),
            has_left: watch::Sender::new(false),
            news: watch::Sender::new(0),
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

    /// Returns the connections to its cluster.
    pub fn network(&self) -> &Arc<NetworkClient> {
        &self.inner.network
    }

    /// Waits for the next job. Returns `None` after the queue was closed.
    ///
    /// # Errors
    /// The errors of [`ShareConsumer::wait`].
    pub async fn next(&self) -> Result<Option<ShareConsumerRecord>> {
        loop {
            if let Some(job) = self.take() {
                return Ok(Some(job));
            }
            if self.wait(None).await? == ShareConsumerPollStatus::Closed {
                return Ok(None);
            }
        }
    }

    /// Returns the next job, if one has arrived.
    pub fn take(&self) -> Option<ShareConsumerRecord> {
        let mut state = self.inner.state.lock();
        if state.is_stopped {
            return None;
        }
        let job = state.take(self.inner.network.connector().clock.monotonic())?;
        drop(state);
        self.inner.wake_tasks();
        Some(job)
    }

    /// Notes that the caller writes each job with its last delivery to a dead-letter topic, without processing it. Strandline's
    /// brokers then repeat that delivery until the caller has decided about the job.
    pub fn keep_last_deliveries(&self) {
        self.inner.state.lock().has_dead_letters = true;
    }

    /// Returns a job that has arrived with its last delivery, also after [`ShareConsumer::stop`].
    pub fn take_last(&self) -> Option<ShareConsumerRecord> {
        self.inner.state.lock().take_last()
    }

    /// Waits until the brokers have answered all decisions so far, so that a crash does not undo them.
    pub async fn flush(&self) {
        loop {
            let mut confirmed = std::pin::pin!(self.inner.confirmed.notified());
            confirmed.as_mut().enable();
            if self.inner.state.lock().is_confirmed() {
                return;
            }
            confirmed.await;
        }
    }

    /// Waits until [`ShareConsumer::take`] has a job, or until none has arrived for the time `idle`. The first call joins the group.
    ///
    /// # Errors
    /// The group or its topics cannot be read. The queue has ended then.
    pub fn wait(&self, idle: Option<Duration>) -> BoxFuture<'_, Result<ShareConsumerPollStatus>> {
        Box::pin(async move {
            let (inner, clock) = (&*self.inner, &self.inner.network.connector().clock);
            let began = clock.monotonic();
            let mut waiting = None;
            loop {
                let mut arrived = std::pin::pin!(inner.arrived.notified());
                // What arrives from here on wakes this caller.
                arrived.as_mut().enable();
                let until = {
                    let mut state = inner.state.lock();
                    if let Some(error) = &state.failed {
                        return Err(error.clone());
                    }
                    if state.is_closing || state.is_stopped {
                        return Ok(ShareConsumerPollStatus::Closed);
                    }
                    if state.heartbeats.is_none() {
                        state.heartbeats = Some(member::start(&self.inner));
                    }
                    if state.has_job(clock.monotonic()) {
                        return Ok(ShareConsumerPollStatus::Job);
                    }
                    if waiting.is_none() {
                        state.demand.begin();
                        waiting = Some(ShareConsumerPollGuard(inner));
                    }
                    // Joining the group takes a moment, in which no job can arrive.
                    let until = idle.map(|idle| state.reads_since.map(|since| since.max(began) + idle));
                    if state.ready.is_empty() { until } else { Some(None) }
                };
                inner.wake_tasks();
                let idle = async {
                    match until {
                        Some(Some(until)) => clock.sleep_until(until).await,
                        Some(None) => clock.sleep(RECHECK_INTERVAL).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = arrived => {}
                    () = idle => if until.flatten().is_some_and(|until| clock.monotonic() >= until) {
                        return Ok(ShareConsumerPollStatus::Nothing);
                    }
                }
            }
        })
    }

    /// Reports what became of a job. Returns `false` if it was not locked any more: another member gets it, or has got it.
    pub fn decide(&self, job: ShareConsumerRecordId, decision: ShareRecordOutcome) -> bool {
        let is_in_time = {
            let mut state = self.inner.state.lock();
            let is_in_time = state.locks.decide(job.partition, job.offset, decision.into());
            state.suspects.remove(&job);
            // A closed queue has released the job.
            state.counts.late +=
                u64::from(!is_in_time && !state.is_closing && decision != ShareRecordOutcome::HandBack);
            is_in_time
        };
        self.inner.wake_tasks();
        is_in_time
    }

    /// Renews the lock of a job now. Without this call, it is renewed in time.
    pub fn renew(&self, job: ShareConsumerRecordId) {
        self.inner.state.lock().locks.renew_soon(job.partition, job.offset);
        self.inner.wake_tasks();
    }

    /// Returns how many jobs were decided so far, as the brokers have confirmed it.
    pub fn counts(&self) -> ShareRecordOutcomeCounts {
        self.inner.state.lock().counts
    }

    /// Returns the group and the topics.
    pub fn config(&self) -> &ShareConsumerConfig {
        &self.inner.config
    }

    /// Returns no more jobs. Those that were taken can still be decided.
    pub fn stop(&self) {
        self.inner.state.lock().is_stopped = true;
        self.inner.arrived.notify_waiters();
    }

    /// Returns whether the queue returns no more jobs.
    pub fn is_over(&self) -> bool {
        let state = self.inner.state.lock();
        state.is_stopped || state.is_over()
    }

    /// Hands all jobs back that are not decided, also those that were taken, and returns no more.
    pub fn hand_back(&self) {
        {
            let mut state = self.inner.state.lock();
            state.is_closing = true;
            state.locks.hand_back_all();
        }
        self.inner.arrived.notify_waiters();
        self.inner.wake_tasks();
    }

    /// Reports what was decided, releases the jobs that were taken, hands the others back, and leaves the group. A second call
    /// waits for the first.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has_joined = {
                let mut state = self.inner.state.lock();
                state.is_closing = true;
                state.hand_back(|_| true);
                state.heartbeats.is_some()
            };
            self.inner.arrived.notify_waiters();
            self.inner.confirmed.notify_waiters();
            self.inner.wake_tasks();
            if has_joined {
                // The sender is in this queue.
                let _ = self.inner.has_left.subscribe().wait_for(|has_left| *has_left).await;
            }
        })
    }
}

impl ShareConsumerInner {
    /// Wakes the readers and the heartbeats.
    fn wake_tasks(&self) {
        self.news.send_modify(|news| *news = news.wrapping_add(1));
    }

    /// Ends the queue with an error.
    fn fail(&self, error: ClientError) {
        self.state.lock().failed.get_or_insert(error);
        self.arrived.notify_waiters();
        self.confirmed.notify_waiters();
        self.wake_tasks();
    }
}

impl Drop for ShareConsumerPollGuard<'_> {
    fn drop(&mut self) {
        let now = self.0.network.connector().clock.monotonic();
        self.0.state.lock().demand.end(now);
    }
}

impl Drop for ShareConsumerInner {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        // The broker releases the locks when the connection ends.
        state.readers.values().chain(&state.heartbeats).for_each(JoinHandle::abort);
        self.network.close();
    }
}
