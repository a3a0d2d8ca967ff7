//! Reads state topics.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_network::fetch::FetchBatchesRequest;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST};
use strandline_record::batches;

use super::tail::{JobStateTopicReverseScanner, LatestJobStateRecords};
use super::{STATE_SUFFIX, StreamingJobDescription, state_topic};
use crate::Admin;

/// The number of state topics that are read concurrently.
const CONCURRENCY: usize = 32;
/// The number of bytes to fetch per requested offset.
const BYTES_PER_OFFSET: i32 = 2 << 10;
/// Timeout for reading the controller's clock.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The jobs of a cluster.
#[derive(Debug, Clone, Default)]
pub struct StreamingJobListing {
    /// The jobs, sorted by name.
    pub jobs: Vec<StreamingJobDescription>,
    /// The topics ending in `-state` that could not be read, with the reason.
    pub unreadable: Vec<(String, ClientError)>,
}

impl Admin {
    /// Lists the jobs with these names, or all jobs. Call [`Admin::add_job_lags`] to measure their lag.
    ///
    /// # Errors
    /// Fails if the metadata request fails. State topics that cannot be read before `within` elapses are listed in the
    /// result.
    pub fn list_jobs<'a>(
        &'a self,
        names: Option<&'a [String]>,
        within: Duration,
    ) -> BoxFuture<'a, Result<StreamingJobListing>> {
        Box::pin(async move {
            let clock = &self.network.connector().clock;
            let deadline = clock.monotonic() + within;
            let names = self.with_timeout("the list of jobs", within, self.candidate_names(names)).await?;
            let mut listing = StreamingJobListing::default();
            if names.is_empty() {
                return Ok(listing);
            }

            // The time is read first, so that a slow listing cannot make a heartbeat look overdue.
            let partitions: Vec<_> = names.iter().map(|name| state_partition(name)).collect();
            let (now, logs) = tokio::join!(
                self.cluster_time(),
                self.log_ranges(&partitions, IsolationLevel::ReadUncommitted, within / 2)
            );

            let logs = &logs;
            let reads = names.into_iter().map(|name: String| async move {
                let reading = self.read_tail(&name, logs.get(&state_partition(&name)).cloned());
                let tail =
                    self.with_timeout("the job's status", deadline.saturating_sub(clock.monotonic()), reading).await;
                (name, tail)
            });
            let tails: Vec<_> = stream::iter(reads).buffer_unordered(CONCURRENCY).collect().await;

            for (name, tail) in tails {
                match tail {
                    Ok(tail) => listing.jobs.extend(StreamingJobDescription::new(&name, &tail, now)),
                    Err(error) if error.is_missing_topic() => {}
                    Err(error) => listing.unreadable.push((state_topic(&name), error)),
                }
            }

            listing.jobs.sort_by(|a, b| a.name.cmp(&b.name));
            listing.unreadable.sort_by(|a, b| a.0.cmp(&b.0));
            Ok(listing)
        })
    }

    /// Returns the candidate job names: those that may have a state topic.
    async fn candidate_names(&self, names: Option<&[String]>) -> Result<Vec<String>> {
        let mut topics = Vec::new();
        if let Some(names) = names {
            let wanted: Vec<_> = names.iter().map(|name| state_topic(name)).collect();
            for (topic, described) in self.describe_topics(&wanted).await? {
                if !described.is_err_and(|error| error.is_missing_topic()) {
                    topics.push(topic);
                }
            }
        } else {
            let all = self.list_topics().await?;
            topics.extend(all.iter().map(|topic| topic.name.to_string()));
        }

        Ok(topics.iter().filter_map(|topic| topic.strip_suffix(STATE_SUFFIX)).map(str::to_owned).collect())
    }

    /// Returns the offset range of each partition whose leader responds in time.
    pub(super) async fn log_ranges(
        &self,
        partitions: &[TopicPartition],
        isolation: IsolationLevel,
        within: Duration,
    ) -> HashMap<TopicPartition, Range<Offset>> {
        let lookups_at = |time| partitions.iter().map(|partition| (partition.clone(), time)).collect::<Vec<_>>();
        let earliest = lookups_at(EARLIEST);
        let latest = lookups_at(LATEST);
        let (starts, ends) = tokio::join!(
            self.list_offsets_best_effort(&earliest, IsolationLevel::ReadUncommitted, within),
            self.list_offsets_best_effort(&latest, isolation, within)
        );

        let ranges = ends.into_iter().filter_map(|(partition, end)| {
            let start = starts.get(&partition)?;
            Some((partition, start.offset..end.offset))
        });
        ranges.collect()
    }

    /// Returns the offset range of a partition, retrying transient errors.
    pub(super) async fn log_range(&self, partition: &TopicPartition) -> Result<Range<Offset>> {
        let offset_at = |time| async move {
            let listed = self.list_offsets(&HashMap::from([(partition.clone(), time)])).await?;
            let offset = listed.get(partition).map(|listed| listed.offset);
            offset.ok_or_else(|| crate::missing_item_error(format!("offsets of {partition}")))
        };
        let (start, end) = tokio::join!(offset_at(EARLIEST), offset_at(LATEST));
        Ok(start?..end?)
    }

    /// Reads a job's state topic. `log` is the topic's offset range, if already known.
    pub(super) fn read_tail<'a>(
        &'a self,
        name: &'a str,
        log: Option<Range<Offset>>,
    ) -> BoxFuture<'a, Result<LatestJobStateRecords>> {
        Box::pin(async move {
            let partition = state_partition(name);
            let log = match log {
                Some(log) => log,
                None => self.log_range(&partition).await?,
            };

            let mut scanner = JobStateTopicReverseScanner::new(name, log);
            while let Some(range) = scanner.next_range() {
                let chunks = self.fetch_range(&partition, range.clone()).await?;
                let fetched: Vec<_> = chunks.iter().flat_map(|chunk| batches(chunk).flatten()).collect();
                for batch in fetched.iter().rev().filter(|batch| range.contains(&batch.last_offset())) {
                    scanner.add(batch).map_err(|cause| ClientError::Batch { partition: partition.clone(), cause })?;
                }
            }
            Ok(scanner.tail)
        })
    }

    async fn fetch_range(&self, partition: &TopicPartition, range: Range<Offset>) -> Result<Vec<bytes::Bytes>> {
        let mut fetch = FetchBatchesRequest {
            partition: partition.clone(),
            offset: range.start,
            max_bytes: BYTES_PER_OFFSET * (range.end - range.start) as i32,
            read_committed: false,
            check_crcs: true,
        };

        let mut chunks = Vec::new();
        while fetch.offset < range.end {
            let chunk = fetch.fetch(&self.network, self.timeout).await?.batches;
            fetch.offset = batches(&chunk).flatten().last().map_or(range.end, |batch| batch.next_offset());
            chunks.push(chunk);
        }
        Ok(chunks)
    }

    /// Returns the active controller's time, so that hosts with different clocks agree on a heartbeat's age. Clients
    /// that cannot describe the quorum use their own clock.
    pub(super) async fn cluster_time(&self) -> Timestamp {
        if !self.is_quorum_hidden.load(Ordering::Relaxed) {
            match self.with_timeout("the controller's clock", CLOCK_TIMEOUT, self.describe_quorum()).await {
                Ok(quorum) => {
                    let leader = quorum.voters.iter().find(|voter| voter.id == quorum.leader);
                    if let Some(time) = leader.and_then(|leader| leader.last_fetch) {
                        return time;
                    }
                }
                // Do not retry a permanent error: repeated attempts would fill the broker's audit log with denials.
                Err(error) => self.is_quorum_hidden.store(!error.retriable(), Ordering::Relaxed),
            }
        }
        self.network.connector().clock.now()
    }
}

fn state_partition(name: &str) -> TopicPartition {
    TopicPartition::new(state_topic(name), 0)
}
