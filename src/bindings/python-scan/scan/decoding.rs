//! Converts the format, schema and column arguments of `Topic.scan` into a [`ColumnRequest`].

use arrow_schema::Schema;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_codecs::plain::PlainSchema;
use strandline_python_runtime::errors;
use strandline_scan::projection::selects_field;
use strandline_scan::schema::DecodeErrorPolicy;
use strandline_scan::{ColumnForm, ColumnRequest, PayloadDecoding, ReadFormat, ScanColumn, ScanSchema};

use super::ScanArguments;
use crate::columns::{columns, parse_schema};
use crate::origin::{TopicOrigin, layout};
use crate::parse_dates;
use crate::plain::SchemaArgument;

/// The formats, schemas and column names of a scan.
pub(super) struct DecodingArguments<'py> {
    key: ReadFormat,
    key_schema: SchemaArgument<'py>,
    value: ReadFormat,
    value_schema: SchemaArgument<'py>,
    columns: Option<Vec<(String, String)>>,
}

impl<'py> DecodingArguments<'py> {
    pub(super) fn parse(py: Python<'py>, given: &ScanArguments<'_, 'py>) -> PyResult<DecodingArguments<'py>> {
        let columns = given.columns.map(columns).transpose()?;
        // Selecting a field of the value requires decoding it.
        let default_value_format = if selects_field(columns.as_deref()) { "auto" } else { "binary" };

        let key = ReadFormat::parse_key("key_format", name_or(given.key, "binary")?).map_err(errors::scan)?;
        let is_key = true;
        let key_schema = SchemaArgument::parse(py, given.key, given.key_schema, is_key)?;
        let key = if key_schema.plain.is_some() { ReadFormat::Plain } else { key };

        let value = ReadFormat::parse_value("value_format", name_or(given.value, default_value_format)?)
            .map_err(errors::scan)?;
        let is_key = false;
        let value_schema = SchemaArgument::parse(py, given.value, given.schema, is_key)?;
        let value = if value_schema.plain.is_some() { ReadFormat::Plain } else { value };

        Ok(DecodingArguments { key, key_schema, value, value_schema, columns })
    }

    /// Returns the scan's schema before any field is known.
    pub(super) fn base_schema(&self, given: &ScanArguments<'_, '_>) -> PyResult<ScanSchema> {
        let mut scan_schema = ScanSchema {
            key: self.key.primitive(),
            value: self.value.primitive(),
            is_json_list: self.value == ReadFormat::JsonList,
            date_fields: parse_dates::from_python(given.parse_dates)?,
            binary: layout(given.binary)?,
            on_error: DecodeErrorPolicy::parse(given.errors).map_err(errors::scan)?,
            ..ScanSchema::default()
        };
        scan_schema.columns.extend(given.tombstones.clone().map(|name| (name, ScanColumn::Tombstone)));
        Ok(scan_schema)
    }

    /// Imports the declared schema, and opens the registry for the formats that need one.
    pub(super) fn into_request(
        self,
        py: Python<'_>,
        origin: &TopicOrigin<'_>,
        given: &ScanArguments<'_, '_>,
    ) -> PyResult<ColumnRequest> {
        Ok(ColumnRequest {
            declared: self.value_schema.columns.as_ref().map(|schema| self.declared_fields(schema)).transpose()?,
            value: payload_decoding(py, origin, self.value, self.value_schema.plain, ColumnForm::Value)?,
            key: payload_decoding(py, origin, self.key, self.key_schema.plain, ColumnForm::Key)?,
            catalog: origin.catalog()?,
            checks_spelling: !given.for_job,
            columns: self.columns,
            includes_headers: given.headers,
            is_stream: given.follows,
            partitions: given.partitions.clone(),
        })
    }

    fn declared_fields(&self, schema: &Bound<'_, PyAny>) -> PyResult<Schema> {
        if let ReadFormat::Primitive(primitive) = self.value {
            return Err(PyValueError::new_err(format!(
                "schema works only with value_format=\"json\", \"schema\", \"debezium\" or \"auto\": value_format is {:?}",
                primitive.name()
            )));
        }
        parse_schema(schema)
    }
}

fn name_or<'a>(format: Option<&'a Bound<'_, PyString>>, default: &'a str) -> PyResult<&'a str> {
    format.map_or(Ok(default), |format| format.to_str())
}

fn payload_decoding(
    py: Python<'_>,
    origin: &TopicOrigin<'_>,
    format: ReadFormat,
    plain: Option<PlainSchema>,
    part: ColumnForm,
) -> PyResult<PayloadDecoding> {
    let schemas = format.schemas(part, plain, |form| origin.schemas(py, form))?;
    Ok(PayloadDecoding { format, schemas })
}
