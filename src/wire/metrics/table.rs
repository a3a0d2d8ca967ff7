//! The table of all metrics. The text format, the documentation and the table in Python follow from it.
//!
//! The names are those that dashboards for Apache Kafka use: the JMX exporter of Prometheus makes them from Kafka's
//! MBeans, and kafka_exporter has those that begin with `kafka_topic_`, `kafka_broker` and `kafka_consumergroup_`, except
//! the lag in seconds. Metrics that neither of them has begin with `strandline_`. Prometheus shows each text alone, so a
//! text does not refer to another row.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A number that only increases until the broker restarts.
    Counter,
    /// A number that may decrease.
    Gauge,
    /// Quantiles, a sum and a count.
    Summary,
    /// Buckets, a sum and a count.
    Histogram,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Summary => "summary",
            Kind::Histogram => "histogram",
        })
    }
}

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The name, without the suffix `_total` of counters.
    pub name: &'static str,
    /// The type.
    pub kind: Kind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub text: &'static str,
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

            /// Returns its row of the table.
            pub const fn row(self) -> &'static Row {
                match self {
                    $(Metric::$metric => {
                        &Row { name: $name, kind: Kind::$kind, labels: &[$(stringify!($label)),*], text: $text }
                    })+
                }
            }
        }
    };
}

