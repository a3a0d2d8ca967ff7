//! Warns when a producer sends records that are older than their topic's retention period. Brokers accept such records
//! and soon delete them.
//!
//! A record with an old timestamp triggers a lookup of the topic's config. The result expires, because the config may
//! change. If the lookup fails, for example for lack of permission, no limit is assumed.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_admin::retention::{LOOKUP_TIMEOUT, TopicRetention};
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::log::{self, Level};
use strandline_python_source::ClusterSource;

/// Records up to this age, in milliseconds, are not checked.
const MIN_CHECKED_AGE_MS: i64 = 60_000;
/// How long a topic's retention setting is cached, in milliseconds.
const CONFIG_TTL_MS: i64 = 2_000;
/// The delay before a failed config lookup is retried, in milliseconds.
const LOOKUP_RETRY_MS: i64 = 60_000;
const HOUR: i64 = 3_600_000;

/// Each topic's cached retention limit and the cache entry's expiry time. Both are `i64::MAX` while a check is running,
/// and after a warning.
#[derive(Clone, Default)]
pub(crate) struct Retention(Arc<Mutex<HashMap<String, (i64, Timestamp)>>>);

impl Retention {
    /// Returns the record's age if the caller must call [`Retention::check`]. Until that check completes, this returns
    /// `None` for the topic's other records.
    pub(crate) fn claim(&self, source: &ClusterSource, topic: &str, timestamp: Option<Timestamp>) -> Option<i64> {
        let timestamp = timestamp.filter(|timestamp| *timestamp >= 0)?;
        let now = source.now();
        let age = now.saturating_sub(timestamp);
        if age <= MIN_CHECKED_AGE_MS {
            return None;
        }
        let mut limits = self.0.lock();
        if limits.get(topic).is_some_and(|(limit, until)| age <= *limit && now < *until) {
            return None;
        }
        limits.insert(topic.to_owned(), (i64::MAX, Timestamp::MAX));
        Some(age)
    }

    /// Returns a warning if a record of this age exceeds the topic's retention period.
    ///
    /// If the lookup is slow, this returns `None`. The lookup then continues in the background and logs any warning
    /// itself.
    pub(crate) async fn check(&self, source: &Arc<ClusterSource>, topic: &str, age: i64) -> Option<String> {
        let retention = self.clone();
        let source = source.clone();
        let topic = topic.to_owned();
        let mut lookup = Box::pin(async move { retention.look_up(&source, &topic, age).await });
        if let Ok(warning) = tokio::time::timeout(LOOKUP_TIMEOUT, &mut lookup).await {
            return warning;
        }

        runtime::handle().ok()?.spawn(async move {
            if let Some(warning) = lookup.await {
                log::soon(Level::Warning, warning);
            }
        });
        None
    }

    /// Returns a warning if `age`, in milliseconds, exceeds the topic's retention. Otherwise caches the limit, so that
    /// later records need no lookup.
    async fn look_up(&self, source: &ClusterSource, topic: &str, age: i64) -> Option<String> {
        let admin = source.admin().ok()?;
        let (limit, ttl_ms) = match admin.topic_retention(topic).await {
            Some(TopicRetention { max_age_ms: limit, .. }) => (limit, CONFIG_TTL_MS),
            None => (i64::MAX, LOOKUP_RETRY_MS),
        };

        if age <= limit {
            self.0.lock().insert(topic.to_owned(), (limit, source.now().saturating_add(ttl_ms)));
            return None;
        }

        let span = match age / HOUR {
            0..2 => format!("{} s", age / 1000),
            hours @ 2..48 => format!("{hours} hours"),
            hours => format!("{} days", hours / 24),
        };
        Some(format!(
            "a record for topic {topic} has a timestamp that is {span} old, and retention.ms of the topic is {limit}: \
             retention may delete it within minutes. To keep such records, create the topic with retention_ms=-1, or \
             call admin.alter_configs(topic={topic:?}, set={{\"retention.ms\": -1}}). Timestamps are in milliseconds."
        ))
    }
}
