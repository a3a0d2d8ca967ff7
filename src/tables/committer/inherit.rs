//! The tables of a forked or restored topic begin with copies of their origin's rows, up to the offsets at which the two lives
//! of the topic part. So they have the rows whose records retention or compaction has removed, and none of the later ones.
//!
//! **Crash:** a table without offsets has inherited nothing yet. The second table is committed first, and its offsets then
//! limit what the first one inherits.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::shutdown::Shutdown;
use strandline_config::tiered::Origin;
use strandline_iceberg::data::rows_before;
use strandline_iceberg::manifest::DataFile;
use strandline_store::Store;
use strandline_tiered::PartitionName;

use super::super::fill::{FULL, Files};
use super::super::folder::{Folder, Result, TableError};
use super::super::table::{Change, Table, commit_name};
use super::super::{BAD_FOLDER, folder_name};
use super::{TopicTables, columns, new_bad_table};

impl TopicTables {
    /// Adds the rows of the origin's tables, unless these tables have read anything.
    ///
    /// # Errors
    /// After an error the tables must be opened again.
    pub(crate) async fn inherit(
        &mut self,
        store: &Store,
        origin: Option<Origin>,
        shutdown: &Shutdown,
        now: Timestamp,
    ) -> Result<()> {
        let origin = origin.filter(|origin| origin.ends.is_some() && self.table.metadata.offsets().is_empty());
        let Some((from, origin)) =
            origin.and_then(|origin| Some((PartitionName::in_folder(&origin.folder, 0)?, origin)))
        else {
            return Ok(());
        };
        let folder = |suffix: &str| {
            Folder::of(store, &from.cluster_id, &format!("{}{suffix}", folder_name(&from.topic, from.topic_id)))
        };
        let Some(earlier) = Table::open_if_exists(folder("")).await? else {
            let (table, origin) = (self.table.folder().url(), &origin.folder);
            tracing::info!(
                table,
                origin,
                "the store has no table of the origin: this one begins with the topic's records"
            );
            return Ok(());
        };
        let limited = |(index, next): (i32, Offset)| (index, next.min(origin.end_of(index).unwrap_or(0)));
        let mut ends: BTreeMap<i32, Offset> = earlier.metadata.offsets().into_iter().map(limited).collect();
        if let Some((own_folder, own)) = &mut self.bad {
            let known = own.as_ref().map(|table| table.metadata.offsets()).filter(|known| !known.is_empty());
            if let Some(known) = known {
                ends.iter_mut().for_each(|(index, end)| *end = known.get(index).map_or(0, |known| *known.min(end)));
            } else if let Some(earlier) = Table::open_if_exists(folder(BAD_FOLDER)).await? {
                let table = own.insert(Table::open(own_folder.clone(), |location| new_bad_table(location, now)).await?);
                if !table.metadata.offsets().is_empty() {
                    return Err(TableError::Conflict);
                }
                table.copy_rows(&earlier, &ends, shutdown, now).await?;
            }
        }
        self.table.copy_rows(&earlier, &ends, shutdown, now).await
    }
}

impl Table {
    /// Commits copies of another table's rows before these offsets, with its columns.
    async fn copy_rows(
        &mut self,
        from: &Table,
        ends: &BTreeMap<i32, Offset>,
        shutdown: &Shutdown,
        now: Timestamp,
    ) -> Result<()> {
        let (name, by) = (commit_name(self.next_version()), self.metadata.partitioning());
        let mut files = Files::new(self.folder().clone(), name.clone(), columns(&from.metadata), by);
        for entry in from.entries(&from.manifests()).await? {
            let (content, schema, ends) =
                (from.folder().get(&entry.file.path).await?, from.metadata.schema(), ends.clone());
            let copying = shutdown.blocking(move || rows_before(content, &ends, schema, by, FULL));
            for written in copying.await.ok_or(TableError::Stopping)?? {
                let name = format!("data/{name}-{}.parquet", files.files.len());
                self.folder().put(&name, written.bytes).await?;
                files.files.push(DataFile { path: self.folder().url_of(&name), ..written.file });
            }
        }
        self.commit(Change::of(files, ends.clone(), BTreeMap::new()), now).await
    }
}
