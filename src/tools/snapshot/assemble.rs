//! Assembles one log directory from the partitions that a cluster's brokers have written.
//!
//! The result looks like the log directory of a cleanly stopped broker. The metadata and `meta.properties` are written
//! in a final step ([`AssembledLogDir::finish`]), because the controller addresses are not known until then.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use strandline_broker::{BrokerSnapshotPartition, SnapshotRecoveryError, is_copied};
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_controller::{ControllerError, QuorumNode, write_metadata};
use strandline_log::checkpoint::{self, CheckpointOffsets};
use strandline_log::dir::{CLEAN_SHUTDOWN, create_data_dir};
use strandline_log::fs::names::check_topics;
use strandline_log::fs::{FileSystem, FsyncMode, SharedFs, replace_file};
use strandline_log::meta_properties::{self, MetaProperties};
use strandline_log::{FileCache, Log, LogConfig, LogOptions, StorageError, copy_log};
use strandline_metadata::MetadataImage;
use strandline_tiered::topics::RemoteTopicLookupError;

/// The maximum number of open files per log.
const MAX_OPEN_FILES: usize = 64;

/// An error in forking, snapshotting or restoring a cluster.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The path.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// A log cannot be copied.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The copy's transactions and groups cannot be recovered.
    #[error(transparent)]
    Settle(#[from] SnapshotRecoveryError),
    /// The metadata cannot be written.
    #[error(transparent)]
    Metadata(#[from] ControllerError),
    /// A partition has no running leader.
    #[error("partition {partition} has no running leader: start one of the brokers {replicas:?}")]
    Leaderless {
        /// The partition.
        partition: TopicPartition,
        /// The partition's replicas.
        replicas: Vec<NodeId>,
    },
    /// The metadata is inconsistent.
    #[error("the metadata cannot be copied: {0}")]
    Image(#[from] strandline_metadata::image::MetadataImageError),
    /// The destination directory already contains other files.
    #[error("directory {dir} is not empty: specify a new directory (it contains {example})")]
    NotEmpty {
        /// The destination.
        dir: PathBuf,
        /// One of the existing files.
        example: PathBuf,
    },
    /// The topic does not exist.
    #[error("topic {0:?} does not exist")]
    UnknownTopic(String),
    /// Records are in an object store that only the brokers can read.
    #[error("{0} has records in an object store that only its brokers can read: take the snapshot through a client")]
    NoStore(TopicPartition),
    /// A snapshot contains only a partition's most recent records, so it cannot be restored to an earlier point in
    /// time.
    #[error(
        "this snapshot has the records of {partition} before offset {offset} only in the object store, and none that is \
         older than that time: choose a later time, or restore all of it and take a new snapshot"
    )]
    RemoteMoment {
        /// The partition.
        partition: TopicPartition,
        /// The partition's first offset in the snapshot.
        offset: Offset,
    },
    /// The copy cannot read the remote segments in the object store.
    #[error(transparent)]
    RemoteSegments(#[from] RemoteTopicLookupError),
}

impl CopyError {
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> CopyError + use<> {
        let path = path.to_owned();
        move |source| CopyError::File { path, source }
    }
}

/// One broker's contribution to a copy.
#[derive(Debug, Clone)]
pub struct BrokerCopyParts {
    /// The broker.
    pub broker: NodeId,
    /// The directory to which the broker wrote its partitions.
    pub dir: PathBuf,
    /// The partitions that the broker led.
    pub led_partitions: Vec<BrokerSnapshotPartition>,
    /// The non-empty partitions that the broker hosted but did not lead.
    pub followed_partitions: Vec<TopicPartition>,
}

/// A log directory that is complete except for its metadata.
#[derive(Debug)]
pub struct AssembledLogDir {
    /// The metadata of the copy.
    pub image: MetadataImage,
    /// The replicas of each partition in the original cluster, by topic.
    pub replicas: BTreeMap<String, Vec<Vec<NodeId>>>,
    pub(super) root: PathBuf,
    pub(super) end_offsets: CheckpointOffsets,
    pub(super) start_offsets: CheckpointOffsets,
    /// The offset up to which each log has been compacted.
    pub(super) cleaned_offsets: CheckpointOffsets,
    /// The partitions that may contain an open transaction, or producer ids and leader epochs that are missing from the
    /// metadata.
    pub(super) unchecked_partitions: Vec<TopicPartition>,
    /// A message for each way in which the copy differs from the original.
    pub(super) notes: Vec<String>,
    /// The original brokers' static properties that affect record retention.
    pub(super) defaults: BTreeMap<String, String>,
}

/// Opens or creates the log of a partition in a copy.
pub(super) fn open_log(
    fs: &SharedFs,
    root: &Path,
    partition: &TopicPartition,
    was_clean: bool,
    now: Timestamp,
) -> Result<Log, StorageError> {
    let options = LogOptions {
        partition: partition.clone(),
        dir: root.join(partition.to_string()),
        config: LogConfig { max_message_bytes: i32::MAX as usize, ..LogConfig::default() },
        file_cache: FileCache::new(fs.clone(), MAX_OPEN_FILES),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean,
        now,
    };
    Ok(Log::open(options)?.0)
}

/// For each partition, its leader's contribution and that leader's copy of the partition.
type Chosen<'a> = BTreeMap<TopicPartition, (&'a BrokerCopyParts, &'a BrokerSnapshotPartition)>;

/// Chooses the leader's copy of each partition. `image` must have been read after the cut.
///
/// # Errors
/// [`CopyError::Leaderless`] if a partition's leader was not running, or had only just been elected. A later cut may
/// succeed.
fn choose<'a>(
    image: &MetadataImage,
    parts: &'a [BrokerCopyParts],
    topics: Option<&[String]>,
) -> Result<Chosen<'a>, CopyError> {
    let mut chosen = Chosen::new();
    for part in parts {
        for copied in &part.led_partitions {
            // During a leader change, two brokers may both have written the partition. The higher epoch wins.
            let current = chosen.get(&copied.id());
            if current.is_none_or(|(_, current)| current.leader_epoch < copied.leader_epoch) {
                chosen.insert(copied.id(), (part, copied));
            }
        }
    }

    // Skip the partitions of topics that were deleted after the cut.
    chosen.retain(|id, _| image.partition(&id.topic, id.partition).is_some());

    let followed: BTreeSet<&TopicPartition> = parts.iter().flat_map(|part| &part.followed_partitions).collect();
    for topic in image.topics().filter(|topic| is_copied(&topic.name, topics)) {
        for (index, partition) in (0..).zip(&topic.partitions) {
            let id = TopicPartition::new(topic.name.as_str(), index);
            let is_newest = match chosen.get(&id) {
                Some((_, copied)) => copied.leader_epoch >= partition.leader_epoch,
                // A partition that was never used has no log.
                None => !followed.contains(&id),
            };
            if !is_newest || parts.iter().all(|part| part.broker != partition.leader) {
                return Err(CopyError::Leaderless { partition: id, replicas: partition.replicas.clone() });
            }
        }
    }
    Ok(chosen)
}

