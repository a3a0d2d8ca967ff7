//! Decides which pages a sequential scan of a file must evict behind itself: those that were not cached before.

use std::collections::VecDeque;
use std::ops::Range;

/// How far ahead of the scan the page cache is inspected. This exceeds the kernel's readahead, which would make the
/// pages that the scan has loaded look as if they had been cached before.
const LOOKAHEAD_BYTES: u64 = 32 << 20;
/// The largest unit in which the kernel caches a file.
const MAX_PAGE_BYTES: u64 = 2 << 20;

/// The eviction state of one scan. Performs no I/O.
#[derive(Debug, Default)]
pub(super) struct ScanEviction {
    /// The position up to which the page cache has been inspected.
    inspected_to: u64,
    /// The ranges that were not cached and have not been evicted yet, in order.
    uncached: VecDeque<Range<u64>>,
}

impl ScanEviction {
    /// Inspects the page cache before the scan reads up to `position`, in a file of `size` bytes.
    pub(super) fn prepare(
        &mut self,
        position: u64,
        size: u64,
        find_uncached: impl FnOnce(Range<u64>) -> Vec<Range<u64>>,
    ) {
        if self.inspected_to >= size.min(position.saturating_add(LOOKAHEAD_BYTES)) {
            return;
        }

        // End at a page boundary, so that no page is divided between two ranges.
        let end = size.min((position.min(size) + LOOKAHEAD_BYTES).next_multiple_of(MAX_PAGE_BYTES));
        self.uncached.extend(find_uncached(self.inspected_to..end));
        self.inspected_to = end;
    }

    /// Calls `evict` for the ranges before `position` that the scan has loaded.
    pub(super) fn advance(&mut self, position: u64, mut evict: impl FnMut(Range<u64>)) {
        while let Some(range) = self.uncached.front_mut()
            && range.start < position
        {
            evict(range.start..range.end.min(position));
            if range.end > position {
                // The kernel does not evict a page that is only partly inside a range, so repeat the last page.
                range.start = range.start.max(position - position % MAX_PAGE_BYTES);
                return;
            }
            self.uncached.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const READAHEAD_BYTES: u64 = 16 << 20;

    /// Returns the position of the page with this index.
    fn position_of(page: usize) -> u64 {
        page as u64 * MAX_PAGE_BYTES
    }

    proptest! {
        #[test]
        fn scan_with_readahead_leaves_the_page_cache_unchanged(
            before in vec(any::<bool>(), 1..100),
            step_bytes in 500_000..50_000_000u64,
        ) {
            let size = position_of(before.len());
            let mut cached = before.clone();
            let mut eviction = ScanEviction::default();

            for start in (0..size).step_by(step_bytes as usize) {
                eviction.prepare(start + step_bytes, size, |bytes| {
                    let pages = (0..cached.len()).filter(|page| !cached[*page] && bytes.contains(&position_of(*page)));
                    pages.map(|page| position_of(page)..position_of(page + 1)).collect()
                });

                let end = size.min(start + step_bytes);
                let loaded_to = size.min(end + READAHEAD_BYTES);
                cached[(start / MAX_PAGE_BYTES) as usize..loaded_to.div_ceil(MAX_PAGE_BYTES) as usize].fill(true);

                eviction.advance(end, |bytes| {
                    for page in bytes.start.div_ceil(MAX_PAGE_BYTES)..bytes.end / MAX_PAGE_BYTES {
                        cached[page as usize] = false;
                    }
                });
            }

            prop_assert_eq!(cached, before);
        }
    }
}
