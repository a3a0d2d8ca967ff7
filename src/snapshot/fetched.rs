//! A snapshot of any Kafka cluster, through its protocol.
//!
//! Record batches are written as the brokers return them, so records keep their offsets, timestamps and headers. Configs
//! of topics, groups, ACLs, quotas and users come with them, as far as the client may read them.
//!
//! ```text
//! 1. wait for the markers of transactions whose commit has begun
//! 2. read the positions of the groups, so that none has passed records whose results the snapshot lacks
//! 3. read the high watermarks of all partitions
//! 4. read the records before them. Transactions that are open there are aborted in the copy
//! ```
//! The cluster goes on meanwhile, so a transaction that ends during step 3 may be in some partitions only.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_admin::Admin;
use strandline_admin::configs::Resource;
use strandline_arrow::source::{PartitionRange, Source};
use strandline_arrow::{FetchSource, ScanError};
use strandline_broker::write_positions;
use strandline_client::ClientError;
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_config::{Values, rules};
use strandline_log::AppendError;
use strandline_log::fs::{OpenMode, SharedFs};
use strandline_metadata::records::{PartitionRecord, TopicRecord};
use strandline_metadata::{Image, MetadataRecord, ResourceType, plan};
use strandline_network::metadata::TopicView;
use strandline_network::offsets::{EARLIEST, LATEST};
use strandline_protocol::Str;
use strandline_record::{BatchError, batches};

use super::access;
use super::assemble::{Assembled, CopyError, open_log};
use super::folder::{self, Manifest};
use super::groups::Groups;
use super::mask::Mask;

/// The pause between two requests for the transactions whose commit has begun.
const REST: Duration = Duration::from_millis(10);
/// Kafka's number for a config of the topic itself.
const OF_TOPIC: i8 = 1;

/// Why a cluster cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum FetchedError {
    /// The cluster refused a request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The records of a topic cannot be read.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The snapshot cannot be written.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The mask names something that no record has.
    #[error("{0}")]
    Mask(String),
    /// A record cannot be written, or masked.
    #[error("{partition} at offset {offset}: {problem}")]
    Record {
        /// The partition.
        partition: TopicPartition,
        /// The offset of the record, or of its batch.
        offset: Offset,
        /// What is wrong.
        problem: String,
    },
}

impl From<strandline_log::StorageError> for FetchedError {
    fn from(error: strandline_log::StorageError) -> FetchedError {
        FetchedError::Copy(error.into())
    }
}

impl From<strandline_metadata::image::ImageError> for FetchedError {
    fn from(error: strandline_metadata::image::ImageError) -> FetchedError {
        FetchedError::Copy(error.into())
    }
}

/// Writes a snapshot of these topics, or of all, to `path`. Its only broker has the configs `values`. Blocks on requests,
/// so call it on a thread that does not belong to the client's runtime.
///
/// # Errors
/// [`FetchedError`]. Nothing is left at `path`.
pub fn fetch_snapshot(
    fs: &SharedFs,
    admin: &Admin,
    path: &Path,
    topics: Option<&[String]>,
    mut mask: Option<Mask>,
    values: &Values,
    now: Timestamp,
) -> Result<Manifest, FetchedError> {
    let (workspace, node) = (folder::begin(fs, path)?, rules::node_id(values));
    let mut image = Image::default();
    plan::bootstrap(1).iter().try_for_each(|record| image.apply(record))?;
    let root = workspace.folder();
    fs.create_dir_all(&root).map_err(CopyError::file(&root))?;
    let mut fetched = Fetched { fs, admin, node, now, copy: Assembled::new(image, &root) };
    fetched.write(topics, &mut mask, values)?;
    let origin = admin.network().view().cluster_id.clone().unwrap_or_else(|| Uuid::random().to_string());
    Ok(fetched.copy.publish((fs, workspace), (&origin, mask.is_some()), node, values, now)?)
}

/// The copy of a cluster, as far as it is written.
struct Fetched<'a> {
    fs: &'a SharedFs,
    admin: &'a Admin,
    /// Its only broker.
    node: NodeId,
    now: Timestamp,
    copy: Assembled,
}

