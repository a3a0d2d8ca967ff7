//! Seeds the tables of a forked or restored topic with copies of its origin's rows, up to the offsets at which the two
//! topics diverge. The new tables therefore keep the rows whose records were removed by retention or compaction, and
//! get no rows from after the divergence.
//!
//! A row is inherited only if the new topic would have written it too. All other records are read from the new topic's
//! own log.
//!
//! | rows in the origin's table | rows inherited |
//! |---|---|
//! | from a transaction that the new topic aborted | rows before the transaction's first record |
//! | whose records were already deleted at a point-in-time restore | rows older than the restore time |
//! | most recently written in a different `iceberg.mode` | rows whose records may be missing from the log |
//!
//! **Crash:** a table without offsets has not inherited anything yet. The dead-letter table is committed first, and
//! after a crash its offsets limit what the main table inherits.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, Timestamp};
use strandline_common::shutdown::Shutdown;
use strandline_config::tiered::TopicOrigin;
use strandline_iceberg::data::rows_before;
use strandline_iceberg::manifest::DataFile;
use strandline_iceberg::{AgeLimit, RowLimits};
use strandline_store::Store;
use strandline_tiered::RemotePartitionDir;

use super::super::fill::{DataFileSet, FULL};
use super::super::table::{Change, Table, commit_name};
use super::super::table_dir::{Result, TableDir, TableError};
use super::super::{BAD_DIR_SUFFIX, table_dir_name};
use super::{DeadLetterTable, Modes, TopicTables, columns, new_bad_table};

/// A forked or restored topic whose tables inherit rows from its origin.
#[derive(Debug)]
pub(crate) struct InheritingTopic<'a> {
    pub(crate) origin: TopicOrigin,
    /// The new topic's `iceberg.mode`.
    pub(crate) mode: &'a str,
    /// For each partition where it is known, the offset from which the new topic's log contains every record.
    pub(crate) complete_from: BTreeMap<i32, Offset>,
}

impl TopicTables {
    /// Returns whether these tables have not yet read or inherited any rows.
    pub(crate) fn are_new(&self) -> bool {
        self.table.metadata.offsets().is_empty()
    }

    /// Copies the rows of the origin's tables into these new tables.
    ///
    /// # Errors
    /// After an error the tables must be opened again.
    pub(crate) async fn inherit(
        &mut self,
        store: &Store,
        InheritingTopic { origin, mode, complete_from }: InheritingTopic<'_>,
        shutdown: &Shutdown,
        now: Timestamp,
    ) -> Result<()> {
        let Some(AncestorTable { origin, dir: origin_dir, table: origin_table }) = newest_table(store, origin).await?
        else {
            let table = self.table.dir().url();
            tracing::warn!(table, "the store has no table of the origin: this one begins with the topic's records");
            return Ok(());
        };

        let modes = Modes::load(&origin_table.metadata);
        let mode = self.full_mode(mode);
        let undone = &origin.undone;
        // Inherit only the rows that precede both the fork's end offset and its first aborted offset.
        let inherited_end = |(index, next): (i32, Offset)| {
            let end = next.min(origin.end_of(index).unwrap_or(0));
            let end = undone.aborted.get(&index).map_or(end, |first| end.min(*first));
            // Rows that were written in another mode are rebuilt from the log, unless the log no longer contains them.
            let only_in_table = complete_from.get(&index).map_or(end, |start| end.min(*start));
            (index, modes.end_offset_in_mode(&mode, index, end).max(only_in_table))
        };

        let age_limits = undone.unknown.iter().filter_map(|(index, from)| {
            Some((*index, AgeLimit { from_offset: *from, before_timestamp: undone.as_of? }))
        });
        let mut limits = RowLimits {
            end_offsets: origin_table.metadata.offsets().into_iter().map(inherited_end).collect(),
            age_limits: age_limits.collect(),
        };
        if limits.end_offsets.values().all(|end| *end == 0) {
            return Ok(());
        }

        if let Some(DeadLetterTable { dir: dead_letter_dir, table: dead_letters }) = &mut self.dead_letters {
            let committed =
                dead_letters.as_ref().map(|table| table.metadata.offsets()).filter(|committed| !committed.is_empty());
            // An interrupted attempt has already copied the dead letters, so the main table must not inherit beyond
            // them.
            if let Some(committed) = committed {
                for (index, end) in &mut limits.end_offsets {
                    *end = committed.get(index).map_or(0, |committed| *committed.min(end));
                }
            } else if let Some(origin_table) =
                Table::open_if_exists(origin_table_dir(store, &origin_dir, BAD_DIR_SUFFIX)).await?
            {
                let table = dead_letters
                    .insert(Table::open(dead_letter_dir.clone(), |location| new_bad_table(location, now)).await?);
                if !table.metadata.offsets().is_empty() {
                    return Err(TableError::Conflict);
                }
                table.copy_rows(&origin_table, &limits, shutdown, now).await?;
            }
        }

        modes.truncated_to(&limits.end_offsets).store(&mut self.table.metadata);
        self.table.copy_rows(&origin_table, &limits, shutdown, now).await
    }
}

fn origin_table_dir(store: &Store, origin_dir: &RemotePartitionDir, suffix: &str) -> TableDir {
    TableDir::new(
        store,
        &origin_dir.cluster_id,
        &format!("{}{suffix}", table_dir_name(&origin_dir.topic, origin_dir.topic_id)),
    )
}

/// An ancestor topic, with its directory in the store and its table.
struct AncestorTable {
    origin: TopicOrigin,
    dir: RemotePartitionDir,
    table: Table,
}

/// Finds the most recent ancestor topic whose table has read or inherited any rows, and returns it with that table.
async fn newest_table(store: &Store, origin: TopicOrigin) -> Result<Option<AncestorTable>> {
    for origin in std::iter::successors(Some(origin), TopicOrigin::skip_to_earlier_origin) {
        let Some(origin_dir) = RemotePartitionDir::from_topic_prefix(&origin.folder, 0) else { break };
        let table = Table::open_if_exists(origin_table_dir(store, &origin_dir, "")).await?;
        if let Some(table) = table.filter(|table| !table.metadata.offsets().is_empty()) {
            return Ok(Some(AncestorTable { origin, dir: origin_dir, table }));
        }
    }
    Ok(None)
}

impl Table {
    /// Copies the rows of `from` that are within `limits` into this table, and commits them along with the schema of
    /// `from`.
    async fn copy_rows(&mut self, from: &Table, limits: &RowLimits, shutdown: &Shutdown, now: Timestamp) -> Result<()> {
        let name = commit_name(self.next_version());
        let partitioning = self.metadata.partitioning();
        let mut files = DataFileSet::new(self.dir().clone(), name.clone(), columns(&from.metadata), partitioning);

        for entry in from.entries(&from.manifests()).await? {
            let content = from.dir().get(&entry.file.path).await?;
            let schema = from.metadata.schema();
            let limits = limits.clone();
            let copying = shutdown.blocking(move || rows_before(content, &limits, schema, partitioning, FULL));
            for written in copying.await.ok_or(TableError::Stopping)?? {
                let name = format!("data/{name}-{}.parquet", files.files.len());
                self.dir().put(&name, written.bytes).await?;
                files.files.push(DataFile { path: self.dir().url_of(&name), ..written.file });
            }
        }

        self.commit(Change::new(files, limits.end_offsets.clone(), BTreeMap::new()), now).await
    }
}
