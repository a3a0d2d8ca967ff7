//! Restores a snapshot into data directories that a cluster can open. That cluster is a new incarnation: see `lineage`.
//!
//! ```text
//! one broker        the destination is the log directory
//! several brokers   broker-0/, broker-1/, ..., with the original replica assignment, or spread over the new brokers
//! point in time     each partition, including internal ones, is truncated at its first record at or after that time.
//!                   Transactions committed by then are kept whole, with their offsets. All others are aborted.
//! ```
//! The snapshot is never modified: closed segments are shared, and everything else is copied.

use std::path::{Path, PathBuf};

use strandline_broker::is_tiered;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_config::{ConfigValues, broker as broker_key, topic as key};
use strandline_controller::read_metadata;
use strandline_log::dir::LOCK;
use strandline_log::fs::names::check_topics;
use strandline_log::fs::{FileSystem, FsyncMode, OpenMode, SharedFs};
use strandline_log::{checkpoint, copy_log};
use strandline_metadata::{MetadataRecord, ResourceType};

use super::archive;
use super::assemble::{AssembledLogDir, CopyError, TargetLogDir, distribute, identity};
use super::defaults::shorter_retention;
use super::destination::Destination;
use super::directory::{Manifest, contains_secrets, partition_of};
use super::lineage::Lineage;
use super::workspace::Workspace;

/// The options of [`restore`].
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The node ids of the new cluster.
    pub nodes: Vec<NodeId>,
    /// The point in time to restore to, or `None` for the time of the snapshot.
    pub as_of: Option<Timestamp>,
    /// Whether the new brokers' properties are known. Otherwise they are assumed to match the origin's.
    pub has_properties: bool,
    /// Metadata records that set user passwords.
    pub users: Vec<MetadataRecord>,
    /// Whether to verify all records first and fsync the result. Otherwise the new cluster counts as a fork.
    pub durable: bool,
}

impl RestoreOptions {
    fn durability(&self) -> FsyncMode {
        if self.durable { FsyncMode::Synced } else { FsyncMode::Lazy }
    }
}

/// The result of [`restore`].
#[derive(Debug, Clone)]
pub struct RestoreResult {
    /// The snapshot's manifest.
    pub manifest: Manifest,
    /// The id of the new cluster.
    pub cluster_id: String,
    /// A message for each way in which the new cluster differs from what was requested.
    pub notes: Vec<String>,
    /// The node ids of the new cluster.
    pub nodes: Vec<NodeId>,
    /// The topics that have Iceberg tables enabled.
    pub tables: Vec<String>,
}

/// Restores the snapshot at `from` into the data directory `to`.
///
/// # Errors
/// Fails if the snapshot is corrupt (naming the file and position), if `to` is not empty, or on file system errors. Any
/// partial output is deleted.
pub fn restore(
    fs: &SharedFs,
    from: &Path,
    to: &Path,
    options: &RestoreOptions,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<RestoreResult, CopyError> {
    let destination = Destination::claim(fs, to, options.durability())?;

    // Unpack an archive inside the destination, which may be a separate volume, so that its files can be hard-linked.
    let unpacked = if archive::is_archive(from) { Some(Workspace::beside(fs, &to.join("unpacked"))?) } else { None };
    let root = unpacked.as_ref().map_or_else(|| from.to_owned(), Workspace::snapshot_dir);
    if unpacked.is_some() {
        archive::unpack(fs.as_ref(), from, &root)?;
    }

    let manifest = if options.durable { Manifest::verify(fs, &root)? } else { Manifest::open(fs.as_ref(), &root)? };
    let restored = Restoring { fs, root: &root, options, values, now }.write(manifest, to);
    // Remove the unpacked archive before the destination is marked complete, or cleared after an error.
    drop(unpacked);
    let restored = restored?;
    destination.complete().map(|()| restored)
}

struct Restoring<'a> {
    fs: &'a SharedFs,
    root: &'a Path,
    options: &'a RestoreOptions,
    values: &'a ConfigValues,
    now: Timestamp,
}

