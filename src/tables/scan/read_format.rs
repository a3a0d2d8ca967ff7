//! The formats that `key_format` and `value_format` accept when reading.

use std::sync::Arc;

use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_codecs::plain::{PLAIN_AVRO, PLAIN_PROTOBUF, PlainSchema};

use super::ScanError;
use super::schema::PrimitiveSerdeFormat;

/// How a reader decodes keys or values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFormat {
    /// Bytes, text or a number.
    Primitive(PrimitiveSerdeFormat),
    /// A JSON object.
    Json,
    /// Several JSON objects, as lines or as an array. Only for values.
    JsonList,
    /// Kafka Connect's JSON envelope, which contains a schema and a payload.
    Connect,
    /// Avro or Protobuf without a schema ID.
    Plain,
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
        ReadFormat::parse(option, name, "json, schema, auto, connect, plain-avro, plain-protobuf")
    }

    /// Parses the name of a value format. `option` names the option in the error message.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], with the valid names.
    pub fn parse_value(option: &str, name: &str) -> Result<ReadFormat, ScanError> {
        match name {
            "json-list" => Ok(ReadFormat::JsonList),
            "debezium" => Ok(ReadFormat::Debezium),
            _ => ReadFormat::parse(
                option,
                name,
                "json, schema, debezium, auto, json-list, connect, plain-avro, plain-protobuf",
            ),
        }
    }

    fn parse(option: &str, name: &str, structured_names: &str) -> Result<ReadFormat, ScanError> {
        match name {
            "json" => Ok(ReadFormat::Json),
            // Each record identifies its own schema, so a reader does not need the schema language.
            "schema" | "avro" | "protobuf" | "json-schema" => Ok(ReadFormat::Registered),
            "connect" => Ok(ReadFormat::Connect),
            PLAIN_AVRO | PLAIN_PROTOBUF => Ok(ReadFormat::Plain),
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

    /// Returns the schemas that `part` was written with, or `None` if the format uses none. `plain` is the schema for
    /// [`ReadFormat::Plain`], and `open_registry` is called only for a format that needs a registry.
    ///
    /// # Errors
    /// The error of `open_registry`.
    pub fn schemas<E>(
        self,
        part: ColumnForm,
        plain: Option<PlainSchema>,
        open_registry: impl FnOnce(ColumnForm) -> Result<Arc<ValueSchemas>, E>,
    ) -> Result<Option<Arc<ValueSchemas>>, E> {
        debug_assert_eq!(plain.is_some(), self == ReadFormat::Plain, "exactly the plain formats have a schema");
        match self {
            ReadFormat::Registered => open_registry(part).map(Some),
            ReadFormat::Debezium => open_registry(ColumnForm::Debezium).map(Some),
            ReadFormat::Connect => Ok(Some(ValueSchemas::of_connect(part))),
            ReadFormat::Plain => Ok(plain.map(|schema| ValueSchemas::of_plain(schema, part))),
            ReadFormat::Primitive(_) | ReadFormat::Json | ReadFormat::JsonList | ReadFormat::Auto => Ok(None),
        }
    }
}
