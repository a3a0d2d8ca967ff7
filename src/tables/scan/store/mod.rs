//! A scan source that reads a topic directly from an object store, without contacting a broker.
//!
//! The partition state lists each segment's offsets and timestamps, so segments outside the scan are never opened. The
//! `cursor` module reads the remaining segments.
//!
//! The calls block, so they must not be made on the runtime's own threads.

mod cursor;
pub mod data_dir;
pub mod joined;
#[cfg(test)]
mod tests;
mod tiered;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_log::SkipSearch;
use strandline_tiered::files::{RemoteSegmentStore, RemoteStorageError};
use strandline_tiered::object::SegmentFooter;
use strandline_tiered::remote_log::{RemoteLog, SegmentReader};
use strandline_tiered::state::{RemoteLogState, RemoteSegment};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::source::{PartitionCursor, PartitionOffsetRange, ScanSource};
use crate::{ScanError, SkippableOffsets};
use cursor::ObjectStoreCursor;

/// A topic in an object store.
#[derive(Clone)]
pub struct ObjectStoreSource {
    files: RemoteSegmentStore,
    runtime: Handle,
    topic: Arc<str>,
    topic_id: Uuid,
    partitions: Arc<BTreeMap<i32, RemoteLogState>>,
    /// Cached segment footers, by object name.
    footers: Arc<Mutex<HashMap<String, Arc<SegmentFooter>>>>,
}

impl fmt::Debug for ObjectStoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectStoreSource").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl ObjectStoreSource {
    /// Creates the source from the states of a topic's partitions. Requests are sent on `runtime`.
    pub fn new(
        files: RemoteSegmentStore,
        runtime: Handle,
        topic: &str,
        topic_id: Uuid,
        partitions: BTreeMap<i32, RemoteLogState>,
    ) -> ObjectStoreSource {
        let partitions = Arc::new(partitions);
        let tails = Arc::default();
        ObjectStoreSource { files, runtime, topic: topic.into(), topic_id, partitions, footers: tails }
    }

    /// Returns the remote log state of each partition.
    pub fn partitions(&self) -> &BTreeMap<i32, RemoteLogState> {
        &self.partitions
    }

    fn scan_error(&self, partition: i32, error: &RemoteStorageError) -> ScanError {
        let name = TopicPartition::new(&*self.topic, partition);
        if error.is_missing() {
            ScanError::Removed { partition: name }
        } else {
            ScanError::Store(format!("{name}: {error}"))
        }
    }
}

impl SegmentReader for ObjectStoreSource {
    fn bytes<'a>(
        &'a self,
        segment: &'a RemoteSegment,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, RemoteStorageError>> {
        self.files.bytes(segment, range)
    }

    fn tail<'a>(&'a self, segment: &'a RemoteSegment) -> BoxFuture<'a, Result<Arc<SegmentFooter>, RemoteStorageError>> {
        Box::pin(async move {
            if let Some(known) = self.footers.lock().get(&segment.object) {
                return Ok(known.clone());
            }
            let tail = Arc::new(self.files.tail(segment).await?);
            self.footers.lock().insert(segment.object.clone(), tail.clone());
            Ok(tail)
        })
    }
}

impl ScanSource for ObjectStoreSource {
    fn topic(&self) -> &str {
        &self.topic
    }

    fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    fn bounds(&self, _: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        // Only records of completed transactions are uploaded, so both isolation levels have the same bounds.
        let range = |(partition, state): (&i32, &RemoteLogState)| {
            let end = state.end().unwrap_or(state.log_start);
            PartitionOffsetRange { partition: *partition, start: state.log_start.min(end), end }
        };
        Ok(self.partitions.iter().map(range).collect())
    }

    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError> {
        let spawn_lookup = |partition: &i32| {
            let this = self.clone();
            let partition = *partition;
            self.runtime.spawn(async move {
                let Some(state) = this.partitions.get(&partition) else { return Ok((partition, None)) };
                let found = RemoteLog { state, reader: &this }.find_time(timestamp, state.log_start).await;
                found.map(|found| (partition, found)).map_err(|error| this.scan_error(partition, &error))
            })
        };
        let lookups: Vec<JoinHandle<_>> = partitions.iter().map(spawn_lookup).collect();

        let mut offsets = BTreeMap::new();
        for found in lookups {
            let (partition, found) =
                self.runtime.block_on(found).map_err(|error| ScanError::Store(error.to_string()))??;
            offsets.extend(found.map(|found| (partition, found.offset)));
        }
        Ok(offsets)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> Result<SkippableOffsets, ScanError> {
        let spawn_lookup = |range: &PartitionOffsetRange| {
            let this = self.clone();
            let partition = range.partition;
            let search = SkipSearch::new(range.start..range.end, times.clone());
            self.runtime.spawn(async move {
                let Some(state) = this.partitions.get(&partition) else { return (partition, Vec::new()) };
                // If a footer cannot be read, the scan reads the segments, and reports the error if it persists.
                (partition, RemoteLog { state, reader: &this }.skippable_offsets(search).await.unwrap_or_default())
            })
        };
        let lookups: Vec<JoinHandle<_>> = ranges.iter().map(spawn_lookup).collect();

        let mut skippable = SkippableOffsets::new();
        for lookup in lookups {
            let (partition, found) =
                self.runtime.block_on(lookup).map_err(|error| ScanError::Store(error.to_string()))?;
            skippable.insert(partition, found);
        }
        Ok(skippable)
    }

    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError> {
        Ok(Box::new(ObjectStoreCursor::new(self.clone(), range, read_committed)))
    }
}
