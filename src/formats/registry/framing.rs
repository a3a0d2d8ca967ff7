//! Confluent's wire format for the schema ID in a record.
//!
//! | location | bytes |
//! |---|---|
//! | payload prefix | `00`, a 4-byte ID, the message indexes for Protobuf, then the data |
//! | payload prefix, in some registries | `00`, an 8-byte ID; IDs start at 1, and the first 4 bytes are 0 |
//! | the `__key_schema_id` or `__value_schema_id` header | `01`, a 16-byte GUID, the message indexes for Protobuf |
//!
//! The message indexes locate a message in its file, outermost first. They are encoded as zigzag varints: the count,
//! followed by each index. A single `00` byte means the first message.
//!
//! Other binary values may also start with 0, so the ID is only meaningful if the value is expected to have a schema.

use std::fmt;

use strandline_record::Headers;

use crate::SchemaType;
use crate::definition::guid;
use crate::protobuf::wire::{Reader, Value, fields, put_varint, unzigzag, zigzag};

/// The header that may contain a value's schema ID.
pub const VALUE_HEADER: &[u8] = b"__value_schema_id";
/// The header that may contain a key's schema ID.
pub const KEY_HEADER: &[u8] = b"__key_schema_id";
/// Maximum nesting depth of a message, and so the maximum number of indexes.
const MAX_DEPTH: i64 = 100;

/// How a record identifies its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaKey {
    /// The schema's numeric ID in one registry.
    Id(i32),
    /// The schema's hash, which is the same in all registries.
    Guid([u8; 16]),
}

impl fmt::Display for SchemaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaKey::Id(id) => write!(f, "schema {id}"),
            SchemaKey::Guid(hash) => write!(f, "schema {}", guid(hash)),
        }
    }
}

/// Returns the value of the schema ID header `name`. The last such header applies, as in Confluent's Java deserializer,
/// because a serializer appends its header to those that the application forwarded from another record.
#[inline]
pub fn id_header<'a>(headers: Headers<'a>, name: &[u8]) -> Option<&'a [u8]> {
    headers.filter(|header| header.key == name).last()?.value
}

/// Splits a value into its schema ID and payload. `header` is the value of the record's schema ID header, if any.
///
/// # Errors
/// Fails if there is no valid schema ID.
#[inline]
pub fn split<'a>(value: &'a [u8], header: Option<&'a [u8]>) -> Result<(SchemaKey, FramedPayload<'a>), &'static str> {
    if let Some(header) = header {
        // A header is magic byte 1, a 16-byte GUID, and any Protobuf message indexes.
        let [1, rest @ ..] = header else { return Err("its header has no schema id of a known form") };
        let (hash, indexes) = rest.split_first_chunk().ok_or("the schema id in its header is truncated")?;
        return Ok((SchemaKey::Guid(*hash), FramedPayload { indexes: Some(indexes), data: value }));
    }
    match value {
        // Magic byte 0 precedes a big-endian ID of 4 bytes. IDs are never 0, so four more zero bytes mean an 8-byte ID.
        [0, 0, 0, 0, 0, a, b, c, d, data @ ..] | [0, a, b, c, d, data @ ..] => {
            match i32::from_be_bytes([*a, *b, *c, *d]) {
                0 => Err("its schema id is 0"),
                id => Ok((SchemaKey::Id(id), FramedPayload { indexes: None, data })),
            }
        }
        [0, ..] => Err("its schema id is truncated"),
        _ => Err("it does not begin with a schema id: it was not written by a schema registry serializer"),
    }
}

/// The payload that follows a schema ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FramedPayload<'a> {
    /// The Protobuf message indexes, if they are in the header.
    indexes: Option<&'a [u8]>,
    /// The data, preceded by the message indexes unless those are in the header.
    pub data: &'a [u8],
}

/// The parts of a Protobuf payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProtobufPayload<'a> {
    /// The encoded message indexes.
    pub indexes: &'a [u8],
    /// The message data.
    pub data: &'a [u8],
}

impl<'a> FramedPayload<'a> {
    /// Splits a Protobuf payload into its encoded message indexes and the message data.
    ///
    /// # Errors
    /// Fails if the indexes are corrupt.
    pub fn message(self) -> Result<ProtobufPayload<'a>, &'static str> {
        let whole = self.indexes.unwrap_or(self.data);
        let mut reader = Reader::new(whole);
        let count = reader.varint().map(unzigzag).filter(|count| (0..=MAX_DEPTH).contains(count));
        for _ in 0..count.ok_or("its message indexes are damaged")? {
            let index = reader.varint().filter(|index| unzigzag(*index) >= 0);
            index.ok_or("its message indexes are damaged")?;
        }
        let indexes = &whole[..whole.len() - reader.rest().len()];
        Ok(ProtobufPayload { indexes, data: if self.indexes.is_some() { self.data } else { reader.rest() } })
    }

