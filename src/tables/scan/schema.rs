//! The columns of a scan, and their types.
//!
//! | column | type | null |
//! |---|---|---|
//! | `partition` | int32 | never |
//! | `offset` | int64 | never |
//! | `timestamp` | timestamp[ms, UTC] | if the record has none |
//! | `key`, `value` | bytes, unless a [`PrimitiveSerdeFormat`] specifies another type | if the key or value is null |
//! | `headers` | list<struct<key: utf8, value: binary>> | never: an empty list |
//! | `header:NAME`, `header_bytes:NAME`, optional | utf8, binary | if the header is missing or null |
//! | the fields of a JSON or schema-encoded value, in place of `value` | the type in the schema | if the field is missing |
//! | `error`, optional | struct<column: utf8, bytes: binary, reason: utf8> | if everything could be decoded |
//!
//! Invalid UTF-8 in a header key is decoded with replacement characters, as in Kafka's own clients.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};

use super::ScanError;
use super::headers::HeaderColumn;
use super::paths::FieldPath;
use super::projection::{NameClaim, is_record_column, record_column};
use strandline_codecs::catalog::ValueSchemas;
use strandline_codecs::json_schema::{annotations, settles};
use strandline_columns::types::laid_out;
pub use strandline_columns::{Binary, DateFields, SchemaOrigin};
use strandline_columns::{Inference, settled};

/// The part of a record that a scan column contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ScanColumn {
    /// The partition of the record.
    Partition,
    /// The record's offset in the partition.
    Offset,
    /// The record's timestamp.
    Timestamp,
    /// The record's key.
    Key,
    /// The record's value.
    Value,
    /// The record's headers.
    Headers,
    /// A single header, identified by its index in [`ScanSchema::header_columns`].
    Header(usize),
    /// A top-level field of the value, identified by its index in [`ScanSchema::json`].
    Field(usize),
    /// A nested field of the value, identified by its index in [`ScanSchema::paths`].
    Path(usize),
    /// Whether the value is null. The field columns alone cannot distinguish a null value from an empty object.
    Tombstone,
    /// The key or value that could not be decoded, and the reason. See [`DecodeErrorPolicy::Column`].
    Error,
}

impl ScanColumn {
    /// The columns that every record has, in their default order.
    pub const ALL: [ScanColumn; 6] = [
        ScanColumn::Partition,
        ScanColumn::Offset,
        ScanColumn::Timestamp,
        ScanColumn::Key,
        ScanColumn::Value,
        ScanColumn::Headers,
    ];

    /// Returns the column's default name.
    pub fn name(self) -> &'static str {
        match self {
            ScanColumn::Partition => "partition",
            ScanColumn::Offset => "offset",
            ScanColumn::Timestamp => "timestamp",
            ScanColumn::Key => "key",
            ScanColumn::Value => "value",
            ScanColumn::Headers => "headers",
            ScanColumn::Header(_) => "header",
            ScanColumn::Field(_) => "field",
            ScanColumn::Path(_) => "path",
            ScanColumn::Tombstone => "tombstone",
            ScanColumn::Error => "error",
        }
    }
}

/// The format of a key's or value's bytes. Numbers are big-endian, as in Kafka's serializers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PrimitiveSerdeFormat {
    /// Bytes.
    #[default]
    Binary,
    /// Text in UTF-8 (StringSerializer).
    Utf8,
    /// A 16-bit signed integer (ShortSerializer).
    Int16,
    /// A 32-bit signed integer (IntegerSerializer).
    Int32,
    /// A 64-bit signed integer (LongSerializer).
    Int64,
    /// A 32-bit floating-point number (FloatSerializer).
    Float32,
    /// A 64-bit floating-point number (DoubleSerializer).
    Float64,
}

impl PrimitiveSerdeFormat {
    const ALL: [PrimitiveSerdeFormat; 7] = [
        PrimitiveSerdeFormat::Binary,
        PrimitiveSerdeFormat::Utf8,
        PrimitiveSerdeFormat::Int16,
        PrimitiveSerdeFormat::Int32,
        PrimitiveSerdeFormat::Int64,
        PrimitiveSerdeFormat::Float32,
        PrimitiveSerdeFormat::Float64,
    ];

