//! The streams group records in `__consumer_offsets`, in Apache Kafka's format.
//!
//! ```text
//! key    i16 type | group [, member]                       value  i16 0 | fields, flexible
//!
//! 17  group epoch and topic metadata hash                  21  member's target assignment
//! 19  member's client and process details                  22  member's current assignment
//! 20  target assignment epoch                              23  topology
//! ```
//!
//! After compaction, any of these records may be a group's first. Deleting a group writes a tombstone for each key, in
//! this order of types: 22, 21, 20, 19, 17, 23.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_common::address::HostPort;
use strandline_protocol::messages::streams_group_heartbeat::{Endpoint, KeyValue, Subtopology, TaskIds, Topology};
use strandline_protocol::{DecodeError, EncodeError, Str, message};

use super::tasks::{ActiveStreamsTasks, OwnedStreamsTasks, StreamsTaskAssignment, StreamsTaskId, StreamsTaskSet};
use crate::groups::encoding::{
    KeyIds, TargetEpoch, TypedRecord, decode_key_ids, decode_target, decode_value, encode_target, encode_value,
    group_key, member_key,
};

message! {
    /// A group's epoch and its metadata.
    GroupValue (versions 0, flexible 0+) {
        epoch: i32,
        metadata_hash: i64,
        /// The topology epoch whose topics were validated, or -1 if there is none.
        validated_topology_epoch: i32 [0+] tag 0 = -1,
        /// The configs that the assignment depends on.
        last_assignment_configs: Option<Vec<KeyValue>> [0+] tag 1,
        stored_description_topology_epoch: i32 [0+] tag 2 = -1,
        failed_description_topology_epoch: i32 [0+] tag 3 = -1,
    }

    /// A member's client and process details.
    MemberValue (versions 0, flexible 0+) {
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        client_id: Str,
        client_host: Str,
        rebalance_timeout_ms: i32 = -1,
        topology_epoch: i32,
        process_id: Str,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
    }

    /// A member's target assignment.
    TargetMemberValue (versions 0, flexible 0+) {
        active_tasks: Vec<TaskIds>,
        standby_tasks: Vec<TaskIds>,
        warmup_tasks: Vec<TaskIds>,
    }

    /// A member's current assignment.
    CurrentValue (versions 0, flexible 0+) {
        member_epoch: i32,
        previous_member_epoch: i32,
        state: i8,
        active_tasks: Vec<GivenTasks>,
        standby_tasks: Vec<GivenTasks>,
        warmup_tasks: Vec<GivenTasks>,
        active_tasks_pending_revocation: Vec<GivenTasks>,
        standby_tasks_pending_revocation: Vec<GivenTasks>,
        warmup_tasks_pending_revocation: Vec<GivenTasks>,
    }

    /// Tasks of one subtopology.
    GivenTasks {
        subtopology_id: Str,
        partitions: Vec<i32>,
        /// The epoch at which each task was assigned to the member.
        assignment_epochs: Option<Vec<i32>> [0+] tag 0,
    }

    /// The group's topology.
    TopologyValue (versions 0, flexible 0+) {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }
}

const GROUP: i16 = 17;
const MEMBER: i16 = 19;
const TARGET: i16 = 20;
const TARGET_MEMBER: i16 = 21;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

/// A change to a streams group. A value of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub enum StreamsGroupRecord {
    /// The group's epoch and its metadata.
    Group(Option<GroupEpochMetadata>),
    /// A member's client and process details.
    Member(String, Option<StreamsMemberMetadata>),
    /// The epoch of the target assignment, and when it was computed.
    Target(Option<TargetEpoch>),
    /// A member's target assignment.
    TargetMember(String, Option<StreamsTaskAssignment>),
    /// A member's current assignment.
    Current(String, Option<StreamsMemberAssignment>),
    /// The group's topology.
    Topology(Option<Topology>),
}

/// A group epoch, and the inputs to the assignment at that epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupEpochMetadata {
    /// The group epoch, which increases with every change that affects the assignment.
    pub number: i32,
    /// A hash of the topology's topics and their partition counts.
    pub metadata_hash: i64,
    /// The topology epoch whose topics were validated, or -1 if there is none.
    pub validated_topology: i32,
    /// The configs that the assignment depends on.
    pub configs: BTreeMap<String, String>,
}

impl Default for GroupEpochMetadata {
    fn default() -> GroupEpochMetadata {
        GroupEpochMetadata { number: 0, metadata_hash: 0, validated_topology: -1, configs: BTreeMap::new() }
    }
}

/// The metadata of a member, which is one stream thread of an application.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsMemberMetadata {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// How long the member may take to revoke tasks.
    pub rebalance_timeout_ms: i32,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// The ID of the member's process.
    pub process_id: String,
    /// The host and port for interactive queries.
    pub endpoint: Option<HostPort>,
    /// The member's client tags.
    pub tags: BTreeMap<String, String>,
}

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StreamsMemberState {
    /// The member has reached its target assignment.
    #[default]
    Stable = 0,
    /// The member must revoke tasks.
    Unrevoked = 1,
    /// The member is waiting for other members to release tasks.
    Unreleased = 2,
    /// A state written by a newer version of Apache Kafka.
    Unknown = 127,
}

