//! Reads and writes manifests, which list data files, and manifest lists, which list a snapshot's manifests.
//!
//! ```text
//! metadata -> snapshot -> manifest list -> manifests -> data files
//! ```
//! Both are Avro files whose fields are identified by ID. Optional fields that no reader needs are omitted.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::IcebergError;
use super::avro::{ContainerFile, Decoder, Encoder, file};
use super::metadata::PartitionSpec;
use super::schema::Schema;

/// The status of a data file in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Carried over from an earlier snapshot.
    Existing = 0,
    /// Added by this snapshot.
    Added = 1,
    /// Removed by this snapshot.
    Deleted = 2,
}

/// A Parquet data file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataFile {
    /// The file's URL.
    pub path: String,
    /// The partition value, or `None` if it is null or the table is unpartitioned.
    pub partition: Option<i32>,
    /// The number of rows.
    pub rows: i64,
    /// The size in bytes.
    pub bytes: i64,
    /// Column statistics, keyed by field ID.
    pub columns: BTreeMap<i32, ColumnSummary>,
}

/// Inclusive bounds on a set of values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds<T> {
    /// The lower bound.
    pub lower: T,
    /// The upper bound.
    pub upper: T,
}

/// Statistics for one column in a data file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ColumnSummary {
    /// The compressed size in bytes.
    pub bytes: i64,
    /// The number of values, including nulls.
    pub value_count: i64,
    /// The number of nulls.
    pub null_count: Option<i64>,
    /// Bounds on the values, in Iceberg's binary encoding.
    pub bounds: Option<Bounds<Vec<u8>>>,
}

/// A manifest entry, which tracks one data file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Whether the file was added, carried over or removed.
    pub status: Status,
    /// The ID of the snapshot that added or removed the file. `None` inherits the manifest's snapshot ID.
    pub snapshot_id: Option<i64>,
    /// The sequence number of the commit that added the file. `None` inherits the manifest's sequence number.
    pub sequence_number: Option<i64>,
    /// The file.
    pub file: DataFile,
}

/// A manifest's entry in a manifest list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Manifest {
    /// The manifest's URL.
    pub path: String,
    /// The manifest's size in bytes.
    pub length: i64,
    /// The ID of the partition spec that the manifest's files use.
    pub spec_id: i32,
    /// The sequence number of the commit that added the manifest.
    pub sequence_number: i64,
    /// The smallest sequence number among the manifest's files.
    pub min_sequence_number: i64,
    /// The ID of the snapshot that added the manifest.
    pub snapshot_id: i64,
    /// The number of files with each status: added, existing, deleted.
    pub file_counts: [i32; 3],
    /// The number of rows in those files, in the same order.
    pub row_counts: [i64; 3],
    /// `None` if the table is not partitioned.
    pub partitions: Option<PartitionSummary>,
}

/// A summary of the partition values of a manifest's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionSummary {
    /// Whether any file has a null partition value.
    pub has_null: bool,
    /// Bounds on the other partition values.
    pub bounds: Option<Bounds<i32>>,
}

type Result<T> = std::result::Result<T, IcebergError>;

fn optional(id: i32, name: &str, kind: Value) -> Value {
    json!({"name": name, "type": ["null", kind], "default": null, "field-id": id})
}

fn required(id: i32, name: &str, kind: Value) -> Value {
    json!({"name": name, "type": kind, "field-id": id})
}

/// Returns the Avro type of a map keyed by field ID, which Iceberg encodes as an array of pairs.
fn by_column(key: i32, value: i32, kind: &str) -> Value {
    let fields = [required(key, "key", "int".into()), required(value, "value", kind.into())];
    let pair = json!({"type": "record", "name": format!("k{key}_v{value}"), "fields": fields});
    json!({"type": "array", "logicalType": "map", "items": pair})
}

