//! [`AbortedTxnList`]: a log's aborted transactions in memory, shared between the writer and the readers' views.
//!
//! Invariant: a view's list contains every aborted transaction that has records in the view's segments. A reader can
//! still use a view after retention or compaction has removed its records. A list therefore only grows. To remove
//! entries, the writer creates a new list, and publishes it together with the new segments.

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use strandline_common::ids::Offset;

use super::transaction_index::AbortedTxn;

/// An append-only list of aborted transactions, sorted by marker offset. Clones share the entries.
#[derive(Debug, Clone)]
pub(super) struct AbortedTxnList(Arc<RwLock<Vec<AbortedTxn>>>);

impl AbortedTxnList {
    pub(super) fn new(entries: Vec<AbortedTxn>) -> AbortedTxnList {
        AbortedTxnList(Arc::new(RwLock::new(entries)))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Vec<AbortedTxn>> {
        self.0.read()
    }

    pub(super) fn push(&self, txn: AbortedTxn) {
        self.0.write().push(txn);
    }

    /// Replaces this list with a copy that contains only the entries to `keep`. Existing clones are unaffected.
    pub(super) fn retain(&mut self, keep: impl Fn(&AbortedTxn) -> bool) {
        let kept = self.read().iter().copied().filter(keep).collect();
        *self = AbortedTxnList::new(kept);
    }

    /// Returns whether any transaction was aborted at or after `offset`.
    pub(super) fn has_marker_from(&self, offset: Offset) -> bool {
        self.read().last().is_some_and(|last| last.last_offset >= offset)
    }

    /// Returns the transactions with records in `from..to`.
    pub(super) fn overlapping(&self, from: Offset, to: Offset) -> Vec<AbortedTxn> {
        let aborted = self.read();
        let first = aborted.partition_point(|txn| txn.last_offset < from);
        let mut found = Vec::new();
        for txn in &aborted[first..] {
            if txn.first_offset < to {
                found.push(*txn);
            }
            // Every later transaction starts at or after this entry's last stable offset, so none can overlap the
            // range.
            if txn.last_stable_offset >= to {
                break;
            }
        }
        found
    }
}
