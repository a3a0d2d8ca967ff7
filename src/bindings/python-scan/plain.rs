//! The schemas of plain Avro and Protobuf, as arguments and in pickles.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_codecs::declared::Declaration;
use strandline_codecs::plain::{self, PlainSchema};
use strandline_python_names as names;

/// How Python code selects a message in `.proto` source.
pub const CHOOSE_MESSAGE: &str = "sl.ProtobufSchema(source, message=...)";

/// A [`Declaration`] as Python values. Mirrors `Declaration` in `python/strandline/_schemas/__init__.py`.
pub(crate) type DeclarationTuple =
    (String, Option<String>, Option<String>, Vec<(String, String)>, Option<String>, Option<String>);

pub(crate) fn to_tuple(schema: &PlainSchema) -> DeclarationTuple {
    let Declaration { text, format, message, imports, defaults, model } = schema.declaration().clone();
    (text, format, message, imports, defaults, model)
}

pub(crate) fn from_tuple(declaration: DeclarationTuple) -> PyResult<PlainSchema> {
    let (text, format, message, imports, defaults, model) = declaration;
    PlainSchema::new(Declaration { text, format, message, imports, defaults, model })
        .map_err(|error| PyValueError::new_err(error.to_string()))
}

/// The meaning of a reader's schema argument.
#[derive(Default)]
pub struct SchemaArgument<'py> {
    /// The schema that the payloads were written with, if they are plain Avro or Protobuf.
    pub plain: Option<PlainSchema>,
    /// The object that declares the columns to read, if any.
    pub columns: Option<Bound<'py, PyAny>>,
}

impl<'py> SchemaArgument<'py> {
    /// Interprets the format and schema arguments for keys or for values.
    ///
    /// # Errors
    /// `ValueError` or `TypeError` if the schema is invalid, or does not match the format.
    pub fn parse(
        py: Python<'py>,
        format: Option<&Bound<'py, PyString>>,
        schema: Option<&Bound<'py, PyAny>>,
        is_key: bool,
    ) -> PyResult<SchemaArgument<'py>> {
        let format_name = format.map(|format| format.to_str()).transpose()?;
        if schema.is_none() && format_name.and_then(plain::language).is_none() {
            return Ok(SchemaArgument::default());
        }

        let (declaration, columns): (Option<DeclarationTuple>, _) =
            names::plain::for_reader.call(py, (format, schema, is_key))?.extract()?;
        let plain = declaration.map(from_tuple).transpose()?;

        if let Some(problem) = plain.as_ref().and_then(|plain| plain.ambiguity(CHOOSE_MESSAGE)) {
            return Err(PyValueError::new_err(problem));
        }
        Ok(SchemaArgument { plain, columns })
    }
}