impl StreamsMemberState {
    fn from_code(code: i8) -> StreamsMemberState {
        match code {
            0 => StreamsMemberState::Stable,
            1 => StreamsMemberState::Unrevoked,
            2 => StreamsMemberState::Unreleased,
            _ => StreamsMemberState::Unknown,
        }
    }
}

/// A member's current assignment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsMemberAssignment {
    /// The member epoch: the assignment epoch that the member has reached.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The member's reconciliation state.
    pub state: StreamsMemberState,
    /// The tasks that the member may run.
    pub assigned: OwnedStreamsTasks,
    /// The tasks that the member must revoke.
    pub revoked: OwnedStreamsTasks,
}

impl StreamsGroupRecord {
    /// Returns whether the record deletes its key.
    pub fn is_tombstone(&self) -> bool {
        matches!(
            self,
            StreamsGroupRecord::Group(None)
                | StreamsGroupRecord::Member(_, None)
                | StreamsGroupRecord::Target(None)
                | StreamsGroupRecord::TargetMember(_, None)
                | StreamsGroupRecord::Current(_, None)
                | StreamsGroupRecord::Topology(None)
        )
    }
}

/// Encodes a record as its key type, key and value.
pub(crate) fn encode(group_id: &str, record: &StreamsGroupRecord) -> Result<TypedRecord, EncodeError> {
    let group = || group_key(group_id);
    let member = |id: &str| member_key(group_id, id);

    Ok(match record {
        StreamsGroupRecord::Group(value) => {
            let value = value.as_ref().map(|value| GroupValue {
                epoch: value.number,
                metadata_hash: value.metadata_hash,
                validated_topology_epoch: value.validated_topology,
                last_assignment_configs: (!value.configs.is_empty()).then(|| to_key_values(&value.configs)),
                ..GroupValue::default()
            });
            TypedRecord { kind: GROUP, key: group()?, value: encode_value(value)? }
        }
        StreamsGroupRecord::Member(id, value) => {
            let value = value.as_ref().map(|value| MemberValue {
                instance_id: value.instance_id.as_deref().map(Str::from),
                rack_id: value.rack_id.as_deref().map(Str::from),
                client_id: value.client_id.as_str().into(),
                client_host: value.client_host.as_str().into(),
                rebalance_timeout_ms: value.rebalance_timeout_ms,
                topology_epoch: value.topology_epoch,
                process_id: value.process_id.as_str().into(),
                user_endpoint: value.endpoint.as_ref().map(endpoint),
                client_tags: to_key_values(&value.tags),
            });
            TypedRecord { kind: MEMBER, key: member(id)?, value: encode_value(value)? }
        }
        StreamsGroupRecord::Target(value) => TypedRecord { kind: TARGET, key: group()?, value: encode_target(*value)? },
        StreamsGroupRecord::TargetMember(id, value) => {
            let value = value.as_ref().map(|value| TargetMemberValue {
                active_tasks: value.active.ids(),
                standby_tasks: value.standby.ids(),
                warmup_tasks: value.warmup.ids(),
            });
            TypedRecord { kind: TARGET_MEMBER, key: member(id)?, value: encode_value(value)? }
        }
        StreamsGroupRecord::Current(id, value) => {
            let value = value.as_ref().map(|value| CurrentValue {
                member_epoch: value.epoch,
                previous_member_epoch: value.previous_epoch,
                state: value.state as i8,
                active_tasks: to_wire_tasks_with_epochs(&value.assigned.active),
                standby_tasks: to_wire_tasks(&value.assigned.standby),
                warmup_tasks: to_wire_tasks(&value.assigned.warmup),
                active_tasks_pending_revocation: to_wire_tasks_with_epochs(&value.revoked.active),
                standby_tasks_pending_revocation: to_wire_tasks(&value.revoked.standby),
                warmup_tasks_pending_revocation: to_wire_tasks(&value.revoked.warmup),
            });
            TypedRecord { kind: CURRENT, key: member(id)?, value: encode_value(value)? }
        }
        StreamsGroupRecord::Topology(value) => {
            let value = value
                .as_ref()
                .map(|value| TopologyValue { epoch: value.epoch, subtopologies: value.subtopologies.clone() });
            TypedRecord { kind: TOPOLOGY, key: group()?, value: encode_value(value)? }
        }
    })
}

