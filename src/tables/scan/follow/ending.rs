//! Stops a [`TopicTailReader`] at fixed end offsets, or at an end time.

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_client::consumer::FetchedBatch;
use strandline_common::ids::Offset;

use super::TopicTailReader;

/// The maximum poll duration between checks for the end offsets. A partition can reach its end without returning a row.
pub(super) const END_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl TopicTailReader {
    /// Sets the exclusive end offset of each partition. Partitions missing from `ends` return no rows.
    pub fn stop_at(&mut self, ends: BTreeMap<i32, Offset>) {
        self.end_offsets = Some(ends);
    }

    /// Returns whether the last call of [`TopicTailReader::next`] found no rows left before the end offsets.
    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Returns whether all rows before the end offsets have been fetched from the assigned partitions.
    pub(super) fn has_fetched_to_end(&self) -> bool {
        let Some(ends) = &self.end_offsets else { return false };
        if !self.has_assignment {
            return false;
        }
        let positions = self.consumer.positions();
        self.consumer.assignment().iter().all(|name| {
            let Some(end) = ends.get(&name.partition) else { return true };
            positions.get(name).is_some_and(|position| position.offset >= *end)
        })
    }

    /// Marks the reader as finished, and advances the positions past any trailing offsets that hold no rows.
    pub(super) fn finish(&mut self) {
        self.is_at_end = true;
        let Some(ends) = &self.end_offsets else { return };
        for name in self.consumer.assignment() {
            if let (Some(position), Some(end)) = (self.positions.get_mut(&name.partition), ends.get(&name.partition)) {
                *position = (*position).max(*end);
            }
        }
    }

    /// Returns the runs of a batch's rows that precede the end offset, and that are within the time range.
    pub(super) fn before_end(&self, mut batch: FetchedBatch) -> Vec<FetchedBatch> {
        let Some(ends) = &self.end_offsets else { return vec![batch] };
        let Some(&end) = ends.get(&batch.partition().partition) else { return Vec::new() };
        if batch.next_offset() <= end && self.times.is_none() {
            return vec![batch];
        }

        let is_in_range = |timestamp| self.times.is_none_or(|times| times.contains(timestamp));
        let is_wanted: Vec<bool> =
            batch.records().map(|record| record.offset < end && is_in_range(record.timestamp)).collect();
        let mut runs = Vec::new();
        for run in is_wanted.chunk_by(|first, second| first == second) {
            let rows = batch.split_to(run.len());
            if run[0] {
                runs.push(rows);
            }
        }
        runs
    }
}
