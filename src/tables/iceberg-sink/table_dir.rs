//! A table's directory in the object store.
//!
//! ```text
//! tables/<cluster id>/<topic>-<topic id>/metadata/v7.metadata.json       the table after its seventh commit
//!                                        metadata/version-hint.text      7 (may lag), for readers without a catalog
//!                                        metadata/<commit>-list.avro     the manifests of a snapshot
//!                                        metadata/<commit>-files.avro    a manifest
//!                                        data/<commit>-<number>.parquet
//! ```
//! A forked or restored cluster has a different cluster id, and therefore its own tables.
//!
//! The only atomic operation required of the store is create-if-absent: the broker that creates the next
//! `v<number>.metadata.json` wins the commit. `<commit>` is that version number plus a random suffix, because several
//! brokers may attempt the same commit concurrently.

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutMode, PutPayload, WriteMultipart};
use strandline_iceberg::IcebergError;
use strandline_iceberg::metadata::TableMetadata;
use strandline_store::{Store, TABLES, cluster_tables_dir};

/// Multipart upload part size. Larger objects are uploaded in parts, because each request must complete within 30 s.
const PART_BYTES: usize = 8 << 20;
/// Maximum number of parts uploaded concurrently.
const MAX_CONCURRENT_PARTS: usize = 4;
/// The object that holds the latest metadata version number.
const HINT: &str = "metadata/version-hint.text";

