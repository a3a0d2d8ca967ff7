//! StreamsGroupHeartbeat (key 88): a thread of a Kafka Streams application joins its group, reports, and gets its tasks
//! (KIP-1071).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  a lag of 64 bits, whether the coordinator wants a description of the topology (KIP-1331)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The changes since the last heartbeat. Unchanged fields are null.
    StreamsGroupHeartbeatRequest (request of StreamsGroupHeartbeat, answered by StreamsGroupHeartbeatResponse) {
        group_id: Str,
        member_id: Str,
        /// 0 to join, -1 to leave, -2 if a static member leaves for a while.
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        rebalance_timeout_ms: i32 = -1,
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        /// The threads of one process have the same.
        process_id: Option<Str>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        /// Whether all threads of the group must stop.
        shutdown_application: bool,
    }

    /// The program: its parts, and the topics between them.
    Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    /// A part of the program that shares no topic with the others.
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

    /// Topics with the same number of partitions, by their position in the lists of the subtopology.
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

    /// Where the application answers queries about its state.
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
        /// Conditions that hold now.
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
