//! Verified reads of one segment.
//!
//! A read starts at an index entry and checks every batch header from there, which detects both corrupt index entries
//! and corrupt headers. It returns the valid batches before the first invalid batch. The next read then starts at that
//! batch and fails.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::Batch;

use super::{BatchInfo, Segment};
use crate::damage::CorruptSegmentRange;
use crate::digest::{ExpectedSegmentContents, peek_base_offset};

/// The initial and maximum read sizes of [`Segment::visit`].
const VISIT_BYTES: Range<usize> = 16 << 10..1 << 20;

/// The parameters of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentReadParams<'a> {
    pub(crate) offset: Offset,
    /// Batches with offsets at or above this bound are omitted.
    pub(crate) upper_bound: Offset,
    pub(crate) max_bytes: usize,
    /// Whether to return the first batch even if it exceeds `max_bytes`.
    pub(crate) min_one: bool,
    pub(crate) check_crcs: bool,
    /// The offset at which the reader will stop. The batch that reaches it is the last one returned.
    pub(crate) stop_offset: Offset,
    /// The segments that a sequential reader reads next.
    pub(crate) next_segments: &'a [Arc<Segment>],
}

/// Whether a search checks the CRCs of the batches that it skips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SkippedCrcs {
    Check,
    Ignore,
}

/// The batches that one segment returns for a read.
pub(crate) struct SegmentBatches {
    pub(crate) records: Bytes,
    pub(crate) has_more: bool,
}

/// A range of a segment that contains no known damage.
struct IntactSegmentRange {
    bytes: Range<u64>,
    first_offset: Offset,
}

impl Segment {
    /// Returns the requested batches and whether more follow, or `None` if there is no batch at or after the offset.
    pub(crate) fn read(&self, params: SegmentReadParams<'_>) -> io::Result<Option<SegmentBatches>> {
        self.with_diagnosis(|| self.try_read(params))
    }

    /// Returns the validated batches from `params.offset` on, within the size and offset limits. Returns `None` if the
    /// segment has no batch at or after that offset.
    fn try_read(&self, params: SegmentReadParams<'_>) -> io::Result<Option<SegmentBatches>> {
        // Load the size before the summary, so that the summary covers every byte up to that size.
        let size = self.size();
        let mut state = self.integrity.state.lock().clone();
        if state.needs_hash_check && params.check_crcs {
            // With `Offset::MAX`, damage is recorded without failing the call. `intact_range` checks it next.
            self.verify(Offset::MAX)?;
            state = self.integrity.state.lock().clone();
        }

        let intact = self.intact_range(&state.damage, params.offset, size)?;
        let mut first = self.locate(&state.summary, &intact, params.offset, SkippedCrcs::Ignore)?;
        if first.is_none_or(|first| first.base_offset > params.offset) {
            // A corrupt last offset in a skipped batch would look like a gap, so search again and check the skipped
            // batches' CRCs.
            first = self.locate(&state.summary, &intact, params.offset, SkippedCrcs::Check)?;
        }
        let Some(first) = first else { return Ok(None) };

        let start = u64::from(first.position);
        let limit = start.saturating_add(params.max_bytes as u64);
        if first.end() > limit && !params.min_one {
            return Ok(Some(SegmentBatches {
                records: Bytes::new(),
                has_more: first.last_offset < params.upper_bound,
            }));
        }

        let now = self.file_cache.integrity().now();
        let needs_crc_at = |position: u64| params.check_crcs && !state.verified_ranges.contains(position, now);
        let slice_end = limit.max(first.end()).min(intact.bytes.end);
        let is_cold = self.report_read(start..slice_end, &first, &params);

        let mut bytes = self.slice(start, slice_end)?;
        // Even trusted batches have their headers read, which must not block a network thread.
        if needs_crc_at(start) || (is_cold && params.check_crcs) {
            #[cfg(target_os = "linux")]
            crate::fs::sendfile::fault_in(&bytes);
        }

        let mut len = 0;
        let mut next_offset = first.base_offset;
        // The first contiguous run of batches whose CRCs this read checked. Including a batch whose check was skipped
        // would wrongly extend its trust period.
        let mut verified: Option<Range<u64>> = None;
        let mut has_reached_bound = false;

        while let Ok(batch) = Batch::parse(&bytes[len..]) {
            let position = start + len as u64;
            let end = len + batch.size_in_bytes();
            let needs_crc = needs_crc_at(position);
            let following = || peek_base_offset(&bytes[end..]).or_else(|| self.offset_at(start + end as u64, &intact));
            let check = state.summary.check_header(&batch, next_offset, following);
            match check.and_then(|()| verify_crc(&batch, needs_crc)) {
                // Only a bad first batch is an error. Otherwise, return the valid batches and let the next read fail.
                Err(reason) if len == 0 => return Err(self.corruption_error(first.position, &reason)),
                Err(_) => break,
                Ok(()) => {}
            }

            has_reached_bound = batch.next_offset() >= params.upper_bound;
            if batch.next_offset() <= params.upper_bound {
                len = end;
                next_offset = batch.next_offset();
                if needs_crc {
                    let run = verified.get_or_insert(position..position);
                    if run.end == position {
                        run.end = start + end as u64;
                    }
                }
            }
            if has_reached_bound || batch.next_offset() >= params.stop_offset {
                break;
            }
        }

        let end = start + len as u64;
        if let Some(verified) = verified {
            self.integrity.state.lock().verified_ranges.record_verified(verified, now);
        }
        bytes.truncate(len);
        Ok(Some(SegmentBatches { records: bytes, has_more: !has_reached_bound && end < size }))
    }

