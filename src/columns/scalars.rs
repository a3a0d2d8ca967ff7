//! Chooses the decoder of each column. arrow-json parses the values and decodes lists and maps. Everything else is
//! decoded here, because arrow-json's own decoders truncate fractions and round integers.

use std::marker::PhantomData;
use std::sync::Arc;

use arrow_array::builder::{LargeStringBuilder, StringBuilder, StringViewBuilder};
use arrow_array::timezone::Tz;
use arrow_array::types::*;
use arrow_array::{ArrowPrimitiveType, downcast_integer};
use arrow_buffer::i256;
use arrow_json::reader::{ArrayDecoder, DecoderContext, DecoderFactory};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, TimeUnit};
use parking_lot::Mutex;

use super::kind::Kind;
use super::moment;
use super::notes::Notes;
use super::number::{self, Parts};
use super::object::{Objects, Watch};
use super::{cells, cells::Numbers};
use crate::modes::Inferred;
use crate::schema_values::types::range_of;

type Made = Result<Option<Box<dyn ArrayDecoder>>, ArrowError>;

/// Why the values are decoded.
#[derive(Debug, Clone)]
pub(super) enum Purpose {
    /// For columns; the field says where their types come from.
    Columns(Inferred),
    /// The same for values with a schema: no fraction is rounded, and times are within [`range_of`].
    Exact(Inferred),
    /// To infer their types.
    Kinds(Arc<Mutex<Kind>>),
}

/// Creates the decoders of all columns.
#[derive(Debug)]
pub(super) struct Factory {
    pub(super) purpose: Purpose,
    pub(super) notes: Notes,
}

impl DecoderFactory for Factory {
    fn make_default_decoder(&self, context: &DecoderContext, field: &FieldRef, nullable: bool) -> Made {
        let inferred = match &self.purpose {
            Purpose::Columns(inferred) | Purpose::Exact(inferred) => *inferred,
            Purpose::Kinds(kind) => return Ok(Some(Box::new(Watch(kind.clone())))),
        };
        let (notes, known) = (self.notes.clone(), field.data_type());
        let data_type = known.clone();
        // If the type of a column was inferred, a string is not accepted as a number, because it could not be restored.
        let strict = inferred != Inferred::No;
        let is_exact = matches!(self.purpose, Purpose::Exact(_));
        let range = if is_exact { range_of(known) } else { i64::MIN..=i64::MAX };
        macro_rules! integers {
            ($kind:ty, $data_type:expr) => {
                self.numbers::<$kind>(
                    $data_type,
                    |text| number::integer(text)?.try_into().ok(),
                    move |text| number::integer(text).filter(|n| !strict && n.to_string() == text)?.try_into().ok(),
                )
            };
        }
        macro_rules! times {
            ($kind:ty, $read:expr) => {{
                let (first, last) = (i128::from(*range.start()), i128::from(*range.end()));
                let within = move |text: &str| number::integer(text).filter(|it| (first..=last).contains(it));
                self.numbers::<$kind>(&data_type, move |text| within(text)?.try_into().ok(), $read)
            }};
        }
        let utc: Tz = "+00:00".parse()?;
        let made: Box<dyn ArrayDecoder> = downcast_integer! {
            *known => (integers, known),
            DataType::Null => Box::new(cells::Nulls(notes)),
            DataType::Boolean => Box::new(cells::Booleans(notes)),
            DataType::Float64 if is_exact => self.numbers::<Float64Type>(&data_type, number::exact, |_| None),
            DataType::Float64 if strict => self.numbers::<Float64Type>(&data_type, number::double, |_| None),
            DataType::Float64 => self.numbers::<Float64Type>(&data_type, number::nearest, float_of_text),
            DataType::Float32 => self.numbers::<Float32Type>(
                &data_type,
                |text| narrow(text, number::nearest(text)?, |value| value as f32, f64::from),
                |text| Some(float_of_text(text)? as f32),
            ),
            DataType::Float16 => self.numbers::<Float16Type>(
                &data_type,
                |text| narrow(text, number::nearest(text)?, half, |value| value.to_f64()),
                |text| Some(half(float_of_text(text)?)),
            ),
            DataType::Decimal32(precision, scale) => self.decimals::<Decimal32Type>(&data_type, precision, scale, |digits| digits.parse().ok()),
            DataType::Decimal64(precision, scale) => self.decimals::<Decimal64Type>(&data_type, precision, scale, |digits| digits.parse().ok()),
            DataType::Decimal128(precision, scale) => self.decimals::<Decimal128Type>(&data_type, precision, scale, |digits| digits.parse().ok()),
            DataType::Decimal256(precision, scale) => self.decimals::<Decimal256Type>(&data_type, precision, scale, i256::from_string),
            DataType::Utf8 => Box::new(cells::Texts::<StringBuilder> { data_type, notes, of: PhantomData }),
            DataType::LargeUtf8 => Box::new(cells::Texts::<LargeStringBuilder> { data_type, notes, of: PhantomData }),
            DataType::Utf8View => Box::new(cells::Texts::<StringViewBuilder> { data_type, notes, of: PhantomData }),
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => {
                Box::new(cells::Bytes { data_type, notes })
            }
            DataType::Timestamp(TimeUnit::Second, _) => times!(TimestampSecondType, move |text| moment::timestamp(text, TimeUnit::Second, &utc)),
            DataType::Timestamp(TimeUnit::Millisecond, _) => times!(TimestampMillisecondType, move |text| moment::timestamp(text, TimeUnit::Millisecond, &utc)),
            DataType::Timestamp(TimeUnit::Microsecond, _) => times!(TimestampMicrosecondType, move |text| moment::timestamp(text, TimeUnit::Microsecond, &utc)),
            DataType::Timestamp(TimeUnit::Nanosecond, _) => times!(TimestampNanosecondType, move |text| moment::timestamp(text, TimeUnit::Nanosecond, &utc)),
            DataType::Date32 => times!(Date32Type, move |text| moment::days(text, &utc)),
            DataType::Date64 => times!(Date64Type, move |text| moment::timestamp(text, TimeUnit::Millisecond, &utc)),
            DataType::Time32(TimeUnit::Second) => times!(Time32SecondType, |text| moment::time_of_day(text, TimeUnit::Second)?.try_into().ok()),
            DataType::Time32(TimeUnit::Millisecond) => times!(Time32MillisecondType, |text| moment::time_of_day(text, TimeUnit::Millisecond)?.try_into().ok()),
            DataType::Time64(TimeUnit::Microsecond) => times!(Time64MicrosecondType, |text| moment::time_of_day(text, TimeUnit::Microsecond)),
            DataType::Time64(TimeUnit::Nanosecond) => times!(Time64NanosecondType, |text| moment::time_of_day(text, TimeUnit::Nanosecond)),
            DataType::Duration(TimeUnit::Second) => times!(DurationSecondType, |text| moment::duration(text, TimeUnit::Second)),
            DataType::Duration(TimeUnit::Millisecond) => times!(DurationMillisecondType, |text| moment::duration(text, TimeUnit::Millisecond)),
            DataType::Duration(TimeUnit::Microsecond) => times!(DurationMicrosecondType, |text| moment::duration(text, TimeUnit::Microsecond)),
            DataType::Duration(TimeUnit::Nanosecond) => times!(DurationNanosecondType, |text| moment::duration(text, TimeUnit::Nanosecond)),
            DataType::Dictionary(_, ref words) => {
                let words: FieldRef = Arc::new(Field::new(field.name(), words.as_ref().clone(), true));
                let inner = context.make_decoder(&words, nullable)?;
                Box::new(cells::Cast { data_type, inner })
            }
            DataType::Struct(ref fields) => {
                // The record's value itself has no name.
                let root = field.name().is_empty() && !nullable;
                let notes_others = if root { inferred == Inferred::Fields } else { strict };
                Box::new(Objects::new(context, fields, nullable, root, notes_others, notes)?)
            }
            DataType::List(_)
            | DataType::LargeList(_)
            | DataType::ListView(_)
            | DataType::LargeListView(_)
            | DataType::FixedSizeList(..)
            | DataType::Map(..) => {
                Box::new(cells::Only { data_type, inner: context.make_builtin_decoder(field, nullable)?, notes })
            }
            // Run-end encoded columns, and types without a decoder.
            _ => return Ok(None)
        };
        Ok(Some(made))
    }
}

