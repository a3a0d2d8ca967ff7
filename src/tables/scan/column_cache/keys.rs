//! The keys of cached columns. A key is a hash of everything, besides the records, that determines a column's cells.
//!
//! Nothing is converted between keys: a field that is read with another type is decoded again, and stored beside the
//! first one.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use arrow_schema::{Field, FieldRef, SchemaRef};
use parking_lot::Mutex;
use strandline_codecs::catalog::ValueSchemas;
use strandline_columns::model;
use strandline_registry::framing::SchemaKey;

use crate::schema::{PrimitiveSerdeFormat, ScanColumn, ScanSchema, SchemaOrigin};

/// The hash of a [`Column`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ColumnKey(pub(super) u64);

/// The hash of a format, and of the rules by which its values are converted.
#[derive(Clone, Copy, Hash)]
struct Format(u64);

/// An entry in a chunk's files. Some entries have no cells, and state a fact about the chunk by their presence.
#[derive(Hash)]
pub(super) enum Column<'a> {
    Offsets,
    Timestamps,
    RawKeys,
    Headers,
    Tombstones,
    /// The size of each record, for byte limits.
    RecordSizes,
    /// The views of a column of strings or bytes, which point into that column's data.
    Views(ColumnKey),
    /// The fact that a decoding of these columns was tried, and is not worth repeating.
    Attempted(&'a [ColumnKey]),
}

/// An entry that depends on the format of the keys or the values.
#[derive(Hash)]
enum FormatColumn<'a> {
    DecodedKeys,
    Field(&'a Field),
    /// The fact that all values are valid in the format.
    Valid,
    /// The fact that the values have no fields besides those with these hashes.
    Complete(BTreeSet<u64>),
    /// The fact that no value has a field with this name.
    Absent(&'a str),
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Column<'_> {
    pub(super) fn key(&self) -> ColumnKey {
        ColumnKey(hash((None::<Format>, self)))
    }
}

impl Format {
    fn key(self, column: &FormatColumn<'_>) -> ColumnKey {
        ColumnKey(hash((Some(self), column)))
    }
}

/// Whether a schema describes the keys or the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum RecordPart {
    Key,
    Value,
}

/// The columns that one reader needs.
pub(super) struct WantedColumns {
    pub(super) scan_schema: ScanSchema,
    pub(super) schema: SchemaRef,
    /// Whether string fields are returned as views, whatever their type in `schema`.
    pub(super) prefers_views: bool,
    value_format: Format,
    /// The indexes of the value fields that the reader's columns need.
    pub(super) projected_fields: Vec<usize>,
    /// The entries that prove that the values decode without an error or a warning, including the projected fields.
    pub(super) value_keys: Vec<ColumnKey>,
    /// The key column, unless it is not read or consists of the raw keys.
    pub(super) decoded_keys: Option<ColumnKey>,
    schema_hashes: Mutex<HashMap<(RecordPart, SchemaKey), Option<u64>>>,
}

impl WantedColumns {
    /// Returns `None` if the cache does not store one of the columns.
    pub(super) fn new(scan_schema: &ScanSchema) -> Option<WantedColumns> {
        let columns = || scan_schema.columns.iter().map(|(_, column)| *column);
        // With aliases, the field that a column gets depends on which other columns are decoded.
        let has_aliases =
            scan_schema.json.iter().flat_map(|json| json.fields()).any(|field| model::names(field).is_some());
        if has_aliases || columns().any(|column| matches!(column, ScanColumn::Value | ScanColumn::Header(_))) {
            return None;
        }

        let format_of = |schemas: &Arc<ValueSchemas>| schemas.format_identity();
        let is_declared = scan_schema.inferred == SchemaOrigin::No;
        let value_format = (scan_schema.schemas.as_ref().map(format_of), scan_schema.is_json_list, is_declared);

        let key_schemas = scan_schema.key_schemas.as_ref().map(|key| (format_of(&key.schemas), &key.column_type));
        let is_raw_key = matches!(scan_schema.key, PrimitiveSerdeFormat::Binary | PrimitiveSerdeFormat::Utf8)
            && key_schemas.is_none()
            && scan_schema.key_json.is_none();
        let key_format = Format(hash((scan_schema.key.name(), key_schemas, &scan_schema.key_json)));
        let decodes_keys = !is_raw_key && columns().any(|column| column == ScanColumn::Key);

        let projected_fields: BTreeSet<usize> = columns().filter_map(|column| scan_schema.field_of(column)).collect();
        let mut wanted = WantedColumns {
            scan_schema: scan_schema.clone(),
            schema: scan_schema.schema(),
            prefers_views: false,
            value_format: Format(hash(value_format)),
            projected_fields: projected_fields.into_iter().collect(),
            value_keys: Vec::new(),
            decoded_keys: decodes_keys.then(|| key_format.key(&FormatColumn::DecodedKeys)),
            schema_hashes: Mutex::default(),
        };
        if wanted.projected_fields.last().is_some_and(|last| *last >= wanted.fields().len()) {
            return None;
        }
        if scan_schema.json.is_some() {
            wanted.value_keys = wanted.keys_for_values();
        }
        Some(wanted)
    }

    fn keys_for_values(&self) -> Vec<ColumnKey> {
        let mut keys = vec![self.valid_key()];
        keys.extend(self.projected_fields.iter().map(|index| self.field_key(*index)));
        keys.extend(self.scan_schema.watched_fields().into_iter().map(|name| self.absent_key(name)));
        if self.scan_schema.inferred == SchemaOrigin::Fields {
            keys.push(self.complete_key(&self.projected_fields));
        }
        keys
    }

    /// Returns all value fields that the reader knows of.
    pub(super) fn fields(&self) -> &[FieldRef] {
        self.scan_schema.json.as_ref().map_or(&[], |json| json.fields())
    }

    pub(super) fn field_key(&self, index: usize) -> ColumnKey {
        self.value_format.key(&FormatColumn::Field(&self.fields()[index]))
    }

    pub(super) fn valid_key(&self) -> ColumnKey {
        self.value_format.key(&FormatColumn::Valid)
    }

    pub(super) fn absent_key(&self, name: &str) -> ColumnKey {
        self.value_format.key(&FormatColumn::Absent(name))
    }

    pub(super) fn complete_key(&self, indexes: &[usize]) -> ColumnKey {
        // A JSON field is found by its name, but a schema's field may also be found by its metadata.
        let identify =
            |field: &Field| if self.scan_schema.schemas.is_some() { hash(field) } else { hash(field.name()) };
        let fields = indexes.iter().map(|index| identify(&self.fields()[*index]));
        self.value_format.key(&FormatColumn::Complete(fields.collect()))
    }

    /// Returns the reader's schemas for a part of the record, if it decodes that part with any.
    pub(super) fn schemas(&self, part: RecordPart) -> Option<&Arc<ValueSchemas>> {
        match part {
            RecordPart::Key => self.scan_schema.key_schemas.as_ref().map(|key| &key.schemas),
            RecordPart::Value => self.scan_schema.schemas.as_ref(),
        }
    }

    /// Returns a hash of the definition that the reader's registry has for a schema ID, or `None` if it has none.
    pub(super) fn schema_hash(&self, part: RecordPart, key: SchemaKey) -> Option<u64> {
        let look_up = || Some(hash(self.schemas(part)?.get(&key).ok()?.parsed.with_references()));
        *self.schema_hashes.lock().entry((part, key)).or_insert_with(look_up)
    }
}
