//! Converts the format, schema and column arguments of `Topic.scan` into a [`ColumnRequest`].

use arrow_schema::Schema;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_python_runtime::errors;
use strandline_scan::projection::selects_field;
use strandline_scan::schema::DecodeErrorPolicy;
use strandline_scan::{ColumnForm, ColumnRequest, PayloadDecoding, ReadFormat, ScanColumn, ScanSchema};

use super::ScanArguments;
use crate::columns::{columns, parse_schema};
use crate::origin::{TopicOrigin, layout};
use crate::parse_dates;

/// The formats and the column names of a scan.
pub(super) struct DecodingArguments {
    key: ReadFormat,
    value: ReadFormat,
    columns: Option<Vec<(String, String)>>,
}

impl DecodingArguments {
    pub(super) fn parse(given: &ScanArguments<'_, '_>) -> PyResult<DecodingArguments> {
        let columns = given.columns.map(columns).transpose()?;
        let default_value_format = if selects_field(columns.as_deref()) { "auto" } else { "binary" };

        let key = ReadFormat::parse_key("key_format", given.key.unwrap_or("binary")).map_err(errors::scan)?;
        let value = ReadFormat::parse_value("value_format", given.value.unwrap_or(default_value_format))
            .map_err(errors::scan)?;
        Ok(DecodingArguments { key, value, columns })
    }

    /// Returns the scan's schema before any field is known.
    pub(super) fn base_schema(&self, given: &ScanArguments<'_, '_>) -> PyResult<ScanSchema> {
        let mut scan_schema = ScanSchema {
            key: self.key.primitive(),
            value: self.value.primitive(),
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
            declared: given.schema.map(|schema| self.declared_fields(schema)).transpose()?,
            value: payload_decoding(py, origin, self.value, ColumnForm::Value)?,
            key: payload_decoding(py, origin, self.key, ColumnForm::Key)?,
            catalog: origin.catalog()?,
            checks_spelling: given.schema.is_some_and(|schema| schema.is_instance_of::<PyDict>()),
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

fn payload_decoding(
    py: Python<'_>,
    origin: &TopicOrigin<'_>,
    format: ReadFormat,
    part: ColumnForm,
) -> PyResult<PayloadDecoding> {
    let schemas = format.registry_form(part).map(|form| origin.schemas(py, form)).transpose()?;
    Ok(PayloadDecoding { format, schemas })
}
