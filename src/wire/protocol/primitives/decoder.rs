//! Reads a frame. The position only moves forward, and never past the end.

use bytes::Bytes;
use strandline_common::ids::Uuid;

use super::{ApiVersionRange, FieldPath, LengthWidth, MessageVersion, Str};

/// The maximum memory for decoded arrays, per byte of the frame.
///
/// Measured across all messages, a typical item grows about sixfold when decoded (a short topic name becomes a struct
/// that holds a slice). An array of empty strings would grow thirtyfold, which this limit prevents.
const MEMORY_PER_BYTE: usize = 16;
/// The memory that decoded arrays may use regardless of the frame's size.
const MEMORY_BASE: usize = 1 << 20;
/// The most memory to preallocate based on an array's declared count alone.
const TRUSTED_BYTES: usize = 1 << 20;
/// The maximum length of a string, in both the classic and the compact encoding.
const MAX_STRING: usize = i16::MAX as usize;

/// A decoding error and the position where it occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{place} at byte {position}: {problem}")]
pub struct DecodeError {
    /// The field that was being read.
    pub place: &'static FieldPath,
    /// The position in the frame, in bytes from its start.
    pub position: usize,
    /// The reason.
    pub problem: DecodeErrorKind,
}

/// The reasons why bytes are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeErrorKind {
    /// The frame ends inside the value.
    #[error("needs {needed} bytes, but only {remaining} are left")]
    Truncated {
        /// How many bytes the value needs.
        needed: usize,
        /// How many bytes remain in the frame.
        remaining: usize,
    },
    /// A null that is not allowed.
    #[error("is null, which version {0} does not allow")]
    UnexpectedNull(i16),
    /// A string that is too long.
    #[error("the string has {0} bytes: it must have at most 32767")]
    StringTooLong(usize),
    /// A count that is too high for the remaining bytes.
    #[error("the count is {count}, but the {remaining} bytes left can hold at most {most}")]
    CountTooHigh {
        /// The count in the frame.
        count: usize,
        /// How many bytes are left.
        remaining: usize,
        /// The maximum number of items that the remaining bytes could hold.
        most: usize,
    },
    /// Arrays that would take far more memory than the frame.
    #[error("{count} items need more memory than a frame of {frame} bytes is allowed")]
    TooMuchMemory {
        /// The count in the frame.
        count: usize,
        /// The frame's length.
        frame: usize,
    },
    /// A uvarint of more than 32 bits.
    #[error("the uvarint has more than 32 bits")]
    VarintTooLong,
    /// A tagged field with bytes after its value.
    #[error("tagged field {tag} has {left} bytes after its value")]
    TaggedFieldTooLong {
        /// The field's tag.
        tag: u32,
        /// How many bytes are left over.
        left: usize,
    },
    /// The message does not support the requested version.
    #[error("version {version} is not one of {supported}")]
    UnsupportedVersion {
        /// The requested version.
        version: i16,
        /// The supported versions.
        supported: ApiVersionRange,
    },
    /// An API that is not in the table.
    #[error("there is no API with key {0}")]
    UnknownApi(i16),
    /// Bytes after the message.
    #[error("{0} bytes follow the end of the message")]
    TrailingBytes(usize),
}

/// The validated length of an array.
pub(super) struct ArrayLength {
    pub(super) count: usize,
    /// The number of items to preallocate.
    pub(super) initial_capacity: usize,
}

/// Reads one frame from start to end.
///
/// The strings, bytes and records that it returns are slices of the frame, so any one of them keeps the whole frame in
/// memory.
#[derive(Debug)]
pub struct Decoder {
    frame: Bytes,
    position: usize,
    end: usize,
    memory_budget: usize,
    field_path: &'static FieldPath,
}

impl Decoder {
    /// Creates a decoder at the start of `frame`.
    pub fn new(frame: Bytes) -> Decoder {
        let end = frame.len();
        let memory_budget = MEMORY_BASE.saturating_add(end.saturating_mul(MEMORY_PER_BYTE));
        Decoder { frame, position: 0, end, memory_budget, field_path: FieldPath::START }
    }

    /// Returns the position in bytes from the start of the frame.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the number of remaining bytes.
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// Sets the name of the next field, for errors.
    #[inline(always)]
    pub fn at(&mut self, place: &'static FieldPath) {
        self.field_path = place;
    }

    /// Creates an error of kind `problem` at the current position.
    #[cold]
    pub fn error(&self, problem: DecodeErrorKind) -> DecodeError {
        DecodeError { place: self.field_path, position: self.position, problem }
    }

