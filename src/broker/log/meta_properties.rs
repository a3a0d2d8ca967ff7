//! The `meta.properties` file, which identifies the cluster and broker that own a log directory.
//!
//! ```text
//! #
//! version=1
//! cluster.id=MkU3OEVBNTcwNTJENDM2Qg
//! node.id=1
//! directory.id=q5uy1G2zShGvkXYTjmdMJw
//! ```
//! [`LogDir::claim`](crate::LogDir::claim) rejects a log directory that belongs to another cluster or broker.
//!
//! Crash: the file is written once, when the directory is first used, by fsyncing a temporary file and renaming it.

use std::path::Path;

use strandline_common::ids::{NodeId, Uuid};

use super::error::{FileCorruption, StorageError};
use super::fs::{FileSystem, FsyncMode, read_file, replace_file};

/// The file's name.
pub const FILE: &str = "meta.properties";
/// The name of the marker file that exists while a restore or fork is still writing a data directory.
pub const INCOMPLETE: &str = ".strandline-incomplete";

/// The cluster and broker that own a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaProperties {
    /// The cluster id, an opaque string.
    pub cluster_id: String,
    /// The broker's id.
    pub node_id: NodeId,
    /// The id of the log directory, or zero if the file predates directory ids.
    pub directory_id: Uuid,
}

impl MetaProperties {
    /// Serializes the properties.
    pub fn encode(&self) -> String {
        let MetaProperties { cluster_id, node_id, directory_id } = self;
        format!("#\nversion=1\ncluster.id={cluster_id}\nnode.id={node_id}\ndirectory.id={directory_id}\n")
    }

    /// Parses the file's text.
    pub fn decode(text: &[u8]) -> Result<MetaProperties, FileCorruption> {
        let text = std::str::from_utf8(text).map_err(|_| FileCorruption("not a text file".to_owned()))?;
        let value = |key: &str| {
            let lines = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
            lines.map(|(key, value)| (key.trim(), value.trim())).find(|pair| pair.0 == key).map(|pair| pair.1)
        };
        let required = |key: &str| value(key).ok_or_else(|| FileCorruption(format!("{key} is missing")));

        let version = required("version")?;
        let node_id = required("node.id")?;
        if version != "1" {
            return Err(FileCorruption(format!("its version is {version}: it must be 1")));
        }

        let directory_id = match value("directory.id") {
            None => Uuid::ZERO,
            Some(text) => text.parse().map_err(|error| FileCorruption(format!("directory.id: {error}")))?,
        };
        Ok(MetaProperties {
            cluster_id: required("cluster.id")?.to_owned(),
            node_id: node_id.parse().map_err(|_| FileCorruption(format!("node.id {node_id:?} is not a number")))?,
            directory_id,
        })
    }

    /// Returns whether the log directory `root` contains the file, which means that a node has used it before.
    pub fn is_in(fs: &dyn FileSystem, root: &Path) -> bool {
        fs.stat(&root.join(FILE)).is_ok_and(|found| found.is_some())
    }

    /// Reads the file in the log directory `root`, or returns `None` if it does not exist. Fails if the directory is
    /// marked [`INCOMPLETE`].
    pub fn read(fs: &dyn FileSystem, root: &Path) -> Result<Option<MetaProperties>, StorageError> {
        // The `broker-*` directories of a cluster are written together, so check their parent for the marker too.
        let is_one_of_several = root.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"broker-"));
        let cluster_dir = if is_one_of_several { root.parent() } else { None };
        for dir in [root].into_iter().chain(cluster_dir) {
            if matches!(fs.stat(&dir.join(INCOMPLETE)), Ok(Some(_))) {
                let text = "a restore or fork into this directory has not finished: wait for it, or run it again";
                return Err(StorageError::Damaged { path: dir.to_owned(), damage: FileCorruption(text.to_owned()) });
            }
        }

        let path = root.join(FILE);
        match read_file(fs, &path, 64 << 10).map_err(StorageError::io("reading", &path))? {
            None => Ok(None),
            Some(text) => {
                MetaProperties::decode(&text).map(Some).map_err(|damage| StorageError::Damaged { path, damage })
            }
        }
    }

    /// Writes and fsyncs the file in the log directory `root`.
    pub fn write(&self, fs: &dyn FileSystem, root: &Path) -> Result<(), StorageError> {
        let path = root.join(FILE);
        replace_file(fs, &path, self.encode().as_bytes(), FsyncMode::Synced).map_err(StorageError::io("writing", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_survive_a_round_trip() {
        let meta = MetaProperties { cluster_id: "abc".into(), node_id: 3, directory_id: Uuid::random() };
        assert_eq!(MetaProperties::decode(meta.encode().as_bytes()).unwrap(), meta);
    }

    #[test]
    fn decode_accepts_kafka_file_with_comments() {
        let text = b"#\n#Mon Nov 23 20:00:00 UTC 2026\ncluster.id=x\nversion=1\nnode.id=1\n";
        let meta = MetaProperties::decode(text).unwrap();
        assert_eq!((meta.cluster_id.as_str(), meta.node_id, meta.directory_id), ("x", 1, Uuid::ZERO));
        assert!(MetaProperties::decode(b"version=0\nbroker.id=1").unwrap_err().to_string().contains("node.id"));
    }
}
