//! Finds a `retention.bytes` limit that frees enough of a disk, by predicting what retention would delete.

/// The smallest limit that is proposed. It is also the margin for the batch that trimming cannot split.
const MIB: u64 = 1 << 20;

/// The sizes of a partition's segments, oldest first.
pub(super) type SegmentSizes = Vec<u64>;

/// A value for `retention.bytes`, and the bytes that it would free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeLimit {
    pub(super) limit: u64,
    pub(super) freed_bytes: u64,
}

/// Halves the limit until it frees `wanted_bytes`. A full broker can copy `max_copy_bytes` to trim a segment.
pub(super) fn find(partitions: &[SegmentSizes], wanted_bytes: u64, max_copy_bytes: u64) -> Option<SizeLimit> {
    let largest: u64 = partitions.iter().map(|segments| segments.iter().sum()).max()?;
    let mut limit = largest;
    loop {
        limit = limit / 2 / MIB * MIB;
        if limit == 0 {
            return None;
        }
        let freed_bytes = partitions.iter().map(|segments| freed_bytes(segments, limit, max_copy_bytes)).sum();
        if freed_bytes >= wanted_bytes {
            return Some(SizeLimit { limit, freed_bytes });
        }
    }
}

/// Follows `Log::enforce_retention`, which deletes whole closed segments, and then `Log::trim_to_retention`.
fn freed_bytes(segments: &[u64], limit: u64, max_copy_bytes: u64) -> u64 {
    let mut excess = segments.iter().sum::<u64>().saturating_sub(limit);
    let mut freed = 0;
    for &segment in segments {
        if excess < segment {
            let copied = segment - excess + MIB;
            let is_trimmed = copied <= excess.saturating_sub(MIB).min(max_copy_bytes);
            return if is_trimmed { freed + excess } else { freed };
        }
        excess -= segment;
        freed += segment;
    }
    freed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_mib(partitions: &[&[u64]], wanted: u64, max_copy: u64) -> Option<(u64, u64)> {
        let in_bytes = |segments: &&[u64]| segments.iter().map(|size| size * MIB).collect();
        let partitions: Vec<SegmentSizes> = partitions.iter().map(in_bytes).collect();
        find(&partitions, wanted * MIB, max_copy * MIB).map(|found| (found.limit / MIB, found.freed_bytes / MIB))
    }

    #[test]
    fn closed_segments_are_freed_whole() {
        assert_eq!(find_mib(&[&[1024, 1024, 1024, 500], &[100]], 900, 32), Some((1786, 1024)));
        assert_eq!(find_mib(&[&[1024, 1024, 1024, 500], &[100]], 2000, 32), Some((893, 2048)));
    }

    #[test]
    fn a_single_segment_needs_a_limit_that_fits_the_copy() {
        assert_eq!(find_mib(&[&[800]], 200, 32), Some((25, 775)));
        assert_eq!(find_mib(&[&[800]], 200, 1), None);
    }

    #[test]
    fn a_small_topic_frees_too_little() {
        assert_eq!(find_mib(&[&[10, 10, 10]], 64, 32), None);
    }
}
