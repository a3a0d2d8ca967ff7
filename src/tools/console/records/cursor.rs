//! The pagination cursor of a record search: `partition:offset,...;rest`, where `rest` is the first partition not yet
//! read.

use std::fmt;
use std::str::FromStr;

use strandline_common::ids::Offset;

use super::reader::{Order, Reader};

/// The position at which a search resumes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The position in each partition: the next offset to read, or one past it when reading newest first.
    pub(super) positions: Vec<(i32, Offset)>,
    /// The first partition of the next group, to be read after those in `positions`.
    pub(super) next_group_start: Option<i32>,
}

impl Cursor {
    /// Returns the cursor for resuming `reader`, or `None` if the search is complete.
    pub(super) fn after(reader: &Reader, rest: Option<i32>) -> Option<Cursor> {
        if reader.remaining_offsets() > 0 || (rest.is_none() && reader.order() == Order::Ascending) {
            return Some(Cursor { positions: reader.positions(), next_group_start: rest });
        }
        rest.map(|_| Cursor { positions: Vec::new(), next_group_start: rest })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, offset)) in self.positions.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(f, "{comma}{partition}:{offset}")?;
        }
        self.next_group_start.map_or(Ok(()), |rest| write!(f, ";{rest}"))
    }
}

impl FromStr for Cursor {
    type Err = String;

    /// Parses comma-separated `partition:offset` pairs, optionally followed by `;` and the first partition of the next
    /// group.
    fn from_str(text: &str) -> Result<Cursor, String> {
        let read = || {
            let (positions, next_group_start) = match text.split_once(';') {
                Some((positions, next_group_start)) => (positions, Some(next_group_start.parse().ok()?)),
                None => (text, None),
            };
            let position = |text: &str| {
                let (partition, offset) = text.split_once(':')?;
                Some((partition.parse().ok()?, offset.parse().ok()?))
            };
            let positions = positions.split(',').filter(|text| !text.is_empty()).map(position);
            Some(Cursor { positions: positions.collect::<Option<_>>()?, next_group_start })
        };
        read().ok_or_else(|| format!("next is {text:?}: it must be the value of next in an earlier response"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_rejects_malformed_text() {
        for (text, positions, rest) in
            [("", vec![], None), ("3:120,4:77;64", vec![(3, 120), (4, 77)], Some(64)), (";64", vec![], Some(64))]
        {
            let cursor = Cursor { positions, next_group_start: rest };
            assert_eq!((cursor.to_string().as_str(), text.parse()), (text, Ok(cursor)));
        }
        for text in ["3", "3:", "a:1", "1:2;", "1:2;x"] {
            assert!(text.parse::<Cursor>().unwrap_err().contains("an earlier response"), "{text}");
        }
    }
}
