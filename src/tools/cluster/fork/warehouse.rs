//! Populates a fork's object store when the original cluster keeps its store inside its data directory. The fork needs
//! its own store, because the original's may be deleted along with that directory. Objects are immutable, so the two
//! stores can share files.
//!
//! ```text
//! 1. The fork registers its remote segments in the original's store, which prevents their deletion.
//! 2. Those segments, the fork's states, and the tables of earlier incarnations are hard-linked into the new store.
//! 3. The fork is removed from the original's store.
//! ```

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::Path;

use strandline_config::tiered::TopicOrigin;
use strandline_log::fs::{FileSystem, share_or_copy};
use strandline_metadata::MetadataImage;
use strandline_snapshot::CopyError;
use strandline_store::{TABLES, cluster_tables_dir};
use strandline_tiered::topics::RemoteTopicLookupError;
use strandline_tiered::{RemotePartitionDir, RemoteSegmentStore, RemoteStorageError};

use super::run_blocking;

/// The store directories and cluster ids of an original cluster and its fork.
pub(super) struct Warehouses<'a> {
    pub(super) fs: &'a dyn FileSystem,
    pub(super) source_dir: &'a Path,
    pub(super) target_dir: &'a Path,
    pub(super) origin_id: &'a str,
    pub(super) fork_id: &'a str,
}

impl Warehouses<'_> {
    /// Populates the fork's store for the topics in `image`. `files` is the original's remote segment store, if it has
    /// one.
    pub(super) async fn fill(
        &self,
        files: Option<&RemoteSegmentStore>,
        image: &MetadataImage,
    ) -> Result<(), CopyError> {
        let failed = |source| {
            CopyError::from(RemoteTopicLookupError::Read { url: self.source_dir.display().to_string(), source })
        };
        let segments = match files {
            Some(files) => self.segment_names(files).await.map_err(failed)?,
            None => HashSet::new(),
        };

        let shared = run_blocking(|| self.share_all(&segments, image));
        if let Some(files) = files {
            files.delete_cluster(self.fork_id).await.map_err(failed)?;
        }
        shared.map_err(|source| CopyError::File { path: self.target_dir.to_owned(), source })
    }

    /// Returns the file names of the fork's remote segments. The names are unique, because each contains a random id.
    async fn segment_names(&self, files: &RemoteSegmentStore) -> Result<HashSet<String>, RemoteStorageError> {
        let mut names = HashSet::new();
        for (topic, topic_id) in files.topics(self.fork_id).await? {
            let any = RemotePartitionDir { cluster_id: self.fork_id.to_owned(), topic, topic_id, partition: 0 };
            let segments = files.partitions(&any).await?.into_values().flat_map(|(_, state)| state.segments);
            names.extend(segments.filter_map(|segment| segment.object.rsplit('/').next().map(str::to_owned)));
        }
        Ok(names)
    }

    /// Links or copies into the fork's store the remote segments that the fork references, and the tables of its
    /// topics.
    fn share_all(&self, segments: &HashSet<String>, image: &MetadataImage) -> io::Result<()> {
        for cluster in self.list(Path::new(""))?.into_iter().filter(|entry| entry.is_dir && entry.name != TABLES) {
            self.share(Path::new(&cluster.name), &|name| cluster.name == self.fork_id || segments.contains(name))?;
        }

        // A restored or forked topic had other cluster and topic ids before, and its tables may be stored under those.
        let origins: Vec<TopicOrigin> = image.topics().filter_map(|topic| image.origin_of(&topic.name)).collect();
        let incarnations = origins
            .iter()
            .flat_map(TopicOrigin::incarnations)
            .filter_map(|incarnation| RemotePartitionDir::from_topic_prefix(&incarnation.folder, 0));
        let (mut clusters, mut ids): (BTreeSet<_>, BTreeSet<_>) =
            incarnations.map(|incarnation| (incarnation.cluster_id, incarnation.topic_id.to_string())).unzip();
        clusters.insert(self.origin_id.to_owned());
        ids.extend(image.topics().map(|topic| topic.id.to_string()));

        clusters.iter().try_for_each(|cluster| self.share_tables(cluster, &ids))
    }

    /// Shares the tables that `cluster` keeps for the topics with these ids.
    fn share_tables(&self, cluster: &str, ids: &BTreeSet<String>) -> io::Result<()> {
        let tables = Path::new(TABLES).join(cluster_tables_dir(cluster));
        for table in self.list(&tables)?.iter().filter(|table| ids.iter().any(|id| table.name.contains(id))) {
            // The original keeps committing, so share the metadata files first. Every file that they reference already
            // exists, and is picked up by the second pass.
            let table = tables.join(&table.name);
            let is_version = |name: &str| name.ends_with(".metadata.json");
            self.share(&table, &is_version)?;
            self.share(&table, &|name| name.ends_with(".avro") || name.ends_with(".parquet"))?;
        }
        Ok(())
    }

    /// Lists a directory of the original's store. A missing directory counts as empty.
    fn list(&self, dir: &Path) -> io::Result<Vec<strandline_log::fs::DirEntry>> {
        match self.fs.list(&self.source_dir.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// Recursively shares the files under `dir` whose names match `is_selected`.
    fn share(&self, dir: &Path, is_selected: &dyn Fn(&str) -> bool) -> io::Result<()> {
        for entry in self.list(dir)? {
            let path = dir.join(&entry.name);
            if entry.is_dir {
                self.share(&path, is_selected)?;
            } else if is_selected(&entry.name) {
                self.fs.create_dir_all(&self.target_dir.join(dir))?;
                match share_or_copy(self.fs, &self.source_dir.join(&path), &self.target_dir.join(&path), None) {
                    // The table expired an old version after the listing.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    shared => _ = shared?,
                }
            }
        }
        Ok(())
    }
}
