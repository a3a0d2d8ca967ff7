//! Commits a topic's new records to its table, and records that cannot be decoded to a dead-letter table.
//!
//! The leader of partition 0 is the committer. If two brokers both believe that they are the leader, only one commit
//! succeeds, and the other broker restarts from the offsets stored in the table.
//!
//! **Crash:** the dead-letter table is committed first. If the broker crashes before committing the main table, the
//! next committer rereads the same records, and uses the dead-letter table's own offsets to avoid duplicates there.

mod inherit;
mod modes;

use std::collections::BTreeMap;

use arrow_schema::DataType;
use strandline_common::ids::{Offset, Timestamp};
use strandline_common::random;
use strandline_common::shutdown::Shutdown;
use strandline_iceberg::fields::FieldColumns;
use strandline_iceberg::metadata::{Partitioning, TableMetadata};
use strandline_iceberg::schema::{Field, PrimitiveType, Schema, Type};
use tokio::runtime::Handle;

use super::fill::{Columns, ConvertedFiles, DataFileSet, DeadLetterFiles, RecordConverter, Uploads, ValueColumns};
use super::source::{ReadPosition, ReadablePartition};
use super::table::{Change, Table, commit_name};
use super::table_dir::{Result, TableDir, TableError};
use super::{BAD_TABLE, IcebergTables, KEY_VALUE};

pub(super) use inherit::InheritingTopic;
use modes::Modes;

/// A topic's main table and dead-letter table.
#[derive(Debug)]
pub(super) struct TopicTables {
    table: Table,
    /// `None` if invalid records are dropped.
    dead_letters: Option<DeadLetterTable>,
    /// For each table name, the table's `next_version` when it was last sent to the external catalog.
    sent_versions: BTreeMap<String, u64>,
}

/// The destination of a topic's invalid records.
#[derive(Debug)]
struct DeadLetterTable {
    dir: TableDir,
    /// `None` until an invalid record has been seen.
    table: Option<Table>,
}

/// Opens the table of a topic, and creates it if it does not exist.
pub(super) async fn open_table(dir: TableDir, mode: &str, partitioning: Partitioning, now: Timestamp) -> Result<Table> {
    let fields = if mode == KEY_VALUE { &[("value", DataType::Binary)][..] } else { &[] };
    Table::open(dir, |location| new_table(location, fields, partitioning, now)).await
}

/// Returns the metadata for a new table at `location`. `fields` lists the value fields that are known up front; other
/// fields get their columns when they first appear in a record.
fn new_table(
    location: String,
    fields: &[(&str, DataType)],
    partitioning: Partitioning,
    now: Timestamp,
) -> TableMetadata {
    // The numbers are Iceberg field IDs. Value columns get the IDs after `last_column_id`.
    let header = [Field::required(8, "key", PrimitiveType::String), Field::optional(9, "value", PrimitiveType::Binary)];
    let header = Field { id: 7, name: "element".to_owned(), required: true, kind: Type::Struct(header.into()) };
    let headers = Field { id: 6, name: "headers".to_owned(), required: true, kind: Type::List(Box::new(header)) };
    let record_columns = vec![
        Field::required(1, "partition", PrimitiveType::Int),
        Field::required(2, "offset", PrimitiveType::Long),
        Field::optional(3, "timestamp", PrimitiveType::Timestamptz),
        Field::optional(4, "key", PrimitiveType::Binary),
        headers,
    ];

    let mut columns = Columns {
        schema: Schema { id: 0, fields: record_columns },
        last_column_id: 9,
        fields: FieldColumns::default(),
    };
    for (name, kind) in fields {
        columns.column(name, kind);
    }

    let mut table =
        TableMetadata::new(random::value(), location, columns.schema, columns.last_column_id, partitioning, now);
    columns.fields.store(&mut table.properties);
    table
}

impl TopicTables {
    /// Takes over a topic's main `table`, and opens its dead-letter table if one exists in the directory `bad`.
    pub(super) async fn new(mut table: Table, bad: Option<TableDir>, now: Timestamp) -> Result<TopicTables> {
        table.take_over(now).await?;
        table.update_moved_urls(now).await?;

        let mut bad = match bad {
            None => None,
            Some(dir) => Some(DeadLetterTable { dir: dir.clone(), table: Table::open_if_exists(dir).await? }),
        };
        if let Some(DeadLetterTable { table: Some(table), .. }) = &mut bad {
            table.update_moved_urls(now).await?;
        }
        Ok(TopicTables { table, dead_letters: bad, sent_versions: BTreeMap::new() })
    }

