//! The snapshot format: a stopped broker's data directory, plus a manifest of its files.
//!
//! ```text
//! orders/                        can be opened as a data directory, or with `open_log`
//!   snapshot.json                the manifest; written last, so a directory without it is not a snapshot
//!   meta.properties  *-checkpoint  .kafka_cleanshutdown  __cluster_metadata-0/
//!   flights-0/  flights-1/       one copy of each partition, regardless of its replication factor
//! ```
//! The manifest stores each file's size and checksum. A segment's checksum covers the header fields that the batch CRCs
//! do not.
//!
//! Crash: a snapshot is written to a workspace next to its path, and renamed into place only after it is fully synced.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use strandline_common::checksum::crc32c;
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition};
use strandline_config::{ConfigScope, ConfigValues, find};
use strandline_log::fs::{DirEntry, FileSystem, FsyncMode, OpenMode, SharedFs, read_file, replace_file};
use strandline_log::ownership::is_system_entry;
use strandline_metadata::PROVENANCE_RESOURCE;
use strandline_metadata::topic_name::METADATA_TOPIC;
use strandline_metadata::{MetadataImage, ResourceType};

use super::archive;
use super::assemble::{AssembledLogDir, CopyError, TargetLogDir, identity};
use super::lineage::Lineage;
use super::verify::Headers;
use super::workspace::Workspace;

/// The manifest's file name.
pub const MANIFEST: &str = "snapshot.json";
const FORMAT: u32 = 1;
/// The maximum size of the manifest, and of any file whose whole contents are checksummed.
pub(super) const MAX_LEN: usize = 1 << 30;

/// Describes a snapshot and lists its files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// The id of the original cluster.
    pub cluster_id: String,
    /// When the snapshot was taken.
    pub taken: Timestamp,
    /// The replicas of each partition in the original cluster, by topic.
    pub replicas: BTreeMap<String, Vec<Vec<NodeId>>>,
    /// Whether the records were masked.
    #[serde(default)]
    pub is_masked: bool,
    /// A message for each item that the snapshot omits.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The original brokers' static properties that affect record retention.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub(super) defaults: BTreeMap<String, String>,
    pub(super) files: BTreeMap<String, FileInfo>,
    /// The CRC-32C of the other fields.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    crc: Option<u32>,
}

/// A file's entry in the manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileInfo {
    size: u64,
    /// The CRC-32C of the file's contents. Not set for segments.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    crc: Option<u32>,
    /// For a segment, the checksum of its batch headers.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(super) headers: Option<u32>,
}

/// A range of records that a snapshot references in an object store instead of containing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The partition.
    pub partition: TopicPartition,
    /// The offsets of the referenced records.
    pub offsets: Range<Offset>,
    /// The topic's key prefix in the object store.
    pub prefix: String,
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reference { partition, offsets: Range { start, end }, prefix } = self;
        write!(f, "the offsets {start} to {} of {partition} are only in the object store, in {prefix}", end - 1)
    }
}

pub(super) fn damaged(path: &Path, text: String) -> CopyError {
    CopyError::File { path: path.to_owned(), source: io::Error::new(io::ErrorKind::InvalidData, text) }
}

/// Parses a log directory's name into its partition. Returns `None` for the metadata log and for other directories.
pub(super) fn partition_of(dir_name: &str) -> Option<TopicPartition> {
    let (topic, index) = dir_name.rsplit_once('-').filter(|(topic, _)| *topic != METADATA_TOPIC)?;
    Some(TopicPartition::new(topic, index.parse().ok()?))
}

/// Returns whether a broker or `open_log` would read a file.
fn is_read(name: &str) -> bool {
    match name.split_once('/') {
        Some((dir_name, file)) => {
            let is_log = partition_of(dir_name).is_some() || dir_name.starts_with(METADATA_TOPIC);
            is_log && (file.starts_with(|first: char| first.is_ascii_digit()) || file.ends_with("-checkpoint"))
        }
        None => name.ends_with("-checkpoint"),
    }
}

/// Lists a directory, without the files that a desktop or Jupyter creates.
fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<DirEntry>, CopyError> {
    let mut entries = fs.list(dir).map_err(CopyError::file(dir))?;
    entries.retain(|entry| !is_system_entry(&entry.name));
    Ok(entries)
}

