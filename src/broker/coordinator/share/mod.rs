//! Record delivery for share groups (KIP-932). Members read the same partitions concurrently, and each record is
//! delivered to one member at a time.
//!
//! - The group coordinator tracks members and their assignments (`groups/share`).
//! - The partition leader tracks acquisition locks and acknowledgements ([`partition`]).
//! - The share coordinator persists the delivery state in `__share_group_state` ([`shard`]).
//!
//! | file | content |
//! |---|---|
//! | [`partition`] | [`partition::SharePartition`]: one group's in-flight records in one partition |
//! | [`states`] | the persisted delivery states, and how updates are merged |
//! | [`records`] | the records of `__share_group_state`, in Kafka's format |
//! | [`shard`] | [`ShareCoordinatorShard`]: the states stored in one partition of `__share_group_state` |

pub mod partition;
pub mod records;
pub mod shard;
pub mod states;

pub use shard::ShareCoordinatorShard;

use strandline_common::ids::Uuid;

/// Identifies a share partition: one topic partition in one share group.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SharePartitionKey {
    /// The group ID.
    pub group_id: String,
    /// The topic ID.
    pub topic_id: Uuid,
    /// The partition index.
    pub partition: i32,
}

impl SharePartitionKey {
    /// Formats the key as `group:topic_id:partition`. Clients use this string to find the coordinator, and its hash
    /// selects the partition of `__share_group_state`.
    pub fn text(&self) -> String {
        format!("{}:{}:{}", self.group_id, self.topic_id, self.partition)
    }

    /// Parses the output of [`SharePartitionKey::text`]. The group ID may contain colons. Returns `None` if `text` is
    /// malformed.
    pub fn parse(text: &str) -> Option<SharePartitionKey> {
        let (rest, partition) = text.rsplit_once(':')?;
        let (group_id, topic_id) = rest.rsplit_once(':')?;
        let partition = partition.parse().ok().filter(|partition| *partition >= 0)?;
        let topic_id = topic_id.parse().ok()?;
        (!group_id.is_empty()).then(|| SharePartitionKey { group_id: group_id.to_owned(), topic_id, partition })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_through_text_and_malformed_text_is_rejected() {
        let key = SharePartitionKey { group_id: "a:b".to_owned(), topic_id: Uuid([7; 16]), partition: 3 };
        assert_eq!(SharePartitionKey::parse(&key.text()), Some(key));
        for wrong in ["", "g", "g:1", ":AAAAAAAAAAAAAAAAAAAAAQ:1", "g:AAAAAAAAAAAAAAAAAAAAAQ:-1", "g:x:1"] {
            assert_eq!(SharePartitionKey::parse(wrong), None, "{wrong}");
        }
    }
}
