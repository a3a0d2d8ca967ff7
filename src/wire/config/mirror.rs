//! The configs of a mirror topic: a read-only copy of a topic in another cluster.
//!
//! It has `mirror.source` and `mirror.state=mirroring` from its creation on. The only allowed change is to `stopped`, after
//! which it is an ordinary topic.

use super::topic::{MIRROR_SOURCE, MIRROR_STATE};
use super::values::Values;

/// The state of a read-only copy.
pub const MIRRORING: &str = "mirroring";
/// The state after a promotion or a failover.
pub const STOPPED: &str = "stopped";

/// The configs whose effective values a copy takes from its source.
pub const FOLLOWED: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Returns whether a config makes a topic a mirror topic. No copy of that topic gets it.
pub fn is_own_key(name: &str) -> bool {
    name.starts_with("mirror.")
}

/// Returns the cluster id in a value of `mirror.source`.
pub fn cluster_of(source: &str) -> &str {
    source.rsplit_once('/').map_or(source, |(cluster_id, _)| cluster_id)
}

/// Returns the cluster id of a topic's source, while the topic is read-only.
pub fn mirrored_cluster(values: &Values) -> Option<String> {
    let source = values.get(MIRROR_SOURCE).filter(|_| values.get(MIRROR_STATE).as_deref() == Some(MIRRORING));
    source.map(|source| cluster_of(&source).to_owned())
}

/// Returns the sentence for a client that writes to a mirror topic.
pub fn read_only(topic: &str, cluster_id: &str) -> String {
    format!(
        "topic {topic:?} is a read-only mirror of cluster {cluster_id}: write to the source, or run strandline mirror promote"
    )
}

/// Checks that a change makes no topic a mirror topic, and ends a mirror only by `mirror.state=stopped`.
///
/// # Errors
/// A sentence for any other change.
pub fn check_change(before: &Values, after: &Values) -> Result<(), String> {
    let is_same_source = before.get(MIRROR_SOURCE) == after.get(MIRROR_SOURCE);
    match (mirrored_cluster(before), mirrored_cluster(after)) {
        (Some(_), _) if !is_same_source => {
            let advice = "change its other configs one by one, or run strandline mirror promote";
            Err(format!("mirror.source and mirror.state of a mirror topic must stay: {advice}"))
        }
        (None, Some(_)) => {
            Err("mirror.state cannot become mirroring: only a new topic can be a mirror topic".to_owned())
        }
        _ => Ok(()),
    }
}

/// Returns the violated rule of a mirror topic.
pub(super) fn rules(values: &Values) -> Option<String> {
    let is_half = values.get(MIRROR_SOURCE).is_some() != values.get(MIRROR_STATE).is_some();
    is_half.then(|| "mirror.source and mirror.state belong together: leave both to strandline mirror".to_owned())
}
