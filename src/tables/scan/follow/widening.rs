//! Widens the columns of a tailed topic as its schema evolves, for example when an `int` becomes a `long`.
//!
//! A field that appears later is added, and a JSON field that has only been null gets the type of its first values.
//!
//! A column is widened to the common supertype of its current type and the new values' type. If the types conflict, the
//! column keeps its type, so that one outlier is reported as an error instead of turning all later numbers into
//! strings. The exception is a property whose type was inferred from dicts: it follows every schema change, because its
//! initial type was never declared.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow_schema::{DataType, FieldRef, Fields, Schema};
use strandline_client::consumer::FetchedBatch;
use strandline_codecs::KEY;
use strandline_codecs::catalog::ValueSchemas;
use strandline_codecs::infer::{Sample, SampleVisitor};
use strandline_codecs::json_schema::{is_inferred, settles};
use strandline_columns::MANY_FIELDS;
use strandline_columns::join::joined;
use strandline_columns::types::{content_of, field_of, list, map, map_types, retyped, with_children};

use super::TopicTailReader;
use crate::rows::DecodedArrowRows;
use crate::schema::{DecodeErrorPolicy, KeySchemas, ScanSchema, SchemaOrigin};
use crate::{ScanError, json_keys};

impl TopicTailReader {
    /// Widens the columns if the `decoded` rows require it. Returns whether any column changed.
    pub(super) fn widen(&mut self, decoded: &DecodedArrowRows) -> Result<bool, ScanError> {
        let has_new_fields = !decoded.notices.left_out.is_empty();
        let has_first_values = self.scan_schema.has_first_values(&decoded.batch);
        if !decoded.has_misfits && !has_new_fields && !has_first_values {
            return Ok(false);
        }

        let mut scan_schema = self.scan_schema.clone();
        if let (Some(schemas), Some(json)) = (&scan_schema.schemas, &mut scan_schema.json) {
            let collected_fields = self.collected_fields(schemas);
            let wider = |known: &FieldRef| match collected_fields.find(known.name()) {
                // In JSON, a single value can require the wider type. Unless the error policy is to raise, let the
                // policy handle that value.
                Some((_, collected))
                    if scan_schema.on_error == DecodeErrorPolicy::Raise
                        || is_inferred(known)
                        || !settles(collected) =>
                {
                    widened_field(known, collected)
                }
                _ => known.clone(),
            };
            *json = Arc::new(Schema::new(json.fields().iter().map(wider).collect::<Fields>()));
        }

        if let Some(KeySchemas { schemas, column_type }) = &mut scan_schema.key_schemas {
            *column_type =
                widened_type(column_type, field_of(&DataType::Struct(self.collected_fields(schemas)), KEY), false);
        }

        if has_new_fields || has_first_values {
            scan_schema = self.with_new_fields(scan_schema)?;
        }

        if let Some(name) = self.scan_schema.displaced_column(&scan_schema) {
            return Err(ScanError::Invalid(format!(
                "column {name:?} of topic {} has come from the record so far, but a value now has a field with that \
                 name: pass a schema, or select \"record:NAME\" or \"value.NAME\" in columns=",
                self.topic
            )));
        }

        self.schema = scan_schema.schema();
        Ok(std::mem::replace(&mut self.scan_schema, scan_schema) != self.scan_schema)
    }

    /// Adds the fields that the buffered rows contain for the first time.
    fn with_new_fields(&self, mut scan_schema: ScanSchema) -> Result<ScanSchema, ScanError> {
        if let Some(known) = &mut scan_schema.key_json {
            let keys = || self.buffer.batches.iter().flat_map(FetchedBatch::records).filter_map(|record| record.key);
            let payloads = |_, visit: SampleVisitor<'_>| Ok(keys().try_for_each(|key| visit(key, None))?);
            *known = extended_fields(known, &json_keys::infer_from(&payloads, &scan_schema.date_fields)?);
        }

        let Some(known) = scan_schema.json.clone().filter(|_| scan_schema.inferred != SchemaOrigin::No) else {
            return Ok(scan_schema);
        };
        let found = match &scan_schema.schemas {
            Some(schemas) => self.collected_fields(schemas),
            None => self.buffered_json_fields()?.fields,
        };
        Ok(scan_schema.widened(Schema::new(extended_fields(known.fields(), &found))))
    }

