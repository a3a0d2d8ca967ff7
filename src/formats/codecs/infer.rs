//! The columns of a topic whose records have schemas: those of all schemas in a sample of its records, and of the latest
//! version of its subject.
//!
//! The fields of the newest schema come first, in its order, and then those that only older ones have. Last are the fields
//! of JSON values that no schema names. The values of the sample are then read once, because some may need a wider type.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ListArray};
use arrow_schema::{DataType, Fields, Schema, TimeUnit};
use strandline_registry::ParsedSchema;
use strandline_registry::avro::AvroSchema;
use strandline_registry::framing::{self, SchemaKey};

use crate::Error;
use crate::catalog::{ColumnForm, ValueSchemas};
use crate::columns::{avro_columns, joinable_columns, resolved_fields};
use crate::debezium::connect::Changes;
use crate::decoded::{KEY, VALUE};
use crate::json_schema::annotations::Marks;
use crate::plan::AsJson;
use crate::{SchemaBuilder, debezium, json_schema};
use strandline_columns::join::{joined_fields, joined_messages};
use strandline_columns::types::{content_of, field_of, retyped, widened, wider, with_children};
use strandline_columns::{Inference, SchemaOrigin};
use strandline_registry::client::RegisteredSchema;

/// How many bytes of a sample are kept, and how many bytes of cells are built at once to try the types.
pub const PIECE: usize = 32 << 20;

/// A schema of the sample, and how its values become JSON if they do.
type Found = (Arc<ParsedSchema>, Option<AsJson>);

/// A schema if the registry has it, and what was found for each index of a Protobuf message.
type SeenSchema = (Option<Arc<ParsedSchema>>, BTreeMap<Vec<u8>, Found>);

/// What a sample of records has.
pub struct Sample<'a> {
    schemas: &'a Arc<ValueSchemas>,
    latest: Option<RegisteredSchema>,
    /// The schemas that the registry has, with the indexes of Protobuf messages.
    found: BTreeMap<SchemaKey, SeenSchema>,
    /// The fields of values in JSON.
    objects: Inference,
    changes: Changes,
    marks: Marks,
    /// The fields that schemas beside the payloads of changes declare; `None` if there was no change in JSON.
    declared: Option<Fields>,
    /// Why a record has no schema.
    other: Option<String>,
}

