//! The columns of a scan, and their types.
//!
//! | column | type | null |
//! |---|---|---|
//! | `partition` | int32 | never |
//! | `offset` | int64 | never |
//! | `timestamp` | timestamp[ms, UTC] | if the record has none |
//! | `key`, `value` | bytes, unless a [`PrimitiveSerdeFormat`] gives another type | if the record's is null |
//! | `headers` | list<struct<key: utf8, value: binary>> | never: an empty list |
//! | the fields of a value with JSON or a schema, in its place | the type in the schema | if the value lacks the field |
//! | `error`, optional | struct<column: utf8, bytes: binary, reason: utf8> | if everything could be decoded |
//!
//! A header's key that is not UTF-8 has replacement characters, as in Kafka's own clients.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};

use super::ScanError;
use super::paths::FieldPath;
use strandline_codecs::catalog::ValueSchemas;
use strandline_codecs::json_schema::{annotations, settles};
use strandline_columns::settled;
use strandline_columns::types::laid_out;
pub use strandline_columns::{Binary, DateFields, SchemaOrigin};

/// Why a value may lack a column of the table that was sent. `python/strandline/_sql/hints.py` has the same sentence.
pub const MOVED_COLUMNS: &str = "If the column was passed to send_table() as key= or timestamp=, read the key or \
                                 timestamp column: send_table() omits it from the value unless keep=True";

/// The content of a column of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ScanColumn {
    /// The partition of the record.
    Partition,
    /// Its offset in the partition.
    Offset,
    /// Its timestamp.
    Timestamp,
    /// Its key.
    Key,
    /// Its value.
    Value,
    /// Its headers.
    Headers,
    /// A field of its JSON value: by its index in [`ScanSchema::json`].
    Field(usize),
    /// A field within an object of its value: by its index in [`ScanSchema::paths`].
    Path(usize),
    /// Whether its value is null. The fields of such a value are the same as those of an empty object.
    Tombstone,
    /// The part of it that could not be decoded, and the reason: see [`DecodeErrorPolicy::Column`].
    Error,
}

impl ScanColumn {
    /// The columns that every record has, in the order of a scan.
    pub const ALL: [ScanColumn; 6] = [
        ScanColumn::Partition,
        ScanColumn::Offset,
        ScanColumn::Timestamp,
        ScanColumn::Key,
        ScanColumn::Value,
        ScanColumn::Headers,
    ];

    /// Returns its default name.
    pub fn name(self) -> &'static str {
        match self {
            ScanColumn::Partition => "partition",
            ScanColumn::Offset => "offset",
            ScanColumn::Timestamp => "timestamp",
            ScanColumn::Key => "key",
            ScanColumn::Value => "value",
            ScanColumn::Headers => "headers",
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
    /// A signed number of two bytes (ShortSerializer).
    Int16,
    /// A signed number of four bytes (IntegerSerializer).
    Int32,
    /// A signed number of eight bytes (LongSerializer).
    Int64,
    /// A floating point number of four bytes (FloatSerializer).
    Float32,
    /// A floating point number of eight bytes (DoubleSerializer).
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

    /// Returns the name by which users choose it.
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

    /// Returns the decoding with this name; `what` is part of the error message.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse(what: &str, name: &str) -> Result<PrimitiveSerdeFormat, ScanError> {
        // Arrow's name for text is accepted too.
        let name = if name == "utf8" { "text" } else { name };
        PrimitiveSerdeFormat::ALL.into_iter().find(|decoding| decoding.name() == name).ok_or_else(|| {
            let names: Vec<_> = PrimitiveSerdeFormat::ALL.iter().map(|decoding| decoding.name()).collect();
            ScanError::Invalid(format!("{what} is {name:?}: it must be one of {}", names.join(", ")))
        })
    }

    /// Returns the number of bytes of a value; `None` if it varies.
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
    /// The scan ends with [`ScanError::Decode`].
    #[default]
    Raise,
    /// The cell is null; for a JSON value that is not an object, all its cells.
    Null,
    /// Like [`DecodeErrorPolicy::Null`], with an additional column that has the name (key or value), the bytes and the reason:
    /// `error`, a struct<column: utf8, bytes: binary, reason: utf8> that is null if there is no error.
    Column,
}

impl DecodeErrorPolicy {
    const ALL: [DecodeErrorPolicy; 3] = [DecodeErrorPolicy::Raise, DecodeErrorPolicy::Null, DecodeErrorPolicy::Column];

