//! Reads all partitions of topics without a group, including topics that do not exist yet.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_common::ids::TopicPartition;
use strandline_network::offsets::EARLIEST;
use strandline_network::trouble::MISSING;

use super::Consumer;
use super::subscription::Position;
use crate::Result;

impl Consumer {
    /// Assigns all current partitions of these topics. Returns the topics that do not exist: each poll looks them up
    /// again, and reads them from their first record once they exist.
    ///
    /// # Errors
    /// The errors of [`Consumer::assign`], and other errors of the metadata request. With a short
    /// `default.api.timeout.ms` also the error for a topic that does not exist.
    pub fn assign_topics<'a>(&'a mut self, topics: &'a [String]) -> BoxFuture<'a, Result<Vec<Arc<str>>>> {
        Box::pin(async move {
            let (create, within) = (self.config.allow_auto_create, self.config.api_timeout);
            let (mut partitions, mut missing) = (Vec::new(), Vec::new());
            for topic in topics {
                let name: Arc<str> = topic.as_str().into();
                match self.network.topic_soon(&name, create, within, MISSING).await {
                    Ok(view) => partitions.extend(all_of(&name, view.partitions.len())),
                    Err(error) if error.is_missing_topic() && within > MISSING => missing.push(name),
                    Err(error) => return Err(error),
                }
            }
            self.assign(partitions)?;
            for topic in &missing {
                tracing::warn!("topic {topic} does not exist: this consumer reads nothing of it until it is created");
            }
            self.missing.clone_from(&missing);
            Ok(missing)
        })
    }

    /// Assigns the topics that were missing and exist now.
    pub(super) fn look_for_missing(&mut self) {
        if self.missing.is_empty() {
            return;
        }
        let view = self.network.view();
        let (found, missing) = self.missing.drain(..).partition(|topic| view.topics.contains_key(topic));
        self.missing = missing;
        for topic in &found as &Vec<Arc<str>> {
            let mut assignment = self.assignment.lock();
            for name in all_of(topic, view.topics.get(topic).map_or(0, |topic| topic.partitions.len())) {
                assignment.add(name.clone());
                // All its records are newer than this consumer.
                assignment.seek(&name, Position::Reset(EARLIEST));
            }
        }
        if !self.missing.is_empty() && self.now() >= self.next_look {
            self.next_look = self.now() + self.config.retry.longest;
            self.fetcher.refresh(Some(self.missing.clone()));
        }
    }
}

fn all_of(topic: &str, count: usize) -> impl Iterator<Item = TopicPartition> {
    (0..count as i32).map(move |index| TopicPartition::new(topic, index))
}
