//! Encodes rows as JSON objects, prefixed with a schema ID if they use a JSON Schema.
//!
//! Nulls are written explicitly (`"a":null`), and NaN becomes null by default. An infinite number is an error.

use std::sync::{Arc, OnceLock};

use arrow_array::{ArrayRef, new_empty_array};
use arrow_schema::{ArrowError, Field, FieldRef};
use strandline_codecs::json_schema::annotations;
use strandline_codecs::json_schema::write::{Framing, RowValidator};
use strandline_columns::encoder::{self, Encoder, Format};
use strandline_json::write::Style;

/// Describes how to encode table columns as a JSON object.
#[derive(Debug)]
pub(super) struct JsonEncodingPlan {
    /// The table indexes of the columns to encode.
    pub(super) columns: Vec<usize>,
    pub(super) fields: Vec<FieldRef>,
    pub(super) format: Format,
    /// The schema of the values, if they have one.
    framing: Option<Framing>,
    /// The first warning about data that may not have been encoded as the user intended.
    pub(super) warning: OnceLock<String>,
}

/// A column whose type cannot be written as JSON.
#[derive(Debug)]
pub(super) struct UnsupportedColumn<'a> {
    pub(super) column: &'a Field,
    /// Why not, and how to fix it.
    pub(super) advice: &'static str,
}

impl JsonEncodingPlan {
    /// Creates a plan for `columns`, given as pairs of table index and field.
    ///
    /// # Errors
    /// Returns the first column whose type cannot be written as JSON.
    pub(super) fn new<'a>(
        columns: &[(usize, &'a Field)],
        style: Style,
    ) -> Result<JsonEncodingPlan, UnsupportedColumn<'a>> {
        for (_, column) in columns {
            if column.extension_type_name() == Some("pandas.period") {
                let advice = "its values are pandas periods: convert them to text with astype(str)";
                return Err(UnsupportedColumn { column, advice });
            }
            if Encoder::new(column, &new_empty_array(column.data_type()), style.into()).is_none() {
                let advice = "JSON does not support this type: cast the column to text or a number, or drop it";
                return Err(UnsupportedColumn { column, advice });
            }
        }
        let warning =
            columns.iter().find_map(|(_, field)| annotations::warning(field)).map(OnceLock::from).unwrap_or_default();
        let (columns, fields) = columns.iter().map(|(index, field)| (*index, Arc::new((*field).clone()))).unzip();
        let format = Format { options: style.into(), rejects_infinity: true };
        Ok(JsonEncodingPlan { columns, fields, format, framing: None, warning })
    }

    /// Makes the plan prefix each value with a schema ID.
    pub(super) fn with_schema(self, framing: Framing) -> JsonEncodingPlan {
        let warning = framing.warning.clone().map(OnceLock::from).unwrap_or_default();
        JsonEncodingPlan { framing: Some(framing), warning, ..self }
    }
}

/// Encodes rows as JSON one at a time, reusing a single buffer.
pub(super) struct JsonRowWriter<'a> {
    encoding: &'a JsonEncodingPlan,
    row: JsonRowEncoder,
    checker: Option<Box<RowValidator<'a>>>,
    buffer: Vec<u8>,
}

enum JsonRowEncoder {
    Object(encoder::ObjectEncoder),
    /// The single column is written as the whole value, without an enclosing object.
    Alone(Encoder),
}

impl<'a> JsonRowWriter<'a> {
    /// Creates a writer for `columns`, which must match the plan.
    pub(super) fn new(encoding: &'a JsonEncodingPlan, columns: &[ArrayRef]) -> Result<JsonRowWriter<'a>, ArrowError> {
        let row = match (&encoding.framing, &encoding.fields[..], columns) {
            (Some(framing), [field], [column]) if framing.layout.is_alone() => {
                Encoder::new(field, column, encoding.format).map(JsonRowEncoder::Alone)
            }
            (_, fields, columns) => {
                encoder::ObjectEncoder::new(fields, columns, encoding.format).map(JsonRowEncoder::Object)
            }
        };
        let row = row.ok_or_else(|| ArrowError::SchemaError("a column's type does not match the schema".to_owned()))?;
        let own: Vec<&Field> = encoding.fields.iter().map(AsRef::as_ref).collect();
        let checker = encoding.framing.as_ref().and_then(|framing| RowValidator::new(framing, &own)).map(Box::new);
        Ok(JsonRowWriter { encoding, row, checker, buffer: Vec::new() })
    }

    /// Encodes a row as JSON, preceded by the schema framing prefix, if any.
    ///
    /// # Errors
    /// Returns a message that explains why the row cannot be encoded.
    pub(super) fn write(&mut self, row: usize) -> Result<&[u8], String> {
        self.buffer.clear();
        let prefix = self.encoding.framing.as_ref().map_or(&[][..], |framing| &framing.prefix);
        self.buffer.extend_from_slice(prefix);
        match &self.row {
            JsonRowEncoder::Object(objects) => objects.write(row, &mut self.buffer)?,
            JsonRowEncoder::Alone(column) => column.write(row, &mut self.buffer)?,
        }
        if let Some(checker) = &mut self.checker {
            let checked = checker.check(&mut self.buffer, prefix.len(), &self.encoding.warning);
            checked.map_err(|problem| format!("the row is not valid under the JSON Schema: {problem}"))?;
        }
        Ok(&self.buffer)
    }
}
