//! The encoding of claims and journal objects. A chunk contains raw file bytes, without a header.
//!
//! ```text
//! claim            {"version":1,"id":"MkU3OEVBNTcwNTJENDM2Qg","host":"web-2","time":1767225600000}
//!
//! journal object   "SLBJ" | version u16 | epoch u64 | number u64 | closed u8 | change ... | CRC-32C u32
//! change           1 | name                                                                     remove the name
//!                  2 | name                                                                     create a directory
//!                  3 | name | file u64                                                          name a file
//!                  4 | file u64 | modified i64 | length u32 | bytes                             append to the tail
//!                  5 | file u64 | modified i64 | epoch u64 | number u64 | length u32 | CRC-32C u32   append a chunk
//! name             length u32 | UTF-8
//! ```
//!
//! Integers are big-endian, and a journal object's final CRC covers all preceding bytes. A checkpoint's changes apply
//! to an empty manifest. `closed` is 1 in the last object that a broker writes when it closes the data directory.
//!
//! Crash: object writes are atomic. A round writes its chunks before the journal object that refers to them.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use serde_json::{Value, json};
use strandline_common::checksum::crc32c;
use strandline_common::datetime;
use strandline_common::ids::Timestamp;

use crate::error::BucketErrorKind;
use crate::names::{ChunkObjectName, JournalObjectName, ObjectName};
use crate::table::{DataDirManifestEdit, DataDirManifestEntry, UploadedFileChunk};

const MAGIC: &[u8] = b"SLBJ";
const VERSION: u16 = 1;

/// The host and time of an epoch's claim, formatted for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriterEpochOwner {
    pub(crate) host: String,
    pub(crate) time: String,
}

/// Encodes a claim. `id` must be random, because a starting broker recognizes its own claim by comparing the bytes.
pub(crate) fn encode_claim(id: &str, host: &str, time: Timestamp) -> Bytes {
    json!({"version": VERSION, "id": id, "host": host, "time": time}).to_string().into()
}

/// Decodes a claim. This never fails, because even a malformed object claims its epoch.
pub(crate) fn decode_claim(bytes: &[u8]) -> WriterEpochOwner {
    let claim: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let host = claim["host"].as_str().unwrap_or("(unknown)").to_owned();
    let time = claim["time"].as_i64().map_or_else(|| "an unknown time".to_owned(), datetime::show);
    WriterEpochOwner { host, time }
}

/// The content of a journal object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ManifestJournalRecord {
    pub(crate) is_closed: bool,
    pub(crate) changes: Vec<DataDirManifestEdit>,
}

/// Encodes a journal object.
pub(crate) fn encode(name: JournalObjectName, is_closed: bool, changes: &[DataDirManifestEdit]) -> Bytes {
    let mut out = MAGIC.to_vec();
    out.put_u16(VERSION);
    out.put_u64(name.epoch);
    out.put_u64(name.number);
    out.put_u8(is_closed.into());

    for change in changes {
        put_change(&mut out, change);
    }

    let crc = crc32c(&out);
    out.put_u32(crc);
    out.into()
}

/// Encodes an edit as a one-byte type tag followed by its fields.
fn put_change(out: &mut Vec<u8>, change: &DataDirManifestEdit) {
    match change {
        DataDirManifestEdit::Name(name, None) => {
            out.put_u8(1);
            put_sized(out, name.as_bytes());
        }
        DataDirManifestEdit::Name(name, Some(DataDirManifestEntry::Directory)) => {
            out.put_u8(2);
            put_sized(out, name.as_bytes());
        }
        DataDirManifestEdit::Name(name, Some(DataDirManifestEntry::File(id))) => {
            out.put_u8(3);
            put_sized(out, name.as_bytes());
            out.put_u64(*id);
        }
        DataDirManifestEdit::Bytes(id, modified, bytes) => {
            out.put_u8(4);
            out.put_u64(*id);
            out.put_i64(*modified);
            put_sized(out, bytes);
        }
        DataDirManifestEdit::Chunk(id, modified, chunk) => {
            out.put_u8(5);
            out.put_u64(*id);
            out.put_i64(*modified);
            out.put_u64(chunk.name.epoch);
            out.put_u64(chunk.name.number);
            out.put_u32(chunk.len);
            out.put_u32(chunk.crc);
        }
    }
}

fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    // The length fits in a `u32`, because a file's tail is smaller than the journal between two checkpoints.
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Decodes and verifies a journal object.
pub(crate) fn decode(name: JournalObjectName, mut bytes: Bytes) -> Result<ManifestJournalRecord, BucketErrorKind> {
    let object = ObjectName::Journal(name);
    let Some((body, crc)) = bytes.split_last_chunk().filter(|(body, _)| body.starts_with(MAGIC)) else {
        return Err(BucketErrorKind::Damaged(format!("{object} is not a journal object")));
    };
    if crc32c(body) != u32::from_be_bytes(*crc) {
        return Err(BucketErrorKind::Damaged(format!("{object} failed its CRC check")));
    }

    bytes.truncate(body.len());
    bytes.advance(MAGIC.len());
    match bytes.try_get_u16() {
        Ok(version) if version > VERSION => Err(BucketErrorKind::TooNew { object: object.to_string(), version }),
        _ => get_content(name, bytes)
            .map_err(|BucketFormatError| BucketErrorKind::Damaged(format!("{object} has invalid content"))),
    }
}

/// A journal object's content is malformed.
struct BucketFormatError;

impl From<TryGetError> for BucketFormatError {
    fn from(_: TryGetError) -> BucketFormatError {
        BucketFormatError
    }
}

