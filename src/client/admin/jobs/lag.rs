//! Measures lag: the committed records between a job's positions and the current ends of its inputs.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::IsolationLevel;

use super::status::is_topic;
use super::{StreamingJobDescription, StreamingJobRunReport};
use crate::Admin;
use crate::configs::ConfigResource;
use crate::record_counts::OffsetRange;

type TopicsByName = HashMap<String, Arc<CachedTopicMetadata>>;

/// Returns the unread offset ranges of a job's inputs, or `None` if any range is unknown.
fn unread_ranges(
    report: &StreamingJobRunReport,
    topics: &TopicsByName,
    logs: &HashMap<TopicPartition, Range<Offset>>,
) -> Option<Vec<OffsetRange>> {
    let mut ranges = Vec::new();
    for input in report.inputs.iter().filter(|input| is_topic(input)) {
        let indexes = match report.partitions.get(input) {
            Some(indexes) => indexes.clone(),
            None => (0..topics.get(input)?.partitions.len() as i32).collect(),
        };
        for index in indexes {
            let partition = TopicPartition::new(input, index);
            let log = logs.get(&partition)?;
            let position = report.positions.get(input).and_then(|offsets| offsets.get(&index)).copied();
            ranges.push(OffsetRange { partition, start: position.unwrap_or(0).max(log.start), end: log.end });
        }
    }
    Some(ranges)
}

impl Admin {
    /// Fills in the lag of each job. A lag that cannot be measured before `within` elapses is left unset.
    pub fn add_job_lags<'a>(&'a self, jobs: &'a mut [StreamingJobDescription], within: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let measuring = async {
                self.measure_lags(jobs, within / 3).await;
                Ok(())
            };
            // A timeout is not an error: it leaves the lags unset.
            let _ = self.with_timeout("the lag of jobs", within, measuring).await;
        })
    }

    /// Measures the lag of a run in this process.
    pub async fn job_lag(&self, report: StreamingJobRunReport, within: Duration) -> Option<i64> {
        let mut jobs = [StreamingJobDescription { report, ..StreamingJobDescription::default() }];
        self.add_job_lags(&mut jobs, within).await;
        jobs[0].report.lag
    }

    /// Sets each job's lag to its number of unread input records. Skips jobs whose lag cannot be determined.
    async fn measure_lags(&self, jobs: &mut [StreamingJobDescription], step_limit: Duration) {
        let mut names = BTreeSet::new();
        for job in &*jobs {
            names.extend(job.report.inputs.iter().filter(|input| is_topic(input)).cloned());
        }
        let Ok(described) = self.describe_topics(&Vec::from_iter(names)).await else { return };
        let topics: TopicsByName =
            described.into_iter().filter_map(|(name, topic)| Some((name, topic.ok()?))).collect();

        let mut partitions = Vec::new();
        for (name, topic) in &topics {
            partitions.extend((0..topic.partitions.len() as i32).map(|index| TopicPartition::new(name, index)));
        }
        let logs = self.log_ranges(&partitions, IsolationLevel::ReadCommitted, step_limit).await;

        let mut measurable = Vec::new();
        // Jobs may share an unread range, which is then counted only once.
        let mut distinct_ranges = BTreeSet::new();
        for job in jobs {
            if !job.report.positions.is_empty()
                && let Some(ranges) = unread_ranges(&job.report, &topics, &logs)
                && self.has_same_inputs(job, &topics).await
            {
                distinct_ranges.extend(ranges.iter().cloned());
                measurable.push((job, ranges));
            }
        }

        let distinct_ranges = Vec::from_iter(distinct_ranges);
        let counts = self.count_records(&distinct_ranges, step_limit).await;
        let counts: HashMap<_, _> = distinct_ranges.into_iter().zip(counts).collect();
        for (job, ranges) in measurable {
            job.report.lag = ranges.iter().map(|range| counts.get(range).copied()).sum();
        }
    }

    /// Returns whether every input is the topic that the positions refer to, or a mirror of it.
    async fn has_same_inputs(&self, job: &StreamingJobDescription, topics: &TopicsByName) -> bool {
        for (name, id) in &job.topic_ids {
            let has_changed = topics.get(name).is_some_and(|topic| topic.id.to_string() != *id);
            if has_changed && !self.is_mirror_of(name, id).await {
                return false;
            }
        }
        true
    }

    async fn is_mirror_of(&self, topic: &str, id: &str) -> bool {
        let described = self.describe_configs(&[ConfigResource::Topic(topic.to_owned())]).await;
        let configs = described.ok().and_then(|mut each| each.pop()?.1.ok()).unwrap_or_default();
        let mut origins = configs.iter().filter(|config| config.name == "mirror.origin");
        origins.any(|config| config.value.as_ref().is_some_and(|ids| ids.contains(id)))
    }
}
