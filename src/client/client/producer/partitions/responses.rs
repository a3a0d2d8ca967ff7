//! Produce response handling: each batch is completed, retried, split or failed.
//!
//! | response | action |
//! |---|---|
//! | success, or a duplicate | complete the batch |
//! | too large, with several records | split the batch |
//! | some records are invalid | resend the valid records if that is safe; otherwise, or in a transaction, fail the batch |
//! | out of sequence because invalid records were removed | resend under the next epoch |
//! | out of sequence, with an older batch pending | retry after the older batch |
//! | out of sequence otherwise | set the batch aside; in a transaction, fail it |
//! | a transient error or a timeout | retry, if `delivery.timeout.ms` and `retries` allow it |
//! | any other error | fail the batch |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Timestamp;
use strandline_protocol::messages::produce::{PartitionProduceResponse, ProduceResponse};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_record::BatchOptions;

use super::super::delivery::{BatchDeliveryOutcome, BatchRecordErrors, BatchSplitPoint};
use super::partition::{SealedBatch, SettledBatch};
use super::{CompletedBatch, InFlightBatch, PartitionStatusChange, ProduceBatchScheduler, SplitBatch};
use crate::{ClientError, Result};

impl ProduceBatchScheduler {
    /// Handles the response to a request, or the request's failure. With `acks=0`, an empty response is passed
    /// immediately.
    pub(crate) fn on_produce_response(
        &mut self,
        now: Duration,
        sent: Vec<InFlightBatch>,
        result: Result<ProduceResponse>,
    ) {
        for InFlightBatch { slot, sealed, .. } in &sent {
            self.partitions[*slot].remove_in_flight(sealed);
        }

        let throttle_ms = result.as_ref().map_or(0, |response| response.throttle_time_ms.max(0));
        let throttle_time = Duration::from_millis(throttle_ms.unsigned_abs().into());
        for InFlightBatch { slot, topic_id, sent_at, sealed } in sent {
            let elapsed = now.saturating_sub(sent_at) + throttle_time;
            let response = match &result {
                Ok(_) if self.config.acks == 0 => {
                    self.partitions[slot].on_acknowledged(now, &sealed, elapsed);
                    self.on_batch_written(slot, sealed, None, None);
                    continue;
                }
                Ok(response) => response,
                Err(error) => {
                    self.retry_or_fail(now, slot, sealed, error.clone());
                    continue;
                }
            };

            let queue = &self.partitions[slot].queue;
            // A response identifies topics by name or by id, depending on its version.
            let topics = response.responses.iter().filter(|topic| {
                if topic.name.is_empty() { topic.topic_id == topic_id } else { *topic.name == *queue.topic }
            });
            let mut partitions = topics.flat_map(|topic| &topic.partition_responses);
            match partitions.find(|partition| partition.index == queue.partition) {
                Some(partition) => self.handle_partition_response(now, elapsed, slot, sealed, partition),
                None => {
                    let context = format!("{}: no answer", self.partitions[slot].name());
                    let error = ClientError::kafka(ErrorCode::UNKNOWN_SERVER_ERROR, context);
                    self.retry_or_fail(now, slot, sealed, error);
                }
            }
        }
    }

    /// Completes, splits, retries or fails a batch, according to the broker's result for its partition.
    fn handle_partition_response(
        &mut self,
        now: Duration,
        elapsed: Duration,
        slot: usize,
        sealed: SealedBatch,
        result: &PartitionProduceResponse,
    ) {
        let code = result.error_code;
        if code == ErrorCode::NONE || code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            // The offset of an old duplicate is not known.
            let base_offset = (result.base_offset >= 0).then_some(result.base_offset);
            let append_time = (result.log_append_time_ms >= 0).then_some(result.log_append_time_ms);
            self.partitions[slot].on_acknowledged(now, &sealed, elapsed);
            return self.on_batch_written(slot, sealed, base_offset, append_time);
        }

        let is_too_large = matches!(code, ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE);
        if is_too_large && sealed.record_count > 1 {
            self.partitions[slot].update_size_limit(|limit| limit.on_too_large(sealed.uncompressed_size));
            let half = BatchSplitPoint::Before(sealed.record_count.unsigned_abs() / 2);
            for part in self.split_batch(slot, sealed, half).into_iter().flatten() {
                self.partitions[slot].queue_retry(part);
            }
            return;
        }

