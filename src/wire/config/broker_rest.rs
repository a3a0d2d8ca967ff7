//! Kafka's broker keys that are not supported yet. Each has one line: name, kind, default, range.
//!
//! They are listed so that any value other than Kafka's default is refused with an error and not silently ignored. A
//! key that becomes supported moves to [`super::broker`].

use Range::{AtLeast, NonEmpty};

use super::key::{Range, not_yet};
use super::value::{Bool, Bytes, Class, Double, Int, IntMs, List, LongBytes, Ms, Text};

not_yet! {
    /// Broker keys that are not supported yet, except those for security.
    Broker TABLE;

    /// The longest pause before a broker asks again whether a transaction has a partition.
    "add.partitions.to.txn.retry.backoff.max.ms" IntMs (100) AtLeast(0);
    /// The pause before a broker asks again whether a transaction has a partition.
    "add.partitions.to.txn.retry.backoff.ms" IntMs (20) AtLeast(1);
    /// A Java class that accepts or refuses changes of configs.
    "alter.config.policy.class.name" Class (null);
    /// The number of samples that measure the speed of moves between log dirs.
    "alter.log.dirs.replication.quota.window.num" Int (11) AtLeast(1);
    /// The length of a sample of the speed of moves between log dirs.
    "alter.log.dirs.replication.quota.window.size.seconds" Int (1) AtLeast(1);
    /// A Java class that computes the quotas of clients.
    "client.quota.callback.class" Class (null);
    "config.providers" List ("");
    /// How long the leader of the quorum collects records before it writes them.
    "controller.quorum.append.linger.ms" IntMs (25) AtLeast(0);
    /// The longest pause of a controller between two elections.
    "controller.quorum.election.backoff.max.ms" IntMs (1_000) AtLeast(0);
    /// How much of the metadata log a node fetches at once.
    "controller.quorum.fetch.max.bytes" Bytes (1_048_576) AtLeast(1);
    /// How much of a metadata snapshot a node fetches at once.
    "controller.quorum.fetch.snapshot.max.bytes" Bytes (1_048_576) AtLeast(1);
    /// How long a controller waits for the response of another one.
    "controller.quorum.request.timeout.ms" IntMs (2_000) AtLeast(0);
    /// The pause before a controller repeats a failed request.
    "controller.quorum.retry.backoff.ms" IntMs (20) AtLeast(0);
    /// How long a broker waits for data on its connection to the controller.
    "controller.socket.timeout.ms" IntMs (30_000);
    /// A Java class that accepts or refuses new topics.
    "create.topic.policy.class.name" Class (null);
    /// After how many completed requests the list of waiting DeleteRecords requests is cleaned.
    "delete.records.purgatory.purge.interval.requests" Int (1);
    /// Listeners that open before the authorizer is ready.
    "early.start.listeners" List (null);
    /// After how many completed requests the list of waiting Fetch requests is cleaned.
    "fetch.purgatory.purge.interval.requests" Int (1_000);
    /// How long the group coordinator collects records before it writes them.
    "group.coordinator.append.linger.ms" IntMs (-1) AtLeast(-1);
    /// Threads for the background work of the group coordinator.
    "group.coordinator.background.threads" Int (2) AtLeast(1);
    /// The largest buffer that the group coordinator keeps for its next write.
    "group.coordinator.cached.buffer.max.bytes" Bytes (1_048_588) AtLeast(524_288);
    /// How often the classes in `kafka.metrics.reporters` report.
    "kafka.metrics.polling.interval.secs" Int (10) AtLeast(1);
    /// Java classes that report the broker's metrics in the older format.
    "kafka.metrics.reporters" List ("");
    /// How full the log cleaner's table of keys may get.
    "log.cleaner.io.buffer.load.factor" Double (0.9);
    /// The memory for the log cleaner's reads and writes.
    "log.cleaner.io.buffer.size" Bytes (524_288) AtLeast(0);
    /// The speed limit of the log cleaner.
    "log.cleaner.io.max.bytes.per.second" Double (f64::MAX);
    /// How long a broker tries to report a failed log dir before it stops.
    "log.dir.failure.timeout.ms" Ms (30_000) AtLeast(1);
    /// The size of a segment of the metadata log.
    "metadata.log.segment.bytes" Bytes (1_073_741_824) AtLeast(8_388_608);
    /// The age at which a segment of the metadata log is closed.
    "metadata.log.segment.ms" Ms (604_800_000);
    /// How often the active controller writes an empty record if nothing changes.
    "metadata.max.idle.interval.ms" IntMs (500) AtLeast(0);
    /// The size above which old segments and snapshots of the metadata log are deleted.
    "metadata.max.retention.bytes" LongBytes (104_857_600);
    /// How long old segments and snapshots of the metadata log are kept.
    "metadata.max.retention.ms" Ms (604_800_000);
    "metric.reporters" List ("org.apache.kafka.common.metrics.JmxReporter");
    "metrics.num.samples" Int (2) AtLeast(1);
    "metrics.recording.level" Text ("INFO");
    "metrics.sample.window.ms" Ms (30_000) AtLeast(1);
    /// Threads that move replicas between log dirs.
    "num.replica.alter.log.dirs.threads" Int (null);
    /// The codec of committed offsets, as a number.
    "offsets.topic.compression.codec" Int (0);
    /// A Java class that determines the user of a connection.
    "principal.builder.class" Class ("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder");
    /// After how many completed requests the list of waiting Produce requests is cleaned.
    "producer.purgatory.purge.interval.requests" Int (1_000);
    /// Java classes that provide algorithms for TLS and authentication.
    "security.providers" Text (null);
    "share.coordinator.append.linger.ms" IntMs (-1) AtLeast(-1);
    "share.coordinator.cached.buffer.max.bytes" Bytes (1_048_588) AtLeast(524_288);
    "share.coordinator.state.topic.compression.codec" Int (0);
    "share.fetch.purgatory.purge.interval.requests" Int (1_000);
    /// The longest time for opening a connection to another node, after failed attempts.
    "socket.connection.setup.timeout.max.ms" Ms (30_000);
    /// How long opening a connection to another node may take.
    "socket.connection.setup.timeout.ms" Ms (10_000);
    "transaction.two.phase.commit.enable" Bool (false);
    /// The largest description that the plug-in of the object store may add to a segment.
    "remote.log.metadata.custom.metadata.max.bytes" Bytes (128) AtLeast(0);
    /// The Java class that records which segments are in the object store.
    "remote.log.metadata.manager.class.name" Text ("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager") NonEmpty;
    /// The files of the class in `remote.log.metadata.manager.class.name`.
    "remote.log.metadata.manager.class.path" Text (null);
    /// The prefix of the configs for the class in `remote.log.metadata.manager.class.name`.
    "remote.log.metadata.manager.impl.prefix" Text ("rlmm.config.") NonEmpty;
    /// The listener that the class in `remote.log.metadata.manager.class.name` connects to.
    "remote.log.metadata.manager.listener.name" Text (null) NonEmpty;
    /// The Java class that writes and reads the object store.
    "remote.log.storage.manager.class.name" Text (null) NonEmpty;
    /// The files of the class in `remote.log.storage.manager.class.name`.
    "remote.log.storage.manager.class.path" Text (null);
    /// The prefix of the configs for the class in `remote.log.storage.manager.class.name`.
    "remote.log.storage.manager.impl.prefix" Text ("rsm.config.") NonEmpty;
}
