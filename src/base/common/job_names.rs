//! The names by which a job's state topic and consumer group are recognized.

/// The suffix of a job's state topic.
pub const STATE_SUFFIX: &str = "-state";
const TAG_PREFIX: &str = "strandline-";

/// Returns the name of a job's state topic.
pub fn state_topic(job: &str) -> String {
    format!("{job}{STATE_SUFFIX}")
}

/// Returns the offset metadata with which a job of this kind marks its consumer group.
pub fn offset_tag(kind: impl std::fmt::Display) -> String {
    format!("{TAG_PREFIX}{kind}")
}

/// Returns whether a job wrote this offset metadata.
pub fn is_offset_tag(metadata: &str) -> bool {
    metadata.starts_with(TAG_PREFIX)
}