        let context: Arc<str> = format!("produce to {}", self.partitions[slot].name()).into();
        // The broker may identify the records that caused the rejection (KIP-467), so that only those need to fail.
        let mut record_errors = BTreeMap::new();
        for record_error in &result.record_errors {
            if (0..sealed.record_count).contains(&record_error.batch_index) {
                let message = record_error.batch_index_error_message.as_deref().or(result.error_message.as_deref());
                record_errors.insert(
                    record_error.batch_index.unsigned_abs(),
                    ClientError::with_message(code, context.clone(), message),
                );
            }
        }

        let error = match record_errors.values().next() {
            Some(first) => first.clone(),
            None => {
                ClientError::with_message(code, context, result.error_message.as_deref()).for_request(ApiKey::Produce)
            }
        };
        if is_too_large {
            // Batches with several records were split above, so this batch's only record is at fault.
            record_errors.insert(0, error.clone());
        }

        if record_errors.is_empty() || is_inconclusive(&error) {
            self.retry_or_fail(now, slot, sealed, error);
        } else {
            self.remove_invalid(slot, sealed, error.collateral(), record_errors.into_iter().collect());
        }
    }

    /// Fails the invalid records of a batch. The others are resent if that is safe, and otherwise fail with
    /// `valid_records_error`.
    fn remove_invalid(
        &mut self,
        slot: usize,
        sealed: SealedBatch,
        valid_records_error: ClientError,
        record_errors: BatchRecordErrors,
    ) {
        if self.config.transactional.is_none() {
            self.partitions[slot].note_removed_records(&sealed, valid_records_error.clone());
        }

        if self.config.transactional.is_some() || !self.partitions[slot].can_resend(&sealed) {
            let error =
                if sealed.may_be_written { with_unknown_outcome(&valid_records_error) } else { valid_records_error };
            return self.fail_batch(slot, sealed, error, record_errors);
        }
        if record_errors.len() == sealed.record_count as usize {
            return self.fail_batch(slot, sealed, valid_records_error, record_errors);
        }

        let (indexes, errors): (Vec<_>, Vec<_>) = record_errors.iter().cloned().unzip();
        if let Some([invalid, valid]) = self.split_batch(slot, sealed, BatchSplitPoint::Indexes(indexes)) {
            self.fail_batch(slot, invalid, valid_records_error, (0..).zip(errors).collect());
            self.resend(slot, valid);
        }
    }

    /// Queues a batch that was rejected because of other records. This needs no backoff and does not count as a retry.
    fn resend(&mut self, slot: usize, mut sealed: SealedBatch) {
        sealed.attempts = sealed.attempts.saturating_sub(1);
        self.partitions[slot].queue_retry(sealed);
    }

    /// Completes a written batch. Its success also settles the older batches that were rejected as out of sequence.
    fn on_batch_written(
        &mut self,
        slot: usize,
        sealed: SealedBatch,
        base_offset: Option<i64>,
        append_time: Option<Timestamp>,
    ) {
        for SettledBatch { batch: older, error, is_written } in
            self.partitions[slot].on_batch_written(&sealed, base_offset)
        {
            if is_written {
                self.results.on_batch_written(older, None, None);
            } else {
                self.fail_out_of_sequence(older, error);
            }
        }

        let partition = &mut self.partitions[slot];
        if partition.last_error.take().is_some() {
            self.results.status_changes.push(PartitionStatusChange { partition_name: partition.name(), error: None });
        }
        self.results.on_batch_written(sealed, base_offset, append_time);
    }

    /// Splits a batch in two, or fails it if the parts cannot be built.
    fn split_batch(
        &mut self,
        slot: usize,
        sealed: SealedBatch,
        split_point: BatchSplitPoint,
    ) -> Option<[SealedBatch; 2]> {
        let options = BatchOptions {
            compression: self.config.compression,
            transactional: self.config.transactional.is_some(),
            ..BatchOptions::default()
        };

        match sealed.split(split_point, options) {
            Ok(parts) => {
                let deliveries = parts.iter().map(|part| part.delivery.clone()).collect();
                self.results.split.push(SplitBatch { whole: sealed.delivery, parts: deliveries });
                Some(parts)
            }
            Err(cause) => {
                let error = ClientError::invalid(format!("{}: {cause}", self.partitions[slot].name()));
                self.fail_batch(slot, sealed, error, Arc::new([]));
                None
            }
        }
    }

    /// Retries the batch if the error is retriable and time and attempts remain, and fails it otherwise.
    fn retry_or_fail(&mut self, now: Duration, slot: usize, mut sealed: SealedBatch, mut error: ClientError) {
        self.results.wants_metadata |= error.wants_metadata();
        sealed.may_be_written |= is_inconclusive(&error);

        let has_time_left = now < self.expires_at(slot, sealed.created_at);
        let partition = &mut self.partitions[slot];
        let is_out_of_sequence = self.config.idempotent && is_out_of_sequence(&error);
        // Removing invalid records from this batch or an earlier one left the gap, so resend the batch if it cannot be
        // in the log already.
        if is_out_of_sequence && let Some(cause) = partition.removal_error_before(&sealed) {
            if !sealed.may_be_written {
                return self.resend(slot, sealed);
            }
            error = cause.clone();
        }

        let is_oldest = partition.is_oldest(&sealed);
        let may_retry = if is_out_of_sequence {
            // Only the coordinator can bump the epoch of a transactional producer.
            !is_oldest || self.config.transactional.is_none()
        } else {
            error.retriable()
        };
        let has_attempts_left = i64::from(sealed.attempts) <= i64::from(self.config.retries);
        if !may_retry || !has_time_left || !has_attempts_left {
            return self.fail_batch(slot, sealed, error, Arc::new([]));
        }

        tracing::debug!(%error, attempts = sealed.attempts, "a batch was not written");
        if error.code().is_some() {
            let change = PartitionStatusChange { partition_name: partition.name(), error: Some(error.clone()) };
            self.results.status_changes.push(change);
        }
        partition.last_error = Some(error.clone());

        // No older batch can fill the gap, so this batch must wait for a new epoch.
        if is_out_of_sequence && is_oldest {
            partition.set_aside_out_of_sequence(sealed, error);
            self.has_gaps = true;
            return;
        }
        partition.not_before = now + self.config.retry.with_jitter(sealed.attempts, self.jitter.next_value());
        partition.queue_retry(sealed);
    }

    fn fail_batch(&mut self, slot: usize, sealed: SealedBatch, error: ClientError, culprits: BatchRecordErrors) {
        self.partitions[slot].on_batch_failed(&sealed);
        self.has_gaps = true;
        let outcome = BatchDeliveryOutcome::Failed { error, culprits };
        self.results.completed.push(CompletedBatch {
            delivery: sealed.delivery,
            reserved_bytes: sealed.reserved_bytes,
            outcome,
            was_sent: true,
        });
    }

    /// Fails a batch that was set aside and cannot be renumbered.
    pub(super) fn fail_out_of_sequence(&mut self, sealed: SealedBatch, error: ClientError) {
        let error = if sealed.may_be_written { with_unknown_outcome(&error) } else { error };
        let was_sent = true;
        self.results.fail(sealed.delivery, sealed.reserved_bytes, error, was_sent);
    }
}

