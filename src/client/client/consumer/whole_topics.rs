//! Reads all partitions of topics without a group, including topics and partitions that do not exist yet.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_common::ids::TopicPartition;
use strandline_network::connection_errors::MISSING;
use strandline_network::offsets::EARLIEST;

use super::Consumer;
use super::subscription::ConsumerPosition;
use crate::Result;

/// A topic whose partitions are all read, without a group.
#[derive(Debug)]
pub(super) struct WholeTopic {
    pub(super) name: Arc<str>,
    /// 0 until the topic exists.
    pub(super) assigned_partitions: usize,
}

impl Consumer {
    /// Assigns all current partitions of these topics. Returns the topics that do not exist: each poll looks them up
    /// again, and reads them from their first record once they exist.
    ///
    /// # Errors
    /// The errors of [`Consumer::assign`] and of the metadata request. A missing topic is an error only if
    /// `default.api.timeout.ms` is very short.
    pub fn assign_topics<'a>(&'a mut self, topics: &'a [String]) -> BoxFuture<'a, Result<Vec<Arc<str>>>> {
        Box::pin(async move {
            let allow_auto_create = self.config.allow_auto_create;
            let timeout = self.config.api_timeout;

            let mut whole_topics = Vec::new();
            for topic in topics {
                let name: Arc<str> = topic.as_str().into();
                match self.network.topic_with_missing_timeout(&name, allow_auto_create, timeout, MISSING).await {
                    Ok(view) => whole_topics.push(WholeTopic { name, assigned_partitions: view.partitions.len() }),
                    Err(error) if error.is_missing_topic() && timeout > MISSING => {
                        whole_topics.push(WholeTopic { name, assigned_partitions: 0 })
                    }
                    Err(error) => return Err(error),
                }
            }

            self.assign(whole_topics.iter().flat_map(|topic| all_partitions(&topic.name, topic.assigned_partitions)))?;
            self.whole_topics = whole_topics;
            for topic in self.missing_topics() {
                tracing::warn!("topic {topic} does not exist: the consumer will start reading once it is created");
            }
            Ok(self.missing_topics().cloned().collect())
        })
    }

    /// Returns the topics passed to `assign_topics` that do not exist yet.
    pub(super) fn missing_topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.whole_topics.iter().filter(|topic| topic.assigned_partitions == 0).map(|topic| &topic.name)
    }

    /// Assigns any partitions that were added to the `assign_topics` topics since the last poll.
    pub(super) fn assign_new_partitions(&mut self) {
        if self.whole_topics.is_empty() {
            return;
        }

        let view = self.network.view();
        for WholeTopic { name: topic, assigned_partitions: assigned } in &mut self.whole_topics {
            while view.topics.get(topic).is_some_and(|topic| *assigned < topic.partitions.len()) {
                let name = TopicPartition::new(&**topic, *assigned as i32);
                let mut assignment = self.assignment.lock();
                assignment.add(name.clone());
                // Start at the beginning, because all records in a new partition are newer than this consumer.
                assignment.seek(&name, ConsumerPosition::Reset(EARLIEST));
                *assigned += 1;
            }
        }

        let is_old = self.network.metadata_age() >= self.network.config().metadata_max_age;
        if (is_old || self.missing_topics().next().is_some()) && self.now() >= self.next_topic_refresh {
            self.next_topic_refresh = self.now() + self.config.retry.max;
            self.fetcher.refresh_metadata(Some(self.whole_topics.iter().map(|topic| topic.name.clone()).collect()));
        }
    }
}

fn all_partitions(topic: &str, count: usize) -> impl Iterator<Item = TopicPartition> {
    (0..count as i32).map(move |index| TopicPartition::new(topic, index))
}
