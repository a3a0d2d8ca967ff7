//! Transactional requests and their responses.
//!
//! | request | to | with the protocol before `transaction.version` 2 |
//! |---|---|---|
//! | ApiVersions | any broker | |
//! | InitProducerId | the transaction coordinator | |
//! | AddPartitionsToTxn, AddOffsetsToTxn | the transaction coordinator | needed before records and offsets |
//! | TxnOffsetCommit | the coordinator of the group | up to version 4 |
//! | EndTxn | the transaction coordinator | up to version 4 |
//!
//! Fields that a broker's version does not support are omitted ([`TxnRequest::downgrade_to`]). InitProducerId then does
//! not identify the current producer (before Kafka 2.5), and TxnOffsetCommit does not identify the group member.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use strandline_common::ids::TopicPartition;
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata};
use strandline_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use strandline_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use strandline_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::ProducerIdAndEpoch;

/// The feature flag that selects the transaction protocol.
const FEATURE: &str = "transaction.version";
/// The last request versions that predate `transaction.version` 2.
const LAST_TXN_V1_ADD_VERSION: i16 = 3;
const LAST_TXN_V1_END_VERSION: i16 = 4;
const LAST_TXN_V1_COMMIT_VERSION: i16 = 4;
/// The last TxnOffsetCommit version that identifies topics by name instead of by id.
const LAST_COMMIT_BY_NAME_VERSION: i16 = 5;
/// The first versions in which InitProducerId identifies the producer, and TxnOffsetCommit the group member.
const NAMES_PRODUCER: i16 = 3;
const NAMES_MEMBER: i16 = 3;

/// A transactional request.
#[derive(Debug, Clone, PartialEq)]
pub enum TxnRequest {
    Features(ApiVersionsRequest),
    Init(InitProducerIdRequest),
    AddPartitions(AddPartitionsToTxnRequest),
    AddOffsets(AddOffsetsToTxnRequest),
    CommitOffsets(TxnOffsetCommitRequest),
    End(EndTxnRequest),
}

/// The response to the corresponding [`TxnRequest`] variant.
#[derive(Debug, Clone, PartialEq)]
pub enum TxnResponse {
    Features(ApiVersionsResponse),
    Init(InitProducerIdResponse),
    AddPartitions(AddPartitionsToTxnResponse),
    AddOffsets(AddOffsetsToTxnResponse),
    CommitOffsets(TxnOffsetCommitResponse),
    End(EndTxnResponse),
}

/// A request and the highest version that it may use.
#[derive(Debug, Clone, PartialEq)]
pub struct VersionedTxnRequest {
    pub request: TxnRequest,
    pub max_version: i16,
}

impl TxnRequest {
    /// Returns the request's API key.
    pub fn key(&self) -> ApiKey {
        match self {
            TxnRequest::Features(_) => ApiKey::ApiVersions,
            TxnRequest::Init(_) => ApiKey::InitProducerId,
            TxnRequest::AddPartitions(_) => ApiKey::AddPartitionsToTxn,
            TxnRequest::AddOffsets(_) => ApiKey::AddOffsetsToTxn,
            TxnRequest::CommitOffsets(_) => ApiKey::TxnOffsetCommit,
            TxnRequest::End(_) => ApiKey::EndTxn,
        }
    }

    /// Clears the fields that `version` does not support.
    pub fn downgrade_to(&mut self, version: i16) {
        match self {
            TxnRequest::Init(init) if version < NAMES_PRODUCER => {
                init.producer_id = -1;
                init.producer_epoch = -1;
            }
            TxnRequest::CommitOffsets(commit) if version < NAMES_MEMBER => {
                commit.generation_id_or_member_epoch = -1;
                commit.group_instance_id = None;
                commit.member_id = Str::default();
            }
            _ => {}
        }
    }
}

impl TxnResponse {
    /// Returns the error code. For per-partition results, this is the first error other than `OPERATION_NOT_ATTEMPTED`.
    pub fn error(&self) -> ErrorCode {
        let is_reason = |code: &ErrorCode| !matches!(*code, ErrorCode::NONE | ErrorCode::OPERATION_NOT_ATTEMPTED);
        let code = match self {
            TxnResponse::Features(response) => return response.error_code,
            TxnResponse::Init(response) => return response.error_code,
            TxnResponse::AddOffsets(response) => return response.error_code,
            TxnResponse::End(response) => return response.error_code,
            TxnResponse::AddPartitions(response) => {
                let topics = response.results_by_topic_v3_and_below.iter();
                let results = topics.flat_map(|topic| &topic.results_by_partition);
                results.map(|result| result.partition_error_code).find(is_reason)
            }
            TxnResponse::CommitOffsets(response) => {
                let results = response.topics.iter().flat_map(|topic| &topic.partitions);
                results.map(|result| result.error_code).find(is_reason)
            }
        };
        code.unwrap_or(ErrorCode::NONE)
    }
}

