//! How a consumer takes part in its group's rebalances: each poll advances its membership.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_network::metadata::MetadataSnapshot;

use super::group::SharedGroupState;
use super::subscription::Subscription;
use super::{Consumer, RebalanceEvent};
use crate::{ClientError, Result};

impl Consumer {
    /// Advances the membership, and applies the changes of the assignment.
    pub(super) fn step(&mut self) -> Result<Vec<RebalanceEvent>> {
        if !self.has_last_commit_ended() {
            return Ok(Vec::new());
        }
        if !self.events.is_empty() {
            return Ok(std::mem::take(&mut self.events));
        }
        let view = self.network.view();
        let topics = self.subscription.topics(&view, self.config.exclude_internal);
        self.refresh_metadata(&view, &topics);
        // The caller has had the chance to commit these.
        for name in std::mem::take(&mut self.revoked) {
            self.assignment.lock().remove(&name);
        }
        let Some(group) = &mut self.group else { return Ok(Vec::new()) };
        // The topics that match a pattern are not known before the first metadata.
        let is_known = !view.brokers.is_empty() || !matches!(self.subscription, Subscription::Pattern(_));
        let step = group.poll(is_known.then_some(&topics), &view);
        if step.wants_metadata && self.network.age() >= self.config.retry.first {
            self.fetcher.refresh(None);
        }
        match step.error {
            Some(error) => Err(error),
            None if step.events.is_empty() => Ok(Vec::new()),
            None => Ok(self.apply(step.events)),
        }
    }

    /// Adds and removes partitions. Revoked ones are removed by the next poll.
    fn apply(&mut self, events: Vec<RebalanceEvent>) -> Vec<RebalanceEvent> {
        {
            let mut assignment = self.assignment.lock();
            for event in &events {
                match event {
                    RebalanceEvent::Assigned(names) => names.iter().for_each(|name| assignment.add(name.clone())),
                    RebalanceEvent::Revoked(names) => self.revoked.clone_from(names),
                    RebalanceEvent::Lost(names) => names.iter().for_each(|name| assignment.remove(name)),
                }
            }
        }
        self.fetcher.drive();
        if self.revoked.is_empty() { events } else { self.after_last_commit(events) }
    }

    /// Keeps the metadata of the subscribed topics fresh.
    fn refresh_metadata(&self, view: &MetadataSnapshot, topics: &BTreeSet<String>) {
        let missing = view.brokers.is_empty() || topics.iter().any(|topic| !view.topics.contains_key(topic.as_str()));
        for topic in topics.iter().filter(|_| missing) {
            let what = format!("topic {topic}");
            match view.errors.get(topic.as_str()) {
                Some(code) => self.network.note_trouble(&what, &ClientError::kafka(*code, what.as_str())),
                None => self.network.troubles().passed(&what),
            }
        }
        let age = self.network.age();
        if age >= self.network.config().metadata_max_age
            || (missing && age >= self.config.retry.longest)
            || view.brokers.is_empty()
        {
            let names = match self.subscription {
                Subscription::Pattern(_) => None,
                _ => {
                    let watched = self.group.iter().flat_map(|group| group.link.watched_topics());
                    let names: BTreeSet<String> = topics.iter().cloned().chain(watched).collect();
                    Some(names.iter().map(|name| Arc::from(name.as_str())).collect())
                }
            };
            self.fetcher.refresh(names);
        }
    }

    pub(super) async fn leave(&mut self, reason: &'static str) {
        self.last_commit = None;
        if let Some(group) = &self.group {
            group.leave(reason).await;
        }
        self.revoked.clear();
        self.events.clear();
    }
}

/// Marks the caller as polling until it is dropped.
pub(super) struct ConsumerPollGuard(Arc<SharedGroupState>);

impl ConsumerPollGuard {
    pub(super) fn begin(link: &Arc<SharedGroupState>) -> ConsumerPollGuard {
        link.poll_begins();
        ConsumerPollGuard(link.clone())
    }
}

impl Drop for ConsumerPollGuard {
    fn drop(&mut self) {
        self.0.poll_ended();
    }
}
