//! Reports a segment's reads to the prefetcher.

use std::hint::black_box;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use strandline_common::blocking::in_place;

use super::{BatchInfo, Segment, SegmentReadParams};
use crate::prefetch::{CHUNK_BYTES, PrefetchedFile, ReportedRead, StreamFile};

/// A page fault loads about this many bytes on each side of the accessed page.
const FAULT_AROUND_BYTES: u64 = 64 << 10;
/// How far ahead a [`SegmentPass`] announces its reads.
const PASS_STEP_BYTES: u64 = 4 << 20;

impl Segment {
    /// Loads the page at `position` if it is not cached. Meanwhile, the thread's async tasks move to another thread.
    pub(super) fn fault_in_page(&self, position: u64) -> io::Result<()> {
        let is_recent = self.size().saturating_sub(position) <= FAULT_AROUND_BYTES;
        if is_recent || self.map_published(position + 1)?.is_cached(position) {
            return Ok(());
        }

        let byte = self.sparse_slice(position, position + 1, 1)?;
        in_place(|| black_box(byte.first().copied()));
        Ok(())
    }

    /// Reports a read of `bytes`, whose first batch is `first`. Returns whether the read may wait for the disk.
    pub(super) fn report_read(&self, bytes: Range<u64>, first: &BatchInfo, params: &SegmentReadParams<'_>) -> bool {
        let offset_count = first.last_offset.abs_diff(first.base_offset) + 1;
        let record_bytes = (first.size as u64).div_ceil(offset_count);
        // Without CRC checks, a reader may never access the pages within large records.
        if !params.check_crcs && record_bytes > FAULT_AROUND_BYTES {
            return false;
        }

        // The first batch's record size estimates where the reader stops.
        let wanted_offsets = u64::try_from(params.stop_offset.saturating_sub(first.base_offset)).unwrap_or(0);
        let remaining_bytes = wanted_offsets.saturating_mul(record_bytes).saturating_sub(bytes.end - bytes.start);

        let wanted_segments = params.next_segments.partition_point(|next| next.base_offset < params.stop_offset);
        self.report(bytes, params.check_crcs, remaining_bytes, &params.next_segments[..wanted_segments])
    }

    /// Reports a read of `bytes` to the prefetcher, and returns whether it is part of a prefetched stream.
    /// `remaining_bytes` estimates how much more the reader wants, and `following` lists the segments after this one.
    fn report(
        &self,
        bytes: Range<u64>,
        reads_every_byte: bool,
        remaining_bytes: u64,
        following: &[Arc<Segment>],
    ) -> bool {
        // A reader that has caught up pays nothing.
        let size = self.size();
        if following.is_empty() && size.saturating_sub(bytes.start) <= FAULT_AROUND_BYTES {
            return false;
        }

        // Finding the first batch has loaded the pages around it, and opening the segment has loaded its last pages.
        // Probing the middle avoids both.
        let probed_end = bytes.end.max(bytes.start + CHUNK_BYTES).min(size);
        // If the file cannot be mapped, the read itself reports that.
        let Ok(map) = self.map_published(probed_end) else { return false };
        let is_cache_miss = !map.is_cached(bytes.start.midpoint(probed_end));

        let file = self.stream_file(size);
        let read = ReportedRead { file, bytes, is_cache_miss, reads_every_byte, remaining_bytes };
        let following = following.iter().map(|segment| segment.stream_file(segment.size()));
        self.file_cache.prefetcher().report(read, following)
    }

    fn stream_file(&self, len: u64) -> StreamFile<PrefetchedFile> {
        StreamFile { id: Arc::as_ptr(&self.log).addr(), handle: Arc::downgrade(&self.log), len }
    }

    /// Starts prefetching for a reader that accesses every byte from `position` to the end of the segment.
    pub(crate) fn start_pass(&self, position: u64) -> SegmentPass<'_> {
        let mut pass = SegmentPass { segment: self, position, reported_position: position };
        pass.advance(0);
        pass
    }

    /// Like [`Segment::walk`], for a reader of all batch headers up to the end. Prefetches if the batches are so small
    /// that reading their headers loads every page.
    pub(crate) fn walk_to_end(&self, position: u32, mut visit: impl FnMut(BatchInfo)) -> io::Result<()> {
        let start = u64::from(position);
        let mut pass: Option<SegmentPass<'_>> = None;
        let mut batch_count = 0;

        self.walk(position, |batch| {
            batch_count += 1;
            let walked = batch.end() - start;
            let is_dense = walked >= CHUNK_BYTES && walked / batch_count <= 2 * FAULT_AROUND_BYTES;
            match &mut pass {
                Some(pass) => pass.advance(batch.size),
                None => pass = is_dense.then(|| self.start_pass(batch.end())),
            }

            visit(batch);
            true
        })
    }
}

/// Prefetches for one sequential pass over a segment, such as recovery, compaction or a copy.
#[derive(Debug)]
pub(crate) struct SegmentPass<'a> {
    segment: &'a Segment,
    position: u64,
    /// The position up to which reads have been reported.
    reported_position: u64,
}

impl SegmentPass<'_> {
    /// Records that the reader has consumed another `len` bytes.
    pub(crate) fn advance(&mut self, len: usize) {
        self.position += len as u64;
        if self.position < self.reported_position {
            return;
        }

        let end = self.segment.size().min(self.position + PASS_STEP_BYTES);
        if self.reported_position < end {
            let reads_every_byte = true;
            self.segment.report(self.reported_position..end, reads_every_byte, u64::MAX, &[]);
            self.reported_position = end;
        }
    }
}
