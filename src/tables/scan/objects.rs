//! Converts rows to JSON objects, with the id of a JSON Schema in front if they have one.
//!
//! Nulls are written (`"a":null`), and numbers that are not finite are null by default. With a schema, an infinite number is
//! an error.

use std::sync::{Arc, OnceLock};

use arrow_array::{ArrayRef, new_empty_array};
use arrow_schema::{ArrowError, Field, FieldRef};
use strandline_codecs::json_schema::annotations;
use strandline_codecs::json_schema::write::{Framing, RowValidator};
use strandline_columns::encoder::{self, Encoder, Format};
use strandline_json::write::Style;

/// How to create a JSON object.
#[derive(Debug)]
pub(super) struct JsonEncodingPlan {
    /// The indexes of its columns in the table.
    pub(super) columns: Vec<usize>,
    pub(super) fields: Vec<FieldRef>,
    pub(super) format: Format,
    /// The schema of the values, if they have one.
    framing: Option<Framing>,
    /// The warning about the first row that may be meant otherwise than it was written.
    pub(super) warning: OnceLock<String>,
}

impl JsonEncodingPlan {
    /// Creates the recipe for these columns, with their indexes in the table.
    ///
    /// # Errors
    /// The column whose type cannot be written as JSON, and what to do.
    pub(super) fn new<'a>(
        columns: &[(usize, &'a Field)],
        style: Style,
    ) -> Result<JsonEncodingPlan, (&'a Field, &'static str)> {
        for (_, column) in columns {
            if column.extension_type_name() == Some("pandas.period") {
                return Err((*column, "its values are pandas periods: convert them to text with astype(str)"));
            }
            if Encoder::new(column, &new_empty_array(column.data_type()), style.into()).is_none() {
                return Err((
                    *column,
                    "JSON does not support this type: cast the column to text or a number, or drop it",
                ));
            }
        }
        let warning =
            columns.iter().find_map(|(_, field)| annotations::warning(field)).map(OnceLock::from).unwrap_or_default();
        let (columns, fields) = columns.iter().map(|(index, field)| (*index, Arc::new((*field).clone()))).unzip();
        Ok(JsonEncodingPlan { columns, fields, format: style.into(), framing: None, warning })
    }

    /// Returns the same recipe with the id of a schema in front.
    pub(super) fn with_schema(self, framing: Framing) -> JsonEncodingPlan {
        let warning = framing.warning.clone().map(OnceLock::from).unwrap_or_default();
        let format = Format { refuses_infinity: true, ..self.format };
        JsonEncodingPlan { format, framing: Some(framing), warning, ..self }
    }
}

/// Writes one row after the other into the same buffer.
pub(super) struct JsonRowWriter<'a> {
    recipe: &'a JsonEncodingPlan,
    row: JsonRowEncoder,
    checker: Option<Box<RowValidator<'a>>>,
    buffer: Vec<u8>,
}

enum JsonRowEncoder {
    Object(encoder::ObjectEncoder),
    /// The only column is the value itself.
    Alone(Encoder),
}

impl<'a> JsonRowWriter<'a> {
    /// Creates it for these columns, which must match the recipe.
    pub(super) fn new(recipe: &'a JsonEncodingPlan, columns: &[ArrayRef]) -> Result<JsonRowWriter<'a>, ArrowError> {
        let row = match (&recipe.framing, &recipe.fields[..], columns) {
            (Some(framing), [field], [column]) if framing.top.is_alone() => {
                Encoder::new(field, column, recipe.format).map(JsonRowEncoder::Alone)
            }
            (_, fields, columns) => {
                encoder::ObjectEncoder::new(fields, columns, recipe.format).map(JsonRowEncoder::Object)
            }
        };
        let row = row.ok_or_else(|| ArrowError::SchemaError("a column's type does not match the schema".to_owned()))?;
        let own: Vec<&Field> = recipe.fields.iter().map(AsRef::as_ref).collect();
        let checker = recipe.framing.as_ref().and_then(|framing| RowValidator::new(framing, &own)).map(Box::new);
        Ok(JsonRowWriter { recipe, row, checker, buffer: Vec::new() })
    }

    /// Returns the JSON object of a row.
    ///
    /// # Errors
    /// The reason why it cannot be written.
    pub(super) fn write(&mut self, row: usize) -> Result<&[u8], String> {
        self.buffer.clear();
        let prefix = self.recipe.framing.as_ref().map_or(&[][..], |framing| &framing.prefix);
        self.buffer.extend_from_slice(prefix);
        match &self.row {
            JsonRowEncoder::Object(objects) => objects.write(row, &mut self.buffer)?,
            JsonRowEncoder::Alone(column) => column.write(row, &mut self.buffer)?,
        }
        if let Some(checker) = &mut self.checker {
            let checked = checker.check(&mut self.buffer, prefix.len(), &self.recipe.warning);
            checked.map_err(|problem| format!("the row is not valid under the JSON Schema: {problem}"))?;
        }
        Ok(&self.buffer)
    }
}