    /// Its name.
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

/// The columns of a scan: their content, names and types.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanSchema {
    /// The columns in order, each with its name.
    pub columns: Vec<(String, ScanColumn)>,
    /// The format of the key.
    pub key: PrimitiveSerdeFormat,
    /// The format of the value, unless it is JSON.
    pub value: PrimitiveSerdeFormat,
    /// The fields of a JSON value; `None` for other values.
    pub json: Option<SchemaRef>,
    /// The paths of the columns that are fields within objects.
    pub paths: Vec<FieldPath>,
    /// The schemas of the value, if it has any: the fields are then theirs, and not those of JSON.
    pub schemas: Option<Arc<ValueSchemas>>,
    /// The schemas of the key, if it has any, and the type of its column.
    pub key_schemas: Option<(Arc<ValueSchemas>, DataType)>,
    /// The fields of the key, if it is a JSON object.
    pub key_json: Option<Fields>,
    /// The origin of the value's fields.
    pub inferred: SchemaOrigin,
    /// The JSON fields that are inferred as a date or a timestamp if all their strings are in ISO 8601.
    pub date_fields: DateFields,
    /// The memory layout of bytes and text.
    pub binary: Binary,
    /// What to do with records that cannot be decoded.
    pub on_error: DecodeErrorPolicy,
}