impl Factory {
    fn numbers<P: ArrowPrimitiveType>(
        &self,
        data_type: &DataType,
        number: impl Fn(&str) -> Option<P::Native> + Send + 'static,
        text: impl Fn(&str) -> Option<P::Native> + Send + 'static,
    ) -> Box<dyn ArrayDecoder> {
        let (data_type, notes) = (data_type.clone(), self.notes.clone());
        Box::new(Numbers::<P, _, _> { data_type, number, text, notes, of: PhantomData })
    }

    fn decimals<P: DecimalType>(
        &self,
        data_type: &DataType,
        precision: u8,
        scale: i8,
        read: fn(&str) -> Option<P::Native>,
    ) -> Box<dyn ArrayDecoder> {
        let number = move |text: &str| read(&Parts::of(text)?.scaled(scale.into(), precision.into())?);
        self.numbers::<P>(data_type, number, number)
    }
}

/// Parses a number in a string, as some programs write all their numbers.
fn float_of_text(text: &str) -> Option<f64> {
    if number::is_number(text.as_bytes()) {
        return number::nearest(text);
    }
    text.parse().ok().filter(|value: &f64| !value.is_finite())
}

/// Converts a double to a narrower float: the nearest one, but an integer must stay exact.
fn narrow<T: Copy>(text: &str, value: f64, to: impl Fn(f64) -> T, back: impl Fn(T) -> f64) -> Option<T> {
    let narrowed = to(value);
    let integer = !text.contains(['.', 'e', 'E']) && value.is_finite();
    let lost = (integer && back(narrowed) != value) || (value.is_finite() && !back(narrowed).is_finite());
    (!lost).then_some(narrowed)
}

fn half(value: f64) -> <Float16Type as ArrowPrimitiveType>::Native {
    <Float16Type as ArrowPrimitiveType>::Native::from_f64(value)
}
