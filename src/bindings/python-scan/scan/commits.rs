//! The methods of a scan that track which rows the program has received, and commit them for a group.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use strandline_common::ids::Offset;
use strandline_python_runtime::errors;

use super::NativeScan;
use crate::batches::NativeBatches;
use crate::receipts::{ReadTracker, Receipt};

#[pymethods]
impl NativeScan {
    /// The group at whose committed offsets the scan starts.
    #[getter]
    fn group_id(&self) -> Option<&str> {
        self.group.as_ref().map(|group| group.anywhere().group_id.as_str())
    }

    /// Commit these offsets, by partition, for that group.
    fn commit(&self, py: Python<'_>, offsets: BTreeMap<i32, Offset>) -> PyResult<()> {
        let group = self.group.as_ref().ok_or_else(|| errors::invalid("the scan has no group"))?.get()?;
        group.commit(py, self.scan.get()?, &offsets)
    }

    /// Return the ranges that the program has not received; none if it has not tried to read any.
    fn unreceived(&self, has_forked: bool) -> Vec<(i32, Offset, Offset)> {
        let ranges = self.tracker.as_ref().map(|tracker| tracker.unreceived(has_forked)).unwrap_or_default();
        ranges.iter().map(|range| (range.partition, range.start, range.end)).collect()
    }

    /// Whether the program has neither read nor committed the scan, nor passed it to a worker.
    #[getter]
    fn is_unread(&self) -> bool {
        self.tracker.as_ref().is_some_and(ReadTracker::is_unread)
    }

    /// Whether a read has failed.
    #[getter]
    fn has_failed(&self) -> bool {
        self.tracker.as_ref().is_some_and(ReadTracker::has_failed)
    }

    /// Record that a read has failed, so that the rows received so far are not committed.
    fn mark_failed(&self) {
        self.tracker.iter().for_each(ReadTracker::note_failure);
    }

    /// Record that the program has taken the scan's splits for its workers.
    fn mark_handed_out(&self) {
        self.tracker.iter().for_each(ReadTracker::note_handed_out);
    }

    /// The partition and offset of the furthest row that `to_batches` has yielded.
    #[getter]
    fn last_yielded(&self) -> Option<(i32, Offset)> {
        self.tracker.as_ref()?.last_yielded().map(|row| (row.partition, row.offset))
    }

    /// Whether reading the scan affects what a `with` block commits.
    #[getter]
    fn is_tracked(&self) -> bool {
        self.tracker.is_some()
    }

    /// Record that the program has begun to receive rows that an untracked reader has buffered.
    fn mark_begun(&self) -> PyResult<()> {
        self.receipt(self.scan.get()?).iter().for_each(Receipt::begin);
        Ok(())
    }

    /// Count all rows as received, or only those that an untracked reader has returned.
    #[pyo3(signature = (reader=None))]
    fn mark_received(&self, reader: Option<&NativeBatches>) -> PyResult<()> {
        let Some(tracker) = &self.tracker else { return Ok(()) };
        let Some(reader) = reader else {
            tracker.receive_all();
            return Ok(());
        };
        reader.finish(&tracker.receipt(self.scan.get()?))
    }

    /// Record that the scan is being pickled, possibly for a worker.
    fn mark_pickled(&self) {
        // In a forked child, the ledger's lock may be held by a thread that does not exist.
        if !self.is_inherited() {
            self.tracker.iter().for_each(ReadTracker::note_pickled);
        }
    }

    /// Forget which rows the program has received.
    fn forget_reads(&self) {
        self.tracker.iter().for_each(ReadTracker::reset);
    }

    /// Return the same scan for a read whose rows the program does not receive.
    fn untracked(&self) -> PyResult<NativeScan> {
        Ok(NativeScan { tracker: None, ..self.with_scan(self.scan.get()?.clone()) })
    }

    /// Return the same scan as a part that the user has selected: reading it accounts only for its own ranges.
    fn as_part(&self) -> PyResult<NativeScan> {
        let scan = self.scan.get()?;
        let tracker = self.tracker.as_ref().map(|tracker| tracker.for_part(scan));
        Ok(NativeScan { tracker, ..self.with_scan(scan.clone()) })
    }
}