impl Default for ScanSchema {
    /// Returns all columns, as bytes, without a copy.
    fn default() -> ScanSchema {
        ScanSchema {
            columns: ScanColumn::ALL.iter().map(|column| (column.name().to_owned(), *column)).collect(),
            key: PrimitiveSerdeFormat::Binary,
            value: PrimitiveSerdeFormat::Binary,
            json: None,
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
    /// Returns only these columns of the records, as bytes, without a copy.
    pub fn of(columns: &[ScanColumn]) -> ScanSchema {
        ScanSchema {
            columns: columns.iter().map(|column| (column.name().to_owned(), *column)).collect(),
            ..ScanSchema::default()
        }
    }

    /// Selects columns. Each of `wanted` is a new name and a content: a column of the record, `value` for all fields of
    /// a JSON value, one of its fields, a [path](FieldPath), or `value.field` if a column of the record has the field's name. The default is
    /// all columns. A column of tombstones stays.
    ///
    /// If `value` means all fields, each has its own name; if another column has that name, such as `timestamp`, the
    /// field is called `value.timestamp`.
    ///
    /// If no record has shown the fields yet, a name that no column has is a field without values.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for a missing column, with the names of all columns, and for conflicting names.
    pub fn choose(mut self, wanted: Option<&[(String, String)]>) -> Result<ScanSchema, ScanError> {
        if let (Some(json), Some(wanted), true) = (&mut self.json, wanted, self.inferred != SchemaOrigin::No)
            && json.fields().is_empty()
        {
            let is_other = |name: &&str| ScanColumn::ALL.iter().all(|column| column.name() != *name);
            let names = wanted.iter().map(|(_, source)| source.as_str());
            let names = names.filter_map(|source| source.strip_prefix("value.").or(Some(source).filter(is_other)));
            *json = Arc::new(Schema::new(names.map(|name| Field::new(name, DataType::Null, true)).collect::<Fields>()));
        }
        let fields: Vec<String> =
            self.json.iter().flat_map(|json| json.fields()).map(|field| field.name().clone()).collect();
        let by_name: HashMap<&str, usize> =
            fields.iter().enumerate().rev().map(|(index, name)| (name.as_str(), index)).collect();
        let find = |source: &str| {
            let field = |name: &str| by_name.get(name).copied().map(ScanColumn::Field);
            let prefixed_field = || source.strip_prefix("value.").and_then(field);
            ScanColumn::ALL
                .into_iter()
                .find(|column| column.name() == source)
                .or_else(|| field(source))
                .or_else(prefixed_field)
        };
        let mut columns = Vec::new();
        match wanted {
            None => columns.extend(ScanColumn::ALL.map(|column| (column.name().to_owned(), column))),
            Some(wanted) => {
                for (name, source) in wanted {
                    let by_path = || {
                        self.paths.push(FieldPath::find(self.json.as_ref()?.fields(), source)?);
                        Some(ScanColumn::Path(self.paths.len() - 1))
                    };
                    let column = find(source).or_else(by_path).ok_or_else(|| {
                        let records = ScanColumn::ALL.iter().map(|column| column.name());
                        let names: Vec<&str> = records.chain(fields.iter().map(String::as_str)).collect();
                        let names = names.join(", ");
                        let advice = self.missing_column_advice();
                        ScanError::Invalid(format!("there is no column {source:?}: the columns are {names}. {advice}"))
                    })?;
                    columns.push((name.clone(), column));
                }
            }
        }
        columns.extend(self.columns.iter().filter(|(_, column)| *column == ScanColumn::Tombstone).cloned());
        if self.on_error == DecodeErrorPolicy::Column {
            columns.push((ScanColumn::Error.name().to_owned(), ScanColumn::Error));
        }
        let mut inferred = self.inferred;
        if self.json.is_some() {
            match columns.iter().position(|(_, column)| *column == ScanColumn::Value) {
                Some(at) => {
                    columns.remove(at);
                    let others: Vec<usize> = (0..fields.len()).collect();
                    insert_fields(&mut columns, at, &fields, &others);
                }
                None if inferred == SchemaOrigin::Fields => inferred = SchemaOrigin::Types,
                None => {}
            }
        }
        let scan_schema = ScanSchema { columns, inferred, ..self };
        scan_schema.check()?;
        Ok(scan_schema)
    }

    /// Returns the advice for a column name that does not exist.
    pub fn missing_column_advice(&self) -> &'static str {
        match self.json {
            Some(_) => MOVED_COLUMNS,
            None => "To select fields, decode the values: scan with value_format=\"json\" or \"schema\"",
        }
    }

    /// Returns whether the types of columns were inferred from a sample.
    pub fn is_inferred(&self) -> bool {
        self.inferred != SchemaOrigin::No || self.key_schemas.is_some() || self.key_json.is_some()
    }

    /// Returns the same shape with only these of its columns: fields that occur later are left out.
    pub fn only(self, columns: Vec<(String, ScanColumn)>) -> ScanSchema {
        let inferred = if self.inferred == SchemaOrigin::Fields { SchemaOrigin::Types } else { self.inferred };
        ScanSchema { columns, inferred, ..self }
    }

    /// Returns the same shape with fields of these types; if all fields are wanted, new ones become columns after the
    /// other fields of the value.
    pub(super) fn widened(&self, json: Schema) -> ScanSchema {
        let known = self.json.as_ref().map_or(0, |json| json.fields().len());
        let mut columns = self.columns.clone();
        if self.inferred == SchemaOrigin::Fields {
            let last = columns.iter().rposition(|(_, column)| matches!(column, ScanColumn::Field(_)));
            let names: Vec<String> = json.fields().iter().map(|field| field.name().clone()).collect();
            let new: Vec<usize> = (known..names.len()).collect();
            insert_fields(&mut columns, last.map_or(0, |last| last + 1), &names, &new);
        }
        ScanSchema { json: Some(Arc::new(json)), columns, ..self.clone() }
    }

    /// Checks that no two columns have the same name or the same content, and that JSON can be decoded to its fields.
    ///
    /// # Errors
    /// [`ScanError::Invalid`].
    pub fn check(&self) -> Result<(), ScanError> {
        let mut names = HashSet::new();
        let mut shown = HashMap::new();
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
            if let Some(other) = shown.insert(column, name) {
                let column = column.name();
                return Err(ScanError::Invalid(format!(
                    "{column} is selected twice, as {other:?} and as {name:?}: select it once"
                )));
            }
        }
        match self.json_wanted(false).filter(|_| self.schemas.is_none()) {
            Some((_, fields)) => strandline_columns::check(&fields).map_err(ScanError::Invalid),
            None => Ok(()),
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

impl ScanSchema {
    /// Returns the type of the column of keys.
    pub(super) fn key_type(&self) -> DataType {
        match &self.key_schemas {
            Some((_, kind)) => laid_out(kind, self.binary),
            None => self.key_json.clone().map_or_else(|| self.key.data_type(self.binary), DataType::Struct),
        }
    }

    fn path_type(&self, index: usize) -> Option<DataType> {
        let path = self.paths.get(index)?;
        path.data_type(&self.json_field(path.field))
    }

    /// Returns the index of the value's field that a column shows, whole or in part.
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

    /// Returns whether the parts of a field that have had no value are shown as text.
    pub(super) fn settles(&self, field: &Field) -> bool {
        if self.schemas.is_some() { settles(field) } else { self.inferred != SchemaOrigin::No }
    }

    fn shown_type(&self, field: &Field, raw: bool) -> DataType {
        let kind = if self.settles(field) && !raw { settled(field.data_type()) } else { field.data_type().clone() };
        if self.schemas.is_some() { laid_out(&kind, self.binary) } else { kind }
    }

    /// Returns the fields of the value that the columns need: each once, with their schema. All are nullable, because a
    /// value may lack them. Types are as in [`ScanSchema::schema`], or with `raw` as they were inferred.
    pub(super) fn json_wanted(&self, raw: bool) -> Option<(Vec<usize>, SchemaRef)> {
        let json = self.json.as_ref()?;
        let mut seen = HashSet::new();
        let shown = self.columns.iter().filter_map(|(_, column)| self.field_of(*column));
        let shown: Vec<usize> = shown.filter(|index| seen.insert(*index)).collect();
        let fields = shown
            .iter()
            .filter_map(|index| json.fields().get(*index))
            .map(|field| field.as_ref().clone().with_data_type(self.shown_type(field, raw)).with_nullable(true));
        let schema = Arc::new(Schema::new(fields.collect::<Fields>()));
        Some((shown, schema))
    }
}

/// Inserts these fields at `at`, each with its name, or with the prefix `value.` if another column has that name.
fn insert_fields(columns: &mut Vec<(String, ScanColumn)>, at: usize, names: &[String], fields: &[usize]) {
    let mut taken: HashSet<String> = columns.iter().map(|(name, _)| name.clone()).collect();
    let named = fields.iter().map(|index| {
        let mut name = names[*index].clone();
        while !taken.insert(name.clone()) {
            name = format!("value.{name}");
        }
        (name, ScanColumn::Field(*index))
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
