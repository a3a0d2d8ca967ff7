//! The types for the fields of messages, and their encodings.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use strandline_common::ids::Uuid;

use super::decoder::ArrayLength;
use super::{
    DecodeError, Decoder, EncodeError, Encoder, LengthWidth, MessageVersion, NullableWireCodec, RandomSource, Str,
    WireCodec,
};
use crate::fields::FieldValueMut;

macro_rules! fixed {
    ($($type:ty, $method:ident, $len:literal, |$value:pat_param| $shown:expr, |$random:ident| $sample:expr;)+) => {$(
        impl WireCodec for $type {
            const MIN_LEN: usize = $len;

            #[inline]
            fn read(decoder: &mut Decoder, _version: MessageVersion) -> Result<Self, DecodeError> {
                decoder.$method()
            }

            #[inline]
            fn write(&self, encoder: &mut Encoder, _version: MessageVersion) -> Result<(), EncodeError> {
                encoder.$method(*self);
                Ok(())
            }

            fn sample<E: RandomSource>(entropy: &mut E, _version: MessageVersion) -> Self {
                let $random = entropy.next();
                $sample
            }

            fn value(&mut self) -> FieldValueMut<'_> {
                let $value = self;
                $shown
            }
        }
    )+};
}

fixed! {
    bool, bool, 1, |_| FieldValueMut::Other, |random| random & 1 == 1;
    i8, i8, 1, |value| FieldValueMut::I8(value), |random| random as i8;
    i16, i16, 2, |value| FieldValueMut::I16(value), |random| random as i16;
    u16, u16, 2, |_| FieldValueMut::Other, |random| random as u16;
    i32, i32, 4, |value| FieldValueMut::I32(value), |random| random as i32;
    u32, u32, 4, |_| FieldValueMut::Other, |random| random as u32;
    i64, i64, 8, |value| FieldValueMut::I64(value), |random| random as i64;
    f64, f64, 8, |_| FieldValueMut::Other, |random| random as i32 as f64 / 8.0;
    Uuid, uuid, 16, |value| FieldValueMut::Id(value), |random| Uuid((u128::from(random) << 64 | u128::from(!random)).to_be_bytes());
}

/// Record batches in their wire and on-disk format. This crate treats them as opaque bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Records(pub Bytes);

impl Deref for Records {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl From<Bytes> for Records {
    fn from(bytes: Bytes) -> Records {
        Records(bytes)
    }
}

impl From<Records> for Bytes {
    fn from(records: Records) -> Bytes {
        records.0
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Records({} bytes)", self.0.len())
    }
}

/// Implements the codec traits for types that encode null in their length prefix. `read_nullable` and `write_nullable`
/// define the encoding, and the non-nullable methods delegate to them and reject null.
macro_rules! null_in_length {
    ($(($($generic:tt)*) $type:ty, $min:literal, $sample:expr;
        $read:expr;
        $write:expr;
        |$value:pat_param| $shown:expr, |$optional:pat_param| $null:expr;)+) => {$(
        impl $($generic)* WireCodec for $type {
            const MIN_LEN: usize = $min;

            fn read(decoder: &mut Decoder, version: MessageVersion) -> Result<Self, DecodeError> {
                match Self::read_nullable(decoder, version)? {
                    Some(value) => Ok(value),
                    None => Err(decoder.null(version)),
                }
            }

            fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
                Self::write_nullable(Some(self), encoder, version)
            }

            fn sample<En: RandomSource>(entropy: &mut En, version: MessageVersion) -> Self {
                let sample: fn(&mut En, MessageVersion) -> Self = $sample;
                sample(entropy, version)
            }

            fn value(&mut self) -> FieldValueMut<'_> {
                let $value = self;
                $shown
            }
        }

        impl $($generic)* NullableWireCodec for $type {
            fn value_of(value: &mut Option<Self>) -> FieldValueMut<'_> {
                let $optional = value;
                $null
            }

            fn read_nullable(decoder: &mut Decoder, version: MessageVersion) -> Result<Option<Self>, DecodeError> {
                let read: fn(&mut Decoder, MessageVersion) -> Result<Option<Self>, DecodeError> = $read;
                read(decoder, version)
            }

            fn write_nullable(
                value: Option<&Self>,
                encoder: &mut Encoder,
                version: MessageVersion,
            ) -> Result<(), EncodeError> {
                let write: fn(Option<&Self>, &mut Encoder, MessageVersion) -> Result<(), EncodeError> = $write;
                write(value, encoder, version)
            }
        }
    )+};
}

