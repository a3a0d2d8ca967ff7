//! What becomes of a batch after the answer to its request: it is written, is repeated, is split, or has failed.
//!
//! | answer | the batch |
//! |---|---|
//! | no error, or a duplicate | is written |
//! | too large, and it has several records | is split |
//! | out of sequence, and an older batch is open | is repeated after the older one |
//! | out of sequence otherwise | is put aside; in a transaction it fails |
//! | a temporary error, or none in time | is repeated, if `delivery.timeout.ms` and `retries` allow it |
//! | anything else | fails |

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Timestamp;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::produce::{PartitionProduceResponse, ProduceResponse};
use strandline_record::BatchOptions;

use super::super::delivery::Outcome;
use super::partition::Ready;
use super::{Done, Partitions, Sent};
use crate::{ClientError, Result};

/// The records that caused an error, each with its own message.
type Culprits = Arc<[(u32, ClientError)]>;

impl Partitions {
    /// Handles the answer to a request, or the reason why there is none. With `acks` 0 there is an empty answer at once.
    pub(crate) fn answered(&mut self, now: Duration, sent: Vec<Sent>, answer: Result<ProduceResponse>) {
        for Sent { slot, at, ready, .. } in &sent {
            self.all[*slot].landed(ready);
            if let Ok(response) = &answer {
                self.note_pace(*slot, now.saturating_sub(*at), response.throttle_time_ms > 0);
            }
        }
        for Sent { slot, topic_id, ready, .. } in sent {
            let response = match &answer {
                Ok(_) if self.config.acks == 0 => {
                    self.written(slot, ready, None, None);
                    continue;
                }
                Ok(response) => response,
                Err(error) => {
                    self.unwritten(now, slot, ready, error.clone(), Arc::new([]));
                    continue;
                }
            };
            let queue = &self.all[slot].queue;
            // A response names its topics or has their ids, depending on its version.
            let topics = response.responses.iter().filter(|topic| match topic.name.is_empty() {
                true => topic.topic_id == topic_id,
                false => *topic.name == *queue.topic,
            });
            let mut results = topics.flat_map(|topic| &topic.partition_responses);
            match results.find(|result| result.index == queue.partition) {
                Some(result) => self.judge(now, slot, ready, result),
                None => {
                    let context = format!("{}: no answer", self.all[slot].name());
                    let error = ClientError::kafka(ErrorCode::UNKNOWN_SERVER_ERROR, context);
                    self.unwritten(now, slot, ready, error, Arc::new([]));
                }
            }
        }
    }

    /// Decides by the time of an answer whether the next batches are joined.
    fn note_pace(&mut self, slot: usize, took: Duration, is_throttled: bool) {
        if !self.config.may_grow || self.config.acks == 0 {
            return;
        }
        let partition = &mut self.all[slot];
        partition.joining.answered(took, is_throttled);
        if partition.joining.lacks_limit() && partition.queue.has_backlog() {
            let topic = partition.queue.topic.clone();
            self.set_largest_batch(&topic, 0);
            self.results.wants_limits.push(topic);
        }
    }

