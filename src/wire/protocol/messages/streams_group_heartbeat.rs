//! StreamsGroupHeartbeat (key 88): lets a Kafka Streams thread join its group, report its state and receive its tasks
//! (KIP-1071).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  a 64-bit recovery lag; the coordinator can request a topology description (KIP-1331)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The changes since the last heartbeat. Unchanged fields are null.
    StreamsGroupHeartbeatRequest (request of StreamsGroupHeartbeat, answered by StreamsGroupHeartbeatResponse) {
        group_id: Str,
        member_id: Str,
        /// 0 to join, -1 to leave, or -2 for a static member to leave temporarily.
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        rebalance_timeout_ms: i32 = -1,
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        /// Identifies the member's process. All threads of a process share this ID.
        process_id: Option<Str>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        /// Whether all threads of the group must stop.
        shutdown_application: bool,
    }

    /// The application's topology, which consists of subtopologies connected by topics.
    Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    /// An independently executed part of the topology, and the topics that it uses.
    Subtopology {
        subtopology_id: Str,
        source_topics: Vec<Str>,
        source_topic_regex: Vec<Str>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_sink_topics: Vec<Str>,
        repartition_source_topics: Vec<TopicInfo>,
        copartition_groups: Vec<CopartitionGroup>,
    }

    /// A topic that the broker creates.
    TopicInfo {
        name: Str,
        /// 0 if the broker decides.
        partitions: i32,
        /// 0 for the broker's default.
        replication_factor: i16,
        topic_configs: Vec<KeyValue>,
    }

    /// Topics that must have the same number of partitions, as indexes into the subtopology's topic lists.
    CopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }

    /// A config or a tag.
    KeyValue {
        key: Str,
        value: Str,
    }

    /// The endpoint where the application serves interactive queries.
    Endpoint {
        host: Str,
        port: u16,
    }

    /// The sum of the offsets in the changelogs of a task.
    TaskOffset {
        subtopology_id: Str,
        partition: i32,
        offset: i64,
    }

    /// Tasks of one subtopology.
    TaskIds {
        subtopology_id: Str,
        partitions: Vec<i32>,
    }

    /// The member's epoch, and its tasks if they changed.
    StreamsGroupHeartbeatResponse (response of StreamsGroupHeartbeat) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        member_id: Str,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag_legacy: i32 [0] ignorable,
        task_offset_interval_ms: i32,
        acceptable_recovery_lag: i64 [1+] ignorable = -1,
        /// The status conditions that currently apply.
        status: Option<Vec<Status>>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        topology_description_required: bool [1+],
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>,
    }

    /// A condition of the group.
    Status {
        status_code: i8,
        status_detail: Str,
    }

    /// The partitions that one member processes.
    EndpointToPartitions {
        user_endpoint: Endpoint,
        active_partitions: Vec<TopicPartition>,
        standby_partitions: Vec<TopicPartition>,
    }

    /// Partitions of one topic.
    TopicPartition {
        topic: Str,
        partitions: Vec<i32>,
    }
}
