//! A scan source that combines a topic's remote segments with its local logs in a data directory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp};
use strandline_tiered::RemotePartitionDir;

use super::ObjectStoreSource;
use crate::source::{
    LocalPartition, PartitionCursor, PartitionOffsetRange, RawRecordBatches, ScanSource, SharedScanSource,
    last_batch_end,
};
use crate::{LocalLogSource, ScanError, SkippableOffsets};

/// Reads each partition's remote segments, followed by its local log.
#[derive(Debug, Clone)]
pub(super) struct TieredLogScanSource {
    pub(super) local: LocalLogSource,
    pub(super) remote: BTreeMap<i32, RemoteOnlyLogRange>,
}

/// The records of a partition that precede its first local segment.
#[derive(Debug, Clone)]
pub(super) struct RemoteOnlyLogRange {
    pub(super) name: RemotePartitionDir,
    pub(super) offsets: Range<Offset>,
    pub(super) store: ObjectStoreSource,
}

impl RemoteOnlyLogRange {
    pub(super) fn size(&self) -> u64 {
        let segments = self.store.partitions.values().flat_map(|state| &state.segments);
        let needed = segments.filter(|segment| segment.start < self.offsets.end && segment.end > self.offsets.start);
        needed.map(|segment| segment.bytes).sum()
    }

    /// Determines why the segment that contains offset `from` is missing: retention, topic deletion, or damage.
    fn explain_missing_segment(&self, error: ScanError, from: Offset) -> ScanError {
        let ScanError::Removed { partition } = error else { return error };
        let ObjectStoreSource { files, runtime, .. } = &self.store;
        match runtime.block_on(files.newest_state(&self.name)) {
            Ok(Some((_, state))) if state.log_start > from => {
                ScanError::Gone { partition, from, log_start: state.log_start }
            }
            Ok(Some((_, state))) if !state.segments.is_empty() => ScanError::Store(format!(
                "{} is damaged, because a remote segment of {partition} at or after offset {from} is missing: check \
                 that no lifecycle rule expires objects here",
                files.url()
            )),
            Ok(_) => ScanError::Removed { partition },
            Err(error) => self.store.scan_error(self.name.partition, &error),
        }
    }
}

impl ScanSource for TieredLogScanSource {
    fn topic(&self) -> &str {
        self.local.topic()
    }

    fn is_local(&self) -> bool {
        self.remote.is_empty()
    }

    fn has_local_logs(&self) -> bool {
        true
    }

    fn local_log(&self, partition: i32) -> Option<LocalPartition> {
        self.local.local_log(partition)
    }

    fn checks_crcs(&self) -> bool {
        self.local.checks_crcs()
    }

    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        Some(Arc::new(TieredLogScanSource { local: self.local.without_crc_checks(), remote: self.remote.clone() }))
    }

    fn bounds(&self, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let mut ranges = self.local.bounds(read_committed)?;
        for range in &mut ranges {
            if let Some(part) = self.remote.get(&range.partition) {
                range.start = part.offsets.start;
            }
        }
        Ok(ranges)
    }

    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError> {
        let mut offsets = self.local.offsets_for_time(partitions, timestamp)?;
        for part in partitions.iter().filter_map(|partition| self.remote.get(partition)) {
            let found = part.store.offsets_for_time(&[part.name.partition], timestamp);
            for (partition, offset) in found.map_err(|error| part.explain_missing_segment(error, part.offsets.start))? {
                if offset < part.offsets.end {
                    offsets.insert(partition, offset.max(part.offsets.start));
                }
            }
        }
        Ok(offsets)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> Result<SkippableOffsets, ScanError> {
        let mut skippable = self.local.skippable_offsets(ranges, times)?;
        for range in ranges {
            let Some(part) = self.remote.get(&range.partition) else { continue };
            let remote_range = PartitionOffsetRange { end: range.end.min(part.offsets.end), ..*range };
            for (partition, remote) in part.store.skippable_offsets(&[remote_range], times)? {
                skippable.entry(partition).or_default().splice(..0, remote);
            }
        }
        Ok(skippable)
    }

    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError> {
        let Some(part) = self.remote.get(&range.partition).filter(|part| part.offsets.contains(&range.start)) else {
            return self.local.open(range, read_committed);
        };
        let boundary = part.offsets.end.min(range.end);
        Ok(Box::new(TieredLogCursor {
            part: part.clone(),
            next_offset: range.start,
            remote: Some(part.store.open(PartitionOffsetRange { end: boundary, ..range }, read_committed)?),
            local: self.local.open(PartitionOffsetRange { start: boundary, ..range }, read_committed)?,
        }))
    }
}

/// Reads the remote part of a partition, and then the local part. The two parts meet at a segment boundary.
struct TieredLogCursor {
    part: RemoteOnlyLogRange,
    next_offset: Offset,
    remote: Option<Box<dyn PartitionCursor>>,
    local: Box<dyn PartitionCursor>,
}

impl PartitionCursor for TieredLogCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        if let Some(remote) = &mut self.remote
            && let Some(chunk) =
                remote.next().map_err(|error| self.part.explain_missing_segment(error, self.next_offset))?
        {
            self.next_offset = last_batch_end(&chunk.batches).unwrap_or(self.next_offset);
            return Ok(Some(chunk));
        }
        self.remote = None;
        self.local.next()
    }
}
