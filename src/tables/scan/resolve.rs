//! Resolves a reader's formats, schema and column names into the columns of a scan, sampling records where needed.

use std::sync::Arc;

use arrow_schema::{DataType, Schema};
use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_columns::lists;

use super::ScanError;
use super::formats::{DetectedParts, DetectedPayloadFormat, SchemaLookup};
use super::projection::{misspelled, selects_unknown_column, with_field_value};
use super::read_format::ReadFormat;
use super::scan::{INFERRED_FROM, ScanOptions, TopicScan};
use super::schema::{KeySchemas, PrimitiveSerdeFormat, ScanColumn, ScanSchema, SchemaOrigin};

/// How to decode the keys or the values of a scan.
#[derive(Debug, Clone)]
pub struct PayloadDecoding {
    /// The requested format.
    pub format: ReadFormat,
    /// The schemas that the payloads were written with, if the format uses any.
    pub schemas: Option<Arc<ValueSchemas>>,
}

/// The columns that a reader asks for.
pub struct ColumnRequest {
    /// How to decode keys.
    pub key: PayloadDecoding,
    /// How to decode values.
    pub value: PayloadDecoding,
    /// Finds the registered schemas for [`ReadFormat::Auto`].
    pub catalog: SchemaLookup,
    /// The declared fields of the value. If `None`, they are inferred.
    pub declared: Option<Schema>,
    /// Whether to warn about declared fields that the records do not contain.
    pub checks_spelling: bool,
    /// The selected columns, as `(output name, source name)` pairs. `None` selects all columns.
    pub columns: Option<Vec<(String, String)>>,
    /// Whether to include the `headers` column.
    pub includes_headers: bool,
    /// Whether the columns are for a stream, which infers them from whole partitions instead of the scan's ranges.
    pub is_stream: bool,
    /// The partitions that a stream reads. `None` selects all partitions.
    pub partitions: Option<Vec<i32>>,
}

/// The result of [`ColumnRequest::resolve`].
pub struct ResolvedColumns {
    /// The scan with its final columns.
    pub scan: TopicScan,
    /// Whether the value fields must be inferred, but no record has provided any yet.
    pub lacks_fields: bool,
    /// The selected columns, in which `value` is rewritten if it means a field.
    pub columns: Option<Vec<(String, String)>>,
    /// Warnings about the declared fields.
    pub warnings: Vec<String>,
}

impl ColumnRequest {
    /// Returns whether [`ColumnRequest::resolve`] may read records.
    pub fn may_sample(&self) -> bool {
        !self.key.format.is_primitive() || !self.value.format.is_primitive()
    }

    /// Determines the type of the key column ahead of [`ColumnRequest::resolve`], which then keeps it. A key filter needs
    /// that type, and must be in place before any value is sampled.
    ///
    /// # Errors
    /// Any error from reading records or looking up schemas.
    pub fn resolve_key(&mut self, scan: &TopicScan) -> Result<TopicScan, ScanError> {
        let scan_schema = self.with_key_type(scan)?;
        self.key = PayloadDecoding { format: ReadFormat::Primitive(scan_schema.key), schemas: None };
        scan.with_shape(scan_schema)
    }

    /// Determines the columns of `scan`, whose values must not be decoded into fields yet.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for an unknown column, and any error from reading records or looking up schemas.
    pub fn resolve(mut self, scan: &TopicScan) -> Result<ResolvedColumns, ScanError> {
        let mut scan_schema = self.with_key_type(scan)?;
        if self.value.format == ReadFormat::Auto {
            self.value = self.detect_value_format(scan)?;
            scan_schema.value = self.value.format.primitive();
        }
        let warnings = self.spelling_warnings(scan)?;

        // The name `value` may mean the whole value or a field with that name. This is the selection for the latter
        // case.
        let field_columns = self.columns.clone().map(with_field_value);
        let is_inferred = self.declared.is_none() && !self.value.format.is_primitive();
        let fields =
            if is_inferred { Some(self.infer_fields(scan, field_columns.as_deref())?) } else { self.declared_fields() };

        let is_sampled = is_inferred && self.value.format != ReadFormat::Plain;
        let lacks_fields = is_sampled && fields.as_ref().is_some_and(|fields| scan_schema.lacks_json_fields(fields));
        let awaits_fields = self.is_stream && lacks_fields;
        // A stream that decodes with schemas cannot add columns after it starts.
        if awaits_fields && let Some(schemas) = &self.value.schemas {
            let message = if schemas.is_connect() {
                "the topic is empty, so its fields are unknown: pass a schema"
            } else {
                "the topic is empty, and its subject has no schema: register one first"
            };
            return Err(ScanError::Invalid(message.to_owned()));
        }

        let has_value_field = fields.as_ref().is_some_and(|fields| fields.column_with_name("value").is_some());
        let columns = if has_value_field || awaits_fields { field_columns } else { self.columns };

        scan_schema.json = fields.map(Arc::new);
        scan_schema.schemas = self.value.schemas;
        scan_schema.inferred = if is_inferred { SchemaOrigin::Fields } else { SchemaOrigin::No };
        let mut scan_schema = scan_schema.choose(columns.as_deref())?;
        scan_schema.columns.retain(|(_, column)| self.includes_headers || *column != ScanColumn::Headers);

        Ok(ResolvedColumns { scan: scan.with_shape(scan_schema)?, lacks_fields, columns, warnings })
    }