/// Selects what a copy contains.
#[derive(Debug, Clone, Default)]
pub struct CopySpec<'a> {
    /// The topics to copy, or `None` for all.
    pub topics: Option<&'a [String]>,
    /// If set, the copy has this single broker. Otherwise it has the same brokers as the original.
    pub single_broker: Option<NodeId>,
}

/// Assembles the log directory `root` from the partitions that the brokers have written. `image` must have been read
/// after the cut.
///
/// # Errors
/// [`CopyError`]. The directory is then left incomplete.
pub fn assemble(
    fs: &SharedFs,
    root: &Path,
    image: &MetadataImage,
    parts: &[BrokerCopyParts],
    spec: &CopySpec<'_>,
) -> Result<AssembledLogDir, CopyError> {
    let unknown = spec.topics.into_iter().flatten().find(|topic| image.topic(topic).is_none());
    if let Some(topic) = unknown {
        return Err(CopyError::UnknownTopic(topic.clone()));
    }

    let chosen = choose(image, parts, spec.topics)?;
    fs.create_dir_all(root).map_err(CopyError::file(root))?;
    let topics = image.topics().map(|topic| topic.name.as_str()).filter(|topic| is_copied(topic, spec.topics));
    check_topics(fs.as_ref(), root, topics).map_err(CopyError::file(root))?;

    for (id, (part, _)) in &chosen {
        let name = id.to_string();
        let from = part.dir.join(&name);
        let to = root.join(&name);
        if from != to {
            fs.rename(&from, &to).map_err(CopyError::file(&from))?;
        }
    }

    // The per-broker directories now contain only metadata and partitions whose leader has changed.
    for part in parts.iter().filter(|part| part.dir != root) {
        if fs.stat(&part.dir).map_err(CopyError::file(&part.dir))?.is_some() {
            fs.remove_dir_all(&part.dir).map_err(CopyError::file(&part.dir))?;
        }
    }

    let latest_epoch =
        |topic: &str, index: i32| chosen.get(&TopicPartition::new(topic, index)).map(|(_, copied)| copied.leader_epoch);
    let single_replica = |_: &str, _: i32| spec.single_broker.into_iter().collect();
    let replicas = spec.single_broker.map(|_| &single_replica as &dyn Fn(&str, i32) -> Vec<NodeId>);
    let copy = image.copy(|topic| is_copied(topic, spec.topics), replicas, latest_epoch)?;

    // These logs must be recovered before use, to end their open transactions.
    let unchecked_partitions: Vec<TopicPartition> =
        chosen.iter().filter(|(_, (_, copied))| copied.has_open_transaction).map(|(id, _)| id.clone()).collect();
    let offsets = |offset: fn(&BrokerSnapshotPartition) -> i64| -> CheckpointOffsets {
        chosen.iter().map(|(id, (_, copied))| (id.clone(), offset(copied))).filter(|(_, offset)| *offset > 0).collect()
    };
    let end_offsets = offsets(|copied| copied.log_end);
    let start_offsets = offsets(|copied| copied.log_start);
    let cleaned_offsets = offsets(|copied| copied.cleaned_to);

    let replicas = image.topics().filter(|topic| copy.topic(&topic.name).is_some()).map(|topic| {
        (topic.name.clone(), topic.partitions.iter().map(|partition| partition.replicas.clone()).collect())
    });
    let replicas = replicas.collect();
    Ok(AssembledLogDir {
        replicas,
        end_offsets,
        start_offsets,
        cleaned_offsets,
        unchecked_partitions,
        ..AssembledLogDir::new(copy, root)
    })
}

