//! The formats that `key_format` and `value_format` accept when reading.

use strandline_codecs::catalog::ColumnForm;

use super::ScanError;
use super::schema::PrimitiveSerdeFormat;

/// How a reader decodes keys or values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFormat {
    /// Bytes, text or a number.
    Primitive(PrimitiveSerdeFormat),
    /// A JSON object.
    Json,
    /// Avro, Protobuf or JSON Schema with the ID of a registered schema.
    Registered,
    /// A Debezium change event. Only for values.
    Debezium,
    /// The format that [`TopicScan::format`](super::TopicScan::format) detects.
    Auto,
}

impl ReadFormat {
    /// Undecoded bytes.
    pub const BINARY: ReadFormat = ReadFormat::Primitive(PrimitiveSerdeFormat::Binary);

    /// Parses the name of a key format. `option` names the option in the error message.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse_key(option: &str, name: &str) -> Result<ReadFormat, ScanError> {
        ReadFormat::parse(option, name, "json, schema, auto")
    }

    /// Parses the name of a value format. `option` names the option in the error message.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse_value(option: &str, name: &str) -> Result<ReadFormat, ScanError> {
        match name {
            "debezium" => Ok(ReadFormat::Debezium),
            _ => ReadFormat::parse(option, name, "json, schema, debezium, auto"),
        }
    }

    fn parse(option: &str, name: &str, structured_names: &str) -> Result<ReadFormat, ScanError> {
        match name {
            "json" => Ok(ReadFormat::Json),
            // Each record identifies its own schema, so a reader does not need the schema language.
            "schema" | "avro" | "protobuf" | "json-schema" => Ok(ReadFormat::Registered),
            "auto" => Ok(ReadFormat::Auto),
            _ => PrimitiveSerdeFormat::parse(option, name)
                .map(ReadFormat::Primitive)
                .map_err(|error| ScanError::Invalid(format!("{error}, {structured_names}"))),
        }
    }

    /// Returns the primitive format, which is binary for a structured format.
    pub fn primitive(self) -> PrimitiveSerdeFormat {
        match self {
            ReadFormat::Primitive(primitive) => primitive,
            _ => PrimitiveSerdeFormat::Binary,
        }
    }

    /// Returns whether the column types do not depend on any record or schema.
    pub fn is_primitive(self) -> bool {
        matches!(self, ReadFormat::Primitive(_))
    }

    /// Returns the form in which to look up registered schemas for `part`, or `None` if the format uses none.
    pub fn registry_form(self, part: ColumnForm) -> Option<ColumnForm> {
        match self {
            ReadFormat::Registered => Some(part),
            ReadFormat::Debezium => Some(ColumnForm::Debezium),
            _ => None,
        }
    }
}