    /// Returns the next offset to read in each partition, with its leader epoch.
    pub(super) fn read_positions(&self) -> BTreeMap<i32, ReadPosition> {
        let epochs = self.table.metadata.epochs();
        let epoch = |partition: &i32| epochs.get(partition).copied().unwrap_or(-1);
        self.table.metadata.offsets().into_iter().map(|(index, next)| (index, (next, epoch(&index)))).collect()
    }

    /// Returns the main table's directory and current version.
    pub(super) fn version(&self) -> (&TableDir, u64) {
        (self.table.dir(), self.table.next_version() - 1)
    }

    /// Returns whether invalid records are dropped instead of being written to the dead-letter table.
    pub(super) fn drops_invalid_records(&self) -> bool {
        self.dead_letters.is_none()
    }

    /// Returns `iceberg.mode`, with the suffix `,drop` if invalid records are dropped and the mode can produce any.
    fn full_mode(&self, mode: &str) -> String {
        if self.drops_invalid_records() && mode != KEY_VALUE { format!("{mode},drop") } else { mode.to_owned() }
    }

    /// Records the mode in which subsequent records are read. It is persisted with the next commit.
    pub(super) fn set_read_mode(&mut self, mode: &str) {
        let mut modes = Modes::load(&self.table.metadata);
        modes.start_mode_at(&self.full_mode(mode), self.table.metadata.offsets());
        modes.store(&mut self.table.metadata);
    }

    /// Returns the columns of the topic's table.
    #[cfg(test)]
    pub(super) fn schema(&self) -> Schema {
        self.table.metadata.schema()
    }

    /// Writes the records after the table's offsets to data files, and commits them. Returns whether more records
    /// remain.
    ///
    /// # Errors
    /// After an error the tables must be opened again.
    pub(super) async fn advance(
        &mut self,
        partitions: Vec<ReadablePartition>,
        values: ValueColumns,
        shutdown: &Shutdown,
        now: Timestamp,
    ) -> Result<bool> {
        self.rewind(&partitions, now).await?;
        let unread = self.unread_partitions(partitions);
        if unread.is_empty() {
            return Ok(false);
        }

        let files = |table: &Table| {
            let name = commit_name(table.next_version());
            DataFileSet::new(table.dir().clone(), name, columns(&table.metadata), table.metadata.partitioning())
        };
        let dead_letters = self.dead_letters.as_ref().map(|DeadLetterTable { dir, table }| match table {
            Some(table) => DeadLetterFiles {
                files: files(table),
                next_offsets: self.dead_letter_offsets(&table.metadata, &unread),
            },
            None => {
                // The dead-letter table is created only if a record needs it. Its creation is version 1, so these files
                // belong to version 2.
                let metadata = new_bad_table(dir.url().to_owned(), now);
                let files = DataFileSet::new(dir.clone(), commit_name(2), columns(&metadata), metadata.partitioning());
                DeadLetterFiles { files, next_offsets: BTreeMap::new() }
            }
        });
        let epochs: BTreeMap<_, _> =
            unread.iter().map(|partition| (partition.range.partition, partition.epoch)).collect();

        // The guard stops the blocking conversion if this future is dropped.
        let (stop, _guard) = Shutdown::scoped();
        let uploads = Uploads { runtime: Handle::current(), stop };
        let converter = RecordConverter { values, table: files(&self.table), dead_letters, uploads };
        let converted = shutdown.blocking(move || converter.fill(unread)).await.ok_or(TableError::Stopping)??;
        let ConvertedFiles { table: files, dead_letters: dead_letter_files, offsets, is_full } = converted;
        let epochs: BTreeMap<_, _> = epochs.into_iter().filter(|(index, _)| offsets.contains_key(index)).collect();

        // Commit the dead letters first. If the main table advanced first, a crash in between would lose them.
        if let (Some(DeadLetterTable { dir, table }), Some(files)) =
            (&mut self.dead_letters, dead_letter_files.filter(|files| !files.files.is_empty()))
        {
            let table = match table {
                Some(table) => table,
                None => {
                    let new = |location| new_bad_table(location, now);
                    let opened = Table::open(dir.clone(), new).await?;
                    // Another broker created the table concurrently, and may have added the same records.
                    if !opened.metadata.offsets().is_empty() {
                        return Err(TableError::Conflict);
                    }
                    table.insert(opened)
                }
            };
            table.commit(Change::new(files, offsets.clone(), epochs.clone()), now).await?;
            table.merge_small_files(shutdown, now).await?;
        }

        self.table.commit(Change::new(files, offsets, epochs), now).await?;
        self.table.merge_small_files(shutdown, now).await?;
        Ok(is_full)
    }

