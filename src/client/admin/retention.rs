//! Looks up whether a topic's configuration lets brokers remove its records.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::Admin;
use crate::configs::ConfigResource;

/// How long a sender waits for the lookup, whose result is only used for a warning.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A topic's retention and compaction settings.
#[derive(Debug, Clone, Copy)]
pub struct TopicRetention {
    /// `retention.ms` if records expire by their producer timestamps (`CreateTime`); otherwise `i64::MAX`.
    pub max_age_ms: i64,
    /// Whether `retention.bytes` is set.
    pub has_size_limit: bool,
    /// Whether `cleanup.policy` includes compaction.
    pub is_compacted: bool,
}

impl Admin {
    /// Returns a topic's retention, or `None` if its configs cannot be read, for example without permission.
    pub fn topic_retention<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<TopicRetention>> {
        Box::pin(async move {
            let described = self.describe_configs(&[ConfigResource::Topic(topic.to_owned())]).await.ok()?;
            let configs = described.into_iter().next()?.1.ok()?;
            let value = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_deref();

            let policy = value("cleanup.policy")?;
            let limit: i64 = value("retention.ms")?.parse().ok()?;
            let expires = limit >= 0 && policy.contains("delete") && value("message.timestamp.type")? == "CreateTime";
            let max_age_ms = if expires { limit } else { i64::MAX };
            let has_size_limit = value("retention.bytes") != Some("-1");
            Some(TopicRetention { max_age_ms, has_size_limit, is_compacted: policy.contains("compact") })
        })
    }
}