    /// Returns the fields that a scan would infer from the buffered rows. Inference errors are ignored here, because
    /// decoding the rows reports them.
    fn collected_fields(&self, schemas: &Arc<ValueSchemas>) -> Fields {
        let each = |visit: SampleVisitor<'_>| {
            let records = self.buffer.batches.iter().flat_map(FetchedBatch::records);
            records
                .filter_map(|record| schemas.payload(&record))
                .try_for_each(|payload| visit(payload.data, payload.id_header))
        };
        let mut sample = Sample::new(schemas);
        let found =
            each(&mut |data, header| sample.add(data, header)).and_then(|()| sample.finish(&self.topic, 0, each));
        found.map(|schema| schema.fields).unwrap_or_default()
    }
}

/// Returns the `known` fields, followed by those that only `found` has. The number of fields is limited, because objects
/// whose field names are data would otherwise add columns forever.
fn extended_fields(known: &Fields, found: &Fields) -> Fields {
    let found_by_name: HashMap<&String, &FieldRef> = found.iter().map(|field| (field.name(), field)).collect();
    let extended = known.iter().map(|field| match found_by_name.get(field.name()) {
        Some(found) => retyped(field, extended_type(field.data_type(), found.data_type())),
        None => field.clone(),
    });

    let known_names: HashSet<&String> = known.iter().map(|field| field.name()).collect();
    let added = found.iter().filter(|field| !known_names.contains(field.name()));
    extended.chain(added.take(MANY_FIELDS.saturating_sub(known.len())).cloned()).collect()
}

fn extended_type(known: &DataType, found: &DataType) -> DataType {
    match (known, found) {
        (DataType::Null, _) => found.clone(),
        (DataType::Struct(known), DataType::Struct(found)) => DataType::Struct(extended_fields(known, found)),
        (DataType::List(item), DataType::List(found)) => {
            DataType::List(retyped(item, extended_type(item.data_type(), found.data_type())))
        }
        _ => known.clone(),
    }
}

/// Widens the field `known` to accommodate `found`, following the rules in the module documentation.
fn widened_field(known: &FieldRef, found: &FieldRef) -> FieldRef {
    match joined(known.data_type(), found.data_type()) {
        // Use the newer field, whose metadata marks which strings contain JSON.
        both if is_inferred(known) && both != *known.data_type() => retyped(found, both),
        _ => retyped(known, widened_type(known.data_type(), found.data_type(), settles(known))),
    }
}

/// Widens `known` to accommodate `found`, ignoring new fields and conflicting types. If `is_settled` is set, null-typed
/// parts are left unchanged, because they are already returned as text.
fn widened_type(known: &DataType, found: &DataType, is_settled: bool) -> DataType {
    let content = || widened_type(content_of(known), content_of(found), is_settled);
    match (known, map_types(known)) {
        (DataType::Null, _) => {
            if is_settled {
                DataType::Null
            } else {
                found.clone()
            }
        }
        (DataType::Struct(_), _) => {
            with_children(known, |_, field| widened_type(field.data_type(), field_of(found, field.name()), is_settled))
        }
        (DataType::List(_), _) => list(content()),
        (_, Some(entries)) => map(entries.key.clone(), content()),
        // `joined` falls back to text for conflicting types, in which case the known type is kept.
        _ => Some(joined(known, found)).filter(|both| *both != DataType::Utf8).unwrap_or_else(|| known.clone()),
    }
}
