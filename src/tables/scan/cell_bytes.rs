//! The contiguous bytes of a binary or string column.
//!
//! A `Vec` that grows to tens of megabytes is reallocated repeatedly, and costs a page fault for every 4 KiB of every
//! batch. Large columns therefore use pooled memory maps, sized like the previous batch.

use std::alloc::{Layout, handle_alloc_error};

use arrow_buffer::Buffer;
use strandline_common::buffer::{BufferPool, PoolableBytesMut};

/// Columns of at least this size move to a pooled buffer.
const POOLED_FROM: usize = 256 << 10;
/// Buffers of at least this size use huge pages. The last huge page is only partly used, which would waste too large a
/// share of a smaller buffer.
const HUGE_PAGES_FROM: usize = 16 << 20;
/// The largest buffer that is reused, and the most unused memory that a reader keeps.
const POOL_BYTES: usize = 64 << 20;

/// The reusable column buffers of one reader.
#[derive(Debug, Clone)]
pub(super) struct CellBuffers {
    pool: BufferPool,
    /// The expected size of the next column.
    pub(super) expected_bytes: usize,
}

impl Default for CellBuffers {
    fn default() -> CellBuffers {
        CellBuffers { pool: BufferPool::with_max_buffer(POOL_BYTES, POOL_BYTES), expected_bytes: 0 }
    }
}

/// A growable byte buffer.
#[derive(Default)]
pub(super) struct CellBytes {
    /// The contents, until they move to `pooled`.
    heap: Vec<u8>,
    pooled: Option<PoolableBytesMut>,
    len: usize,
    /// Without buffers, the contents stay on the heap.
    pub(super) buffers: Option<CellBuffers>,
}

impl CellBytes {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn extend_from_slice(&mut self, value: &[u8]) {
        let end = self.len + value.len();
        let capacity = self.pooled.as_ref().map_or(POOLED_FROM, PoolableBytesMut::len);
        if end > capacity && self.buffers.is_some() {
            self.grow(end);
        }

        match &mut self.pooled {
            Some(pooled) => pooled.bytes_mut()[self.len..end].copy_from_slice(value),
            None => self.heap.extend_from_slice(value),
        }
        self.len = end;
    }

    /// Moves the contents to a pooled buffer of at least `needed` bytes.
    #[cold]
    fn grow(&mut self, needed: usize) {
        let Some(buffers) = &self.buffers else { return };
        let capacity = needed.max(buffers.expected_bytes).next_power_of_two();
        // Like a `Vec`, abort if the process is out of memory.
        let layout = Layout::array::<u8>(capacity).unwrap_or(Layout::new::<u8>());
        let mut grown = buffers.pool.take(capacity).unwrap_or_else(|_| handle_alloc_error(layout));
        if capacity >= HUGE_PAGES_FROM {
            grown.prepare_to_fill();
        }

        let contents = self.pooled.as_mut().map_or(&self.heap[..], |pooled| &pooled.bytes_mut()[..self.len]);
        grown.bytes_mut()[..self.len].copy_from_slice(contents);
        self.heap = Vec::new();
        self.pooled = Some(grown);
    }

    /// Returns the contents. A pooled buffer is reused once the last array that references it has been dropped.
    pub(super) fn finish(self) -> Buffer {
        let Some(pooled) = self.pooled else { return Buffer::from_vec(self.heap) };
        // A small batch must not keep a large buffer alive.
        let is_sparse = self.len < pooled.len() / 4;
        let bytes = pooled.freeze().slice(..self.len);
        if is_sparse { Buffer::from_vec(bytes.to_vec()) } else { Buffer::from(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn columns_that_are_still_referenced_keep_their_contents(
            columns in prop::collection::vec((prop::collection::vec(0..POOLED_FROM, 0..8), any::<bool>()), 1..8),
        ) {
            let mut buffers = CellBuffers::default();
            let mut kept = Vec::new();
            let mut fill = 0_u8;
            for (lengths, is_kept) in columns {
                let mut bytes = CellBytes { buffers: Some(buffers.clone()), ..CellBytes::default() };
                let mut expected = Vec::new();
                for length in lengths {
                    fill += 1;
                    let value = vec![fill; length];
                    bytes.extend_from_slice(&value);
                    expected.extend_from_slice(&value);
                }
                buffers.expected_bytes = bytes.len();
                let column = bytes.finish();
                kept.extend(is_kept.then_some((column, expected)));
            }

            for (column, expected) in kept {
                prop_assert!(column.as_slice() == expected);
            }
        }
    }

    #[test]
    fn a_dropped_column_returns_its_buffer_to_the_pool() {
        let buffers = CellBuffers::default();
        let mut bytes = CellBytes { buffers: Some(buffers.clone()), ..CellBytes::default() };
        bytes.extend_from_slice(&vec![1; 2 * POOLED_FROM]);
        let column = bytes.finish();
        assert_eq!(buffers.pool.pooled_bytes(), 0);
        drop(column);
        assert_eq!(buffers.pool.pooled_bytes(), 2 * POOLED_FROM);
    }
}
