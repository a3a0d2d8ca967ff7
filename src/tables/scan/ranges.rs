//! Reads a list of ranges from any source.

use std::collections::VecDeque;

use crate::ScanError;
use crate::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, RawRecordBatches, SharedScanSource};

/// Opens a cursor that returns `None` at the end of each range, and then continues with the next range.
pub(crate) fn open_ranges(
    source: &SharedScanSource,
    ranges: &[PartitionOffsetRange],
    options: RangeReadOptions,
) -> Result<Box<dyn PartitionCursor>, ScanError> {
    if let Some(cursor) = source.open_concurrent(ranges, options)? {
        return Ok(cursor);
    }
    let waiting = ranges.iter().copied().collect();
    Ok(Box::new(SequentialCursor {
        source: source.clone(),
        waiting,
        current: None,
        read_committed: options.read_committed,
    }))
}

/// Opens each range when the reader reaches it.
struct SequentialCursor {
    source: SharedScanSource,
    waiting: VecDeque<PartitionOffsetRange>,
    current: Option<Box<dyn PartitionCursor>>,
    read_committed: bool,
}

impl PartitionCursor for SequentialCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        let mut cursor = match self.current.take() {
            Some(cursor) => cursor,
            None => {
                let Some(range) = self.waiting.pop_front() else { return Ok(None) };
                self.source.open(range, self.read_committed)?
            }
        };
        let chunk = cursor.next()?;
        self.current = chunk.is_some().then_some(cursor);
        Ok(chunk)
    }
}
