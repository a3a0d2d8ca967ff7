//! Caches the byte positions at which reads ended, so that each reader's next read can start exactly there.
//!
//! A segment's index is sparse. Without a cached position, a read must first load the index, and then starts at the
//! nearest indexed batch before the requested offset, which reads extra data.

use std::collections::VecDeque;

use parking_lot::Mutex;
use strandline_common::ids::Offset;

/// The maximum number of cached positions.
const MAX_POSITIONS: usize = 256;

/// The most recent read positions.
#[derive(Debug, Default)]
pub(super) struct RemoteReadPositionCache {
    /// Ordered from oldest to newest.
    positions: Mutex<VecDeque<RemoteSegmentPosition>>,
}

#[derive(Debug)]
struct RemoteSegmentPosition {
    object: String,
    /// The first offset at or after the position.
    offset: Offset,
    position: u64,
}

impl RemoteReadPositionCache {
    /// Records that the batch containing `offset` starts at `position` in an object.
    pub(super) fn add(&self, object: &str, offset: Offset, position: u64) {
        let mut known = self.positions.lock();
        if known.len() == MAX_POSITIONS {
            known.pop_front();
        }
        known.push_back(RemoteSegmentPosition { object: object.to_owned(), offset, position });
    }

    /// Returns the position of the batch containing `offset`, if an earlier read ended there.
    pub(super) fn find(&self, object: &str, offset: Offset) -> Option<u64> {
        let known = self.positions.lock();
        let found = known.iter().rev().find(|known| known.offset == offset && known.object == object);
        found.map(|found| found.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_positions_are_kept() {
        let positions = RemoteReadPositionCache::default();
        (0..300).for_each(|n| positions.add("a", n, n as u64 * 10));
        assert_eq!((positions.find("a", 299), positions.find("a", 44)), (Some(2990), Some(440)));
        assert_eq!((positions.find("a", 43), positions.find("b", 299)), (None, None));
    }

    #[test]
    fn concurrent_readers_beyond_the_limit_find_only_their_own_positions() {
        let positions = &RemoteReadPositionCache::default();
        std::thread::scope(|scope| {
            for reader in 0..4_u64 {
                scope.spawn(move || {
                    let object = reader.to_string();
                    for offset in 0..MAX_POSITIONS as Offset {
                        positions.add(&object, offset, reader);
                        assert!(positions.find(&object, offset).is_none_or(|position| position == reader));
                    }
                });
            }
        });

        assert_eq!(positions.positions.lock().len(), MAX_POSITIONS);
    }
}