impl AssembledLogDir {
    /// Creates a copy in the directory `root`, without any logs.
    pub(super) fn new(image: MetadataImage, root: &Path) -> AssembledLogDir {
        let (end_offsets, start_offsets, cleaned_offsets) = Default::default();
        let (replicas, unchecked_partitions, notes, defaults) = Default::default();
        AssembledLogDir {
            image,
            replicas,
            root: root.to_owned(),
            end_offsets,
            start_offsets,
            cleaned_offsets,
            unchecked_partitions,
            notes,
            defaults,
        }
    }

    /// Returns whether a broker has a replica of the partition.
    fn has_replica(&self, id: &TopicPartition, node: NodeId) -> bool {
        self.image.partition(&id.topic, id.partition).is_some_and(|partition| partition.replicas.contains(&node))
    }

    /// Turns a directory of partitions into a broker's log directory by writing the checkpoints, the metadata,
    /// `meta.properties` and the clean shutdown marker.
    ///
    /// # Errors
    /// File system errors.
    pub fn finish(
        &self,
        fs: &dyn FileSystem,
        target: &TargetLogDir,
        voters: &[QuorumNode],
        durability: FsyncMode,
        now: Timestamp,
    ) -> Result<(), CopyError> {
        let write = |name: &str, text: &str| {
            let path = target.root.join(name);
            replace_file(fs, &path, text.as_bytes(), durability).map_err(CopyError::file(&path))
        };
        let checkpoints = [
            (checkpoint::RECOVERY_POINT, &self.end_offsets),
            (checkpoint::HIGH_WATERMARK, &self.end_offsets),
            (checkpoint::LOG_START, &self.start_offsets),
            (checkpoint::CLEANER, &self.cleaned_offsets),
        ];

        for (name, offsets) in checkpoints {
            let hosted = offsets.iter().filter(|(id, _)| self.has_replica(id, target.meta.node_id));
            let hosted: CheckpointOffsets = hosted.map(|(id, offset)| (id.clone(), *offset)).collect();
            if !hosted.is_empty() {
                write(name, &checkpoint::encode(&hosted))?;
            }
        }

        write_metadata(fs, &target.root, &self.image, voters, durability, now)?;
        write(meta_properties::FILE, &target.meta.encode())?;
        // The marker lets the broker skip log recovery, so it is written last.
        write(CLEAN_SHUTDOWN, "{\"version\":0,\"brokerEpoch\":-1}")
    }
}

