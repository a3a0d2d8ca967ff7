//! The append path: validates batches, assigns offsets and timestamps, and writes them to the active segment.
//!
//! Every batch is validated before any byte is written, and all batches go out in one vectored write (a mirrored append
//! may need several). The first 16 bytes of each batch (base offset, length, leader epoch) are replaced. The CRC does
//! not cover them, so the rest is written straight from the producer's buffer.

mod checks;

use std::io::IoSlice;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::{Batch, BatchError, EndTxnMarker, TimestampType};

use self::checks::{MAX_LZ4_GROWTH, check_client_batch, check_mirrored_batch, missing_key_errors, with_compatible_lz4};
use super::error::{AppendError, RecordValidationError, StorageError, timestamp_text};
use super::fs::FsyncMode;
use super::log::Log;
use super::producer_state::{ProducerBatch, SequenceCheckResult, SequenceError};
use super::segment::BatchInfo;
use super::time_bounds::{TimeBlock, TimeBounds};
use super::transaction_index::{self, AbortedTxn};
use super::verification::{FirstTxnBatch, TxnVerificationGuard};

/// The maximum decompressed size of a batch.
pub const DECOMPRESSED_LIMIT: usize = 256 << 20;

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendInfo {
    /// The offset of the first record. For a duplicate batch, the offset that was originally assigned.
    pub first_offset: Offset,
    /// The offset of the last record.
    pub last_offset: Offset,
    /// The timestamp assigned to all records, or -1 if they kept the producer's timestamps. For a duplicate batch, the
    /// original batch's maximum timestamp, as in Kafka.
    pub log_append_time: Timestamp,
    /// The log start offset.
    pub log_start_offset: Offset,
    /// Whether nothing was appended because the batch is a duplicate.
    pub is_duplicate: bool,
    /// The number of bytes appended.
    pub size: usize,
}

/// The source of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A producer. All validation rules apply.
    Client,
    /// The broker itself, which may write control batches.
    Coordinator,
}

/// The validation rules for an append. Converting from an [`AppendOrigin`] skips transaction verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendOptions {
    /// Whether a producer or the broker wrote the batches.
    pub origin: AppendOrigin,
    /// Proof that this partition has been added to the batches' transaction.
    pub guard: TxnVerificationGuard,
    /// The `transaction.version` that determines how the producer epochs of transaction markers are validated.
    pub transaction_version: i16,
}

impl From<AppendOrigin> for AppendOptions {
    fn from(origin: AppendOrigin) -> AppendOptions {
        AppendOptions { origin, guard: TxnVerificationGuard::Unchecked, transaction_version: 0 }
    }
}

/// A batch that is ready to be written.
struct PreparedBatch {
    /// Replaces the start of `frame` on disk, so that the frame need not be copied.
    prefix: [u8; 16],
    frame: Bytes,
    base_offset: Offset,
    last_offset: Offset,
    leader_epoch: LeaderEpoch,
    max_timestamp: Timestamp,
    /// The bounds of the record timestamps, if validation has revealed them.
    time_bounds: Option<TimeBounds>,
    producer: Option<ProducerBatch>,
    marker: Option<EndTxnMarker>,
}

impl Log {
    /// Appends a client's batches, assigning them the next offsets and `leader_epoch`.
    ///
    /// # Errors
    /// If a batch is rejected, nothing is appended. After a storage error, the batches may still be in the log.
    /// Each error maps to a Kafka error code.
    pub fn append_as_leader(
        &mut self,
        batches: Bytes,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        self.append(batches, leader_epoch, AppendOrigin::Client, now)
    }

    /// Validates batches according to `append_options` and appends them, assigning the next offsets and `leader_epoch`.
    ///
    /// # Errors
    /// Same as [`Log::append_as_leader`].
    pub fn append(
        &mut self,
        batches: Bytes,
        leader_epoch: LeaderEpoch,
        append_options: impl Into<AppendOptions>,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        let result = self.append_frames(&mut split_frames(&batches), leader_epoch, append_options.into(), now);

        // Record the rejection here and not in `append_coalesced`, whose batches are retried individually after a
        // failure.
        if let Err(AppendError::RetriableSequenceGap { producer_id, .. }) = result {
            self.gap_retries.record_retry(producer_id);
        }
        result
    }