/// Returns the Avro schema of a manifest entry. The numbers are the field IDs in the Iceberg specification.
fn entry_schema(spec: &PartitionSpec) -> Value {
    let partition = spec.fields.iter().map(|field| {
        let kind = match field.transform.as_str() {
            "day" => json!({"type": "int", "logicalType": "date"}),
            _ => "int".into(),
        };
        optional(field.field_id, &field.name, kind)
    });
    let partition = json!({"type": "record", "name": "r102", "fields": partition.collect::<Vec<_>>()});

    let file = [
        required(134, "content", "int".into()),
        required(100, "file_path", "string".into()),
        required(101, "file_format", "string".into()),
        required(102, "partition", partition),
        required(103, "record_count", "long".into()),
        required(104, "file_size_in_bytes", "long".into()),
        optional(108, "column_sizes", by_column(117, 118, "long")),
        optional(109, "value_counts", by_column(119, 120, "long")),
        optional(110, "null_value_counts", by_column(121, 122, "long")),
        optional(125, "lower_bounds", by_column(126, 127, "bytes")),
        optional(128, "upper_bounds", by_column(129, 130, "bytes")),
    ];

    let fields = [
        required(0, "status", "int".into()),
        optional(1, "snapshot_id", "long".into()),
        optional(3, "sequence_number", "long".into()),
        optional(4, "file_sequence_number", "long".into()),
        required(2, "data_file", json!({"type": "record", "name": "r2", "fields": file})),
    ];
    json!({"type": "record", "name": "manifest_entry", "fields": fields})
}

/// Returns the Avro schema of a manifest list entry. The numbers are the field IDs in the Iceberg specification.
fn list_schema() -> Value {
    let summary = [
        required(509, "contains_null", "boolean".into()),
        optional(518, "contains_nan", "boolean".into()),
        optional(510, "lower_bound", "bytes".into()),
        optional(511, "upper_bound", "bytes".into()),
    ];
    let summary = json!({"type": "record", "name": "r508", "fields": summary});

    let fields = [
        required(500, "manifest_path", "string".into()),
        required(501, "manifest_length", "long".into()),
        required(502, "partition_spec_id", "int".into()),
        required(517, "content", "int".into()),
        required(515, "sequence_number", "long".into()),
        required(516, "min_sequence_number", "long".into()),
        required(503, "added_snapshot_id", "long".into()),
        required(504, "added_files_count", "int".into()),
        required(505, "existing_files_count", "int".into()),
        required(506, "deleted_files_count", "int".into()),
        required(512, "added_rows_count", "long".into()),
        required(513, "existing_rows_count", "long".into()),
        required(514, "deleted_rows_count", "long".into()),
        optional(507, "partitions", json!({"type": "array", "items": summary, "element-id": 508})),
    ];
    json!({"type": "record", "name": "manifest_file", "fields": fields})
}

/// Writes a map from field ID to the statistic that `get` returns, skipping columns that have none.
fn write_map<'a, T>(
    out: &mut Encoder,
    file: &'a DataFile,
    get: impl Fn(&'a ColumnSummary) -> Option<T>,
    write: impl Fn(&mut Encoder, T),
) {
    let found: Vec<_> = file.columns.iter().filter_map(|(id, column)| Some((*id, get(column)?))).collect();
    out.optional(Some(found), |out, found| {
        out.list(found.into_iter(), |out, (id, value)| {
            out.long(i64::from(id));
            write(out, value);
        });
    });
}

/// Encodes a manifest. Also returns its manifest list entry, with the path, snapshot ID and sequence numbers unset.
///
/// The Avro `sync_marker` is any 16 bytes that do not occur in the file.
pub fn write_manifest(
    entries: &[Entry],
    schema: &Schema,
    spec: &PartitionSpec,
    sync_marker: [u8; 16],
) -> (Vec<u8>, Manifest) {
    let mut out = Encoder::default();
    let mut manifest = Manifest { spec_id: spec.spec_id, ..Manifest::default() };
    let mut has_null = false;
    let mut partition_bounds = None::<Bounds<i32>>;

    for entry in entries {
        let file = &entry.file;
        out.long(entry.status as i64);
        out.optional(entry.snapshot_id, Encoder::long);
        // The sequence number is written twice: as the data sequence number and as the file sequence number.
        out.optional(entry.sequence_number, Encoder::long);
        out.optional(entry.sequence_number, Encoder::long);
        // Content type 0 is a data file, as opposed to a delete file.
        out.long(0);
        out.text(&file.path);
        out.text("PARQUET");
        for _ in &spec.fields {
            out.optional(file.partition, |out, value| out.long(i64::from(value)));
        }
        out.long(file.rows);
        out.long(file.bytes);
        write_map(&mut out, file, |column| Some(column.bytes), Encoder::long);
        write_map(&mut out, file, |column| Some(column.value_count), Encoder::long);
        write_map(&mut out, file, |column| column.null_count, Encoder::long);
        write_map(&mut out, file, |column| Some(&column.bounds.as_ref()?.lower), |out, bytes| out.bytes(bytes));
        write_map(&mut out, file, |column| Some(&column.bounds.as_ref()?.upper), |out, bytes| out.bytes(bytes));

        let status_index = match entry.status {
            Status::Added => 0,
            Status::Existing => 1,
            Status::Deleted => 2,
        };
        manifest.file_counts[status_index] += 1;
        manifest.row_counts[status_index] += file.rows;
        match file.partition {
            None => has_null = true,
            Some(value) => {
                let bounds = partition_bounds.get_or_insert(Bounds { lower: value, upper: value });
                bounds.lower = value.min(bounds.lower);
                bounds.upper = value.max(bounds.upper);
            }
        }
    }

    manifest.partitions = (!spec.fields.is_empty()).then_some(PartitionSummary { has_null, bounds: partition_bounds });
    let fields = serde_json::to_value(&spec.fields).unwrap_or_default();
    let metadata = [
        ("schema", json!(schema).to_string()),
        ("schema-id", schema.id.to_string()),
        ("partition-spec", fields.to_string()),
        ("partition-spec-id", spec.spec_id.to_string()),
        ("format-version", "2".to_owned()),
        ("content", "data".to_owned()),
    ];
    let bytes = file(&entry_schema(spec).to_string(), &metadata, sync_marker, entries.len(), &out);
    manifest.length = bytes.len() as i64;
    (bytes, manifest)
}

