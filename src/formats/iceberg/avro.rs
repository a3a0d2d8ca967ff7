//! A minimal reader and writer for Avro container files, covering what Iceberg manifests and manifest lists need.
//!
//! ```text
//! "Obj" 1 | metadata: a map with avro.schema, avro.codec and Iceberg's own keys | 16-byte sync marker
//! record count | size in bytes | the records | the sync marker        once for each block
//! ```
//! Readers locate columns by the field IDs in the schema, so a file may omit optional fields.

use std::collections::BTreeMap;

use strandline_registry::protobuf::wire::{Reader, put_varint, unzigzag, zigzag};

use super::IcebergError;

/// The magic bytes that start an Avro container file.
const MAGIC: &[u8] = b"Obj\x01";

/// Writes values in Avro's binary encoding.
#[derive(Debug, Default)]
pub(super) struct Encoder(Vec<u8>);

impl Encoder {
    pub(super) fn long(&mut self, value: i64) {
        put_varint(&mut self.0, zigzag(value));
    }

    pub(super) fn bytes(&mut self, value: &[u8]) {
        self.long(value.len() as i64);
        self.0.extend_from_slice(value);
    }

    pub(super) fn text(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    pub(super) fn boolean(&mut self, value: bool) {
        self.0.push(u8::from(value));
    }

    /// Writes a value of the type `["null", ...]`.
    pub(super) fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Encoder, T)) {
        match value {
            None => self.long(0),
            Some(value) => {
                self.long(1);
                write(self, value);
            }
        }
    }

    /// Writes a list.
    pub(super) fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, mut write: impl FnMut(&mut Encoder, T)) {
        if items.len() > 0 {
            self.long(items.len() as i64);
            items.for_each(|item| write(self, item));
        }
        self.long(0);
    }
}

/// Builds a container file from encoded records. `sync_marker` is any 16 bytes that do not occur in the
/// records.
pub(super) fn file(
    schema: &str,
    metadata: &[(&str, String)],
    sync_marker: [u8; 16],
    records: usize,
    content: &Encoder,
) -> Vec<u8> {
    let mut out = Encoder(MAGIC.to_vec());
    let avro_metadata = [("avro.schema", schema), ("avro.codec", "null")];
    let entries = avro_metadata.into_iter().chain(metadata.iter().map(|(name, value)| (*name, value.as_str())));
    out.list(entries.collect::<Vec<_>>().into_iter(), |out, (name, value)| {
        out.text(name);
        out.text(value);
    });
    out.0.extend_from_slice(&sync_marker);

    if records > 0 {
        out.long(records as i64);
        out.bytes(&content.0);
        out.0.extend_from_slice(&sync_marker);
    }
    out.0
}

/// Reads values in Avro's binary encoding.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decoder<'a>(Reader<'a>);

type Result<T> = std::result::Result<T, IcebergError>;

fn truncated_error() -> IcebergError {
    IcebergError::File("it is truncated or has an invalid length".to_owned())
}

impl<'a> Decoder<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.slice(length).ok_or_else(truncated_error)
    }

    pub(super) fn long(&mut self) -> Result<i64> {
        self.0.varint().map(unzigzag).ok_or_else(truncated_error)
    }

    pub(super) fn int(&mut self) -> Result<i32> {
        i32::try_from(self.long()?).map_err(|_| truncated_error())
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = usize::try_from(self.long()?).map_err(|_| truncated_error())?;
        self.take(length)
    }

    pub(super) fn text(&mut self) -> Result<String> {
        let bytes = self.bytes()?;
        String::from_utf8(bytes.to_vec()).map_err(|_| IcebergError::File("a string is not UTF-8".to_owned()))
    }

    pub(super) fn boolean(&mut self) -> Result<bool> {
        Ok(self.take(1)?[0] != 0)
    }

    pub(super) fn optional<T>(&mut self, read: impl FnOnce(&mut Decoder<'a>) -> Result<T>) -> Result<Option<T>> {
        match self.long()? {
            0 => Ok(None),
            1 => read(self).map(Some),
            _ => Err(truncated_error()),
        }
    }

    pub(super) fn list<T>(&mut self, mut read: impl FnMut(&mut Decoder<'a>) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        loop {
            let mut count = self.long()?;
            if count == 0 {
                return Ok(items);
            }
            if count < 0 {
                // The size of the block in bytes, for readers that skip it.
                self.long()?;
                count = -count;
            }

            for _ in 0..count {
                items.push(read(self)?);
            }
        }
    }
}