    /// Returns the user-facing name of the format.
    pub fn name(self) -> &'static str {
        match self {
            PrimitiveSerdeFormat::Binary => "binary",
            PrimitiveSerdeFormat::Utf8 => "text",
            PrimitiveSerdeFormat::Int16 => "int16",
            PrimitiveSerdeFormat::Int32 => "int32",
            PrimitiveSerdeFormat::Int64 => "int64",
            PrimitiveSerdeFormat::Float32 => "float32",
            PrimitiveSerdeFormat::Float64 => "float64",
        }
    }

    /// Parses a format name. `what` names the option in the error message.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse(what: &str, name: &str) -> Result<PrimitiveSerdeFormat, ScanError> {
        PrimitiveSerdeFormat::ALL.into_iter().find(|decoding| decoding.name() == name).ok_or_else(|| {
            let names: Vec<_> = PrimitiveSerdeFormat::ALL.iter().map(|decoding| decoding.name()).collect();
            ScanError::Invalid(format!("{what} is {name:?}: it must be one of {}", names.join(", ")))
        })
    }

    /// Returns the width of a value in bytes, or `None` for variable-width formats.
    pub(super) fn width(self) -> Option<usize> {
        self.data_type(Binary::View).primitive_width()
    }

    fn data_type(self, binary: Binary) -> DataType {
        match self {
            PrimitiveSerdeFormat::Binary => binary.bytes(),
            PrimitiveSerdeFormat::Utf8 => binary.text(),
            PrimitiveSerdeFormat::Int16 => DataType::Int16,
            PrimitiveSerdeFormat::Int32 => DataType::Int32,
            PrimitiveSerdeFormat::Int64 => DataType::Int64,
            PrimitiveSerdeFormat::Float32 => DataType::Float32,
            PrimitiveSerdeFormat::Float64 => DataType::Float64,
        }
    }
}

/// What to do with a record that cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DecodeErrorPolicy {
    /// The scan fails with [`ScanError::Decode`], or with [`ScanError::Field`] if a field does not match its type.
    #[default]
    Raise,
    /// The cell becomes null. If a JSON value is not an object, all of its fields become null.
    Null,
    /// Like [`DecodeErrorPolicy::Null`], but adds an `error` column of type `struct<column: utf8, bytes: binary,
    /// reason: utf8>`. It holds the name of the failed column (`key` or `value`), the raw bytes and the reason, and is
    /// null for rows without an error.
    Column,
}

impl DecodeErrorPolicy {
    const ALL: [DecodeErrorPolicy; 3] = [DecodeErrorPolicy::Raise, DecodeErrorPolicy::Null, DecodeErrorPolicy::Column];

    /// Returns the user-facing name of the policy.
    pub fn name(self) -> &'static str {
        match self {
            DecodeErrorPolicy::Raise => "raise",
            DecodeErrorPolicy::Null => "null",
            DecodeErrorPolicy::Column => "column",
        }
    }

    /// Returns the policy with this name.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse(name: &str) -> Result<DecodeErrorPolicy, ScanError> {
        DecodeErrorPolicy::ALL
            .into_iter()
            .find(|policy| policy.name() == name)
            .ok_or_else(|| ScanError::Invalid(format!("errors is {name:?}: it must be 'raise', 'null' or 'column'")))
    }
}

/// How to decode keys that are schema-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySchemas {
    /// The schemas of the keys.
    pub schemas: Arc<ValueSchemas>,
    /// The type of the key column.
    pub column_type: DataType,
}