/// Why a table cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TableError {
    /// An object store request failed. If the request was a commit, the commit may still have succeeded.
    #[error("the object store has failed: {0}")]
    Store(#[from] object_store::Error),
    /// The broker could not confirm that this is the same object store that it used before.
    #[error(transparent)]
    Unconfirmed(#[from] strandline_tiered::RemoteStorageError),
    /// The table's files cannot be used.
    #[error(transparent)]
    Iceberg(#[from] IcebergError),
    /// The topic cannot be read.
    #[error(transparent)]
    Scan(#[from] strandline_scan::ScanError),
    /// A partition has no leader, or cannot be opened.
    #[error("partition {0} cannot be read: {1}")]
    Partition(i32, &'static str),
    /// Another broker has committed since the table was read.
    #[error("another broker has changed the table")]
    Conflict,
    /// The broker is shutting down.
    #[error("the broker is stopping")]
    Stopping,
}

pub(super) type Result<T> = std::result::Result<T, TableError>;

/// A table's directory in the object store. See the module docs for its layout.
#[derive(Debug, Clone)]
pub(super) struct TableDir {
    store: Store,
    root: Path,
    url: String,
    metadata_path: String,
}

/// Returns the name of a metadata file.
pub(super) fn metadata_name(version: u64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// Returns the filename prefix of the objects written for a commit.
pub(super) fn commit_prefix(version: u64) -> String {
    format!("{version:010}-")
}

/// Returns an object's path relative to its table's directory, given its URL or that relative path.
pub(super) fn name_of(url: &str) -> &str {
    url.rmatch_indices('/').nth(1).map_or(url, |(at, _)| &url[at + 1..])
}

/// Returns the directory name as stored. On a local filesystem, only the last 255 bytes are kept, which include the
/// topic id.
pub(super) fn stored_name<'a>(store: &Store, name: &'a str) -> &'a str {
    if !store.is_local_dir() {
        return name;
    }
    name.get(name.len().saturating_sub(255)..).unwrap_or(name)
}

impl TableDir {
    /// Returns the table directory `name` in the given cluster.
    pub(super) fn new(store: &Store, cluster_id: &str, name: &str) -> TableDir {
        let cluster = cluster_tables_dir(cluster_id);
        let name = stored_name(store, name);
        TableDir {
            store: store.clone(),
            root: store.root.clone().join(TABLES).join(cluster.as_str()).join(name),
            url: format!("{}/{TABLES}/{cluster}/{name}", store.url_in_tables.trim_end_matches('/')),
            metadata_path: format!("{TABLES}/{cluster}/{name}/metadata"),
        }
    }

    /// Adapts the directory's URL to an existing table. If the table's location uses the store URL exactly as
    /// configured, that form is kept.
    pub(super) fn of_existing(self, table: &TableMetadata) -> TableDir {
        let name = self.metadata_path.trim_end_matches("/metadata");
        let given = format!("{}/{name}", self.store.url.trim_end_matches('/'));
        if table.location == given { TableDir { url: given, ..self } } else { self }
    }

    /// Returns the path of the table's `metadata` directory, relative to the store's root.
    pub(super) fn metadata_path(&self) -> &str {
        &self.metadata_path
    }

    /// Lists the names of a cluster's table directories.
    pub(super) async fn names(store: &Store, cluster_id: &str) -> Result<Vec<String>> {
        let dir_path = store.root.clone().join(TABLES).join(cluster_tables_dir(cluster_id));
        let found = store.objects().list_with_delimiter(Some(&dir_path)).await?;
        Ok(found.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// Returns the directory's URL.
    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the URL of an object in the directory.
    pub(super) fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.root.clone(), |path, part| path.join(part))
    }

    /// Stores an object.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let path = self.path(name);
        let bytes = Bytes::from(bytes);
        if bytes.len() <= PART_BYTES {
            self.store.objects().put(&path, bytes.into()).await?;
            return Ok(());
        }

        let mut upload =
            WriteMultipart::new_with_chunk_size(self.store.objects().put_multipart(&path).await?, PART_BYTES);
        let mut remaining = bytes;
        while !remaining.is_empty() {
            if let Err(error) = upload.wait_for_capacity(MAX_CONCURRENT_PARTS).await {
                // The parts of an unfinished upload are invisible but still billed, so abort it.
                let _ = upload.abort().await;
                return Err(error.into());
            }
            upload.put(remaining.split_to(remaining.len().min(PART_BYTES)));
        }

        upload.finish().await?;
        Ok(())
    }

    /// Stores an object unless it already exists. Returns whether it was stored.
    async fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let payload = PutPayload::from(Bytes::copy_from_slice(bytes));
        match self.store.objects().put_opts(&self.path(name), payload, PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns an object's contents. `name` may be a relative path or a URL.
    pub(super) async fn get(&self, name: &str) -> Result<Bytes> {
        Ok(self.store.objects().get(&self.path(name_of(name))).await?.bytes().await?)
    }

    /// Deletes objects. Errors are only logged, because a leftover object just wastes space.
    pub(super) async fn delete(&self, names: Vec<String>) {
        for name in names {
            match self.store.objects().delete(&self.path(name_of(&name))).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => tracing::warn!(table = self.url, name, %error, "could not delete a table file"),
            }
        }
    }

    /// Deletes the data files and manifests written by any attempt to commit `version`.
    pub(super) async fn delete_commit(&self, version: u64) -> Result<()> {
        let prefix = commit_prefix(version);
        for part in ["data", "metadata"] {
            let dir_path = self.path(part);
            let from = dir_path.clone().join(prefix.as_str());
            let objects: Vec<_> = self.store.objects().list_with_offset(Some(&dir_path), &from).try_collect().await?;

            let names = objects.iter().filter_map(|object| object.location.filename());
            let paths = names.filter(|name| name.starts_with(&prefix)).map(|name| format!("{part}/{name}"));
            self.delete(paths.collect()).await;
        }
        Ok(())
    }

    /// Returns the newest metadata with its version; `None` if there is no table.
    pub(super) async fn newest_metadata(&self) -> Result<Option<(u64, TableMetadata)>> {
        let version = |path: &Path| {
            let name = path.filename()?.strip_prefix('v')?.strip_suffix(".metadata.json")?;
            name.parse::<u64>().ok()
        };

        let dir_path = self.path("metadata");
        let found: Vec<_> = self.store.objects().list(Some(&dir_path)).try_collect().await?;
        let Some(newest) = found.iter().filter_map(|object| version(&object.location)).max() else { return Ok(None) };
        let bytes = self.get(&metadata_name(newest)).await?;
        Ok(Some((newest, TableMetadata::parse(&bytes)?)))
    }

    /// Commits `metadata` as the given version of the table.
    ///
    /// # Errors
    /// [`TableError::Conflict`] if another committer has written that version. After [`TableError::Store`], the commit
    /// may have succeeded. That error is also returned if the previous version is missing, as when the store's volume
    /// has disappeared.
    pub(super) async fn commit(&self, version: u64, metadata: &TableMetadata) -> Result<()> {
        let name = metadata_name(version);
        let bytes = metadata.to_bytes();

        // Fail if the previous version is missing, rather than continue the table's history in an empty store.
        if version > 1 {
            self.store.objects().head(&self.path(&metadata_name(version - 1))).await?;
        }
        // If the object exists with identical contents, an earlier attempt succeeded but its response was lost.
        if !self.create(&name, &bytes).await? && self.get(&name).await? != bytes {
            return Err(TableError::Conflict);
        }

        // Readers without a catalog start from the hint and probe for later versions, so a stale hint is harmless.
        if let Err(error) = self.put(HINT, version.to_string().into_bytes()).await {
            tracing::warn!(table = self.url, %error, "could not write {HINT}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KEY_VALUE;
    use crate::committer::open_table;

    #[tokio::test]
    async fn existing_table_keeps_its_url_scheme() {
        let given =
            Store::over(std::sync::Arc::new(object_store::memory::InMemory::new()), Path::default(), "az://lake");
        let mut readable = given.clone();
        readable.url_in_tables = "abfss://lake@shop/".to_owned();
        for (store, name, expected) in
            [(&given, "old", "az://lake"), (&readable, "old", "az://lake"), (&readable, "new", "abfss://lake@shop")]
        {
            let table = open_table(TableDir::new(store, "c", name), KEY_VALUE, Default::default(), 0).await.unwrap();
            assert_eq!(table.dir().url_of("x"), format!("{expected}/tables/c/{name}/x"));
        }
    }
}
