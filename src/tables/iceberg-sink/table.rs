//! The committer's in-memory state of one table, and the steps of a commit.
//!
//! ```text
//! data files -> manifest -> manifest list -> v<next>.metadata.json
//! ```
//! **Crash:** until the last step, no metadata references the new files, so the table is unchanged. The last step
//! atomically commits the rows together with the offsets that follow them.

use std::collections::BTreeMap;

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_common::random;
use strandline_iceberg::manifest::{DataFile, Entry, Manifest, Status, read_list, write_list, write_manifest};
use strandline_iceberg::metadata::{KEPT_VERSIONS, NewSnapshot, TableMetadata};

use super::fill::{Columns, DataFileSet};
use super::table_dir::{Result, TableDir, TableError, commit_prefix, metadata_name};

/// The number of snapshots to retain, and how many more may accumulate before the oldest are expired.
const RETAINED_SNAPSHOTS: usize = 100;
const EXPIRY_SLACK: usize = 20;

/// An open Iceberg table. See the module docs.
#[derive(Debug)]
pub(super) struct Table {
    dir: TableDir,
    version: u64,
    pub(super) metadata: TableMetadata,
    manifests: Vec<Manifest>,
}

/// The changes made by one commit.
#[derive(Debug)]
pub(super) struct Change {
    /// The new data files.
    files: Vec<DataFile>,
    /// The schema after the commit.
    columns: Columns,
    /// The next offset of each partition that was read.
    offsets: BTreeMap<i32, Offset>,
    /// The leader epochs at these offsets.
    epochs: BTreeMap<i32, LeaderEpoch>,
}

impl Change {
    /// Returns the change that adds these files.
    pub(super) fn new(
        files: DataFileSet,
        offsets: BTreeMap<i32, Offset>,
        epochs: BTreeMap<i32, LeaderEpoch>,
    ) -> Change {
        Change { files: files.files, columns: files.columns, offsets, epochs }
    }
}

/// Returns a unique filename prefix for the objects of one commit attempt.
pub(super) fn commit_name(version: u64) -> String {
    format!("{}{:08x}", commit_prefix(version), random::value::<u32>())
}

fn totals<'a>(files: impl Iterator<Item = &'a DataFile>) -> [i64; 3] {
    files.fold([0; 3], |[files, rows, bytes], file| [files + 1, rows + file.rows, bytes + file.bytes])
}

impl Table {
    /// Opens the table in `dir`, creating it with the metadata from `new` if it does not exist.
    pub(super) async fn open(dir: TableDir, new: impl FnOnce(String) -> TableMetadata) -> Result<Table> {
        if let Some(table) = Table::open_if_exists(dir.clone()).await? {
            return Ok(table);
        }
        let metadata = new(dir.url().to_owned());
        match dir.commit(1, &metadata).await {
            Ok(()) => Ok(Table { dir, version: 1, metadata, manifests: Vec::new() }),
            Err(TableError::Conflict) => Table::open_if_exists(dir).await?.ok_or(TableError::Conflict),
            Err(error) => Err(error),
        }
    }

    /// Opens the table in `dir`. Returns `None` if it does not exist.
    pub(super) async fn open_if_exists(dir: TableDir) -> Result<Option<Table>> {
        let Some((version, metadata)) = dir.newest_metadata().await? else { return Ok(None) };
        let manifests = match metadata.snapshot() {
            Some(snapshot) => read_list(&dir.get(&snapshot.manifest_list).await?)?,
            None => Vec::new(),
        };
        Ok(Some(Table { dir: dir.of_existing(&metadata), version, metadata, manifests }))
    }

    /// Returns the table's current version and metadata.
    pub(super) fn read(self) -> (u64, TableMetadata) {
        (self.version, self.metadata)
    }

    /// Returns the table's directory.
    pub(super) fn dir(&self) -> &TableDir {
        &self.dir
    }

    /// Returns the version number of the next commit.
    pub(super) fn next_version(&self) -> u64 {
        self.version + 1
    }

    /// Returns the manifests that list live files. Manifests that only record deletions are not carried into later
    /// snapshots.
    pub(super) fn manifests(&self) -> Vec<Manifest> {
        self.manifests
            .iter()
            .filter(|manifest| manifest.file_counts[0] + manifest.file_counts[1] > 0)
            .cloned()
            .collect()
    }

    /// Commits a change.
    ///
    /// # Errors
    /// [`TableError::Conflict`] if another broker committed first. After any other error, the table must be reopened,
    /// because the commit may have succeeded.
    pub(super) async fn commit(&mut self, change: Change, now: Timestamp) -> Result<()> {
        let mut next = self.next_metadata(now);

        let mut offsets = next.offsets();
        offsets.extend(change.offsets);
        next.set_offsets(&offsets);
        let mut epochs = next.epochs();
        epochs.extend(change.epochs);
        next.set_epochs(&epochs);

        next.set_schema(change.columns.schema, change.columns.last_column_id);
        change.columns.fields.store(&mut next.properties);

        let uploaded: Vec<_> = change.files.iter().map(|file| file.path.clone()).collect();
        // A change without files updates only the table's metadata, and creates no snapshot.
        let mut manifests = self.manifests.clone();
        if !change.files.is_empty() {
            let id = random::in_range(1..i64::MAX);
            let name = commit_name(self.next_version());
            let added = totals(change.files.iter());
            let entry = |file| Entry { status: Status::Added, snapshot_id: Some(id), sequence_number: None, file };
            let entries: Vec<_> = change.files.into_iter().map(entry).collect();
            manifests = self.manifests();
            manifests.push(self.write_manifest_file(&format!("{name}-files"), &entries, &next, id).await?);
            let new = NewSnapshot { id, manifest_list: String::new(), operation: "append", added, removed: [0; 3] };
            self.write_list(&name, &manifests, &mut next, new).await?;
        }

        self.finish(next, manifests, uploaded).await
    }