    /// Commits lower offsets for partitions that lost records and have no new ones yet. This must happen right away: if
    /// the leader epoch is unchanged, the loss becomes undetectable once the log grows again.
    async fn rewind(&mut self, partitions: &[ReadablePartition], now: Timestamp) -> Result<()> {
        let lost = partitions.iter().filter_map(|partition| {
            // `lost_from` is the offset at which the log was truncated below the table's position.
            let from = partition.lost_from.filter(|from| *from >= partition.range.end)?;
            Some((partition.range.partition, from))
        });
        let lost: BTreeMap<i32, Offset> = lost.collect();
        if lost.is_empty() {
            return Ok(());
        }

        tracing::warn!(
            table = self.table.dir().url(),
            from = ?lost,
            "the log lost records that the table has: the table keeps them, and gets the new records with the same \
             offsets too"
        );

        let dead_letters = self.dead_letters.as_mut().and_then(|dead_letters| dead_letters.table.as_mut());
        for table in dead_letters.into_iter().chain([&mut self.table]) {
            // The file set is empty: this commit only lowers the offsets.
            let files =
                DataFileSet::new(table.dir().clone(), String::new(), columns(&table.metadata), Partitioning::None);
            let committed = table.metadata.offsets();
            let offsets = lost.iter().filter_map(|(index, from)| Some((*index, *committed.get(index)?.min(from))));
            table.commit(Change::new(files, offsets.collect(), BTreeMap::new()), now).await?;
        }
        Ok(())
    }

    /// Sends each table to the external catalog, unless its current version has already been sent.
    pub(super) async fn send_to_external(&mut self, tables: &IcebergTables, topic: &str) {
        let sent = &mut self.sent_versions;
        let dead_letters = self
            .dead_letters
            .as_ref()
            .and_then(|dead_letters| Some((format!("{topic}{BAD_TABLE}"), dead_letters.table.as_ref()?)));
        for (name, table) in [(topic.to_owned(), &self.table)].into_iter().chain(dead_letters) {
            let version = table.next_version();
            if sent.get(&name) != Some(&version) && tables.send_to_external(&name, &table.metadata).await {
                sent.insert(name, version);
            }
        }
    }

    /// Returns, for each partition, the first offset that the dead-letter table does not cover yet.
    fn dead_letter_offsets(
        &self,
        dead_letters: &TableMetadata,
        partitions: &[ReadablePartition],
    ) -> BTreeMap<i32, Offset> {
        let mut next = dead_letters.offsets();
        let epochs = dead_letters.epochs();
        let main_epochs = self.table.metadata.epochs();

        for ReadablePartition { range, lost_from, .. } in partitions {
            // Rewind to where the log lost records, unless the dead-letter table has a newer epoch: then a failed
            // attempt has already added some of the replacement records.
            if let (Some(from), Some(next)) = (lost_from, next.get_mut(&range.partition))
                && epochs.get(&range.partition) <= main_epochs.get(&range.partition)
            {
                *next = (*next).min(*from);
            }
        }
        next
    }

    /// Returns the partitions with records after the table's offsets.
    fn unread_partitions(&self, partitions: Vec<ReadablePartition>) -> Vec<ReadablePartition> {
        let committed = self.table.metadata.offsets();
        let unread = partitions.into_iter().filter_map(|mut partition| {
            let range = &mut partition.range;
            // Resume where the log was truncated if it lost records, and otherwise at the committed offset.
            if let Some(next) = partition.lost_from.as_ref().or(committed.get(&range.partition)) {
                if *next < range.start {
                    tracing::warn!(
                        table = self.table.dir().url(),
                        partition = range.partition,
                        from = next,
                        to = range.start,
                        "records were deleted before they reached the table: resuming at the earliest remaining record"
                    );
                }
                range.start = range.start.max(*next);
            }
            (range.start < range.end).then_some(partition)
        });

        let unread: Vec<ReadablePartition> = unread.collect();
        for ReadablePartition { range, lost_from, .. } in &unread {
            if let (Some(from), Some(to)) = (lost_from, committed.get(&range.partition)) {
                tracing::warn!(
                    table = self.table.dir().url(),
                    partition = range.partition,
                    from,
                    to,
                    "the log lost records that the table has, because its leader was elected from outside the in-sync \
                     replicas: the table keeps them, and gets the new records with the same offsets too"
                );
            }
        }
        unread
    }
}

fn new_bad_table(location: String, now: Timestamp) -> TableMetadata {
    new_table(location, &[("value", DataType::Binary), ("error", DataType::Utf8)], Partitioning::Day, now)
}

fn columns(metadata: &TableMetadata) -> Columns {
    let fields = FieldColumns::from_properties(&metadata.properties);
    Columns { schema: metadata.schema(), last_column_id: metadata.last_column_id, fields }
}
