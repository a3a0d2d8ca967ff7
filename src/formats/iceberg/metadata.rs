//! Table metadata. Each commit writes a complete new metadata file.
//!
//! The next offset of each topic partition is stored as a table property, so a commit atomically adds the records and
//! advances the offsets.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, Uuid};

use super::IcebergError;
use super::fields::FieldColumns;
use super::schema::Schema;

/// The name of the branch that readers see.
const MAIN: &str = "main";
/// The names of the partition columns, which are reserved.
pub const PARTITION_COLUMNS: [&str; 2] = ["timestamp_day", "timestamp_hour"];
/// The table property that stores each partition's next offset, such as `0:1234,1:99`.
pub const OFFSETS: &str = "strandline.next-offsets";
/// The table property that stores the leader epoch up to which each partition was read, such as `0:7,1:3`.
pub const EPOCHS: &str = "strandline.leader-epochs";
/// The table property that maps each value field to its columns.
pub const FIELDS: &str = "strandline.fields";
/// The table property that stores the source names of nested columns, and the column roles.
pub const NOTES: &str = "strandline.column-notes";
/// The number of previous metadata files kept in the metadata log.
pub const KEPT_VERSIONS: usize = 100;

/// How the table is partitioned on the `timestamp` column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Partitioning {
    /// Unpartitioned.
    None,
    /// One partition per hour.
    Hour,
    /// One partition per day.
    #[default]
    Day,
}

impl Partitioning {
    /// Returns the partition spec with ID `id`. Its source column is `timestamp`, with field ID [`TIMESTAMP`].
    pub fn spec(self, id: i32) -> PartitionSpec {
        let transform = match self {
            Partitioning::None => return PartitionSpec { spec_id: id, fields: Vec::new() },
            Partitioning::Hour => "hour",
            Partitioning::Day => "day",
        };
        let name = format!("timestamp_{transform}");
        let field = PartitionField { name, transform: transform.to_owned(), source_id: TIMESTAMP, field_id: 1000 };
        PartitionSpec { spec_id: id, fields: vec![field] }
    }

    /// Parses the `iceberg.partition.spec` config value.
    pub fn parse(text: &str) -> Partitioning {
        match text {
            "(hour(timestamp))" => Partitioning::Hour,
            "()" => Partitioning::None,
            _ => Partitioning::Day,
        }
    }

    /// Returns the partition value for a timestamp in microseconds.
    pub fn partition_for(self, micros: i64) -> Option<i32> {
        let length = match self {
            Partitioning::None => return None,
            Partitioning::Hour => 3_600_000_000,
            Partitioning::Day => 86_400_000_000,
        };
        i32::try_from(micros.div_euclid(length)).ok()
    }
}

/// The field ID of the `timestamp` column, on which tables are partitioned.
pub const TIMESTAMP: i32 = 3;

/// An Iceberg partition spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PartitionSpec {
    /// The spec's ID.
    pub spec_id: i32,
    /// The partition columns.
    pub fields: Vec<PartitionField>,
}

/// A partition column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PartitionField {
    /// The partition column's name.
    pub name: String,
    /// The transform applied to the source column, such as `day`.
    pub transform: String,
    /// The field ID of the source column.
    pub source_id: i32,
    /// The partition column's own field ID.
    pub field_id: i32,
}

/// The state of a table after a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    /// The snapshot's ID.
    pub snapshot_id: i64,
    /// The ID of the previous snapshot.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub parent_snapshot_id: Option<i64>,
    /// The commit's sequence number.
    pub sequence_number: i64,
    /// The time of the commit.
    pub timestamp_ms: Timestamp,
    /// The URL of the snapshot's manifest list.
    pub manifest_list: String,
    /// The commit's operation, and its file, row and byte counts.
    pub summary: BTreeMap<String, String>,
    /// The ID of the schema that was current at the commit.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub schema_id: Option<i32>,
}

/// A metadata log entry, which refers to a previous metadata file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct OldMetadata {
    timestamp_ms: Timestamp,
    metadata_file: String,
}

/// A snapshot log entry: the time at which a snapshot became current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotLogEntry {
    timestamp_ms: Timestamp,
    snapshot_id: i64,
}