/// The columns of a scan: their content, names and types.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanSchema {
    /// The name and content of each column, in order.
    pub columns: Vec<(String, ScanColumn)>,
    /// The record columns that a field would take over.
    pub claims: Vec<NameClaim>,
    /// The format of the key.
    pub key: PrimitiveSerdeFormat,
    /// The format of the value, unless the value is decoded into fields.
    pub value: PrimitiveSerdeFormat,
    /// The fields of JSON or schema-encoded values, or `None` if values are not decoded into fields.
    pub json: Option<SchemaRef>,
    /// Whether each value is a [list of JSON objects](strandline_columns::lists), which is the only field in `json`.
    pub is_json_list: bool,
    /// The headers that are selected by name.
    pub header_columns: Vec<HeaderColumn>,
    /// The paths of the columns that select nested fields.
    pub paths: Vec<FieldPath>,
    /// The value schemas, if values are schema-encoded. The fields in `json` then come from these schemas.
    pub schemas: Option<Arc<ValueSchemas>>,
    /// Set if keys are schema-encoded.
    pub key_schemas: Option<KeySchemas>,
    /// The fields of the key, if it is a JSON object.
    pub key_json: Option<Fields>,
    /// Whether the value's fields were declared or inferred.
    pub inferred: SchemaOrigin,
    /// The JSON fields to infer as dates or timestamps, provided that all their values are ISO 8601 strings.
    pub date_fields: DateFields,
    /// The memory layout of bytes and text.
    pub binary: Binary,
    /// What to do with records that cannot be decoded.
    pub on_error: DecodeErrorPolicy,
}

impl Default for ScanSchema {
    /// Returns a schema with all record columns, where keys and values are zero-copy bytes.
    fn default() -> ScanSchema {
        ScanSchema {
            columns: ScanColumn::ALL.iter().map(|column| (column.name().to_owned(), *column)).collect(),
            claims: Vec::new(),
            key: PrimitiveSerdeFormat::Binary,
            value: PrimitiveSerdeFormat::Binary,
            json: None,
            is_json_list: false,
            header_columns: Vec::new(),
            paths: Vec::new(),
            schemas: None,
            key_schemas: None,
            key_json: None,
            inferred: SchemaOrigin::No,
            date_fields: DateFields::None,
            binary: Binary::View,
            on_error: DecodeErrorPolicy::Raise,
        }
    }
}

impl ScanSchema {
    /// Returns a schema with only the given record columns, where keys and values are zero-copy bytes.
    pub fn from_columns(columns: &[ScanColumn]) -> ScanSchema {
        ScanSchema {
            columns: columns.iter().map(|column| (column.name().to_owned(), *column)).collect(),
            ..ScanSchema::default()
        }
    }

    /// Selects columns, or all columns if `wanted` is `None`. Each entry in `wanted` pairs an output name with a
    /// source: a record column, `value` for all fields of a JSON value, a single field, a [path](FieldPath) or a
    /// [header](HeaderColumn). An existing tombstone column is kept.
    ///
    /// A name such as `timestamp` means the field if there is one, and otherwise the record column. `record:NAME` and
    /// `value.NAME` each have one meaning. When `value` expands to all fields, a field whose name is the output name of
    /// another source gets the prefix `value.`.
    ///
    /// If inference has not found any fields yet, an unknown name is treated as an all-null field.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for a missing column, with the names of all columns, and for conflicting names.
    pub fn choose(mut self, wanted: Option<&[(String, String)]>) -> Result<ScanSchema, ScanError> {
        if let (Some(json), Some(wanted)) = (&mut self.json, wanted)
            && self.inferred != SchemaOrigin::No
            && json.fields().is_empty()
        {
            let is_value_field = |name: &&str| !is_record_column(name);
            let names = wanted.iter().map(|(_, source)| source.as_str());
            let names =
                names.filter_map(|source| source.strip_prefix("value.").or(Some(source).filter(is_value_field)));
            *json = Arc::new(Schema::new(names.map(|name| Field::new(name, DataType::Null, true)).collect::<Fields>()));
        }

        let fields: Vec<String> =
            self.json.iter().flat_map(|json| json.fields()).map(|field| field.name().clone()).collect();
        // Iterate in reverse, so that the first field wins if a name is repeated.
        let by_name: HashMap<&str, usize> =
            fields.iter().enumerate().rev().map(|(index, name)| (name.as_str(), index)).collect();
        let find = |source: &str| {
            let field = |name: &str| by_name.get(name).copied().map(ScanColumn::Field);
            let prefixed_field = || source.strip_prefix("value.").and_then(field);
            record_column(source).or_else(|| field(source)).or_else(prefixed_field)
        };

        let all = ScanColumn::ALL.map(|column| (column.name().to_owned(), column.name().to_owned()));
        let mut columns = Vec::new();
        self.claims.clear();
        for (name, source) in wanted.unwrap_or(&all) {
            let column = find(source).or_else(|| self.add_path(source)).or_else(|| self.add_header(source));
            let column = column.ok_or_else(|| {
                let records = ScanColumn::ALL.iter().map(|column| column.name());
                let names: Vec<&str> = records.chain(fields.iter().map(String::as_str)).collect();
                let names = names.join(", ");
                let advice = self.missing_column_advice();
                ScanError::Invalid(format!("there is no column {source:?}: the columns are {names}. {advice}"))
            })?;
            if column != ScanColumn::Value && ScanColumn::ALL.contains(&column) && source == column.name() {
                self.claims.push(NameClaim { column: name.clone(), field: source.clone() });
            }
            columns.push((name.clone(), column));
        }

        columns.extend(self.columns.iter().filter(|(_, column)| *column == ScanColumn::Tombstone).cloned());
        if self.on_error == DecodeErrorPolicy::Column {
            columns.push((ScanColumn::Error.name().to_owned(), ScanColumn::Error));
        }

        let value_position = columns.iter().position(|(_, column)| *column == ScanColumn::Value);
        self.columns = columns;
        self.resolve_claims(value_position.is_some());
        match value_position {
            Some(position) if self.json.is_some() => {
                self.columns.remove(position);
                insert_fields(&mut self.columns, position, &fields, 0..fields.len());
            }
            // The caller named the fields, so only their types count as inferred.
            None if self.inferred == SchemaOrigin::Fields => self.inferred = SchemaOrigin::Types,
            _ => {}
        }

        self.check()?;
        Ok(self)
    }

