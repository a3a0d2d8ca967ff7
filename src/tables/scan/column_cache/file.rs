//! The format of a chunk's files.
//!
//! ```text
//! file     column ... | footer | footer length u32 | footer CRC u32
//! column   an uncompressed Arrow IPC stream of one array, padded to 64 bytes; empty for a fact
//! footer   identity u64 | has gaps u8 | count u32 | schema ... | entry ...
//! schema   part u8 | is GUID u8 | ID or GUID, 16 bytes | hash of the definition u64
//! entry    key u64 | start u64 | end u64 | CRC u32
//! ```
//! Numbers outside the columns are big endian, and the CRCs are CRC-32C. The identity is a hash of the release's version
//! and of the chunk's records. A column is checked against its CRC, and validated, whenever it is read.
//!
//! Crash: a file is renamed into place without a sync. A reader that finds any mismatch removes the whole chunk.

use std::collections::{BTreeMap, HashMap};
use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;
use arrow_array::{Array, ArrayRef, BinaryViewArray, Decimal128Array, RecordBatch, StringViewArray};
use arrow_buffer::{Buffer, ScalarBuffer};
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::StreamEncoder;
use arrow_schema::{ArrowError, DataType};
use bytes::{Buf, BufMut};
use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};
use strandline_common::ids::Offset;
use strandline_log::column_cache::{CachedChunks, ChunkFiles};
use strandline_registry::framing::SchemaKey;

use super::keys::{Column, ColumnKey, RecordPart, WantedColumns, hash};

/// Raise this whenever a decoder's output or this format changes within a release.
const FORMAT_VERSION: u32 = 1;
const ALIGNMENT: u64 = 64;
const TRAILER_BYTES: u64 = 8;

/// The location of a column.
#[derive(Debug, Clone)]
struct ColumnEntry {
    file: usize,
    bytes: Range<u64>,
    crc: u32,
}

/// The hash of each registered schema that a file's columns were decoded with.
type SchemaHashes = BTreeMap<(RecordPart, SchemaKey), u64>;

#[derive(Default)]
struct Footer {
    has_gaps: bool,
    schemas: SchemaHashes,
    columns: HashMap<ColumnKey, ColumnEntry>,
}

/// The columns in the files of a chunk. A new chunk has none.
pub(super) struct OpenChunk {
    cache: CachedChunks,
    pub(super) files: ChunkFiles,
    /// Whether compaction has removed any of the offsets.
    pub(super) has_gaps: bool,
    columns: HashMap<ColumnKey, ColumnEntry>,
}

impl OpenChunk {
    /// Reads the footers of the chunk with these offsets. Returns `None` if it cannot be used.
    pub(super) fn new(cache: CachedChunks, offsets: Range<Offset>, wanted: &WantedColumns) -> Option<OpenChunk> {
        let files = cache.open(offsets)?;
        let mut chunk = OpenChunk { cache, files, has_gaps: false, columns: HashMap::new() };

        for (index, size) in chunk.files.sizes().enumerate().collect::<Vec<_>>() {
            let Some(footer) = chunk.read_footer(index, size) else {
                return chunk.discard("a file is damaged, or belongs to other records or another release");
            };
            for ((part, key), stored_hash) in footer.schemas {
                if wanted.schemas(part).is_some() && wanted.schema_hash(part, key)? != stored_hash {
                    return chunk.discard("the registry has another schema for the records' schema ID");
                }
            }
            chunk.has_gaps = footer.has_gaps;
            chunk.columns.extend(footer.columns);
        }
        Some(chunk)
    }

    fn identity(&self) -> u64 {
        hash((env!("CARGO_PKG_VERSION"), FORMAT_VERSION, self.files.identity))
    }

    fn discard<T>(&self, reason: &str) -> Option<T> {
        self.cache.discard(&self.files.offsets, &reason);
        None
    }

    fn read_footer(&self, file: usize, size: u64) -> Option<Footer> {
        let end = size.checked_sub(TRAILER_BYTES)?;
        let mut trailer = self.files.slice(file, end..size)?;
        let start = end.checked_sub(trailer.try_get_u32().ok()?.into())?;
        let mut bytes = self.files.slice(file, start..end)?;
        if crc32_iscsi(&bytes) != trailer.try_get_u32().ok()? || bytes.try_get_u64().ok()? != self.identity() {
            return None;
        }

        let mut footer = Footer { has_gaps: bytes.try_get_u8().ok()? != 0, ..Footer::default() };
        for _ in 0..bytes.try_get_u32().ok()? {
            let part = if bytes.try_get_u8().ok()? == 0 { RecordPart::Key } else { RecordPart::Value };
            let is_guid = bytes.try_get_u8().ok()? != 0;
            let id = bytes.try_get_i128().ok()?;
            let key = if is_guid { SchemaKey::Guid(id.to_be_bytes()) } else { SchemaKey::Id(id.try_into().ok()?) };
            footer.schemas.insert((part, key), bytes.try_get_u64().ok()?);
        }
        while bytes.has_remaining() {
            let key = ColumnKey(bytes.try_get_u64().ok()?);
            let range = bytes.try_get_u64().ok()?..bytes.try_get_u64().ok()?;
            footer.columns.insert(key, ColumnEntry { file, bytes: range, crc: bytes.try_get_u32().ok()? });
        }
        Some(footer)
    }