/// The contents of a table metadata file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TableMetadata {
    /// The Iceberg format version.
    pub format_version: i32,
    /// The table's UUID.
    pub table_uuid: String,
    /// The table's base URL.
    pub location: String,
    /// The sequence number of the latest snapshot.
    pub last_sequence_number: i64,
    /// The time of the last commit.
    pub last_updated_ms: Timestamp,
    /// The highest field ID assigned to a column.
    pub last_column_id: i32,
    /// All schema versions.
    pub schemas: Vec<Schema>,
    /// The ID of the current schema.
    pub current_schema_id: i32,
    /// All partition specs.
    pub partition_specs: Vec<PartitionSpec>,
    /// The ID of the current partition spec.
    pub default_spec_id: i32,
    /// The highest field ID assigned to a partition column.
    pub last_partition_id: i32,
    /// The table properties.
    #[serde(default)]
    pub properties: BTreeMap<String, String>,
    /// The ID of the current snapshot.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub current_snapshot_id: Option<i64>,
    /// The snapshots that have not expired.
    #[serde(default)]
    pub snapshots: Vec<Snapshot>,
    /// The history of when each snapshot became current.
    #[serde(default)]
    pub snapshot_log: Vec<SnapshotLogEntry>,
    /// The previous metadata files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metadata_log: Vec<OldMetadata>,
    /// Unused, because rows are unsorted.
    pub sort_orders: Vec<Value>,
    /// Unused.
    pub default_sort_order_id: i32,
    /// The branches.
    #[serde(default)]
    pub refs: BTreeMap<String, Value>,
}

/// The description of a snapshot to add.
#[derive(Debug, Clone)]
pub struct NewSnapshot {
    /// The snapshot's ID.
    pub id: i64,
    /// The URL of the snapshot's manifest list.
    pub manifest_list: String,
    /// `append`, or `replace` if the rows stay the same.
    pub operation: &'static str,
    /// The number of added files, rows and bytes.
    pub added: [i64; 3],
    /// The number of removed files, rows and bytes.
    pub removed: [i64; 3],
}

/// The snapshot summary keys for files, rows and bytes. Each has an added, a removed and a total count.
const TOTALS: [[&str; 3]; 3] = [
    ["added-data-files", "deleted-data-files", "total-data-files"],
    ["added-records", "deleted-records", "total-records"],
    ["added-files-size", "removed-files-size", "total-files-size"],
];

impl TableMetadata {
    /// Returns the metadata of a new table.
    pub fn new(
        uuid: [u8; 16],
        location: String,
        schema: Schema,
        last_column_id: i32,
        partitioning: Partitioning,
        now: Timestamp,
    ) -> TableMetadata {
        let spec = partitioning.spec(0);
        TableMetadata {
            format_version: 2,
            table_uuid: Uuid(uuid).hyphenated(),
            location,
            last_sequence_number: 0,
            last_updated_ms: now,
            last_column_id,
            current_schema_id: schema.id,
            schemas: vec![schema],
            default_spec_id: spec.spec_id,
            // Iceberg's partition field IDs start at 1000.
            last_partition_id: spec.fields.last().map_or(999, |field| field.field_id),
            partition_specs: vec![spec],
            properties: BTreeMap::new(),
            current_snapshot_id: None,
            snapshots: Vec::new(),
            snapshot_log: Vec::new(),
            metadata_log: Vec::new(),
            sort_orders: vec![json!({"order-id": 0, "fields": []})],
            default_sort_order_id: 0,
            refs: BTreeMap::new(),
        }
    }

    /// Parses a metadata file.
    ///
    /// # Errors
    /// Returns [`IcebergError::Metadata`] if the file is invalid, or is missing its current schema or partition spec.
    pub fn parse(bytes: &[u8]) -> Result<TableMetadata, IcebergError> {
        let metadata: TableMetadata =
            serde_json::from_slice(bytes).map_err(|error| IcebergError::Metadata(error.to_string()))?;

        let has_schema = metadata.schemas.iter().any(|schema| schema.id == metadata.current_schema_id);
        let has_spec = metadata.partition_specs.iter().any(|spec| spec.spec_id == metadata.default_spec_id);
        if has_schema && has_spec {
            Ok(metadata)
        } else {
            Err(IcebergError::Metadata("it lacks its current schema or partition spec".to_owned()))
        }
    }