    fn add_path(&mut self, source: &str) -> Option<ScanColumn> {
        self.paths.push(FieldPath::find(self.json.as_ref()?.fields(), source)?);
        Some(ScanColumn::Path(self.paths.len() - 1))
    }

    /// Returns the content of a column that selects a [header](HeaderColumn), or `None` for any other `source`.
    pub fn add_header(&mut self, source: &str) -> Option<ScanColumn> {
        let header = HeaderColumn::parse(source)?;
        let known = self.header_columns.iter().position(|known| *known == header);
        let index = known.unwrap_or_else(|| {
            self.header_columns.push(header);
            self.header_columns.len() - 1
        });
        Some(ScanColumn::Header(index))
    }

    /// Returns the source that selects the column `name` again, or `None` if it is not a part of the record.
    pub fn record_source(&self, name: &str, column: ScanColumn) -> Option<String> {
        match column {
            ScanColumn::Header(index) => self.header_columns.get(index).map(HeaderColumn::source),
            _ if self.claims.iter().any(|claim| claim.column == name) => Some(column.name().to_owned()),
            _ => ScanColumn::ALL.contains(&column).then(|| format!("record:{}", column.name())),
        }
    }

    /// Adds a record's value to the inference of JSON fields.
    pub(super) fn infer_from_value(&self, inference: &mut Inference, value: &[u8]) {
        if self.is_json_list { inference.push_list(value) } else { inference.push(value) }
    }

