//! The columns of a topic whose records have schemas: those of all schemas in a sample of its records, and of the latest
//! version of its subject.
//!
//! The fields of the newest schema come first, in its order, and then those that only older ones have. Last are the fields
//! of JSON values that no schema names. The values of the sample are then read once, because some may need a wider type.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ListArray};
use arrow_schema::{DataType, Fields, Schema};
use strandline_registry::Parsed;
use strandline_registry::avro::AvroSchema;
use strandline_registry::framing::{self, SchemaKey};

use super::catalog::{Form, ValueSchemas};
use super::columns::{avro_columns, columns};
use super::connect::Changes;
use super::decoded::{KEY, VALUE};
use super::json_marks::Marks;
use super::plan::AsJson;
use super::types::{join_fields, joined_fields, retyped, widened, wider, with_children};
use super::{SchemaBuilder, debezium, json};
use crate::ScanError;
use crate::json::Inference;
use crate::scan::{INFERRED_FROM, Scan, ScanOptions};
use crate::schema::{Binary, Column, Decoding, Inferred, Shape};

/// How many bytes of a sample are kept, and how many bytes of cells are built at once to try the types.
const PIECE: usize = 32 << 20;

/// A schema of the sample, and how its values become JSON if they do.
type Found = (Arc<Parsed>, Option<AsJson>);

/// A schema if the registry has it, and what was found for each index of a Protobuf message.
type SeenSchema = (Option<Arc<Parsed>>, BTreeMap<Vec<u8>, Found>);

/// What a sample of records has.
struct Seen<'a> {
    schemas: &'a ValueSchemas,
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

