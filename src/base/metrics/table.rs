//! The table of all metrics. The text format, the documentation and the Python metrics table are derived from it.
//!
//! The names match existing dashboards for Apache Kafka. Most are what the Prometheus JMX exporter derives from Kafka's
//! MBeans. Names that start with `kafka_topic_`, `kafka_broker` or `kafka_consumergroup_` come from kafka_exporter,
//! except for the lag in seconds. Metrics that neither exporter provides start with `strandline_`. Prometheus shows
//! each description in isolation, so a description must not refer to another row.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricType {
    /// A number that only increases until the broker restarts.
    Counter,
    /// A number that may decrease.
    Gauge,
    /// Quantiles, a sum and a count.
    Summary,
    /// Buckets, a sum and a count.
    Histogram,
}

impl fmt::Display for MetricType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Summary => "summary",
            MetricType::Histogram => "histogram",
        })
    }
}

/// The definition of a metric, and one row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricDef {
    /// The name, without the suffix `_total` of counters.
    pub name: &'static str,
    /// The type.
    pub kind: MetricType,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

macro_rules! metrics {
    ($($metric:ident $kind:ident $name:literal [$($label:ident)*] $text:literal;)+) => {
        /// A metric.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Metric {
            $(#[doc = $text] $metric,)+
        }

        impl Metric {
            /// All metrics, in the order of the table.
            pub const ALL: &'static [Metric] = &[$(Metric::$metric),+];

            /// Returns the metric's definition.
            pub const fn row(self) -> &'static MetricDef {
                match self {
                    $(Metric::$metric => {
                        &MetricDef { name: $name, kind: MetricType::$kind, labels: &[$(stringify!($label)),*], help: $text }
                    })+
                }
            }
        }
    };
}

