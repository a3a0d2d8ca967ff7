//! Writes a frame. Small values are copied, and large ones are spliced in.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use strandline_common::ids::Uuid;

use super::{ApiVersionRange, FieldPath, LengthWidth, MessageVersion, WireCodec};

/// Buffers of at least this length are spliced in by reference. Below it, copying is cheaper than writing an extra
/// chunk.
const MIN_SPLICE_LEN: usize = 4096;
/// The capacity for the bytes after a splice: about the size of the fields between the records of two partitions.
const CAPACITY_AFTER_SPLICE: usize = 128;
/// The maximum length of a string, in both the classic and the compact encoding.
const MAX_STRING: usize = i16::MAX as usize;

/// The reason why a message cannot be encoded in a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct EncodeError {
    /// The field that was being written.
    pub place: &'static FieldPath,
    /// The reason.
    pub problem: EncodeErrorKind,
}

/// The reasons why a value cannot be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodeErrorKind {
    /// The field has a value that this version does not support.
    #[error("has a value that version {0} does not support")]
    NotInVersion(i16),
    /// A null that is not allowed.
    #[error("is null, which version {0} does not allow")]
    UnexpectedNull(i16),
    /// A string that is too long.
    #[error("the string has {0} bytes: it must have at most 32767")]
    StringTooLong(usize),
    /// More bytes or items than a length field allows.
    #[error("the length is {0}: it must be at most 2147483646")]
    TooLong(usize),
    /// The message does not support the requested version.
    #[error("version {version} is not one of {supported}")]
    UnsupportedVersion {
        /// The requested version.
        version: i16,
        /// The supported versions.
        supported: ApiVersionRange,
    },
}

/// Collects a message's bytes.
///
/// ```text
/// first: [ size?, small values ]   done: [ spliced records ] [ small values ] [ spliced ] ...   head: [ growing ]
/// ```
/// `first` holds the bytes before the first splice. It stays mutable so that the size prefix can be filled in last.
#[derive(Debug)]
pub struct Encoder {
    first: Vec<u8>,
    finished_chunks: VecDeque<Bytes>,
    finished_len: usize,
    current_chunk: Vec<u8>,
    field_path: &'static FieldPath,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder {
            first: Vec::new(),
            finished_chunks: VecDeque::new(),
            finished_len: 0,
            current_chunk: Vec::new(),
            field_path: FieldPath::START,
        }
    }
}

impl Encoder {
    /// Creates an empty encoder. Nothing is allocated before the first byte.
    pub fn new() -> Encoder {
        Encoder::default()
    }

    /// Starts a frame, reserving four bytes for its size prefix. Complete it with [`Encoder::finish_frame`].
    pub(crate) fn begin_frame(capacity: usize) -> Encoder {
        let mut current_chunk = Vec::with_capacity(capacity);
        current_chunk.extend_from_slice(&[0; 4]);
        Encoder { current_chunk, ..Encoder::default() }
    }

    /// Completes a frame started with [`Encoder::begin_frame`] by filling in its size prefix.
    pub(crate) fn finish_frame(mut self) -> Result<Frame, EncodeError> {
        let len = self.len() - 4;
        let Ok(size) = i32::try_from(len) else { return Err(self.error(EncodeErrorKind::TooLong(len))) };
        let start = if self.first.is_empty() { &mut self.current_chunk } else { &mut self.first };
        start[..4].copy_from_slice(&size.to_be_bytes());
        Ok(self.finish())
    }

    /// Returns the number of written bytes.
    pub fn len(&self) -> usize {
        self.first.len() + self.finished_len + self.current_chunk.len()
    }

    /// Returns whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets the name of the next field, for errors.
    #[inline(always)]
    pub fn at(&mut self, place: &'static FieldPath) {
        self.field_path = place;
    }

    /// Creates an error of kind `problem` at the current field.
    #[cold]
    pub fn error(&self, problem: EncodeErrorKind) -> EncodeError {
        EncodeError { place: self.field_path, problem }
    }

    /// Returns the written bytes.
    pub fn finish(mut self) -> Frame {
        let len = self.len();
        if !self.first.is_empty() {
            self.finished_chunks.push_front(Bytes::from(self.first));
        }
        if !self.current_chunk.is_empty() {
            self.finished_chunks.push_back(Bytes::from(self.current_chunk));
        }
        Frame { chunks: self.finished_chunks, len }
    }

    fn put(&mut self, bytes: &[u8]) {
        self.current_chunk.extend_from_slice(bytes);
    }

    /// Writes `bytes` without a length prefix. Short buffers are copied, and long buffers are spliced in by reference.
    pub fn splice(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SPLICE_LEN {
            return self.put(bytes);
        }

        if !self.current_chunk.is_empty() {
            let head = std::mem::replace(&mut self.current_chunk, Vec::with_capacity(CAPACITY_AFTER_SPLICE));
            if self.is_empty() {
                self.first = head;
            } else {
                self.finished_len += head.len();
                self.finished_chunks.push_back(Bytes::from(head));
            }
        }

        self.finished_len += bytes.len();
        self.finished_chunks.push_back(bytes.clone());
    }

    fn append(&mut self, other: Encoder) {
        self.put(&other.first);
        for chunk in &other.finished_chunks {
            self.splice(chunk);
        }
        self.put(&other.current_chunk);
    }

    /// Writes one byte, 1 or 0.
    pub fn bool(&mut self, value: bool) {
        self.current_chunk.push(u8::from(value));
    }

