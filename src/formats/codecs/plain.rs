//! Plain Avro and Protobuf: payloads without a schema ID, whose schema the reader supplies.

use std::sync::Arc;

use arrow_array::ArrayRef;
use strandline_registry::avro::Kind;
use strandline_registry::framing::{self, SchemaKey};
use strandline_registry::{ParsedSchema, SchemaType};

use crate::declared::{Declaration, DeclaredSchema, ambiguity, language_of};
use crate::decoded::Decoded;
use crate::{Error, alone, avro};

/// The name of the format for Avro without a schema ID.
pub const PLAIN_AVRO: &str = "plain-avro";
/// The name of the format for Protobuf without a schema ID.
pub const PLAIN_PROTOBUF: &str = "plain-protobuf";

/// Follows the error for a payload that was expected to have the ID of a registered schema.
pub const PLAIN_ADVICE: &str = "To read Avro or Protobuf that was written without a registry, pass its definition as the schema instead of a \
     format: schema= or, for keys in a scan, key_schema= (--schema or --key-schema on the command line)";

/// Returns the language of a plain format, or `None` for any other format name.
pub fn language(format: &str) -> Option<SchemaType> {
    match format {
        PLAIN_AVRO => Some(SchemaType::Avro),
        PLAIN_PROTOBUF => Some(SchemaType::Protobuf),
        _ => None,
    }
}

/// The schema that plain payloads were written with.
#[derive(Debug, Clone)]
pub struct PlainSchema {
    declaration: Declaration,
    pub(crate) parsed: Arc<ParsedSchema>,
    /// The encoded indexes of the Protobuf message in its file. Empty for Avro.
    pub(crate) message_indexes: Vec<u8>,
}

impl PlainSchema {
    /// Parses a schema. If the declaration has no format, the schema's language determines it.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the text is valid Avro or Protobuf that matches the format.
    pub fn new(mut declaration: Declaration) -> Result<PlainSchema, Error> {
        let detected = language_of(&declaration.text);
        let format = match detected {
            SchemaType::Avro => PLAIN_AVRO,
            SchemaType::Protobuf => PLAIN_PROTOBUF,
            SchemaType::Json => {
                let message = "a JSON Schema cannot be used for reading: read the records with the format \"json\"";
                return Err(Error::Invalid(message.to_owned()));
            }
        };
        if declaration.format.get_or_insert_with(|| format.to_owned()) != format {
            let message = format!("the schema is in {detected}, which does not match the format: use {format:?}");
            return Err(Error::Invalid(message));
        }

        let declared = DeclaredSchema::new(declaration.clone()).map_err(|error| Error::Invalid(error.0))?;
        let mut message_indexes = Vec::new();
        if let Some(path) = declared.message_path() {
            framing::put_indexes(&mut message_indexes, path);
        }
        Ok(PlainSchema { declaration, parsed: declared.parsed().clone(), message_indexes })
    }

    /// Returns the declaration from which [`PlainSchema::new`] recreates this schema.
    pub fn declaration(&self) -> &Declaration {
        &self.declaration
    }

    /// Returns the name of the format.
    pub fn format(&self) -> &'static str {
        if matches!(*self.parsed, ParsedSchema::Avro(_)) { PLAIN_AVRO } else { PLAIN_PROTOBUF }
    }

    /// See [`DeclaredSchema::ambiguity`].
    pub fn ambiguity(&self, how_to_choose: &str) -> Option<String> {
        ambiguity(&self.parsed, &self.declaration, how_to_choose)
    }

    /// Returns the full name of a payload's type, or `None` if the type has no name.
    ///
    /// # Errors
    /// Returns the reason if the payload selects no type of the schema.
    pub fn record_name(&self, payload: &[u8]) -> Result<Option<String>, &'static str> {
        self.parsed.record_name(&self.message_indexes, payload)
    }

    /// Decodes one key or value into a one-row array.
    ///
    /// # Errors
    /// [`Error::Invalid`], with the reason that the payload cannot be decoded.
    pub fn decode(&self, payload: &[u8], is_key: bool) -> Result<Option<ArrayRef>, Error> {
        let data = self.data(payload).map_err(str::to_owned);
        let decoded = data.and_then(|data| alone::single_message(&self.parsed, &self.message_indexes, data));
        decoded.map_err(|reason| Error::Invalid(explained(payload, reason, is_key)))
    }

    /// Returns the data that the decoders expect. They follow Confluent's serializers, which omit the length of
    /// top-level Avro bytes.
    #[inline]
    pub(crate) fn data<'a>(&self, payload: &'a [u8]) -> Decoded<&'a [u8]> {
        match &*self.parsed {
            ParsedSchema::Avro(schema) if has_raw_root(schema) => {
                let mut input = avro::Input::new(schema, payload);
                let bytes = input.length_prefixed()?;
                input.end().map(|_| bytes)
            }
            _ => Ok(payload),
        }
    }
}

fn has_raw_root(schema: &strandline_registry::avro::AvroSchema) -> bool {
    let root = schema.get(schema.root());
    matches!(root.kind, Kind::Bytes) && crate::logical::Logical::of_avro(root).is_none()
}

/// Adds advice to a decoding error if the payload starts like one from a schema registry serializer.
#[cold]
pub(crate) fn explained(payload: &[u8], reason: String, is_key: bool) -> String {
    let Ok((SchemaKey::Id(id), _)) = framing::split(payload, None) else { return reason };
    let option = if is_key { "key_format" } else { "value_format" };
    format!(
        "{reason}. It starts like a schema registry record (schema id {id}): to read such records, omit the schema \
         and use {option}=\"schema\", or call decode() without arguments"
    )
}