    /// Commits a rewrite that changes no rows: `added` replaces `removed`, while the `closed` manifests and `kept`
    /// entries are carried over.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn commit_rewrite(
        &mut self,
        closed: Vec<Manifest>,
        mut kept: Vec<Entry>,
        added: Vec<DataFile>,
        removed: Vec<Entry>,
        name: &str,
        now: Timestamp,
    ) -> Result<()> {
        let mut next = self.next_metadata(now);
        let id = random::in_range(1..i64::MAX);
        let uploaded = added.iter().map(|file| file.path.clone()).collect();
        let added_totals = totals(added.iter());
        let removed_totals = totals(removed.iter().map(|entry| &entry.file));

        let mark_added = |file| Entry { status: Status::Added, snapshot_id: Some(id), sequence_number: None, file };
        kept.extend(added.into_iter().map(mark_added));

        let mut manifests = closed;
        manifests.push(self.write_manifest_file(&format!("{name}-files"), &kept, &next, id).await?);
        if !removed.is_empty() {
            let mark_deleted = |entry| Entry { status: Status::Deleted, snapshot_id: Some(id), ..entry };
            let removed: Vec<_> = removed.into_iter().map(mark_deleted).collect();
            manifests.push(self.write_manifest_file(&format!("{name}-removed"), &removed, &next, id).await?);
        }

        let new = NewSnapshot {
            id,
            manifest_list: String::new(),
            operation: "replace",
            added: added_totals,
            removed: removed_totals,
        };
        self.write_list(name, &manifests, &mut next, new).await?;
        self.finish(next, manifests, uploaded).await
    }

    /// Commits a new metadata version without adding a snapshot.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn commit_metadata_only(&mut self, now: Timestamp) -> Result<()> {
        self.finish(self.next_metadata(now), self.manifests.clone(), Vec::new()).await
    }

    fn next_metadata(&self, now: Timestamp) -> TableMetadata {
        let mut next = self.metadata.clone();
        next.begin_version(&self.dir.url_of(&metadata_name(self.version)), now);
        next
    }

    /// Writes a manifest, and returns its manifest list entry.
    async fn write_manifest_file(
        &self,
        name: &str,
        entries: &[Entry],
        next: &TableMetadata,
        snapshot_id: i64,
    ) -> Result<Manifest> {
        let (bytes, manifest) = write_manifest(entries, &next.schema(), &next.spec(), random::value());
        let name = format!("metadata/{name}.avro");
        self.dir.put(&name, bytes).await?;
        let sequence_number = next.last_sequence_number + 1;
        // An entry without a sequence number inherits the new snapshot's.
        let min_sequence_number = entries
            .iter()
            .map(|entry| entry.sequence_number.unwrap_or(sequence_number))
            .min()
            .unwrap_or(sequence_number);
        Ok(Manifest { path: self.dir.url_of(&name), sequence_number, min_sequence_number, snapshot_id, ..manifest })
    }

    /// Writes a new snapshot's manifest list, and adds the snapshot to `next`.
    async fn write_list(
        &self,
        name: &str,
        manifests: &[Manifest],
        next: &mut TableMetadata,
        new: NewSnapshot,
    ) -> Result<()> {
        let sequence = next.last_sequence_number + 1;
        let list = write_list(manifests, new.id, next.current_snapshot_id, sequence, random::value());
        let name = format!("metadata/{name}-list.avro");
        self.dir.put(&name, list).await?;
        next.add_snapshot(&NewSnapshot { manifest_list: self.dir.url_of(&name), ..new });
        Ok(())
    }

    /// Commits `next` as the table's metadata. If another broker committed first, deletes the data files in `uploaded`.
    async fn finish(&mut self, mut next: TableMetadata, manifests: Vec<Manifest>, uploaded: Vec<String>) -> Result<()> {
        let version = self.next_version();
        // The slack lets snapshots expire in batches rather than on every commit.
        let expired = if next.snapshots.len() > RETAINED_SNAPSHOTS + EXPIRY_SLACK {
            next.expire_snapshots(RETAINED_SNAPSHOTS)
        } else {
            Vec::new()
        };

        if let Err(error) = self.dir.commit(version, &next).await {
            // After any other error the commit may have succeeded, so its files must stay.
            if let TableError::Conflict = &error {
                self.dir.delete(uploaded).await;
            }
            return Err(error);
        }

        self.version = version;
        self.metadata = next;
        self.manifests = manifests;
        // Delete the metadata file that has just left the window of retained versions.
        if let Some(old) = version.checked_sub(KEPT_VERSIONS as u64 + 1).filter(|old| *old > 0) {
            self.dir.delete(vec![metadata_name(old)]).await;
        }

        if !expired.is_empty()
            && let Some(oldest) = self.metadata.snapshots.first().cloned()
            && let Err(error) = self.delete_expired(&expired, &oldest).await
        {
            tracing::warn!(table = self.dir.url(), %error, "could not delete the files of old snapshots");
        }
        Ok(())
    }
}