    /// Writes one byte.
    pub fn i8(&mut self, value: i8) {
        self.put(&value.to_be_bytes());
    }

    /// Writes two bytes.
    pub fn i16(&mut self, value: i16) {
        self.put(&value.to_be_bytes());
    }

    /// Writes two bytes.
    pub fn u16(&mut self, value: u16) {
        self.put(&value.to_be_bytes());
    }

    /// Writes four bytes.
    pub fn i32(&mut self, value: i32) {
        self.put(&value.to_be_bytes());
    }

    /// Writes four bytes.
    pub fn u32(&mut self, value: u32) {
        self.put(&value.to_be_bytes());
    }

    /// Writes eight bytes.
    pub fn i64(&mut self, value: i64) {
        self.put(&value.to_be_bytes());
    }

    /// Writes eight bytes, IEEE 754.
    pub fn f64(&mut self, value: f64) {
        self.put(&value.to_be_bytes());
    }

    /// Writes sixteen bytes.
    pub fn uuid(&mut self, value: Uuid) {
        self.put(&value.0);
    }

    /// Writes an unsigned varint.
    pub fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.current_chunk.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.current_chunk.push(value as u8);
    }

    /// Writes a length; `None` is null.
    pub(super) fn put_len(
        &mut self,
        len: Option<usize>,
        flexible: bool,
        width: LengthWidth,
    ) -> Result<(), EncodeError> {
        if let Some(len) = len {
            if width == LengthWidth::Int16 && len > MAX_STRING {
                return Err(self.error(EncodeErrorKind::StringTooLong(len)));
            }
            if len >= i32::MAX as usize {
                return Err(self.error(EncodeErrorKind::TooLong(len)));
            }
        }

        match width {
            // Flexible versions store the length plus one, which leaves 0 for null.
            _ if flexible => self.uvarint(len.map_or(0, |len| len as u32 + 1)),
            LengthWidth::Int16 => self.i16(len.map_or(-1, |len| len as i16)),
            LengthWidth::Int32 => self.i32(len.map_or(-1, |len| len as i32)),
        }
        Ok(())
    }

    /// Writes a string or null.
    pub fn nullable_string(&mut self, value: Option<&str>, flexible: bool) -> Result<(), EncodeError> {
        self.put_len(value.map(str::len), flexible, LengthWidth::Int16)?;
        self.put(value.unwrap_or_default().as_bytes());
        Ok(())
    }

    /// Writes bytes or null.
    pub fn nullable_bytes(&mut self, value: Option<&Bytes>, flexible: bool) -> Result<(), EncodeError> {
        self.put_len(value.map(Bytes::len), flexible, LengthWidth::Int32)?;
        if let Some(bytes) = value {
            self.splice(bytes);
        }
        Ok(())
    }

    /// Returns the error for a null that `version` does not allow.
    #[cold]
    pub(super) fn null(&self, version: MessageVersion) -> EncodeError {
        self.error(EncodeErrorKind::UnexpectedNull(version.number))
    }
}

/// The tagged fields at the end of one struct. They are collected first, because each is preceded by its size.
#[derive(Debug, Default)]
pub struct TaggedFieldsEncoder {
    count: u32,
    fields: Encoder,
}

impl TaggedFieldsEncoder {
    /// Creates an empty list of fields. Nothing is allocated before the first one.
    pub fn new() -> TaggedFieldsEncoder {
        TaggedFieldsEncoder::default()
    }

    /// Adds `value` with `tag`. Tags must be added in increasing order.
    pub fn put<T: WireCodec>(
        &mut self,
        path: &'static FieldPath,
        tag: u32,
        value: &T,
        version: MessageVersion,
    ) -> Result<(), EncodeError> {
        let mut value_encoder = Encoder::new();
        value_encoder.at(path);
        value.write(&mut value_encoder, version)?;

        self.fields.uvarint(tag);
        self.fields.uvarint(value_encoder.len() as u32);
        self.fields.append(value_encoder);
        self.count += 1;
        Ok(())
    }

    /// Writes all fields.
    pub fn finish(self, encoder: &mut Encoder) {
        encoder.uvarint(self.count);
        encoder.append(self.fields);
    }
}

/// An encoded frame, held as a few chunks so that it can be sent with one vectored write. Implements [`Buf`].
#[derive(Debug, Clone, Default)]
pub struct Frame {
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl Frame {
    /// Creates a frame by prefixing `content`, such as a response received from another node, with its size.
    ///
    /// # Panics
    /// If `content` is 2 GiB or larger, which is impossible for a frame that was read from a connection.
    pub fn sized(content: Bytes) -> Frame {
        #[allow(clippy::expect_used)]
        let size = i32::try_from(content.len()).expect("a frame is smaller than 2 GiB");
        let len = content.len() + 4;
        Frame { chunks: [Bytes::copy_from_slice(&size.to_be_bytes()), content].into(), len }
    }

    /// Returns the number of bytes that are left to send.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether all bytes were sent.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the remaining chunks.
    pub fn chunks(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.chunks.iter()
    }

    /// Returns the bytes as one contiguous buffer, copying them if there is more than one chunk.
    pub fn into_bytes(mut self) -> Bytes {
        match self.chunks.len() {
            1 => self.chunks.pop_front().unwrap_or_default(),
            _ => self.copy_to_bytes(self.len),
        }
    }
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk.as_ref())
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "advanced by {count} in a frame with {} bytes left", self.len);
        self.len -= count;
        while let Some(front) = self.chunks.front_mut() {
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.chunks.pop_front();
        }
    }
}
