//! The part of a topic's configuration that a log uses.
//!
//! It is a plain value. The layer that resolves the topic's configuration creates it, and replaces it as a whole when
//! the configuration changes. Names and defaults are those of Kafka's topic keys.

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
    /// `index.interval.bytes`: how many bytes of log there are between two index entries.
    pub index_interval_bytes: usize,
    /// `retention.bytes`: old segments are deleted while the log is larger. `None`: no limit.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`: segments whose newest record is older are deleted. `None`: no limit.
    pub retention_ms: Option<i64>,
    /// `max.message.bytes`: the size limit of a batch.
    pub max_message_bytes: usize,
    /// `cleanup.policy` contains `delete`: retention applies.
    pub delete: bool,
    /// `cleanup.policy` contains `compact`: the last record of each key is kept, and a record without a key is
    /// rejected.
    pub compact: bool,
    /// `min.cleanable.dirty.ratio`: how much of the log must be uncompacted before it is compacted.
    pub min_cleanable_dirty_ratio: f64,
    /// `delete.retention.ms`: how long a tombstone is kept after its key was compacted.
    pub delete_retention_ms: i64,
    /// `min.compaction.lag.ms`: records younger than this are not compacted.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`: a log with an uncompacted record older than this is compacted whatever its ratio.
    pub max_compaction_lag_ms: i64,
    /// `message.timestamp.type`: whether a record has the producer's timestamp or the append time.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far in the past a producer's timestamp may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far in the future.
    pub timestamp_after_max_ms: i64,
    /// `compression.type`, with its level. `None` is `producer`: batches keep their compression.
    pub compression: Option<Compression>,
    /// `flush.messages`: the log is synced after this many appended records.
    pub flush_messages: i64,
    /// `flush.ms`: the log is synced when the last sync is longer ago than this.
    pub flush_ms: i64,
    /// `file.delete.delay.ms`: how long the files of a removed segment are kept as `.deleted`.
    pub file_delete_delay_ms: i64,
    /// `remote.storage.enable`: closed segments are copied to the object store. `None`: they are not.
    pub tiered: Option<TieringConfig>,
    /// The cluster id in `mirror.source`, until `mirror.state` is `stopped`: only a mirror may append.
    pub mirror_of: Option<String>,
    /// Whether `mirror.state` is `stopping`: not even a mirror may append.
    pub is_mirror_stopping: bool,
    /// `producer.id.expiration.ms` (a broker key): how long the state of an inactive producer is kept.
    pub producer_id_expiration_ms: i64,
}

/// The configuration of a log whose remote segments are in the object store. `retention.*` then applies to both parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TieringConfig {
    /// `local.retention.bytes`: copied segments are deleted from this disk while the local part is larger. `None`: no
    /// limit.
    pub local_bytes: Option<u64>,
    /// `local.retention.ms`: copied segments whose newest record is older are deleted from this disk. `None`: no limit.
    pub local_ms: Option<i64>,
    /// `remote.copy.lag.bytes`: a segment is copied when there is this much newer data. `None`: as late as
    /// `local_bytes` allows.
    pub copy_lag_bytes: Option<u64>,
    /// `remote.copy.lag.ms`: a segment is copied when its newest record is this old. `None`: as late as `local_ms`
    /// allows.
    pub copy_lag_ms: Option<i64>,
    /// `remote.log.copy.disable`: no more segments are copied.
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
            flush_messages: i64::MAX,
            flush_ms: i64::MAX,
            file_delete_delay_ms: 60_000,
            tiered: None,
            mirror_of: None,
            is_mirror_stopping: false,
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

    /// Returns the limits for the part of the log on this disk: its size in bytes, and the age of its records.
    pub(crate) fn local_retention(&self) -> (Option<u64>, Option<i64>) {
        match &self.tiered {
            Some(tiering) => (tiering.local_bytes, tiering.local_ms),
            None => (self.retention_bytes, self.retention_ms),
        }
    }

    /// The maximum size of a segment's file, and so the length of its map.
    pub(crate) fn map_len(&self) -> u64 {
        self.segment_bytes.clamp(1, i32::MAX as u64)
    }
}
