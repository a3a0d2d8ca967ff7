//! The partition and offset of each decoded row, even if the scan omits those columns.

use arrow_buffer::ScalarBuffer;
use strandline_common::ids::Offset;

/// A record's position in its topic. Positions are ordered by partition, then by offset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPosition {
    /// The partition's index.
    pub partition: i32,
    /// The offset in that partition.
    pub offset: Offset,
}

/// Consecutive rows from one partition.
pub(crate) struct PartitionRun<P> {
    pub(crate) partition: P,
    /// The exclusive end of the run.
    pub(crate) end_row: usize,
}

/// The positions of the rows of one record batch.
pub(crate) struct RowPositions {
    /// The run-length encoded partition column.
    pub(crate) partition_runs: Vec<PartitionRun<i32>>,
    pub(crate) offsets: ScalarBuffer<Offset>,
}

impl RowPositions {
    /// Returns the partition and offset of a row.
    pub(crate) fn get(&self, row: usize) -> Option<RecordPosition> {
        let run = self.partition_runs.iter().find(|run| row < run.end_row)?;
        Some(RecordPosition { partition: run.partition, offset: *self.offsets.get(row)? })
    }
}
