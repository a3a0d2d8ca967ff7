//! Opens a topic in a data directory without a broker. Every reachable record is readable, and the rest are reported in
//! notes.
//!
//! A data directory in an object store keeps its remote segments under `URL/store` by default. Any other location is
//! recorded only in the broker's properties, so segments stored there are reported as omitted.
//!
//! The calls block, so they must not be made on the runtime's own threads.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_controller::peek_metadata;
use strandline_log::fs::read_file;
use strandline_log::{ReadOnlyDataDir, ReadOnlyLog, StorageError, partition_metadata};
use strandline_store::{ObjectStoreOptions, Store, local_dir_from_url};
use strandline_tiered::names::STORE_CHECKPOINT;
use strandline_tiered::{RemotePartitionDir, RemoteSegmentStore};
use tokio::runtime::Handle;

use super::ObjectStoreSource;
use super::tiered::{RemoteOnlyLogRange, TieredLogScanSource};
use crate::source::SharedScanSource;
use crate::{LocalLogSource, OpenedLocalLog};

const CONCURRENT_STATES: usize = 16;
const MAX_CHECKPOINT_BYTES: usize = 256 << 20;

/// A topic in a data directory.
#[derive(Debug)]
pub struct DataDirTopicSource {
    source: TieredLogScanSource,
    /// A note for each damaged part.
    pub damage: Vec<String>,
    /// A note for each range of intact records that a scan does not return.
    pub omissions: Vec<String>,
}

/// The offsets between a partition's log start and its first local segment. They were either tiered or deleted.
struct RemoteOffsetRange {
    name: RemotePartitionDir,
    offsets: Range<Offset>,
}

impl DataDirTopicSource {
    /// Opens a topic, or returns `None` if the directory's node has no replica of it. `options` apply if the directory is in an
    /// object store.
    ///
    /// # Errors
    /// The directory or its object store cannot be read.
    pub fn open(
        dir: &ReadOnlyDataDir,
        topic: &str,
        options: &ObjectStoreOptions,
        runtime: &Handle,
    ) -> Result<Option<DataDirTopicSource>, StorageError> {
        let mut logs = dir.open_topic(topic)?;
        if logs.is_empty() {
            let unused = unused_partitions(dir)?.into_iter().filter(|name| name.topic == topic);
            logs.extend(unused.map(|name| (name.partition, ReadOnlyDataDir::unused_log())));
        }
        let gaps = gaps(dir, topic, &logs)?;
        let Some(OpenedLocalLog { source: local, warnings: damage }) = LocalLogSource::from_logs(topic, logs) else {
            return Ok(None);
        };
        let remote = remote_parts(dir, &gaps, options, runtime).map_err(StorageError::io("reading", dir.root()))?;

        let mut omissions = unreachable_records(dir, &gaps, &remote)?;
        for (partition, log) in local.partitions() {
            let stable = log.reader.last_stable_below(log.end);
            if stable < log.end {
                omissions.push(format!(
                    "{topic}-{partition}: offsets {stable} to {} are behind an open transaction, so read_committed \
                     scans omit them until a broker commits or aborts it",
                    log.end - 1
                ));
            }
        }

        Ok(Some(DataDirTopicSource { source: TieredLogScanSource { local, remote }, damage, omissions }))
    }

    /// Keeps a temporary directory alive until the last scan of the topic is dropped.
    #[must_use]
    pub fn keeping(mut self, files: Arc<dyn Any + Send + Sync>) -> DataDirTopicSource {
        self.source.local = self.source.local.with_temp_dir(files);
        self
    }

    /// Returns the topic name.
    pub fn name(&self) -> &str {
        crate::ScanSource::topic(&self.source)
    }

    /// Returns a scan source for the topic.
    pub fn source(&self) -> SharedScanSource {
        Arc::new(self.source.clone())
    }

    /// Returns the total size of the topic's segments in bytes. A segment that is both local and remote counts once.
    pub fn size(&self) -> u64 {
        let local: u64 = self.source.local.partitions().values().map(|log| log.reader.size()).sum();
        local + self.source.remote.values().map(RemoteOnlyLogRange::size).sum::<u64>()
    }

    /// Returns the notes about damage and omissions.
    pub fn notes(&self) -> impl Iterator<Item = &String> {
        self.damage.iter().chain(&self.omissions)
    }
}

