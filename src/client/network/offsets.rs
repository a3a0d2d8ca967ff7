//! Offset requests: partition offsets by timestamp, and the committed offsets of groups.
//!
//! Each call queries all responsible brokers concurrently. It retries until its timeout, because the metadata may be
//! stale or a coordinator may have moved.

mod epochs;
mod groups;
mod skippable;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition};
use strandline_connection::{ClientError, Result, TransferProgress};
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use strandline_protocol::{ApiKey, ErrorCode};

pub use self::epochs::{EpochQuery, epoch_ends, epoch_ends_at};
pub use self::groups::{
    CommittedOffset, ConsumerGroupMetadata, PendingOffsets, check_committed, commit, commit_once, commit_request,
    committed, committed_request, group_error, of_current_topics, read_committed, with_commit_advice,
};
pub use self::skippable::skippable_offsets;
use super::connection_errors::{self, EARLY, MISSING};
use super::network::{MetadataRequestScope, NetworkClient};

/// Requests the offset after the last record.
pub const LATEST: Timestamp = -1;
/// Requests the offset of the first available record.
pub const EARLIEST: Timestamp = -2;
/// Requests the record with the largest timestamp.
pub const MAX_TIMESTAMP: Timestamp = -3;
/// Requests the first offset on the leader's disk. Earlier records are in an object store.
pub const EARLIEST_LOCAL: Timestamp = -4;
/// Requests the last offset in an object store.
pub const LATEST_TIERED: Timestamp = -5;
/// Requests the first offset that is not in an object store yet.
pub const EARLIEST_PENDING_UPLOAD: Timestamp = -6;

/// Determines the end offset that an offset lookup returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsolationLevel {
    /// The end offset is the high watermark.
    ReadUncommitted,
    /// The end offset is the last stable offset.
    ReadCommitted,
}

impl IsolationLevel {
    /// Converts a config's `read_committed` flag.
    pub fn from_read_committed(read_committed: bool) -> IsolationLevel {
        if read_committed { IsolationLevel::ReadCommitted } else { IsolationLevel::ReadUncommitted }
    }

    /// Returns whether open transactions are excluded.
    pub fn is_read_committed(self) -> bool {
        self == IsolationLevel::ReadCommitted
    }
}

/// The result of an offset lookup by timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset; -1 if no record is at or after the timestamp.
    pub offset: Offset,
    /// The record's timestamp; -1 for the start and end of the log.
    pub timestamp: Timestamp,
    /// The epoch of the leader that wrote the record; -1 if the broker did not return one.
    pub leader_epoch: LeaderEpoch,
    /// Whether the broker knows that DeleteRecords deleted a record at or after the timestamp. Only Strandline reports
    /// it.
    pub has_deleted_match: bool,
}

/// Retries `attempt` until it succeeds, fails with a non-retriable error, or `within` has elapsed. A persistent failure
/// is logged early. An attempt may outlast `within` while its transfer is making progress.
pub async fn retrying<T, F>(network: &NetworkClient, within: Duration, mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let started_at = network.connector().clock.monotonic();
    let mut attempts =
        RetryState { network, timeout: within, started_at, failures: 0, is_logged: false, last_error: None };
    loop {
        let progress = TransferProgress::current();
        let error = tokio::select! {
            result = progress.track(attempt()) => match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            },
            () = attempts.expired(&progress) => return Err(attempts.timeout_error()),
        };
        attempts.back_off(error).await?;
    }
}

/// The non-generic state of [`retrying`], factored out so that it is not monomorphized for each caller.
struct RetryState<'a> {
    network: &'a NetworkClient,
    timeout: Duration,
    started_at: Duration,
    failures: u32,
    is_logged: bool,
    last_error: Option<ClientError>,
}

