//! Maps table columns to record fields. The plan is built once from the schema, before any row is read.
//!
//! | record field | source column | alternative |
//! |---|---|---|
//! | key, value | bytes or text, unchanged; numbers, big-endian | several columns: a JSON object |
//! | partition | integers; if null, the key selects the partition | a fixed partition |
//! | timestamp | timestamps (without a zone: UTC), dates, ISO 8601 strings, int64 milliseconds; if null, the current time | |
//! | headers | list<struct<key, value>> or map, of text and bytes | |
//!
//! Numbers are encoded as by Kafka's serializers, which support int16, int32, int64, float32 and float64. Other types
//! are widened: int8 and uint8 to int16, uint16 to int32, uint32 to int64, and float16 to float32. uint64 is not
//! supported. Any column may be dictionary or run-end encoded.
//!
//! By default, the value contains all columns that have no other role, except a pandas row index.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use arrow_array::cast::AsArray;
use arrow_array::{
    ArrayRef, FixedSizeBinaryArray, LargeStringArray, RecordBatch, RecordBatchIterator, RecordBatchReader,
};
use arrow_schema::{DataType, Field, FieldRef, Schema};
use strandline_codecs::declared::{DeclaredRows, EncodedValues};
use strandline_codecs::recast;
use strandline_columns::encoder::is_uuid;
use strandline_common::ids::Uuid;

use super::ArrowProduceError;
use super::objects::JsonEncodingPlan;
use super::schema::ScanColumn;
use strandline_columns::types::{flat, item_of};
use strandline_json::write::Style;

/// The error message for when no column remains for the value.
pub(super) const NO_VALUE: &str =
    "no column is left for the value, because the other options use all of them: name a column for the value";

/// The source of a record's key or value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum KeyOrValueColumnMapping {
    /// Always null.
    #[default]
    Null,
    /// The bytes of one column.
    Column(String),
    /// A JSON object of these columns.
    Object(Vec<String>),
    /// A JSON object of all columns that have no other role.
    Rest,
    /// Like `Rest`, but also includes the key columns.
    RestAndKey,
}

/// How the partition of a record is chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PartitioningStrategy {
    /// By the key, or by the producer if there is no key.
    #[default]
    ByKey,
    /// One partition for all records.
    At(i32),
    /// The partition number in this column.
    Column(String),
}

/// Specifies which table columns supply each record field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArrowProduceOptions {
    /// The source of the record key.
    pub key: KeyOrValueColumnMapping,
    /// The source of the record value.
    pub value: KeyOrValueColumnMapping,
    /// How each record's partition is chosen.
    pub partition: PartitioningStrategy,
    /// The timestamp column. If `None`, records are stamped with the time at which they are sent.
    pub timestamp: Option<String>,
    /// Whether the default value also includes the timestamp column.
    pub keeps_timestamp: bool,
    /// The headers column.
    pub headers: Option<String>,
    /// A boolean column that marks the rows to send as tombstones.
    pub tombstones: Option<String>,
    /// Whether schemaless JSON encodes non-finite numbers as `NaN` and `Infinity`.
    pub allow_nan: bool,
    /// The columns that a scan took from the records themselves, which the default value omits.
    pub record_columns: Vec<String>,
}

/// A column that is stored only as the record timestamp.
#[derive(Debug)]
pub(super) struct TimestampOnlyColumn {
    pub(super) name: String,
    /// Set once a timestamp loses precision by truncation to milliseconds.
    pub(super) is_truncated: OnceLock<()>,
}

/// [`ArrowProduceOptions`] resolved against a schema.
#[derive(Debug)]
pub struct ArrowProducePlan {
    pub(super) key: KeyOrValueEncodingPlan,
    pub(super) value: KeyOrValueEncodingPlan,
    pub(super) partition: ResolvedPartitioning,
    pub(super) timestamp: Option<usize>,
    pub(super) headers: Option<usize>,
    pub(super) tombstones: Option<usize>,
    /// Whether each value is prefixed with a schema ID.
    pub(super) has_schema_id: bool,
    /// Whether each key is prefixed with a schema ID.
    pub(super) has_key_id: bool,
    /// Whether the keys or the values have a declared schema.
    pub(super) is_declared: bool,
    /// The timestamp column, if the key and value do not also store it.
    pub(super) only_timestamp: Option<TimestampOnlyColumn>,
    /// For values with an inferred schema: a warning about a column whose original types were lost when a scan read it
    /// as text.
    pub(super) untyped_warning: Option<String>,
    /// If the value schema was inferred, a hint on declaring it explicitly, which is appended to value encoding errors.
    pub(super) declaration_hint: Option<String>,
}