/// Returns the sorted relative paths of the files in `root` and its immediate subdirectories, excluding the manifest.
pub(super) fn files(fs: &dyn FileSystem, root: &Path) -> Result<Vec<String>, CopyError> {
    let mut names = Vec::new();
    for entry in list(fs, root)? {
        if !entry.is_dir {
            names.push(entry.name);
            continue;
        }
        let dir = root.join(&entry.name);
        for file in list(fs, &dir)?.into_iter().filter(|file| !file.is_dir) {
            names.push(format!("{}/{}", entry.name, file.name));
        }
    }

    names.retain(|name| name != MANIFEST);
    names.sort_unstable();
    Ok(names)
}

fn checksum(fs: &dyn FileSystem, path: &Path) -> Result<u32, CopyError> {
    let bytes = read_file(fs, path, MAX_LEN).map_err(CopyError::file(path))?;
    Ok(crc32c(&bytes.unwrap_or_default()))
}

/// Fsyncs all files of a complete log directory, and writes `manifest` with their sizes and checksums.
fn seal(fs: &dyn FileSystem, root: &Path, manifest: Manifest) -> Result<Manifest, CopyError> {
    let mut listed = BTreeMap::new();
    for name in files(fs, root)? {
        let path = root.join(&name);
        let file = fs.open(&path, OpenMode::Read).map_err(CopyError::file(&path))?;
        let size = file.sync().and_then(|()| file.len()).map_err(CopyError::file(&path))?;
        // A segment's batches have their own CRCs, so only the header fields outside them need a checksum.
        let info = if name.ends_with(".log") {
            FileInfo { size, crc: None, headers: Some(Headers::read(fs, &path)?.crc) }
        } else {
            FileInfo { size, crc: Some(checksum(fs, &path)?), headers: None }
        };
        listed.insert(name, info);
    }

    for entry in fs.list(root).map_err(CopyError::file(root))?.into_iter().filter(|entry| entry.is_dir) {
        let dir = root.join(entry.name);
        fs.sync_dir(&dir).map_err(CopyError::file(&dir))?;
    }

    // The manifest marks the snapshot as complete, so it is written after everything else is durable.
    let mut manifest = Manifest { format: FORMAT, files: listed, ..manifest };
    manifest.crc = Some(manifest.checksum());
    let path = root.join(MANIFEST);
    let text = serde_json::to_vec_pretty(&manifest).map_err(|error| damaged(&path, error.to_string()))?;
    replace_file(fs, &path, &text, FsyncMode::Synced).map_err(CopyError::file(&path))?;
    Ok(manifest)
}

/// The size of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSize {
    /// The number of files.
    pub files: usize,
    /// The total size of the files.
    pub bytes: u64,
}

impl Manifest {
    fn checksum(&self) -> u32 {
        // Serializing these fields cannot fail.
        crc32c(&serde_json::to_vec(&Manifest { crc: None, ..self.clone() }).unwrap_or_default())
    }

    /// Returns the subdirectories that contain the snapshot's files.
    pub(super) fn subdirs(&self) -> BTreeSet<&str> {
        self.files.keys().filter_map(|name| Some(name.split_once('/')?.0)).collect()
    }

    /// Reads the manifest of the snapshot in `root`. Checks that all files exist with the right sizes, and verifies the
    /// checksums of all files except segments.
    ///
    /// # Errors
    /// Reports the first file that is missing or corrupt.
    pub fn open(fs: &dyn FileSystem, root: &Path) -> Result<Manifest, CopyError> {
        let path = root.join(MANIFEST);
        let Some(text) = read_file(fs, &path, MAX_LEN).map_err(CopyError::file(&path))? else {
            return Err(damaged(root, format!("path does not exist or is not a complete snapshot (no {MANIFEST})")));
        };

        let manifest: Manifest = serde_json::from_slice(&text).map_err(|error| damaged(&path, error.to_string()))?;
        if manifest.format != FORMAT {
            return Err(damaged(&path, format!("its format is {}: this version reads {FORMAT}", manifest.format)));
        }
        if manifest.crc.is_some_and(|crc| crc != manifest.checksum()) {
            return Err(damaged(&path, "its content has changed since the snapshot was taken".to_owned()));
        }

        let is_added = |name: &String| is_read(name) && !manifest.files.contains_key(name);
        if let Some(name) = files(fs, root)?.into_iter().find(is_added) {
            return Err(damaged(&root.join(name), "the file was added since the snapshot was taken".to_owned()));
        }

        for (name, info) in &manifest.files {
            let path = root.join(name);
            let Some(stat) = fs.stat(&path).map_err(CopyError::file(&path))? else {
                return Err(damaged(&path, "the file is missing".to_owned()));
            };
            if stat.len != info.size {
                return Err(damaged(&path, format!("it has {} bytes: expected {}", stat.len, info.size)));
            }
            if let Some(crc) = info.crc
                && checksum(fs, &path)? != crc
            {
                return Err(damaged(&path, "its content has changed since the snapshot was taken".to_owned()));
            }
        }
        Ok(manifest)
    }

