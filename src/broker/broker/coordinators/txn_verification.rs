//! Verifies a transaction's first batch in each partition: the partition leader checks with the transaction coordinator
//! before appending the batch. Later batches need no check, because the transaction is already open in the log.
//!
//! ```text
//! the client sends                        the leader asks to   if the partition is not in the transaction
//! Produce up to 10, TxnOffsetCommit 3     verify it            INVALID_TXN_STATE
//! Produce 11, TxnOffsetCommit 4           verify it            TRANSACTION_ABORTABLE
//! Produce 12, TxnOffsetCommit 5 and up    add it               it is added
//! ```
//! With `transaction.partition.verification.enable=false`, the leader does not ask whether a partition is in a
//! transaction.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::TopicPartition;
use strandline_config::broker as key;
use strandline_coordinator::ProducerIdAndEpoch;
use strandline_coordinator::transactions::partitions::AddTxnPartitionsRequest;
use strandline_log::{FirstTxnBatch, TxnVerificationGuard};
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::Partition;

use crate::coordinators::TransactionCoordinator;
use crate::coordinators::topics::TRANSACTIONS;

/// The first backoff before retrying a busy coordinator. A coordinator is busy while the previous transaction's markers
/// are in flight, and while it replicates partitions that another leader has added.
const INITIAL_BACKOFF: Duration = Duration::from_millis(1);
/// The backoff doubles up to this limit.
const MAX_BACKOFF: Duration = Duration::from_millis(20);
/// How long a produce request waits for a busy coordinator.
const BUSY_TIMEOUT: Duration = Duration::from_millis(100);

/// How a partition joins a transaction, depending on the client's request version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnVerificationMode {
    /// The client adds the partitions itself, and does not support TRANSACTION_ABORTABLE.
    VerifiedInOldTerms,
    /// The client adds the partitions itself.
    Verified,
    /// The write adds the partitions implicitly.
    Added,
}

impl TxnVerificationMode {
    /// Returns the error for the client if the coordinator did not confirm a partition.
    pub fn verification_error(self, code: ErrorCode) -> ErrorCode {
        match code {
            // A client can abort the transaction and continue after this error.
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::TRANSACTION_ABORTABLE if self == TxnVerificationMode::VerifiedInOldTerms => {
                ErrorCode::INVALID_TXN_STATE
            }
            code => code,
        }
    }

    /// Maps a verification error to the error code for a Produce response.
    pub fn produce_verification_error(self, code: ErrorCode) -> ErrorCode {
        match code {
            // Old clients do not retry after these errors.
            ErrorCode::NETWORK_EXCEPTION
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_ENOUGH_REPLICAS,
            ErrorCode::CONCURRENT_TRANSACTIONS if self != TxnVerificationMode::Added => ErrorCode::NOT_ENOUGH_REPLICAS,
            code => code,
        }
    }
}

/// The guard that permits an append, or the verification error.
pub(crate) type TxnVerificationResult = Result<TxnVerificationGuard, ErrorCode>;

impl TransactionCoordinator {
    /// Verifies or adds the partitions of a produce request. When adding, retries briefly while the previous
    /// transaction's markers are in flight, because the client would have to resend a rejected request with all its
    /// records.
    pub(crate) async fn verify_batches(
        &self,
        transactional_id: &str,
        mode: TxnVerificationMode,
        batches: Vec<(Arc<Partition>, FirstTxnBatch)>,
    ) -> HashMap<TopicPartition, TxnVerificationResult> {
        let started_at = self.metadata.node.socket_clock.monotonic();
        let mut backoff = INITIAL_BACKOFF;

        loop {
            let mut guards = self.verify_once(transactional_id, mode, &batches).await;
            let is_previous_txn_ending = guards.values().any(|guard| *guard == Err(ErrorCode::CONCURRENT_TRANSACTIONS));
            let may_wait = mode == TxnVerificationMode::Added
                && self.metadata.node.socket_clock.monotonic() < started_at + BUSY_TIMEOUT;
            if is_previous_txn_ending && may_wait {
                self.metadata.node.socket_clock.sleep(backoff).await;
                backoff = MAX_BACKOFF.min(2 * backoff);
                continue;
            }

            for guard in guards.values_mut() {
                *guard = guard.map_err(|code| mode.produce_verification_error(code));
            }
            return guards;
        }
    }

    /// Verifies or adds the `__consumer_offsets` partition that a transaction commits offsets to.
    pub(crate) async fn verify_offset_commit(
        &self,
        transactional_id: &str,
        mode: TxnVerificationMode,
        partition: Arc<Partition>,
        producer: ProducerIdAndEpoch,
    ) -> TxnVerificationResult {
        let raises_epoch = mode == TxnVerificationMode::Added;
        let batch = FirstTxnBatch { producer_id: producer.id, epoch: producer.epoch, sequence: -1, raises_epoch };
        let guards = self.verify_once(transactional_id, mode, &[(partition, batch)]).await;
        guards.into_values().next().unwrap_or(Ok(TxnVerificationGuard::Open)).map_err(|code| match code {
            // Clients retry this error without looking up the coordinator again.
            ErrorCode::NETWORK_EXCEPTION => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            code => code,
        })
    }

