//! Handles a copy's remote segments: a fork shares them, and a snapshot downloads them.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, TryStreamExt};
use strandline_common::checksum::crc32c;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::fs::{FileSystem, OpenMode, remove_if_exists, share_or_copy};
use strandline_log::{AbortedTxn, partition_metadata};
use strandline_tiered::object::CorruptSegment;
use strandline_tiered::topics::RemoteTopicLookupError;
use strandline_tiered::{
    RemoteLog, RemoteLogState, RemotePartitionDir, RemoteSegment, RemoteSegmentStore, RemoteStorageError,
};

use super::assemble::{AssembledLogDir, CopyError};
use super::directory::Reference;

/// The number of partitions to check or adopt concurrently.
const CONCURRENCY: usize = 16;
/// The number of bytes to download per request.
const DOWNLOAD_CHUNK_BYTES: usize = 16 << 20;

fn failed(files: &RemoteSegmentStore) -> impl Fn(RemoteStorageError) -> CopyError {
    |source| RemoteTopicLookupError::Read { url: files.url(), source }.into()
}

/// Returns the error for records that are neither in a log nor in the store.
fn missing(files: &RemoteSegmentStore, name: &RemotePartitionDir, offsets: Range<Offset>) -> CopyError {
    failed(files)(CorruptSegment(format!("{name} lacks the offsets {} to {}", offsets.start, offsets.end - 1)).into())
}

fn segment_path(dir: &Path, base: Offset, suffix: &str) -> PathBuf {
    dir.join(format!("{base:020}.{suffix}"))
}

/// Returns the note about records that were deleted before the snapshot could read them.
pub(super) fn deleted_meanwhile(partition: &TopicPartition, offsets: Range<Offset>) -> String {
    format!(
        "the snapshot lacks the offsets {} to {} of {partition}: retention or DeleteRecords deleted them while it was taken",
        offsets.start,
        offsets.end - 1
    )
}