metrics! {
    // Requests.
    Requests Counter "kafka_network_requestmetrics_requests" [request version]
        "Requests received. FetchConsumer and FetchFollower requests are also counted under Fetch.";
    RequestErrors Counter "kafka_network_requestmetrics_errors" [request error]
        "Errors returned. A response can contain one error per partition.";
    RequestTime Summary "kafka_network_requestmetrics_totaltimems" [request]
        "Request latency in milliseconds, from arrival until the response is ready.";
    RequestQueueTime Summary "kafka_network_requestmetrics_requestqueuetimems" [request]
        "Milliseconds spent queued behind earlier requests on the same connection.";
    RequestLocalTime Summary "kafka_network_requestmetrics_localtimems" [request]
        "Milliseconds spent processing the request.";
    RequestRemoteTime Summary "kafka_network_requestmetrics_remotetimems" [request]
        "Milliseconds spent waiting for followers, new records, group members or the disk.";
    RequestThrottleTime Summary "kafka_network_requestmetrics_throttletimems" [request]
        "Milliseconds a connection was throttled because the client exceeded its quota.";
    RequestDuration Histogram "strandline_request_duration_seconds" [request]
        "Request latency, as a histogram that can be aggregated across brokers.";

    // Topics.
    MessagesIn Counter "kafka_server_brokertopicmetrics_messagesin" [topic]
        "Records appended to partitions led by this broker.";
    BytesIn Counter "kafka_server_brokertopicmetrics_bytesin" [topic]
        "Record bytes appended to partitions led by this broker, as sent by producers.";
    BytesOut Counter "kafka_server_brokertopicmetrics_bytesout" [topic]
        "Record bytes sent to consumers.";
    ReplicationBytesIn Counter "kafka_server_brokertopicmetrics_replicationbytesin" [topic]
        "Record bytes fetched from leaders.";
    ReplicationBytesOut Counter "kafka_server_brokertopicmetrics_replicationbytesout" [topic]
        "Record bytes sent to followers.";
    ProduceRequests Counter "kafka_server_brokertopicmetrics_totalproducerequests" [topic]
        "Produce requests, counted per partition.";
    FailedProduceRequests Counter "kafka_server_brokertopicmetrics_failedproducerequests" [topic]
        "Failed produce requests, counted per partition. Excludes failures caused by leader changes.";
    FetchRequests Counter "kafka_server_brokertopicmetrics_totalfetchrequests" [topic]
        "Consumer fetch requests, counted per partition.";
    FailedFetchRequests Counter "kafka_server_brokertopicmetrics_failedfetchrequests" [topic]
        "Failed consumer fetch requests, counted per partition. Excludes failures caused by leader changes.";

    // Connections.
    Connections Gauge "kafka_server_socket_server_metrics_connection_count" [listener]
        "Open connections.";
    ConnectionsCreated Counter "kafka_server_socket_server_metrics_connection_creation" [listener]
        "Connections accepted.";

    // The replicas on this broker.
    Partitions Gauge "kafka_server_replicamanager_partitioncount" []
        "Partitions that have a replica on this broker.";
    Leaders Gauge "kafka_server_replicamanager_leadercount" []
        "Partitions led by this broker.";
    UnderReplicated Gauge "kafka_server_replicamanager_underreplicatedpartitions" []
        "Partitions led by this broker that have out-of-sync replicas.";
    UnderMinIsr Gauge "kafka_server_replicamanager_underminisrpartitioncount" []
        "Partitions led by this broker that are below min.insync.replicas and reject acks=all writes.";
    AtMinIsr Gauge "kafka_server_replicamanager_atminisrpartitioncount" []
        "Partitions led by this broker that are exactly at min.insync.replicas.";
    Reassigning Gauge "kafka_server_replicamanager_reassigningpartitions" []
        "Partitions led by this broker that are being reassigned.";
    IsrShrinks Counter "kafka_server_replicamanager_isrshrinks" []
        "Number of times the in-sync replica set shrank for a partition led by this broker.";
    IsrExpands Counter "kafka_server_replicamanager_isrexpands" []
        "Number of times the in-sync replica set grew for a partition led by this broker.";
    AppendStalls Counter "strandline_append_stalls" []
        "Appends that took more than 50 ms. The broker logs the cause.";
    SyncStalls Counter "strandline_sync_stalls" []
        "Slow fsync calls (over 50 ms) on segments. These can block other disk I/O.";
    RequestStalls Counter "strandline_request_stalls" []
        "Number of times a request blocked a thread for more than 50 ms. The broker logs the request type.";
    RequestPanics Counter "strandline_request_panics" []
        "Requests that failed because of a bug in the broker. The broker logs the cause.";

    // Logs.
    LogSize Gauge "kafka_log_log_size" [topic partition]
        "Size of the local log, in bytes.";
    LogSegments Gauge "kafka_log_log_numlogsegments" [topic partition]
        "Segments in the local log.";
    LogStart Gauge "kafka_log_log_logstartoffset" [topic partition]
        "Log start offset on this broker.";
    LogEnd Gauge "kafka_log_log_logendoffset" [topic partition]
        "Log end offset on this broker.";
    RemoteLogSize Gauge "kafka_server_brokertopicmetrics_remotelogsizebytes" [topic partition]
        "Bytes in the object store. Reported by the leader.";
    RemoteCopyLag Gauge "kafka_server_brokertopicmetrics_remotecopylagbytes" [topic partition]
        "Bytes in closed segments awaiting upload. Reported by the leader.";
    RemoteDeleteLag Gauge "kafka_server_brokertopicmetrics_remotedeletelagsegments" [topic partition]
        "Objects awaiting deletion from the object store. Reported by the leader.";
    RemoteCopyBytes Counter "kafka_server_brokertopicmetrics_remotecopybytes" [topic]
        "Record bytes uploaded to the object store.";
    RemoteCopies Counter "kafka_server_brokertopicmetrics_remotecopyrequests" [topic]
        "Segment uploads, including failed attempts.";
    RemoteCopyErrors Counter "kafka_server_brokertopicmetrics_remotecopyerrors" [topic]
        "Failed segment uploads. The broker retries them.";
    RemoteFetchBytes Counter "kafka_server_brokertopicmetrics_remotefetchbytes" [topic]
        "Bytes read from the object store.";
    RemoteFetches Counter "kafka_server_brokertopicmetrics_remotefetchrequests" [topic]
        "Object store reads, excluding cache hits.";
    RemoteFetchErrors Counter "kafka_server_brokertopicmetrics_remotefetcherrors" [topic]
        "Failed object store reads.";
    RemoteDeletes Counter "kafka_server_brokertopicmetrics_remotedeleterequests" [topic]
        "Object store delete requests, each covering one or more objects.";
    RemoteDeleteErrors Counter "kafka_server_brokertopicmetrics_remotedeleteerrors" [topic]
        "Failed object store delete requests. The broker retries them.";
    Uncleanable Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" [logDirectory]
        "Corrupt logs skipped by the log cleaner.";
    CleanerRead Counter "strandline_log_cleaner_read_bytes" []
        "Bytes read by the log cleaner.";
    CleanerWritten Counter "strandline_log_cleaner_written_bytes" []
        "Bytes retained by the log cleaner.";
    HeldBytes Gauge "strandline_log_held_bytes" []
        "Disk space held by deleted segments that Arrow tables in this process still reference.";
    VolumeSize Gauge "strandline_log_dir_total_bytes" [logDirectory]
        "Size of the data directory's volume.";
    VolumeUsable Gauge "strandline_log_dir_usable_bytes" [logDirectory]
        "Free space on the data directory's volume.";
    VolumeReserve Gauge "strandline_log_dir_reserve_bytes" [logDirectory]
        "Reserved disk space. The node rejects records when free space falls below this value.";
    StrayFolders Gauge "strandline_log_dir_stray_folders" [logDirectory]
        "Directories renamed with a -stray suffix because they do not belong to any partition. An operator must remove them.";
    DamagedReplicas Gauge "strandline_damaged_replicas" []
        "Replicas on this broker that have corrupt or missing records.";
    ReplicaRepairs Counter "strandline_replica_repairs" []
        "Damaged replicas that this broker has set aside to fetch them again.";
    ScrubbedBytes Counter "strandline_scrubbed_bytes" []
        "Bytes verified by the background scrub.";

    // The health of this node.
    Ready Gauge "strandline_node_ready" []
        "1 if /readyz returns 200.";
    Problem Gauge "strandline_node_problem" [cause]
        "1 while the node has the problem named in the cause label, otherwise 0.";
    ClockSkew Gauge "strandline_clock_skew_seconds" []
        "How far the broker's clock is ahead of the cluster's median clock. Negative if it is behind, and 0 if it has no peers.";
    QuorumContactAge Gauge "strandline_quorum_contact_age_seconds" []
        "Time since last contact with the active controller. On the active controller, time since last contact with a majority of voters.";
    MetadataAge Gauge "strandline_metadata_age_seconds" []
        "Time since the node's metadata was last up to date.";
    MetadataLag Gauge "strandline_metadata_lag_entries" []
        "Metadata log entries known to be committed but not yet applied.";
    Voters Gauge "strandline_quorum_voters" []
        "Voters in the metadata quorum.";
    VoterSilence Gauge "strandline_quorum_voter_silence_seconds" [voter]
        "How long a voter has been unresponsive. Reported by the active controller, and by any node that cannot find an active controller.";
    CertificateExpiry Gauge "strandline_certificate_expiry_days" [listener subject]
        "Days until the earliest expiry in the listener's certificate chain, including the CA certificate. Negative after expiry.";

    // Partitions, from their leaders.
    EndOffset Gauge "kafka_topic_partition_current_offset" [topic partition]
        "The offset up to which consumers can read: the high watermark.";
    StartOffset Gauge "kafka_topic_partition_oldest_offset" [topic partition]
        "The first offset of the partition.";
    Leader Gauge "kafka_topic_partition_leader" [topic partition]
        "The leader's broker ID, or -1 if there is no leader.";
    IsPreferred Gauge "kafka_topic_partition_leader_is_preferred" [topic partition]
        "1 if the preferred replica is the leader.";
    Replicas Gauge "kafka_topic_partition_replicas" [topic partition]
        "Number of replicas.";
    InSync Gauge "kafka_topic_partition_in_sync_replica" [topic partition]
        "Number of in-sync replicas.";
    IsUnderReplicated Gauge "kafka_topic_partition_under_replicated_partition" [topic partition]
        "1 if any replica is out of sync.";

    // Iceberg tables, from the brokers that commit them.
    TableLag Gauge "strandline_iceberg_table_lag_seconds" [topic]
        "Time since the Iceberg table was last caught up with the topic's committed records. Normally at most iceberg.target.lag.ms.";

    // Consumer groups, from their coordinators.
    Members Gauge "kafka_consumergroup_members" [consumergroup]
        "Number of members.";
    GroupState Gauge "strandline_consumergroup_state" [consumergroup state]
        "1 for the current state of the group.";
    CommittedOffset Gauge "kafka_consumergroup_current_offset" [consumergroup topic partition]
        "Committed offset. For a share group, the offset of the first record not yet fully processed.";
    CommittedOffsets Gauge "kafka_consumergroup_current_offset_sum" [consumergroup topic]
        "Committed offsets, summed over the topic's partitions.";
    Lag Gauge "kafka_consumergroup_lag" [consumergroup topic partition]
        "Consumer lag in offsets, including transaction markers. For a share group, excludes completed records.";
    LagSum Gauge "kafka_consumergroup_lag_sum" [consumergroup topic]
        "Consumer lag, summed over the topic's partitions.";
    LagSeconds Gauge "kafka_consumergroup_lag_seconds" [consumergroup topic partition]
        "Age of the first record after the committed offset, based on its batch timestamp. 0 if caught up.";
    Groups Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" []
        "Groups that this broker coordinates.";
    GroupOffsets Gauge "kafka_coordinator_group_groupmetadatamanager_numoffsets" []
        "Committed offsets of the groups that this broker coordinates.";
    ShareLocked Gauge "strandline_sharegroup_locked" [consumergroup topic partition]
        "Records locked by share group members. Reported by the leader.";
    ShareGivenUp Counter "strandline_sharegroup_given_up" [consumergroup topic partition]
        "Share group records that were rejected, sent to a dead-letter topic, or dropped after reaching the delivery limit.";

    // Clients that push their metrics to this broker.
    ClientInstances Gauge "kafka_server_client_metrics_instance_count" []
        "Clients that push metrics to this broker or have asked it which metrics to push.";
    ClientInfo Gauge "strandline_client_info" [client_id client_instance_id software attributes]
        "1 for each telemetry client, labeled with its library and attributes, such as group_id=billing.";
    ClientGauge Gauge "strandline_client_gauge" [client_id client_instance_id metric attributes]
        "Latest value of a gauge pushed by a client.";
    ClientCounter Counter "strandline_client_counter" [client_id client_instance_id metric attributes]
        "Running total of a counter that a client pushed to this broker.";
    ClientValuesLeftOut Counter "strandline_client_values_left_out" []
        "Client metric values dropped because they exceeded the limit of 1,000 per client or 20,000 per broker.";

    // The cluster, from the active controller.
    ActiveController Gauge "kafka_controller_kafkacontroller_activecontrollercount" []
        "1 if this node is the active controller. Reported by every node.";
    Brokers Gauge "kafka_brokers" []
        "Number of active (unfenced) brokers.";
    BrokerInfo Gauge "kafka_broker_info" [id address]
        "1 for each active (unfenced) broker, labeled with its ID and first address.";
    ActiveBrokers Gauge "kafka_controller_kafkacontroller_activebrokercount" []
        "Number of active (unfenced) brokers.";
    FencedBrokers Gauge "kafka_controller_kafkacontroller_fencedbrokercount" []
        "Registered brokers that are fenced because they are down or unreachable.";
    ClusterTopics Gauge "kafka_controller_kafkacontroller_globaltopiccount" []
        "Topics in the cluster.";
    ClusterPartitions Gauge "kafka_controller_kafkacontroller_globalpartitioncount" []
        "Partitions in the cluster.";
    TopicPartitions Gauge "kafka_topic_partitions" [topic]
        "Partitions in the topic.";
    MirrorTopic Gauge "strandline_mirror_topic" [topic source state]
        "1 for each mirror topic, labeled with its source cluster ID and state: mirroring (read-only), stopping or stopped.";
    Offline Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" []
        "Leaderless partitions, which are unavailable for reads and writes.";
    Imbalanced Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" []
        "Partitions not led by their preferred replica.";
    Elections Summary "kafka_controller_controllerstats_leaderelectionrateandtimems" []
        "Partition leader elections. Only the count is reported.";
    UncleanElections Counter "kafka_controller_controllerstats_uncleanleaderelections" []
        "Unclean leader elections, which can lose acknowledged records.";

    // The process.
    Build Gauge "strandline_build_info" [version]
        "Always 1, labeled with the broker version.";
    Cpu Counter "process_cpu_seconds" []
        "CPU time of the process, in seconds.";
    Memory Gauge "process_resident_memory_bytes" []
        "Resident memory of the process.";
}

/// Returns the table as Markdown, for the documentation.
pub fn markdown() -> String {
    let mut page = String::from("| Metric | Type | Labels | Description |\n|---|---|---|---|\n");
    for metric in Metric::ALL {
        let MetricDef { name, kind, labels, help: text } = metric.row();
        let suffix = if *kind == MetricType::Counter { "_total" } else { "" };
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        page.push_str(&format!("| `{name}{suffix}` | {kind} | {} | {text} |\n", labels.join(", ")));
    }
    page
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_valid() {
        let mut names = BTreeSet::new();
        for metric in Metric::ALL {
            let MetricDef { name, labels, help: text, .. } = metric.row();
            let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            assert!(names.insert(name), "{name} is in the table twice");
            assert!(is_word(name) && labels.iter().all(|label| is_word(label)), "{name} {labels:?}");
            assert!(!name.ends_with("_total"), "{name}: the suffix of counters is added");
            assert!(text.ends_with('.') && !text.contains(['\\', '"', '\n', '|']), "{name}: {text}");
        }
    }
}
