//! Format detection (`auto`) for keys and values. The first rule that holds for a sample determines the format.
//!
//! | format | condition |
//! |---|---|
//! | `schema` | the registry knows every schema ID, and every payload decodes (not checked if the reader tolerates errors) |
//! | `json` | every payload is a JSON object |
//! | `text` | every payload is printable UTF-8, including tabs and line breaks |
//! | `binary` | no other rule holds, or the topic has no payloads |
//!
//! Nulls are ignored. If the scan is empty or contains only nulls, the whole topic is sampled instead.

use std::collections::HashSet;
use std::sync::Arc;

use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_columns::{data, lists};
use strandline_json::raw;
use strandline_registry::framing::{self, SchemaKey};

use super::ScanError;
use super::scan::{INFERRED_FROM, ScanOptions, TopicScan};
use super::schema::{DecodeErrorPolicy, KeySchemas, PrimitiveSerdeFormat, ScanColumn, ScanSchema, SchemaOrigin};

/// Returns the schemas for one topic's keys or values, or `None` if there is no registry. A call may have to read a
/// topic, so it is made only for records that carry a schema ID.
pub type SchemaLookup = Arc<dyn Fn(ColumnForm) -> Result<Option<Arc<ValueSchemas>>, ScanError> + Send + Sync>;

/// A format that `auto` can choose.
#[derive(Debug, Clone)]
pub enum DetectedPayloadFormat {
    /// Payloads encoded with these schemas.
    Schema(Arc<ValueSchemas>),
    /// JSON objects.
    Json,
    /// Text.
    Text,
    /// Bytes.
    Binary,
}

impl DetectedPayloadFormat {
    /// Returns the user-facing name of the format.
    pub fn name(&self) -> &'static str {
        match self {
            DetectedPayloadFormat::Schema(_) => "schema",
            DetectedPayloadFormat::Json => "json",
            DetectedPayloadFormat::Text => "text",
            DetectedPayloadFormat::Binary => "binary",
        }
    }
}

/// Returns the bytes as text if they are printable UTF-8.
pub fn printable(bytes: &[u8]) -> Option<&str> {
    let is_printable = |letter: char| !letter.is_control() || matches!(letter, '\t' | '\n' | '\r');
    str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable))
}

/// Tracks which formats are consistent with the keys or values seen so far.
#[derive(Default)]
struct PayloadFormatDetector {
    has_data: bool,
    ids: HashSet<SchemaKey>,
    lacks_ids: bool,
    lacks_objects: bool,
    lacks_text: bool,
}

impl PayloadFormatDetector {
    fn add(&mut self, data: &[u8], header: Option<&[u8]>) {
        self.has_data = true;
        match framing::split(data, header) {
            Ok((id, _)) if !self.lacks_ids => drop(self.ids.insert(id)),
            _ => self.lacks_ids = true,
        }
        self.lacks_objects = self.lacks_objects || !is_object(data);
        self.lacks_text = self.lacks_text || printable(data).is_none();
    }

    /// Returns the format for data without a schema.
    fn plain_format(&self) -> DetectedPayloadFormat {
        match self {
            PayloadFormatDetector { has_data: false, .. } => DetectedPayloadFormat::Binary,
            PayloadFormatDetector { lacks_objects: false, .. } => DetectedPayloadFormat::Json,
            PayloadFormatDetector { lacks_text: false, .. } => DetectedPayloadFormat::Text,
            _ => DetectedPayloadFormat::Binary,
        }
    }
}

fn is_object(json: &[u8]) -> bool {
    json.trim_ascii_start().starts_with(b"{") && raw::is_json(json)
}

