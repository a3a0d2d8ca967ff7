//! Waits until new topics are usable. The controller acknowledges a new topic before the brokers have its metadata.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, try_join_all};
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_network::offsets::IsolationLevel;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};

use super::Admin;
use crate::{Result, offsets};

/// Maximum time to wait for a hung or lagging broker.
const READINESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often each broker's metadata is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of partitions probed per topic. A sample is enough, because a leader takes over all its partitions of
/// a topic in one step.
const MAX_PROBED_PARTITIONS: usize = 100;

impl Admin {
    /// Waits until every broker lists these topics with their leaders, and the leaders serve them. The topics exist
    /// either way, so a failure is only logged. Topics that the user may not describe are skipped.
    pub fn until_usable<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let problem = tokio::select! {
                result = self.wait_for_topics_to_be_served(names) => result.err().map(|error| error.to_string()),
                () = self.network.connector().clock.sleep(READINESS_TIMEOUT) => Some(format!("no response within {READINESS_TIMEOUT:?}")),
            };
            if let Some(problem) = problem {
                tracing::warn!("topics {names:?} were created, but not every broker serves them yet: {problem}");
            }
        })
    }

    /// Waits until every running broker lists the topics, and then checks that their leaders respond to an offset
    /// lookup.
    async fn wait_for_topics_to_be_served(&self, names: &[String]) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }

        let listed = self.with_running_brokers(|| async {
            // `with_running_brokers` has just refreshed the broker list.
            let brokers: Vec<NodeId> = self.network.view().brokers.keys().copied().collect();
            let listing = try_join_all(brokers.into_iter().map(|id| self.until_listed(id, names)));
            // Prefetch the leaders for the offset lookup. Errors can be ignored, because the lookup refreshes the
            // metadata itself if needed.
            join(listing, self.describe_topics(names)).await.0
        });

        let mut wanted = HashMap::new();
        for topic in listed.await?.into_iter().next().into_iter().flatten() {
            let name = topic.name.as_deref().unwrap_or_default();
            let probed = topic.partitions.iter().rev().take(MAX_PROBED_PARTITIONS);
            for partition in probed {
                wanted.insert(TopicPartition::new(name, partition.partition_index), offsets::LATEST);
            }
        }
        offsets::list_offsets(&self.network, &wanted, IsolationLevel::ReadUncommitted, READINESS_TIMEOUT)
            .await
            .map(drop)
    }

    /// Waits until a broker lists the topics with all their leaders, and returns them.
    async fn until_listed(&self, id: NodeId, names: &[String]) -> Result<Vec<MetadataResponseTopic>> {
        let topics = names.iter().map(|name| MetadataRequestTopic { name: Some(name.into()), ..Default::default() });
        let request =
            MetadataRequest { topics: Some(topics.collect()), allow_auto_topic_creation: false, ..Default::default() };
        // Waiting cannot help with a topic that this user may not describe.
        let is_ready = |topic: &MetadataResponseTopic| match topic.error_code {
            ErrorCode::NONE => topic.partitions.iter().all(|partition| partition.leader_id >= 0),
            code => code == ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        };

        loop {
            let response =
                offsets::retrying(&self.network, READINESS_TIMEOUT, || self.network.call(id, &request)).await?;
            if response.topics.iter().all(is_ready) {
                return Ok(response.topics);
            }
            self.network.connector().clock.sleep(POLL_INTERVAL).await;
        }
    }
}
