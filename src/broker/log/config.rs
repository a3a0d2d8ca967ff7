//! The part of a topic's configuration that a log uses.
//!
//! [`LogConfig`] is a plain value. The layer that resolves topic configuration builds it, and replaces it whenever the
//! configuration changes. Names and defaults match Kafka's topic config keys.

use strandline_common::ids::Timestamp;
use strandline_record::{Compression, TimestampType};

/// The configuration of one partition's log. All sizes are in bytes, all times in milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is closed before it grows past this.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment is closed when its first record is older than this.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: up to this much is subtracted from `segment.ms`, so that not all partitions roll at once.
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`: a segment is closed when its offset or time index is this large.
    pub segment_index_bytes: usize,
    /// `index.interval.bytes`: the number of log bytes between index entries.
    pub index_interval_bytes: usize,
    /// `retention.bytes`: old segments are deleted while the log exceeds this size. `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`: a segment is deleted when its newest record is older than this. `None` means no limit.
    pub retention_ms: Option<i64>,
    /// `max.message.bytes`: the size limit of a batch.
    pub max_message_bytes: usize,
    /// Whether `cleanup.policy` contains `delete`, which enables retention.
    pub delete: bool,
    /// Whether `cleanup.policy` contains `compact`, which keeps the latest record for each key and rejects records
    /// without a key.
    pub compact: bool,
    /// `min.cleanable.dirty.ratio`: how much of the log must be uncompacted before it is compacted.
    pub min_cleanable_dirty_ratio: f64,
    /// `delete.retention.ms`: how long a tombstone is kept after its key was compacted.
    pub delete_retention_ms: i64,
    /// `min.compaction.lag.ms`: records younger than this are not compacted.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`: a log with an uncompacted record older than this is compacted regardless of its dirty
    /// ratio.
    pub max_compaction_lag_ms: i64,
    /// `message.timestamp.type`: whether records carry the producer's timestamp or the log append time.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far in the past a producer's timestamp may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far in the future a producer's timestamp may be.
    pub timestamp_after_max_ms: i64,
    /// `compression.type` and its level. `None` means `producer`: batches keep their original compression.
    pub compression: Option<Compression>,
    /// `write.caching`: records may be acknowledged before they are stored.
    pub write_caching: bool,
    /// Whether `write_caching` also applies to transactions, because their coordinator caches its log too. A coordinator
    /// that has durably ended a transaction would never replace its lost records or markers.
    pub caches_transactions: bool,
    /// Whether `acks=1` waits only for the leader, as in Kafka. Only the `write.caching` config enables this, whereas a
    /// temporary cluster always sets `write_caching`.
    pub acknowledges_unreplicated: bool,
    /// `flush.messages`: with `write_caching`, acknowledgements wait once this many records are unstored.
    pub flush_messages: i64,
    /// `flush.ms`: with `write_caching`, how long a record may remain unstored.
    pub flush_ms: i64,
    /// `file.delete.delay.ms`: how long the files of a removed segment are kept as `.deleted`.
    pub file_delete_delay_ms: i64,
    /// Set if `remote.storage.enable` is on, in which case closed segments are uploaded to the object store.
    pub tiered: Option<TieringConfig>,
    /// The cluster id from `mirror.source`, unless `mirror.state` is `stopped`. While set, only a mirror may append.
    pub mirror_of: Option<String>,
    /// Whether `mirror.state` is `stopping`, in which case mirrored appends are rejected too.
    pub is_mirror_stopping: bool,
    /// Whether `confluent.key.schema.validation` or `confluent.value.schema.validation` is on. The Produce handler
    /// enforces them.
    pub validates_schemas: bool,
    /// `producer.id.expiration.ms` (a broker key): how long the state of an inactive producer is kept.
    pub producer_id_expiration_ms: i64,
}

/// The size and age limits for local segments. `None` means no limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalRetention {
    pub(crate) bytes: Option<u64>,
    pub(crate) ms: Option<i64>,
}

/// Tiered storage settings. For a tiered log, `retention.*` applies to the local and remote segments combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TieringConfig {
    /// `local.retention.bytes`: uploaded segments are deleted locally while the local log exceeds this size. `None`
    /// means no limit.
    pub local_bytes: Option<u64>,
    /// `local.retention.ms`: an uploaded segment is deleted locally when its newest record is older than this. `None`
    /// means no limit.
    pub local_ms: Option<i64>,
    /// `remote.copy.lag.bytes`: a segment is uploaded once this many newer bytes follow it. `None` delays the upload as
    /// long as `local_bytes` allows.
    pub copy_lag_bytes: Option<u64>,
    /// `remote.copy.lag.ms`: a segment is uploaded once its newest record is this old. `None` delays the upload as long
    /// as `local_ms` allows.
    pub copy_lag_ms: Option<i64>,
    /// `remote.log.copy.disable`: stops further uploads.
    pub copy_disabled: bool,
}

impl Default for LogConfig {
    /// Kafka's defaults.
    fn default() -> LogConfig {
        const DAY_MS: Timestamp = 24 * 60 * 60 * 1000;
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * DAY_MS,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            retention_bytes: None,
            retention_ms: Some(7 * DAY_MS),
            max_message_bytes: 1_048_588,
            delete: true,
            compact: false,
            min_cleanable_dirty_ratio: 0.5,
            delete_retention_ms: DAY_MS,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 60 * 60 * 1000,
            compression: None,
            write_caching: true,
            caches_transactions: true,
            acknowledges_unreplicated: false,
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            file_delete_delay_ms: 60_000,
            tiered: None,
            mirror_of: None,
            is_mirror_stopping: false,
            validates_schemas: false,
            producer_id_expiration_ms: DAY_MS,
        }
    }
}

impl LogConfig {
    /// The maximum age of the active segment. The active segment is not compacted, so a compacted log also rolls after
    /// `max.compaction.lag.ms`.
    pub(crate) fn max_segment_ms(&self) -> i64 {
        if self.compact { self.segment_ms.min(self.max_compaction_lag_ms) } else { self.segment_ms }
    }

    /// Returns whether the log is compacted and `max.compaction.lag.ms` is set.
    pub fn has_compaction_deadline(&self) -> bool {
        self.compact && self.max_compaction_lag_ms < i64::MAX
    }

    /// Returns whether a record with this timestamp has waited for compaction for longer than `max.compaction.lag.ms`.
    pub fn is_compaction_overdue(&self, timestamp: i64, now: i64) -> bool {
        self.has_compaction_deadline() && timestamp < now.saturating_sub(self.max_compaction_lag_ms)
    }

    /// Returns the size and age limits for local segments.
    pub(crate) fn local_retention(&self) -> LocalRetention {
        match &self.tiered {
            Some(tiering) => LocalRetention { bytes: tiering.local_bytes, ms: tiering.local_ms },
            None => LocalRetention { bytes: self.retention_bytes, ms: self.retention_ms },
        }
    }

    /// The length of a segment's memory map, which is the maximum size of its file.
    pub(crate) fn map_len(&self) -> u64 {
        self.segment_bytes.clamp(1, i32::MAX as u64)
    }
}