null_in_length! {
    () Str, 1, |entropy, _| sample_text(entropy);
    |decoder, version| decoder.nullable_string(version.flexible);
    |value, encoder, version| encoder.nullable_string(value.map(Str::as_str), version.flexible);
    |text| FieldValueMut::Text(text), |text| FieldValueMut::NullableText(text);

    () Bytes, 1, |entropy, _| sample_bytes(entropy);
    |decoder, version| decoder.nullable_bytes(version.flexible);
    |value, encoder, version| encoder.nullable_bytes(value, version.flexible);
    |_| FieldValueMut::Other, |_| FieldValueMut::Other;

    () Records, 1, |entropy, _| Records(sample_bytes(entropy));
    |decoder, version| Ok(decoder.nullable_bytes(version.flexible)?.map(Records));
    |value, encoder, version| encoder.nullable_bytes(value.map(|records| &records.0), version.flexible);
    |_| FieldValueMut::Other, |_| FieldValueMut::Other;

    (<T: WireCodec>) Vec<T>, 1, |entropy, version| {
        let count = entropy.below(4);
        (0..count).map(|_| T::sample(entropy, version)).collect()
    };
    |decoder, version| {
        let length = decoder.nullable_count(version.flexible, T::MIN_LEN, size_of::<T>())?;
        let Some(ArrayLength { count, initial_capacity }) = length else { return Ok(None) };
        let mut items = Vec::with_capacity(initial_capacity);
        for _ in 0..count {
            items.push(T::read(decoder, version)?);
        }
        Ok(Some(items))
    };
    |value, encoder, version| {
        encoder.put_len(value.map(Vec::len), version.flexible, LengthWidth::Int32)?;
        value.map_or(&[][..], |items| items).iter().try_for_each(|item| item.write(encoder, version))
    };
    |list| FieldValueMut::List(list), |list| list.as_mut().map_or(FieldValueMut::Other, |list| FieldValueMut::List(list));
}

fn sample_text<E: RandomSource>(entropy: &mut E) -> Str {
    const LETTERS: [&str; 8] = ["a", "-", "Z", "0", ".", "é", "潮", "🌊"];
    // Occasionally exceed 126 bytes, so that the compact length needs a second byte.
    let len = if entropy.below(16) == 0 { 130 } else { entropy.below(9) };
    Str::from((0..len).map(|_| LETTERS[entropy.below(8) as usize]).collect::<String>())
}

fn sample_bytes<E: RandomSource>(entropy: &mut E) -> Bytes {
    // Occasionally generate a buffer long enough to be spliced.
    let len = if entropy.below(8) == 0 { 5000 } else { entropy.below(24) };
    (0..len).map(|_| entropy.next() as u8).collect::<Vec<u8>>().into()
}

impl<T: NullableWireCodec> WireCodec for Option<T> {
    const MIN_LEN: usize = T::MIN_NULLABLE_LEN;

    fn read(decoder: &mut Decoder, version: MessageVersion) -> Result<Self, DecodeError> {
        T::read_nullable(decoder, version)
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        T::write_nullable(self.as_ref(), encoder, version)
    }

    fn sample<E: RandomSource>(entropy: &mut E, version: MessageVersion) -> Self {
        if entropy.below(3) == 0 { None } else { Some(T::sample(entropy, version)) }
    }

    fn value(&mut self) -> FieldValueMut<'_> {
        T::value_of(self)
    }

    fn read_field(decoder: &mut Decoder, version: MessageVersion, nullable: bool) -> Result<Self, DecodeError> {
        if nullable { T::read_nullable(decoder, version) } else { T::read(decoder, version).map(Some) }
    }

    fn write_field(&self, encoder: &mut Encoder, version: MessageVersion, nullable: bool) -> Result<(), EncodeError> {
        match self {
            _ if nullable => self.write(encoder, version),
            Some(value) => value.write(encoder, version),
            None => Err(encoder.null(version)),
        }
    }

    fn sample_field<E: RandomSource>(entropy: &mut E, version: MessageVersion, nullable: bool) -> Self {
        if nullable { Self::sample(entropy, version) } else { Some(T::sample(entropy, version)) }
    }
}
