//! Moves a stream past offsets that hold no rows, such as aborted transactions and markers.
//!
//! If a group's offset stayed before them, their later deletion would look like the loss of unread rows. A merge by
//! time also relies on a partition's position reaching its end.

use std::collections::HashSet;

use strandline_network::offsets::CommittedOffset;

use super::TopicTailReader;

impl TopicTailReader {
    /// Advances each partition whose fetched rows have all been returned to the consumer's position, which becomes its
    /// next offset to commit. Returns whether any partition has moved.
    pub(super) fn skip_empty_offsets(&mut self) -> bool {
        // Positions are not reliable while a rebalance is being handled.
        if !self.unpositioned.is_empty() || !self.revoked.is_empty() {
            return false;
        }

        let buffered: HashSet<i32> = self.buffer.batches.iter().map(|batch| batch.partition().partition).collect();
        let mut has_moved = false;
        for (name, fetched) in self.consumer.positions() {
            let Some(position) = self.positions.get_mut(&name.partition) else { continue };
            // The rows beyond the end were fetched, but not returned.
            let end = self.end_offsets.as_ref().map(|ends| ends.get(&name.partition).copied().unwrap_or(*position));
            let offset = end.map_or(fetched.offset, |end| end.min(fetched.offset));
            if offset <= *position || buffered.contains(&name.partition) {
                continue;
            }

            // The epoch is known only for the consumer's own position; -1 means unknown.
            let leader_epoch = if offset == fetched.offset { fetched.leader_epoch } else { -1 };
            let committed = CommittedOffset { leader_epoch, topic_id: self.topic_id, ..CommittedOffset::new(offset) };
            *position = offset;
            if self.consumer.config().group_id.is_some() {
                self.uncommitted.insert(name, committed);
            }
            has_moved = true;
        }
        has_moved
    }
}