    /// Returns the number of files and their total size in bytes.
    pub fn size(&self) -> SnapshotSize {
        SnapshotSize { files: self.files.len(), bytes: self.files.values().map(|file| file.size).sum() }
    }

    /// Returns the number of partitions in the snapshot.
    pub fn partitions(&self) -> usize {
        self.replicas.values().map(Vec::len).sum()
    }
}

/// Recursively fsyncs a directory and its files.
///
/// # Errors
/// File system errors.
pub(super) fn sync_all(fs: &dyn FileSystem, root: &Path) -> Result<(), CopyError> {
    for entry in list(fs, root)? {
        let path = root.join(&entry.name);
        if entry.is_dir {
            sync_all(fs, &path)?;
        } else {
            fs.open(&path, OpenMode::Read).and_then(|file| file.sync()).map_err(CopyError::file(&path))?;
        }
    }
    fs.sync_dir(root).map_err(CopyError::file(root))
}

/// Creates the workspace in which a snapshot for `path` is written.
///
/// # Errors
/// Fails if `path` contains anything other than an older snapshot, or on file system errors.
pub fn begin(fs: &SharedFs, path: &Path) -> Result<Workspace, CopyError> {
    let workspace = Workspace::for_replacing(fs, path)?;
    if workspace.is_for_archive() {
        archive::check_free(fs.as_ref(), workspace.path())?;
    } else {
        check_free(fs.as_ref(), workspace.path())?;
    }
    Ok(workspace)
}

impl AssembledLogDir {
    /// Turns the copy in a workspace into a snapshot with the single broker `node`, and moves it to its final path.
    /// `origin` is the original cluster's id.
    ///
    /// # Errors
    /// [`CopyError`]. An older snapshot is then left intact.
    pub fn publish(
        mut self,
        fs: &SharedFs,
        workspace: Workspace,
        (origin, is_masked): (&str, bool),
        node: NodeId,
        values: &ConfigValues,
        now: Timestamp,
    ) -> Result<Manifest, CopyError> {
        // Start a new incarnation, because a broker may open the snapshot directory directly.
        let lineage = Lineage { origin: if is_masked { None } else { Some(origin) }, ..Lineage::default() };
        let cluster_id = self.begin_incarnation(fs, &lineage, values, now)?;
        let target = TargetLogDir { root: self.root.clone(), meta: identity(&cluster_id, node) };
        self.finish(fs.as_ref(), &target, &target.voters(), FsyncMode::Lazy, now)?;

        let has_secrets = contains_secrets(&self.image);
        let AssembledLogDir { replicas, notes, defaults, root, .. } = self;
        let manifest = Manifest {
            cluster_id: origin.to_owned(),
            taken: now,
            replicas,
            is_masked,
            notes,
            defaults,
            ..Manifest::default()
        };
        let manifest = seal(fs.as_ref(), &root, manifest)?;
        publish(&workspace, has_secrets).map(|()| manifest)
    }
}

/// Returns whether the metadata contains SCRAM credentials, delegation tokens or sensitive broker configs.
pub(super) fn contains_secrets(image: &MetadataImage) -> bool {
    let brokers = image.resources_with_configs(ResourceType::Broker).filter(|name| *name != PROVENANCE_RESOURCE);
    let mut configs = brokers.filter_map(|broker| image.configs(ResourceType::Broker, broker)).flatten();
    // As in Kafka, an unknown key counts as sensitive. That includes per-listener overrides.
    let has_sensitive_config =
        configs.any(|(key, _)| find(ConfigScope::Broker, key).is_none_or(|def| def.is_sensitive()));

    has_sensitive_config || image.scram_users().next().is_some() || image.delegation_tokens().iter().next().is_some()
}

