//! Object naming. The names contain enough information to discover every topic and partition by listing the store.

use std::fmt;

use strandline_common::ids::{LeaderEpoch, Offset, Uuid};
use strandline_log::ownership::is_number;

/// The file in a data directory that lists the state directories that the broker has seen in the store.
pub const STORE_CHECKPOINT: &str = "object-store-checkpoint";

/// A partition's directory (key prefix) in the store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RemotePartitionDir {
    /// The id of the only cluster that writes to this directory.
    pub cluster_id: String,
    /// The topic.
    pub topic: String,
    /// The topic id, which changes if the topic is recreated.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
}

impl fmt::Display for RemotePartitionDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}-{}/{}", self.cluster_id, self.topic, self.topic_id, self.partition)
    }
}

impl RemotePartitionDir {
    /// Parses a topic's directory path and returns the directory of one of its partitions, or `None` if the path is
    /// invalid.
    pub fn from_topic_prefix(topic_dir: &str, partition: i32) -> Option<RemotePartitionDir> {
        let (cluster_id, topic_dir) = topic_dir.rsplit_once('/')?;
        let (topic, topic_id) = topic_of(topic_dir)?;
        Some(RemotePartitionDir { cluster_id: cluster_id.to_owned(), topic: topic.to_owned(), topic_id, partition })
    }

    /// Returns the topic's directory.
    pub fn topic_prefix(&self) -> String {
        format!("{}/{}-{}", self.cluster_id, self.topic, self.topic_id)
    }

    /// Returns a unique object name for a segment with these offsets.
    pub fn segment(&self, start: Offset, end: Offset, leader_epoch: LeaderEpoch) -> String {
        format!("{self}/{start:020}-{}-{leader_epoch}-{}", end - 1, Uuid::random())
    }

    /// Returns the directory that contains the state files.
    pub fn states(&self) -> String {
        format!("{self}/state")
    }

    /// Returns the name of a state file.
    pub fn state(&self, number: u64) -> String {
        format!("{self}/state/{number:020}")
    }
}

/// Parses a topic's directory name into the topic name and id.
pub fn topic_of(dir_name: &str) -> Option<(&str, Uuid)> {
    let (topic, id) = dir_name.split_at_checked(dir_name.len().checked_sub(23)?)?;
    Some((topic, id.strip_prefix('-')?.parse().ok()?)).filter(|(topic, _)| !topic.is_empty())
}

/// Returns the name of the topic whose directory contains an object.
pub fn owner_of(object: &str) -> Option<&str> {
    object.rsplit('/').skip(2).find_map(topic_of).map(|(topic, _)| topic)
}

/// Returns whether an object is a state file.
pub fn is_state(object: &str) -> bool {
    let number = object.rsplit_once("/state/").map_or("", |(_, number)| number);
    number.len() == 20 && is_number(number)
}

/// Returns whether an object is a remote segment.
pub fn is_segment(object: &str) -> bool {
    segment_of(object).is_some()
}

/// Returns whether an object below `tables/` has a name that the Iceberg sink writes.
pub fn is_table_file(object: &str) -> bool {
    let mut parts = object.rsplit('/');
    let (Some(name), Some("data" | "metadata")) = (parts.next(), parts.next()) else { return false };
    let version = name.strip_prefix('v').and_then(|rest| rest.strip_suffix(".metadata.json"));

    // The files of a commit are named `VERSION-RANDOM-*`.
    let mut fields = name.splitn(3, '-');
    let has_commit_prefix = fields.next().is_some_and(|version| version.len() == 10 && is_number(version))
        && fields.next().is_some_and(|random| random.len() == 8 && u32::from_str_radix(random, 16).is_ok());
    let is_commit_file = has_commit_prefix && (name.ends_with(".avro") || name.ends_with(".parquet"));

    is_commit_file || version.is_some_and(is_number) || name == "version-hint.text"
}

/// Returns the leader epoch in a segment's object name, or `None` for other objects.
pub fn epoch_of(object: &str) -> Option<LeaderEpoch> {
    segment_of(object).map(|segment| segment.leader_epoch)
}

/// Returns the end offset encoded in a segment's object name, or `None` for other objects. The segment's entry in the
/// state may end earlier, if an unclean election discarded its last records.
pub fn end_of(object: &str) -> Option<Offset> {
    segment_of(object)?.last_offset.checked_add(1)
}

struct ParsedSegmentName {
    last_offset: Offset,
    leader_epoch: LeaderEpoch,
}

/// Parses a segment's object name.
fn segment_of(object: &str) -> Option<ParsedSegmentName> {
    let name = object.rsplit('/').next()?;
    // The random id may contain the separator.
    let mut fields = name.splitn(4, '-');
    let first = fields.next()?;
    let last = fields.next()?;
    let epoch = fields.next()?;
    let id = fields.next()?;

    // The first offset is padded to 20 digits, and the ID is a UUID in 22 characters of base64.
    let is_segment = first.len() == 20 && first.parse::<Offset>().is_ok() && id.len() == 22;
    if !is_segment {
        return None;
    }
    Some(ParsedSegmentName { last_offset: last.parse().ok()?, leader_epoch: epoch.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_and_epoch_are_parsed_from_object_names() {
        let topic_id = Uuid::random();
        let name = RemotePartitionDir { cluster_id: "c".into(), topic: "a-b.c".into(), topic_id, partition: 3 };
        let topic_dir = name.topic_prefix();
        assert_eq!(topic_of(topic_dir.strip_prefix("c/").unwrap()), Some(("a-b.c", topic_id)));
        assert_eq!([topic_of("flights"), topic_of(&format!("-{topic_id}"))], [None, None]);
        let segment = name.segment(5, 9, 7);
        assert!(segment.starts_with(&format!("c/a-b.c-{topic_id}/3/00000000000000000005-8-7-")), "{segment}");
        assert_eq!([epoch_of(&segment), epoch_of(&name.state(7)), epoch_of("x/1-2-3-4")], [Some(7), None, None]);
    }
}