impl RetryState<'_> {
    fn remaining(&self) -> Duration {
        let deadline = self.network.deadline(self.started_at, self.timeout);
        deadline.saturating_sub(self.network.connector().clock.monotonic())
    }

    /// Completes when the timeout expires. Transfer progress restarts the timeout.
    async fn expired(&self, progress: &TransferProgress) {
        let clock = &self.network.connector().clock;
        let remaining = || {
            let deadline = self.network.deadline(self.started_at.max(progress.latest()), self.timeout);
            deadline.saturating_sub(clock.monotonic())
        };
        clock.sleep(remaining()).await;
        while !remaining().is_zero() {
            clock.sleep(remaining()).await;
        }
    }

    fn timeout_error(&mut self) -> ClientError {
        let cause = self.last_error.take().or_else(|| self.network.recent_error());
        ClientError::timeout("the call", self.timeout).with_cause(cause)
    }

    /// Records a failed attempt and waits out the backoff.
    ///
    /// # Errors
    /// Returns `error` if it is not retriable or no time is left for another attempt.
    async fn back_off(&mut self, error: ClientError) -> Result<()> {
        self.failures += 1;
        let clock = &self.network.connector().clock;
        let backoff = self.network.config().retry.after(self.failures);
        if !error.retriable() || backoff >= self.remaining() {
            return Err(error);
        }

        // Connection failures are logged separately.
        if !self.is_logged && error.code().is_some() && clock.monotonic() - self.started_at >= EARLY {
            connection_errors::warn(&error);
            self.is_logged = true;
        }

        self.last_error = Some(error);
        clock.sleep(backoff).await;
        Ok(())
    }
}

/// Looks up an offset for each partition: [`LATEST`], [`EARLIEST`], [`MAX_TIMESTAMP`], or the first record at or after
/// a timestamp in milliseconds.
///
/// # Errors
/// The error of a partition whose lookup kept failing for `within`. A missing topic is reported sooner, after
/// [`MISSING`].
pub fn list_offsets<'a>(
    network: &'a NetworkClient,
    wanted: &'a HashMap<TopicPartition, Timestamp>,
    isolation: IsolationLevel,
    within: Duration,
) -> BoxFuture<'a, Result<HashMap<TopicPartition, ListedOffset>>> {
    Box::pin(async move {
        let topics: Vec<Arc<str>> = {
            let names: BTreeSet<&str> = wanted.keys().map(|partition| partition.topic.as_str()).collect();
            names.into_iter().map(Arc::from).collect()
        };
        let found = parking_lot::Mutex::new(HashMap::new());
        let clock = &network.connector().clock;
        let missing_until = clock.monotonic() + MISSING;

        let mut is_first_attempt = true;
        retrying(network, within, || {
            let is_cached = std::mem::take(&mut is_first_attempt)
                && topics.iter().all(|topic| network.view().topics.contains_key(topic));
            let found = &found;
            let topics = &topics;
            async move {
                if !is_cached {
                    network.refresh(MetadataRequestScope::Topics(topics)).await?;
                }
                // An error wrapped in `Ok` ends the retries, even though it is retriable.
                match list_offsets_once(network, wanted, isolation.is_read_committed(), found).await {
                    Err(error) if error.is_missing_topic() && clock.monotonic() >= missing_until => Ok(Err(error)),
                    result => result.map(Ok),
                }
            }
        })
        .await??;
        Ok(found.into_inner())
    })
}

/// Returns the first offset on the disk of a partition's leader. Earlier records are in an object store.
///
/// # Errors
/// Same as [`list_offsets`].
pub fn local_start<'a>(
    network: &'a NetworkClient,
    partition: &'a TopicPartition,
    within: Duration,
) -> BoxFuture<'a, Result<Offset>> {
    Box::pin(async move {
        let wanted = HashMap::from([(partition.clone(), EARLIEST_LOCAL)]);
        match list_offsets(network, &wanted, IsolationLevel::ReadUncommitted, within).await {
            Ok(found) => Ok(found.get(partition).map_or(0, |found| found.offset)),
            // Brokers this old have no tiered storage, so all records are local.
            Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => Ok(0),
            Err(error) => Err(error),
        }
    })
}

/// Looks up the offsets that are not in `found` yet, and adds them to it. Returns the last error, if any.
async fn list_offsets_once(
    network: &NetworkClient,
    wanted: &HashMap<TopicPartition, Timestamp>,
    read_committed: bool,
    found: &parking_lot::Mutex<HashMap<TopicPartition, ListedOffset>>,
) -> Result<()> {
    let missing: Vec<_> = {
        let found = found.lock();
        let missing = wanted.iter().filter(|(partition, _)| !found.contains_key(partition));
        missing.map(|(partition, timestamp)| (partition.clone(), *timestamp)).collect()
    };

    let mut failure = None;
    list_offsets_each(network, &missing, read_committed, |results| {
        for (partition, result) in results {
            match result {
                Ok(listed) => drop(found.lock().insert(partition, listed)),
                Err(error) => failure = Some(error),
            }
        }
    })
    .await;
    failure.map_or(Ok(()), Err)
}