/// How to encode a key or a value.
#[derive(Debug)]
pub(super) enum KeyOrValueEncodingPlan {
    Null,
    Column(usize),
    Object(Box<JsonEncodingPlan>),
    Schema(Box<DeclaredRows>),
    Encoded(Box<EncodedValues>),
    /// No column is left for the value, so only tombstones can be sent.
    Lacking,
}

/// How the partition of a record is chosen.
#[derive(Debug)]
pub(super) enum ResolvedPartitioning {
    ByKey,
    At(i32),
    Column(usize),
}

/// How a column's cells are converted to bytes, after dictionary and run-end encoding are expanded.
pub(super) enum CellToBytesConversion {
    /// All cells are null.
    Null,
    /// The cells are bytes or text, which are cast to this type.
    Bytes(DataType),
    /// The cells are numbers, which are cast to this type and written big-endian.
    Number(DataType),
}

impl ArrowProduceOptions {
    /// Adapts the options to a scan with these record columns. To copy a part of each record, as in
    /// `timestamp="timestamp"`, its name means the record column even if a field has that name.
    pub fn set_record_columns(&mut self, record_columns: Vec<String>) {
        let key = if let KeyOrValueColumnMapping::Column(name) = &mut self.key { Some(name) } else { None };
        let partition = if let PartitioningStrategy::Column(name) = &mut self.partition { Some(name) } else { None };
        for name in [key, partition, self.timestamp.as_mut(), self.headers.as_mut()].into_iter().flatten() {
            let bare = name.trim_start_matches("record:");
            if let Some(column) = record_columns.iter().find(|column| column.trim_start_matches("record:") == bare) {
                name.clone_from(column);
            }
        }
        self.record_columns = record_columns;
    }

    /// Returns the names of the columns that are excluded from the default value because they have another role.
    pub fn used(&self) -> HashSet<&String> {
        let mut used = HashSet::new();
        // `RestAndKey` keeps the key's columns in the value.
        if self.value != KeyOrValueColumnMapping::RestAndKey {
            used.extend(self.key.names());
            used.extend(self.value.names());
        }
        if !self.keeps_timestamp {
            used.extend(&self.timestamp);
        }
        used.extend(&self.headers);
        used.extend(&self.tombstones);
        used.extend(&self.record_columns);
        if let PartitioningStrategy::Column(name) = &self.partition {
            used.insert(name);
        }
        used
    }

    pub(super) fn default_value_columns(&self, schema: &Schema) -> Vec<String> {
        let used = self.used();
        let rest =
            schema.fields().iter().filter(|field| !used.contains(field.name()) && !is_row_numbers(schema, field));
        rest.map(|field| field.name().clone()).collect()
    }
}

impl KeyOrValueColumnMapping {
    /// Returns the explicitly named columns.
    pub fn names(&self) -> &[String] {
        match self {
            KeyOrValueColumnMapping::Column(name) => std::slice::from_ref(name),
            KeyOrValueColumnMapping::Object(names) => names,
            KeyOrValueColumnMapping::Null | KeyOrValueColumnMapping::Rest | KeyOrValueColumnMapping::RestAndKey => &[],
        }
    }
}

