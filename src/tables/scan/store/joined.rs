//! A scan source for a running cluster that reads tiered records directly from the object store, and the rest from the
//! brokers.
//!
//! ```text
//!   log start          local start            log end
//!   |-- object store --|-- brokers -----------|
//! ```
//! The brokers report where each part starts and perform timestamp lookups, so a scan returns the same rows as if it
//! read everything through the brokers. If the store cannot be read, the scan logs a warning and falls back to the
//! brokers.
//!
//! The calls block, so they must not be made on the runtime's own threads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_tiered::files::{RemoteSegmentStore, RemoteStorageError};
use strandline_tiered::names::RemotePartitionDir;
use tokio::runtime::Handle;

use super::ObjectStoreSource;
use crate::source::{
    PartitionCursor, PartitionOffsetRange, RangeReadOptions, RawRecordBatches, ScanSource, SharedScanSource,
    last_batch_end,
};
use crate::{KafkaFetchSource, ScanError, SkippableOffsets};

/// Reads tiered records from the object store, and newer records from the brokers.
#[derive(Debug, Clone)]
pub struct ObjectStoreThenBrokerSource {
    brokers: KafkaFetchSource,
    files: RemoteSegmentStore,
    runtime: Handle,
}

impl ObjectStoreThenBrokerSource {
    /// Combines a topic's broker source with the brokers' object store. No requests are sent.
    pub fn new(brokers: KafkaFetchSource, files: RemoteSegmentStore, runtime: Handle) -> ObjectStoreThenBrokerSource {
        ObjectStoreThenBrokerSource { brokers, files, runtime }
    }

    /// Checks that the store contains the tiered records of the first partition that has any.
    ///
    /// # Errors
    /// [`ScanError::Store`] with the reason that a scan would fall back to the brokers. Also fails if a broker request
    /// fails.
    pub fn check(&self) -> Result<(), ScanError> {
        let read_committed = false;
        let bounds = self.brokers.bounds(read_committed)?;
        match self.brokers.tiered_ranges(&bounds)?.first() {
            Some(tiered) => self.tiered_source(tiered.partition, tiered.end).map(drop),
            None => Ok(()),
        }
    }

    /// Returns a source for the partition's tiered records. Fails unless the store contains the records up to `end`.
    fn tiered_source(&self, partition: i32, end: Offset) -> Result<ObjectStoreSource, ScanError> {
        let topic = self.brokers.topic().to_owned();
        let topic_id = self.brokers.topic_id();
        let cluster_id = self.brokers.cluster_id().unwrap_or_default();
        let name = RemotePartitionDir { cluster_id, topic, topic_id, partition };

        let files = self.files.clone();
        let wanted = name.clone();
        let reading = self.runtime.spawn(async move { files.newest_state(&wanted).await });
        let found = self.runtime.block_on(reading).map_err(|error| ScanError::Store(error.to_string()))?;

        let failed = |reason: &dyn std::fmt::Display| ScanError::Store(format!("{}: {reason}", self.files.url()));
        match found.map_err(|error: RemoteStorageError| failed(&error))? {
            Some((_, state)) if state.end().is_some_and(|stored| stored >= end) => {
                let states = BTreeMap::from([(partition, state)]);
                Ok(ObjectStoreSource::new(self.files.clone(), self.runtime.clone(), &name.topic, topic_id, states))
            }
            _ => Err(failed(&format_args!("{name} does not have all records before offset {end}"))),
        }
    }

    fn warn(&self, partition: i32, error: &ScanError) {
        let partition = TopicPartition::new(self.brokers.topic(), partition);
        // Warnings for this target are shown even in applications that do not use `tracing`.
        tracing::warn!(
            target: "strandline::client",
            %partition,
            %error,
            "a scan reads remote records through the brokers, because the object store could not be read"
        );
    }
}

impl ScanSource for ObjectStoreThenBrokerSource {
    fn topic(&self) -> &str {
        self.brokers.topic()
    }

    fn topic_id(&self) -> Uuid {
        self.brokers.topic_id()
    }

    fn checks_crcs(&self) -> bool {
        self.brokers.checks_crcs()
    }

    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        Some(Arc::new(ObjectStoreThenBrokerSource { brokers: self.brokers.without_crc_checks(), ..self.clone() }))
    }

    fn bounds(&self, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        self.brokers.bounds(read_committed)
    }

    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError> {
        self.brokers.offsets_for_time(partitions, timestamp)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> Result<SkippableOffsets, ScanError> {
        self.brokers.skippable_offsets(ranges, times)
    }

    fn open_concurrent(
        &self,
        ranges: &[PartitionOffsetRange],
        options: RangeReadOptions,
    ) -> Result<Option<Box<dyn PartitionCursor>>, ScanError> {
        if self.brokers.tiered_ranges(ranges)?.is_empty() {
            self.brokers.open_concurrent(ranges, options)
        } else {
            Ok(None)
        }
    }

    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError> {
        // The store may still contain deleted records, so a range that starts among them is left to the brokers, which
        // report the deletion.
        let tiered = self.brokers.tiered_ranges(&[range])?.pop().filter(|tiered| tiered.start <= range.start);

        let mut tiered_cursor = None;
        if let Some(tiered) = tiered
            && range.start < range.end
        {
            let end = tiered.end.min(range.end);
            let tiered_range = PartitionOffsetRange { end, ..range };
            match self.tiered_source(range.partition, end).and_then(|source| source.open(tiered_range, read_committed))
            {
                Ok(cursor) => tiered_cursor = Some(TieredCursor { cursor, end }),
                Err(error) => self.warn(range.partition, &error),
            }
        }
        Ok(Box::new(ObjectStoreThenBrokerCursor {
            source: self.clone(),
            range,
            read_committed,
            tiered: tiered_cursor,
            brokers: None,
        }))
    }
}

/// A cursor over the tiered records before the offset `end`.
struct TieredCursor {
    cursor: Box<dyn PartitionCursor>,
    end: Offset,
}

/// Reads one partition.
struct ObjectStoreThenBrokerCursor {
    source: ObjectStoreThenBrokerSource,
    /// The offsets that remain to be read.
    range: PartitionOffsetRange,
    read_committed: bool,
    tiered: Option<TieredCursor>,
    /// The cursor over the remaining records, opened on first use.
    brokers: Option<Box<dyn PartitionCursor>>,
}

impl PartitionCursor for ObjectStoreThenBrokerCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        while let Some(TieredCursor { cursor, end }) = &mut self.tiered {
            match cursor.next() {
                Ok(Some(chunk)) => {
                    self.range.start = last_batch_end(&chunk.batches).unwrap_or_default().max(self.range.start);
                    return Ok(Some(chunk));
                }
                Ok(None) => self.range.start = self.range.start.max(*end),
                // Fall back to the brokers, which report an error if retention deleted the records.
                Err(error) => self.source.warn(self.range.partition, &error),
            }
            self.tiered = None;
        }
        if self.range.start >= self.range.end {
            return Ok(None);
        }
        match &mut self.brokers {
            Some(cursor) => cursor.next(),
            None => self.brokers.insert(self.source.brokers.open(self.range, self.read_committed)?).next(),
        }
    }
}