impl AssembledLogDir {
    /// Checks that the store contains the records that are missing from the local logs of the cluster `origin`.
    ///
    /// # Errors
    /// Reports the first missing offset range, or the store's error.
    pub async fn check_remote_segments(
        &self,
        fs: &dyn FileSystem,
        files: &RemoteSegmentStore,
        origin: &str,
    ) -> Result<(), CopyError> {
        let checks = self.remote_ranges(fs)?.into_iter().filter_map(|(id, offsets)| {
            let topic_id = self.image.topic(&id.topic)?.id;
            let earlier = self.image.origin_of(&id.topic);
            let name = RemotePartitionDir {
                cluster_id: origin.to_owned(),
                topic: id.topic,
                topic_id,
                partition: id.partition,
            };
            let files = files.clone();
            Some(async move {
                let whole_segments = false;
                // A partition with no remote state of its own still uses the segments of its previous incarnation.
                let state = match (files.newest_state(&name).await.map_err(failed(&files))?, earlier) {
                    (Some((_, state)), _) => state,
                    (None, Some(earlier)) => {
                        files.inherited(&name, &earlier, whole_segments).await.map_err(failed(&files))?
                    }
                    (None, None) => RemoteLogState::none(),
                };
                let lacking = state.covered_end().max(offsets.start)..offsets.end;
                if lacking.is_empty() { Ok(()) } else { Err(missing(&files, &name, lacking)) }
            })
        });

        futures_util::stream::iter(checks.collect::<Vec<_>>()).buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Registers the incarnation `cluster_id` as a user of its origin's remote segments, so that the origin does not
    /// delete them. Unless `is_new` is set, a partition that already has a remote state is left unchanged.
    ///
    /// # Errors
    /// [`CopyError::RemoteSegments`].
    pub async fn share_remote_segments(
        &self,
        files: &RemoteSegmentStore,
        cluster_id: &str,
        is_new: bool,
    ) -> Result<(), CopyError> {
        let mut adoptions = Vec::new();
        for topic in self.image.topics() {
            let Some(origin) = self.image.origin_of(&topic.name).filter(|origin| !origin.is_complete) else { continue };
            let origin = std::sync::Arc::new(origin);
            for (partition, _) in (0..).zip(&topic.partitions).filter(|(index, _)| origin.end_of(*index) != Some(0)) {
                let cluster_id = cluster_id.to_owned();
                let origin = origin.clone();
                let files = files.clone();
                let name = RemotePartitionDir { cluster_id, topic: topic.name.clone(), topic_id: topic.id, partition };
                adoptions.push(async move {
                    if is_new || files.newest_state(&name).await?.is_none() {
                        // A new fork also has a local copy of any segment that extends past the cut.
                        files.adopt(&name, &origin, is_new).await?;
                    }
                    Ok(())
                });
            }
        }

        futures_util::stream::iter(adoptions).buffer_unordered(CONCURRENCY).try_collect().await.map_err(failed(files))
    }

    /// Downloads into the logs the records that the cluster `origin` keeps only in the store. Segments that already
    /// exist in the snapshot at `earlier` are shared instead of downloaded.
    ///
    /// # Errors
    /// Fails if the store is unreadable or is missing records, or on file system errors.
    pub async fn download_remote_segments(
        &mut self,
        fs: &dyn FileSystem,
        files: &RemoteSegmentStore,
        origin: &str,
        earlier: Option<&Path>,
    ) -> Result<(), CopyError> {
        for (id, offsets) in self.remote_ranges(fs)? {
            let Some(topic_id) = self.image.topic(&id.topic).map(|topic| topic.id) else { continue };
            let cluster_id = origin.to_owned();
            let topic = id.topic.clone();
            let name = RemotePartitionDir { cluster_id, topic, topic_id, partition: id.partition };
            let earlier = earlier.map(|earlier| earlier.join(id.to_string()));
            let earlier =
                earlier.filter(|dir| matches!(partition_metadata::read(fs, dir), Ok(Some(id)) if id == topic_id));

            let download = Download { fs, files, dir: self.root.join(id.to_string()), earlier_dir: earlier, name };
            let start = download.download_range(offsets.clone()).await?;
            if start > offsets.start {
                self.notes.push(deleted_meanwhile(&id, offsets.start..start));
            }
            if start > 0 {
                self.start_offsets.insert(id, start);
            }
        }
        Ok(())
    }
}

/// The download of one partition.
struct Download<'a> {
    fs: &'a dyn FileSystem,
    files: &'a RemoteSegmentStore,
    name: RemotePartitionDir,
    dir: PathBuf,
    earlier_dir: Option<PathBuf>,
}

