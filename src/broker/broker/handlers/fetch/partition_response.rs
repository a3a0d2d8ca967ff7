//! Builds one partition's part of a Fetch response.

use strandline_common::ids::Offset;
use strandline_log::{AbortedTxn, ReadError};
use strandline_protocol::messages::fetch::{
    AbortedTransaction, EpochEndOffset, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use strandline_protocol::{ErrorCode, Records};
use strandline_replica::{FetchError, FetchResult, LeaderHint};

use crate::fetching::fetch_session::{FetchTopicKey, LastFetchResponseOffsets, PartitionFetchTarget};
use crate::handlers::RequestContext;
use crate::metadata::{AdvertisedEndpoint, ClusterMetadata, TopicRef};

pub(super) fn aborted_transactions(transactions: &[AbortedTxn]) -> Vec<AbortedTransaction> {
    let listed = |txn: &AbortedTxn| AbortedTransaction { producer_id: txn.producer_id, first_offset: txn.first_offset };
    transactions.iter().map(listed).collect()
}

/// Returns the response data for a partition that was read.
pub(crate) fn partition_data(target: &PartitionFetchTarget, fetched: Result<FetchResult, FetchError>) -> PartitionData {
    let fetched = match fetched {
        Ok(fetched) => fetched,
        Err(error) => {
            let mut data = refuse(target, error.code());
            if matches!(error, FetchError::Read(ReadError::Corrupt { .. }) | FetchError::Unrepairable(_)) {
                data.error_message = Some(error.to_string().into());
            }
            if let Some(LeaderHint { leader_id, leader_epoch }) = error.hint() {
                data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            }
            return data;
        }
    };

    let mut data = PartitionData {
        partition_index: target.partition,
        high_watermark: fetched.high_watermark,
        last_stable_offset: fetched.last_stable_offset,
        log_start_offset: fetched.log_start_offset,
        records: Some(Records(fetched.records)),
        ..Default::default()
    };
    if let Some(end) = fetched.diverging_epoch {
        data.diverging_epoch = EpochEndOffset { epoch: end.epoch, end_offset: end.end_offset };
    }
    data
}

pub(crate) fn response_offsets(high_watermark: Offset, log_start_offset: Offset) -> LastFetchResponseOffsets {
    LastFetchResponseOffsets { high_watermark, log_start_offset }
}

pub(crate) fn refuse(target: &PartitionFetchTarget, code: ErrorCode) -> PartitionData {
    PartitionData {
        partition_index: target.partition,
        error_code: code,
        high_watermark: -1,
        last_stable_offset: -1,
        log_start_offset: -1,
        records: Some(Records::default()),
        ..Default::default()
    }
}

/// If another broker leads the partition, adds the leader's id, epoch and address to the response.
pub(crate) fn add_leader_hint(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    target: &PartitionFetchTarget,
    data: &mut PartitionData,
    endpoints: &mut Vec<NodeEndpoint>,
) {
    if ![ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH].contains(&data.error_code) {
        return;
    }

    let topic = match &target.topic {
        FetchTopicKey::Id(id) => TopicRef::Id(*id),
        FetchTopicKey::Name(name) => TopicRef::Name(name),
    };
    let LeaderHint { leader_id, leader_epoch } = metadata.leader_of(topic, target.partition);
    data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };

    if endpoints.iter().all(|known| known.node_id != leader_id)
        && let Some(AdvertisedEndpoint { host, port, rack }) = metadata.endpoint_of(leader_id, context.listener())
    {
        endpoints.push(NodeEndpoint { node_id: leader_id, host, port, rack });
    }
}