/// Extends an error's message to say that an earlier attempt may have succeeded.
fn with_unknown_outcome(error: &ClientError) -> ClientError {
    match error {
        ClientError::Collateral(cause) => with_unknown_outcome(cause).collateral(),
        ClientError::Kafka { code, context, message } => {
            let reason = message.as_deref().unwrap_or(code.message()).trim_end_matches('.');
            let message =
                format!("{reason}; the outcome of an earlier attempt is unknown, so the log may have the records");
            ClientError::with_message(*code, context.clone(), Some(&message))
        }
        other => other.clone(),
    }
}

impl super::BatchSchedulerOutput {
    fn on_batch_written(&mut self, sealed: SealedBatch, base_offset: Option<i64>, append_time: Option<Timestamp>) {
        let outcome = BatchDeliveryOutcome::Written { base_offset, append_time };
        self.completed.push(CompletedBatch {
            delivery: sealed.delivery,
            reserved_bytes: sealed.reserved_bytes,
            outcome,
            was_sent: true,
        });
    }
}

/// Returns whether the broker expects another sequence number, or does not know the producer.
fn is_out_of_sequence(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                | ErrorCode::UNKNOWN_PRODUCER_ID
                | ErrorCode::INVALID_PRODUCER_EPOCH
                | ErrorCode::INVALID_PRODUCER_ID_MAPPING
        )
    )
}

/// Returns whether a batch may be in the log even though its request failed with this error.
fn is_inconclusive(error: &ClientError) -> bool {
    match error.code() {
        None | Some(ErrorCode::UNKNOWN_SERVER_ERROR) => true,
        // The broker returns these errors before appending the batch.
        Some(ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::CONCURRENT_TRANSACTIONS) => false,
        // A leader may have appended the batch before it lost its leadership or its followers.
        Some(code) => code.retriable(),
    }
}
