//! Keeps a table quick to read: merges small data files and their lists, and deletes what no snapshot needs.
//!
//! A merge is a commit of its own, which changes no rows. The merged files stay until the snapshots before it have
//! expired.
//!
//! **Crash:** what was written for a commit that was not made is deleted by the next committer. Files that were about to be
//! deleted may be left. They cost only space.

use strandline_common::ids::Timestamp;
use strandline_common::shutdown::Shutdown;
use strandline_iceberg::data::merge;
use strandline_iceberg::manifest::{DataFile, Entry, Manifest, Status, read_list, read_manifest};
use strandline_iceberg::merges::{ENOUGH, plan};
use strandline_iceberg::metadata::Snapshot;

use super::fill::FULL;
use super::folder::{Result, TableError, name_of};
use super::table::{Table, commit_name};

/// The size from which on a manifest is left as it is.
const CLOSED_MANIFEST_BYTES: i64 = 1 << 20;

impl Table {
    /// Takes the table over from an earlier committer: its next commit fails, and what it has written for that is deleted.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn take_over(&mut self, now: Timestamp) -> Result<()> {
        let version = self.next_version();
        self.metadata.settle_names();
        self.renew(now).await?;
        self.folder().delete_commit(version).await
    }

    /// Returns the data files in these manifests.
    pub(super) async fn entries(&self, manifests: &[Manifest]) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for manifest in manifests {
            let found = read_manifest(&self.folder().get(&manifest.path).await?)?;
            entries.extend(found.into_iter().filter(|entry| entry.status != Status::Deleted).map(|entry| Entry {
                status: Status::Existing,
                snapshot: entry.snapshot.or(Some(manifest.snapshot)),
                sequence: entry.sequence.or(Some(manifest.sequence)),
                file: entry.file,
            }));
        }
        Ok(entries)
    }

    /// Commits the URLs that the files have now, if the store is a folder that was moved. Earlier snapshots keep the old ones.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn follow_move(&mut self, now: Timestamp) -> Result<()> {
        let url = self.folder().url().to_owned();
        if self.metadata.location == url || !url.starts_with("file://") {
            return Ok(());
        }
        let mut entries = self.entries(&self.manifests()).await?;
        for entry in &mut entries {
            entry.file.path = self.folder().url_of(name_of(&entry.file.path));
        }
        self.metadata.location = url;
        match entries.is_empty() {
            true => self.renew(now).await,
            false => {
                self.replace(Vec::new(), entries, Vec::new(), Vec::new(), &commit_name(self.next_version()), now).await
            }
        }
    }

    /// Merges small files, if there are enough of them.
    ///
    /// # Errors
    /// The errors of [`Table::commit`].
    pub(super) async fn tidy(&mut self, shutdown: &Shutdown, now: Timestamp) -> Result<()> {
        let (open, closed): (Vec<_>, Vec<_>) =
            self.manifests().into_iter().partition(|manifest| manifest.length < CLOSED_MANIFEST_BYTES);
        if open.len() < ENOUGH {
            return Ok(());
        }
        let mut entries = self.entries(&open).await?;
        let name = commit_name(self.next_version());
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for group in plan(entries.iter().map(|entry| &entry.file), FULL as i64) {
            added.extend(
                self.merged(group.iter().map(|index| &entries[*index].file), shutdown, (&name, added.len())).await?,
            );
            removed.extend(group);
        }
        removed.sort_unstable();
        let removed: Vec<_> = removed.into_iter().rev().map(|index| entries.remove(index)).collect();
        self.replace(closed, entries, added, removed, &name, now).await
    }

    /// Writes the rows of some files to new ones, which are numbered from `number` on.
    async fn merged(
        &self,
        files: impl Iterator<Item = &DataFile>,
        shutdown: &Shutdown,
        (name, number): (&str, usize),
    ) -> Result<Vec<DataFile>> {
        let mut contents = Vec::new();
        for file in files {
            contents.push(self.folder().get(&file.path).await?);
        }
        let (schema, partitioning) = (self.metadata.schema(), self.metadata.partitioning());
        let merging = shutdown.blocking(move || merge(contents, schema, partitioning, FULL));
        let mut merged = Vec::new();
        for (index, written) in (number..).zip(merging.await.ok_or(TableError::Stopping)??) {
            let name = format!("data/{name}-{index}.parquet");
            self.folder().put(&name, written.bytes).await?;
            merged.push(DataFile { path: self.folder().url_of(&name), ..written.file });
        }
        Ok(merged)
    }

    /// Deletes the files that only these expired snapshots needed; `next` is the oldest one that is left.
    pub(super) async fn delete_expired(&self, expired: &[Snapshot], next: &Snapshot) -> Result<()> {
        let mut unused = Vec::new();
        let mut later = self.list(next).await?;
        for snapshot in expired.iter().rev() {
            let own = self.list(snapshot).await?;
            for manifest in own.iter().filter(|own| later.iter().all(|later| later.path != own.path)) {
                if manifest.files[2] > 0 {
                    // These were replaced by this snapshot, so only those before it needed them.
                    let entries = read_manifest(&self.folder().get(&manifest.path).await?)?;
                    let gone = entries.into_iter().filter(|entry| entry.status == Status::Deleted);
                    unused.extend(gone.map(|entry| entry.file.path));
                }
                unused.push(manifest.path.clone());
            }
            unused.push(snapshot.manifest_list.clone());
            later = own;
        }
        self.folder().delete(unused).await;
        Ok(())
    }

    async fn list(&self, snapshot: &Snapshot) -> Result<Vec<Manifest>> {
        Ok(read_list(&self.folder().get(&snapshot.manifest_list).await?)?)
    }
}
