//! Infers the columns of a topic whose records use registered schemas. The columns cover every schema in a sample of
//! the records, plus the latest version of the topic's subject.
//!
//! The newest schema's fields come first, in schema order, followed by the fields that only older schemas have, and
//! then by undeclared fields found in JSON values. The sampled values are then decoded to find the columns that need a
//! wider type.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ListArray};
use arrow_schema::{DataType, Fields, Schema, TimeUnit};
use strandline_registry::ParsedSchema;
use strandline_registry::avro::AvroSchema;
use strandline_registry::framing::{self, SchemaKey};

use crate::Error;
use crate::builder::PLAIN_KEY;
use crate::catalog::{ColumnForm, ValueSchemas};
use crate::columns::{avro_columns, joinable_columns, resolved_fields};
use crate::debezium::connect::Changes;
use crate::decoded::{KEY, VALUE};
use crate::json_schema::annotations::Marks;
use crate::plain::PLAIN_ADVICE;
use crate::plan::AsJson;
use crate::{SchemaBuilder, debezium, json_schema};
use strandline_columns::join::{joined_fields, joined_messages};
use strandline_columns::types::{content_of, field_of, retyped, widened, wider, with_children};
use strandline_columns::{Inference, SchemaOrigin};
use strandline_registry::client::RegisteredSchema;

/// Size limit in bytes for the retained sample, and for the cells built at one time when testing column types.
pub const PIECE: usize = 32 << 20;

/// A sampled schema, and the conversion to JSON if its values go through the JSON decoder.
type Found = (Arc<ParsedSchema>, Option<AsJson>);

/// A parsed schema (`None` if it is missing or unusable), and an entry for each Protobuf message index path seen with
/// it.
type SeenSchema = (Option<Arc<ParsedSchema>>, BTreeMap<Vec<u8>, Found>);

/// The schemas and fields seen in a sample of records.
pub struct Sample<'a> {
    schemas: &'a Arc<ValueSchemas>,
    latest: Option<RegisteredSchema>,
    /// The schemas that the sampled records reference, by ID.
    seen_schemas: BTreeMap<SchemaKey, SeenSchema>,
    /// Infers the fields of JSON values.
    objects: Inference,
    changes: Changes,
    marks: Marks,
    /// The fields declared by the embedded schemas of change events. `None` until a JSON value has been seen.
    declared: Option<Fields>,
    /// The error from the first sampled value that had no schema ID or could not be converted to a JSON object.
    first_error: Option<String>,
}