/// Moves a complete snapshot from its workspace to its final path. Only an older snapshot may be replaced.
///
/// A new snapshot is private to its owner. A replacement keeps the older snapshot's mode, unless it has secrets.
fn publish(workspace: &Workspace, has_secrets: bool) -> Result<(), CopyError> {
    let fs = workspace.fs();
    let path = workspace.path();
    let is_private = has_secrets || fs.stat(path).map_err(CopyError::file(path))?.is_none();

    if workspace.is_for_archive() {
        archive::pack(fs, &workspace.snapshot_dir(), &workspace.file())?;
        workspace.keep_access(&workspace.file())?;
        if is_private {
            workspace.make_private(&workspace.file());
        }
        return workspace.move_out(&workspace.file());
    }

    // A rename cannot replace a directory that has content, so move the older snapshot aside first.
    if check_free(fs, path)? {
        workspace.keep_access(&workspace.snapshot_dir())?;
        workspace.set_aside()?;
    }
    if is_private {
        workspace.make_private(&workspace.snapshot_dir());
    }
    workspace.move_out(&workspace.snapshot_dir())
}

/// Checks that the directory `path` is missing, is empty, or contains only an older snapshot. Returns whether it
/// exists.
fn check_free(fs: &dyn FileSystem, path: &Path) -> Result<bool, CopyError> {
    if fs.stat(path).map_err(CopyError::file(path))?.is_none() {
        return Ok(false);
    }

    let text = read_file(fs, &path.join(MANIFEST), MAX_LEN).map_err(CopyError::file(path))?;
    let older = text.and_then(|text| serde_json::from_slice::<Manifest>(&text).ok());
    let (files, subdirs) = older.as_ref().map(|older| (&older.files, older.subdirs())).unzip();
    let is_listed = |name: &str| files.is_some_and(|files| name == MANIFEST || files.contains_key(name));

    let mut others = Vec::new();
    for entry in list(fs, path)? {
        if subdirs.as_ref().is_some_and(|subdirs| subdirs.contains(entry.name.as_str())) {
            let inside = list(fs, &path.join(&entry.name))?;
            others.extend(inside.into_iter().map(|file| format!("{}/{}", entry.name, file.name)));
        } else {
            others.push(entry.name);
        }
    }

    let Some(other) = others.into_iter().filter(|name| !is_listed(name)).min() else { return Ok(true) };
    let text = format!(
        "the directory contains other files, such as {other}: specify a new path, or the path of an existing \
         snapshot"
    );
    Err(damaged(path, text))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_log::fs::memory::{MemoryFs, MemoryFsFault};

    use super::*;

    fn write(fs: &MemoryFs, root: &Path, cluster_id: &str) {
        fs.create_dir_all(root).unwrap();
        seal(fs, root, Manifest { cluster_id: cluster_id.to_owned(), ..Manifest::default() }).unwrap();
    }

    #[test]
    fn interrupted_replacement_leaves_a_complete_snapshot() {
        let path = Path::new("/backup");
        for step in 0.. {
            let fs = MemoryFs::new();
            let shared: SharedFs = Arc::new(fs.clone());
            fs.create_dir_all(Path::new("/")).unwrap();
            write(&fs, path, "old");
            let workspace = begin(&shared, path).unwrap();
            write(&fs, &workspace.snapshot_dir(), "new");
            fs.fail_at(Some(MemoryFsFault {
                at: fs.operations() + step,
                kind: io::ErrorKind::Other,
                is_permanent: true,
                partial_write_bytes: 0,
            }));
            let is_complete = publish(&workspace, false).is_ok();
            drop(workspace);
            fs.fail_at(None);
            begin(&shared, path).unwrap();
            let found = Manifest::open(&fs, path).unwrap().cluster_id;
            assert!(found == "new" || found == "old" && !is_complete, "{found} after step {step}");
            assert_eq!(fs.list(Path::new("/")).unwrap().len(), 1, "step {step}");
            if is_complete {
                assert!(step > 2);
                return;
            }
        }
    }
}