impl Seen<'_> {
    fn add(&mut self, data: &[u8], header: Option<&[u8]>) -> Result<(), ScanError> {
        let (form, before) = (self.schemas.form(), Arc::as_ptr(&self.changes.row));
        let object = match framing::split(data, header) {
            Err(_) if form == Form::Debezium => {
                self.changes.flattened(data, None).map(|it| it.map(Into::into)).map_err(str::to_owned)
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
                    Parsed::Protobuf(_) => framed.message().map(|(indexes, _)| indexes).unwrap_or_default(),
                    _ => &[],
                };
                if !messages.contains_key(indexes) {
                    messages.insert(indexes.to_vec(), (schema.clone(), AsJson::of(schema, form, indexes)));
                }
                let Some((_, Some(how))) = messages.get(indexes) else { return Ok(()) };
                if matches!(how, AsJson::Value(preparer) if preparer.spreads()) {
                    self.marks.see(framed.data);
                }
                match how {
                    // Only the fields that the schema lacks count here, and those of an object need no preparation.
                    AsJson::Value(preparer) if preparer.keeps_plain() && framed.data.starts_with(b"{") => {
                        Ok(Some(framed.data.into()))
                    }
                    how => how.object(schema, framed, &mut self.changes),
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
    fn columns(&self, latest: Option<(SchemaKey, &Parsed)>) -> Option<Fields> {
        let form = self.schemas.form();
        let mut all: Vec<(&Parsed, &[u8])> = Vec::new();
        if let Some((key, parsed)) = latest {
            let own = self.found.get(&key).or(self.found.values().next_back()).and_then(|(_, it)| it.keys().next());
            all.push((parsed, own.map_or(&[], Vec::as_slice)));
        }
        let found = self.found.values().rev().flat_map(|(_, messages)| messages.iter().rev());
        all.extend(found.map(|(indexes, (parsed, _))| (&**parsed, indexes.as_slice())));
        let of_avro = all.iter().filter_map(|(parsed, _)| if let Parsed::Avro(it) = parsed { Some(it) } else { None });
        let is_wanted = |it: &&AvroSchema| form != Form::Debezium || avro_columns(&[it], form).is_some();
        let mut of_avro: Option<Vec<&AvroSchema>> = Some(of_avro.filter(is_wanted).collect());
        let is_protobuf = all.iter().all(|(parsed, _)| matches!(parsed, Parsed::Protobuf(_)));
        let each = all.iter().filter_map(|(parsed, indexes)| match parsed {
            Parsed::Avro(_) => avro_columns(&of_avro.take()?, form),
            _ => columns(parsed, indexes, form),
        });
        let fields = each.chain(self.declared.clone()).reduce(|one, other| join_fields(&one, &other, is_protobuf))?;
        // A string of JSON in a column of another language's bytes would count as hexadecimal digits.
        let of_json = all.iter().filter(|(parsed, _)| matches!(parsed, Parsed::Json(_))).count();
        let is_mixed = form != Form::Debezium && of_json > 0 && of_json < all.len();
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
pub(super) type Look<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), ScanError>;

/// Returns the same columns with types that hold all values that `each` passes on.
fn fitted(
    schemas: &Arc<ValueSchemas>,
    mut fields: Fields,
    each: impl Fn(Look<'_>) -> Result<(), ScanError>,
) -> Result<Fields, ScanError> {
    loop {
        let new = || SchemaBuilder::new(schemas, Arc::new(Schema::new(fields.clone())), Inferred::Types);
        let (mut builder, mut overflows) = (new(), HashSet::new());
        each(&mut |data, header| {
            builder.push_with(Some(data), header);
            if builder.size() >= PIECE {
                overflows.extend(std::mem::replace(&mut builder, new()).finish()?.overflows);
            }
            Ok(())
        })?;
        overflows.extend(builder.finish()?.overflows);
        match widened(&fields, &overflows, &wider) {
            wider if wider == fields => return Ok(fields),
            wider => fields = wider,
        }
    }
}

impl Scan {
    /// Returns the columns of values with schemas, from about `rows` records, or from all if it is `None`; for
    /// [`Form::Key`], the column of the key. Without any record, the schema has the fields of the topic's other records,
    /// or none.
    ///
    /// # Errors
    /// [`ScanError::Registry`]; [`ScanError::Invalid`] if there are records, and none has a schema.
    pub fn infer_schemas(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<Schema, ScanError> {
        let form = schemas.form();
        schemas.set_topic(self.topic());
        let (objects, changes) = (Inference::new(std::iter::empty()), Changes::default());
        let (found, marks) = (BTreeMap::new(), Marks::default());
        let mut seen = Seen { schemas, found, objects, changes, marks, declared: None, other: None };
        let (mut sample, mut size) = (Vec::new(), 0);
        match rows {
            None => self.look(form, &mut |data, header| seen.add(data, header))?,
            Some(rows) => self.samples(rows as u64).iter().try_for_each(|scan| {
                scan.look(form, &mut |data, header| {
                    size += data.len();
                    sample.extend((size < PIECE).then(|| (data.to_vec(), header.map(<[u8]>::to_vec))));
                    seen.add(data, header)
                })
            })?,
        }
        // The subject has the columns of a topic without records.
        let latest = schemas.latest(&form.subject(self.topic()))?;
        if latest.is_none() && seen.found.is_empty() && (rows.is_some() || seen.declared.is_none()) {
            let options = ScanOptions { read_committed: self.read_committed, ..ScanOptions::default() };
            let all = Scan::new(self.source.clone(), options)?.samples(INFERRED_FROM as u64);
            all.iter().try_for_each(|scan| scan.look(form, &mut |data, header| seen.add(data, header)))?;
        }
        let declared = seen.columns(latest.as_ref().map(|latest| (SchemaKey::Id(latest.id), &*latest.parsed)));
        // Among changes in JSON, a value that begins with 0 is only a damaged record.
        if let Some(key) = seen.found.keys().next().filter(|_| declared.is_none() && schemas.is_nowhere()) {
            schemas.get(key)?;
        }
        seen.marks.untyped = seen.objects.others_as_text(&declared.clone().unwrap_or_default());
        let observed = seen.objects.finish().map_err(ScanError::Invalid)?.fields;
        let fields = match declared.map(|declared| json::with_observed(&declared, &observed)) {
            Some(row) if form == Form::Debezium => debezium::with_own(&row),
            fields => fields.unwrap_or_default(),
        };
        if let Some(reason) = seen.other.filter(|_| fields.is_empty()) {
            let (topic, what) = (self.topic(), if form == Form::Key { KEY } else { VALUE });
            return Err(ScanError::Invalid(format!(
                "no {what} of topic {topic} has a schema that gives columns: {reason}"
            )));
        }
        let fields = fitted(schemas, fields, |look| match rows {
            None => self.look(form, look),
            Some(_) => sample.iter().try_for_each(|(data, header)| look(data, header.as_deref())),
        })?;
        let all = seen
            .found
            .values()
            .filter_map(|(schema, _)| schema.as_deref())
            .chain(latest.as_ref().map(|it| &*it.parsed));
        let of_json: Option<Vec<_>> = all.map(|it| if let Parsed::Json(it) = it { Some(it) } else { None }).collect();
        Ok(Schema::new(match of_json.filter(|_| form == Form::Value) {
            Some(of_json) => seen.marks.put(&fields, &of_json),
            None => fields,
        }))
    }

    /// Returns the type of the column of keys, from about `rows` records, or from all if it is `None`; null if no record
    /// has a key.
    ///
    /// # Errors
    /// The errors of [`Scan::infer_schemas`].
    pub fn infer_key(&self, schemas: &Arc<ValueSchemas>, rows: Option<usize>) -> Result<DataType, ScanError> {
        let schema = self.infer_schemas(schemas, rows)?;
        Ok(schema.fields().first().map_or(DataType::Null, |key| key.data_type().clone()))
    }

    /// Looks at the records of this scan.
    pub(super) fn look(&self, form: Form, look: Look<'_>) -> Result<(), ScanError> {
        let shown = if form == Form::Key { Column::Key } else { Column::Value };
        let shape = Shape {
            columns: [shown, Column::Headers].map(|column| (column.name().to_owned(), column)).into(),
            json: None,
            schemas: None,
            key_schemas: None,
            inferred: Inferred::No,
            key: Decoding::Binary,
            value: Decoding::Binary,
            binary: Binary::View,
            ..self.shape().clone()
        };
        let mut reader = self.with_shape(shape)?.reader();
        while let Some(batch) = reader.next_batch()? {
            let (data, headers) = (batch.column(0).as_binary_view(), batch.column(1).as_list::<i32>());
            for row in (0..batch.num_rows()).filter(|row| data.is_valid(*row)) {
                look(data.value(row), header(headers, row, form.header()))?;
            }
        }
        Ok(())
    }
}

/// Returns the header that has the id of a schema.
pub(super) fn header<'a>(headers: &'a ListArray, row: usize, name: &[u8]) -> Option<&'a [u8]> {
    if headers.value_length(row) == 0 {
        return None;
    }
    let (pairs, ends) = (headers.values().as_struct(), headers.value_offsets());
    let (keys, values) = (pairs.column(0).as_string::<i32>(), pairs.column(1).as_binary::<i32>());
    let at = (ends[row] as usize..ends[row + 1] as usize).find(|at| keys.value(*at).as_bytes() == name)?;
    values.is_valid(at).then(|| values.value(at))
}