    /// Returns the advice for a column name that does not exist.
    pub fn missing_column_advice(&self) -> &'static str {
        match self.json {
            Some(_) if self.is_json_list => "Select value, and expand its list of objects with explode or unnest",
            Some(_) => "Check the name",
            None => "To select fields, decode the values: scan with value_format=\"json\" or \"schema\"",
        }
    }

    /// Returns whether the types of columns were inferred from a sample.
    pub fn is_inferred(&self) -> bool {
        self.inferred != SchemaOrigin::No || self.key_schemas.is_some() || self.key_json.is_some()
    }

    /// Returns a schema with only `columns`. Fields that are discovered later are not added.
    pub fn only(self, columns: Vec<(String, ScanColumn)>) -> ScanSchema {
        let inferred = if self.inferred == SchemaOrigin::Fields { SchemaOrigin::Types } else { self.inferred };
        ScanSchema { columns, inferred, ..self }
    }

    /// Returns a copy of the schema with the field types in `json`. If all fields were requested, new fields are added
    /// as columns after the existing fields.
    pub(super) fn widened(&self, json: Schema) -> ScanSchema {
        let known = self.json.as_ref().map_or(0, |json| json.fields().len());
        let names: Vec<String> = json.fields().iter().map(|field| field.name().clone()).collect();
        let last = self.columns.iter().rposition(|(_, column)| matches!(column, ScanColumn::Field(_)));
        let has_all_fields = self.inferred == SchemaOrigin::Fields;

        let mut widened = ScanSchema { json: Some(Arc::new(json)), ..self.clone() };
        widened.resolve_claims(has_all_fields);
        if has_all_fields {
            insert_fields(&mut widened.columns, last.map_or(0, |last| last + 1), &names, known..names.len());
        }
        widened
    }

    /// Checks that no two columns have the same name, and that the JSON decoder supports the field types.
    ///
    /// # Errors
    /// [`ScanError::Invalid`].
    pub fn check(&self) -> Result<(), ScanError> {
        let mut names = HashSet::new();
        for (name, column) in &self.columns {
            if !names.insert(name) {
                let message = format!("two columns are named {name:?}: rename one of them");
                return Err(ScanError::Invalid(message));
            }
            if matches!(column, ScanColumn::Path(index) if self.path_type(*index).is_none()) {
                return Err(ScanError::Invalid(format!(
                    "the path of column {name:?} passes through a field that is not an object in some records: pass \
                     a schema"
                )));
            }
        }

        match self.projected_value_fields(UntypedFields::AsText) {
            Some(projected) if self.schemas.is_none() => Ok(strandline_columns::check(&projected.schema)?),
            _ => Ok(()),
        }
    }

    /// Returns the Arrow schema.
    pub fn schema(&self) -> SchemaRef {
        let fields = self.columns.iter().map(|(name, column)| {
            let (data_type, nullable) = match column {
                ScanColumn::Partition => (DataType::Int32, false),
                ScanColumn::Offset => (DataType::Int64, false),
                ScanColumn::Timestamp => (DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into())), true),
                ScanColumn::Key => (self.key_type(), true),
                ScanColumn::Value => (self.value.data_type(self.binary), true),
                ScanColumn::Headers => (DataType::List(header_item()), false),
                ScanColumn::Header(index) => {
                    let format = self.header_columns.get(*index).map(|header| header.format);
                    (format.unwrap_or_default().data_type(self.binary), true)
                }
                ScanColumn::Field(index) => (self.json_field(*index), true),
                ScanColumn::Path(index) => (self.path_type(*index).unwrap_or(DataType::Null), true),
                ScanColumn::Tombstone => (DataType::Boolean, false),
                ScanColumn::Error => (DataType::Struct(error_fields()), true),
            };

            let value_field = if let ScanColumn::Field(index) = column {
                self.json.as_ref().and_then(|json| json.fields().get(*index))
            } else {
                None
            };
            let mut metadata = value_field.map(|field| annotations::metadata(field)).unwrap_or_default();
            // polars describes its Enum and Categorical types in a declared field's metadata.
            let declared = value_field.into_iter().flat_map(|field| field.metadata().iter());
            for (key, value) in declared.filter(|(key, _)| key.starts_with("_PL_")) {
                metadata.insert(key.clone(), value.clone());
            }

            Field::new(name, data_type, nullable).with_metadata(metadata)
        });
        Arc::new(Schema::new(fields.collect::<Fields>()))
    }
}

/// The distinct value fields that a scan's columns need.
pub(super) struct ProjectedValueFields {
    /// The index of each field in [`ScanSchema::json`].
    pub(super) indexes: Vec<usize>,
    /// Those fields, followed by the [watched](ScanSchema::watched_fields) ones.
    pub(super) schema: SchemaRef,
}

impl ScanSchema {
    /// Returns the type of the key column.
    pub(super) fn key_type(&self) -> DataType {
        match &self.key_schemas {
            Some(key) => laid_out(&key.column_type, self.binary),
            None => self.key_json.clone().map_or_else(|| self.key.data_type(self.binary), DataType::Struct),
        }
    }

    fn path_type(&self, index: usize) -> Option<DataType> {
        let path = self.paths.get(index)?;
        path.data_type(&self.json_field(path.field))
    }