    /// Appends one batch from each of several requests in a single write. If any is a duplicate, nothing is appended.
    ///
    /// # Errors
    /// Same as [`Log::append`], plus [`AppendError::RecordListTooLarge`] if any of the batches might start a new
    /// segment.
    pub fn append_coalesced(
        &mut self,
        batches: &[Bytes],
        leader_epoch: LeaderEpoch,
        append_options: AppendOptions,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        self.prepare_for_write()?;

        let size = batches.iter().map(Bytes::len).sum();
        let max_timestamp =
            batches.iter().filter_map(|frame| parse(frame).ok()).map(|batch| batch.max_timestamp()).max();
        // A single write cannot span segments, so leave batches that might roll the log to be appended individually.
        let segment = self.active_segment().clone();
        if segment.size() == 0
            || self.should_roll(&segment, size as u64, batches.len(), max_timestamp.unwrap_or(-1), now)?
        {
            return Err(AppendError::RecordListTooLarge { size, limit: self.config.segment_bytes });
        }

        self.append_frames(&mut batches.iter().cloned().map(Ok), leader_epoch, append_options, now)
    }

    /// Validates encoded batches (`frames`), assigns their offsets, and writes them together. If any batch is a
    /// duplicate, writes nothing and returns the original's offsets.
    fn append_frames(
        &mut self,
        frames: &mut dyn Iterator<Item = Result<Bytes, AppendError>>,
        leader_epoch: LeaderEpoch,
        append_options: AppendOptions,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        self.prepare_for_write()?;

        let append_time = match self.config.timestamp_type {
            TimestampType::LogAppendTime => now,
            TimestampType::CreateTime => -1,
        };
        let mut next_offset = self.log_end;
        let mut planned: Vec<PreparedBatch> = Vec::new();
        let mut producers: Vec<ProducerBatch> = Vec::new();
        let mut scratch = Vec::new();

        for frame in frames {
            let (frame, time_bounds) = self.validate_and_convert(frame?, append_options.origin, now, &mut scratch)?;
            let batch = parse(&frame)?;
            let last_offset = next_offset + i64::from(batch.last_offset_delta());
            let producer = producer_batch(&batch, next_offset).map(|batch| ProducerBatch { leader_epoch, ..batch });
            let marker = end_txn_marker(&batch)?;

            if let Some(producer) = &producer
                && let SequenceCheckResult::Duplicate(original) =
                    self.check_producer(producer, marker, &producers, append_options, now)?
            {
                return Ok(AppendInfo {
                    first_offset: original.first_offset(),
                    last_offset: original.last_offset,
                    log_append_time: original.timestamp,
                    log_start_offset: self.log_start,
                    is_duplicate: true,
                    size: 0,
                });
            }

            producers.extend(producer);
            planned.push(PreparedBatch {
                prefix: batch.stamped_prefix(next_offset, leader_epoch),
                base_offset: next_offset,
                last_offset,
                leader_epoch,
                max_timestamp: batch.max_timestamp(),
                time_bounds: Some(if batch.is_control() { TimeBounds::EMPTY } else { time_bounds }),
                producer,
                marker,
                frame,
            });
            next_offset = last_offset + 1;
        }

        let first_offset = self.log_end;
        let size = self.write(planned, now)?;
        Ok(AppendInfo {
            first_offset,
            last_offset: next_offset - 1,
            log_append_time: append_time,
            log_start_offset: self.log_start,
            is_duplicate: false,
            size,
        })
    }

    /// Appends replicated batches, preserving the leader's offsets and leader epochs. Offsets may have gaps but must
    /// increase.
    ///
    /// # Errors
    /// If a batch is rejected, nothing is appended. After a storage error, the batches may still be in the log.
    pub fn append_as_follower(&mut self, batches: Bytes, now: Timestamp) -> Result<AppendInfo, AppendError> {
        self.prepare_for_write()?;
        let mut planned: Vec<PreparedBatch> = Vec::new();
        let mut next_offset = self.log_end;
        for frame in split_frames(&batches) {
            let frame = frame?;
            let batch = parse(&frame)?;
            batch.verify_crc().map_err(corruption_error)?;

            let base_offset = batch.base_offset();
            let last_offset = batch.last_offset();
            if base_offset < next_offset || last_offset < base_offset {
                return Err(AppendError::UnexpectedOffset { offset: base_offset, expected: next_offset });
            }

            let leader_epoch = batch.partition_leader_epoch();
            planned.push(PreparedBatch {
                prefix: batch.stamped_prefix(base_offset, leader_epoch),
                base_offset,
                last_offset,
                leader_epoch,
                max_timestamp: batch.max_timestamp(),
                time_bounds: None,
                producer: producer_batch(&batch, base_offset),
                marker: end_txn_marker(&batch)?,
                frame,
            });
            next_offset = last_offset + 1;
        }

        let first_offset = planned.first().map_or(self.log_end, |batch| batch.base_offset);
        let size = self.write(planned, now)?;
        self.trim_follower_page_cache(size);

        let log_start_offset = self.log_start;
        let last_offset = self.log_end - 1;
        Ok(AppendInfo { first_offset, last_offset, log_append_time: -1, log_start_offset, is_duplicate: false, size })
    }