impl<'a> Sample<'a> {
    /// Creates an empty sample.
    pub fn new(schemas: &'a Arc<ValueSchemas>) -> Sample<'a> {
        let mut seen_schemas = BTreeMap::new();
        if let Some(plain) = schemas.plain() {
            let message = BTreeMap::from([(plain.message_indexes.clone(), (plain.parsed.clone(), None))]);
            seen_schemas.insert(PLAIN_KEY, (Some(plain.parsed.clone()), message));
        }
        let (objects, changes, marks) = Default::default();
        Sample { schemas, latest: None, seen_schemas, objects, changes, marks, declared: None, first_error: None }
    }

    /// Adds a record's value. `header` is the record header that may contain the schema ID.
    ///
    /// # Errors
    /// Fails if the registry is unavailable.
    pub fn add(&mut self, data: &[u8], header: Option<&[u8]>) -> Result<(), Error> {
        let form = self.schemas.form();
        let previous_row = Arc::as_ptr(&self.changes.row);

        let object = match framing::split(data, header) {
            _ if self.schemas.plain().is_some() => return Ok(()),
            _ if self.schemas.is_connect() => {
                let object = self.changes.unwrapped(data, form == ColumnForm::Key);
                object.map(|object| object.map(Into::into)).map_err(str::to_owned)
            }
            Err(_) if form == ColumnForm::Debezium => {
                self.changes.flattened(data, None).map(|flattened| flattened.map(Into::into)).map_err(str::to_owned)
            }
            Err(reason) => Err(format!("{reason}. {PLAIN_ADVICE}")),
            Ok((key, framed)) => {
                if !self.seen_schemas.contains_key(&key) {
                    let schema = match self.schemas.get(&key) {
                        Ok(schema) => Some(schema.parsed),
                        // Records with this schema are reported later, when they are decoded.
                        Err(error) if error.is_schema_error() => None,
                        Err(error) => return Err(error.into()),
                    };
                    self.seen_schemas.insert(key, (schema, BTreeMap::new()));
                }
                let Some((Some(schema), messages)) = self.seen_schemas.get_mut(&key) else { return Ok(()) };

                let indexes = match **schema {
                    ParsedSchema::Protobuf(_) => framed.message().map(|payload| payload.indexes).unwrap_or_default(),
                    _ => &[],
                };
                if !messages.contains_key(indexes) {
                    messages.insert(indexes.to_vec(), (schema.clone(), AsJson::for_schema(schema, form, indexes)));
                }

                let Some((_, Some(as_json))) = messages.get(indexes) else { return Ok(()) };
                if matches!(as_json, AsJson::Value(preparer) if preparer.has_fields_as_columns()) {
                    self.marks.observe(framed.data);
                }
                match as_json {
                    // Only undeclared fields matter here, and an object needs no preparation to infer those.
                    AsJson::Value(preparer) if preparer.keeps_plain() && framed.data.starts_with(b"{") => {
                        Ok(Some(framed.data.into()))
                    }
                    as_json => as_json.object(schema, framed, &mut self.changes),
                }
            }
        };

        match object {
            Ok(Some(object)) => {
                self.objects.push(&object);
                let declared = self.declared.get_or_insert_default();
                // The row type is replaced only when the embedded schema changes, so merge its columns only then.
                if previous_row != Arc::as_ptr(&self.changes.row) {
                    *declared = joined_fields(declared, &self.changes.row.columns());
                }
            }
            Ok(None) => {}
            Err(reason) => self.first_error = self.first_error.take().or(Some(reason)),
        }
        Ok(())
    }

    /// Returns the combined columns of all schemas, newest first, or `None` if no schema defines columns.
    fn columns(&self, latest: Option<(SchemaKey, &ParsedSchema)>) -> Option<Fields> {
        let form = self.schemas.form();
        let mut versions: Vec<(&ParsedSchema, &[u8])> = Vec::new();
        if let Some((key, parsed)) = latest {
            let indexes = self
                .seen_schemas
                .get(&key)
                .or(self.seen_schemas.values().next_back())
                .and_then(|(_, by_indexes)| by_indexes.keys().next());
            versions.push((parsed, indexes.map_or(&[], Vec::as_slice)));
        }
        let found = self.seen_schemas.values().rev().flat_map(|(_, messages)| messages.iter().rev());
        versions.extend(found.map(|(indexes, (parsed, _))| (&**parsed, indexes.as_slice())));

        let avro_schemas = versions
            .iter()
            .filter_map(|(parsed, _)| if let ParsedSchema::Avro(schema) = parsed { Some(schema) } else { None });
        let is_wanted = |schema: &&AvroSchema| form != ColumnForm::Debezium || avro_columns(&[schema], form).is_some();
        let mut avro_schemas: Option<Vec<&AvroSchema>> = Some(avro_schemas.filter(is_wanted).collect());

        let is_protobuf = versions.iter().all(|(parsed, _)| matches!(parsed, ParsedSchema::Protobuf(_)));
        let version_columns = versions.iter().filter_map(|(parsed, indexes)| match parsed {
            // All Avro versions are merged together, at the position of the first one.
            ParsedSchema::Avro(_) => avro_columns(&avro_schemas.take()?, form),
            _ => joinable_columns(parsed, indexes, form),
        });
        let join = if is_protobuf { joined_messages } else { joined_fields };
        let joined = version_columns.chain(self.declared.clone()).reduce(|one, other| join(&one, &other))?;
        let fields = resolved_fields(&joined);

        // When JSON is mixed with another format, avoid binary columns: a JSON string would be parsed as hex.
        let json_count = versions.iter().filter(|(parsed, _)| matches!(parsed, ParsedSchema::Json(_))).count();
        let is_mixed = form != ColumnForm::Debezium && json_count > 0 && json_count < versions.len();
        let without_binary = || fields.iter().map(|field| retyped(field, without_bytes(field.data_type()))).collect();
        Some(if is_mixed { without_binary() } else { fields.clone() })
    }
}

fn without_bytes(kind: &DataType) -> DataType {
    match kind {
        DataType::Binary | DataType::FixedSizeBinary(_) => DataType::Utf8,
        kind => with_children(kind, |_, field| without_bytes(field.data_type())),
    }
}

/// A callback that receives a record's value and the header that may contain its schema ID.
pub type SampleVisitor<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), Error>;

