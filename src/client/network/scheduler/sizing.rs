//! Sizes fetches and the read-ahead window from the responses so far.

use std::time::Duration;

use strandline_record::Batch;

/// The initial and the maximum read-ahead, in bytes.
const MIN_WINDOW: usize = 1 << 20;
pub(super) const MAX_WINDOW: usize = 16 << 20;
/// The maximum read-ahead of all leaders that have no range in the window, in bytes.
pub(super) const MAX_BEYOND_WINDOW: usize = 32 << 20;
/// The window grows while responses arrive within this time, and shrinks if they take twice as long. Responses in
/// flight cannot be cancelled, so this bounds how long an abandoned read occupies a slow link.
const TARGET_LATENCY: Duration = Duration::from_millis(1500);
/// The smallest fetch. It fits one batch of Kafka's default `batch.size`.
const MIN_FETCH: usize = 17 << 10;
/// The assumed bytes per offset before the first response.
const INITIAL_OFFSET_BYTES: f64 = 128.0;

/// Statistics of record batches.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BatchSizes {
    bytes: usize,
    offsets: u64,
    records: u64,
    /// The number of batches, excluding transaction markers.
    data_batches: usize,
    max_batch_bytes: usize,
}

impl BatchSizes {
    pub(super) fn add(&mut self, batch: &Batch<'_>) {
        self.bytes += batch.size_in_bytes();
        self.offsets += batch.next_offset().abs_diff(batch.base_offset());
        self.records += u64::try_from(batch.record_count()).unwrap_or(0);
        self.data_batches += usize::from(!batch.is_control());
        self.max_batch_bytes = self.max_batch_bytes.max(batch.size_in_bytes());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.data_batches == 0
    }

    /// Returns a limit that fits a typical batch. A single outlier does not inflate it.
    pub(super) fn batch_bytes(&self) -> usize {
        let typical = self.max_batch_bytes.min(2 * self.bytes / self.data_batches.max(1));
        MIN_FETCH.max(typical + typical / 16)
    }

    /// Returns whether two offsets this far apart are probably in one batch.
    pub(super) fn may_share_batch(&self, distance: u64) -> bool {
        self.is_empty() || distance < self.offsets / self.data_batches as u64
    }

    /// Estimates the size of this many offsets. A short range gets little slack for the batches that straddle its ends,
    /// because one more round trip, shared by all ranges, costs less than an unneeded batch for each range.
    pub(super) fn estimate(&self, offsets: u64) -> usize {
        self.scaled(offsets, self.offsets)
    }

    /// Like [`BatchSizes::estimate`], if every offset contains a record.
    pub(super) fn estimate_without_gaps(&self, offsets: u64) -> usize {
        self.scaled(offsets, self.records)
    }

    /// Estimates how many offsets occupy `bytes`, rounded up.
    pub(super) fn offsets_in(&self, bytes: usize) -> u64 {
        (bytes as f64 / self.unit_bytes(self.offsets)).ceil() as u64
    }

    fn unit_bytes(&self, observed: u64) -> f64 {
        if self.is_empty() { INITIAL_OFFSET_BYTES } else { self.bytes as f64 / observed.max(1) as f64 }
    }

    fn scaled(&self, wanted: u64, observed: u64) -> usize {
        let bytes = (wanted as f64 * self.unit_bytes(observed)) as usize;
        bytes.saturating_add((bytes / 8).min(2 * self.batch_bytes()))
    }
}

/// The totals of one or more ranges. Unlike [`BatchSizes`], they include the offsets between batches.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RangeTotals {
    pub(super) bytes: usize,
    pub(super) offsets: u64,
    pub(super) records: u64,
}

impl RangeTotals {
    pub(super) fn add(&mut self, other: RangeTotals) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.offsets = self.offsets.saturating_add(other.offsets);
        self.records = self.records.saturating_add(other.records);
    }

    /// Returns whether compaction has removed more than a quarter of the records.
    pub(super) fn is_compacted(&self) -> bool {
        self.records < self.offsets - self.offsets / 4
    }

    /// Estimates the rest of a similar range with `offsets` in total. Gaps are uneven, so the part that was fetched
    /// says little about the rest. A range that exceeds its estimate is assumed to be several times as large.
    pub(super) fn estimate_remaining(&self, offsets: u64, fetched_bytes: usize) -> usize {
        let whole = (offsets as f64 * self.bytes as f64 / self.offsets.max(1) as f64) as usize;
        let with_slack = whole.saturating_add(whole / 8);
        with_slack.saturating_sub(fetched_bytes).max(fetched_bytes.saturating_mul(3))
    }
}

/// Returns the read-ahead of all leaders that have no range in the window. It follows the bytes that the reader has
/// consumed, so that a scan that is abandoned early downloads nothing beyond the window.
pub(super) fn bytes_beyond_window(delivered_bytes: usize) -> usize {
    delivered_bytes.saturating_sub(MIN_WINDOW).saturating_mul(2).min(MAX_BEYOND_WINDOW)
}

/// A scheduler's estimates of batch sizes and the read-ahead window. Pass them to a later read of the same topic to
/// skip the slow start.
#[derive(Debug, Clone, Copy)]
pub struct FetchEstimates {
    pub(super) sizes: BatchSizes,
    pub(super) window: usize,
}

impl Default for FetchEstimates {
    fn default() -> FetchEstimates {
        FetchEstimates { sizes: BatchSizes::default(), window: MIN_WINDOW }
    }
}

impl FetchEstimates {
    /// Adjusts the window after a response of this size.
    pub(super) fn observe(&mut self, bytes: usize, latency: Duration) {
        if latency < TARGET_LATENCY {
            // The sooner a response arrives, the more spare capacity the link has.
            let growth = if latency < TARGET_LATENCY / 3 { 3 * bytes } else { bytes };
            self.window = MAX_WINDOW.min(self.window + growth);
        } else if latency > 2 * TARGET_LATENCY {
            self.window = MIN_WINDOW.max(self.window.saturating_sub(bytes / 2));
        }
    }
}