    pub(super) fn contains(&self, key: ColumnKey) -> bool {
        self.columns.contains_key(&key)
    }

    /// Returns a column whose buffers point into the mapped file, or `None` if it is missing or damaged.
    pub(super) fn array(&self, key: ColumnKey) -> Option<ArrayRef> {
        let ColumnEntry { file, bytes, crc } = self.columns.get(&key)?;
        let bytes = self.files.slice(*file, bytes.clone()).filter(|bytes| crc32_iscsi(bytes) == *crc);
        let batch = bytes.and_then(|bytes| StreamDecoder::new().decode(&mut Buffer::from(bytes)).ok()?);
        batch.and_then(|batch| batch.columns().first().cloned()).or_else(|| self.discard("a column is damaged"))
    }

    /// Returns the views of the column of strings or bytes with this key.
    pub(super) fn views(&self, key: ColumnKey) -> Option<ScalarBuffer<u128>> {
        let array = self.array(Column::Views(key).key())?;
        Some(array.as_primitive_opt::<Decimal128Type>()?.values().inner().clone().into())
    }

    /// Adds a file to the chunk. Returns `false` if the cache is full or the write failed.
    pub(super) fn store(&self, file: NewFile) -> bool {
        let mut footer = Vec::new();
        footer.put_u64(self.identity());
        footer.put_u8(file.footer.has_gaps.into());

        footer.put_u32(file.footer.schemas.len() as u32);
        for ((part, key), schema_hash) in file.footer.schemas {
            footer.put_u8((part == RecordPart::Value).into());
            footer.put_u8(matches!(key, SchemaKey::Guid(_)).into());
            footer.put_i128(match key {
                SchemaKey::Id(id) => id.into(),
                SchemaKey::Guid(guid) => i128::from_be_bytes(guid),
            });
            footer.put_u64(schema_hash);
        }
        for (key, entry) in file.footer.columns {
            footer.put_u64(key.0);
            footer.put_u64(entry.bytes.start);
            footer.put_u64(entry.bytes.end);
            footer.put_u32(entry.crc);
        }

        let crc = crc32_iscsi(&footer);
        footer.put_u32(footer.len() as u32);
        footer.put_u32(crc);

        let mut parts: Vec<_> = file.buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
        parts.push(IoSlice::new(&footer));
        self.cache.store(&self.files, &mut parts)
    }
}

/// The contents of a file that has not been written yet.
pub(super) struct NewFile {
    footer: Footer,
    buffers: Vec<Buffer>,
    size: u64,
}

impl NewFile {
    pub(super) fn new(has_gaps: bool) -> NewFile {
        NewFile { footer: Footer { has_gaps, ..Footer::default() }, buffers: Vec::new(), size: 0 }
    }

    pub(super) fn contains(&self, key: ColumnKey) -> bool {
        self.footer.columns.contains_key(&key)
    }

    pub(super) fn add_schema(&mut self, part: RecordPart, key: SchemaKey, schema_hash: u64) {
        self.footer.schemas.insert((part, key), schema_hash);
    }

    pub(super) fn add_fact(&mut self, key: ColumnKey) {
        self.footer.columns.insert(key, ColumnEntry { file: 0, bytes: 0..0, crc: 0 });
    }

    /// Adds a column. Strings and bytes also get views, so that neither pyarrow nor polars has to convert them.
    pub(super) fn add_array(&mut self, key: ColumnKey, array: &ArrayRef) -> Result<(), ArrowError> {
        let views = match array.data_type() {
            DataType::Utf8 => Some(StringViewArray::from(array.as_string::<i32>()).views().clone()),
            DataType::Binary => Some(BinaryViewArray::from(array.as_binary::<i32>()).views().clone()),
            _ => None,
        };
        if let Some(views) = views {
            // A decimal has the width and the alignment of a view.
            let views: ArrayRef = Arc::new(Decimal128Array::new(views.into_inner().into(), None));
            self.add_array(Column::Views(key).key(), &views)?;
        }

        let batch = RecordBatch::try_from_iter_with_nullable([("", array.clone(), true)])?;
        let buffers = StreamEncoder::try_new(&batch.schema())?.encode(&batch)?;
        let start = self.size;
        let mut crc = Digest::new(CrcAlgorithm::Crc32Iscsi);
        for buffer in buffers {
            crc.update(&buffer);
            self.push(buffer);
        }

        self.footer.columns.insert(key, ColumnEntry { file: 0, bytes: start..self.size, crc: crc.finalize() as u32 });
        self.push(Buffer::from_vec(vec![0u8; (self.size.next_multiple_of(ALIGNMENT) - self.size) as usize]));
        Ok(())
    }

    fn push(&mut self, buffer: Buffer) {
        self.size += buffer.len() as u64;
        self.buffers.push(buffer);
    }
}