impl Fetched<'_> {
    fn wait<T>(&self, request: impl Future<Output = T>) -> T {
        self.admin.network().connector().runtime.block_on(request)
    }

    fn write(
        &mut self,
        topics: Option<&[String]>,
        mask: &mut Option<Mask>,
        values: &Values,
    ) -> Result<(), FetchedError> {
        let mut topics = match topics {
            None => self.wait(self.admin.list_topics(false))?,
            Some(names) => {
                let each = self.wait(self.admin.describe_topics(names))?;
                each.into_iter().map(|(_, topic)| topic).collect::<Result<Vec<_>, _>>()?
            }
        };
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics.dedup_by(|a, b| a.name == b.name);
        let ids = topics.iter().map(|topic| self.add_topic(topic)).collect::<Result<Vec<_>, _>>()?;
        let note = self.wait(wait_for_commits(self.admin))?;
        let is_copied = |id: &TopicPartition| self.copy.image.partition(&id.topic, id.partition).is_some();
        let groups = self.wait(Groups::read(self.admin, is_copied))?;
        let ranges = self.wait(ranges(self.admin, &topics))?;
        for ((topic, id), ranges) in topics.iter().zip(ids).zip(ranges) {
            let source =
                FetchSource::new(self.admin.network().clone(), &topic.name, self.admin.timeout()).with_id(topic.id);
            for range in ranges {
                self.add_partition(&source, TopicPartition::new(&*topic.name, range.partition), id, range, mask)?;
            }
        }
        if let Some(mask) = mask {
            mask.check().map_err(FetchedError::Mask)?;
        }
        let access = self.wait(access::records(self.admin, &self.copy.image))?;
        let copy = &mut self.copy;
        access.iter().try_for_each(|record| copy.image.apply(record))?;
        groups.configure(&mut copy.image)?;
        let written =
            write_positions(self.fs, &copy.root, &mut copy.image, self.node, &groups.positions, values, self.now);
        copy.ends.extend(written.map_err(CopyError::from)?);
        copy.notes.extend(note.into_iter().chain(groups.notes));
        Ok(())
    }

    /// Adds a topic with its configs to the metadata, and returns its id.
    fn add_topic(&mut self, topic: &TopicView) -> Result<Uuid, FetchedError> {
        let described = self.wait(self.admin.describe_configs(&[Resource::Topic(topic.name.to_string())], false))?;
        let (image, id) = (&mut self.copy.image, if topic.id.is_zero() { Uuid::random() } else { topic.id });
        image.apply(&MetadataRecord::Topic(TopicRecord { name: Str::from(&*topic.name), topic_id: id }))?;
        for (index, partition) in (0..).zip(&topic.partitions) {
            image.apply(&MetadataRecord::Partition(PartitionRecord {
                partition_id: index,
                topic_id: id,
                leader: self.node,
                leader_epoch: partition.leader_epoch.max(0),
                isr: vec![self.node],
                replicas: vec![self.node],
                directories: vec![Uuid::ZERO],
                ..Default::default()
            }))?;
        }
        for (_, configs) in described {
            for config in configs? {
                let (name, value) = (&config.name, config.value.as_deref());
                if config.source == OF_TOPIC {
                    self.copy.image.set_config((ResourceType::Topic, &topic.name), name, value)?;
                } else if let Some(value) = value {
                    self.copy.note_default(name, value);
                }
            }
        }
        let replicas = topic.partitions.iter().map(|partition| partition.replicas.clone()).collect();
        self.copy.replicas.insert(topic.name.to_string(), replicas);
        Ok(id)
    }

    /// Copies a partition. If retention deletes records before they are read, the copy begins at the new log start offset.
    fn add_partition(
        &mut self,
        source: &FetchSource,
        partition: TopicPartition,
        topic_id: Uuid,
        mut range: PartitionRange,
        mask: &mut Option<Mask>,
    ) -> Result<(), FetchedError> {
        let (first, dir) = (range.start, self.copy.root.join(partition.to_string()));
        loop {
            match self.add_records(source, partition.clone(), topic_id, range, mask) {
                Err(FetchedError::Scan(ScanError::Gone { log_start, .. }))
                    if log_start.min(range.end) > range.start =>
                {
                    self.fs.remove_dir_all(&dir).map_err(CopyError::file(&dir))?;
                    range.start = log_start.min(range.end);
                }
                added => break added?,
            }
        }
        if range.start > first {
            self.copy.notes.push(format!(
                "the snapshot lacks the offsets {first} to {} of {partition}: retention or DeleteRecords deleted them while \
                 it was taken",
                range.start - 1
            ));
        }
        Ok(())
    }

    /// Copies these records of a partition.
    fn add_records(
        &mut self,
        source: &FetchSource,
        partition: TopicPartition,
        topic_id: Uuid,
        range: PartitionRange,
        mask: &mut Option<Mask>,
    ) -> Result<(), FetchedError> {
        let mut log = open_log(self.fs, &self.copy.root, &partition, false, self.now)?;
        let mut last_producer = -1;
        log.set_topic_id(topic_id)?;
        let mut cursor = (range.start < range.end).then(|| source.open(range, false)).transpose()?;
        while let Some(chunk) = cursor.as_mut().map_or(Ok(None), |cursor| cursor.next())? {
            for batch in batches(&chunk.batches) {
                let fail = |offset: Offset, problem: String| FetchedError::Record {
                    partition: partition.clone(),
                    offset,
                    problem,
                };
                let batch = batch.map_err(|error: BatchError| fail(log.log_end_offset(), error.to_string()))?;
                let offset = batch.base_offset();
                if offset >= range.end {
                    break;
                }
                if log.log_end_offset() == 0 && offset > 0 {
                    log.truncate_fully_and_start_at(offset, self.now)?;
                }
                last_producer = batch.producer_id().max(last_producer);
                let bytes = match mask {
                    Some(mask) if !batch.is_control() => {
                        mask.apply(&partition.topic, &batch).map_err(|(offset, problem)| fail(offset, problem))?
                    }
                    _ => Bytes::copy_from_slice(batch.as_bytes()),
                };
                let appended = log.append_as_follower(bytes, self.now);
                appended.map_err(|error: AppendError| fail(offset, error.to_string()))?;
            }
        }
        if log.log_end_offset() == 0 && range.end > 0 {
            // Its records were deleted, and the next one must not get their offsets.
            log.truncate_fully_and_start_at(range.end, self.now)?;
        }
        log.close_unsynced(self.now)?;
        if log.log_end_offset() < range.end {
            // Compaction has removed its last records. The name of an empty segment keeps the log end offset.
            let path = log.dir().join(format!("{:020}.log", range.end));
            self.fs.open(&path, OpenMode::Create).map_err(CopyError::file(&path))?;
        }
        if range.start > 0 {
            self.copy.starts.insert(partition.clone(), range.start);
        }
        self.copy.image.set_next_producer_id(last_producer.saturating_add(1))?;
        self.copy.ends.insert(partition.clone(), log.log_end_offset().max(range.end));
        self.copy.unchecked.push(partition);
        Ok(())
    }
}