impl ArrowProducePlan {
    /// Resolves the columns in `options` against `schema`, and checks that each column's type suits its role.
    ///
    /// # Errors
    /// [`ArrowProduceError::Invalid`] if a column is missing or has an unsupported type.
    pub fn new(schema: &Schema, options: &ArrowProduceOptions) -> Result<ArrowProducePlan, ArrowProduceError> {
        let columns = ColumnIndexByName::new(schema);
        let default_value_columns = options.default_value_columns(schema);
        let encoding_plan = |role: &str, mapping: &KeyOrValueColumnMapping| match mapping {
            KeyOrValueColumnMapping::Null => Ok(KeyOrValueEncodingPlan::Null),
            KeyOrValueColumnMapping::Column(name) => {
                let (index, field) = columns.find(role, name)?;
                check_bytes(role, field)?;
                Ok(KeyOrValueEncodingPlan::Column(index))
            }
            KeyOrValueColumnMapping::Object(names) if names.is_empty() => {
                Err(ArrowProduceError::Invalid(format!("{role} is an empty list: name the columns of the JSON object")))
            }
            KeyOrValueColumnMapping::Object(names) => json_object_plan(&columns, role, names),
            // No column is left for the value, which is acceptable as long as every row is a tombstone.
            KeyOrValueColumnMapping::Rest if default_value_columns.is_empty() && options.tombstones.is_some() => {
                Ok(KeyOrValueEncodingPlan::Lacking)
            }
            KeyOrValueColumnMapping::Rest if default_value_columns.is_empty() && !schema.fields().is_empty() => {
                Err(ArrowProduceError::Invalid(NO_VALUE.to_owned()))
            }
            KeyOrValueColumnMapping::Rest | KeyOrValueColumnMapping::RestAndKey => {
                json_object_plan(&columns, role, &default_value_columns)
            }
        };

        let partition = resolve_partitioning(&columns, &options.partition)?;
        let timestamp = options.timestamp.as_ref().map(|name| find_timestamp_column(&columns, name));

        let headers = options.headers.as_ref().map(|name| {
            let (index, field) = columns.find("headers", name)?;
            if is_headers(&flat(field.data_type())) {
                Ok(index)
            } else {
                Err(invalid_column("headers", field, "it must be list<struct<key: text, value: bytes>>"))
            }
        });

        let tombstones = options.tombstones.as_ref().map(|name| {
            let (index, field) = columns.find("tombstones", name)?;
            match flat(field.data_type()) {
                DataType::Boolean | DataType::Null => Ok(index),
                _ => Err(invalid_column("tombstones", field, "it must contain booleans")),
            }
        });

        let key = encoding_plan("key", &options.key)?;
        let mut value = encoding_plan("value", &options.value)?;
        if options.allow_nan
            && let KeyOrValueEncodingPlan::Object(object) = &mut value
        {
            object.format.options.allow_nan = true;
            object.format.rejects_infinity = false;
        }

        let timestamp = timestamp.transpose()?;
        let has_time = |encoding: &KeyOrValueEncodingPlan| match (encoding, timestamp) {
            (KeyOrValueEncodingPlan::Object(object), Some(index)) => object.columns.contains(&index),
            _ => false,
        };
        // If only the record timestamp stores the time column, truncating it to milliseconds deserves a warning.
        let only_timestamp = match &options.timestamp {
            Some(name) if !has_time(&key) && !has_time(&value) => {
                Some(TimestampOnlyColumn { name: name.clone(), is_truncated: OnceLock::new() })
            }
            _ => None,
        };

        Ok(ArrowProducePlan {
            untyped_warning: None,
            declaration_hint: None,
            key,
            value,
            tombstones: tombstones.transpose()?,
            partition,
            timestamp,
            only_timestamp,
            headers: headers.transpose()?,
            has_schema_id: false,
            has_key_id: false,
            is_declared: false,
        })
    }

    /// Returns the target partition if all records go to the same one.
    pub(super) fn fixed_partition(&self) -> Option<i32> {
        match self.partition {
            ResolvedPartitioning::At(partition) => Some(partition),
            ResolvedPartitioning::ByKey | ResolvedPartitioning::Column(_) => None,
        }
    }
}

/// Appends a copy of the column at `index` as the field `key`, cast to that field's type. UUIDs are formatted as text.
/// The original column is removed unless `keep_original` is set.
pub fn with_key(
    batches: impl RecordBatchReader,
    index: usize,
    keep_original: bool,
    key: Field,
) -> impl RecordBatchReader {
    let schema = batches.schema();
    let kind = key.data_type().clone();
    let has_uuids = is_uuid(schema.field(index));
    let convert = move |keys: &ArrayRef| match keys.as_fixed_size_binary_opt() {
        Some(uuids) if has_uuids => Ok(hyphenated_uuids(uuids)),
        _ => match flat(keys.data_type()) {
            // Arrow is built without the time zone database, so it can only format fixed offsets.
            DataType::Timestamp(unit, Some(zone)) if !zone.starts_with(['+', '-']) => {
                recast(&recast(keys, &DataType::Timestamp(unit, Some("+00:00".into())))?, &kind)
            }
            _ => recast(keys, &kind),
        },
    };

    let kept: Vec<usize> = (0..schema.fields().len()).filter(|position| keep_original || *position != index).collect();
    let fields: Vec<Field> = kept.iter().map(|position| schema.field(*position).clone()).chain([key]).collect();
    let batches = batches.map(move |batch| {
        let batch = batch?;
        let columns =
            kept.iter().map(|position| batch.column(*position).clone()).chain([convert(batch.column(index))?]);
        // The plan takes column names from the reader's schema, so the batches need no names.
        RecordBatch::try_from_iter(columns.map(|column| ("", column)))
    });

    RecordBatchIterator::new(batches, Schema::new(fields).into())
}