    /// Appends mirrored batches under `leader_epoch`, preserving their offsets and any gaps. The batches must not have
    /// a producer id, and are exempt from the message size and timestamp limits. Returns the number of records.
    ///
    /// # Errors
    /// If any batch is rejected, nothing is appended. After an I/O error, some batches may have been appended.
    pub fn append_mirrored(
        &mut self,
        batches: &Bytes,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<u64, AppendError> {
        self.prepare_for_write()?;

        // Each group becomes one write, so it must fit the size and 32-bit relative offsets of one segment.
        let mut groups: Vec<Vec<PreparedBatch>> = Vec::new();
        let mut group_size = 0;
        let mut next_offset = self.log_end;
        let mut record_count = 0;
        let mut scratch = Vec::new();
        for frame in split_frames(batches) {
            let frame = frame?;
            check_mirrored_batch(&parse(&frame)?, next_offset, &mut scratch)?;
            let frame = with_compatible_lz4(frame)?;
            let batch = parse(&frame)?;

            let base_offset = batch.base_offset();
            let last_offset = batch.last_offset();
            let frame_size = frame.len() as u64;
            next_offset = last_offset + 1;
            record_count += u64::from(batch.record_count().unsigned_abs());
            let planned = PreparedBatch {
                prefix: batch.stamped_prefix(base_offset, leader_epoch),
                base_offset,
                last_offset,
                leader_epoch,
                max_timestamp: batch.max_timestamp(),
                time_bounds: None,
                producer: None,
                marker: None,
                frame,
            };

            group_size += frame_size;
            let fits = |group: &&mut Vec<PreparedBatch>| {
                group_size <= self.config.segment_bytes && last_offset - group[0].base_offset <= i64::from(i32::MAX)
            };
            match groups.last_mut().filter(fits) {
                Some(group) => group.push(planned),
                None => {
                    group_size = frame_size;
                    groups.push(vec![planned]);
                }
            }
        }

        for group in groups {
            self.write(group, now)?;
        }
        Ok(record_count)
    }

    /// Registers a transaction's first batch before the coordinator verifies the transaction. Returns the guard to pass
    /// when appending the batch.
    ///
    /// # Errors
    /// [`AppendError::InvalidProducerEpoch`] if the producer has a newer epoch.
    pub fn begin_verification(
        &mut self,
        batch: FirstTxnBatch,
        now: Timestamp,
    ) -> Result<TxnVerificationGuard, AppendError> {
        if self.producers.is_open(batch.producer_id, batch.epoch)? {
            return Ok(TxnVerificationGuard::Open);
        }
        Ok(self.verifications.register_guard(batch, now))
    }

    /// Validates a batch against its producer's state. `earlier` contains the preceding batches of the same append.
    fn check_producer(
        &self,
        batch: &ProducerBatch,
        marker: Option<EndTxnMarker>,
        earlier: &[ProducerBatch],
        append_options: AppendOptions,
        now: Timestamp,
    ) -> Result<SequenceCheckResult, AppendError> {
        let verified = || {
            if batch.is_transactional {
                self.verifications.verified(batch.producer_id, append_options.guard)
            } else {
                None
            }
        };

        match (marker, append_options.origin) {
            (Some(marker), _) => {
                self.producers.check_marker(batch, marker.coordinator_epoch, append_options.transaction_version)?;
            }
            (None, AppendOrigin::Client) => {
                let result = self.producers.check(batch, earlier, verified());
                if !self.gap_retries.is_open(now) {
                    return Ok(result?);
                }

                // While the retry window is open, a batch that skips sequence numbers may get a retriable error, which
                // gives the producer time to resend the missing batches.
                let producer_id = batch.producer_id;
                let is_known = self.producers.get(producer_id).is_some()
                    || earlier.iter().any(|other| other.producer_id == producer_id);
                let expected = match result {
                    Err(SequenceError::OutOfOrderSequence { expected, .. }) => expected,
                    Ok(_) if !is_known => 0,
                    _ => return Ok(result?),
                };
                if self.gap_retries.is_retriable(producer_id, batch.first_sequence, expected, now) {
                    return Err(AppendError::RetriableSequenceGap { producer_id, expected });
                }
                return Ok(result?);
            }
            (None, AppendOrigin::Coordinator) => self.producers.check_unsequenced(batch, verified())?,
        }
        Ok(SequenceCheckResult::Append)
    }

    /// Validates a batch against the topic's configuration and returns the frame to write, with its time bounds. The
    /// frame is unchanged unless it must be recompressed or its timestamps must be rewritten.
    fn validate_and_convert(
        &self,
        frame: Bytes,
        origin: AppendOrigin,
        now: Timestamp,
        scratch: &mut Vec<u8>,
    ) -> Result<(Bytes, TimeBounds), AppendError> {
        let batch = parse(&frame)?;
        let limit = self.config.max_message_bytes;
        let too_large = |size| AppendError::MessageTooLarge { size, limit };
        if batch.size_in_bytes() > limit {
            return Err(too_large(batch.size_in_bytes()));
        }
        batch.verify_crc().map_err(corruption_error)?;
        if origin == AppendOrigin::Client {
            check_client_batch(&batch)?;
        }

        let codec = match batch.codec() {
            Err(BatchError::UnknownCodec { codec, .. }) => return Err(AppendError::UnsupportedCompression(codec)),
            codec => codec.map_err(validation_error)?,
        };
        let summary = batch.validate(DECOMPRESSED_LIMIT, scratch).map_err(validation_error)?;
        if summary.first_null_key.is_some() && self.config.compact && !batch.is_control() {
            let message =
                format!("Compacted topic cannot accept message without key in topic partition {}.", self.partition);
            return Err(AppendError::InvalidRecord { record_errors: missing_key_errors(&batch, &message), message });
        }

        let mut converted = frame.clone();
        if let Some(compression) = self.config.compression.filter(|configured| configured.codec() != codec)
            && !batch.is_control()
        {
            converted = batch.recompressed(compression, DECOMPRESSED_LIMIT).map_err(validation_error)?;
            if converted.len() > limit {
                return Err(too_large(converted.len()));
            }
        }

        let converted = with_compatible_lz4(converted)?;
        // Re-encoding an LZ4 frame may enlarge a batch that was within the limit, so allow some growth.
        if converted.len() > limit.saturating_mul(MAX_LZ4_GROWTH) {
            return Err(too_large(converted.len()));
        }

        let batch = parse(&converted)?;
        match self.config.timestamp_type {
            TimestampType::LogAppendTime => {
                Ok((batch.with_timestamps(TimestampType::LogAppendTime, now), TimeBounds::at(now)))
            }
            TimestampType::CreateTime => {
                self.check_timestamps(&batch, summary.min_timestamp, summary.max_timestamp, now)?;
                let bounds = TimeBounds { min: summary.min_timestamp, max: summary.max_timestamp };
                // The time index and retention rely on the header's maximum, so correct it if the producer got it
                // wrong.
                if batch.max_timestamp() != summary.max_timestamp {
                    return Ok((batch.with_timestamps(TimestampType::CreateTime, summary.max_timestamp), bounds));
                }
                Ok((converted, bounds))
            }
        }
    }

    fn check_timestamps(
        &self,
        batch: &Batch<'_>,
        min: Timestamp,
        max: Timestamp,
        now: Timestamp,
    ) -> Result<(), AppendError> {
        let earliest = now.saturating_sub(self.config.timestamp_before_max_ms);
        let latest = now.saturating_add(self.config.timestamp_after_max_ms);

        // A timestamp of -1 means that the record has none, so it is exempt.
        let message = if batch.timestamp_type() == TimestampType::LogAppendTime {
            "a producer must not set the timestamp type LogAppendTime".to_owned()
        } else if min < earliest && min != -1 {
            timestamp_text(min, earliest, latest)
        } else if max > latest {
            timestamp_text(max, earliest, latest)
        } else {
            return Ok(());
        };
        Err(AppendError::InvalidTimestamp { record_errors: self.timestamp_errors(batch, earliest, latest), message })
    }

    /// Returns an error for each record whose timestamp is out of range. Only called after the batch has failed
    /// timestamp validation.
    fn timestamp_errors(
        &self,
        batch: &Batch<'_>,
        earliest: Timestamp,
        latest: Timestamp,
    ) -> Vec<RecordValidationError> {
        let Ok(body) = batch.body(DECOMPRESSED_LIMIT) else { return Vec::new() };
        let records = body.iter().filter_map(Result::ok).enumerate();
        records
            .filter(|(_, record)| record.timestamp != -1 && !(earliest..=latest).contains(&record.timestamp))
            .map(|(index, record)| RecordValidationError {
                batch_index: index as i32,
                message: timestamp_text(record.timestamp, earliest, latest),
            })
            .collect()
    }

    /// Writes validated batches, updates the indexes, producer state and leader epochs, then publishes the batches to
    /// readers. Readers see either all of the batches or none.
    fn write(&mut self, planned: Vec<PreparedBatch>, now: Timestamp) -> Result<usize, AppendError> {
        let Some(last) = planned.last() else { return Ok(0) };
        let size: usize = planned.iter().map(|batch| batch.frame.len()).sum();
        if size as u64 > self.config.segment_bytes {
            return Err(AppendError::RecordListTooLarge { size, limit: self.config.segment_bytes });
        }

        let max_timestamp = planned.iter().map(|batch| batch.max_timestamp).max().unwrap_or(-1);
        self.roll_if_due(size as u64, max_timestamp, last.last_offset, now)?;

        let segment = self.active_segment().clone();
        // Write each batch as its updated header prefix plus the rest of the original frame, which avoids a copy.
        let mut parts = Vec::with_capacity(planned.len() * 2);
        for batch in &planned {
            parts.push(IoSlice::new(&batch.prefix));
            parts.push(IoSlice::new(&batch.frame[batch.prefix.len()..]));
        }
        segment.write(&mut parts).map_err(|failure| {
            self.has_torn_tail = failure.has_torn_tail;
            self.unsynced_removal = true;
            StorageError::io("appending to", &segment.path())(failure.source)
        })?;

        // The file is ahead of the in-memory state until the end of this function. If an error or a panic intervenes,
        // the log must be reopened before the next append.
        self.has_failed = true;

        let mut has_new_index_entry = false;
        let start = segment.size();
        let mut position = start;
        if position == 0 {
            self.active.first_timestamp = Some(planned[0].max_timestamp);
        }
        for batch in &planned {
            let size = batch.frame.len();
            let needs_index_entry = self.active.bytes_since_index_entry > self.config.index_interval_bytes;
            let info = BatchInfo {
                position: position as u32,
                size,
                base_offset: batch.base_offset,
                last_offset: batch.last_offset,
                max_timestamp: batch.max_timestamp,
                leader_epoch: batch.leader_epoch,
            };
            segment.index_batch(&info, needs_index_entry);
            segment.record_append(&info);
            if let Some(bounds) = batch.time_bounds {
                segment
                    .time_bounds
                    .insert(TimeBlock { offsets: batch.base_offset..batch.last_offset + 1, bounds }, size);
            }
            has_new_index_entry |= needs_index_entry;
            self.active.bytes_since_index_entry =
                if needs_index_entry { size } else { self.active.bytes_since_index_entry + size };
            position += size as u64;

            self.epochs.assign(batch.leader_epoch, batch.base_offset);
            self.update_producer_state(batch, now)?;
        }
        debug_assert_eq!(position - start, size as u64, "every written byte belongs to a batch");

        // Publish last, so that readers never see a batch before its index and transaction state.
        self.log_end = last.last_offset + 1;
        segment.publish(position);
        self.publish();
        self.has_failed = false;

        if has_new_index_entry {
            segment.spill_indexes();
        }
        self.reserve_active_segment(start, now);
        self.reserve_next_segment(now);
        self.count_appended(&segment, start);

        // Persist a new leader epoch along with its first batch. On failure, the next append retries. The checkpoint
        // file is not fsynced, because recovery can rebuild the epoch from the batches.
        let _ = self.epochs.flush(self.file_cache.fs().as_ref(), &self.dir, FsyncMode::Lazy);
        Ok(size)
    }

    /// Applies a written batch to the producer state, and indexes the transaction if the batch aborts one.
    fn update_producer_state(&mut self, batch: &PreparedBatch, now: Timestamp) -> Result<(), StorageError> {
        if let Some(producer) = batch.producer.filter(|producer| producer.is_transactional) {
            self.transactional_end = batch.last_offset + 1;
            self.verifications.appended(producer.producer_id, producer.epoch, batch.marker.is_some());
        }

        match (&batch.producer, batch.marker) {
            (Some(producer), None) => {
                self.producers.update(producer);
                self.gap_retries.record_append(producer.producer_id);
                self.producers.note_append_time(producer, now);
            }
            (Some(producer), Some(marker)) => {
                let completed_txn = self.producers.end_txn(
                    producer.producer_id,
                    producer.epoch,
                    marker.coordinator_epoch,
                    batch.last_offset,
                    producer.timestamp,
                    !marker.committed,
                );

                if let Some(completed_txn) = completed_txn.filter(|completed_txn| completed_txn.is_aborted) {
                    let last_stable_offset = self.producers.first_open_txn().unwrap_or(batch.last_offset + 1);
                    let aborted = AbortedTxn::new(completed_txn, last_stable_offset);
                    transaction_index::append(
                        &self.file_cache,
                        &self.dir,
                        self.active_segment().base_offset(),
                        &aborted,
                    )?;
                    self.active_segment().mark_has_aborted();
                    self.aborted_txns.push(aborted);
                }
            }
            (None, _) => {}
        }
        Ok(())
    }
}

/// Splits `bytes` into one zero-copy slice per batch.
fn split_frames(bytes: &Bytes) -> impl Iterator<Item = Result<Bytes, AppendError>> + '_ {
    let mut position = 0;
    std::iter::from_fn(move || {
        if position >= bytes.len() {
            return None;
        }
        let batch = parse(&bytes[position..]).map(|batch| batch.size_in_bytes());
        let start = position;
        // Stop after an invalid frame, because the position of the next frame is unknown.
        position = batch.as_ref().map_or(bytes.len(), |size| start + size);
        Some(batch.map(|size| bytes.slice(start..start + size)))
    })
}