impl Download<'_> {
    async fn state(&self) -> Result<RemoteLogState, CopyError> {
        let found = self.files.newest_state(&self.name).await.map_err(failed(self.files))?;
        Ok(found.map(|(_, state)| state).unwrap_or_default())
    }

    /// Downloads the segments that cover `offsets`, and returns the resulting log start offset. Goes newest first,
    /// because retention may concurrently delete the oldest segments.
    async fn download_range(&self, offsets: Range<Offset>) -> Result<Offset, CopyError> {
        let state = self.state().await?;
        let stored_end = state.end().unwrap_or(state.log_start);
        if stored_end < offsets.end {
            return Err(missing(self.files, &self.name, stored_end.max(offsets.start)..offsets.end));
        }

        let mut first = offsets.end;
        let needed = state.segments.iter().filter(|segment| segment.start < offsets.end && segment.end > offsets.start);
        for segment in needed.rev() {
            let segment = RemoteSegment { end: segment.end.min(offsets.end), ..segment.clone() };
            match self.download_segment(&segment).await {
                Ok(()) => first = segment.start,
                Err(error) if self.state().await?.log_start < segment.end => return Err(error),
                // Retention deleted the segment during the download.
                Err(_) => {
                    let path = segment_path(&self.dir, segment.start, "log");
                    remove_if_exists(self.fs, &path).map_err(CopyError::file(&path))?;
                    break;
                }
            }
        }
        Ok(first.max(offsets.start))
    }

    /// Writes a segment and its aborted transaction index. The other indexes are built on demand.
    async fn download_segment(&self, segment: &RemoteSegment) -> Result<(), CopyError> {
        let tail = self.files.tail(segment).await.map_err(failed(self.files))?;
        let path = segment_path(&self.dir, segment.start, "log");
        match self.earlier_file(segment, tail.crc) {
            Some(same) => share_or_copy(self.fs, &same, &path, None).map(drop).map_err(CopyError::file(&path))?,
            None => self.download_batches(segment, &path).await?,
        }

        // If earlier records were deleted, the segment starts partway through its first batch. The file must be named
        // after that batch's base offset.
        let written = super::verify::mapped(self.fs, &path).ok();
        let first = written.and_then(|bytes| Some(strandline_record::batches(&bytes).next()?.ok()?.base_offset()));
        let base = first.map_or(segment.start, |first| first.min(segment.start));
        if base < segment.start {
            self.fs.rename(&path, &segment_path(&self.dir, base, "log")).map_err(CopyError::file(&path))?;
        }

        let ended = tail.aborted.iter().filter(|txn| (segment.start..segment.end).contains(&txn.last_offset));
        let bytes: Vec<u8> = ended.flat_map(AbortedTxn::encode).collect();
        if bytes.is_empty() {
            return Ok(());
        }

        let path = segment_path(&self.dir, base, "txnindex");
        let written =
            self.fs.open(&path, OpenMode::Fresh).and_then(|file| file.write_at(0, &mut [IoSlice::new(&bytes)]));
        written.map_err(CopyError::file(&path))
    }

    /// Returns the earlier snapshot's file if it contains exactly this segment's batches.
    fn earlier_file(&self, segment: &RemoteSegment, crc: u32) -> Option<PathBuf> {
        let path = segment_path(self.earlier_dir.as_ref()?, segment.start, "log");
        let is_whole = strandline_tiered::names::end_of(&segment.object) == Some(segment.end);
        let bytes = super::verify::mapped(self.fs, &path).ok()?;
        (is_whole && bytes.len() as u64 == segment.bytes && crc32c(&bytes) == crc).then_some(path)
    }

    async fn download_batches(&self, segment: &RemoteSegment, path: &Path) -> Result<(), CopyError> {
        let file = self.fs.open(path, OpenMode::Fresh).map_err(CopyError::file(path))?;
        let state = RemoteLogState { segments: vec![segment.clone()], ..RemoteLogState::default() };
        let log = RemoteLog { state: &state, reader: self.files };

        let mut offset = segment.start;
        let mut position = 0;
        let min_one_batch = true;
        while let Some(bytes) =
            log.read(offset, DOWNLOAD_CHUNK_BYTES, min_one_batch).await.map_err(failed(self.files))?
        {
            let last = strandline_record::batches(&bytes).map_while(Result::ok).last();
            offset = last.map_or(segment.end, |batch| batch.next_offset());
            file.write_at(position, &mut [IoSlice::new(&bytes)]).map_err(CopyError::file(path))?;
            position += bytes.len() as u64;
        }

        // A segment that ends in an offset gap can be complete before its end offset is reached.
        if offset < segment.end && position < segment.bytes {
            Err(missing(self.files, &self.name, offset..segment.end))
        } else {
            Ok(())
        }
    }
}

/// Checks that a store contains the records that a snapshot references.
///
/// # Errors
/// Reports the first missing offset range, or the store's error.
pub async fn check_references(files: &RemoteSegmentStore, references: &[Reference]) -> Result<(), CopyError> {
    for Reference { partition: TopicPartition { partition, .. }, offsets, prefix } in references {
        let Some(name) = RemotePartitionDir::from_topic_prefix(prefix, *partition) else { continue };
        let states = files.partitions(&name).await.map_err(failed(files))?;
        let state = files.with_inherited(&states).await.map_err(failed(files))?.remove(partition).unwrap_or_default();

        let first = state.segments.first().map_or(offsets.end, |first| first.start);
        let end = state.end().unwrap_or(0);
        if first.max(state.log_start) > offsets.start {
            return Err(missing(files, &name, offsets.start..first.max(state.log_start).min(offsets.end)));
        }
        if end < offsets.end {
            return Err(missing(files, &name, end..offsets.end));
        }

        let overlapping =
            state.segments.iter().filter(|segment| segment.start < offsets.end && segment.end > offsets.start);
        for segment in overlapping {
            files.check(segment).await.map_err(failed(files))?;
        }
    }
    Ok(())
}