/// The group offsets to commit in a transaction.
pub type TxnOffsets = HashMap<TopicPartition, CommittedOffset>;

/// Builds the transactional requests of one producer.
#[derive(Debug, Clone, Copy)]
pub(super) struct TxnRequestFactory<'a> {
    pub(super) transactional_id: &'a Str,
    pub(super) identity: ProducerIdAndEpoch,
    /// Whether the cluster uses `transaction.version` 2.
    pub(super) uses_transaction_v2: bool,
}

impl TxnRequestFactory<'_> {
    pub(super) fn features() -> VersionedTxnRequest {
        let request = ApiVersionsRequest {
            client_software_name: Str::from_static("strandline"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        VersionedTxnRequest { request: TxnRequest::Features(request), max_version: i16::MAX }
    }

    pub(super) fn init(
        transactional_id: &Str,
        transaction_timeout_ms: i32,
        current: Option<ProducerIdAndEpoch>,
    ) -> VersionedTxnRequest {
        let request = InitProducerIdRequest {
            transactional_id: Some(transactional_id.clone()),
            transaction_timeout_ms,
            producer_id: current.map_or(-1, |current| current.id),
            producer_epoch: current.map_or(-1, |current| current.epoch),
        };
        VersionedTxnRequest { request: TxnRequest::Init(request), max_version: i16::MAX }
    }

    pub(super) fn add_partitions(&self, partitions: &BTreeSet<TopicPartition>) -> VersionedTxnRequest {
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for partition in partitions {
            topics.entry(&partition.topic).or_default().push(partition.partition);
        }
        let topics =
            topics.into_iter().map(|(name, partitions)| AddPartitionsToTxnTopic { name: name.into(), partitions });

        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.transactional_id.clone(),
            v3_and_below_producer_id: self.identity.id,
            v3_and_below_producer_epoch: self.identity.epoch,
            v3_and_below_topics: topics.collect(),
            ..Default::default()
        };
        VersionedTxnRequest { request: TxnRequest::AddPartitions(request), max_version: LAST_TXN_V1_ADD_VERSION }
    }

    pub(super) fn add_offsets(&self, group: &str) -> VersionedTxnRequest {
        let request = AddOffsetsToTxnRequest {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            group_id: group.into(),
        };
        VersionedTxnRequest { request: TxnRequest::AddOffsets(request), max_version: i16::MAX }
    }

    pub(super) fn commit_offsets(
        &self,
        committer: &ConsumerGroupMetadata,
        offsets: &TxnOffsets,
    ) -> VersionedTxnRequest {
        let mut topics: BTreeMap<&str, Vec<TxnOffsetCommitRequestPartition>> = BTreeMap::new();
        for (partition, committed) in offsets {
            topics.entry(&partition.topic).or_default().push(TxnOffsetCommitRequestPartition {
                partition_index: partition.partition,
                committed_offset: committed.offset,
                committed_leader_epoch: committed.leader_epoch,
                committed_metadata: Some(committed.metadata.as_str().into()),
            });
        }

        let topics = topics.into_iter().map(|(name, mut partitions)| {
            partitions.sort_by_key(|partition| partition.partition_index);
            TxnOffsetCommitRequestTopic { name: name.into(), partitions, ..Default::default() }
        });

        let request = TxnOffsetCommitRequest {
            transactional_id: self.transactional_id.clone(),
            group_id: committer.group.as_str().into(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            generation_id_or_member_epoch: committer.generation,
            member_id: committer.member_id.as_str().into(),
            group_instance_id: committer.instance_id.as_deref().map(Str::from),
            topics: topics.collect(),
        };
        // The newer version implies transaction version 2, so it may be used only if the cluster has that enabled.
        let max_version =
            if self.uses_transaction_v2 { LAST_COMMIT_BY_NAME_VERSION } else { LAST_TXN_V1_COMMIT_VERSION };
        VersionedTxnRequest { request: TxnRequest::CommitOffsets(request), max_version }
    }

    pub(super) fn end(&self, committed: bool) -> VersionedTxnRequest {
        let request = EndTxnRequest {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            committed,
        };
        VersionedTxnRequest {
            request: TxnRequest::End(request),
            max_version: if self.uses_transaction_v2 { i16::MAX } else { LAST_TXN_V1_END_VERSION },
        }
    }
}

/// Returns whether the cluster uses `transaction.version` 2 or later.
pub(super) fn uses_transaction_v2(response: &ApiVersionsResponse) -> bool {
    let level = response.finalized_features.iter().find(|feature| feature.name == FEATURE);
    response.finalized_features_epoch >= 0 && level.is_some_and(|level| level.max_version_level >= 2)
}