/// Looks up each partition's offset once, without retries, and passes each leader's results to `on_results` as they
/// arrive. A missing or unresponsive leader therefore does not delay other partitions.
pub fn list_offsets_each<'a>(
    network: &'a NetworkClient,
    wanted: &'a [(TopicPartition, Timestamp)],
    read_committed: bool,
    mut on_results: impl FnMut(Vec<(TopicPartition, Result<ListedOffset>)>) + Send + 'a,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let view = network.view();
        let mut requests: HashMap<NodeId, BTreeMap<&str, Vec<ListOffsetsPartition>>> = HashMap::new();
        let mut leaderless = Vec::new();
        for (partition, timestamp) in wanted {
            let (leader, epoch) = match view.leader_or_error(partition) {
                Ok(leader) => leader,
                Err(code) => {
                    let error =
                        ClientError::kafka(code, format!("offsets of {partition}")).for_request(ApiKey::ListOffsets);
                    leaderless.push((partition.clone(), Err(error)));
                    continue;
                }
            };
            let partitions = requests.entry(leader).or_default().entry(&partition.topic).or_default();
            partitions.push(ListOffsetsPartition {
                partition_index: partition.partition,
                current_leader_epoch: epoch,
                timestamp: *timestamp,
                ..Default::default()
            });
        }
        on_results(leaderless);

        let calls = requests.into_iter().map(|(leader, topics)| async move {
            let mut names = Vec::new();
            for (name, partitions) in &topics {
                names.extend(partitions.iter().map(|partition| TopicPartition::new(*name, partition.partition_index)));
            }
            let topics =
                topics.into_iter().map(|(name, partitions)| ListOffsetsTopic { name: name.into(), partitions });
            let topics = topics.collect();
            (names, list_offsets_at(network, leader, topics, read_committed).await)
        });

        let mut calls: FuturesUnordered<_> = calls.collect();
        while let Some((names, result)) = calls.next().await {
            match result {
                Ok(response) => on_results(listed_offsets(response)),
                Err(error) => on_results(names.into_iter().map(|name| (name, Err(error.clone()))).collect()),
            }
        }
    })
}

async fn list_offsets_at(
    network: &NetworkClient,
    leader: NodeId,
    topics: Vec<ListOffsetsTopic>,
    read_committed: bool,
) -> Result<ListOffsetsResponse> {
    let connection = network.connection(leader).await?;
    let version = connection.version(ApiKey::ListOffsets)?;
    // Versions before 2 have no isolation level.
    let isolation_level = i8::from(read_committed && version >= 2);
    let timeout_ms = network.config().request_timeout.as_millis() as i32;
    let request = ListOffsetsRequest { replica_id: -1, isolation_level, topics, timeout_ms };

    let response = connection.call_at(&request, version, network.config().request_timeout).await;
    // Let the watchdog check this leader: an application that polls for new records may send only these
    // requests.
    let made_progress = false;
    network.note_response(leader, made_progress);
    response
}

/// Returns the result for each partition in `response`.
fn listed_offsets(response: ListOffsetsResponse) -> Vec<(TopicPartition, Result<ListedOffset>)> {
    let mut results = Vec::new();
    for topic in response.topics {
        for listed in topic.partitions {
            let partition = TopicPartition::new(topic.name.to_string(), listed.partition_index);
            let result = match listed.error_code {
                ErrorCode::NONE => Ok(ListedOffset {
                    offset: listed.offset,
                    timestamp: listed.timestamp,
                    leader_epoch: listed.leader_epoch,
                    has_deleted_match: listed.has_deleted_match,
                }),
                code => {
                    Err(ClientError::kafka(code, format!("offsets of {partition}")).for_request(ApiKey::ListOffsets))
                }
            };
            results.push((partition, result));
        }
    }
    results
}
