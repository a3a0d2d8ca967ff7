//! The pagination cursor of a record search: `TOPIC_ID~OFFSET.OFFSET...`, with one offset per partition.
//!
//! A cursor is a cut through the topic. Reading oldest first continues at these offsets, and reading newest first
//! continues just before them, so the same cursor pages in both directions.

use std::fmt;
use std::str::FromStr;

use strandline_common::ids::Offset;

/// The position at which a search resumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Tells a recreated topic from the one that the positions refer to.
    pub(super) topic_id: String,
    /// The position in each partition, by index. `None` if the partition has not been read.
    pub(super) positions: Vec<Option<Offset>>,
}

impl Cursor {
    /// Returns the position in a partition. A partition that was added after the cut lies entirely after it.
    pub(super) fn position(&self, partition: i32) -> Option<Offset> {
        self.positions.get(partition as usize).copied().unwrap_or(Some(0))
    }

    /// Returns this cursor with some partitions moved to new positions.
    pub(super) fn moved(&self, positions: impl IntoIterator<Item = (i32, Offset)>) -> Cursor {
        let mut moved = self.clone();
        for (partition, offset) in positions {
            moved.positions[partition as usize] = Some(offset);
        }
        moved
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}~", self.topic_id)?;
        for (index, position) in self.positions.iter().enumerate() {
            if index > 0 {
                f.write_str(".")?;
            }
            if let Some(offset) = position {
                write!(f, "{offset}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Cursor, String> {
        let invalid = || format!("next is {text:?}: it must be the value of next in an earlier response");
        let (topic_id, offsets) = text.split_once('~').ok_or_else(invalid)?;

        let mut positions = Vec::new();
        for offset in offsets.split('.') {
            let position = offset.parse().ok().filter(|offset| *offset >= 0);
            if position.is_none() && !offset.is_empty() {
                return Err(invalid());
            }
            positions.push(position);
        }
        Ok(Cursor { topic_id: topic_id.to_owned(), positions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_rejects_malformed_text() {
        let cursor = Cursor { topic_id: "a-b".to_owned(), positions: vec![Some(120), None, Some(0)] };
        assert_eq!(cursor.to_string(), "a-b~120..0");
        assert_eq!("a-b~120..0".parse(), Ok(cursor));
        for text in ["", "3", "3:1", "a~x", "a~1.-2"] {
            assert!(text.parse::<Cursor>().unwrap_err().contains("an earlier response"), "{text}");
        }
    }

    #[test]
    fn added_partition_is_read_from_its_beginning() {
        let cursor: Cursor = "id~7.".parse().unwrap();
        assert_eq!([0, 1, 2].map(|partition| cursor.position(partition)), [Some(7), None, Some(0)]);
    }
}