    /// Serializes the metadata file.
    pub fn to_bytes(&self) -> Vec<u8> {
        // Serializing maps with string keys cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns the current schema.
    pub fn schema(&self) -> Schema {
        let current = self.schemas.iter().find(|schema| schema.id == self.current_schema_id);
        current.cloned().unwrap_or_default()
    }

    /// Returns the current partition spec.
    pub fn spec(&self) -> PartitionSpec {
        let current = self.partition_specs.iter().find(|spec| spec.spec_id == self.default_spec_id);
        current.cloned().unwrap_or_else(|| Partitioning::None.spec(0))
    }

    /// Returns how new rows are partitioned.
    pub fn partitioning(&self) -> Partitioning {
        match self.spec().fields.first().map(|field| field.transform.as_str()) {
            Some("day") => Partitioning::Day,
            Some("hour") => Partitioning::Hour,
            _ => Partitioning::None,
        }
    }

    /// Returns the current snapshot.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        let id = self.current_snapshot_id?;
        self.snapshots.iter().find(|snapshot| snapshot.snapshot_id == id)
    }

    /// Returns the next offset of each topic partition that the table tracks.
    pub fn offsets(&self) -> BTreeMap<i32, Offset> {
        self.by_partition(OFFSETS)
    }

    /// Sets the next offset of each partition.
    pub fn set_offsets(&mut self, offsets: &BTreeMap<i32, Offset>) {
        self.set_by_partition(OFFSETS, offsets);
    }

    /// Returns the leader epoch up to which each partition was read, where known.
    pub fn epochs(&self) -> BTreeMap<i32, LeaderEpoch> {
        self.by_partition(EPOCHS)
    }

    /// Sets the leader epoch up to which each partition was read.
    pub fn set_epochs(&mut self, epochs: &BTreeMap<i32, LeaderEpoch>) {
        self.set_by_partition(EPOCHS, epochs);
    }

    fn by_partition<T: FromStr>(&self, property: &str) -> BTreeMap<i32, T> {
        let text = self.properties.get(property).map(String::as_str).unwrap_or_default();
        let pair = |pair: &str| {
            let (partition, value) = pair.split_once(':')?;
            Some((partition.parse().ok()?, value.parse().ok()?))
        };
        text.split(',').filter_map(pair).collect()
    }

    fn set_by_partition<T: Display>(&mut self, property: &str, values: &BTreeMap<i32, T>) {
        let pairs: Vec<_> = values.iter().map(|(partition, value)| format!("{partition}:{value}")).collect();
        self.properties.insert(property.to_owned(), pairs.join(","));
    }

    /// Makes `schema` the current schema, adding a new version if it differs.
    pub fn set_schema(&mut self, mut schema: Schema, last_column_id: i32) {
        schema.id = self.current_schema_id;
        if schema == self.schema() {
            return;
        }
        schema.id = self.schemas.iter().map(|schema| schema.id).max().unwrap_or(-1) + 1;
        self.current_schema_id = schema.id;
        self.last_column_id = self.last_column_id.max(last_column_id);
        self.schemas.push(schema);
    }

    /// Renames columns whose names make the table unreadable. Applies to every schema version, because engines parse
    /// them all.
    pub fn settle_names(&mut self) {
        let mut fields = FieldColumns::from_properties(&self.properties);
        let before = self.schemas.clone();
        self.schemas.iter_mut().for_each(|schema| fields.annotations.settle_names(schema, i32::MAX));
        if self.schemas != before {
            fields.store(&mut self.properties);
        }
    }

    /// Starts the next metadata version. `before` is the URL of the current metadata file.
    pub fn begin_version(&mut self, before: &str, now: Timestamp) {
        self.metadata_log.push(OldMetadata { timestamp_ms: self.last_updated_ms, metadata_file: before.to_owned() });
        let first = self.metadata_log.len().saturating_sub(KEPT_VERSIONS);
        self.metadata_log.drain(..first);
        // Never move backward: the clock may have been set back, or the last commit may come from another broker.
        self.last_updated_ms = now.max(self.last_updated_ms);
    }