fn parse(bytes: &[u8]) -> Result<Batch<'_>, AppendError> {
    Batch::parse(bytes).map_err(|error| match error {
        BatchError::Magic { magic, .. } => AppendError::UnsupportedMagic(magic),
        error => corruption_error(error),
    })
}

fn corruption_error(error: BatchError) -> AppendError {
    AppendError::CorruptMessage(error.to_string())
}

/// Maps a batch error to `CorruptMessage` if the batch is corrupt, or to `InvalidRecord` if only its contents are
/// invalid.
fn validation_error(error: BatchError) -> AppendError {
    if error.is_corrupt() {
        return corruption_error(error);
    }
    let message = error.to_string();
    let record_errors = match error {
        BatchError::Record { index, .. } => {
            vec![RecordValidationError { batch_index: index, message: message.clone() }]
        }
        _ => Vec::new(),
    };
    AppendError::InvalidRecord { record_errors, message }
}

/// Extracts the producer state fields from a batch stored at `base_offset`. Returns `None` if the batch has no producer
/// id.
pub(super) fn producer_batch(batch: &Batch<'_>, base_offset: Offset) -> Option<ProducerBatch> {
    batch.has_producer_id().then(|| ProducerBatch {
        producer_id: batch.producer_id(),
        epoch: batch.producer_epoch(),
        first_sequence: batch.base_sequence(),
        last_sequence: batch.last_sequence(),
        first_offset: base_offset,
        last_offset: base_offset + i64::from(batch.last_offset_delta()),
        timestamp: batch.max_timestamp(),
        is_transactional: batch.is_transactional(),
        leader_epoch: batch.partition_leader_epoch(),
    })
}

/// Returns the transaction marker in a control batch.
fn end_txn_marker(batch: &Batch<'_>) -> Result<Option<EndTxnMarker>, AppendError> {
    if batch.is_control() { EndTxnMarker::read(batch).map_err(validation_error) } else { Ok(None) }
}