/// Returns the partitions of the topics that are assigned to the directory's node but were never used. They have no
/// directories, so only the metadata lists them.
///
/// # Errors
/// File system errors.
pub fn unused_partitions(dir: &ReadOnlyDataDir) -> Result<Vec<TopicPartition>, StorageError> {
    // The logs must stay readable without the metadata, which may be damaged or stored elsewhere.
    let (Some(meta), Ok(image)) = (dir.meta(), peek_metadata(dir.fs(), dir.root())) else { return Ok(Vec::new()) };
    // A partition that has lost its directory must not appear to be empty.
    let used = dir.partitions()?.into_iter().chain(dir.missing_partitions()?);
    let used_topics: BTreeSet<String> = used.map(|name| name.topic).collect();

    let mut unused = Vec::new();
    for topic in image.topics().filter(|topic| !used_topics.contains(&topic.name)) {
        for (index, partition) in (0..).zip(&topic.partitions) {
            if partition.replicas.contains(&meta.node_id) {
                unused.push(TopicPartition::new(topic.name.as_str(), index));
            }
        }
    }
    Ok(unused)
}

/// Returns each partition's offsets between its saved log start and its first local segment. Only tiered storage can
/// contain those records.
fn gaps(
    dir: &ReadOnlyDataDir,
    topic: &str,
    logs: &BTreeMap<i32, ReadOnlyLog>,
) -> Result<Vec<RemoteOffsetRange>, StorageError> {
    let mut gaps = Vec::new();
    let Some(meta) = dir.meta() else { return Ok(gaps) };

    for (&partition, log) in logs {
        let offsets = log.saved_start..log.reader.log_start_offset();
        let path = dir.root().join(TopicPartition::new(topic, partition).to_string());
        if !offsets.is_empty()
            && let Some(topic_id) = partition_metadata::read(dir.fs(), &path)?
        {
            let name = RemotePartitionDir {
                cluster_id: meta.cluster_id.clone(),
                topic: topic.to_owned(),
                topic_id,
                partition,
            };
            gaps.push(RemoteOffsetRange { name, offsets });
        }
    }
    Ok(gaps)
}

/// Returns the remote segments under `URL/store` that fill each gap. Gaps that they do not fill are omitted.
fn remote_parts(
    dir: &ReadOnlyDataDir,
    gaps: &[RemoteOffsetRange],
    options: &ObjectStoreOptions,
    runtime: &Handle,
) -> io::Result<BTreeMap<i32, RemoteOnlyLogRange>> {
    let mut parts = BTreeMap::new();
    if gaps.is_empty() || dir.fs().remote().is_none() {
        return Ok(parts);
    }

    let url = format!("{}/store", dir.root().display());
    // Opening the store would create its directory.
    if local_dir_from_url(&url).is_some_and(|store_dir| !store_dir.exists()) {
        return Ok(parts);
    }

    let files = RemoteSegmentStore::new(Store::open(&url, options).map_err(io::Error::other)?);
    let reads = stream::iter(gaps).map(|gap| files.newest_state(&gap.name)).buffered(CONCURRENT_STATES);
    let states: Vec<_> = runtime.block_on(reads.try_collect()).map_err(io::Error::other)?;

    for (RemoteOffsetRange { name, offsets }, state) in gaps.iter().zip(states) {
        let Some((_, state)) = state.filter(|(_, state)| state.covered_end() >= offsets.end) else { continue };
        let offsets = state.log_start.clamp(offsets.start, offsets.end)..offsets.end;
        let states = BTreeMap::from([(name.partition, state)]);
        let store = ObjectStoreSource::new(files.clone(), runtime.clone(), &name.topic, name.topic_id, states);
        parts.insert(name.partition, RemoteOnlyLogRange { name: name.clone(), offsets, store });
    }
    Ok(parts)
}

/// Returns a note for each gap in a tiered partition whose remote segments were not found.
fn unreachable_records(
    dir: &ReadOnlyDataDir,
    gaps: &[RemoteOffsetRange],
    found: &BTreeMap<i32, RemoteOnlyLogRange>,
) -> Result<Vec<String>, StorageError> {
    let mut notes = Vec::new();
    if gaps.len() == found.len() {
        return Ok(notes);
    }

    let path = dir.root().join(STORE_CHECKPOINT);
    let checkpoint = read_file(dir.fs(), &path, MAX_CHECKPOINT_BYTES).map_err(StorageError::io("reading", &path))?;
    let checkpoint = String::from_utf8_lossy(checkpoint.as_deref().unwrap_or_default());

    for RemoteOffsetRange { name, offsets } in gaps {
        // A partition is known to be tiered if the store checkpoint mentions its state directory.
        if !found.contains_key(&name.partition) && checkpoint.contains(&name.states()) {
            notes.push(format!(
                "{}-{}: offsets {} to {} are omitted, because they are in tiered storage outside this data directory: \
                 open the broker's object.store.url to read them",
                name.topic,
                name.partition,
                offsets.start,
                offsets.end - 1
            ));
        }
    }
    Ok(notes)
}
