//! Lists, describes and aborts transactions, and finds hanging transactions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_network::MetadataRequestScope;
use strandline_network::offsets;
use strandline_protocol::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use strandline_protocol::messages::describe_transactions::DescribeTransactionsRequest;
use strandline_protocol::messages::init_producer_id::InitProducerIdRequest;
use strandline_protocol::messages::list_transactions::ListTransactionsRequest;
use strandline_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use strandline_protocol::{ApiKey, ErrorCode, Request};

use super::{Admin, PerItemResults, item_result, missing_item_error};

/// The state of a transaction that may still be committed.
const OPEN: &str = "Ongoing";
/// The states of a transaction whose markers are being written.
const ENDING: [&str; 2] = ["PrepareCommit", "PrepareAbort"];
/// The transaction timeout sent when fencing a producer. The value is irrelevant, because no transaction is started.
const TIMEOUT_MS: i32 = 60_000;

/// A transactional id as returned by ListTransactions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionListing {
    /// The transactional id.
    pub id: String,
    /// `Ongoing`, `Empty`, `CompleteCommit`, ...
    pub state: String,
    /// The producer id.
    pub producer_id: ProducerId,
}

/// The last transaction of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The transactional id.
    pub id: String,
    /// `Ongoing`, `Empty`, `CompleteCommit`, ...
    pub state: String,
    /// The producer id.
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// How long a transaction may be open (`transaction.timeout.ms`).
    pub timeout: Duration,
    /// When the transaction started; `None` if this id has never started a transaction.
    pub started_at: Option<Timestamp>,
    /// The partitions in the transaction.
    pub partitions: Vec<TopicPartition>,
}

/// A transaction that is open in a partition but unknown to its coordinator. It blocks `read_committed` consumers until
/// it is aborted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HangingTransaction {
    /// The partition.
    pub partition: TopicPartition,
    /// The producer.
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// The epoch of the coordinator that ended the producer's last transaction; -1 if there is none.
    pub coordinator_epoch: i32,
    /// The offset of the transaction's first record.
    pub first_offset: Offset,
    /// The timestamp of the producer's last record.
    pub last_timestamp: Timestamp,
}

impl Admin {
    /// Returns the transactional ids, sorted, filtered by `states` and `producers`. An empty filter matches everything.
    ///
    /// # Errors
    /// Fails if any broker fails, because a partial list would be mistaken for a complete one.
    pub async fn list_transactions(
        &self,
        states: &[String],
        producers: &[ProducerId],
    ) -> Result<Vec<TransactionListing>> {
        let request = &ListTransactionsRequest {
            state_filters: states.iter().map(|state| state.as_str().into()).collect(),
            producer_id_filters: producers.to_vec(),
            ..Default::default()
        };
        let listed = self.collect_from_all_brokers(|node| async move {
            let response = self.network.call(node, request).await?;
            let context = || format!("transactions of broker {node}");
            if let Some(state) = response.unknown_state_filters.first() {
                return Err(ClientError::invalid(format!(
                    "{state} is not a valid transaction state (for example, {OPEN})"
                )));
            }
            item_result(ApiKey::ListTransactions, response.error_code, None, context, response.transaction_states)
        });

        let transactions = listed.await?.into_iter().map(|entry| TransactionListing {
            id: entry.transactional_id.to_string(),
            state: entry.transaction_state.to_string(),
            producer_id: entry.producer_id,
        });
        let mut transactions: Vec<_> = transactions.collect();
        transactions.sort();
        transactions.dedup();
        Ok(transactions)
    }

    /// Describes the last transaction of each of these transactional ids.
    ///
    /// # Errors
    /// Per-id errors are returned in the result, such as TRANSACTIONAL_ID_NOT_FOUND for an unknown id.
    pub async fn describe_transactions(
        &self,
        ids: &[String],
    ) -> Result<PerItemResults<String, TransactionDescription>> {
        let mut results = Vec::new();
        for id in ids {
            results.push((id.clone(), self.describe_transaction(id).await));
        }
        Ok(results)
    }