/// One broker's log directory in a copy.
#[derive(Debug, Clone)]
pub struct TargetLogDir {
    /// The directory's path.
    pub root: PathBuf,
    /// The directory's `meta.properties`.
    pub meta: MetaProperties,
}

impl TargetLogDir {
    /// Returns a quorum with this broker as its only voter.
    pub fn voters(&self) -> Vec<QuorumNode> {
        TargetLogDir::first_voters(std::slice::from_ref(self))
    }

    /// Returns the initial voters of a cluster with these brokers, without addresses. At startup, the brokers get the
    /// addresses from `controller.quorum.voters`, or from each other through `controller.quorum.bootstrap.servers`.
    pub fn first_voters(targets: &[TargetLogDir]) -> Vec<QuorumNode> {
        let count = match targets.len() {
            0..=2 => 1,
            3..=9 => 3,
            _ => 5,
        };
        let voter = |target: &TargetLogDir| QuorumNode {
            id: target.meta.node_id,
            directory_id: target.meta.directory_id,
            ..QuorumNode::default()
        };
        targets.iter().take(count).map(voter).collect()
    }
}

/// Distributes the partitions to the log directories of their replicas, and writes each broker's metadata.
///
/// # Errors
/// File system errors.
pub fn distribute(
    fs: &dyn FileSystem,
    copy: &AssembledLogDir,
    targets: &[TargetLogDir],
    voters: &[QuorumNode],
    durability: FsyncMode,
    now: Timestamp,
) -> Result<(), CopyError> {
    let entries = fs.list(&copy.root).map_err(CopyError::file(&copy.root))?;
    let partition_of = |name: &str| {
        let (topic, index) = name.rsplit_once('-')?;
        Some(TopicPartition::new(topic, index.parse().ok()?))
    };
    let dirs = entries.iter().filter(|entry| entry.is_dir);
    let ids: Vec<TopicPartition> = dirs.filter_map(|entry| partition_of(&entry.name)).collect();

    for target in targets {
        create_data_dir(fs, &target.root).map_err(CopyError::file(&target.root))?;
    }

    for id in &ids {
        let name = id.to_string();
        let from = copy.root.join(&name);
        let mut owners = targets.iter().filter(|target| copy.has_replica(id, target.meta.node_id));
        let last = owners.next_back();
        for target in owners {
            copy_log(fs, &from, &target.root.join(&name))?;
        }
        // Move the directory to the last replica instead of copying it.
        if let Some(target) = last {
            fs.rename(&from, &target.root.join(&name)).map_err(CopyError::file(&from))?;
        }
    }

    targets.iter().try_for_each(|target| copy.finish(fs, target, voters, durability, now))
}

/// Returns `meta.properties` with a new directory id, for a log directory of a copy.
pub fn identity(cluster_id: &str, node_id: NodeId) -> MetaProperties {
    MetaProperties { cluster_id: cluster_id.to_owned(), node_id, directory_id: Uuid::random() }
}
