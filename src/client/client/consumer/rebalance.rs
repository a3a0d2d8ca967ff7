//! The consumer's side of group rebalances. Each poll advances the membership state machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::{MetadataRequestScope, offsets};
use strandline_protocol::{ApiKey, ErrorCode};

use super::group::SharedGroupState;
use super::topics::Subscription;
use super::{Consumer, RebalanceEvent};
use crate::{ClientError, Result};

impl Consumer {
    /// Advances the membership and applies any assignment changes.
    pub(super) fn advance_membership(&mut self) -> Result<Vec<RebalanceEvent>> {
        // Partitions must not be given up until their final auto-commit has ended.
        if !self.has_pre_revoke_commit_ended() {
            return Ok(Vec::new());
        }
        if !self.deferred_events.is_empty() {
            return Ok(std::mem::take(&mut self.deferred_events));
        }

        let view = self.network.view();
        let topics = self.subscription.topics(&view);
        self.refresh_metadata(&view, &topics);
        self.report_denied_topic(&view, &topics)?;

        // The previous poll reported these partitions as revoked, so the caller has had a chance to commit them.
        for name in std::mem::take(&mut self.revoked) {
            self.assignment.lock().remove(&name);
        }

        let Some(group) = &mut self.group else { return Ok(Vec::new()) };
        // The topics that match a pattern are unknown until the first metadata response.
        let is_known = !view.brokers.is_empty() || !matches!(self.subscription, Subscription::Pattern(_));
        let effects = group.poll(is_known.then_some(&*topics), &view);
        if effects.wants_metadata && self.network.metadata_age() >= self.config.retry.initial {
            self.refresh_subscribed(&topics);
        }

        match effects.error {
            Some(error) => Err(error),
            None if effects.events.is_empty() => Ok(Vec::new()),
            None => Ok(self.apply_rebalance_events(effects.events)),
        }
    }

    /// Fails once for each topic that the user is not authorized to read. The group never assigns such a topic's
    /// partitions, so no fetch would surface the error.
    fn report_denied_topic(&mut self, view: &MetadataSnapshot, topics: &BTreeSet<String>) -> Result<()> {
        for topic in topics {
            match check_access(view, topic) {
                Ok(()) => _ = self.denied_topics.remove(topic),
                Err(error) if self.denied_topics.insert(topic.clone()) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the subscribed topics that do not exist. Intended for a caller that has reached the end of its
    /// assignment.
    ///
    /// # Errors
    /// TOPIC_AUTHORIZATION_FAILED if the user may not read a subscribed topic; the errors of the metadata request.
    pub fn check_subscription(&self) -> BoxFuture<'static, Result<Vec<Arc<str>>>> {
        let network = self.network.clone();
        let timeout = self.config.api_timeout;
        let mut missing: Vec<Arc<str>> = self.subscription().into_iter().map(Arc::from).collect();
        missing.retain(|topic| !network.view().topics.contains_key(topic));

        Box::pin(async move {
            if !missing.is_empty() {
                let refresh = || network.refresh(MetadataRequestScope::Topics(&missing));
                let view = offsets::retrying(&network, timeout, refresh).await?;
                missing.iter().try_for_each(|topic| check_access(&view, topic))?;
                missing.retain(|topic| !view.topics.contains_key(topic));
            }
            Ok(missing)
        })
    }

    /// Applies rebalance events to the assignment. Revoked partitions are not removed until the next poll.
    fn apply_rebalance_events(&mut self, events: Vec<RebalanceEvent>) -> Vec<RebalanceEvent> {
        {
            let mut assignment = self.assignment.lock();
            for event in &events {
                match event {
                    RebalanceEvent::Assigned(names) => {
                        for name in names {
                            assignment.add(name.clone());
                        }
                        self.fetcher.metrics.record_rebalance();
                    }
                    RebalanceEvent::Revoked(names) => self.revoked.clone_from(names),
                    RebalanceEvent::Lost(names) => names.iter().for_each(|name| assignment.remove(name)),
                }
            }
        }

        self.fetcher.start_requests();
        if self.revoked.is_empty() { events } else { self.defer_until_pre_revoke_commit(events) }
    }

    /// Keeps the metadata of the subscribed topics fresh.
    fn refresh_metadata(&self, view: &MetadataSnapshot, topics: &BTreeSet<String>) {
        let has_missing_topics =
            view.brokers.is_empty() || topics.iter().any(|topic| !view.topics.contains_key(topic.as_str()));
        if has_missing_topics {
            for topic in topics {
                let subject = format!("topic {topic}");
                match view.errors.get(topic.as_str()) {
                    Some(code) => self.network.record_error(&subject, &ClientError::kafka(*code, subject.as_str())),
                    None => self.network.connection_errors().record_recovery(&subject),
                }
            }
        }

        let age = self.network.metadata_age();
        let is_expired = age >= self.network.config().metadata_max_age;
        let is_retry_due = has_missing_topics && age >= self.config.retry.max;
        if is_expired || is_retry_due || view.brokers.is_empty() {
            self.refresh_subscribed(topics);
        }
    }

    /// Starts a metadata refresh. Only a pattern requires the metadata of the whole cluster.
    fn refresh_subscribed(&self, topics: &BTreeSet<String>) {
        let names = match self.subscription {
            Subscription::Pattern(_) => None,
            _ => {
                let watched = self.group.iter().flat_map(|group| group.shared.watched_topics());
                let names: BTreeSet<String> = topics.iter().cloned().chain(watched).collect();
                Some(names.iter().map(|name| Arc::from(name.as_str())).collect())
            }
        };
        self.fetcher.refresh_metadata(names);
    }

    pub(super) async fn leave(&mut self, reason: &'static str) {
        self.pre_revoke_commit = None;
        if let Some(group) = &self.group {
            group.leave(reason).await;
        }
        self.revoked.clear();
        self.deferred_events.clear();
    }
}

fn check_access(view: &MetadataSnapshot, topic: &str) -> Result<()> {
    match view.errors.get(topic).copied() {
        Some(code @ ErrorCode::TOPIC_AUTHORIZATION_FAILED) if !view.topics.contains_key(topic) => {
            Err(ClientError::kafka(code, format!("topic {topic}")).for_request(ApiKey::Fetch))
        }
        _ => Ok(()),
    }
}

/// Marks the caller as polling until it is dropped.
pub(super) struct ConsumerPollGuard(Arc<SharedGroupState>);

impl ConsumerPollGuard {
    pub(super) fn begin(link: &Arc<SharedGroupState>) -> ConsumerPollGuard {
        link.on_poll_start();
        ConsumerPollGuard(link.clone())
    }
}

impl Drop for ConsumerPollGuard {
    fn drop(&mut self) {
        self.0.on_poll_end();
    }
}
