//! Creates the internal topics of Kafka Streams applications: changelogs and repartition topics.
//!
//! The group coordinator lists missing topics in each reply until they exist. The broker that serves the heartbeat
//! creates them in the background, because the reply must not wait for the controller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_metadata::plan::CreateTopic;
use strandline_protocol::ErrorCode;

use crate::peers::controller_channel::ControllerChannel;

/// A recent failure to create a topic.
#[derive(Debug)]
pub(crate) struct TopicCreationFailure {
    pub(crate) topic: String,
    pub(crate) reason: String,
}

/// Creates topics in the background, and tracks running and failed attempts.
#[derive(Debug)]
pub(crate) struct StreamsTopicCreator {
    controller_channel: Arc<ControllerChannel>,
    attempts: Mutex<BTreeMap<String, TopicCreationAttempt>>,
}

#[derive(Debug)]
enum TopicCreationAttempt {
    Running,
    Failed { until: Duration, reason: String },
}

impl StreamsTopicCreator {
    pub(super) fn new(to_controller: &Arc<ControllerChannel>) -> StreamsTopicCreator {
        StreamsTopicCreator { controller_channel: to_controller.clone(), attempts: Mutex::default() }
    }

    /// Starts creating topics, skipping any whose creation is in progress or failed within the last `backoff`. Returns
    /// those recent failures.
    pub(crate) fn create(self: &Arc<Self>, topics: Vec<CreateTopic>, backoff: Duration) -> Vec<TopicCreationFailure> {
        let now = self.controller_channel.node.socket_clock.monotonic();
        let mut failures = Vec::new();
        let mut to_create = Vec::new();

        {
            let mut attempts = self.attempts.lock();
            attempts
                .retain(|_, attempt| !matches!(attempt, TopicCreationAttempt::Failed { until, .. } if *until <= now));
            for topic in topics {
                match attempts.get(&topic.name) {
                    Some(TopicCreationAttempt::Running) => {}
                    Some(TopicCreationAttempt::Failed { reason, .. }) => {
                        failures.push(TopicCreationFailure { topic: topic.name, reason: reason.clone() })
                    }
                    None => {
                        attempts.insert(topic.name.clone(), TopicCreationAttempt::Running);
                        to_create.push(topic);
                    }
                }
            }
        }

        if !to_create.is_empty() {
            let creator = self.clone();
            self.controller_channel.node.shutdown.spawn(async move {
                for topic in to_create {
                    creator.controller_channel.node.shutdown.unless_begun(creator.create_one(topic, backoff)).await;
                }
            });
        }
        failures
    }

    async fn create_one(&self, topic: CreateTopic, backoff: Duration) {
        let name = topic.name.clone();
        let reason = match self.controller_channel.create_topic(topic).await {
            Ok(()) => None,
            // Another broker may have created the topic concurrently.
            Err(refusal) if refusal.code == ErrorCode::TOPIC_ALREADY_EXISTS => None,
            Err(refusal) => Some(refusal.message),
        };

        let mut attempts = self.attempts.lock();
        match reason {
            None => drop(attempts.remove(&name)),
            Some(reason) => {
                tracing::warn!(topic = name, reason, "could not create an internal topic of a streams application");
                let until = self.controller_channel.node.socket_clock.monotonic() + backoff;
                attempts.insert(name, TopicCreationAttempt::Failed { until, reason });
            }
        }
    }
}