impl<'a> Sample<'a> {
    /// Creates an empty sample.
    pub fn new(schemas: &'a Arc<ValueSchemas>) -> Sample<'a> {
        let (found, objects, changes, marks) = Default::default();
        Sample { schemas, latest: None, found, objects, changes, marks, declared: None, other: None }
    }

    /// Adds the value of a record, with the header that may have the id of its schema.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn add(&mut self, data: &[u8], header: Option<&[u8]>) -> Result<(), Error> {
        let (form, before) = (self.schemas.form(), Arc::as_ptr(&self.changes.row));
        let object = match framing::split(data, header) {
            Err(_) if form == ColumnForm::Debezium => {
                self.changes.flattened(data, None).map(|flattened| flattened.map(Into::into)).map_err(str::to_owned)
            }
            Err(reason) => Err(reason.to_owned()),
            Ok((key, framed)) => {
                if !self.found.contains_key(&key) {
                    let schema = match self.schemas.get(&key) {
                        Ok(schema) => Some(schema.parsed),
                        // Its records are reported when they are read.
                        Err(error) if error.is_of_schema() => None,
                        Err(error) => return Err(error.into()),
                    };
                    self.found.insert(key, (schema, BTreeMap::new()));
                }
                let Some((Some(schema), messages)) = self.found.get_mut(&key) else { return Ok(()) };
                let indexes = match **schema {
                    ParsedSchema::Protobuf(_) => framed.message().map(|(indexes, _)| indexes).unwrap_or_default(),
                    _ => &[],
                };
                if !messages.contains_key(indexes) {
                    messages.insert(indexes.to_vec(), (schema.clone(), AsJson::of(schema, form, indexes)));
                }
                let Some((_, Some(as_json))) = messages.get(indexes) else { return Ok(()) };
                if matches!(as_json, AsJson::Value(preparer) if preparer.spreads()) {
                    self.marks.see(framed.data);
                }
                match as_json {
                    // Only the fields that the schema lacks count here, and those of an object need no preparation.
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
                if before != Arc::as_ptr(&self.changes.row) {
                    *declared = joined_fields(declared, &self.changes.row.columns());
                }
            }
            Ok(None) => {}
            Err(reason) => self.other = self.other.take().or(Some(reason)),
        }
        Ok(())
    }

    /// Returns the columns of all schemas, the newest first; `None` if none gives any.
    fn columns(&self, latest: Option<(SchemaKey, &ParsedSchema)>) -> Option<Fields> {
        let form = self.schemas.form();
        let mut all: Vec<(&ParsedSchema, &[u8])> = Vec::new();
        if let Some((key, parsed)) = latest {
            let own = self
                .found
                .get(&key)
                .or(self.found.values().next_back())
                .and_then(|(_, by_indexes)| by_indexes.keys().next());
            all.push((parsed, own.map_or(&[], Vec::as_slice)));
        }
        let found = self.found.values().rev().flat_map(|(_, messages)| messages.iter().rev());
        all.extend(found.map(|(indexes, (parsed, _))| (&**parsed, indexes.as_slice())));
        let of_avro = all
            .iter()
            .filter_map(|(parsed, _)| if let ParsedSchema::Avro(schema) = parsed { Some(schema) } else { None });
        let is_wanted = |schema: &&AvroSchema| form != ColumnForm::Debezium || avro_columns(&[schema], form).is_some();
        let mut of_avro: Option<Vec<&AvroSchema>> = Some(of_avro.filter(is_wanted).collect());
        let is_protobuf = all.iter().all(|(parsed, _)| matches!(parsed, ParsedSchema::Protobuf(_)));
        let each = all.iter().filter_map(|(parsed, indexes)| match parsed {
            ParsedSchema::Avro(_) => avro_columns(&of_avro.take()?, form),
            _ => joinable_columns(parsed, indexes, form),
        });
        let join = if is_protobuf { joined_messages } else { joined_fields };
        let fields = resolved_fields(&each.chain(self.declared.clone()).reduce(|one, other| join(&one, &other))?);
        // A string of JSON in a column of another language's bytes would count as hexadecimal digits.
        let of_json = all.iter().filter(|(parsed, _)| matches!(parsed, ParsedSchema::Json(_))).count();
        let is_mixed = form != ColumnForm::Debezium && of_json > 0 && of_json < all.len();
        let texts = || fields.iter().map(|field| retyped(field, without_bytes(field.data_type()))).collect();
        Some(if is_mixed { texts() } else { fields.clone() })
    }
}

fn without_bytes(kind: &DataType) -> DataType {
    match kind {
        DataType::Binary | DataType::FixedSizeBinary(_) => DataType::Utf8,
        kind => with_children(kind, |_, field| without_bytes(field.data_type())),
    }
}

/// Gets the value of a record, and the header that may have the id of its schema.
pub type SampleVisitor<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), Error>;

/// Returns a type of times or decimals with more digits after the point, and any other type as it is.
fn finer(kind: &DataType) -> DataType {
    let next =
        |unit: &TimeUnit| if *unit < TimeUnit::Microsecond { TimeUnit::Microsecond } else { TimeUnit::Nanosecond };
    match kind {
        DataType::Timestamp(unit, zone) => DataType::Timestamp(next(unit), zone.clone()),
        DataType::Time32(unit) | DataType::Time64(unit) => DataType::Time64(next(unit)),
        // A decimal with fewer digits more likely lacks them before the point. With all 38, DuckDB would round other
        // decimals to its scale.
        DataType::Decimal128(digits @ 18..=36, scale @ ..=8) => DataType::Decimal128(digits + 2, scale + 2),
        DataType::Duration(unit) => DataType::Duration(next(unit)),
        kind => kind.clone(),
    }
}

/// Returns whether one schema has numbers for a column of times. They would mean other times in a finer unit.
fn has_numbers_as_times(own: &DataType, column: &DataType) -> bool {
    match column {
        DataType::Struct(all) => {
            all.iter().any(|field| has_numbers_as_times(field_of(own, field.name()), field.data_type()))
        }
        DataType::List(_) | DataType::Map(..) => has_numbers_as_times(content_of(own), content_of(column)),
        column => column.is_temporal() && own.is_numeric(),
    }
}