/// Increases the fractional precision of a time, timestamp, duration or decimal type where possible. Other types are
/// unchanged.
fn finer(kind: &DataType) -> DataType {
    let next =
        |unit: &TimeUnit| if *unit < TimeUnit::Microsecond { TimeUnit::Microsecond } else { TimeUnit::Nanosecond };
    match kind {
        DataType::Timestamp(unit, zone) => DataType::Timestamp(next(unit), zone.clone()),
        DataType::Time32(unit) | DataType::Time64(unit) => DataType::Time64(next(unit)),
        // Only add scale to decimals of 18 to 36 digits. A smaller decimal more likely overflowed in its integer
        // digits. The precision grows by only two digits, because at the full 38 DuckDB would round other decimals to
        // this scale.
        DataType::Decimal128(digits @ 18..=36, scale @ ..=8) => DataType::Decimal128(digits + 2, scale + 2),
        DataType::Duration(unit) => DataType::Duration(next(unit)),
        kind => kind.clone(),
    }
}

/// Returns whether a schema's type `own` stores plain numbers in a temporal column. A finer unit would change what
/// those numbers mean.
fn has_numbers_as_times(own: &DataType, column: &DataType) -> bool {
    match column {
        DataType::Struct(all) => {
            all.iter().any(|field| has_numbers_as_times(field_of(own, field.name()), field.data_type()))
        }
        DataType::List(_) | DataType::Map(..) => has_numbers_as_times(content_of(own), content_of(column)),
        column => column.is_temporal() && own.is_numeric(),
    }
}

