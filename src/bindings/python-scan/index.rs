//! Python bindings for the upsert row index, which `scan/_index.py` wraps and documents. Arrays are passed as named
//! columns of record batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};
use pyo3::prelude::*;
use strandline_python_runtime::{errors, outside};
use strandline_scan::ScanError;
use strandline_scan::index::{UpsertRowIndex, column};

use crate::batches::NativeBatch;
use crate::capsules;

/// An index from keys and groups to row numbers.
#[pyclass(module = "strandline._strandline")]
pub struct NativeIndex(UpsertRowIndex);

#[pymethods]
impl NativeIndex {
    #[new]
    fn new() -> NativeIndex {
        NativeIndex(UpsertRowIndex::default())
    }

    /// Return the number of live rows.
    fn live_count(&self) -> usize {
        self.0.live_count()
    }

    /// Return the number of distinct pairs of key and partition.
    fn head_count(&self) -> usize {
        self.0.head_count()
    }

    /// Return the oldest live row.
    fn first_live(&self) -> Option<usize> {
        self.0.first_live()
    }

    /// Apply a batch of records.
    fn apply(&mut self, batch: &Bound<'_, PyAny>) -> PyResult<()> {
        with_batch(batch, |batch| self.0.apply(batch))
    }

    /// Forget the records before each partition's offset.
    fn expire(&mut self, py: Python<'_>, log_starts: BTreeMap<i32, i64>) {
        outside(py, || self.0.expire(&log_starts));
    }

    /// Return the partitions and offsets of the added rows, and the removed rows.
    fn commit(&mut self, py: Python<'_>) -> PyResult<(NativeBatch, NativeBatch, NativeBatch)> {
        let changes = outside(py, || self.0.commit());
        Ok((export(changes.partitions)?, export(changes.offsets)?, export(changes.removed)?))
    }

    /// Return which uncommitted records are current, or are the last of their key in a partition.
    fn record_mask(&self, py: Python<'_>, all_heads: bool) -> PyResult<NativeBatch> {
        export(outside(py, || self.0.record_mask(all_heads)))
    }

    /// Append rows that have no key.
    fn append(&mut self, count: usize) -> PyResult<()> {
        self.0.append(count).map_err(errors::scan)
    }

    /// Remove rows that have no key.
    fn remove(&mut self, batch: &Bound<'_, PyAny>) -> PyResult<()> {
        with_batch(batch, |batch| self.0.remove(column(batch, "row")?))
    }

    /// Return whether each row in a range is live.
    fn live_mask(&self, start: usize, end: usize) -> PyResult<NativeBatch> {
        export(self.0.live_mask(start, end))
    }

    /// Return the row of each key, or null.
    fn find(&self, batch: &Bound<'_, PyAny>) -> PyResult<NativeBatch> {
        export(with_batch(batch, |batch| Ok(self.0.find(column(batch, "key")?)))?)
    }

    /// Return the distinct rows of these keys in ascending order.
    fn key_rows(&self, batch: &Bound<'_, PyAny>) -> PyResult<NativeBatch> {
        export(with_batch(batch, |batch| Ok(self.0.key_rows(column(batch, "key")?)))?)
    }

    /// Assign rows to groups.
    fn assign_groups(&mut self, batch: &Bound<'_, PyAny>) -> PyResult<()> {
        with_batch(batch, |batch| self.0.assign_groups(column(batch, "row")?, column(batch, "group")?))
    }

    /// Remove every row from its group.
    fn clear_groups(&mut self) {
        self.0.clear_groups();
    }

    /// Return the groups that have changed since the last call.
    fn take_touched_groups(&mut self) -> PyResult<NativeBatch> {
        export(self.0.take_touched_groups())
    }

    /// Return the number of rows in these groups.
    fn count_group_rows(&self, batch: &Bound<'_, PyAny>) -> PyResult<usize> {
        with_batch(batch, |batch| Ok(self.0.count_group_rows(column(batch, "group")?)))
    }

    /// Return the rows of these groups in ascending order.
    fn group_rows(&mut self, batch: &Bound<'_, PyAny>) -> PyResult<NativeBatch> {
        export(with_batch(batch, |batch| Ok(self.0.group_rows(column(batch, "group")?)))?)
    }

    /// Return whether most entries are obsolete.
    fn needs_compaction(&self) -> bool {
        self.0.needs_compaction()
    }

    /// Renumber the live rows from zero.
    fn compact(&mut self, py: Python<'_>, keep_tombstones: bool) {
        outside(py, || self.0.compact(keep_tombstones));
    }
}

/// Imports a record batch and processes it without the GIL.
fn with_batch<T: Send>(
    batch: &Bound<'_, PyAny>,
    process: impl FnOnce(&RecordBatch) -> Result<T, ScanError> + Send,
) -> PyResult<T> {
    let imported = capsules::batch(batch)?.map_err(|error| errors::scan(ScanError::Arrow(error)))?;
    outside(batch.py(), || process(&imported)).map_err(errors::scan)
}

fn export(array: impl Array + 'static) -> PyResult<NativeBatch> {
    let batch = RecordBatch::try_from_iter([("values", Arc::new(array) as ArrayRef)]);
    batch.map(NativeBatch::new).map_err(|error| errors::scan(ScanError::Arrow(error)))
}