/// Waits until the transactions whose commit has begun have their markers, because their producers count them as committed.
/// Returns a sentence if some do not get them in time.
async fn wait_for_commits(admin: &Admin) -> Result<Option<String>, ClientError> {
    let (clock, states) = (&admin.network().connector().clock, ["PrepareCommit".to_owned()]);
    let committing = async || match admin.list_transactions(&states, &[]).await {
        Err(ClientError::UnsupportedVersion { .. }) => Ok(Vec::new()),
        listed => listed,
    };
    let (mut waiting, deadline) = (committing().await?, clock.monotonic() + admin.timeout());
    while let Some(first) = waiting.first() {
        if clock.monotonic() >= deadline {
            return Ok(Some(format!(
                "the snapshot may lack records of transaction {}: its commit has not ended",
                first.id
            )));
        }
        clock.sleep(REST).await;
        let still = committing().await?;
        waiting.retain(|transaction| still.contains(transaction));
    }
    Ok(None)
}

/// Returns the offsets of all partitions of each topic, up to their high watermarks.
async fn ranges(admin: &Admin, topics: &[Arc<TopicView>]) -> Result<Vec<Vec<PartitionRange>>, ClientError> {
    let partitions = |topic: &Arc<TopicView>| -> Vec<TopicPartition> {
        (0..).zip(&topic.partitions).map(|(index, _)| TopicPartition::new(&*topic.name, index)).collect()
    };
    let all = |which| topics.iter().flat_map(partitions).map(|id| (id, which)).collect::<HashMap<_, _>>();
    let ends = admin.list_offsets(&all(LATEST)).await?;
    let starts = admin.list_offsets(&all(EARLIEST)).await?;
    let range = |id: TopicPartition| match (starts.get(&id), ends.get(&id)) {
        (Some(start), Some(end)) => {
            Ok(PartitionRange { partition: id.partition, start: start.offset.min(end.offset), end: end.offset })
        }
        _ => Err(ClientError::timeout(format!("the offsets of {id}"), admin.timeout())),
    };
    topics.iter().map(|topic| partitions(topic).into_iter().map(range).collect()).collect()
}
