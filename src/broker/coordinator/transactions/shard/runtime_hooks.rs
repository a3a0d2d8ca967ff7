//! The [`Coordinator`] callbacks through which the runtime reports log events, timers and responses from other brokers.

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Timestamp};
use strandline_config::ConfigValues;
use strandline_metadata::MetadataImage;
use strandline_protocol::{EncodeError, ErrorCode};

use super::{
    ProducerIdRequest, Reply, TransactionConfig, TxnCoordinatorResult, TxnCoordinatorRpc, TxnCoordinatorRpcResult,
    TxnCoordinatorShard, TxnPostWriteActions,
};
use crate::machine::{Coordinator, CoordinatorWriteId, EncodedRecord, ProducerIdAndEpoch};
use crate::records::CoordinatorRecordError;
use crate::result::write_error;
use crate::transactions::partitions::AddTxnPartitionsReply;
use crate::transactions::records::TransactionRecord;

/// The feature that selects the transaction protocol.
const FEATURE: &str = "transaction.version";
/// The maximum number of expired IDs that one write deletes.
const MAX_RECORDS_PER_WRITE: usize = 1_000;

impl Coordinator for TxnCoordinatorShard {
    type Record = TransactionRecord;
    type Reply = Reply;
    type Call = TxnCoordinatorRpc;
    type Answer = TxnCoordinatorRpcResult;

    fn configured(values: &ConfigValues) -> TxnCoordinatorShard {
        TxnCoordinatorShard::new(TransactionConfig::new(values))
    }

    fn encode(record: &TransactionRecord) -> Result<EncodedRecord, EncodeError> {
        record.encode()
    }

    fn replay(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        _: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError> {
        match TransactionRecord::decode(key, value)? {
            Some((id, value)) => self.apply(&id, value),
            None => tracing::warn!("skipped a record of a later version in __transaction_state"),
        }
        Ok(())
    }

    fn replay_marker(&mut self, _: ProducerIdAndEpoch, _: bool) {}

    fn on_loaded(&mut self, epoch: LeaderEpoch, now: Timestamp) -> TxnCoordinatorResult {
        self.epoch = epoch;
        self.next_expiry = Some(now.saturating_add(self.config.expiration_check_interval_ms));
        let mut step = TxnCoordinatorResult::default();
        // Resend all markers of prepared transactions, because the log does not record which were written.
        let ids: Vec<String> = self.entries.keys().cloned().collect();
        ids.iter().for_each(|id| self.send_markers(&mut step, id, now));
        step
    }

    fn on_metadata(&mut self, image: &MetadataImage, _now: Timestamp) -> TxnCoordinatorResult {
        self.transaction_version = image.features().get(FEATURE).copied().unwrap_or(0);
        TxnCoordinatorResult::default()
    }

    fn on_appended(&mut self, id: CoordinatorWriteId, now: Timestamp) -> TxnCoordinatorResult {
        if self.writes.get(&id).is_some_and(TxnPostWriteActions::is_completion) {
            self.on_written(id, Ok(()), now)
        } else {
            TxnCoordinatorResult::default()
        }
    }

    fn on_late(&mut self, id: CoordinatorWriteId, error: ErrorCode, _now: Timestamp) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        // Until the change is replicated, the client's retries get CONCURRENT_TRANSACTIONS.
        let reply = self.writes.get_mut(&id).and_then(|after| after.reply.take());
        step.replies.extend(reply.map(|(token, reply)| (token, reply.into_write_error(error))));
        step
    }

    fn on_written(
        &mut self,
        id: CoordinatorWriteId,
        result: Result<(), ErrorCode>,
        now: Timestamp,
    ) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        let Some(action) = self.writes.remove(&id) else { return step };

        for (id, value) in action.changes {
            if result.is_ok() {
                self.apply(&id, value);
                self.send_markers(&mut step, &id, now);
            } else {
                self.on_write_failed(&mut step, &id, now);
            }
            self.report_settled(&mut step, &id);
        }