/// Decodes the entries of a manifest written by [`write_manifest`].
///
/// # Errors
/// Returns [`IcebergError::File`] if the manifest is corrupt.
pub fn read_manifest(bytes: &[u8]) -> Result<Vec<Entry>> {
    let container = ContainerFile::new(bytes)?;
    let spec = container.metadata.get("partition-spec").copied().unwrap_or(b"[]");
    let has_partition = serde_json::from_slice::<Vec<Value>>(spec).is_ok_and(|fields| !fields.is_empty());
    container.records(|input| {
        let status = match input.long()? {
            0 => Status::Existing,
            1 => Status::Added,
            2 => Status::Deleted,
            other => return Err(IcebergError::File(format!("a data file has the status {other}"))),
        };

        let snapshot_id = input.optional(Decoder::long)?;
        let sequence_number = input.optional(Decoder::long)?;
        let _file_sequence_number = input.optional(Decoder::long)?;
        let _content_type = input.long()?;
        let path = input.text()?;
        let _file_format = input.text()?;
        let partition = if has_partition { input.optional(Decoder::int)? } else { None };

        let mut file =
            DataFile { path, partition, rows: input.long()?, bytes: input.long()?, columns: BTreeMap::new() };
        let mut read_counts = |input: &mut Decoder<'_>, set: &dyn Fn(&mut ColumnSummary, i64)| {
            let pairs = input.optional(|input| input.list(|input| Ok((input.int()?, input.long()?))))?;
            pairs.into_iter().flatten().for_each(|(id, value)| set(file.columns.entry(id).or_default(), value));
            Ok::<_, IcebergError>(())
        };
        read_counts(input, &|column, value| column.bytes = value)?;
        read_counts(input, &|column, value| column.value_count = value)?;
        read_counts(input, &|column, value| column.null_count = Some(value))?;

        let read_bounds = |input: &mut Decoder<'_>| {
            let pairs = input.optional(|input| input.list(|input| Ok((input.int()?, input.bytes()?.to_vec()))))?;
            Ok::<_, IcebergError>(pairs.unwrap_or_default())
        };
        let lower = read_bounds(input)?;
        let upper = read_bounds(input)?;
        for ((id, lower), (_, upper)) in lower.into_iter().zip(upper) {
            file.columns.entry(id).or_default().bounds = Some(Bounds { lower, upper });
        }
        Ok(Entry { status, snapshot_id, sequence_number, file })
    })
}

