//! The topics that a consumer subscribes to, by name or by pattern.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use regex::Regex;
use strandline_network::metadata::MetadataSnapshot;

/// What the caller subscribed to.
#[derive(Debug, Default)]
pub(super) enum Subscription {
    /// Nothing.
    #[default]
    None,
    /// A set of topics, whose partitions the group assigns.
    Topics(Arc<BTreeSet<String>>),
    /// All topics that match a pattern. The group assigns their partitions.
    Pattern(TopicPattern),
    /// Manually assigned partitions.
    Assigned,
}

impl Subscription {
    /// Returns the subscribed topics, resolving a pattern against `view`.
    pub(super) fn topics(&self, view: &Arc<MetadataSnapshot>) -> Arc<BTreeSet<String>> {
        match self {
            Subscription::None | Subscription::Assigned => Arc::default(),
            Subscription::Topics(topics) => topics.clone(),
            Subscription::Pattern(pattern) => pattern.matches(view),
        }
    }

    /// Returns whether the group assigns the partitions.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self, Subscription::Topics(_) | Subscription::Pattern(_))
    }
}

/// A pattern that is matched once per metadata snapshot, so that a poll does not visit every topic of the cluster.
#[derive(Debug)]
pub(super) struct TopicPattern {
    regex: Regex,
    exclude_internal: bool,
    cache: Mutex<PatternMatches>,
}

#[derive(Debug, Default)]
struct PatternMatches {
    view: Weak<MetadataSnapshot>,
    topics: Arc<BTreeSet<String>>,
}

impl TopicPattern {
    pub(super) fn new(regex: Regex, exclude_internal: bool) -> TopicPattern {
        TopicPattern { regex, exclude_internal, cache: Mutex::default() }
    }

    fn matches(&self, view: &Arc<MetadataSnapshot>) -> Arc<BTreeSet<String>> {
        let mut cache = self.cache.lock();
        if !std::ptr::eq(cache.view.as_ptr(), Arc::as_ptr(view)) {
            let visible = view.topics.values().filter(|topic| !(self.exclude_internal && topic.internal));
            let matching = visible.filter(|topic| self.regex.is_match(&topic.name));
            cache.topics = Arc::new(matching.map(|topic| topic.name.to_string()).collect());
            cache.view = Arc::downgrade(view);
        }
        cache.topics.clone()
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;
    use strandline_network::metadata::CachedTopicMetadata;

    use super::*;

    fn view(names: &[&str]) -> Arc<MetadataSnapshot> {
        let mut view = MetadataSnapshot::default();
        for name in names {
            let internal = name.starts_with("__");
            let topic = CachedTopicMetadata { name: (*name).into(), id: Uuid::ZERO, internal, partitions: Vec::new() };
            view.topics.insert(topic.name.clone(), Arc::new(topic));
        }
        Arc::new(view)
    }

    #[test]
    fn a_pattern_is_matched_once_per_snapshot() {
        let subscription = Subscription::Pattern(TopicPattern::new(Regex::new("a").unwrap(), true));
        let first_view = view(&["a1", "b", "__a"]);
        let first = subscription.topics(&first_view);
        assert_eq!(Vec::from_iter(first.iter()), ["a1"]);
        assert!(Arc::ptr_eq(&first, &subscription.topics(&first_view)));

        drop(first_view);
        assert_eq!(Vec::from_iter(subscription.topics(&view(&["a2", "b"])).iter()), ["a2"]);
    }
}
