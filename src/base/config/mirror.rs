//! The configs of a mirror topic: a read-only copy of a topic in another cluster.
//!
//! ```text
//! mirroring --promote----------------> stopped
//!           --failover--> stopping --> stopped
//! ```
//! A mirror topic is created with `mirror.source` and `mirror.state=mirroring`. While it is `stopping`, neither a
//! mirror nor a client can append, so a failover can read its exact end offsets. Once it is `stopped`, it is an
//! ordinary topic.
//!
//! `mirror.origin` and `mirror.failovers` record the topic's history. They are never removed, and mirrors, forks and
//! snapshots inherit them.

use strandline_common::ids::Offset;

use super::error::ConfigRuleError;
use super::topic::{MIRROR_FAILOVERS, MIRROR_SOURCE, MIRROR_STATE};
use super::values::ConfigValues;

/// The state of a read-only copy.
pub const MIRRORING: &str = "mirroring";
/// The state during a failover.
pub const STOPPING: &str = "stopping";
/// The state after a promotion or a failover.
pub const STOPPED: &str = "stopped";

/// The configs whose effective values a mirror topic copies from its source.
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

/// Returns whether `name` is a `mirror.*` config, which only mirrors set.
pub fn is_own_key(name: &str) -> bool {
    name.starts_with("mirror.")
}

/// Returns the cluster id in a value of `mirror.source`.
pub fn cluster_of(source: &str) -> &str {
    source.rsplit_once('/').map_or(source, |(cluster_id, _)| cluster_id)
}

/// Returns the topic id in a value of `mirror.source`.
pub fn topic_of(source: &str) -> &str {
    source.rsplit_once('/').map_or(source, |(_, topic_id)| topic_id)
}

/// Returns the ids of a topic's predecessors, given its `mirror.origin` and `mirror.source`. Mirror topics created by
/// earlier releases have only `mirror.source`.
pub fn earlier_ids<'a>(origin: Option<&'a str>, source: Option<&'a str>) -> Option<&'a str> {
    origin.or(source.map(topic_of))
}

/// Appends an entry to a `mirror.origin` or `mirror.failovers` value.
pub fn append_entry(history: Option<&str>, entry: &str) -> String {
    match history {
        None | Some("") => entry.to_owned(),
        Some(earlier) => format!("{earlier},{entry}"),
    }
}

/// Returns the entry of `mirror.failovers` for a copy of `source` whose partitions end at these offsets.
pub fn failover_entry(source: &str, ends: &[Offset]) -> String {
    let ends: Vec<String> = ends.iter().map(Offset::to_string).collect();
    format!("{}:{}", topic_of(source), ends.join("/"))
}

/// Returns the end offsets recorded when the mirror of `source` failed over, or `None` if every entry in `failovers`
/// belongs to a predecessor.
pub fn failover_ends(source: &str, failovers: &str) -> Option<Vec<Offset>> {
    let last = failovers.rsplit(',').next()?;
    let (topic_id, ends) = last.split_once(':')?;
    if topic_id != topic_of(source) {
        return None;
    }
    ends.split('/').map(|end| end.parse().ok()).collect()
}

/// Returns the cluster id of a topic's source, while the topic is read-only.
pub fn mirrored_cluster(values: &ConfigValues) -> Option<String> {
    let is_read_only = matches!(values.get(MIRROR_STATE).as_deref(), Some(MIRRORING | STOPPING));
    let source = if is_read_only { values.get(MIRROR_SOURCE) } else { None };
    source.map(|source| cluster_of(&source).to_owned())
}

/// Returns whether a failover of the topic is in progress.
pub fn is_stopping(values: &ConfigValues) -> bool {
    values.get(MIRROR_STATE).as_deref() == Some(STOPPING)
}

/// Returns the error message for a client that writes to a mirror topic.
pub fn read_only(topic: &str, cluster_id: &str) -> String {
    format!(
        "topic {topic:?} is a read-only mirror of cluster {cluster_id}: write to the source, or run strandline mirror promote"
    )
}

/// Validates a config change. An existing topic cannot become a mirror topic, mirroring can only be ended through
/// `mirror.state`, and `mirror.failovers` is append-only.
///
/// # Errors
/// Returns a message that describes the violated rule.
pub fn check_change(before: &ConfigValues, after: &ConfigValues) -> Result<(), ConfigRuleError> {
    // A mirror and a failover may update this config concurrently. The later writer must read it again.
    if let (Some(known), Some(wanted)) = (before.get(MIRROR_FAILOVERS), after.get(MIRROR_FAILOVERS))
        && !format!("{wanted},").starts_with(&format!("{known},"))
    {
        return Err(ConfigRuleError(format!("mirror.failovers is {known}: entries can only be appended")));
    }

    let is_same_source = before.get(MIRROR_SOURCE) == after.get(MIRROR_SOURCE);
    match (mirrored_cluster(before), mirrored_cluster(after)) {
        (Some(_), _) if !is_same_source => {
            let advice = "change its other configs one by one, or run strandline mirror promote";
            Err(ConfigRuleError(format!(
                "mirror.source and mirror.state of a mirror topic must be preserved: {advice}"
            )))
        }
        (None, Some(_)) => {
            let state = after.get(MIRROR_STATE).unwrap_or_default();
            Err(ConfigRuleError(format!("mirror.state cannot become {state}: only a new topic can be a mirror topic")))
        }
        (Some(_), Some(_)) if is_stopping(before) && !is_stopping(after) => Err(ConfigRuleError(
            "mirror.state is stopping, and can only become stopped: run strandline mirror failover".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Returns an error message unless `mirror.source` and `mirror.state` are both set or both unset.
pub(super) fn rules(values: &ConfigValues) -> Option<String> {
    let is_half = values.get(MIRROR_SOURCE).is_some() != values.get(MIRROR_STATE).is_some();
    is_half.then(|| "mirror.source and mirror.state must be set together: let strandline mirror manage both".to_owned())
}