impl Restoring<'_> {
    fn write(&self, manifest: Manifest, to: &Path) -> Result<RestoreResult, CopyError> {
        let fs = self.fs.as_ref();
        let is_single_broker = self.options.nodes.len() == 1;
        // Several brokers get their partitions from a staging directory. A single broker uses the copy in place.
        let staged = if is_single_broker { to.to_owned() } else { to.join("copy") };
        let mut copy = self.copy(&manifest, &staged)?;

        let references = manifest.references(fs, self.root)?;
        copy.notes.extend(references.iter().map(|reference| format!("{reference}: the new cluster needs that store")));
        copy.set_defaults(&manifest.defaults, self.values)?;
        if self.options.has_properties && !self.values.get(broker_key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
            disable_tiering(fs, &mut copy)?;
        }
        self.options.users.iter().try_for_each(|record| copy.image.apply(record))?;

        let as_of = self
            .options
            .as_of
            .map(|moment| copy.truncate_to_time(self.fs, moment, manifest.taken, self.now))
            .transpose()?;
        // If the new brokers' properties are unknown, assume the original retention.
        let origin_values = if self.options.has_properties { None } else { shorter_retention(&manifest.defaults) };
        copy.note_expired(self.fs, origin_values.as_ref().unwrap_or(self.values), self.now)?;

        let lineage = Lineage {
            origin: if manifest.is_masked { None } else { Some(manifest.cluster_id.as_str()) },
            is_fork: !self.options.durable,
            shares_segments: false,
            as_of: as_of.as_ref(),
        };
        let cluster_id = copy.begin_incarnation(self.fs, &lineage, self.values, self.now)?;

        let durability = self.options.durability();
        let target = |id: &NodeId| {
            let root: PathBuf = if is_single_broker { to.to_owned() } else { to.join(format!("broker-{id}")) };
            TargetLogDir { root, meta: identity(&cluster_id, *id) }
        };
        let targets: Vec<TargetLogDir> = self.options.nodes.iter().map(target).collect();
        if is_single_broker && let [target] = targets.as_slice() {
            copy.finish(fs, target, &target.voters(), durability, self.now)?;
        } else {
            let voters = TargetLogDir::first_voters(&targets);
            distribute(fs, &copy, &targets, &voters, durability, self.now)?;
            fs.remove_dir_all(&staged).map_err(CopyError::file(&staged))?;
        }

        for target in &targets {
            // The lock file distinguishes an unused data directory from an incomplete snapshot.
            let lock = target.root.join(LOCK);
            fs.open(&lock, OpenMode::Create).map_err(CopyError::file(&lock))?;
        }

        if contains_secrets(&copy.image) {
            for target in targets.iter() {
                let metadata = strandline_controller::metadata_dir(&target.root);
                if let Err(error) = fs.set_access(&metadata, None)
                    && error.kind() != std::io::ErrorKind::NotFound
                {
                    let note =
                        format!("other users may be able to read the secrets in {}: {error}", metadata.display());
                    copy.notes.push(note);
                }
            }
        }

        let is_table = |topic: &String| {
            copy.image.topic_config(topic, key::ICEBERG_MODE.name()).is_some_and(|mode| mode != "disabled")
        };
        let tables = copy.image.topics().map(|topic| topic.name.clone()).filter(is_table).collect();
        Ok(RestoreResult { manifest, cluster_id, notes: copy.notes, nodes: self.options.nodes.clone(), tables })
    }

    /// Copies the logs of the snapshot to `staged`.
    fn copy(&self, manifest: &Manifest, staged: &Path) -> Result<AssembledLogDir, CopyError> {
        let fs = self.fs.as_ref();
        fs.create_dir_all(staged).map_err(CopyError::file(staged))?;
        let image = read_metadata(fs, self.root)?.unwrap_or_default();
        check_topics(fs, staged, image.topics().map(|topic| topic.name.as_str())).map_err(CopyError::file(staged))?;

        let assign_replicas = |topic: &str, index: i32| self.replicas(manifest, topic, index);
        // Keep all topics and their leader epochs, and change only the replica assignment.
        let mut copy = AssembledLogDir::new(image.copy(|_| true, Some(&assign_replicas), |_, _| None)?, staged);
        for topic in image.topics() {
            let mut originals = manifest.replicas.get(&topic.name).into_iter().flatten();
            let lacks_brokers = originals.any(|original| original.len() > self.options.nodes.len());
            if lacks_brokers || image.default_replicas(topic.id).is_some() {
                copy.image.await_replicas(&topic.name)?;
            }
        }

        for dir_name in manifest.subdirs() {
            let Some(partition) = partition_of(dir_name) else { continue };
            copy_log(fs, &self.root.join(dir_name), &staged.join(dir_name))?;
            // Snapshots from earlier releases may contain open transactions, and counters that are missing from the
            // metadata.
            copy.unchecked_partitions.push(partition);
        }

        let read = |name| checkpoint::read(fs, self.root, name);
        copy.end_offsets = read(checkpoint::HIGH_WATERMARK)?;
        copy.start_offsets = read(checkpoint::LOG_START)?;
        copy.cleaned_offsets = read(checkpoint::CLEANER)?;
        copy.notes.clone_from(&manifest.notes);
        Ok(copy)
    }

    /// Returns a partition's original replicas if all of those nodes exist, and otherwise assigns them round-robin.
    fn replicas(&self, manifest: &Manifest, topic: &str, index: i32) -> Vec<NodeId> {
        let nodes = &self.options.nodes;
        let index = usize::try_from(index).unwrap_or(0);
        let original = manifest.replicas.get(topic).and_then(|partitions| partitions.get(index));
        match original {
            Some(original) if !original.is_empty() && original.iter().all(|id| nodes.contains(id)) => original.clone(),
            original => {
                let count = original.map_or(1, Vec::len).clamp(1, nodes.len());
                (0..count).map(|replica| nodes[(index + replica) % nodes.len()]).collect()
            }
        }
    }
}

/// Disables tiered storage for the topics whose records are all in the copy.
fn disable_tiering(fs: &dyn FileSystem, copy: &mut AssembledLogDir) -> Result<(), CopyError> {
    let remote = copy.remote_ranges(fs)?;
    let tiered = copy.image.topics().map(|topic| topic.name.clone()).filter(|topic| is_tiered(&copy.image, topic));
    for topic in tiered.filter(|topic| remote.keys().all(|id| id.topic != *topic)).collect::<Vec<_>>() {
        copy.image.set_config(ResourceType::Topic, &topic, key::REMOTE_STORAGE_ENABLE.name(), None)?;
        copy.notes.push(format!(
            "topic {topic} keeps all records on the brokers, because this cluster has no tiered storage"
        ));
    }
    Ok(())
}