/// Encodes a manifest list.
pub fn write_list(
    manifests: &[Manifest],
    snapshot: i64,
    parent: Option<i64>,
    sequence: i64,
    sync_marker: [u8; 16],
) -> Vec<u8> {
    let mut out = Encoder::default();
    for manifest in manifests {
        out.text(&manifest.path);
        out.long(manifest.length);
        out.long(i64::from(manifest.spec_id));
        // Content type 0 is a manifest of data files, as opposed to delete files.
        out.long(0);
        out.long(manifest.sequence_number);
        out.long(manifest.min_sequence_number);
        out.long(manifest.snapshot_id);
        manifest.file_counts.iter().for_each(|count| out.long(i64::from(*count)));
        manifest.row_counts.iter().for_each(|count| out.long(*count));
        out.optional(manifest.partitions, |out, summary| {
            out.list([summary].into_iter(), |out, PartitionSummary { has_null, bounds }| {
                out.boolean(has_null);
                // This is `contains_nan`. Partition values are integers, so they are never NaN.
                out.optional(Some(false), Encoder::boolean);
                out.optional(bounds, |out, bounds| out.bytes(&bounds.lower.to_le_bytes()));
                out.optional(bounds, |out, bounds| out.bytes(&bounds.upper.to_le_bytes()));
            });
        });
    }

    let metadata = [
        ("snapshot-id", snapshot.to_string()),
        ("parent-snapshot-id", parent.map_or("null".to_owned(), |parent| parent.to_string())),
        ("sequence-number", sequence.to_string()),
        ("format-version", "2".to_owned()),
    ];
    file(&list_schema().to_string(), &metadata, sync_marker, manifests.len(), &out)
}

/// Decodes a manifest list written by [`write_list`].
///
/// # Errors
/// Returns [`IcebergError::File`] if the list is corrupt.
pub fn read_list(bytes: &[u8]) -> Result<Vec<Manifest>> {
    ContainerFile::new(bytes)?.records(|input| {
        let path = input.text()?;
        let length = input.long()?;
        let spec_id = input.int()?;
        let _content_type = input.long()?;
        let sequence_number = input.long()?;
        let min_sequence_number = input.long()?;
        let snapshot_id = input.long()?;
        let file_counts = [input.int()?, input.int()?, input.int()?];
        let row_counts = [input.long()?, input.long()?, input.long()?];

        let summaries = input.optional(|input| input.list(read_partition_summary))?;
        let partitions = summaries.and_then(|summaries| summaries.into_iter().next());
        Ok(Manifest {
            path,
            length,
            spec_id,
            sequence_number,
            min_sequence_number,
            snapshot_id,
            file_counts,
            row_counts,
            partitions,
        })
    })
}

fn read_partition_summary(input: &mut Decoder<'_>) -> Result<PartitionSummary> {
    let has_null = input.boolean()?;
    input.optional(Decoder::boolean)?;
    let lower = read_partition_bound(input)?;
    let upper = read_partition_bound(input)?;
    Ok(PartitionSummary { has_null, bounds: lower.zip(upper).map(|(lower, upper)| Bounds { lower, upper }) })
}

fn read_partition_bound(input: &mut Decoder<'_>) -> Result<Option<i32>> {
    let bytes = input.optional(Decoder::bytes)?;
    Ok(bytes.and_then(|bytes| Some(i32::from_le_bytes(bytes.try_into().ok()?))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Partitioning;

    #[test]
    fn manifest_and_manifest_list_round_trip() {
        let column = ColumnSummary {
            bytes: 10,
            value_count: 3,
            null_count: Some(1),
            bounds: Some(Bounds { lower: vec![1], upper: vec![2] }),
        };
        let unbounded = ColumnSummary { bytes: 7, value_count: 3, null_count: None, bounds: None };
        let file = DataFile {
            path: "s3://b/x.parquet".to_owned(),
            partition: Some(20_000),
            rows: 3,
            bytes: 900,
            columns: [(1, unbounded), (2, column)].into(),
        };
        let entries = [
            Entry { status: Status::Added, snapshot_id: Some(7), sequence_number: None, file: file.clone() },
            Entry {
                status: Status::Existing,
                snapshot_id: Some(6),
                sequence_number: Some(2),
                file: DataFile { partition: None, ..file },
            },
        ];
        let (bytes, manifest) = write_manifest(&entries, &Schema::default(), &Partitioning::Day.spec(0), [9; 16]);
        assert_eq!(read_manifest(&bytes).unwrap(), entries);
        assert_eq!((manifest.file_counts, manifest.row_counts), ([1, 1, 0], [3, 3, 0]));
        let bounds = Some(Bounds { lower: 20_000, upper: 20_000 });
        assert_eq!(manifest.partitions, Some(PartitionSummary { has_null: true, bounds }));
        let manifests = [manifest.clone(), Manifest { partitions: None, path: "m".to_owned(), ..manifest }];
        assert_eq!(read_list(&write_list(&manifests, 7, None, 3, [9; 16])).unwrap(), manifests);
    }
}
