//! Estimates the space that XFS has set aside behind growing segments.
//!
//! XFS reports that space as used, but gives it to any writer that needs it. It can be as large as the segments, so
//! ignoring it would make a half-empty disk look full.

/// The least change in the volume that justifies another walk over all segments.
const MIN_DRIFT_BYTES: u64 = 1 << 20;

/// The result of the last walk over the segments.
#[derive(Debug, Default)]
pub(crate) struct PreallocationEstimate {
    bytes: u64,
    /// The volume's usable space during the walk, or `None` before the first one.
    usable_then: Option<u64>,
    written_since: u64,
}

impl PreallocationEstimate {
    /// Returns the preallocated bytes, after `written` more bytes of records. Calls `walk` once the error of the estimate
    /// could reach a quarter of the space above `reserve`.
    pub(crate) fn update(&mut self, usable: u64, written: u64, reserve: u64, walk: impl FnOnce() -> u64) -> u64 {
        self.written_since = self.written_since.saturating_add(written);
        let is_current = self.usable_then.is_some_and(|usable_then| {
            let drift = self.written_since.saturating_add(usable.abs_diff(usable_then));
            let headroom = usable_then.saturating_add(self.bytes).saturating_sub(reserve);
            drift < MIN_DRIFT_BYTES.max(headroom / 4)
        });

        if !is_current {
            *self = PreallocationEstimate { bytes: walk(), usable_then: Some(usable), written_since: 0 };
        }
        self.bytes.saturating_sub(self.written_since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_segments_are_walked_again_only_after_a_significant_change() {
        let mut estimate = PreallocationEstimate::default();
        assert_eq!(estimate.update(100 * MIB, 0, 20 * MIB, || 320 * MIB), 320 * MIB);
        assert_eq!(estimate.update(100 * MIB, 60 * MIB, 20 * MIB, || unreachable!()), 260 * MIB);
        assert_eq!(estimate.update(100 * MIB, 60 * MIB, 20 * MIB, || 200 * MIB), 200 * MIB);
        // The file system has taken its blocks back.
        assert_eq!(estimate.update(300 * MIB, 0, 20 * MIB, || 0), 0);
    }
}