    /// Adds a snapshot and makes it current.
    pub fn add_snapshot(&mut self, new: &NewSnapshot) {
        let previous_summary = self.snapshot().map(|snapshot| snapshot.summary.clone()).unwrap_or_default();
        let mut summary = BTreeMap::from([("operation".to_owned(), new.operation.to_owned())]);
        for (index, [added, removed, total]) in TOTALS.into_iter().enumerate() {
            let previous_total: i64 =
                previous_summary.get(total).and_then(|text| text.parse().ok()).unwrap_or_default();
            let changes = [(added, new.added[index]), (removed, new.removed[index])];
            for (name, count) in changes.into_iter().filter(|(_, count)| *count > 0) {
                summary.insert(name.to_owned(), count.to_string());
            }
            summary.insert(total.to_owned(), (previous_total + new.added[index] - new.removed[index]).to_string());
        }

        self.last_sequence_number += 1;
        self.snapshots.push(Snapshot {
            snapshot_id: new.id,
            parent_snapshot_id: self.current_snapshot_id,
            sequence_number: self.last_sequence_number,
            timestamp_ms: self.last_updated_ms,
            manifest_list: new.manifest_list.clone(),
            summary,
            schema_id: Some(self.current_schema_id),
        });

        self.snapshot_log.push(SnapshotLogEntry { timestamp_ms: self.last_updated_ms, snapshot_id: new.id });
        self.current_snapshot_id = Some(new.id);
        self.refs.insert(MAIN.to_owned(), json!({"snapshot-id": new.id, "type": "branch"}));
    }

    /// Expires the oldest snapshots until `kept` remain, always keeping at least one, and drops the schema versions
    /// older than the oldest remaining snapshot's. Returns the expired snapshots, oldest first.
    pub fn expire_snapshots(&mut self, kept: usize) -> Vec<Snapshot> {
        let removed: Vec<_> = self.snapshots.drain(..self.snapshots.len().saturating_sub(kept.max(1))).collect();
        let is_left = |logged: &SnapshotLogEntry| !removed.iter().any(|gone| gone.snapshot_id == logged.snapshot_id);
        self.snapshot_log.retain(is_left);
        let oldest = self.snapshots.first().and_then(|oldest| oldest.schema_id).unwrap_or(0);
        self.schemas.retain(|schema| schema.id >= oldest.min(self.current_schema_id));
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_snapshot(id: i64, operation: &'static str, removed: i64) -> NewSnapshot {
        let manifest_list = format!("snap-{id}.avro");
        NewSnapshot { id, manifest_list, operation, added: [1, 10, 100], removed: [removed, removed * 5, 0] }
    }

    #[test]
    fn commits_update_totals_and_metadata_round_trips() {
        let mut table =
            TableMetadata::new([0xab; 16], "file:///t".to_owned(), Schema::default(), 0, Partitioning::Day, 1_000);
        assert_eq!(table.table_uuid, "abababab-abab-abab-abab-abababababab");
        table.set_offsets(&[(0, 5), (11, 7)].into());
        table.begin_version("v1", 2_000);
        table.add_snapshot(&new_snapshot(7, "append", 0));
        // Another broker's clock is behind.
        table.begin_version("v2", 1_500);
        table.add_snapshot(&new_snapshot(8, "replace", 2));
        let read = TableMetadata::parse(&table.to_bytes()).unwrap();
        assert_eq!(read, table);
        assert_eq!(read.offsets(), [(0, 5), (11, 7)].into());
        let last = read.snapshot().unwrap();
        assert_eq!((last.timestamp_ms, last.parent_snapshot_id, last.sequence_number), (2_000, Some(7), 2));
        assert_eq!((last.summary["total-records"].as_str(), last.summary["total-data-files"].as_str()), ("10", "0"));
        assert_eq!(table.expire_snapshots(1).len(), 1);
        assert_eq!((table.snapshots.len(), table.snapshot_log.len()), (1, 1));
        assert!(TableMetadata::parse(b"{}").is_err());
    }

    #[test]
    fn partitioning_handles_negative_and_extreme_timestamps() {
        assert_eq!(Partitioning::Day.partition_for(-1), Some(-1));
        assert_eq!(Partitioning::Hour.partition_for(7_200_000_000), Some(2));
        assert_eq!(Partitioning::Day.partition_for(i64::MAX), Some(106_751_991));
        assert_eq!(Partitioning::None.partition_for(0), None);
    }
}