    /// Returns the index of the top-level value field that `column` reads from, if any.
    pub fn field_of(&self, column: ScanColumn) -> Option<usize> {
        match column {
            ScanColumn::Field(index) => Some(index),
            ScanColumn::Path(index) => self.paths.get(index).map(|path| path.field),
            _ => None,
        }
    }

    pub(super) fn json_field(&self, index: usize) -> DataType {
        let field = self.json.as_ref().and_then(|json| json.fields().get(index));
        field.map_or(DataType::Null, |field| self.shown_type(field, false))
    }

    /// Returns whether the null-typed parts of `field`, for which inference saw no values, are exposed as text.
    pub(super) fn exposes_untyped_as_text(&self, field: &Field) -> bool {
        if self.schemas.is_some() { settles(field) } else { self.inferred != SchemaOrigin::No }
    }

    fn shown_type(&self, field: &Field, raw: bool) -> DataType {
        let kind = if self.exposes_untyped_as_text(field) && !raw {
            settled(field.data_type())
        } else {
            field.data_type().clone()
        };
        if self.schemas.is_some() { laid_out(&kind, self.binary) } else { kind }
    }

    /// Returns the indexes and the schema of the distinct value fields that the columns need. All fields are nullable,
    /// because a value may omit them. Types are as in [`ScanSchema::schema`], or exactly as inferred with
    /// [`UntypedFields::AsNull`].
    pub(super) fn projected_value_fields(&self, untyped_fields: UntypedFields) -> Option<ProjectedValueFields> {
        let raw = untyped_fields == UntypedFields::AsNull;
        let json = self.json.as_ref()?;
        let mut seen = HashSet::new();
        let shown = self.columns.iter().filter_map(|(_, column)| self.field_of(*column));
        let shown: Vec<usize> = shown.filter(|index| seen.insert(*index)).collect();
        let fields = shown
            .iter()
            .filter_map(|index| json.fields().get(*index))
            .map(|field| field.as_ref().clone().with_data_type(self.shown_type(field, raw)).with_nullable(true));
        // A string column accepts any value.
        let watched = self.watched_fields().into_iter().map(|name| Field::new(name, DataType::Utf8, true));
        let schema = Arc::new(Schema::new(fields.chain(watched).collect::<Fields>()));
        Some(ProjectedValueFields { indexes: shown, schema })
    }
}

/// How to decode a field for which inference saw only nulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UntypedFields {
    /// The field's values are read as text.
    AsText,
    /// The field keeps the null type, so any value is a type mismatch.
    AsNull,
}

/// Inserts columns for `fields` at index `at`. A field whose name another column has gets the prefix `value.`.
fn insert_fields(columns: &mut Vec<(String, ScanColumn)>, at: usize, names: &[String], fields: Range<usize>) {
    let mut taken: HashSet<String> = columns.iter().map(|(name, _)| name.clone()).collect();
    let selected: HashSet<_> = columns.iter().map(|(name, column)| (name.as_str(), *column)).collect();
    let missing = fields.filter(|index| !selected.contains(&(names[*index].as_str(), ScanColumn::Field(*index))));
    let named = missing.map(|index| {
        let mut name = names[index].clone();
        while !taken.insert(name.clone()) {
            name = format!("value.{name}");
        }
        (name, ScanColumn::Field(index))
    });
    let named: Vec<_> = named.collect();
    columns.splice(at..at, named);
}

/// Returns the fields of the error column.
pub(super) fn error_fields() -> Fields {
    let fields = [("column", DataType::Utf8), ("bytes", DataType::Binary), ("reason", DataType::Utf8)];
    fields.into_iter().map(|(name, data_type)| Field::new(name, data_type, false)).collect()
}

/// Returns the two fields of a header.
pub(super) fn header_fields() -> Fields {
    [Field::new("key", DataType::Utf8, false), Field::new("value", DataType::Binary, true)].into_iter().collect()
}

/// Returns the item field of the list of headers.
pub(super) fn header_item() -> Arc<Field> {
    Arc::new(Field::new("item", DataType::Struct(header_fields()), false))
}