    /// Guesses the schema type from the data, because the wire format does not include it.
    pub fn inferred_type(self) -> SchemaType {
        match self.data.trim_ascii() {
            [b'{', .., b'}'] | [b'[', .., b']'] => SchemaType::Json,
            _ if self.is_message() => SchemaType::Protobuf,
            _ => SchemaType::Avro,
        }
    }

    /// Returns whether the payload parses as Protobuf message indexes followed by at least one field.
    fn is_message(self) -> bool {
        let Ok(ProtobufPayload { data, .. }) = self.message() else { return false };
        let is_plain = |field| !matches!(field, Ok((_, Value::StartGroup | Value::EndGroup)) | Err(_));
        !data.is_empty() && fields(data).all(is_plain)
    }
}

/// Decodes message indexes into the message's path in its file.
pub fn path(indexes: &[u8]) -> Vec<usize> {
    let mut reader = Reader::new(indexes);
    let count = reader.varint().map_or(0, unzigzag);
    let path: Vec<usize> = (0..count).filter_map(|_| usize::try_from(unzigzag(reader.varint()?)).ok()).collect();
    if path.is_empty() { vec![0] } else { path }
}

/// Writes a value's schema ID prefix, including the message indexes for Protobuf.
pub fn put_prefix(out: &mut Vec<u8>, id: i32, message: Option<&[usize]>) {
    out.push(0);
    out.extend_from_slice(&id.to_be_bytes());
    if let Some(path) = message {
        put_indexes(out, path);
    }
}

/// Writes the message indexes for a Protobuf message's path in its file.
pub fn put_indexes(out: &mut Vec<u8>, path: &[usize]) {
    if path == [0] {
        return out.push(0);
    }
    put_varint(out, zigzag(path.len() as i64));
    path.iter().for_each(|index| put_varint(out, zigzag(*index as i64)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_reads_id_from_prefix_or_header() {
        assert_eq!(
            split(&[0, 0, 0, 1, 2, 9], None).map(|(key, rest)| (key, rest.data)),
            Ok((SchemaKey::Id(258), &[9][..]))
        );
        let header: Vec<u8> = [1].into_iter().chain([7; 16]).chain([0]).collect();
        let (key, rest) = split(b"data", Some(&header)).unwrap();
        assert_eq!(
            (key, rest.message()),
            (SchemaKey::Guid([7; 16]), Ok(ProtobufPayload { indexes: &[0], data: b"data" }))
        );
        for (value, header) in
            [(&b"{}"[..], None), (&[0, 1], None), (&[], None), (&[], Some(&[0, 1][..])), (&[], Some(&[1, 2]))]
        {
            assert!(split(value, header).is_err(), "{value:?}");
        }
    }

    #[test]
    fn schema_type_is_inferred_from_payload() {
        type Case = (&'static [u8], Option<(i32, SchemaType)>);
        let cases: [Case; 10] = [
            (b"\0\0\0\0\x07\x06Ann\x54", Some((7, SchemaType::Avro))),
            (b"\0\0\0\0\x07\0\x0a\x03Ann\x10\x2a", Some((7, SchemaType::Protobuf))),
            // The second message nested in the first.
            (b"\0\0\0\0\x07\x04\0\x02\x0a\x03Ann", Some((7, SchemaType::Protobuf))),
            (b"\0\0\x01\0\x07 {\"name\":\"Ann\"}\n", Some((65_543, SchemaType::Json))),
            (b"\0\0\0\0\0\0\0\0\x07{\"name\":\"Ann\"}", Some((7, SchemaType::Json))),
            (b"\0\0\0\0\0\0\0\0\x07\x06Ann\x54", Some((7, SchemaType::Avro))),
            // Avro: a null union branch, then a string.
            (b"\0\0\0\0\x07\0\x08abcd", Some((7, SchemaType::Avro))),
            (b"\0\0\0\0\x07", Some((7, SchemaType::Avro))),
            (b"\0\0\0\0\0", None),
            (b"{\"name\":\"Ann\"}", None),
        ];
        for (value, expected) in cases {
            let found = split(value, None).map(|(key, framed)| (key, framed.inferred_type()));
            assert_eq!(found.ok(), expected.map(|(id, kind)| (SchemaKey::Id(id), kind)), "{value:?}");
        }
    }

    #[test]
    fn message_indexes_round_trip() {
        for message in [&[0][..], &[1], &[0, 0], &[2, 0, 300]] {
            let mut value = Vec::new();
            put_prefix(&mut value, 7, Some(message));
            value.extend(b"data");
            let (_, rest) = split(&value, None).unwrap();
            let ProtobufPayload { indexes, data } = rest.message().unwrap();
            assert_eq!((path(indexes).as_slice(), data), (message, &b"data"[..]));
        }
        // The long form of index 0 is equivalent to the single-byte form.
        assert_eq!([path(&[0]), path(&[2, 0])], [[0], [0]]);
        for damaged in [&[][..], &[4, 0], &[1], &[2, 1], &[0xff, 0xff, 3]] {
            assert!(FramedPayload { indexes: None, data: damaged }.message().is_err(), "{damaged:?}");
        }
    }
}