    /// Returns the records from which to draw a sample.
    fn scan_to_sample(&self, scan: &TopicScan) -> Result<TopicScan, ScanError> {
        if !self.is_stream {
            return Ok(scan.clone());
        }
        let options = ScanOptions {
            partitions: self.partitions.clone(),
            scan_schema: scan.scan_schema().clone(),
            ..ScanOptions::default()
        };
        TopicScan::new(scan.source().clone(), options)
    }

    /// Returns the scan's schema with the type of the key column filled in.
    fn with_key_type(&self, scan: &TopicScan) -> Result<ScanSchema, ScanError> {
        let mut scan_schema = scan.scan_schema().clone();
        let rows = Some(INFERRED_FROM);

        if let Some(schemas) = &self.key.schemas {
            let key_type = self.scan_to_sample(scan)?.infer_key(schemas, rows)?;
            scan_schema.key_schemas = Some(KeySchemas { schemas: schemas.clone(), column_type: key_type });
        } else if self.key.format == ReadFormat::Json {
            scan_schema.key_json = Some(self.scan_to_sample(scan)?.infer_json_key(rows)?);
        } else if self.key.format == ReadFormat::Auto {
            let detected = DetectedParts { keys: true, values: false };
            scan_schema = self.scan_to_sample(scan)?.auto_shape(scan_schema, detected, &self.catalog, rows)?;
        }
        Ok(scan_schema)
    }

    fn detect_value_format(&self, scan: &TopicScan) -> Result<PayloadDecoding, ScanError> {
        let detected = self.scan_to_sample(scan)?.format(ColumnForm::Value, &self.catalog, Some(INFERRED_FROM))?;
        let format = match detected {
            DetectedPayloadFormat::Schema(schemas) => {
                return Ok(PayloadDecoding { format: ReadFormat::Registered, schemas: Some(schemas) });
            }
            DetectedPayloadFormat::Json => ReadFormat::Json,
            DetectedPayloadFormat::Text if self.declared.is_none() => ReadFormat::Primitive(PrimitiveSerdeFormat::Utf8),
            DetectedPayloadFormat::Text | DetectedPayloadFormat::Binary => ReadFormat::BINARY,
        };
        Ok(PayloadDecoding { format, schemas: None })
    }

    fn declared_fields(&self) -> Option<Schema> {
        let declared = self.declared.clone()?;
        Some(match &self.value.schemas {
            Some(schemas) => schemas.declared(declared),
            None if self.value.format == ReadFormat::JsonList => lists::schema_of(DataType::Struct(declared.fields)),
            None => declared,
        })
    }

    /// Infers the value fields from a sample. If it lacks a selected field, searches the scan and then the whole topic.
    fn infer_fields(&self, scan: &TopicScan, columns: Option<&[(String, String)]>) -> Result<Schema, ScanError> {
        let mut fields = self.fields_in(&self.scan_to_sample(scan)?, Some(INFERRED_FROM))?;

        if !self.is_stream && selects_unknown_column(Some(&fields), columns) {
            fields = self.fields_in(scan, None)?;
        }
        if selects_unknown_column(Some(&fields), columns) {
            let options = ScanOptions {
                read_committed: scan.read_committed,
                scan_schema: scan.scan_schema().clone(),
                ..ScanOptions::default()
            };
            fields = self.fields_in(&TopicScan::new(scan.source().clone(), options)?, None)?;
        }
        Ok(fields)
    }

    /// Returns the value fields in about `rows` records, or in all records if `rows` is `None`.
    fn fields_in(&self, scan: &TopicScan, rows: Option<usize>) -> Result<Schema, ScanError> {
        match &self.value.schemas {
            Some(schemas) => scan.infer_schemas(schemas, rows),
            None => scan.infer_json(rows.unwrap_or(usize::MAX)),
        }
    }

    /// Returns warnings about declared fields that appear to be misspelled, because no record contains them.
    fn spelling_warnings(&self, scan: &TopicScan) -> Result<Vec<String>, ScanError> {
        if !self.checks_spelling || self.declared.as_ref().is_none_or(|declared| declared.fields().is_empty()) {
            return Ok(Vec::new());
        }
        let Some(declared) = self.declared_fields() else { return Ok(Vec::new()) };
        // Change events have metadata columns that the user did not declare.
        let declared = match &self.declared {
            Some(given) if self.value.format == ReadFormat::Debezium => given,
            _ => &declared,
        };
        // Records that cannot be decoded are reported when they are read.
        let check = |scan: &TopicScan, rows| {
            self.fields_in(scan, rows).map(|found| misspelled(declared.fields(), found.fields())).unwrap_or_default()
        };

        let sampled = check(&self.scan_to_sample(scan)?, Some(INFERRED_FROM));
        // A sample can miss a rare field, so a bounded scan confirms the warnings against all of its records.
        Ok(if self.is_stream || sampled.is_empty() { sampled } else { check(scan, None) })
    }
}