    async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription> {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
        offsets::retrying(&self.network, self.timeout, || async {
            let context = || format!("describe the transaction of {id}");
            let response = self.call_transaction_coordinator(id, &request).await?;
            let state = response.transaction_states.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
            item_result(ApiKey::DescribeTransactions, state.error_code, None, context, ())?;

            let partitions = state.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|index| TopicPartition::new(topic.topic.to_string(), *index))
            });
            Ok(TransactionDescription {
                id: id.to_owned(),
                state: state.transaction_state.to_string(),
                producer_id: state.producer_id,
                producer_epoch: state.producer_epoch,
                timeout: Duration::from_millis(state.transaction_timeout_ms.max(0) as u64),
                started_at: Some(state.transaction_start_time_ms).filter(|started| *started >= 0),
                partitions: partitions.collect(),
            })
        })
        .await
    }

    /// Aborts a transactional id's open transaction by fencing its producer, whose next call then fails. Returns
    /// whether a transaction was open.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error, such as TRANSACTIONAL_ID_NOT_FOUND for an unknown id.
    pub async fn abort_transaction(&self, id: &str) -> Result<bool> {
        if self.describe_transaction(id).await?.state != OPEN {
            return Ok(false);
        }
        self.fence_producer(id).await?;
        Ok(true)
    }

    /// Fences the producer with this transactional id, which aborts its open transaction.
    pub(crate) async fn fence_producer(&self, id: &str) -> Result<()> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            ..InitProducerIdRequest::default()
        };
        offsets::retrying(&self.network, self.timeout, || async {
            let response = self.call_transaction_coordinator(id, &request).await?;
            item_result(
                ApiKey::InitProducerId,
                response.error_code,
                None,
                || format!("abort the transaction of {id}"),
                (),
            )
        })
        .await
    }

    /// Returns the hanging transactions in `topics`, or in all topics if it is empty.
    ///
    /// # Errors
    /// Fails if a request to any broker fails.
    pub async fn hanging_transactions(&self, topics: &[String]) -> Result<Vec<HangingTransaction>> {
        let mut suspects = self.open_transactions(topics).await?;
        if suspects.is_empty() {
            return Ok(suspects);
        }

        let producers: BTreeSet<ProducerId> = suspects.iter().map(|suspect| suspect.producer_id).collect();
        let listed = self.list_transactions(&[], &Vec::from_iter(producers)).await?;
        // A transaction is hanging if it is open in a partition that its coordinator does not associate with it.
        let mut known: HashMap<ProducerId, BTreeSet<TopicPartition>> = HashMap::new();
        for listing in listed.iter().filter(|entry| entry.state == OPEN || ENDING.contains(&entry.state.as_str())) {
            // Skip ids that cannot be described: an id that has since been removed has no transaction.
            if let Ok(found) = self.describe_transaction(&listing.id).await {
                known.entry(found.producer_id).or_default().extend(found.partitions);
            }
        }
        suspects
            .retain(|suspect| known.get(&suspect.producer_id).is_none_or(|known| !known.contains(&suspect.partition)));

        // Check the partitions again, to exclude transactions that completed normally while the coordinators were being
        // queried.
        let still_open = if suspects.is_empty() { Vec::new() } else { self.open_transactions(topics).await? };
        let is_same = |a: &HangingTransaction, b: &HangingTransaction| {
            (&a.partition, a.producer_id, a.first_offset) == (&b.partition, b.producer_id, b.first_offset)
        };
        suspects.retain(|suspect| still_open.iter().any(|other| is_same(suspect, other)));
        Ok(suspects)
    }

    /// Aborts a transaction that [`Admin::hanging_transactions`] has returned.
    ///
    /// # Errors
    /// Fails if the partition's leader returns an error.
    pub async fn abort_hanging_transaction(&self, hanging: &HangingTransaction) -> Result<()> {
        let TopicPartition { topic, partition } = &hanging.partition;
        let marker = WritableTxnMarker {
            producer_id: hanging.producer_id,
            producer_epoch: hanging.producer_epoch,
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic { name: topic.as_str().into(), partition_indexes: vec![*partition] }],
            coordinator_epoch: hanging.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        let topics = [Arc::from(topic.as_str())];

        offsets::retrying(&self.network, self.timeout, || async {
            let context =
                || format!("abort the transaction of producer {} in {}", hanging.producer_id, hanging.partition);
            let view = self.network.refresh(MetadataRequestScope::Topics(&topics)).await?;
            let leader = view.leader(topic, *partition);
            let (leader, _) = leader.ok_or_else(|| ClientError::kafka(ErrorCode::LEADER_NOT_AVAILABLE, context()))?;

            let response = self.network.call(leader, &request).await?;
            let written = response.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
            let code =
                written.map(|partition| partition.error_code).next().ok_or_else(|| missing_item_error(context()))?;
            item_result(ApiKey::WriteTxnMarkers, code, None, context, ())
        })
        .await
    }

    /// Returns the open transactions in `topics`, or in all topics if it is empty.
    ///
    /// # Errors
    /// Fails if a topic is unknown, or if a request to any leader fails.
    pub async fn open_transactions(&self, topics: &[String]) -> Result<Vec<HangingTransaction>> {
        let names: Vec<Arc<str>> = topics.iter().map(|name| Arc::from(name.as_str())).collect();
        let wanted = || if names.is_empty() { MetadataRequestScope::All } else { MetadataRequestScope::Topics(&names) };
        let view = offsets::retrying(&self.network, self.timeout, || self.network.refresh(wanted())).await?;
        if let Some((name, code)) = names.iter().find_map(|name| Some((name, view.errors.get(name)?))) {
            return Err(ClientError::kafka(*code, format!("topic {name}")));
        }

        let mut by_leader: BTreeMap<NodeId, Vec<TopicRequest>> = BTreeMap::new();
        for topic in view.topics.values().filter(|topic| names.is_empty() || names.contains(&topic.name)) {
            let mut indexes: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
            for (index, partition) in (0..).zip(&topic.partitions) {
                if let Some(leader) = partition.leader {
                    indexes.entry(leader).or_default().push(index);
                }
            }
            for (leader, partition_indexes) in indexes {
                let topic = TopicRequest { name: (&*topic.name).into(), partition_indexes };
                by_leader.entry(leader).or_default().push(topic);
            }
        }

        let mut open = Vec::new();
        for (leader, topics) in by_leader {
            let response = self.call_broker(leader, &DescribeProducersRequest { topics }).await?;
            for topic in response.topics {
                for partition in topic.partitions {
                    let name = TopicPartition::new(topic.name.to_string(), partition.partition_index);
                    let context = || format!("producers of {name}");
                    let message = partition.error_message.as_ref();
                    item_result(ApiKey::DescribeProducers, partition.error_code, message, context, ())?;

                    let producers = partition
                        .active_producers
                        .into_iter()
                        .filter(|producer| producer.current_txn_start_offset >= 0);
                    open.extend(producers.map(|producer| HangingTransaction {
                        partition: name.clone(),
                        producer_id: producer.producer_id,
                        producer_epoch: producer.producer_epoch as ProducerEpoch,
                        coordinator_epoch: producer.coordinator_epoch,
                        first_offset: producer.current_txn_start_offset,
                        last_timestamp: producer.last_timestamp,
                    }));
                }
            }
        }

        open.sort_by(|a, b| (&a.partition, a.first_offset).cmp(&(&b.partition, b.first_offset)));
        Ok(open)
    }

    async fn call_transaction_coordinator<R: Request>(&self, id: &str, request: &R) -> Result<R::Response> {
        let node = self.network.transaction_coordinator(id).await.map_err(|error| error.for_request(R::KEY))?;
        if !self.network.view().brokers.contains_key(&node) {
            self.network.refresh(MetadataRequestScope::Topics(&[])).await?;
        }
        self.network.call(node, request).await
    }
}