/// Returns the same columns with types that hold all values that `each` passes on. If `has_text_times` returns true, a
/// time may have more digits than its schema says.
fn widen_to_fit<E: From<Error>>(
    schemas: &Arc<ValueSchemas>,
    mut fields: Fields,
    has_text_times: impl Fn(&Fields) -> bool,
    each: impl Fn(SampleVisitor<'_>) -> Result<(), E>,
) -> Result<Fields, E> {
    // `wider` leads back from nanoseconds, so the finer units are tried first and only once.
    let mut refines = true;
    loop {
        let new = || SchemaBuilder::new(schemas, Arc::new(Schema::new(fields.clone())), SchemaOrigin::Types);
        let (mut builder, mut overflows) = (new(), HashSet::new());
        each(&mut |data, header| {
            builder.push_with(Some(data), header);
            if builder.size() >= PIECE {
                overflows.extend(std::mem::replace(&mut builder, new()).finish()?.overflows);
            }
            Ok(())
        })?;
        overflows.extend(builder.finish()?.overflows);
        refines = refines && widened(&fields, &overflows, &finer) != fields && has_text_times(&fields);
        match widened(&fields, &overflows, if refines { &finer } else { &wider }) {
            wider if wider == fields => return Ok(fields),
            wider => fields = wider,
        }
    }
}

impl Sample<'_> {
    /// Looks up the latest version of a topic's subject, which has the columns of a topic without records. Returns whether
    /// a schema is known; with `counts_changes`, also one beside the payload of a change.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn has_schema(&mut self, topic: &str, counts_changes: bool) -> Result<bool, Error> {
        self.latest = self.schemas.latest(&self.schemas.form().subject(topic))?;
        Ok(self.latest.is_some() || !self.found.is_empty() || counts_changes && self.declared.is_some())
    }

    /// Returns the columns for a table of this many rows. Their types hold all values that `each` passes on.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there are records, and none has a schema; the errors of `each`.
    pub fn finish<E: From<Error>>(
        mut self,
        (topic, rows): (&str, u64),
        each: impl Fn(SampleVisitor<'_>) -> Result<(), E>,
    ) -> Result<Schema, E> {
        let (schemas, form, latest) = (self.schemas, self.schemas.form(), self.latest.take());
        let declared = self.columns(latest.as_ref().map(|latest| (SchemaKey::Id(latest.id), &*latest.parsed)));
        // Among changes in JSON, a value that begins with 0 is only a damaged record.
        if let Some(key) = self.found.keys().next().filter(|_| declared.is_none() && schemas.is_nowhere()) {
            schemas.get(key).map_err(Error::from)?;
        }
        let observed;
        (observed, self.marks.untyped) =
            self.objects.finish(rows, &declared.clone().unwrap_or_default()).map_err(Error::Invalid)?;
        let fields = match declared.map(|declared| json_schema::with_observed(&declared, &observed.fields)) {
            Some(row) if form == ColumnForm::Debezium => debezium::with_own(&row),
            fields => fields.unwrap_or_default(),
        };
        if let Some(reason) = self.other.filter(|_| fields.is_empty()) {
            let what = if form == ColumnForm::Key { KEY } else { VALUE };
            return Err(Error::Invalid(format!(
                "no {what} of topic {topic} has a schema that defines columns: {reason}"
            ))
            .into());
        }
        let all = self.found.values().filter_map(|(schema, _)| schema.as_deref());
        // The latest version has a smaller id than older ones if another subject has registered it first.
        let is_latest_used = latest.as_ref().is_some_and(|version| self.found.contains_key(&SchemaKey::Id(version.id)));
        let used = all.clone().count() + usize::from(is_latest_used);
        let all = all.chain(latest.as_ref().map(|version| &*version.parsed));
        let of_json: Option<Vec<_>> = all
            .map(
                |parsed_schema| {
                    if let ParsedSchema::Json(parsed_schema) = parsed_schema { Some(parsed_schema) } else { None }
                },
            )
            .collect();
        let of_json = of_json.filter(|_| form == ColumnForm::Value);
        let has_text_times = |fields: &Fields| {
            let row = DataType::Struct(fields.clone());
            let mut each = of_json.iter().flatten().map(|schema| DataType::Struct(json_schema::columns(schema)));
            of_json.is_some() && !each.any(|own| has_numbers_as_times(&own, &row))
        };
        let fields = widen_to_fit(schemas, fields, has_text_times, each)?;
        Ok(Schema::new(match of_json {
            Some(of_json) => self.marks.put(&fields, &of_json, used),
            None => fields,
        }))
    }
}

/// Returns the header that has the id of a schema.
pub fn header<'a>(headers: &'a ListArray, row: usize, name: &[u8]) -> Option<&'a [u8]> {
    if headers.value_length(row) == 0 {
        return None;
    }
    let (pairs, ends) = (headers.values().as_struct(), headers.value_offsets());
    let (keys, values) = (pairs.column(0).as_string::<i32>(), pairs.column(1).as_binary::<i32>());
    let at = (ends[row] as usize..ends[row + 1] as usize).find(|at| keys.value(*at).as_bytes() == name)?;
    values.is_valid(at).then(|| values.value(at))
}