        step.replies.extend(action.reply.map(|(token, reply)| match result {
            Ok(()) => (token, reply),
            Err(code) => (token, reply.into_write_error(code)),
        }));
        step
    }

    fn on_answer(&mut self, answer: TxnCoordinatorRpcResult, now: Timestamp) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        match answer {
            TxnCoordinatorRpcResult::ProducerId(allocated) => {
                self.spare_ids.extend(allocated.ok());
                let Some(request) = self.producer_id_requests.pop_front() else { return step };
                match allocated {
                    Ok(_) => return self.handle(request, now),
                    Err(code) => self.on_allocation_failed(&mut step, request, code, now),
                }
            }
            TxnCoordinatorRpcResult::Marked(marker) => {
                let id = &marker.transactional_id;
                let Some(entry) = self.entries.get_mut(id) else { return step };
                // After the last marker, `send_markers` writes the record that completes the transaction.
                if entry.pending_markers.remove(&marker.partition) && entry.pending_markers.is_empty() {
                    self.send_markers(&mut step, id, now);
                }
            }
            // The retry backoff has elapsed.
            TxnCoordinatorRpcResult::Rested(id) => self.send_markers(&mut step, &id, now),
        }
        step
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let open = self.deadlines.first().map(|(deadline, _)| *deadline);
        [open, self.next_expiry].into_iter().flatten().min()
    }

    fn on_time(&mut self, now: Timestamp) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        while let Some((_, id)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).cloned() {
            // Rearm the deadline, so that the abort is retried if the transaction is still open by then.
            self.set_deadline(&id, Some(now.saturating_add(self.config.abort_retry_ms.max(1))));
            step.extend(self.handle(ProducerIdRequest::TimeOut(id), now));
        }

        if self.next_expiry.is_some_and(|expiry| expiry <= now) {
            self.next_expiry = Some(now.saturating_add(self.config.expiration_check_interval_ms));
            self.expire(&mut step, now);
        }
        step
    }

    fn abandon_clients(&mut self, now: Timestamp) -> bool {
        let open: Vec<String> = self.deadlines.iter().map(|(_, id)| id.clone()).collect();
        open.iter().for_each(|id| self.set_deadline(id, Some(now)));
        !open.is_empty()
    }

    fn unload(&mut self, _: Timestamp) -> TxnCoordinatorResult {
        let mut step = TxnCoordinatorResult::default();
        for action in std::mem::take(&mut self.writes).into_values() {
            step.replies
                .extend(action.reply.map(|(token, reply)| (token, reply.into_write_error(ErrorCode::NOT_COORDINATOR))));
        }
        for request in std::mem::take(&mut self.producer_id_requests) {
            request.fail(&mut step, ErrorCode::NOT_COORDINATOR);
        }

        *self = TxnCoordinatorShard::new(self.config.clone());
        step
    }
}

impl TxnCoordinatorShard {
    /// Unblocks a transactional ID after a failed write. If the write was completing a transaction, it is retried
    /// instead, because the client has already received its response.
    fn on_write_failed(&mut self, step: &mut TxnCoordinatorResult, id: &str, _now: Timestamp) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        match &entry.stored {
            None => drop(self.entries.remove(id)),
            Some(transaction) if transaction.state.is_prepared() => {
                step.calls.push(TxnCoordinatorRpc::Rest(id.to_owned()))
            }
            Some(_) => entry.is_changing = false,
        }
    }

    /// Fails a request for which no producer ID could be allocated.
    fn on_allocation_failed(
        &mut self,
        step: &mut TxnCoordinatorResult,
        request: ProducerIdRequest,
        code: ErrorCode,
        now: Timestamp,
    ) {
        tracing::warn!(%code, "could not allocate a producer id for a transaction");
        if let ProducerIdRequest::TimeOut(id) = &request {
            self.set_deadline(id, Some(now.saturating_add(self.config.abort_retry_ms.max(1))));
        }
        request.fail(step, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }

    /// Deletes the transactional IDs that have been idle for `transactional.id.expiration.ms`.
    fn expire(&mut self, step: &mut TxnCoordinatorResult, now: Timestamp) {
        let limit = now.saturating_sub(self.config.expiration_ms);
        let expired = self.entries.iter().filter(|(_, entry)| {
            let is_unused = |transaction: &super::TransactionMetadata| {
                transaction.state.is_idle() && transaction.updated_at <= limit
            };
            !entry.is_changing && entry.stored.as_ref().is_some_and(is_unused)
        });
        let expired: Vec<(String, Option<_>)> = expired.map(|(id, _)| (id.clone(), None)).collect();

        for batch in expired.chunks(MAX_RECORDS_PER_WRITE) {
            self.write(step, batch.to_vec(), None);
        }
    }
}

impl ProducerIdRequest {
    /// Sends an error reply, if the request came from a client.
    fn fail(self, step: &mut TxnCoordinatorResult, code: ErrorCode) {
        match self {
            ProducerIdRequest::Init(token, _) => step.reply(token, Err(code)),
            ProducerIdRequest::End(token, _) => step.reply(token, Err(code)),
            ProducerIdRequest::TimeOut(_) => {}
        }
    }
}

impl Reply {
    /// Converts the reply to an error reply after a failed write, mapping the error as Kafka does.
    fn into_write_error(self, error: ErrorCode) -> Reply {
        let code = write_error(error);
        match self {
            Reply::Init(_) => Reply::Init(Err(code)),
            Reply::Join(_) => Reply::Join(AddTxnPartitionsReply(code)),
            Reply::End(_) => Reply::End(Err(code)),
            Reply::Settle(settled) => Reply::Settle(settled),
        }
    }
}