/// Resolves the column that `strategy` names, if any, and checks its type.
fn resolve_partitioning(
    columns: &ColumnIndexByName<'_>,
    strategy: &PartitioningStrategy,
) -> Result<ResolvedPartitioning, ArrowProduceError> {
    match strategy {
        PartitioningStrategy::ByKey => Ok(ResolvedPartitioning::ByKey),
        PartitioningStrategy::At(partition) => Ok(ResolvedPartitioning::At(*partition)),
        PartitioningStrategy::Column(name) => {
            let (index, field) = columns.find("partition", name)?;
            let kind = flat(field.data_type());
            if !(kind.is_integer() || kind.is_null()) {
                return Err(invalid_column("partition", field, "it must contain integers"));
            }
            Ok(ResolvedPartitioning::Column(index))
        }
    }
}

/// Returns the index of column `name`, after checking that it can supply record timestamps.
fn find_timestamp_column(columns: &ColumnIndexByName<'_>, name: &str) -> Result<usize, ArrowProduceError> {
    let (index, field) = columns.find("timestamp", name)?;
    match flat(field.data_type()) {
        DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 | DataType::Int64 | DataType::Null => Ok(index),
        kind if kind.is_string() => Ok(index),
        _ => {
            let advice = "it must contain timestamps, dates, ISO 8601 strings, or milliseconds since 1970 as int64";
            Err(invalid_column("timestamp", field, advice))
        }
    }
}

/// Formats UUIDs as hyphenated strings.
fn hyphenated_uuids(uuids: &FixedSizeBinaryArray) -> ArrayRef {
    let text = |bytes: Option<&[u8]>| Some(Uuid(bytes?.try_into().ok()?).hyphenated());
    Arc::new(uuids.iter().map(text).collect::<LargeStringArray>())
}

/// Returns the names of a scan's built-in columns, as opposed to the fields decoded from values.
fn record_column_names() -> impl Iterator<Item = &'static str> {
    ScanColumn::ALL.into_iter().chain([ScanColumn::Error]).map(|column| column.name())
}

/// Returns the field name that each column gets in the value. A query can select a field named `timestamp` as
/// `value.timestamp`, so such prefixes are stripped again, unless another column already has the unprefixed name.
pub(super) fn names_in_value(columns: &[Field]) -> Vec<String> {
    let is_record_column = |name: &&str| record_column_names().any(|own| own == *name);
    let name = |column: &Field| {
        let short = column.name().strip_prefix("value.").filter(is_record_column);
        short.filter(|name| columns.iter().all(|other| other.name() != name)).unwrap_or(column.name()).to_owned()
    };
    columns.iter().map(name).collect()
}

/// Plans a JSON object made of the named columns.
fn json_object_plan(
    columns: &ColumnIndexByName<'_>,
    role: &str,
    names: &[String],
) -> Result<KeyOrValueEncodingPlan, ArrowProduceError> {
    let mut found = Vec::with_capacity(names.len());
    let mut seen = HashSet::new();
    for name in names {
        found.push(columns.find(role, name)?);
        if !seen.insert(name) {
            return Err(ArrowProduceError::Invalid(format!("{role} has column {name:?} twice: name it once")));
        }
    }

    let mut fields: Vec<Field> = found.iter().map(|(_, field)| (*field).clone()).collect();
    if role == "value" {
        for (name, field) in names_in_value(&fields).into_iter().zip(&mut fields) {
            field.set_name(name);
        }
    }

    let found: Vec<_> = found.iter().map(|(index, _)| *index).zip(&fields).collect();
    Ok(KeyOrValueEncodingPlan::Object(Box::new(json_encoding_plan(role, &found)?)))
}

pub(super) fn json_encoding_plan(
    what: &str,
    columns: &[(usize, &Field)],
) -> Result<JsonEncodingPlan, ArrowProduceError> {
    let style = if what == "key" { Style::Stable } else { Style::Value };
    JsonEncodingPlan::new(columns, style)
        .map_err(|unsupported| invalid_column(what, unsupported.column, unsupported.advice))
}

/// The columns of a table, by name.
struct ColumnIndexByName<'a> {
    schema: &'a Schema,
    /// The index of each column, or `None` if the name is ambiguous.
    by_name: HashMap<&'a str, Option<usize>>,
}

