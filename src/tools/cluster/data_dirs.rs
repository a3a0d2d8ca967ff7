//! Formats the data directories of a local cluster's brokers.

use std::path::{Path, PathBuf};

use strandline_common::ids::{NodeId, Uuid};
use strandline_log::dir::create_data_dir;
use strandline_log::fs::FileSystem;
use strandline_log::meta_properties::MetaProperties;

use super::local::LocalError;

/// The cluster id and the directory ids of a cluster's data directories.
pub(super) struct Directories {
    pub(super) cluster_id: String,
    pub(super) ids: Vec<Uuid>,
}

/// Formats the data directories that are new. The cluster id is `cluster_id`, else the id found in an existing
/// directory, else random.
pub(super) fn format(
    fs: &dyn FileSystem,
    dirs: &[(NodeId, PathBuf)],
    cluster_id: Option<String>,
) -> Result<Directories, LocalError> {
    let read = |(_, dir): &(NodeId, PathBuf)| {
        MetaProperties::read(fs, dir).map_err(|error| LocalError::DataDir {
            path: dir.clone(),
            source: std::io::Error::other(error.to_string()),
        })
    };
    let existing: Vec<Option<MetaProperties>> = dirs.iter().map(read).collect::<Result<_, _>>()?;

    let cluster_id = cluster_id.or_else(|| Some(existing.iter().flatten().next()?.cluster_id.clone()));
    let cluster_id = cluster_id.unwrap_or_else(|| Uuid::random().to_string());
    let mut ids = Vec::new();
    for ((node_id, dir), existing) in dirs.iter().cloned().zip(existing) {
        let meta = match existing {
            Some(meta) => meta,
            None => format_directory(fs, &dir, &cluster_id, node_id)?,
        };
        ids.push(meta.directory_id);
    }
    Ok(Directories { cluster_id, ids })
}

/// Creates a data directory, and writes its `meta.properties` with a new directory id.
fn format_directory(
    fs: &dyn FileSystem,
    dir: &Path,
    cluster_id: &str,
    node_id: NodeId,
) -> Result<MetaProperties, LocalError> {
    let dir_error = |source| LocalError::DataDir { path: dir.to_owned(), source };
    create_data_dir(fs, dir).map_err(dir_error)?;

    let meta = MetaProperties { cluster_id: cluster_id.to_owned(), node_id, directory_id: Uuid::random() };
    meta.write(fs, dir).map_err(|error| dir_error(std::io::Error::other(error.to_string())))?;
    Ok(meta)
}
