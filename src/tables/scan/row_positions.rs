//! The partition and offset of each decoded row, even if the scan omits those columns.

use arrow_buffer::ScalarBuffer;
use strandline_common::ids::Offset;

/// The positions of the rows of one record batch.
pub(crate) struct RowPositions {
    /// The run-length encoded partition column, as pairs of partition and exclusive end row.
    pub(crate) partition_runs: Vec<(i32, usize)>,
    pub(crate) offsets: ScalarBuffer<Offset>,
}

impl RowPositions {
    /// Returns the partition and offset of a row.
    pub(crate) fn get(&self, row: usize) -> Option<(i32, Offset)> {
        let (partition, _) = self.partition_runs.iter().find(|(_, end)| row < *end)?;
        Some((*partition, *self.offsets.get(row)?))
    }
}
