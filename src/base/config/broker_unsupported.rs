//! Kafka broker keys that are not supported yet, one per line: name, type, default and range.
//!
//! They are listed so that any value other than Kafka's default is rejected rather than silently ignored. A key that
//! becomes supported moves to [`super::broker`].

use ValidRange::{AtLeast, NonEmpty};

use super::key::{ValidRange, not_yet};
use super::value::{Bool, Bytes, Class, Double, Int, IntMs, List, LongBytes, Ms, Text};

not_yet! {
    /// Broker keys that are not supported yet, except those for security.
    Broker TABLE;

    /// Maximum retry backoff for adding a partition to a transaction.
    "add.partitions.to.txn.retry.backoff.max.ms" IntMs (100) AtLeast(0);
    /// Initial retry backoff for adding a partition to a transaction.
    "add.partitions.to.txn.retry.backoff.ms" IntMs (20) AtLeast(1);
    /// Java class that validates config changes.
    "alter.config.policy.class.name" Class (null);
    /// Number of quota samples for log directory moves.
    "alter.log.dirs.replication.quota.window.num" Int (11) AtLeast(1);
    /// Duration of each quota sample for log directory moves.
    "alter.log.dirs.replication.quota.window.size.seconds" Int (1) AtLeast(1);
    /// Java class that computes client quotas.
    "client.quota.callback.class" Class (null);
    "config.providers" List ("");
    /// How long the quorum leader batches writes.
    "controller.quorum.append.linger.ms" IntMs (25) AtLeast(0);
    /// Maximum backoff between elections.
    "controller.quorum.election.backoff.max.ms" IntMs (1_000) AtLeast(0);
    /// Maximum size of a metadata log fetch.
    "controller.quorum.fetch.max.bytes" Bytes (1_048_576) AtLeast(1);
    /// Maximum size of a metadata snapshot fetch.
    "controller.quorum.fetch.snapshot.max.bytes" Bytes (1_048_576) AtLeast(1);
    /// Timeout for requests between controllers.
    "controller.quorum.request.timeout.ms" IntMs (2_000) AtLeast(0);
    /// Retry backoff for requests between controllers.
    "controller.quorum.retry.backoff.ms" IntMs (20) AtLeast(0);
    /// Socket timeout for controller connections.
    "controller.socket.timeout.ms" IntMs (30_000);
    /// Java class that validates new topics.
    "create.topic.policy.class.name" Class (null);
    /// Purge interval for the DeleteRecords purgatory.
    "delete.records.purgatory.purge.interval.requests" Int (1);
    /// Listeners that open before the authorizer is ready.
    "early.start.listeners" List (null);
    /// Purge interval for the Fetch purgatory.
    "fetch.purgatory.purge.interval.requests" Int (1_000);
    /// How long the group coordinator batches writes.
    "group.coordinator.append.linger.ms" IntMs (-1) AtLeast(-1);
    /// Background threads for the group coordinator.
    "group.coordinator.background.threads" Int (2) AtLeast(1);
    /// Maximum size of the group coordinator's reusable write buffer.
    "group.coordinator.cached.buffer.max.bytes" Bytes (1_048_588) AtLeast(524_288);
    /// Polling interval for `kafka.metrics.reporters`.
    "kafka.metrics.polling.interval.secs" Int (10) AtLeast(1);
    /// Java classes that report legacy broker metrics.
    "kafka.metrics.reporters" List ("");
    /// Load factor of the log cleaner's deduplication buffer.
    "log.cleaner.io.buffer.load.factor" Double (0.9);
    /// I/O buffer size for the log cleaner.
    "log.cleaner.io.buffer.size" Bytes (524_288) AtLeast(0);
    /// I/O rate limit for the log cleaner.
    "log.cleaner.io.max.bytes.per.second" Double (f64::MAX);
    /// How long a broker tries to report a failed log directory before stopping.
    "log.dir.failure.timeout.ms" Ms (30_000) AtLeast(1);
    /// Segment size of the metadata log.
    "metadata.log.segment.bytes" Bytes (1_073_741_824) AtLeast(8_388_608);
    /// Time after which the metadata log rolls.
    "metadata.log.segment.ms" Ms (604_800_000);
    /// How often an idle controller writes a no-op record.
    "metadata.max.idle.interval.ms" IntMs (500) AtLeast(0);
    /// Retention size for metadata segments and snapshots.
    "metadata.max.retention.bytes" LongBytes (104_857_600);
    /// Retention time for metadata segments and snapshots.
    "metadata.max.retention.ms" Ms (604_800_000);
    "metric.reporters" List ("org.apache.kafka.common.metrics.JmxReporter");
    "metrics.num.samples" Int (2) AtLeast(1);
    "metrics.recording.level" Text ("INFO");
    "metrics.sample.window.ms" Ms (30_000) AtLeast(1);
    /// Threads that move replicas between log directories.
    "num.replica.alter.log.dirs.threads" Int (null);
    /// Compression codec ID for the offsets topic.
    "offsets.topic.compression.codec" Int (0);
    /// Java class that determines a connection's principal.
    "principal.builder.class" Class ("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder");
    /// Purge interval for the Produce purgatory.
    "producer.purgatory.purge.interval.requests" Int (1_000);
    /// Additional Java security providers.
    "security.providers" Text (null);
    /// How long the share coordinator batches writes.
    "share.coordinator.append.linger.ms" IntMs (-1) AtLeast(-1);
    /// Maximum size of the share coordinator's reusable write buffer.
    "share.coordinator.cached.buffer.max.bytes" Bytes (1_048_588) AtLeast(524_288);
    /// Compression codec ID for the share state topic.
    "share.coordinator.state.topic.compression.codec" Int (0);
    /// Purge interval for the ShareFetch purgatory.
    "share.fetch.purgatory.purge.interval.requests" Int (1_000);
    /// Maximum connection timeout after repeated failures.
    "socket.connection.setup.timeout.max.ms" Ms (30_000);
    /// Timeout for connecting to another node.
    "socket.connection.setup.timeout.ms" Ms (10_000);
    "transaction.two.phase.commit.enable" Bool (false);
    /// Maximum size of plugin metadata per remote segment.
    "remote.log.metadata.custom.metadata.max.bytes" Bytes (128) AtLeast(0);
    /// Java class that tracks remote segments.
    "remote.log.metadata.manager.class.name" Text ("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager") NonEmpty;
    /// Class path for the remote metadata manager.
    "remote.log.metadata.manager.class.path" Text (null);
    /// Config prefix for the remote metadata manager.
    "remote.log.metadata.manager.impl.prefix" Text ("rlmm.config.") NonEmpty;
    /// Listener used by the remote metadata manager.
    "remote.log.metadata.manager.listener.name" Text (null) NonEmpty;
    /// Java class that accesses the object store.
    "remote.log.storage.manager.class.name" Text (null) NonEmpty;
    /// Class path for the remote storage manager.
    "remote.log.storage.manager.class.path" Text (null);
    /// Config prefix for the remote storage manager.
    "remote.log.storage.manager.impl.prefix" Text ("rsm.config.") NonEmpty;
}
