//! The JSON representation of a record.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use strandline_codecs::json_text;
use strandline_common::ids::{Offset, Timestamp};
use strandline_record::RecordView;
use strandline_registry::ParsedSchema;
use strandline_registry::client::{RegistryClient, RegistryError};
use strandline_registry::framing::{self, KEY_HEADER, VALUE_HEADER};
use strandline_scan::find::escapes::readable;

use crate::{Console, REQUEST_TIMEOUT};

/// The maximum size of a key or value that is decoded with its schema.
const MAX_DECODED: usize = 1 << 20;

/// Limits on how much of a record is shown.
#[derive(Debug, Clone, Copy)]
pub(super) struct TruncationLimits {
    /// The maximum number of bytes for the key, the value and each header.
    pub(super) bytes: usize,
    /// The maximum number of headers.
    pub(super) headers: usize,
    /// Whether to replace JSON escapes with the characters they encode. Otherwise the text is shown verbatim.
    pub(super) is_readable: bool,
}

/// A record as the API returns it.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Record {
    pub(super) partition: i32,
    pub(super) offset: Offset,
    /// Milliseconds since the Unix epoch.
    pub(super) timestamp: Timestamp,
    pub(super) key: Option<Data>,
    pub(super) value: Option<Data>,
    pub(super) headers: Vec<(Data, Option<Data>)>,
    /// The schema of the value, if it is shown as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schema: Option<String>,
    /// The schema of the key, if it is shown as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_schema: Option<String>,
    /// The reason that the value could not be decoded, although it appears to reference a schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) problem: Option<String>,
    #[serde(skip)]
    pub(super) encoded: Option<Encoded>,
    #[serde(skip)]
    pub(super) encoded_key: Option<Encoded>,
}

/// The raw bytes of a key or value that may reference a schema.
#[derive(Debug, Clone)]
pub(super) struct Encoded {
    bytes: Vec<u8>,
    /// The value of the record header that identifies the schema, if any.
    header: Option<Vec<u8>>,
}

/// The bytes of a key, a value or a header: as text if they are valid UTF-8, and otherwise in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Data {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) base64: Option<String>,
    /// The size in bytes before truncation.
    pub(super) size: usize,
    /// Whether the data was truncated.
    pub(super) is_cut: bool,
}

impl Data {
    /// Keeps the first `max_bytes` bytes. Text is truncated at a character boundary.
    pub(super) fn new(bytes: &[u8], max_bytes: usize) -> Data {
        let size = bytes.len();
        let is_cut = bytes.len() > max_bytes;
        let shown = &bytes[..size.min(max_bytes)];

        let text = match str::from_utf8(shown) {
            Ok(text) => Some(text),
            // The text is valid, except that truncation split its last character.
            Err(error) if is_cut && error.error_len().is_none() => str::from_utf8(&shown[..error.valid_up_to()]).ok(),
            Err(_) => None,
        };

        let base64 = if text.is_none() { Some(STANDARD.encode(shown)) } else { None };
        Data { text: text.map(str::to_owned), base64, size, is_cut }
    }
}

impl Record {
    /// Converts a record, truncating it to the given limits.
    pub(super) fn new(partition: i32, record: &RecordView<'_>, limits: TruncationLimits) -> Record {
        let data = |bytes: &[u8]| {
            let data = Data::new(bytes, limits.bytes);
            match data.text {
                Some(text) if limits.is_readable => Data { text: Some(readable(&text).into_owned()), ..data },
                text => Data { text, ..data },
            }
        };
        // Keep the full bytes for later decoding if they may reference a schema: by a header, or by the schema
        // registry's magic byte 0.
        let encoded = |bytes: Option<&[u8]>, name| {
            let header = framing::id_header(record.headers, name);
            let bytes = bytes.filter(|bytes| header.is_some() || bytes.first() == Some(&0))?;
            let header = header.map(<[u8]>::to_vec);
            (bytes.len() <= MAX_DECODED).then(|| Encoded { bytes: bytes.to_vec(), header })
        };

        let headers = record.headers.take(limits.headers);
        Record {
            schema: None,
            key_schema: None,
            problem: None,
            encoded: encoded(record.value, VALUE_HEADER),
            encoded_key: encoded(record.key, KEY_HEADER),
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(data),
            value: record.value.map(data),
            headers: headers.map(|header| (data(header.key), header.value.map(data))).collect(),
        }
    }
}

