//! Describes the metadata quorum, and adds and removes voters.

use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Offset, Timestamp, Uuid};
use strandline_config::listener::ListenerEndpoint;
use strandline_connection::Result;
use strandline_protocol::messages::add_raft_voter::{AddRaftVoterRequest, Listener};
use strandline_protocol::messages::describe_cluster::DescribeClusterRequest;
use strandline_protocol::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, PartitionQuorum, ReplicaState, TopicData,
};
use strandline_protocol::messages::remove_raft_voter::RemoveRaftVoterRequest;
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::{Admin, item_result, missing_item_error};

/// The single-partition topic that holds the metadata log.
const TOPIC: &str = "__cluster_metadata";
/// The endpoint type of controllers in DescribeCluster.
const CONTROLLERS: i8 = 2;

/// The state of the quorum, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumDescription {
    /// The leader.
    pub leader: NodeId,
    /// The leader epoch.
    pub epoch: i32,
    /// The offset up to which the log is replicated to a majority.
    pub high_watermark: Offset,
    /// The voters.
    pub voters: Vec<QuorumReplica>,
    /// The observers, which replicate the log without a vote.
    pub observers: Vec<QuorumReplica>,
}

/// One replica of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumReplica {
    /// The node id.
    pub id: NodeId,
    /// The id of the replica's log directory; zero if the response does not include it.
    pub directory_id: Uuid,
    /// The replica's log end offset; `None` if the leader does not know it.
    pub log_end_offset: Option<Offset>,
    /// The time of the replica's last fetch; `None` if the leader does not know it.
    pub last_fetch: Option<Timestamp>,
}

/// A node that will become a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVoter {
    /// The node id.
    pub id: NodeId,
    /// The id of the node's log directory.
    pub directory_id: Uuid,
    /// The node's controller listener.
    pub listener: ListenerEndpoint,
}

impl Admin {
    /// Returns the state of the metadata quorum.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn describe_quorum(&self) -> Result<QuorumDescription> {
        let partitions = vec![PartitionData { partition_index: 0 }];
        let request = DescribeQuorumRequest { topics: vec![TopicData { topic_name: TOPIC.into(), partitions }] };
        let error_code = |response: &DescribeQuorumResponse| {
            if response.error_code != ErrorCode::NONE {
                return Some(response.error_code);
            }
            Some(response.topics.first()?.partitions.first()?.error_code)
        };
        let response = self.call_until(&request, error_code).await?;

        let context = || "describe the metadata quorum".to_owned();
        item_result(ApiKey::DescribeQuorum, response.error_code, response.error_message.as_ref(), context, ())?;
        let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        let partition = partition.ok_or_else(|| missing_item_error(context()))?;
        let code = partition.error_code;
        let message = partition.error_message.clone();
        item_result(ApiKey::DescribeQuorum, code, message.as_ref(), context, quorum(partition))
    }

    /// Adds a node as a voter once it has caught up.
    ///
    /// # Errors
    /// DUPLICATE_VOTER if the node is already a voter, or REQUEST_TIMED_OUT if it did not catch up in time. Also fails
    /// if the request fails.
    pub async fn add_voter(&self, voter: &NewVoter) -> Result<()> {
        let ListenerEndpoint { name, host, port } = &voter.listener;
        let request = AddRaftVoterRequest {
            timeout_ms: self.timeout_ms(),
            voter_id: voter.id,
            voter_directory_id: voter.directory_id,
            listeners: vec![Listener { name: Str::from(name.as_str()), host: Str::from(host.as_str()), port: *port }],
            ..Default::default()
        };

        let response = self.call_with_retries(&request).await?;
        let context = || format!("add voter {}", voter.id);
        item_result(ApiKey::AddRaftVoter, response.error_code, response.error_message.as_ref(), context, ())
    }

    /// Removes a voter.
    ///
    /// # Errors
    /// VOTER_NOT_FOUND if no voter has this id and log directory. Also fails if the request fails.
    pub async fn remove_voter(&self, id: NodeId, directory_id: Uuid) -> Result<()> {
        let request = RemoveRaftVoterRequest { voter_id: id, voter_directory_id: directory_id, ..Default::default() };
        let response = self.call_with_retries(&request).await?;
        item_result(
            ApiKey::RemoveRaftVoter,
            response.error_code,
            response.error_message.as_ref(),
            || format!("remove voter {id}"),
            (),
        )
    }

    /// Queries a controller for the address of the active controller.
    ///
    /// # Errors
    /// MISMATCHED_ENDPOINT_TYPE if the client is not connected to a controller listener. Also fails if the request
    /// fails.
    pub async fn active_controller(&self) -> Result<Option<HostPort>> {
        // Fail immediately if the node is unreachable or does not support the request.
        self.network.any_connection().await?.version(ApiKey::DescribeCluster)?;
        let response = self
            .call_with_retries(&DescribeClusterRequest { endpoint_type: CONTROLLERS, ..Default::default() })
            .await?;
        let message = response.error_message.as_ref();
        item_result(
            ApiKey::DescribeCluster,
            response.error_code,
            message,
            || "look for the active controller".to_owned(),
            (),
        )?;
        let active = response.brokers.iter().find(|controller| controller.broker_id == response.controller_id);
        Ok(active.and_then(|controller| {
            Some(HostPort::new(controller.host.to_string(), u16::try_from(controller.port).ok()?))
        }))
    }
}

fn quorum(partition: PartitionQuorum) -> QuorumDescription {
    let if_known = |number: i64| Some(number).filter(|number| *number >= 0);
    let replica = |replica: ReplicaState| QuorumReplica {
        id: replica.replica_id,
        directory_id: replica.replica_directory_id,
        log_end_offset: if_known(replica.log_end_offset),
        last_fetch: if_known(replica.last_fetch_timestamp),
    };
    QuorumDescription {
        leader: partition.leader_id,
        epoch: partition.leader_epoch,
        high_watermark: partition.high_watermark,
        voters: partition.current_voters.into_iter().map(replica).collect(),
        observers: partition.observers.into_iter().map(replica).collect(),
    }
}
