//! The building blocks of messages: ints, strings, bytes, arrays, tagged fields.
//!
//! A [`Decoder`] reads one frame and never past its end. An [`Encoder`] writes a [`Frame`] of a few chunks. Types that
//! can be part of a message implement [`WireCodec`]. The format of most of them depends on whether the message's
//! [`MessageVersion`] is flexible (KIP-482):
//!
//! ```text
//!                      before the first flexible version        flexible versions ("compact")
//! string, null = -1    i16 length, UTF-8                        uvarint length + 1 (0: null), UTF-8
//! bytes, records       i32 length, bytes                        uvarint length + 1 (0: null), bytes
//! array                i32 count, items                         uvarint count + 1 (0: null), items
//! nullable struct      i8 (negative: null, else 1), the struct  the same
//! end of a struct      -                                        uvarint count; each: uvarint tag, uvarint size, value
//! ```
//! Ints are big-endian. A uvarint has seven bits per byte, low bits first, in at most five bytes.

mod decoder;
mod encoder;
mod sample;
mod string;
mod types;

pub use decoder::{DecodeError, DecodeErrorKind, Decoder};
pub use encoder::{EncodeError, EncodeErrorKind, Encoder, Frame, TaggedFieldsEncoder};
pub use sample::{RandomSource, SeededRng};
pub use string::Str;
pub use types::Records;

use std::fmt;

use super::fields::FieldValueMut;

/// The version of a message, and whether it is flexible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageVersion {
    /// The version's number.
    pub number: i16,
    /// Whether lengths are compact and structs end with tagged fields.
    pub flexible: bool,
}

/// A range of versions, both ends inclusive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ApiVersionRange {
    /// The lowest version.
    pub min: i16,
    /// The highest version, or [`i16::MAX`] if the range is unbounded.
    pub max: i16,
}

impl ApiVersionRange {
    /// Every version.
    pub const ALL: ApiVersionRange = ApiVersionRange { min: 0, max: i16::MAX };
    /// No version.
    pub const NONE: ApiVersionRange = ApiVersionRange { min: i16::MAX, max: i16::MIN };

    /// Returns the versions from `min` to `max`, both inclusive.
    pub const fn new(min: i16, max: i16) -> ApiVersionRange {
        ApiVersionRange { min, max }
    }

    /// Returns whether `version` is in the range.
    pub const fn contains(&self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }

    /// Iterates over the versions.
    pub fn iter(&self) -> std::ops::RangeInclusive<i16> {
        self.min..=self.max
    }
}

impl fmt::Display for ApiVersionRange {
    /// Writes the range in Kafka's format: `3-13`, `9+`, `0` or `none`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.min, self.max) {
            (min, max) if min > max => write!(f, "none"),
            (min, i16::MAX) => write!(f, "{min}+"),
            (min, max) if min == max => write!(f, "{min}"),
            (min, max) => write!(f, "{min}-{max}"),
        }
    }
}

impl fmt::Debug for ApiVersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The type of a length prefix in versions that are not flexible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LengthWidth {
    Int16,
    Int32,
}

/// The field that is being read or written, for errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldPath {
    /// Kafka's name for the struct that contains the field.
    pub message: &'static str,
    /// The field.
    pub field: &'static str,
}

impl FieldPath {
    /// The start of a frame, before any field.
    pub const START: &'static FieldPath = &FieldPath { message: "frame", field: "start" };
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.message, self.field)
    }
}

/// A value that can be encoded in a message.
pub trait WireCodec: Sized + Default + 'static {
    /// The minimum size of such a value in any version. An array's count is checked against it.
    const MIN_LEN: usize;

    /// Reads a value at the decoder's position.
    fn read(decoder: &mut Decoder, version: MessageVersion) -> Result<Self, DecodeError>;

    /// Writes the value.
    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError>;

    /// Creates a sample value for `version`, for tests, fuzzing corpora and benchmarks.
    fn sample<E: RandomSource>(entropy: &mut E, version: MessageVersion) -> Self;

    /// Returns a type-erased view of the value, for code that is generic over all messages.
    fn value(&mut self) -> FieldValueMut<'_> {
        FieldValueMut::Other
    }

    /// Like [`WireCodec::read`], for a struct field. Null is accepted only if `nullable` is set for this version.
    fn read_field(decoder: &mut Decoder, version: MessageVersion, _nullable: bool) -> Result<Self, DecodeError> {
        Self::read(decoder, version)
    }

    /// Like [`WireCodec::write`], for a struct field. Null is accepted only if `nullable` is set for this version.
    fn write_field(&self, encoder: &mut Encoder, version: MessageVersion, _nullable: bool) -> Result<(), EncodeError> {
        self.write(encoder, version)
    }

    /// Like [`WireCodec::sample`], for a struct field. Null is generated only if `nullable` is set for this version.
    fn sample_field<E: RandomSource>(entropy: &mut E, version: MessageVersion, _nullable: bool) -> Self {
        Self::sample(entropy, version)
    }
}

/// A type that can be nullable on the wire, represented as an [`Option`].
///
/// The default methods suit structs, which are prefixed with a null marker byte. Strings, bytes and arrays encode null
/// in their length instead, and override them.
pub trait NullableWireCodec: WireCodec {
    /// The minimum encoded size of a nullable value.
    const MIN_NULLABLE_LEN: usize = 1;

    /// Reads null or a value.
    fn read_nullable(decoder: &mut Decoder, version: MessageVersion) -> Result<Option<Self>, DecodeError> {
        if decoder.i8()? < 0 { Ok(None) } else { Self::read(decoder, version).map(Some) }
    }

    /// Returns a type-erased view of a nullable value, for code that is generic over all messages.
    fn value_of(value: &mut Option<Self>) -> FieldValueMut<'_> {
        value.as_mut().map_or(FieldValueMut::Other, WireCodec::value)
    }

    /// Writes null or a value.
    fn write_nullable(value: Option<&Self>, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        match value {
            None => {
                encoder.i8(-1);
                Ok(())
            }
            Some(value) => {
                encoder.i8(1);
                value.write(encoder, version)
            }
        }
    }
}

#[cfg(test)]
mod tests;
