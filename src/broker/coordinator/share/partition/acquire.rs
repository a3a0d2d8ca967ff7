//! Selects and locks the records that are delivered to a share group member.
//!
//! The partition leader reads the log starting at [`SharePartition::next_offset`], and passes the batches to
//! [`SharePartition::acquire`].
//!
//! - New records are delivered only while fewer than `max_locks` records are in flight.
//! - Whole batches are acquired, unless the client has set a strict limit.
//! - Control batches are never delivered, and neither are aborted batches under `read_committed`.
//! - Offsets without a batch were compacted away, and are archived.
//! - Records that have used half of their allowed deliveries are throttled to isolate a poison record: a response
//!   contains half of such a range and nothing else. On its final delivery, a record is delivered alone.

use strandline_common::ids::{Offset, Timestamp};

use super::{AcquisitionLock, InFlightRecord, InFlightRecordState, MemberId, SharePartition};
use crate::share::states::ShareRecordState;

/// A record batch in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareFetchBatchInfo {
    /// The batch's first offset.
    pub first: Offset,
    /// The batch's last offset.
    pub last: Offset,
    /// Whether the batch is never delivered, because it is a control batch or was aborted.
    pub is_skipped: bool,
    /// The batch's size in bytes.
    pub size: usize,
}

/// The maximum size of a gap between acquired batches. The response has to include the batches in the gap, even though
/// the member cannot use them.
const MAX_UNUSED: usize = 16 << 10;

/// The limits on how many records a member acquires in one fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareAcquireLimit {
    /// The number of records requested.
    pub max_records: i64,
    /// Whether `max_records` is a hard limit. Otherwise, whole batches are acquired even if they exceed it.
    pub is_strict: bool,
    /// The target size of an acquired range. Once it is reached, the next batch starts a new range.
    pub target_range_len: i64,
    /// The delivery count at which the member writes a record to its own dead-letter topic instead of processing it. 0
    /// means never.
    pub dead_letter_delivery: i16,
}

/// A contiguous range of records acquired by a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredOffsetRange {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// The delivery count, including this delivery.
    pub delivery_count: i16,
}

/// The records acquired so far in one fetch.
#[derive(Debug, Default)]
struct ShareAcquiredRecords {
    ranges: Vec<AcquiredOffsetRange>,
    record_count: i64,
    /// Whether no more records may be added.
    is_finished: bool,
}

impl SharePartition {
    /// Returns the first offset that a member can acquire, or `None` if nothing can be acquired until the state
    /// changes. The log may not contain this offset yet.
    pub fn next_offset(&mut self) -> Option<Offset> {
        if !self.is_start_persisted {
            return None;
        }

        let mut available =
            self.records.from(self.first_available).filter(|run| run.value.state == InFlightRecordState::Available);
        let found = available.next().map(|run| run.first.max(self.first_available));
        self.first_available = found.unwrap_or(self.end_offset);
        found.or_else(|| (self.end_offset - self.start_offset < self.config.max_locks).then_some(self.end_offset))
    }

    /// Acquires records for a member. `batches` must be consecutive log batches, starting at `offset`.
    pub fn acquire(
        &mut self,
        member: &MemberId,
        wanted: ShareAcquireLimit,
        offset: Offset,
        batches: impl IntoIterator<Item = ShareFetchBatchInfo>,
        now: Timestamp,
    ) -> Vec<AcquiredOffsetRange> {
        let mut acquired = ShareAcquiredRecords::default();
        let mut next_offset = offset.max(self.start_offset);
        // Deliver nothing until the start offset is persisted, because another leader might choose a different one.
        if !self.is_start_persisted {
            return acquired.ranges;
        }

        let mut unused_bytes = 0;
        for batch in batches {
            if acquired.is_finished || acquired.record_count >= wanted.max_records {
                break;
            }
            if batch.last < next_offset {
                continue;
            }

            let first = batch.first.max(next_offset);
            if first > next_offset {
                // The log has a gap before this batch, for example after compaction.
                self.skip(next_offset, first - 1);
            }

            let previous_count = acquired.record_count;
            if batch.is_skipped {
                self.skip(first, batch.last);
            } else {
                self.acquire_batch(&mut acquired, member, wanted, first, batch.last, now);
            }

            next_offset = batch.last + 1;
            // The response must include the batches between acquired ones, so stop once that gap grows too large.
            unused_bytes = if acquired.record_count > previous_count { 0 } else { unused_bytes + batch.size };
            if acquired.record_count > 0 && unused_bytes > MAX_UNUSED {
                break;
            }
        }

        self.advance_start_offset();
        acquired.ranges
    }

