//! The id of a schema in a record, as Confluent's serializers write it.
//!
//! | place | bytes |
//! |---|---|
//! | in front of the value | `00`, the id in 4 bytes, for Protobuf the indexes of the message; then the data |
//! | the same, from some registries | `00`, the id in 8 bytes; ids begin with 1, so the first 4 bytes are 0 |
//! | in the header `__key_schema_id` or `__value_schema_id` | `01`, the GUID in 16 bytes, for Protobuf the indexes |
//!
//! The indexes lead to a message in the file, outermost first: their count, and then each, as zigzag varints. A single
//! byte `00` means the first message.
//!
//! Other binary values may begin with 0 as well: the id means something only if the value is expected to have a schema.

use std::fmt;

use crate::SchemaType;
use crate::definition::guid;
use crate::protobuf::wire::{Reader, Value, fields, put_varint, unzigzag, zigzag};

/// The header that may have the id of a value's schema.
pub const VALUE_HEADER: &[u8] = b"__value_schema_id";
/// The header that may have the id of a key's schema.
pub const KEY_HEADER: &[u8] = b"__key_schema_id";
/// How deep a message may be in others.
const MAX_DEPTH: i64 = 100;

/// The id of a schema in records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaKey {
    /// Its number in one registry.
    Id(i32),
    /// Its hash, the same in all registries.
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

/// Returns the schema of a value, and what follows the id. `header` is the content of the record's header, if it has one.
///
/// # Errors
/// Why the value has no schema.
#[inline]
pub fn split<'a>(value: &'a [u8], header: Option<&'a [u8]>) -> Result<(SchemaKey, FramedPayload<'a>), &'static str> {
    if let Some(header) = header {
        let [1, rest @ ..] = header else { return Err("its header has no schema id of a known form") };
        let (hash, indexes) = rest.split_first_chunk().ok_or("the schema id in its header is truncated")?;
        return Ok((SchemaKey::Guid(*hash), FramedPayload { indexes: Some(indexes), data: value }));
    }
    match value {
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

/// What follows the id of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FramedPayload<'a> {
    /// The indexes of a Protobuf message, if they are in the header.
    indexes: Option<&'a [u8]>,
    /// The data, with the indexes before it if they are not in the header.
    pub data: &'a [u8],
}

impl<'a> FramedPayload<'a> {
    /// Returns the indexes of a Protobuf message as they were written, and its data.
    ///
    /// # Errors
    /// The indexes are damaged.
    pub fn message(self) -> Result<(&'a [u8], &'a [u8]), &'static str> {
        let whole = self.indexes.unwrap_or(self.data);
        let mut reader = Reader::new(whole);
        let count = reader.varint().map(unzigzag).filter(|count| (0..=MAX_DEPTH).contains(count));
        for _ in 0..count.ok_or("its message indexes are damaged")? {
            let index = reader.varint().filter(|index| unzigzag(*index) >= 0);
            index.ok_or("its message indexes are damaged")?;
        }
        let indexes = &whole[..whole.len() - reader.rest().len()];
        Ok((indexes, if self.indexes.is_some() { self.data } else { reader.rest() }))
    }

    /// Returns the type of the schema as the data suggests it: no byte names it.
    pub fn inferred_type(self) -> SchemaType {
        match self.data.trim_ascii() {
            [b'{', .., b'}'] | [b'[', .., b']'] => SchemaType::Json,
            _ if self.is_message() => SchemaType::Protobuf,
            _ => SchemaType::Avro,
        }
    }

    /// Returns whether these are the indexes of a message, and a message with at least one field.
    fn is_message(self) -> bool {
        let Ok((_, data)) = self.message() else { return false };
        let is_plain = |field| !matches!(field, Ok((_, Value::StartGroup | Value::EndGroup)) | Err(_));
        !data.is_empty() && fields(data).all(is_plain)
    }
}

/// Returns the path of a message in its file.
pub fn path(indexes: &[u8]) -> Vec<usize> {
    let mut reader = Reader::new(indexes);
    let count = reader.varint().map_or(0, unzigzag);
    let path: Vec<usize> = (0..count).filter_map(|_| usize::try_from(unzigzag(reader.varint()?)).ok()).collect();
    if path.is_empty() { vec![0] } else { path }
}

/// Writes the bytes in front of a value.
pub fn put_prefix(out: &mut Vec<u8>, id: i32, message: Option<&[usize]>) {
    out.push(0);
    out.extend_from_slice(&id.to_be_bytes());
    match message {
        None => {}
        Some([0]) => out.push(0),
        Some(path) => {
            put_varint(out, zigzag(path.len() as i64));
            path.iter().for_each(|index| put_varint(out, zigzag(*index as i64)));
        }
    }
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
        assert_eq!((key, rest.message()), (SchemaKey::Guid([7; 16]), Ok((&[0][..], &b"data"[..]))));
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
            // The second message in the first one.
            (b"\0\0\0\0\x07\x04\0\x02\x0a\x03Ann", Some((7, SchemaType::Protobuf))),
            (b"\0\0\x01\0\x07 {\"name\":\"Ann\"}\n", Some((65_543, SchemaType::Json))),
            (b"\0\0\0\0\0\0\0\0\x07{\"name\":\"Ann\"}", Some((7, SchemaType::Json))),
            (b"\0\0\0\0\0\0\0\0\x07\x06Ann\x54", Some((7, SchemaType::Avro))),
            // Avro: null in a union, then a text.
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
            let (indexes, data) = rest.message().unwrap();
            assert_eq!((path(indexes).as_slice(), data), (message, &b"data"[..]));
        }
        // One index that is written in full means the same as the short form.
        assert_eq!([path(&[0]), path(&[2, 0])], [[0], [0]]);
        for damaged in [&[][..], &[4, 0], &[1], &[2, 1], &[0xff, 0xff, 3]] {
            assert!(FramedPayload { indexes: None, data: damaged }.message().is_err(), "{damaged:?}");
        }
    }
}
