//! Handling of Produce requests in the simulated brokers.

use bytes::Bytes;
use strandline_broker::coordinators::txn_verification::TxnVerificationMode;
use strandline_common::ids::TopicPartition;
use strandline_log::{AppendOptions, AppendOrigin, FirstTxnBatch, TxnVerificationGuard};
use strandline_protocol::messages::produce::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use strandline_protocol::{ErrorCode, Str};
use strandline_record::batches;
use strandline_replica::{PendingProduceAck, RequiredAcks};

use super::Simulation;
use super::network::Later;
use super::programs::INVALID;
use crate::cluster::topic_id;

impl Simulation {
    pub(super) fn produce(&mut self, node: usize, version: i16, request: ProduceRequest) -> Later<ProduceResponse> {
        let deadline = self.now() + std::time::Duration::from_millis(request.timeout_ms as u64);
        let mut responses = Vec::new();
        let mut waiting = Vec::new();
        for topic in request.topic_data {
            let mut results = Vec::new();
            for data in topic.partition_data {
                let records = Bytes::from(data.records.unwrap());
                let known = |id: &TopicPartition| {
                    let is_named =
                        if version >= 13 { topic_id(&id.topic) == topic.topic_id } else { *id.topic == *topic.name };
                    is_named && id.partition == data.index
                };
                let at = self.cluster.brokers.iter().position(|broker| known(broker.id())).unwrap();

                let mut result = PartitionProduceResponse { index: data.index, ..Default::default() };
                if self.programs.sends_invalid && self.leads(node, at) {
                    result.record_errors = invalid_records(&records);
                }
                if !result.record_errors.is_empty() {
                    results.push(PartitionProduceResponse { error_code: ErrorCode::INVALID_RECORD, ..result });
                    continue;
                }

                match self.append(node, version, at, records, request.transactional_id.as_ref()) {
                    Ok((offset, replication)) => {
                        result.base_offset = offset;
                        let epoch = self.cluster.brokers[at].epoch();
                        waiting.extend(replication.map(|ack| ((responses.len(), results.len()), (at, epoch), ack)));
                    }
                    Err(code) => result.error_code = code,
                }
                results.push(result);
            }

            responses.push(TopicProduceResponse {
                name: topic.name,
                topic_id: topic.topic_id,
                partition_responses: results,
            });
        }

        Box::new(move |simulation| {
            let is_late = simulation.now() >= deadline;
            waiting.retain(|((topic, index), (at, epoch), replication)| {
                let broker = &simulation.cluster.brokers[*at];
                let partition = match broker.partition() {
                    Some(partition) if broker.epoch() == *epoch => Some(partition),
                    _ => None,
                };
                let done = partition.map_or(Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)), |leader| {
                    leader.replication_result(*replication)
                });
                let done = done.or(is_late.then_some(Err(ErrorCode::REQUEST_TIMED_OUT)));
                if let Some(Err(code)) = done {
                    let result: &mut PartitionProduceResponse = &mut responses[*topic].partition_responses[*index];
                    result.error_code = code;
                    result.base_offset = -1;
                }
                done.is_none()
            });

            let responses = waiting.is_empty().then(|| std::mem::take(&mut responses));
            responses.map(|responses| ProduceResponse { responses, ..Default::default() })
        })
    }

    /// Appends a batch. Returns its base offset, and the pending acknowledgement if it still has to be replicated.
    fn append(
        &mut self,
        node: usize,
        version: i16,
        at: usize,
        records: Bytes,
        transactional_id: Option<&Str>,
    ) -> Result<(i64, Option<PendingProduceAck>), ErrorCode> {
        if !self.leads(node, at) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        // Brokers before 3.6 accept a late batch after its transaction has ended, which leaves a hanging transaction.
        // No client can prevent that, so the simulation drops such batches.
        if self.is_late && transactional_id.is_some() && !self.release.verifies_transactions {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        let batch = batches(&records).next().unwrap().unwrap();
        if let Some(code) = self.refusal() {
            return Err(code);
        }

        let mut guard = TxnVerificationGuard::Open;
        if let Some(transactional_id) = transactional_id {
            let joining = match version {
                12.. => TxnVerificationMode::Added,
                11 => TxnVerificationMode::Verified,
                _ => TxnVerificationMode::VerifiedInOldTerms,
            };
            let first = FirstTxnBatch {
                producer_id: batch.producer_id(),
                epoch: batch.producer_epoch(),
                sequence: batch.base_sequence(),
                raises_epoch: joining == TxnVerificationMode::Added,
            };
            guard = self
                .guard(transactional_id, joining, at, first)
                .map_err(|code| joining.produce_verification_error(code))?;
        }

        let partition = self.cluster.brokers[at].partition().unwrap();
        let append_options = AppendOptions { origin: AppendOrigin::Client, guard, transaction_version: 0 };
        let appended =
            partition.append_as_leader(records.clone(), append_options, self.cluster.now(), RequiredAcks::All);
        let (appended, replication) = appended.map_err(|error| error.code())?;

        if replication.is_some() {
            self.replicate_later(at);
        }
        Ok((appended.first_offset, replication))
    }
}

fn invalid_records(records: &Bytes) -> Vec<BatchIndexAndErrorMessage> {
    let batch = batches(records).next().unwrap().unwrap();
    let body = batch.body(1 << 20).unwrap();
    let mut errors = Vec::new();
    for (batch_index, record) in (0..).zip(body.iter()) {
        if record.unwrap().value.unwrap().ends_with(INVALID.as_bytes()) {
            errors.push(BatchIndexAndErrorMessage { batch_index, batch_index_error_message: None });
        }
    }
    errors
}
