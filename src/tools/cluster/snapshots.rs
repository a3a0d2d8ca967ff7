//! Takes snapshots of a running cluster, and restores new clusters from them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use strandline_bucket::{BucketOptions, ObjectStoreFs};
use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_config::{ConfigValues, bucket, rules};
use strandline_log::fs::{FsyncMode, SharedFs};
use strandline_log::meta_properties::MetaProperties;
use strandline_log::shared_offsets;
use strandline_snapshot::{
    self as snapshot, CopyError, Destination, Manifest, RestoreOptions, RestoreResult, is_archive, unpack,
};

use super::fork::{Selection, run_blocking};
use super::local::{LocalCluster, LocalError};
use super::orders::{BrokerCommand, BrokerReply};
use super::settings::BrokerSettings;

/// Returns the default `node.id`.
fn default_node() -> NodeId {
    ConfigValues::broker(std::iter::empty::<(&str, &str)>()).map_or(1, |(values, _)| rules::node_id(&values))
}

impl LocalCluster {
    /// Writes a point-in-time snapshot of this cluster to a directory, or to an archive if `path` ends in `.tar.zst`.
    /// An older snapshot at `path` is replaced, and its files are reused where the cluster's files cannot be shared.
    /// Records that exist only in the object store are downloaded.
    ///
    /// # Errors
    /// [`LocalError::Copy`]. An older snapshot at `path` is then left intact.
    pub async fn snapshot(&self, path: &Path, topics: Option<&[String]>) -> Result<Manifest, LocalError> {
        let fs = self.file_system();
        let now = self.now();
        let values = self.broker_values()?;
        let origin = self.cluster_id().await?;

        let workspace = run_blocking(|| snapshot::begin(&fs, path))?;
        let earlier_copy = Some(path).filter(|path| !is_archive(path));
        let is_single_broker = self.members.len() == 1;
        let node = if is_single_broker { self.members.first().id } else { default_node() };
        let selection = Selection {
            topics,
            single_broker: (!is_single_broker).then_some(node),
            earlier_copy,
            verifies_batches: true,
        };

        let mut copy = self.copy_to(&workspace.snapshot_dir(), &selection).await?;
        copy.note_defaults(&values);
        if let Some(files) = self.store_for(&copy).await? {
            copy.download_remote_segments(fs.as_ref(), &files, &origin, earlier_copy).await?;
        }
        let is_masked = false;
        Ok(run_blocking(|| copy.publish(&fs, workspace, (&origin, is_masked), node, &values, now))?)
    }

    /// Returns the cluster id from the first broker's data directory. If that directory is in an object store, the id
    /// is available only while the broker is running.
    pub(super) async fn cluster_id(&self) -> Result<String, CopyError> {
        if self.is_in_bucket()
            && let Some(BrokerReply::ClusterId(id)) = self.members.first().runner.call(BrokerCommand::ClusterId).await
        {
            return Ok(id);
        }
        let root = self.log_dir(self.members.first().id).unwrap_or_default();
        let meta = MetaProperties::read(self.file_system().as_ref(), &root)?;
        Ok(meta.map(|meta| meta.cluster_id).unwrap_or_default())
    }
}

impl LocalCluster {
    /// Returns the offset ranges of a partition that this cluster and `other` store in the same files. `leaders` are
    /// the partition's leader in this cluster and in `other`.
    pub fn shared_offsets(
        &self,
        other: &LocalCluster,
        partition: &TopicPartition,
        leaders: [NodeId; 2],
    ) -> Vec<Range<Offset>> {
        let [Some(here), Some(there)] = [(self, leaders[0]), (other, leaders[1])]
            .map(|(cluster, leader)| Some(cluster.log_dir(leader)?.join(partition.to_string())))
        else {
            return Vec::new();
        };
        shared_offsets(&self.file_system(), &here, &there).unwrap_or_else(|error| {
            tracing::debug!(%partition, %error, "all records are compared");
            Vec::new()
        })
    }

    pub(super) fn log_dir(&self, id: NodeId) -> Option<PathBuf> {
        let values = self.member(id).ok()?.settings.values().ok()?;
        rules::data_dirs(&values).first().map(PathBuf::from)
    }
}

impl BrokerSettings {
    /// Restores the snapshot at `from` into the data directory `to`, for a new cluster with these settings. The cluster
    /// has `brokers` nodes, unless `options` lists the nodes.
    ///
    /// # Errors
    /// Same as [`snapshot::restore`].
    pub fn restore(
        &self,
        from: &Path,
        to: &Path,
        brokers: NodeId,
        mut options: RestoreOptions,
    ) -> Result<RestoreResult, CopyError> {
        let values = self.values().map_err(|error| failed(to, error))?;
        if options.nodes.is_empty() {
            options.nodes = if brokers == 1 { vec![rules::node_id(&values)] } else { (0..brokers).collect() };
        }
        options.durable = self.durable;
        match to.to_str().filter(|to| bucket::is_url(to)) {
            Some(url) => self.restore_into_bucket(from, url.trim_end_matches('/'), &options, &values),
            None => snapshot::restore(&self.file_system, from, to, &options, &values, self.clock.now()),
        }
    }

    fn restore_into_bucket(
        &self,
        from: &Path,
        url: &str,
        options: &RestoreOptions,
        values: &ConfigValues,
    ) -> Result<RestoreResult, CopyError> {
        let to = Path::new(url);
        let bucket_options =
            BucketOptions::from_properties(url, values, self.file_system.clone(), self.socket_clock.clone());
        let bucket_options = bucket_options.map_err(|error| failed(to, error))?;

        // Check the destination read-only first, because opening it for writing would stop a broker that is using it. A
        // reader's changes stay local.
        if let Some((existing, _)) = ObjectStoreFs::read(bucket_options.clone()).map_err(|error| failed(to, error))? {
            Destination::claim(&(existing as SharedFs), to, FsyncMode::Lazy)?;
        }

        let bucket = ObjectStoreFs::open(bucket_options).map_err(|error| failed(to, error))?;
        // Unpack an archive on the local disk, so that its data is uploaded only once.
        let snapshot_dir = if is_archive(from) { bucket.scratch() } else { from.to_owned() };
        if is_archive(from) {
            unpack(self.file_system.as_ref(), from, &snapshot_dir)?;
        }

        let restored =
            snapshot::restore(&(bucket.clone() as SharedFs), &snapshot_dir, to, options, values, self.clock.now());
        // Close the store even if the restore failed. The restore's error takes precedence.
        let closed = bucket.close_blocking().map_err(|error| failed(to, error));
        restored.and_then(|restored| closed.map(|()| restored))
    }
}

fn failed(path: &Path, error: impl ToString) -> CopyError {
    CopyError::File { path: path.to_owned(), source: std::io::Error::other(error.to_string()) }
}