    /// Fails if any bytes are left.
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(self.error(DecodeErrorKind::TrailingBytes(left))),
        }
    }

    /// Returns all remaining bytes.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.frame.slice(self.position..self.end);
        self.position = self.end;
        rest
    }

    #[inline(always)]
    fn take(&mut self, len: usize) -> Result<&[u8], DecodeError> {
        let remaining = self.remaining();
        if len > remaining {
            return Err(self.error(DecodeErrorKind::Truncated { needed: len, remaining }));
        }
        let start = self.position;
        self.position += len;
        Ok(&self.frame[start..start + len])
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    /// Returns the next `len` bytes as a slice of the frame.
    pub fn slice(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let start = self.position;
        self.take(len)?;
        Ok(self.frame.slice(start..start + len))
    }

    /// Reads one byte. Every value except 0 is true.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// Reads one signed byte.
    #[inline]
    pub fn i8(&mut self) -> Result<i8, DecodeError> {
        self.array().map(i8::from_be_bytes)
    }

    /// Reads two bytes, signed.
    #[inline]
    pub fn i16(&mut self) -> Result<i16, DecodeError> {
        self.array().map(i16::from_be_bytes)
    }

    /// Reads two bytes.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_be_bytes)
    }

    /// Reads four bytes, signed.
    #[inline]
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_be_bytes)
    }

    /// Reads four bytes.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads eight bytes, signed.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads eight bytes, IEEE 754.
    #[inline]
    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        self.array().map(f64::from_be_bytes)
    }

    /// Reads sixteen bytes.
    #[inline]
    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        self.array().map(Uuid)
    }

    /// Reads an unsigned varint of at most five bytes.
    #[inline]
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.array::<1>()?[0];
            if shift == 28 && byte > 0x0f {
                return Err(self.error(DecodeErrorKind::VarintTooLong));
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }

    /// Reads a length. `None` is null. As in Apache Kafka, any negative length means null.
    fn len(&mut self, flexible: bool, width: LengthWidth) -> Result<Option<usize>, DecodeError> {
        if flexible {
            return Ok((self.uvarint()? as usize).checked_sub(1));
        }
        let len = if width == LengthWidth::Int16 { i32::from(self.i16()?) } else { self.i32()? };
        Ok(usize::try_from(len).ok())
    }

    /// Reads a string or null. As in Apache Kafka, invalid UTF-8 becomes U+FFFD.
    pub fn nullable_string(&mut self, flexible: bool) -> Result<Option<Str>, DecodeError> {
        let Some(len) = self.len(flexible, LengthWidth::Int16)? else { return Ok(None) };
        if len > MAX_STRING {
            return Err(self.error(DecodeErrorKind::StringTooLong(len)));
        }
        self.slice(len).map(|bytes| Some(Str::from_utf8_lossy(bytes)))
    }

    /// Reads bytes or null.
    pub fn nullable_bytes(&mut self, flexible: bool) -> Result<Option<Bytes>, DecodeError> {
        let Some(len) = self.len(flexible, LengthWidth::Int32)? else { return Ok(None) };
        self.slice(len).map(Some)
    }

    /// Reads an array's length, or `None` for a null array. The length is checked against the remaining bytes (each
    /// item takes at least `min_len` on the wire) and against the frame's memory budget (each item takes `item_size`
    /// once decoded).
    pub(super) fn nullable_count(
        &mut self,
        flexible: bool,
        min_len: usize,
        item_size: usize,
    ) -> Result<Option<ArrayLength>, DecodeError> {
        let Some(count) = self.len(flexible, LengthWidth::Int32)? else { return Ok(None) };

        let remaining = self.remaining();
        let most = remaining / min_len.max(1);
        if count > most {
            return Err(self.error(DecodeErrorKind::CountTooHigh { count, remaining, most }));
        }

        match self.memory_budget.checked_sub(count.saturating_mul(item_size)) {
            Some(memory) => self.memory_budget = memory,
            None => return Err(self.error(DecodeErrorKind::TooMuchMemory { count, frame: self.frame.len() })),
        }

        let initial_capacity = count.min(TRUSTED_BYTES / item_size.max(1));
        Ok(Some(ArrayLength { count, initial_capacity }))
    }

    /// Returns the error for a null that `version` does not allow.
    #[cold]
    pub(super) fn null(&self, version: MessageVersion) -> DecodeError {
        self.error(DecodeErrorKind::UnexpectedNull(version.number))
    }

    /// Reads the tagged fields at the end of a struct. `known` is called with each tag, reads the value if it
    /// recognizes the tag, and returns whether it did. Unknown fields are skipped.
    pub fn tagged_fields(
        &mut self,
        known: &mut dyn FnMut(&mut Decoder, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.uvarint()?;
        for _ in 0..count {
            let tag = self.uvarint()?;
            let size = self.uvarint()? as usize;
            let remaining = self.remaining();
            if size > remaining {
                return Err(self.error(DecodeErrorKind::Truncated { needed: size, remaining }));
            }

            // Limit the decoder to this field, so that `known` cannot read past it.
            let outer_end = std::mem::replace(&mut self.end, self.position + size);
            let end = self.end;
            if known(self, tag)? && self.position != end {
                let left = end - self.position;
                return Err(self.error(DecodeErrorKind::TaggedFieldTooLong { tag, left }));
            }

            self.position = end;
            self.end = outer_end;
        }
        Ok(())
    }

    /// Skips the tagged fields at the end of a struct without known tags.
    pub fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        self.tagged_fields(&mut |_, _| Ok(false))
    }
}