/// Decodes a record whose key type is `kind`. Returns the group ID and the record, or `None` if it is not a streams
/// group record.
pub(crate) fn decode(
    kind: i16,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(String, StreamsGroupRecord)>, DecodeError> {
    let is_member_key = matches!(kind, MEMBER | TARGET_MEMBER | CURRENT);
    if !is_member_key && !matches!(kind, GROUP | TARGET | TOPOLOGY) {
        return Ok(None);
    }

    let KeyIds { group_id, member_id: id } = decode_key_ids(key, is_member_key)?;
    let record = match kind {
        GROUP => StreamsGroupRecord::Group(decode_value::<GroupValue>(value)?.map(|value| GroupEpochMetadata {
            number: value.epoch,
            metadata_hash: value.metadata_hash,
            validated_topology: value.validated_topology_epoch,
            configs: from_key_values(value.last_assignment_configs.unwrap_or_default()),
        })),
        TARGET => StreamsGroupRecord::Target(decode_target(value)?),
        MEMBER => {
            let thread = decode_value::<MemberValue>(value)?.map(|value| StreamsMemberMetadata {
                instance_id: value.instance_id.map(String::from),
                rack_id: value.rack_id.map(String::from),
                client_id: value.client_id.into(),
                client_host: value.client_host.into(),
                rebalance_timeout_ms: value.rebalance_timeout_ms,
                topology_epoch: value.topology_epoch,
                process_id: value.process_id.into(),
                endpoint: value.user_endpoint.map(|endpoint| HostPort::new(endpoint.host, endpoint.port)),
                tags: from_key_values(value.client_tags),
            });
            StreamsGroupRecord::Member(id, thread)
        }
        TARGET_MEMBER => {
            let target = decode_value::<TargetMemberValue>(value)?.map(|value| StreamsTaskAssignment {
                active: StreamsTaskSet::from_ids(&value.active_tasks),
                standby: StreamsTaskSet::from_ids(&value.standby_tasks),
                warmup: StreamsTaskSet::from_ids(&value.warmup_tasks),
            });
            StreamsGroupRecord::TargetMember(id, target)
        }
        CURRENT => {
            let current = decode_value::<CurrentValue>(value)?.map(|value| StreamsMemberAssignment {
                epoch: value.member_epoch,
                previous_epoch: value.previous_member_epoch,
                state: StreamsMemberState::from_code(value.state),
                assigned: to_owned_tasks(value.active_tasks, value.standby_tasks, value.warmup_tasks),
                revoked: to_owned_tasks(
                    value.active_tasks_pending_revocation,
                    value.standby_tasks_pending_revocation,
                    value.warmup_tasks_pending_revocation,
                ),
            });
            StreamsGroupRecord::Current(id, current)
        }
        _ => {
            let topology = decode_value::<TopologyValue>(value)?
                .map(|value| Topology { epoch: value.epoch, subtopologies: value.subtopologies });
            StreamsGroupRecord::Topology(topology)
        }
    };

    Ok(Some((group_id, record)))
}

/// Converts an endpoint to its wire format.
pub fn endpoint(address: &HostPort) -> Endpoint {
    let HostPort { host, port } = address;
    Endpoint { host: host.as_str().into(), port: *port }
}

/// Converts configs or tags to their wire format.
pub fn to_key_values(map: &BTreeMap<String, String>) -> Vec<KeyValue> {
    map.iter().map(|(key, value)| KeyValue { key: key.as_str().into(), value: value.as_str().into() }).collect()
}

/// Converts configs or tags from their wire format to a map.
pub fn from_key_values(pairs: Vec<KeyValue>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|pair| (pair.key.into(), pair.value.into())).collect()
}

fn to_wire_tasks(tasks: &StreamsTaskSet) -> Vec<GivenTasks> {
    let tasks = tasks.ids().into_iter();
    tasks
        .map(|TaskIds { subtopology_id, partitions }| GivenTasks {
            subtopology_id,
            partitions,
            assignment_epochs: None,
        })
        .collect()
}

fn to_wire_tasks_with_epochs(tasks: &ActiveStreamsTasks) -> Vec<GivenTasks> {
    let mut given: BTreeMap<&str, (Vec<i32>, Vec<i32>)> = BTreeMap::new();
    for (task, epoch) in tasks {
        let (partitions, epochs) = given.entry(&task.subtopology).or_default();
        partitions.push(task.partition);
        epochs.push(*epoch);
    }

    given
        .into_iter()
        .map(|(subtopology, (partitions, epochs))| GivenTasks {
            subtopology_id: subtopology.into(),
            partitions,
            assignment_epochs: Some(epochs),
        })
        .collect()
}

fn to_owned_tasks(active: Vec<GivenTasks>, standby: Vec<GivenTasks>, warmup: Vec<GivenTasks>) -> OwnedStreamsTasks {
    let without_epochs =
        |tasks: Vec<GivenTasks>| tasks.into_iter().flat_map(tasks_with_epochs).map(|(task, _)| task).collect();
    OwnedStreamsTasks {
        active: active.into_iter().flat_map(tasks_with_epochs).collect(),
        standby: without_epochs(standby),
        warmup: without_epochs(warmup),
    }
}

/// Pairs each task with its assignment epoch, which is 0 if the record has none.
fn tasks_with_epochs(tasks: GivenTasks) -> impl Iterator<Item = (StreamsTaskId, i32)> {
    let subtopology: std::sync::Arc<str> = (*tasks.subtopology_id).into();
    let ids = tasks
        .partitions
        .into_iter()
        .map(move |partition| StreamsTaskId { subtopology: subtopology.clone(), partition });
    let epochs = tasks.assignment_epochs.unwrap_or_default().into_iter().chain(std::iter::repeat(0));
    ids.zip(epochs)
}