/// A block of records in a container file.
#[derive(Debug)]
struct Block<'a> {
    record_count: i64,
    bytes: &'a [u8],
}

/// A parsed container file.
#[derive(Debug)]
pub(super) struct ContainerFile<'a> {
    /// The key-value metadata from the file header.
    pub(super) metadata: BTreeMap<String, &'a [u8]>,
    blocks: Vec<Block<'a>>,
}

impl<'a> ContainerFile<'a> {
    /// Parses a file written by [`file`].
    ///
    /// # Errors
    /// Returns [`IcebergError::File`] if the file is corrupt or compressed.
    pub(super) fn new(bytes: &'a [u8]) -> Result<ContainerFile<'a>> {
        let mut input = Decoder(Reader::new(bytes));
        if input.take(MAGIC.len())? != MAGIC {
            return Err(IcebergError::File("it is not an Avro file".to_owned()));
        }

        let metadata = input.list(|input| Ok((input.text()?, input.bytes()?)))?;
        let metadata: BTreeMap<_, _> = metadata.into_iter().collect();
        if metadata.get("avro.codec").is_some_and(|codec| *codec != b"null") {
            return Err(IcebergError::File("it is compressed, so another program has written it".to_owned()));
        }

        let sync_marker = input.take(16)?;
        let mut blocks = Vec::new();
        while !input.0.rest().is_empty() {
            blocks.push(Block { record_count: input.long()?, bytes: input.bytes()? });
            if input.take(16)? != sync_marker {
                return Err(truncated_error());
            }
        }
        Ok(ContainerFile { metadata, blocks })
    }

    /// Decodes every record with `read`.
    ///
    /// # Errors
    /// Returns [`IcebergError::File`] if a record is corrupt.
    pub(super) fn records<T>(&self, mut read: impl FnMut(&mut Decoder<'a>) -> Result<T>) -> Result<Vec<T>> {
        let mut records = Vec::new();
        for block in &self.blocks {
            let mut input = Decoder(Reader::new(block.bytes));
            for _ in 0..block.record_count {
                records.push(read(&mut input)?);
            }
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_strings_round_trip() {
        let numbers = [0, 1, -1, 63, 64, -64, -65, i64::from(i32::MAX), i64::MAX, i64::MIN];
        let mut out = Encoder::default();
        out.list(numbers.iter(), |out, number| out.long(*number));
        out.text("délai");
        out.optional(None::<i64>, |out, value| out.long(value));
        out.optional(Some(true), |out, value| out.boolean(value));
        let bytes = file("\"x\"", &[("content", "data".to_owned())], [7; 16], 1, &out);
        let opened = ContainerFile::new(&bytes).unwrap();
        assert_eq!(opened.metadata["content"], b"data");
        let read = opened.records(|input| {
            let numbers = input.list(Decoder::long)?;
            Ok((numbers, input.text()?, input.optional(Decoder::long)?, input.optional(Decoder::boolean)?))
        });
        assert_eq!(read.unwrap(), [(numbers.to_vec(), "délai".to_owned(), None, Some(true))]);
        for length in 0..bytes.len() {
            let cut = ContainerFile::new(&bytes[..length])
                .and_then(|opened| opened.records(|input| input.list(Decoder::long)));
            assert!(cut.is_err() || cut.unwrap().is_empty(), "{length}");
        }
    }
}
