//! Table maintenance: compacts small data files and manifests, and deletes files that no snapshot references.
//!
//! Compaction is a separate commit that changes no rows. The replaced files are kept until the snapshots that reference
//! them expire.
//!
//! **Crash:** the next committer deletes the files written for an incomplete commit. Files that were about to be
//! deleted may be left behind, which only wastes space.

use strandline_common::ids::Timestamp;
use strandline_common::shutdown::Shutdown;
use strandline_iceberg::data::merge;
use strandline_iceberg::manifest::{DataFile, Entry, Manifest, Status, read_list, read_manifest};
use strandline_iceberg::merges::{MIN_FILES_TO_MERGE, plan};
use strandline_iceberg::metadata::Snapshot;

use super::fill::FULL;
use super::table::{Table, commit_name};
use super::table_dir::{Result, TableError, name_of};

/// Manifests of at least this size, in bytes, are no longer rewritten.
const CLOSED_MANIFEST_BYTES: i64 = 1 << 20;

impl Table {
    /// Takes over the table by committing a new version, which fences the previous committer. Then deletes any files
    /// that the previous committer wrote for that version.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn take_over(&mut self, now: Timestamp) -> Result<()> {
        let version = self.next_version();
        self.metadata.settle_names();
        self.commit_metadata_only(now).await?;
        self.dir().delete_commit(version).await
    }

    /// Returns the data files in these manifests.
    pub(super) async fn entries(&self, manifests: &[Manifest]) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for manifest in manifests {
            let found = read_manifest(&self.dir().get(&manifest.path).await?)?;
            entries.extend(found.into_iter().filter(|entry| entry.status != Status::Deleted).map(|entry| Entry {
                status: Status::Existing,
                snapshot_id: entry.snapshot_id.or(Some(manifest.snapshot_id)),
                sequence_number: entry.sequence_number.or(Some(manifest.sequence_number)),
                file: entry.file,
            }));
        }
        Ok(entries)
    }

    /// Commits updated file URLs if the store is a local directory that has been moved. Earlier snapshots keep the old
    /// URLs.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn update_moved_urls(&mut self, now: Timestamp) -> Result<()> {
        let url = self.dir().url().to_owned();
        if self.metadata.location == url || !url.starts_with("file://") {
            return Ok(());
        }

        let mut entries = self.entries(&self.manifests()).await?;
        for entry in &mut entries {
            entry.file.path = self.dir().url_of(name_of(&entry.file.path));
        }
        self.metadata.location = url;

        if entries.is_empty() {
            self.commit_metadata_only(now).await
        } else {
            self.commit_rewrite(Vec::new(), entries, Vec::new(), Vec::new(), &commit_name(self.next_version()), now)
                .await
        }
    }

    /// Merges small files, if there are enough of them.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn merge_small_files(&mut self, shutdown: &Shutdown, now: Timestamp) -> Result<()> {
        // Large manifests are carried over unread, which bounds the cost of a merge.
        let (small_manifests, large_manifests): (Vec<_>, Vec<_>) =
            self.manifests().into_iter().partition(|manifest| manifest.length < CLOSED_MANIFEST_BYTES);
        if small_manifests.len() < MIN_FILES_TO_MERGE {
            return Ok(());
        }

        let mut entries = self.entries(&small_manifests).await?;
        let name = commit_name(self.next_version());
        let mut added = Vec::new();
        let mut removed = Vec::new();
        for group in plan(entries.iter().map(|entry| &entry.file), FULL as i64) {
            let files = group.iter().map(|index| &entries[*index].file);
            let merged = self.merge_files(files, shutdown, &name, added.len()).await?;
            added.extend(merged);
            removed.extend(group);
        }

        // Remove from the back, so that the remaining indexes stay valid.
        removed.sort_unstable();
        let removed: Vec<_> = removed.into_iter().rev().map(|index| entries.remove(index)).collect();
        self.commit_rewrite(large_manifests, entries, added, removed, &name, now).await
    }

    /// Merges the rows of `files` into new data files, numbered starting at `number`.
    async fn merge_files(
        &self,
        files: impl Iterator<Item = &DataFile>,
        shutdown: &Shutdown,
        name: &str,
        number: usize,
    ) -> Result<Vec<DataFile>> {
        let mut contents = Vec::new();
        for file in files {
            contents.push(self.dir().get(&file.path).await?);
        }

        let schema = self.metadata.schema();
        let partitioning = self.metadata.partitioning();
        let merging = shutdown.blocking(move || merge(contents, schema, partitioning, FULL));

        let mut merged = Vec::new();
        for (index, written) in (number..).zip(merging.await.ok_or(TableError::Stopping)??) {
            let name = format!("data/{name}-{index}.parquet");
            self.dir().put(&name, written.bytes).await?;
            merged.push(DataFile { path: self.dir().url_of(&name), ..written.file });
        }
        Ok(merged)
    }

    /// Deletes the files that only the `expired` snapshots referenced. `oldest_retained` is the oldest remaining
    /// snapshot.
    pub(super) async fn delete_expired(&self, expired: &[Snapshot], oldest_retained: &Snapshot) -> Result<()> {
        let mut unused = Vec::new();
        let mut later = self.list(oldest_retained).await?;
        // Walk from the newest snapshot to the oldest. A manifest is unused if the following snapshot does not list it.
        for snapshot in expired.iter().rev() {
            let manifests = self.list(snapshot).await?;
            for manifest in manifests.iter().filter(|manifest| later.iter().all(|later| later.path != manifest.path)) {
                let [_, _, deleted_files] = manifest.file_counts;
                if deleted_files > 0 {
                    // This snapshot replaced these files, so only earlier snapshots referenced them.
                    let entries = read_manifest(&self.dir().get(&manifest.path).await?)?;
                    let deleted = entries.into_iter().filter(|entry| entry.status == Status::Deleted);
                    unused.extend(deleted.map(|entry| entry.file.path));
                }
                unused.push(manifest.path.clone());
            }
            unused.push(snapshot.manifest_list.clone());
            later = manifests;
        }

        self.dir().delete(unused).await;
        Ok(())
    }

    async fn list(&self, snapshot: &Snapshot) -> Result<Vec<Manifest>> {
        Ok(read_list(&self.dir().get(&snapshot.manifest_list).await?)?)
    }
}
