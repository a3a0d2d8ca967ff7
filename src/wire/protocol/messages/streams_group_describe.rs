//! StreamsGroupDescribe (key 89): returns the state, topology and members of streams groups (KIP-1071).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  the name of the assignor, a description of the topology (KIP-1331)
//! ```

use super::streams_group_heartbeat::{Endpoint, KeyValue, TaskIds, TaskOffset, TopicInfo};
use crate::{ErrorCode, Str, message};

message! {
    /// The groups to describe.
    StreamsGroupDescribeRequest (request of StreamsGroupDescribe, answered by StreamsGroupDescribeResponse) {
        group_ids: Vec<Str>,
        include_authorized_operations: bool,
        include_topology_description: bool [1+] ignorable,
    }

    /// The groups.
    StreamsGroupDescribeResponse (response of StreamsGroupDescribe) {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }

    /// A group.
    DescribedGroup {
        error_code: ErrorCode,
        error_message: Option<Str>,
        group_id: Str,
        group_state: Str,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<Member>,
        authorized_operations: i32 = i32::MIN,
        topology_description: Option<TopologyDescription> [1+],
        /// 0 if the topology description was not requested, or 1 if none is available.
        topology_description_status: i8 [1+] ignorable,
        assignor_name: Option<Str> [1+] ignorable,
    }

    /// The group's topology.
    DescribedTopology {
        epoch: i32,
        /// Null while required topics are missing or do not match the topology.
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    /// A subtopology and its topics.
    DescribedSubtopology {
        subtopology_id: Str,
        source_topics: Vec<Str>,
        repartition_sink_topics: Vec<Str>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_source_topics: Vec<TopicInfo>,
    }

    /// A group member: one stream thread of the application.
    Member {
        member_id: Str,
        member_epoch: i32,
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        client_id: Str,
        client_host: Str,
        topology_epoch: i32,
        process_id: Str,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Assignment,
        target_assignment: Assignment,
        is_classic: bool,
    }

    /// The tasks of a member.
    Assignment {
        active_tasks: Vec<TaskIds>,
        standby_tasks: Vec<TaskIds>,
        warmup_tasks: Vec<TaskIds>,
    }

    /// The processor graph of the topology.
    TopologyDescription {
        subtopologies: Vec<TopologyDescriptionSubtopology>,
        global_stores: Vec<TopologyDescriptionGlobalStore>,
    }

    /// The nodes of one subtopology.
    TopologyDescriptionSubtopology {
        subtopology_id: Str,
        nodes: Vec<TopologyDescriptionNode>,
    }

    /// A node: a source, a processor or a sink.
    TopologyDescriptionNode {
        name: Str,
        node_type: i8,
        source_topics: Vec<Str>,
        sink_topic: Option<Str>,
        stores: Vec<Str>,
        successors: Vec<Str>,
    }

    /// A global store, which is fully replicated to every process.
    TopologyDescriptionGlobalStore {
        source: TopologyDescriptionNode,
        processor: TopologyDescriptionNode,
    }
}