    /// Makes one attempt to verify or add the partitions. Returns each partition's guard, which the append must
    /// present.
    async fn verify_once(
        &self,
        transactional_id: &str,
        mode: TxnVerificationMode,
        batches: &[(Arc<Partition>, FirstTxnBatch)],
    ) -> HashMap<TopicPartition, TxnVerificationResult> {
        let is_verification_enabled = self.metadata.node.values().get(key::TRANSACTION_PARTITION_VERIFICATION_ENABLE);
        if mode != TxnVerificationMode::Added && !is_verification_enabled {
            return batches
                .iter()
                .map(|(partition, _)| (partition.id().clone(), Ok(TxnVerificationGuard::Unchecked)))
                .collect();
        }

        let now = self.metadata.node.clock.now();
        let begin = |(partition, batch): &(Arc<Partition>, FirstTxnBatch)| {
            let guard = partition.begin_verification(*batch, now).map_err(|error| error.code());
            (partition.id().clone(), guard)
        };
        let mut guards: HashMap<TopicPartition, TxnVerificationResult> = batches.iter().map(begin).collect();

        // `Noted` means that the transaction is not open in the partition yet, so the coordinator must confirm it.
        let needs_coordinator = |(_, guard): &(&TopicPartition, &TxnVerificationResult)| {
            matches!(guard, Ok(TxnVerificationGuard::Noted(_)))
        };
        let partitions: BTreeSet<TopicPartition> =
            guards.iter().filter(needs_coordinator).map(|(id, _)| id.clone()).collect();
        if partitions.is_empty() {
            return guards;
        }
        let Some((_, batch)) = batches.first() else { return guards };

        let request = AddTxnPartitionsRequest {
            transactional_id: transactional_id.to_owned(),
            producer: ProducerIdAndEpoch { id: batch.producer_id, epoch: batch.epoch },
            partitions,
            // Transaction version 2 (KIP-890) adds partitions implicitly.
            version: if mode == TxnVerificationMode::Added { 2 } else { 0 },
        };
        let verify_only = mode != TxnVerificationMode::Added;
        for (partition, code) in self.verify_with_coordinator(request, verify_only).await {
            if code != ErrorCode::NONE {
                guards.insert(partition, Err(mode.verification_error(code)));
            }
        }
        guards
    }

    /// Sends the request to the transaction's coordinator, on this broker or another.
    async fn verify_with_coordinator(
        &self,
        request: AddTxnPartitionsRequest,
        verify_only: bool,
    ) -> Vec<(TopicPartition, ErrorCode)> {
        let partitions = request.partitions.clone();
        let for_all_partitions =
            |code: ErrorCode| partitions.iter().map(|partition| (partition.clone(), code)).collect();

        let leader = self.partition_of(&request.transactional_id).ok().and_then(|index| {
            self.metadata.read(|image| image.partition(TRANSACTIONS.name, index).map(|partition| partition.leader))
        });
        let leader = match leader {
            None | Some(..0) => return for_all_partitions(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            Some(id) if id == self.metadata.node.id => return self.add_partitions(request, verify_only).await,
            Some(id) => id,
        };

        let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
        for TopicPartition { topic, partition } in &request.partitions {
            match topics.last_mut().filter(|last| *last.name == **topic) {
                Some(last) => last.partitions.push(*partition),
                None => topics
                    .push(AddPartitionsToTxnTopic { name: Str::from(topic.as_str()), partitions: vec![*partition] }),
            }
        }
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: Str::from(request.transactional_id),
            producer_id: request.producer.id,
            producer_epoch: request.producer.epoch,
            verify_only,
            topics,
        };

        let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
        let response = match self.broker_channel.send_request(leader, &request).await {
            Ok(response) => response,
            Err(reason) => {
                tracing::debug!(leader, %reason, "the transaction coordinator did not respond");
                return for_all_partitions(ErrorCode::NETWORK_EXCEPTION);
            }
        };
        if response.error_code != ErrorCode::NONE {
            return for_all_partitions(response.error_code);
        }

        let mut codes = Vec::new();
        for topic in response.results_by_transaction.into_iter().flat_map(|result| result.topic_results) {
            for result in topic.results_by_partition {
                let partition = TopicPartition::new(topic.name.as_str(), result.partition_index);
                codes.push((partition, result.partition_error_code));
            }
        }
        codes
    }
}