    /// Returns the batch that contains `offset`, or the next one after it. Checks only headers.
    pub(crate) fn find(&self, offset: Offset) -> io::Result<Option<BatchInfo>> {
        self.with_diagnosis(|| {
            let size = self.size();
            let state = self.integrity.state.lock().clone();
            self.locate(&state.summary, &self.intact_range(&state.damage, offset, size)?, offset, SkippedCrcs::Ignore)
        })
    }

    /// Returns the intact range that contains `offset`. Fails with the damaged range if `offset` is damaged.
    fn intact_range(
        &self,
        damage: &[CorruptSegmentRange],
        offset: Offset,
        size: u64,
    ) -> io::Result<IntactSegmentRange> {
        let offset = offset.max(self.base_offset);
        let (before, after) = damage.split_at(damage.partition_point(|damage| damage.offsets.end <= offset));
        if let Some(damage) = after.first().filter(|damage| damage.offsets.start <= offset) {
            return Err(damage.clone().into());
        }

        let start = before.last().map_or(0, |damage| damage.bytes.end);
        let end = after.first().map_or(size, |damage| damage.bytes.start.min(size));
        let first_offset = before.last().map_or(self.base_offset, |damage| damage.offsets.end);
        Ok(IntactSegmentRange { bytes: start..end, first_offset })
    }

    /// Returns the batch that contains `offset`, or the next one after it.
    fn locate(
        &self,
        summary: &ExpectedSegmentContents,
        intact: &IntactSegmentRange,
        offset: Offset,
        skipped_crcs: SkippedCrcs,
    ) -> io::Result<Option<BatchInfo>> {
        if intact.bytes.is_empty() {
            return Ok(None);
        }

        let entry = self.entry_before(offset)?.filter(|entry| intact.bytes.contains(&entry.position.into()));
        let start = entry.map_or(intact.bytes.start as u32, |entry| entry.position);
        self.fault_in_page(start.into())?;

        let mut next_offset = intact.first_offset;
        let mut result = Ok(None);

        self.walk_range(start, intact.bytes.end, |position, batch| {
            let info = BatchInfo::new(batch, position);
            if let Some(entry) = entry.filter(|entry| entry.position == position) {
                next_offset = info.base_offset;
                // When Kafka appends several batches together, it writes one index entry with the last offset of the
                // final batch.
                if entry.offset < info.last_offset || summary.digest.is_some() && entry.offset != info.last_offset {
                    result = Err(self.corruption_error(position, "the batch does not match its index entry"));
                    return false;
                }
            }

            let is_skipped = info.last_offset < offset;
            result = summary
                .check_header(batch, next_offset, || self.offset_at(info.end(), intact))
                .and_then(|()| verify_crc(batch, is_skipped && skipped_crcs == SkippedCrcs::Check))
                .map(|()| (!is_skipped).then_some(info))
                .map_err(|reason| self.corruption_error(position, &reason));
            next_offset = info.last_offset + 1;
            matches!(result, Ok(None))
        })?;
        result
    }

    /// Returns the base offset of the batch at `position`, if there is one.
    fn offset_at(&self, position: u64, intact: &IntactSegmentRange) -> Option<Offset> {
        peek_base_offset(&self.sparse_slice(position, intact.bytes.end.min(position + 8), 8).ok()?)
    }

    /// Calls `visit` for each verified batch that ends at or after `offset`, until it returns `false`.
    pub(crate) fn visit(&self, mut offset: Offset, mut visit: impl FnMut(&Batch<'_>) -> bool) -> io::Result<()> {
        let mut max_bytes = VISIT_BYTES.start;
        while offset < self.summary().end_offset {
            let params = SegmentReadParams {
                offset,
                upper_bound: Offset::MAX,
                max_bytes,
                min_one: true,
                check_crcs: true,
                stop_offset: Offset::MAX,
                next_segments: &[],
            };
            let Some(SegmentBatches { records: bytes, .. }) = self.read(params)? else { break };

            for batch in strandline_record::batches(&bytes).map_while(Result::ok) {
                if !visit(&batch) {
                    return Ok(());
                }
                offset = batch.next_offset();
            }
            max_bytes = VISIT_BYTES.end.min(4 * max_bytes);
        }
        Ok(())
    }

    /// Like [`Segment::visit`], but skips damaged ranges.
    pub(crate) fn visit_intact(&self, mut offset: Offset, mut visit: impl FnMut(&Batch<'_>) -> bool) -> io::Result<()> {
        loop {
            let Err(error) = self.visit(offset, &mut visit) else { return Ok(()) };
            offset = CorruptSegmentRange::from_io_error(&error).map(|damage| damage.offsets.end).ok_or(error)?;
        }
    }
}

fn verify_crc(batch: &Batch<'_>, is_needed: bool) -> Result<(), String> {
    if is_needed { batch.verify_crc().map_err(|error| error.to_string()) } else { Ok(()) }
}
