//! The rules for topic names.

/// The maximum length of a name in bytes.
const MAX_LENGTH: usize = 249;

/// Kafka's internal topics. Clients see them marked as internal.
pub const INTERNAL_TOPICS: [&str; 3] = [OFFSETS_TOPIC, "__transaction_state", "__share_group_state"];
/// The topic that stores groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The topic that stores the cluster metadata. It is not visible to clients.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// Returns whether `name` is one of [`INTERNAL_TOPICS`].
pub fn is_internal(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name)
}

/// A topic name that violates Kafka's rules. The message is complete and user-facing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTopicName(pub String);

impl From<InvalidTopicName> for String {
    fn from(error: InvalidTopicName) -> String {
        error.0
    }
}

/// Validates `name` against Kafka's rules.
///
/// ```
/// use strandline_metadata::topic_name;
///
/// let validate = |name| topic_name::validate(name).map_err(|error| error.to_string());
/// assert!(validate("flights.2013_v-1").is_ok());
/// assert_eq!(
///     validate("a b").unwrap_err(),
///     "topic name \"a b\" has ' ': it may hold only ASCII letters, digits, '.', '_' and '-'"
/// );
/// ```
pub fn validate(name: &str) -> Result<(), InvalidTopicName> {
    if name.is_empty() {
        return Err(InvalidTopicName("the topic name is empty: it must have from 1 to 249 characters".to_owned()));
    }
    if name == "." || name == ".." {
        return Err(InvalidTopicName(format!("the topic name is {name:?}: it must not be '.' or '..'")));
    }
    if name.len() > MAX_LENGTH {
        return Err(InvalidTopicName(format!(
            "topic name {name:?} has {} characters: it may have at most {MAX_LENGTH}",
            name.len()
        )));
    }
    match name.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))) {
        Some(c) => Err(InvalidTopicName(format!(
            "topic name {name:?} has {c:?}: it may hold only ASCII letters, digits, '.', '_' and '-'"
        ))),
        None => Ok(()),
    }
}

/// Returns whether two topic names collide in metric names, where '.' and '_' are equivalent.
pub fn collide(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one.bytes().zip(other.bytes()).all(|(a, b)| a == b || (matches!(a, b'.' | b'_') && matches!(b, b'.' | b'_')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_in_dots_and_underscores_collide() {
        assert!(collide("a.b", "a_b") && collide("a.b", "a.b"));
        assert!(!collide("a.b", "a-b") && !collide("a", "ab"));
    }

    #[test]
    fn invalid_names_are_rejected() {
        for name in ["", ".", "..", "a/b", "é", &"x".repeat(250)] {
            assert!(validate(name).is_err(), "{name:?}");
        }
        assert!(validate(&"x".repeat(249)).is_ok() && is_internal("__consumer_offsets"));
    }
}
