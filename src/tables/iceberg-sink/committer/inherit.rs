//! The tables of a forked or restored topic begin with copies of their origin's rows, up to the offsets at which the two lives
//! of the topic part. So they have the rows whose records retention or compaction has removed, and none of the later ones.
//!
//! A row is inherited only if the new life would have written it too. It reads the other records from its own log.
//!
//! | the origin's table has | the new one inherits |
//! |---|---|
//! | rows of a transaction that the new life has aborted | the rows before the first record of this transaction |
//! | rows whose records were gone at a restore as of a time | those with an older timestamp |
//! | last rows in another `iceberg.mode` | those whose records the log may lack |
//!
//! **Crash:** a table without offsets has inherited nothing yet. The second table is committed first, and its offsets then
//! limit what the first one inherits.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::shutdown::Shutdown;
use strandline_config::tiered::TopicOrigin;
use strandline_iceberg::RowLimits;
use strandline_iceberg::data::rows_before;
use strandline_iceberg::manifest::DataFile;
use strandline_store::Store;
use strandline_tiered::RemotePartitionDir;

use super::super::fill::{FULL, Files};
use super::super::folder::{Folder, Result, TableError};
use super::super::table::{Change, Table, commit_name};
use super::super::{BAD_FOLDER, folder_name};
use super::{Modes, TopicTables, columns, new_bad_table};

/// The new life of a topic, whose tables inherit rows.
#[derive(Debug)]
pub(crate) struct Heir<'a> {
    pub(crate) origin: TopicOrigin,
    /// Its `iceberg.mode`.
    pub(crate) mode: &'a str,
    /// By partition, the offset from which its log has every record, if that is known.
    pub(crate) complete_from: BTreeMap<i32, Offset>,
}

impl TopicTables {
    /// Returns whether these tables have neither read nor inherited anything.
    pub(crate) fn are_new(&self) -> bool {
        self.table.metadata.offsets().is_empty()
    }

    /// Adds the rows of the origin's tables to new ones.
    ///
    /// # Errors
    /// After an error the tables must be opened again.
    pub(crate) async fn inherit(
        &mut self,
        store: &Store,
        Heir { origin, mode, complete_from }: Heir<'_>,
        shutdown: &Shutdown,
        now: Timestamp,
    ) -> Result<()> {
        let Some((origin, from, earlier)) = newest_table(store, origin).await? else {
            let table = self.table.folder().url();
            tracing::warn!(table, "the store has no table of the origin: this one begins with the topic's records");
            return Ok(());
        };
        let (modes, mode, undone) = (Modes::of(&earlier.metadata), self.full_mode(mode), &origin.undone);
        let limited = |(index, next): (i32, Offset)| {
            let end = next.min(origin.end_of(index).unwrap_or(0));
            let end = undone.aborted.get(&index).map_or(end, |first| end.min(*first));
            let only_in_table = complete_from.get(&index).map_or(end, |start| end.min(*start));
            (index, modes.end_in(&mode, index, end).max(only_in_table))
        };
        let older = undone.unknown.iter().filter_map(|(index, from)| Some((*index, (*from, undone.as_of?))));
        let mut limits =
            RowLimits { ends: earlier.metadata.offsets().into_iter().map(limited).collect(), older: older.collect() };
        if limits.ends.values().all(|end| *end == 0) {
            return Ok(());
        }
        if let Some((own_folder, own)) = &mut self.bad {
            let known = own.as_ref().map(|table| table.metadata.offsets()).filter(|known| !known.is_empty());
            if let Some(known) = known {
                limits
                    .ends
                    .iter_mut()
                    .for_each(|(index, end)| *end = known.get(index).map_or(0, |known| *known.min(end)));
            } else if let Some(earlier) = Table::open_if_exists(folder_of(store, &from, BAD_FOLDER)).await? {
                let table = own.insert(Table::open(own_folder.clone(), |location| new_bad_table(location, now)).await?);
                if !table.metadata.offsets().is_empty() {
                    return Err(TableError::Conflict);
                }
                table.copy_rows(&earlier, &limits, shutdown, now).await?;
            }
        }
        modes.before(&limits.ends).store(&mut self.table.metadata);
        self.table.copy_rows(&earlier, &limits, shutdown, now).await
    }
}

fn folder_of(store: &Store, origin_dir: &RemotePartitionDir, suffix: &str) -> Folder {
    Folder::of(
        store,
        &origin_dir.cluster_id,
        &format!("{}{suffix}", folder_name(&origin_dir.topic, origin_dir.topic_id)),
    )
}

/// Returns the newest life before this one whose table has read or inherited anything, and that table.
async fn newest_table(store: &Store, origin: TopicOrigin) -> Result<Option<(TopicOrigin, RemotePartitionDir, Table)>> {
    for origin in std::iter::successors(Some(origin), TopicOrigin::skipped) {
        let Some(origin_dir) = RemotePartitionDir::in_folder(&origin.folder, 0) else { break };
        let table = Table::open_if_exists(folder_of(store, &origin_dir, "")).await?;
        if let Some(table) = table.filter(|table| !table.metadata.offsets().is_empty()) {
            return Ok(Some((origin, origin_dir, table)));
        }
    }
    Ok(None)
}

impl Table {
    /// Commits copies of another table's rows within these limits, with its columns.
    async fn copy_rows(&mut self, from: &Table, limits: &RowLimits, shutdown: &Shutdown, now: Timestamp) -> Result<()> {
        let (name, partitioning) = (commit_name(self.next_version()), self.metadata.partitioning());
        let mut files = Files::new(self.folder().clone(), name.clone(), columns(&from.metadata), partitioning);
        for entry in from.entries(&from.manifests()).await? {
            let (content, schema, limits) =
                (from.folder().get(&entry.file.path).await?, from.metadata.schema(), limits.clone());
            let copying = shutdown.blocking(move || rows_before(content, &limits, schema, partitioning, FULL));
            for written in copying.await.ok_or(TableError::Stopping)?? {
                let name = format!("data/{name}-{}.parquet", files.files.len());
                self.folder().put(&name, written.bytes).await?;
                files.files.push(DataFile { path: self.folder().url_of(&name), ..written.file });
            }
        }
        self.commit(Change::of(files, limits.ends.clone(), BTreeMap::new()), now).await
    }
}