impl<'a> ColumnIndexByName<'a> {
    fn new(schema: &'a Schema) -> ColumnIndexByName<'a> {
        let mut by_name = HashMap::with_capacity(schema.fields().len());
        for (index, field) in schema.fields().iter().enumerate() {
            by_name.entry(field.name().as_str()).and_modify(|known| *known = None).or_insert(Some(index));
        }
        ColumnIndexByName { schema, by_name }
    }

    fn find(&self, what: &str, name: &str) -> Result<(usize, &'a Field), ArrowProduceError> {
        match self.by_name.get(name).or_else(|| self.by_name.get(name.strip_prefix("value.")?)) {
            Some(Some(index)) => Ok((*index, self.schema.field(*index))),
            Some(None) => {
                Err(ArrowProduceError::Invalid(format!("{what}: two columns are named {name:?}: rename one of them")))
            }
            None => {
                let names: Vec<_> = self.schema.fields().iter().map(|field| field.name().as_str()).collect();
                let names = names.join(", ");
                Err(ArrowProduceError::Invalid(format!("{what}: there is no column {name:?}: the columns are {names}")))
            }
        }
    }
}

fn invalid_column(what: &str, field: &Field, instead: &str) -> ArrowProduceError {
    ArrowProduceError::Invalid(format!("{what}: column {:?} is {}: {instead}", field.name(), field.data_type()))
}

/// Returns whether `field` is a pandas row index, which pandas writes as `__index_level_0__` after rows are filtered or
/// sorted. A multi-level index is treated as data.
fn is_row_numbers(schema: &Schema, field: &Field) -> bool {
    field.name() == "__index_level_0__"
        && field.data_type().is_integer()
        && schema.column_with_name("__index_level_1__").is_none()
}

/// Returns how to convert cells of type `kind` to bytes, or `None` if the type is not supported.
pub(super) fn cell_conversion(kind: &DataType) -> Option<CellToBytesConversion> {
    use DataType::*;
    Some(match flat(kind) {
        Null => CellToBytesConversion::Null,
        Binary | Utf8 => CellToBytesConversion::Bytes(Binary),
        LargeBinary | LargeUtf8 => CellToBytesConversion::Bytes(LargeBinary),
        BinaryView | Utf8View => CellToBytesConversion::Bytes(BinaryView),
        FixedSizeBinary(width) => CellToBytesConversion::Bytes(FixedSizeBinary(width)),
        // Kafka's serializers have only signed integers of 16, 32 and 64 bits, so use the smallest that fits.
        Int8 | UInt8 | Int16 => CellToBytesConversion::Number(Int16),
        UInt16 | Int32 => CellToBytesConversion::Number(Int32),
        UInt32 | Int64 => CellToBytesConversion::Number(Int64),
        Float16 | Float32 => CellToBytesConversion::Number(Float32),
        Float64 => CellToBytesConversion::Number(Float64),
        _ => return None,
    })
}

fn check_bytes(what: &str, field: &Field) -> Result<(), ArrowProduceError> {
    match cell_conversion(field.data_type()) {
        Some(_) => Ok(()),
        None if flat(field.data_type()) == DataType::UInt64 => Err(invalid_column(
            what,
            field,
            "Kafka's serializers have no unsigned 64-bit numbers: cast it to int64 or text",
        )),
        None => {
            let name = field.name();
            let instead =
                format!("it must be bytes, text or numbers: cast it, or send it as JSON with {what}=[{name:?}]");
            Err(invalid_column(what, field, &instead))
        }
    }
}

/// Returns whether `kind` can hold record headers: a map, or a list of `key` and `value` structs, of text or bytes.
fn is_headers(kind: &DataType) -> bool {
    let entries = if let DataType::Map(entries, _) = kind { Some(entries) } else { item_of(kind) };
    let Some(pairs) = entries.map(|entries| entries.data_type()) else { return kind.is_null() };
    let is_bytes = |field: &FieldRef| {
        matches!(
            cell_conversion(field.data_type()),
            Some(CellToBytesConversion::Bytes(_) | CellToBytesConversion::Null)
        )
    };
    match (pairs, kind) {
        // A column of empty lists.
        (DataType::Null, _) => true,
        (DataType::Struct(fields), DataType::Map(..)) => fields.len() == 2 && fields.iter().all(is_bytes),
        (DataType::Struct(fields), _) => {
            let named = |name: &str| fields.iter().find(|field| field.name() == name).is_some_and(is_bytes);
            fields.len() == 2 && named("key") && named("value")
        }
        _ => false,
    }
}