metrics! {
    // Requests.
    Requests Counter "kafka_network_requestmetrics_requests" [request version]
        "Requests. Fetch includes FetchConsumer and FetchFollower.";
    RequestErrors Counter "kafka_network_requestmetrics_errors" [request error]
        "Errors in responses. One response may have an error for each partition.";
    RequestTime Summary "kafka_network_requestmetrics_totaltimems" [request]
        "Time from the arrival of a request until its response was ready, in milliseconds.";
    RequestQueueTime Summary "kafka_network_requestmetrics_requestqueuetimems" [request]
        "The part of totaltimems before the broker began, because earlier requests of the connection were in progress.";
    RequestLocalTime Summary "kafka_network_requestmetrics_localtimems" [request]
        "The part of totaltimems in which the broker worked on the request.";
    RequestRemoteTime Summary "kafka_network_requestmetrics_remotetimems" [request]
        "The part of totaltimems in which the request waited: for followers, new records, members of a group or the disk.";
    RequestThrottleTime Summary "kafka_network_requestmetrics_throttletimems" [request]
        "Time for which a connection was not read after a request, because the client was over its quota, in milliseconds.";
    RequestDuration Histogram "strandline_request_duration_seconds" [request]
        "Time from the arrival of a request until its response was ready. Quantiles over several brokers can be computed from it.";

    // Topics.
    MessagesIn Counter "kafka_server_brokertopicmetrics_messagesin" [topic]
        "Records that were appended to partitions that this broker leads.";
    BytesIn Counter "kafka_server_brokertopicmetrics_bytesin" [topic]
        "Bytes of records that were appended to partitions that this broker leads, as they were sent.";
    BytesOut Counter "kafka_server_brokertopicmetrics_bytesout" [topic]
        "Bytes of records that were sent to consumers.";
    ReplicationBytesIn Counter "kafka_server_brokertopicmetrics_replicationbytesin" [topic]
        "Bytes of records that this broker fetched from leaders.";
    ReplicationBytesOut Counter "kafka_server_brokertopicmetrics_replicationbytesout" [topic]
        "Bytes of records that were sent to followers.";
    ProduceRequests Counter "kafka_server_brokertopicmetrics_totalproducerequests" [topic]
        "Produce requests, once for each partition in them.";
    FailedProduceRequests Counter "kafka_server_brokertopicmetrics_failedproducerequests" [topic]
        "Produce requests that failed, once for each partition, unless another broker has become the leader.";
    FetchRequests Counter "kafka_server_brokertopicmetrics_totalfetchrequests" [topic]
        "Fetch requests of consumers, once for each partition in them.";
    FailedFetchRequests Counter "kafka_server_brokertopicmetrics_failedfetchrequests" [topic]
        "Fetch requests of consumers that failed, once for each partition, unless another broker has become the leader.";

    // Connections.
    Connections Gauge "kafka_server_socket_server_metrics_connection_count" [listener]
        "Open connections.";
    ConnectionsCreated Counter "kafka_server_socket_server_metrics_connection_creation" [listener]
        "Connections that were accepted.";

    // The replicas on this broker.
    Partitions Gauge "kafka_server_replicamanager_partitioncount" []
        "Partitions that have a replica on this broker.";
    Leaders Gauge "kafka_server_replicamanager_leadercount" []
        "Partitions that this broker leads.";
    UnderReplicated Gauge "kafka_server_replicamanager_underreplicatedpartitions" []
        "Partitions that this broker leads, and of which not all replicas are in sync.";
    UnderMinIsr Gauge "kafka_server_replicamanager_underminisrpartitioncount" []
        "Partitions that this broker leads, with fewer in-sync replicas than min.insync.replicas: they accept no records with acks=all.";
    AtMinIsr Gauge "kafka_server_replicamanager_atminisrpartitioncount" []
        "Partitions that this broker leads, with exactly as many in-sync replicas as min.insync.replicas.";
    Reassigning Gauge "kafka_server_replicamanager_reassigningpartitions" []
        "Partitions that this broker leads, and whose replicas are being moved.";
    IsrShrinks Counter "kafka_server_replicamanager_isrshrinks" []
        "How often replicas left the ISR of a partition that this broker leads.";
    IsrExpands Counter "kafka_server_replicamanager_isrexpands" []
        "How often replicas joined the ISR of a partition that this broker leads.";
    AppendStalls Counter "strandline_append_stalls" []
        "Appends that took more than 50 ms. The log says what each has waited for.";
    SyncStalls Counter "strandline_sync_stalls" []
        "Syncs of closed segments that took more than 50 ms. The disk may have served nothing else meanwhile.";
    RequestStalls Counter "strandline_request_stalls" []
        "How often a request kept a thread for more than 50 ms at a time. The log names its API.";

    // Logs.
    LogSize Gauge "kafka_log_log_size" [topic partition]
        "Size of the partition's log on this broker, in bytes.";
    LogSegments Gauge "kafka_log_log_numlogsegments" [topic partition]
        "Number of segments of the partition's log on this broker.";
    LogStart Gauge "kafka_log_log_logstartoffset" [topic partition]
        "First offset of the partition's log on this broker.";
    LogEnd Gauge "kafka_log_log_logendoffset" [topic partition]
        "Offset of the next record in the partition's log on this broker.";
    RemoteLogSize Gauge "kafka_server_brokertopicmetrics_remotelogsizebytes" [topic partition]
        "Size of the partition's segments in the object store, in bytes, from its leader.";
    RemoteCopyLag Gauge "kafka_server_brokertopicmetrics_remotecopylagbytes" [topic partition]
        "Size of the closed segments that are not in the object store yet, in bytes, from the leader.";
    RemoteDeleteLag Gauge "kafka_server_brokertopicmetrics_remotedeletelagsegments" [topic partition]
        "Number of objects that must still be deleted from the object store, from the leader.";
    RemoteCopyBytes Counter "kafka_server_brokertopicmetrics_remotecopybytes" [topic]
        "Bytes of records that were copied to the object store.";
    RemoteCopies Counter "kafka_server_brokertopicmetrics_remotecopyrequests" [topic]
        "Segments that were copied to the object store, with failed uploads.";
    RemoteCopyErrors Counter "kafka_server_brokertopicmetrics_remotecopyerrors" [topic]
        "Uploads to the object store that failed. They are repeated.";
    RemoteFetchBytes Counter "kafka_server_brokertopicmetrics_remotefetchbytes" [topic]
        "Bytes that were read from the object store.";
    RemoteFetches Counter "kafka_server_brokertopicmetrics_remotefetchrequests" [topic]
        "Reads from the object store. Records in the cache need none.";
    RemoteFetchErrors Counter "kafka_server_brokertopicmetrics_remotefetcherrors" [topic]
        "Reads from the object store that failed.";
    RemoteDeletes Counter "kafka_server_brokertopicmetrics_remotedeleterequests" [topic]
        "Deletions in the object store, each of one or more objects.";
    RemoteDeleteErrors Counter "kafka_server_brokertopicmetrics_remotedeleteerrors" [topic]
        "Deletions in the object store that failed. They are repeated.";
    Uncleanable Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" [logDirectory]
        "Logs that the log cleaner skips, because they are damaged.";
    CleanerRead Counter "strandline_log_cleaner_read_bytes" []
        "Bytes that the log cleaner has read.";
    CleanerWritten Counter "strandline_log_cleaner_written_bytes" []
        "Bytes that the log cleaner has kept, of those that it has read.";
    HeldBytes Gauge "strandline_log_held_bytes" []
        "Bytes of deleted segments whose disk space is not free yet, because tables in this process still use them.";
    VolumeSize Gauge "strandline_log_dir_total_bytes" [logDirectory]
        "Size of the volume with the log dir.";
    VolumeUsable Gauge "strandline_log_dir_usable_bytes" [logDirectory]
        "Free space of the volume with the log dir.";
    VolumeReserve Gauge "strandline_log_dir_reserve_bytes" [logDirectory]
        "The free space below which the node refuses records.";
    StrayFolders Gauge "strandline_log_dir_stray_folders" [logDirectory]
        "Folders that were set aside, because they belong to no partition of the cluster. They stay until an operator removes them.";

    // The health of this node.
    Ready Gauge "strandline_node_ready" []
        "1 if /readyz answers with 200.";
    Problem Gauge "strandline_node_problem" [cause]
        "1 while the node has a problem with this cause, otherwise 0.";
    QuorumContactAge Gauge "strandline_quorum_contact_age_seconds" []
        "Time since the node's last contact with the active controller; for that controller, with a majority of the voters.";
    MetadataAge Gauge "strandline_metadata_age_seconds" []
        "Time since the node last had all committed metadata.";
    MetadataLag Gauge "strandline_metadata_lag_entries" []
        "Committed entries of the metadata log that the node knows of, and has not applied.";
    Voters Gauge "strandline_quorum_voters" []
        "Voters of the metadata quorum.";
    VoterSilence Gauge "strandline_quorum_voter_silence_seconds" [voter]
        "How long a voter has left this node's requests unanswered. The active controller reports it, and nodes without one.";
    CertificateExpiry Gauge "strandline_certificate_expiry_days" [listener subject]
        "Days until the first certificate in the chain of a listener expires, its CA included. It is negative afterwards.";

    // Partitions, from their leaders.
    EndOffset Gauge "kafka_topic_partition_current_offset" [topic partition]
        "The offset up to which consumers can read: the high watermark.";
    StartOffset Gauge "kafka_topic_partition_oldest_offset" [topic partition]
        "The first offset of the partition.";
    Leader Gauge "kafka_topic_partition_leader" [topic partition]
        "The leader's broker id; -1 if there is none.";
    IsPreferred Gauge "kafka_topic_partition_leader_is_preferred" [topic partition]
        "1 if the leader is the first of the replicas.";
    Replicas Gauge "kafka_topic_partition_replicas" [topic partition]
        "Number of replicas.";
    InSync Gauge "kafka_topic_partition_in_sync_replica" [topic partition]
        "Number of in-sync replicas.";
    IsUnderReplicated Gauge "kafka_topic_partition_under_replicated_partition" [topic partition]
        "1 if not all replicas are in sync.";

    // Iceberg tables, from the brokers that commit them.
    TableLag Gauge "strandline_iceberg_table_lag_seconds" [topic]
        "How long ago the Iceberg table of the topic had all committed records. It is up to iceberg.target.lag.ms if all is well.";

    // Consumer groups, from their coordinators.
    Members Gauge "kafka_consumergroup_members" [consumergroup]
        "Number of members.";
    GroupState Gauge "strandline_consumergroup_state" [consumergroup state]
        "1 for the current state of the group.";
    CommittedOffset Gauge "kafka_consumergroup_current_offset" [consumergroup topic partition]
        "The committed offset; for a share group the first offset that is not done.";
    CommittedOffsets Gauge "kafka_consumergroup_current_offset_sum" [consumergroup topic]
        "The sum of the committed offsets of the topic's partitions.";
    Lag Gauge "kafka_consumergroup_lag" [consumergroup topic partition]
        "Number of offsets after the committed one: records, and markers of transactions. For a share group only those that are not done.";
    LagSum Gauge "kafka_consumergroup_lag_sum" [consumergroup topic]
        "Number of offsets after the committed ones, for all partitions of the topic.";
    LagSeconds Gauge "kafka_consumergroup_lag_seconds" [consumergroup topic partition]
        "Age of the first record after the committed offset, by the timestamp of its batch; 0 if there is none.";
    Groups Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" []
        "Groups that this broker coordinates.";
    GroupOffsets Gauge "kafka_coordinator_group_groupmetadatamanager_numoffsets" []
        "Committed offsets of the groups that this broker coordinates.";
    ShareLocked Gauge "strandline_sharegroup_locked" [consumergroup topic partition]
        "Number of records that members of the share group have locked. The partition's leader reports it.";
    ShareGivenUp Counter "strandline_sharegroup_given_up" [consumergroup topic partition]
        "Records that the share group has given up: rejected, delivered too often, or written to a dead-letter topic.";

    // Clients that push their metrics to this broker.
    ClientInstances Gauge "kafka_server_client_metrics_instance_count" []
        "Clients that push their metrics to this broker, or have asked which.";
    ClientInfo Gauge "strandline_client_info" [client_id client_instance_id software attributes]
        "1 for each of these clients, with its library and its own attributes, such as group_id=billing.";
    ClientGauge Gauge "strandline_client_gauge" [client_id client_instance_id metric attributes]
        "The last value that a client has pushed of a metric that may decrease, under the client's own name for it.";
    ClientCounter Counter "strandline_client_counter" [client_id client_instance_id metric attributes]
        "The sum of what a client has pushed to this broker of a metric that only increases, under the client's own name for it.";
    ClientValuesLeftOut Counter "strandline_client_values_left_out" []
        "Pushed values that were not stored, because a broker keeps 1,000 for a client and 20,000 for all.";

    // The cluster, from the active controller.
    ActiveController Gauge "kafka_controller_kafkacontroller_activecontrollercount" []
        "1 if this node is the active controller. All nodes report it.";
    Brokers Gauge "kafka_brokers" []
        "Brokers that are not fenced.";
    BrokerInfo Gauge "kafka_broker_info" [id address]
        "1 for each broker that is not fenced, with its first address.";
    ActiveBrokers Gauge "kafka_controller_kafkacontroller_activebrokercount" []
        "Brokers that are not fenced.";
    FencedBrokers Gauge "kafka_controller_kafkacontroller_fencedbrokercount" []
        "Registered brokers that are fenced, because they do not run or cannot be reached.";
    ClusterTopics Gauge "kafka_controller_kafkacontroller_globaltopiccount" []
        "Topics of the cluster.";
    ClusterPartitions Gauge "kafka_controller_kafkacontroller_globalpartitioncount" []
        "Partitions of the cluster.";
    TopicPartitions Gauge "kafka_topic_partitions" [topic]
        "Partitions of a topic.";
    MirrorTopic Gauge "strandline_mirror_topic" [topic source state]
        "1 for each mirror topic, with the cluster id of its source, and its state: mirroring (read-only), stopping or stopped.";
    Offline Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" []
        "Partitions without a leader: they can be neither written nor read.";
    Imbalanced Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" []
        "Partitions that are not led by the first of their replicas.";
    Elections Summary "kafka_controller_controllerstats_leaderelectionrateandtimems" []
        "Elections of partition leaders. It has only a count.";
    UncleanElections Counter "kafka_controller_controllerstats_uncleanleaderelections" []
        "Elections of a leader that may lack acknowledged records.";

    // The process.
    Build Gauge "strandline_build_info" [version]
        "1, with the version of the broker.";
    Cpu Counter "process_cpu_seconds" []
        "CPU time of the process, in seconds.";
    Memory Gauge "process_resident_memory_bytes" []
        "Resident memory of the process.";
}

/// Returns the table as Markdown, for the documentation.
pub fn markdown() -> String {
    let mut page = String::from("| metric | type | labels | what it measures |\n|---|---|---|---|\n");
    for metric in Metric::ALL {
        let Row { name, kind, labels, text } = metric.row();
        let suffix = if *kind == Kind::Counter { "_total" } else { "" };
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
            let Row { name, labels, text, .. } = metric.row();
            let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            assert!(names.insert(name), "{name} is in the table twice");
            assert!(is_word(name) && labels.iter().all(|label| is_word(label)), "{name} {labels:?}");
            assert!(!name.ends_with("_total"), "{name}: the suffix of counters is added");
            assert!(text.ends_with('.') && !text.contains(['\\', '"', '\n', '|']), "{name}: {text}");
        }
    }
}