    fn judge(&mut self, now: Duration, slot: usize, ready: Ready, result: &PartitionProduceResponse) {
        let code = result.error_code;
        if code == ErrorCode::NONE || code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            // The offset of an old duplicate is not known.
            let base_offset = (result.base_offset >= 0).then_some(result.base_offset);
            let append_time = (result.log_append_time_ms >= 0).then_some(result.log_append_time_ms);
            return self.written(slot, ready, base_offset, append_time);
        }
        if code == ErrorCode::MESSAGE_TOO_LARGE && ready.count > 1 {
            return self.split(slot, ready);
        }
        let context: Arc<str> = format!("produce to {}", self.all[slot].name()).into();
        let culprits = result.record_errors.iter().map(|culprit| {
            let message = culprit.batch_index_error_message.as_deref().or(result.error_message.as_deref());
            (culprit.batch_index as u32, ClientError::with_message(code, context.clone(), message))
        });
        let culprits: Culprits = culprits.collect();
        let message = match culprits.is_empty() {
            true => result.error_message.as_deref(),
            false => Some("another record of the same batch was refused"),
        };
        self.unwritten(now, slot, ready, ClientError::with_message(code, context, message), culprits);
    }

    fn written(&mut self, slot: usize, ready: Ready, base_offset: Option<i64>, append_time: Option<Timestamp>) {
        for ((older, error), is_written) in self.all[slot].written(&ready, base_offset) {
            match (is_written, older.may_be_written) {
                (true, _) => self.results.written(older, None, None),
                (false, true) => self.fail_uncertain(older, error),
                // Each attempt was refused, so the log continues without it.
                (false, false) => self.results.fail(older.delivery, older.reserved, error, true),
            }
        }
        let partition = &mut self.all[slot];
        if partition.trouble.take().is_some() {
            self.results.troubles.push((partition.name(), None));
        }
        self.results.written(ready, base_offset, append_time);
    }

    fn split(&mut self, slot: usize, ready: Ready) {
        let options = BatchOptions {
            compression: self.config.compression,
            transactional: self.config.transactional.is_some(),
            ..BatchOptions::default()
        };
        let whole = ready.delivery.clone();
        match self.all[slot].split(ready, options) {
            Ok(parts) => self.results.split.push((whole, parts)),
            Err(failed) => {
                let (ready, cause) = *failed;
                let error = ClientError::invalid(format!("{}: {cause}", self.all[slot].name()));
                self.give_up(slot, ready, error, Arc::new([]));
            }
        }
    }

    /// Handles an error: repeats the batch if that may help and there is time, and fails it otherwise.
    fn unwritten(&mut self, now: Duration, slot: usize, mut ready: Ready, error: ClientError, culprits: Culprits) {
        self.results.wants_metadata |= error.wants_metadata();
        ready.may_be_written |= leaves_open(&error);
        let in_time = now < self.expires_at(ready.created);
        let partition = &mut self.all[slot];
        let is_out_of_sequence = self.config.idempotent && is_out_of_sequence(&error);
        let is_oldest = partition.is_oldest(&ready);
        let may_repeat = match is_out_of_sequence {
            // Only the coordinator can raise the epoch of a transactional producer.
            true => !is_oldest || self.config.transactional.is_none(),
            false => error.retriable(),
        };
        let has_attempts = i64::from(ready.attempts) <= i64::from(self.config.retries);
        if !may_repeat || !in_time || !has_attempts {
            return self.give_up(slot, ready, error, culprits);
        }
        tracing::debug!(%error, attempts = ready.attempts, "a batch was not written");
        if error.code().is_some() {
            self.results.troubles.push((partition.name(), Some(error.clone())));
        }
        partition.trouble = Some(error.clone());
        if is_out_of_sequence && is_oldest {
            partition.refuse(ready, error);
            self.has_gaps = true;
            return;
        }
        partition.not_before = now + self.config.retry.spread(ready.attempts, self.jitter.draw());
        partition.repeat(ready);
    }

    fn give_up(&mut self, slot: usize, ready: Ready, error: ClientError, culprits: Culprits) {
        self.all[slot].failed(&ready);
        self.has_gaps = true;
        let outcome = Outcome::Failed { error, culprits };
        self.results.done.push(Done { delivery: ready.delivery, reserved: ready.reserved, outcome, was_sent: true });
    }

    /// Fails a batch that was refused last, after an attempt without an answer.
    pub(super) fn fail_uncertain(&mut self, ready: Ready, mut error: ClientError) {
        if let ClientError::Kafka { message, .. } = &mut error {
            *message = Some("an earlier attempt had no answer, so the log may have the records".into());
        }
        self.results.fail(ready.delivery, ready.reserved, error, true);
    }
}

impl super::Results {
    fn written(&mut self, ready: Ready, base_offset: Option<i64>, append_time: Option<Timestamp>) {
        let outcome = Outcome::Written { base_offset, append_time };
        self.done.push(Done { delivery: ready.delivery, reserved: ready.reserved, outcome, was_sent: true });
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

/// Returns whether the log may have a batch although its request ended with this error.
fn leaves_open(error: &ClientError) -> bool {
    match error.code() {
        None | Some(ErrorCode::UNKNOWN_SERVER_ERROR) => true,
        // These are decided before the batch is appended.
        Some(ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::CONCURRENT_TRANSACTIONS) => false,
        // A leader that loses its partition, or its followers, may have appended the batch before.
        Some(code) => code.retriable(),
    }
}