/// A key or value that was decoded into JSON.
struct Decoded {
    data: Data,
    schema_name: String,
}

/// Why data that references a schema was not decoded.
enum DecodeError {
    /// The schema does not exist, or does not match the data.
    Schema(String),
    /// The registry failed, so no other record can be decoded either.
    Registry(RegistryError),
}

impl Encoded {
    /// Decodes the data into JSON. Returns `None` if the data references no schema.
    ///
    /// # Errors
    /// Fails if the schema cannot be fetched or does not match the data.
    async fn decode(
        &self,
        registry: &RegistryClient,
        subject: &str,
        limits: TruncationLimits,
    ) -> Result<Option<Decoded>, DecodeError> {
        let Ok((key, framed)) = framing::split(&self.bytes, self.header.as_deref()) else { return Ok(None) };
        let schema = match registry.schema_of(&key, subject).await {
            Ok(schema) => schema,
            Err(error) if error.is_schema_error() => return Err(DecodeError::Schema(format!("{key}: {error}"))),
            Err(error) => return Err(DecodeError::Registry(error)),
        };

        let mismatch = |reason: String| DecodeError::Schema(format!("{key} does not match the data: {reason}"));
        let text = json_text(&schema.parsed, framed).map_err(|reason| mismatch(reason.to_string()))?;
        if matches!(*schema.parsed, ParsedSchema::Json(_))
            && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&text)
        {
            return Err(mismatch(error.to_string()));
        }

        let data = Data::new(text.as_bytes(), limits.bytes);
        let size = if data.is_cut { data.size } else { self.bytes.len() };
        Ok(Some(Decoded { data: Data { size, ..data }, schema_name: key.to_string() }))
    }
}

/// Replaces the records' keys and values with decoded JSON where the registry has their schemas. Others keep their raw
/// bytes.
///
/// # Errors
/// Returns a message if the registry fails or does not respond in time. The remaining records are left undecoded.
pub(super) async fn decode(
    console: &Console,
    records: &mut [Record],
    topic: &str,
    limits: TruncationLimits,
) -> Result<(), String> {
    let Some(registry) = &console.options.registry else { return Ok(()) };
    match console.within(REQUEST_TIMEOUT, decode_all(records, topic, registry, limits)).await {
        Some(result) => result.map_err(|error| error.to_string()),
        None => Err(format!("the schema registry did not respond within {REQUEST_TIMEOUT:?}")),
    }
}

async fn decode_all(
    records: &mut [Record],
    topic: &str,
    registry: &RegistryClient,
    limits: TruncationLimits,
) -> Result<(), RegistryError> {
    let key_subject = format!("{topic}-key");
    let value_subject = format!("{topic}-value");
    for record in records {
        if let Some(encoded) = record.encoded_key.take() {
            match encoded.decode(registry, &key_subject, limits).await {
                Ok(Some(Decoded { data, schema_name })) => {
                    record.key = Some(data);
                    record.key_schema = Some(schema_name);
                }
                // Keys are often binary numbers that merely resemble a schema ID.
                Ok(None) | Err(DecodeError::Schema(_)) => {}
                Err(DecodeError::Registry(error)) => return Err(error),
            }
        }

        let Some(encoded) = record.encoded.take() else { continue };
        match encoded.decode(registry, &value_subject, limits).await {
            Ok(Some(Decoded { data, schema_name })) => {
                record.value = Some(data);
                record.schema = Some(schema_name);
            }
            Ok(None) => {}
            Err(DecodeError::Schema(problem)) => record.problem = Some(problem),
            Err(DecodeError::Registry(error)) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_truncates_at_char_boundary_and_base64_encodes_binary() {
        let text = |text: &str, is_cut| Data { text: Some(text.into()), base64: None, size: 4, is_cut };
        assert_eq!(Data::new("a\u{e9}b".as_bytes(), 4), text("a\u{e9}b", false));
        assert_eq!(Data::new("a\u{e9}b".as_bytes(), 2), text("a", true));
        let bytes = Data { text: None, base64: Some("/wA=".into()), size: 2, is_cut: false };
        assert_eq!(Data::new(b"\xff\0", 9), bytes);
        // The last character is incomplete in the record itself.
        assert!(Data::new(b"a\xc3", 9).text.is_none());
    }
}