fn get_content(name: JournalObjectName, mut bytes: Bytes) -> Result<ManifestJournalRecord, BucketFormatError> {
    if bytes.try_get_u64()? != name.epoch || bytes.try_get_u64()? != name.number {
        return Err(BucketFormatError);
    }
    let is_closed = bytes.try_get_u8()? == 1;

    let mut changes = Vec::new();
    while bytes.has_remaining() {
        changes.push(get_change(&mut bytes)?);
    }
    Ok(ManifestJournalRecord { is_closed, changes })
}

fn get_change(bytes: &mut Bytes) -> Result<DataDirManifestEdit, BucketFormatError> {
    Ok(match bytes.try_get_u8()? {
        1 => DataDirManifestEdit::Name(get_name(bytes)?, None),
        2 => DataDirManifestEdit::Name(get_name(bytes)?, Some(DataDirManifestEntry::Directory)),
        3 => DataDirManifestEdit::Name(get_name(bytes)?, Some(DataDirManifestEntry::File(bytes.try_get_u64()?))),
        4 => DataDirManifestEdit::Bytes(bytes.try_get_u64()?, bytes.try_get_i64()?, get_sized(bytes)?),
        5 => DataDirManifestEdit::Chunk(bytes.try_get_u64()?, bytes.try_get_i64()?, get_chunk(bytes)?),
        _ => return Err(BucketFormatError),
    })
}

fn get_chunk(bytes: &mut Bytes) -> Result<UploadedFileChunk, BucketFormatError> {
    let name = ChunkObjectName { epoch: bytes.try_get_u64()?, number: bytes.try_get_u64()? };
    Ok(UploadedFileChunk { name, len: bytes.try_get_u32()?, crc: bytes.try_get_u32()? })
}

fn get_sized(bytes: &mut Bytes) -> Result<Bytes, BucketFormatError> {
    let len = bytes.try_get_u32()? as usize;
    if len > bytes.len() { Err(BucketFormatError) } else { Ok(bytes.split_to(len)) }
}

fn get_name(bytes: &mut Bytes) -> Result<String, BucketFormatError> {
    let name = String::from_utf8(get_sized(bytes)?.into()).map_err(|_| BucketFormatError)?;
    // Reject path traversal, so that copying the data directory cannot write outside the destination.
    let is_inside = name.split(['/', '\\']).all(|part| !["", ".", ".."].contains(&part));
    if is_inside { Ok(name) } else { Err(BucketFormatError) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: JournalObjectName = JournalObjectName { epoch: 3, number: 7, is_checkpoint: false };

    fn change() -> impl Strategy<Value = DataDirManifestEdit> {
        let entry = prop_oneof![
            Just(None),
            Just(Some(DataDirManifestEntry::Directory)),
            any::<u64>().prop_map(|id| Some(DataDirManifestEntry::File(id)))
        ];
        let chunk = any::<(u64, u64, u32, u32)>().prop_map(|(epoch, number, len, crc)| UploadedFileChunk {
            name: ChunkObjectName { epoch, number },
            len,
            crc,
        });
        prop_oneof![
            ("[a-zé]{1,9}(/[0-9a-z]{1,9})?", entry).prop_map(|(name, entry)| DataDirManifestEdit::Name(name, entry)),
            any::<(u64, i64, Vec<u8>)>().prop_map(|(id, time, bytes)| DataDirManifestEdit::Bytes(
                id,
                time,
                bytes.into()
            )),
            (any::<(u64, i64)>(), chunk).prop_map(|((id, time), chunk)| DataDirManifestEdit::Chunk(id, time, chunk)),
        ]
    }

    proptest! {
        #[test]
        fn journal_object_round_trips_and_corruption_is_detected(
            changes in prop::collection::vec(change(), 0..8), is_closed: bool, at: usize, flip in 1..=255_u8,
        ) {
            let bytes = encode(NAME, is_closed, &changes);
            prop_assert_eq!(decode(NAME, bytes.clone()), Ok(ManifestJournalRecord { is_closed, changes }));
            let at = at % bytes.len();
            prop_assert!(decode(NAME, bytes.slice(..at)).is_err());
            let other_name = JournalObjectName { number: 8, ..NAME };
            prop_assert!(decode(other_name, bytes.clone()).is_err());
            let mut damaged = bytes.to_vec();
            damaged[at] ^= flip;
            prop_assert!(matches!(decode(NAME, damaged.into()), Err(BucketErrorKind::Damaged(_))));
        }

        #[test]
        fn decoding_arbitrary_content_does_not_panic(content: Vec<u8>) {
            let header = encode(NAME, false, &[]);
            let bytes = [&header[MAGIC.len() + 2..header.len() - 4], &content].concat();
            let _ = get_content(NAME, bytes.into());
        }
    }

    #[test]
    fn decode_reports_newer_format_version_as_too_new() {
        let mut bytes = b"SLBJ\0\x02anything".to_vec();
        bytes.put_u32(crc32c(&bytes));
        assert!(matches!(decode(NAME, bytes.into()), Err(BucketErrorKind::TooNew { version: 2, .. })));
    }

    #[test]
    fn decode_rejects_name_outside_the_data_directory() {
        let bytes = encode(
            NAME,
            false,
            &[DataDirManifestEdit::Name("a/../../b".to_owned(), Some(DataDirManifestEntry::Directory))],
        );
        assert!(matches!(decode(NAME, bytes), Err(BucketErrorKind::Damaged(_))));
    }
}