/// Returns whether the registry contains a schema with this ID.
fn is_known(schemas: &ValueSchemas, id: &SchemaKey) -> Result<bool, ScanError> {
    match schemas.get(id) {
        Ok(_) => Ok(true),
        Err(error) if error.is_schema_error() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The parts of a record whose format is detected automatically.
#[derive(Debug, Clone, Copy)]
pub struct DetectedParts {
    /// Whether the format of the keys is detected.
    pub keys: bool,
    /// Whether the format of the values is detected.
    pub values: bool,
}

impl TopicScan {
    /// Detects the format of the keys ([`ColumnForm::Key`]) or the values from about `rows` records, or from all
    /// records if `rows` is `None`.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](super::ScanReader::next_batch), and errors from an unavailable
    /// registry.
    pub fn format(
        &self,
        form: ColumnForm,
        catalog: &SchemaLookup,
        rows: Option<usize>,
    ) -> Result<DetectedPayloadFormat, ScanError> {
        let mut surveyed = self.clone();
        let mut found = self.sample_or_all(rows).survey_payloads(form)?;
        // The scanned range has nothing to inspect, so sample the rest of the topic.
        if !found.has_data {
            surveyed = self.whole_topic()?;
            found = surveyed.sample(INFERRED_FROM as u64).survey_payloads(form)?;
        }
        if !found.has_data || found.lacks_ids {
            return Ok(found.plain_format());
        }

        let Some(schemas) = catalog(form)? else { return Ok(found.plain_format()) };
        schemas.set_topic(self.topic());
        for (index, id) in found.ids.iter().enumerate() {
            // Prefetch only after the first ID is confirmed: one request rules out most data that merely resembles
            // schema IDs.
            if index == 1 {
                schemas.prefetch(found.ids.iter().copied())?;
            }
            if !is_known(&schemas, id)? {
                return Ok(found.plain_format());
            }
        }

        // Unrelated bytes, such as the int64 16777216, can start with a valid schema ID.
        let is_usable = self.scan_schema.on_error != DecodeErrorPolicy::Raise || surveyed.sample_decodes(&schemas)?;
        Ok(if is_usable { DetectedPayloadFormat::Schema(schemas) } else { found.plain_format() })
    }

    /// Passes every key or value of this scan to a format detector.
    fn survey_payloads(&self, form: ColumnForm) -> Result<PayloadFormatDetector, ScanError> {
        let mut detector = PayloadFormatDetector::default();
        self.for_each_payload(form, &mut |data, header| {
            detector.add(data, header);
            Ok(())
        })?;
        Ok(detector)
    }

    /// Returns whether the keys or the values of a sample can be decoded with their schemas.
    fn sample_decodes(&self, schemas: &Arc<ValueSchemas>) -> Result<bool, ScanError> {
        let rows = Some(INFERRED_FROM);
        let scan_schema = match schemas.form() {
            ColumnForm::Key => {
                let key_schemas =
                    Some(KeySchemas { schemas: schemas.clone(), column_type: self.infer_key(schemas, rows)? });
                ScanSchema { key_schemas, ..ScanSchema::from_columns(&[ScanColumn::Key]) }
            }
            ColumnForm::Value | ColumnForm::Debezium => {
                let json = Some(Arc::new(self.infer_schemas(schemas, rows)?));
                let scan_schema = ScanSchema {
                    json,
                    schemas: Some(schemas.clone()),
                    inferred: SchemaOrigin::Fields,
                    ..ScanSchema::default()
                };
                scan_schema.choose(None)?
            }
        };
        let decode = |scan: &TopicScan| {
            let mut reader = scan.reader_of_all().sampling();
            while reader.next_batch()?.is_some() {}
            Ok(())
        };

        let sample = self.sample_or_all(rows).with_shape(scan_schema)?;
        let mut result = decode(&sample);
        if matches!(result, Err(ScanError::Outgrown)) {
            // An `Outgrown` error must not mask an undecodable value in another range.
            result = sample
                .each_range()
                .map(|part| decode(&part))
                .filter(|result| !matches!(result, Err(ScanError::Outgrown)))
                .collect();
        }
        match result {
            Err(ScanError::Decode { .. }) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Detects the value format for a reader that requires fields, from about `rows` records, or from all records if
    /// `rows` is `None`.
    ///
    /// Returns JSON if any value is a JSON object, with or without a schema ID prefix. Otherwise returns `schema` if
    /// the registry knows any of the schema IDs, and `None` if it does not.
    ///
    /// # Errors
    /// The errors of [`TopicScan::format`].
    pub fn format_of_fields(
        &self,
        catalog: &SchemaLookup,
        rows: Option<usize>,
    ) -> Result<Option<DetectedPayloadFormat>, ScanError> {
        let mut has_object = false;
        let mut ids = HashSet::new();
        let sample = self.sample_or_all(rows);

        // Check the first range on its own, because it is usually enough to decide.
        let first = if sample.ranges.len() > 1 { sample.each_range().next() } else { None };
        for part in first.into_iter().chain([sample]) {
            part.for_each_payload(ColumnForm::Value, &mut |value, header| {
                has_object = has_object || is_object(data(value));
                ids.extend(framing::split(value, header).ok().map(|(id, _)| id));
                Ok(())
            })?;
            if has_object {
                return Ok(Some(DetectedPayloadFormat::Json));
            }
        }

        if ids.is_empty() {
            return Ok(None);
        }

        let Some(schemas) = catalog(ColumnForm::Value)? else { return Ok(None) };
        schemas.set_topic(self.topic());
        for id in &ids {
            if is_known(&schemas, id)? {
                return Ok(Some(DetectedPayloadFormat::Schema(schemas)));
            }
        }
        Ok(None)
    }

    /// Applies format detection to the keys, the values or both in `scan_schema`, where they must still be raw bytes.
    /// Types are inferred from about `rows` records, or from all records if `rows` is `None`.
    ///
    /// # Errors
    /// The errors of [`TopicScan::format`], [`TopicScan::infer_json`] and [`TopicScan::infer_schemas`].
    pub fn auto_shape(
        &self,
        mut scan_schema: ScanSchema,
        detected: DetectedParts,
        catalog: &SchemaLookup,
        rows: Option<usize>,
    ) -> Result<ScanSchema, ScanError> {
        let key_format = if detected.keys { Some(self.format(ColumnForm::Key, catalog, rows)?) } else { None };
        match key_format {
            Some(DetectedPayloadFormat::Schema(schemas)) => {
                let column_type = self.infer_key(&schemas, rows)?;
                scan_schema.key_schemas = Some(KeySchemas { schemas, column_type });
            }
            Some(DetectedPayloadFormat::Json) => scan_schema.key_json = Some(self.infer_json_key(rows)?),
            Some(DetectedPayloadFormat::Text) => scan_schema.key = PrimitiveSerdeFormat::Utf8,
            Some(DetectedPayloadFormat::Binary) | None => {}
        }

        let value_format = if detected.values { Some(self.format(ColumnForm::Value, catalog, rows)?) } else { None };
        let fields = match value_format {
            Some(DetectedPayloadFormat::Schema(schemas)) => {
                self.infer_schemas(scan_schema.schemas.insert(schemas), rows)?
            }
            Some(DetectedPayloadFormat::Json) => self.infer_json(rows.unwrap_or(usize::MAX))?,
            Some(DetectedPayloadFormat::Text) => {
                return Ok(ScanSchema { value: PrimitiveSerdeFormat::Utf8, ..scan_schema });
            }
            Some(DetectedPayloadFormat::Binary) | None => return Ok(scan_schema),
        };
        Ok(ScanSchema { json: Some(Arc::new(fields)), inferred: SchemaOrigin::Fields, ..scan_schema })
    }

    /// Returns a scan of the same rows for display, with the formats of the keys, the values or both detected as in
    /// [`TopicScan::auto_shape`]. Detection reads all records. The caller must read the returned scan immediately.
    ///
    /// # Errors
    /// The errors of [`TopicScan::auto_shape`].
    pub fn displayed(&self, detected: DetectedParts, catalog: &SchemaLookup) -> Result<TopicScan, ScanError> {
        let has = |wanted| self.scan_schema.columns.iter().any(|(_, column)| *column == wanted);
        let shows_keys = detected.keys && has(ScanColumn::Key);
        let shows_values = detected.values && has(ScanColumn::Value);

        let detect = || {
            // Null keys look the same in every format, so do not sample the whole topic if all keys are null.
            let detects_keys = shows_keys && (self.offsets() == 0 || self.has_keys()?);
            let parts = DetectedParts { keys: detects_keys, values: shows_values };
            self.auto_shape(self.scan_schema.clone(), parts, catalog, None)
        };
        let scan_schema = match self.source.as_remote() {
            Some(remote) if self.offsets() > 0 => {
                remote.sample_for_next_read(&self.ranges, self.read_committed, detect)?
            }
            _ => detect()?,
        };
        if !shows_values {
            return self.with_shape(scan_schema);
        }

        // Select the same columns again, so that a decoded value expands into its fields.
        let with_source =
            |(name, column): &(String, ScanColumn)| Some((name.clone(), scan_schema.record_source(name, *column)?));
        let sources: Vec<_> = self.scan_schema.columns.iter().filter_map(with_source).collect();
        self.with_shape(scan_schema.choose(Some(&sources))?)
    }

    /// Returns whether any sampled value contains several JSON objects, as lines or as an array.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](super::ScanReader::next_batch).
    pub fn has_json_lists(&self) -> Result<bool, ScanError> {
        let mut has_list = false;
        self.sample(INFERRED_FROM as u64).for_each_payload(ColumnForm::Value, &mut |value, _| {
            has_list = has_list || lists::is_list(value);
            Ok(())
        })?;
        Ok(has_list)
    }

    fn has_keys(&self) -> Result<bool, ScanError> {
        let mut has_keys = false;
        self.for_each_payload(ColumnForm::Key, &mut |_, _| {
            has_keys = true;
            Ok(())
        })?;
        Ok(has_keys)
    }

    /// Returns a scan of the entire topic.
    pub(super) fn whole_topic(&self) -> Result<TopicScan, ScanError> {
        TopicScan::new(
            self.source.clone(),
            ScanOptions { read_committed: self.read_committed, ..ScanOptions::default() },
        )
    }
}

/// The names of a scan's formats.
#[derive(Debug, Clone, Copy)]
pub struct FormatNames {
    /// The format of the keys.
    pub key: &'static str,
    /// The format of the values.
    pub value: &'static str,
}

impl ScanSchema {
    /// Returns the names of the key format and the value format.
    pub fn formats(&self) -> FormatNames {
        let key = match (&self.key_schemas, &self.key_json) {
            (Some(key), _) => key.schemas.format(),
            (None, Some(_)) => "json",
            (None, None) => self.key.name(),
        };
        let value = match (&self.schemas, &self.json) {
            (Some(schemas), _) => schemas.format(),
            (None, Some(_)) if self.is_json_list => "json-list",
            (None, Some(_)) => "json",
            (None, None) => self.value.name(),
        };
        FormatNames { key, value }
    }
}
