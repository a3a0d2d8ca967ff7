//! Widens the columns of a tailed topic as its schema evolves, for example when an `int` becomes a `long`.
//!
//! A column is widened to the common supertype of its current type and the new values' type. If the types conflict, the
//! column keeps its type, so that one outlier is reported as an error instead of turning all later numbers into
//! strings. The exception is a property whose type was inferred from dicts: it follows every schema change, because its
//! initial type was never declared.

use std::sync::Arc;

use arrow_schema::{DataType, FieldRef, Fields, Schema};
use strandline_client::consumer::FetchedBatch;
use strandline_codecs::KEY;
use strandline_codecs::catalog::ValueSchemas;
use strandline_codecs::infer::{Sample, SampleVisitor};
use strandline_codecs::json_schema::{is_inferred, settles};
use strandline_columns::join::joined;
use strandline_columns::types::{content_of, field_of, list, map, map_types, retyped, with_children};

use super::TopicTailReader;
use crate::rows::DecodedArrowRows;
use crate::schema::{DecodeErrorPolicy, KeySchemas};

impl TopicTailReader {
    /// Widens the columns if the `decoded` rows require it. Returns whether any type changed.
    pub(super) fn widen(&mut self, decoded: &DecodedArrowRows) -> bool {
        let mut inferred =
            self.scan_schema.json.iter().flat_map(|json| json.fields()).filter(|field| is_inferred(field));
        // Widening can help only if a value did not match its type, or an inferred column omitted a nested field.
        let lacks_part = |field: &FieldRef| decoded.notices.left_out.keys().any(|path| path.starts_with(field.name()));
        if !decoded.has_misfits && !inferred.any(lacks_part) {
            return false;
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

        self.schema = scan_schema.schema();
        std::mem::replace(&mut self.scan_schema, scan_schema) != self.scan_schema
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
