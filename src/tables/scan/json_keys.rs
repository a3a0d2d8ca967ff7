//! Decodes JSON object keys into a single struct column.

use std::sync::Arc;

use arrow_array::{ArrayRef, StructArray};
use arrow_buffer::NullBufferBuilder;
use arrow_schema::{Field, Fields, Schema};
use strandline_codecs::catalog::ColumnForm;
use strandline_columns::{DateFields, Inference, JsonBuilder, MismatchReason, SchemaOrigin, settled};

use super::ScanError;
use super::decode_failures::{DecodeFailures, DecodeWarnings};
use super::sample::Payloads;
use super::scan::{INFERRED_FROM, TopicScan};

impl TopicScan {
    /// Infers the fields of JSON keys from about `rows` records, or from all records if `rows` is `None`. If the scan
    /// has no JSON keys, the fields are inferred from the rest of the topic. A field that never has a value is typed as
    /// a string.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for too many fields, and the errors of
    /// [`ScanReader::next_batch`](super::ScanReader::next_batch).
    pub fn infer_json_key(&self, rows: Option<usize>) -> Result<Fields, ScanError> {
        let own = infer(&self.sample_or_all(rows), &self.scan_schema.date_fields)?;
        if own.is_empty() {
            infer(&self.whole_topic()?.sample(INFERRED_FROM as u64), &self.scan_schema.date_fields)
        } else {
            Ok(own)
        }
    }
}

fn infer(scan: &TopicScan, date_fields: &DateFields) -> Result<Fields, ScanError> {
    infer_from(&|form, visitor| scan.for_each_payload(form, visitor), date_fields)
}

/// Infers the fields of the JSON keys in `payloads`.
pub(super) fn infer_from(payloads: Payloads<'_>, date_fields: &DateFields) -> Result<Fields, ScanError> {
    let mut inference = Inference::default().parsing_dates(date_fields.clone());
    payloads(ColumnForm::Key, &mut |key, _| {
        inference.push(key);
        Ok(())
    })?;
    let schema = inference.finish(0, &Fields::empty())?.schema;
    Ok(schema.fields().iter().map(|field| Field::new(field.name(), settled(field.data_type()), true)).collect())
}

/// Builds a struct column from JSON keys.
pub(super) struct JsonKeyColumnBuilder {
    fields: Fields,
    json: JsonBuilder,
    nulls: NullBufferBuilder,
}

/// A finished column of JSON keys.
pub(super) struct DecodedJsonKeys {
    pub(super) array: ArrayRef,
    /// Whether any valid key failed to match its inferred type.
    pub(super) has_misfits: bool,
}

impl JsonKeyColumnBuilder {
    pub(super) fn new(fields: &Fields) -> JsonKeyColumnBuilder {
        let json = JsonBuilder::new(&Arc::new(Schema::new(fields.clone())), SchemaOrigin::Fields);
        JsonKeyColumnBuilder { fields: fields.clone(), json, nulls: NullBufferBuilder::new(0) }
    }

    pub(super) fn push(&mut self, key: Option<&[u8]>) {
        self.json.push(key);
        self.nulls.append(key.is_some());
    }

    /// See [`JsonBuilder::has_loose_values`].
    pub(super) fn has_loose_values(&self) -> bool {
        self.json.has_loose_values()
    }

    pub(super) fn finish(
        mut self,
        problems: &mut DecodeFailures,
        notices: &mut DecodeWarnings,
    ) -> Result<DecodedJsonKeys, ScanError> {
        let decoded = self.json.finish()?;
        let mut has_misfits = false;
        for bad in &decoded.bad_values {
            match &bad.reason {
                MismatchReason::Field(misfit) => has_misfits |= !misfit.is_unreadable,
                MismatchReason::Value(_) => self.nulls.set_bit(bad.row, false),
            }
        }
        problems.add_invalid_cells("key", "json", decoded.bad_values);
        notices.left_out.extend(decoded.omitted_fields.into_iter().map(|(name, count)| (format!("key.{name}"), count)));
        let rows = self.nulls.len();
        let keys = StructArray::try_new_with_length(self.fields, decoded.columns, self.nulls.finish(), rows)?;
        Ok(DecodedJsonKeys { array: Arc::new(keys), has_misfits })
    }
}