/// Widens `fields` until they can store every value that `for_each_value` yields. If `has_text_times` returns true, a
/// time may have more fractional digits than its schema declares.
fn widen_to_fit<E: From<Error>>(
    schemas: &Arc<ValueSchemas>,
    mut fields: Fields,
    has_text_times: impl Fn(&Fields) -> bool,
    for_each_value: impl Fn(SampleVisitor<'_>) -> Result<(), E>,
) -> Result<Fields, E> {
    // Try finer units first, then switch to `wider` permanently. `wider` can replace nanoseconds with a coarser unit,
    // so alternating between the two might never terminate.
    let mut tries_finer_units = true;
    loop {
        let new_builder = || SchemaBuilder::new(schemas, Arc::new(Schema::new(fields.clone())), SchemaOrigin::Types);
        let mut builder = new_builder();
        let mut overflows = HashSet::new();
        for_each_value(&mut |data, header| {
            builder.push_with(Some(data), header);
            if builder.size() >= PIECE {
                overflows.extend(std::mem::replace(&mut builder, new_builder()).finish()?.overflows);
            }
            Ok(())
        })?;
        overflows.extend(builder.finish()?.overflows);

        tries_finer_units =
            tries_finer_units && widened(&fields, &overflows, &finer) != fields && has_text_times(&fields);
        match widened(&fields, &overflows, if tries_finer_units { &finer } else { &wider }) {
            wider if wider == fields => return Ok(fields),
            wider => fields = wider,
        }
    }
}

impl Sample<'_> {
    /// Looks up the latest version of the topic's subject, which defines the columns even if the topic is empty.
    /// Returns whether any schema is known. With `counts_changes`, a change event's embedded schema also counts.
    ///
    /// # Errors
    /// Fails if the registry is unavailable.
    pub fn has_schema(&mut self, topic: &str, counts_changes: bool) -> Result<bool, Error> {
        self.latest = self.schemas.latest(&self.schemas.form().subject(topic))?;
        Ok(self.latest.is_some() || !self.seen_schemas.is_empty() || counts_changes && self.declared.is_some())
    }

    /// Returns the columns for a table of `rows` rows, with types wide enough for every value that `for_each_value`
    /// yields.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if there are records but none has a schema, and propagates errors from
    /// `for_each_value`.
    pub fn finish<E: From<Error>>(
        mut self,
        topic: &str,
        rows: u64,
        for_each_value: impl Fn(SampleVisitor<'_>) -> Result<(), E>,
    ) -> Result<Schema, E> {
        let schemas = self.schemas;
        let form = self.schemas.form();
        let latest = self.latest.take();
        let declared = self.columns(latest.as_ref().map(|latest| (SchemaKey::Id(latest.id), &*latest.parsed)));

        // Among JSON change events, a value that starts with a zero byte is just a corrupt record. Only report the
        // missing registry if no columns were found.
        if let Some(key) = self.seen_schemas.keys().next()
            && declared.is_none()
            && schemas.has_no_registry()
        {
            schemas.get(key).map_err(Error::from)?;
        }

        let inferred = self.objects.finish(rows, &declared.clone().unwrap_or_default());
        let observed = inferred.map_err(|error| Error::Invalid(error.0))?;
        self.marks.untyped = observed.untyped_fields;
        let fields = match declared.map(|declared| json_schema::with_observed(&declared, &observed.schema.fields)) {
            Some(row) if form == ColumnForm::Debezium => debezium::with_metadata_columns(&row),
            fields => fields.unwrap_or_default(),
        };

        if let Some(reason) = self.first_error
            && fields.is_empty()
        {
            let what = if form == ColumnForm::Key { KEY } else { VALUE };
            let message = format!("no {what} of topic {topic} has a schema that defines columns: {reason}");
            return Err(Error::Invalid(message).into());
        }

        let versions = self.seen_schemas.values().filter_map(|(schema, _)| schema.as_deref());
        // The latest version can have a smaller ID than older versions if another subject registered it first.
        let is_latest_used =
            latest.as_ref().is_some_and(|version| self.seen_schemas.contains_key(&SchemaKey::Id(version.id)));
        let used_version_count = versions.clone().count() + usize::from(is_latest_used);
        let versions = versions.chain(latest.as_ref().map(|version| &*version.parsed));
        let json_schemas: Option<Vec<_>> =
            versions.map(|parsed| if let ParsedSchema::Json(schema) = parsed { Some(schema) } else { None }).collect();
        let json_schemas = if form == ColumnForm::Value && !schemas.is_connect() { json_schemas } else { None };

        let has_text_times = |fields: &Fields| {
            let row = DataType::Struct(fields.clone());
            let mut declared_rows =
                json_schemas.iter().flatten().map(|schema| DataType::Struct(json_schema::columns(schema)));
            json_schemas.is_some() && !declared_rows.any(|declared_row| has_numbers_as_times(&declared_row, &row))
        };
        let fields = widen_to_fit(schemas, fields, has_text_times, for_each_value)?;
        Ok(Schema::new(match json_schemas {
            Some(json_schemas) => self.marks.annotate(&fields, &json_schemas, used_version_count),
            None => fields,
        }))
    }
}

/// Returns the value of the last header `name` in `row`, like [`strandline_registry::framing::id_header`].
pub fn header<'a>(headers: &'a ListArray, row: usize, name: &[u8]) -> Option<&'a [u8]> {
    if headers.value_length(row) == 0 {
        return None;
    }
    let pairs = headers.values().as_struct();
    let ends = headers.value_offsets();
    let keys = pairs.column(0).as_string::<i32>();
    let values = pairs.column(1).as_binary::<i32>();
    let at = (ends[row] as usize..ends[row + 1] as usize).rfind(|at| keys.value(*at).as_bytes() == name)?;
    values.is_valid(at).then(|| values.value(at))
}