    /// Archives offsets that contain no deliverable record.
    fn skip(&mut self, first: Offset, last: Offset) {
        let first = first.max(self.start_offset);
        let mut archived_count = 0;
        if first < self.end_offset {
            self.records.change(first, last.min(self.end_offset - 1), |run| {
                if run.value.state == InFlightRecordState::Available {
                    run.value.state = InFlightRecordState::Done(ShareRecordState::Archived);
                    archived_count += run.last - run.first + 1;
                }
            });
        }

        if last >= self.end_offset && self.has_room() {
            let first = first.max(self.end_offset);
            let archived =
                InFlightRecord { delivery_count: 0, state: InFlightRecordState::Done(ShareRecordState::Archived) };
            self.records.set(first, last, archived);
            self.end_offset = last + 1;
            archived_count += last - first + 1;
        }
        self.completed_count += archived_count;
    }

    fn has_room(&self) -> bool {
        self.end_offset - self.start_offset < self.config.max_locks
    }

    /// Acquires the available records of one batch.
    fn acquire_batch(
        &mut self,
        acquired: &mut ShareAcquiredRecords,
        member: &MemberId,
        wanted: ShareAcquireLimit,
        first: Offset,
        last: Offset,
        now: Timestamp,
    ) {
        let expires_at = now.saturating_add(self.config.lock_ms);
        let lock =
            AcquisitionLock { member: member.clone(), expires_at, dead_letter_delivery: wanted.dead_letter_delivery };
        let limit = self.config.delivery_limit;
        let throttle_threshold = ((limit + 1) / 2).max(2);
        let mut starts_range =
            acquired.ranges.last().is_none_or(|range| range.last - range.first + 1 >= wanted.target_range_len);

        let available: Vec<(Offset, Offset, i16)> = self
            .records
            .within(first, last.min(self.end_offset - 1))
            .filter(|run| run.value.state == InFlightRecordState::Available)
            .map(|run| (run.first, run.last, run.value.delivery_count))
            .collect();

        for (first, mut last, previous_deliveries) in available {
            let remaining = wanted.max_records - acquired.record_count;
            if acquired.is_finished || (wanted.is_strict && remaining <= 0) {
                return;
            }
            if wanted.is_strict {
                last = last.min(first + remaining - 1);
            }

            // Isolate a record that keeps failing, so that its neighbors do not reach the delivery limit with it:
            // deliver half of the run by itself, and a single record on the last attempt.
            if previous_deliveries >= throttle_threshold {
                if acquired.record_count > 0 {
                    acquired.is_finished = true;
                    return;
                }
                let length = if previous_deliveries + 1 >= limit { 1 } else { (last - first + 1).div_euclid(2).max(1) };
                last = first + length - 1;
                acquired.is_finished = true;
            }

            let record = InFlightRecord {
                delivery_count: previous_deliveries + 1,
                state: InFlightRecordState::Acquired(lock.clone()),
            };
            self.records.set(first, last, record);
            self.next_timeout = self.next_timeout.min(expires_at);
            acquired.add(
                AcquiredOffsetRange { first, last, delivery_count: previous_deliveries + 1 },
                std::mem::take(&mut starts_range),
            );
        }

        // Records at or after `end_offset` have never been delivered.
        if last >= self.end_offset && !acquired.is_finished && self.has_room() {
            let first = first.max(self.end_offset);
            let mut last = last;
            if wanted.is_strict {
                let free_locks = self.config.max_locks - (self.end_offset - self.start_offset);
                last = last.min(first + (wanted.max_records - acquired.record_count).min(free_locks) - 1);
            }
            if first <= last {
                self.records.set(
                    first,
                    last,
                    InFlightRecord { delivery_count: 1, state: InFlightRecordState::Acquired(lock) },
                );
                self.next_timeout = self.next_timeout.min(expires_at);
                self.end_offset = last + 1;
                acquired.add(AcquiredOffsetRange { first, last, delivery_count: 1 }, starts_range);
            }
        }
    }
}

impl ShareAcquiredRecords {
    /// Adds a range. It is merged into the previous range if the two are adjacent, have the same delivery count, and
    /// `starts_range` is not set.
    fn add(&mut self, more: AcquiredOffsetRange, starts_range: bool) {
        self.record_count += more.last - more.first + 1;
        match self.ranges.last_mut() {
            Some(range)
                if !starts_range && range.last + 1 == more.first && range.delivery_count == more.delivery_count =>
            {
                range.last = more.last
            }
            _ => self.ranges.push(more),
        }
    }
}
