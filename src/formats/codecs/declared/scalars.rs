//! Converts a scalar to its schema type and encodes it. A conversion returns `None` if it is unsupported or lossy.

use arrow_buffer::i256;
use arrow_schema::{DataType, TimeUnit};
use strandline_columns::types::mistaken_unit;
use strandline_common::datetime;
use strandline_common::ids::Uuid;
use strandline_json::number::{self, NumberParts};
use strandline_registry::SchemaType::{Avro, Json, Protobuf};
use strandline_registry::definition::guid_bytes;
use strandline_registry::protobuf::Scalar;
use strandline_registry::protobuf::wire::{put_number, put_varint, zigzag};

use super::datum::{DAY, Datum, SECOND};
use super::model::is_equal;
use super::types::{Node, Type};
use super::write::{SuspiciousTime, TypeCoercion, Writer};
use crate::avro::wire::{long, put_decimal};
use crate::texts::{decimal, nanos};

impl Writer<'_> {
    /// Writes a scalar as the type of `node`, converting it if the coercion mode allows. Returns `None` if the value
    /// does not fit.
    pub(super) fn scalar(&mut self, node: &Node, datum: Datum<'_>) -> Option<()> {
        let allows_conversion = self.coercion == TypeCoercion::Lossless;
        match (&node.kind, datum) {
            (Type::Text, Datum::Text(_)) | (Type::Null, Datum::Null) | (Type::Bool, Datum::Bool(_))
                if self.schema_type == Json =>
            {
                datum.put_json(self.out)?;
            }
            (Type::Text, Datum::Text(text)) => self.write_length_prefixed(text.as_bytes()),
            (Type::Int(min, max), _) => {
                let number = match datum {
                    Datum::Int(number) => number,
                    Datum::Float(number) if allows_conversion && number.fract() == 0.0 && number.abs() < 1e30 => {
                        number as i128
                    }
                    Datum::Digits(digits) if allows_conversion => number::integer(digits.as_bytes())?,
                    _ => return None,
                };
                (*min..=*max).contains(&number).then(|| self.integer(node, number))?;
            }
            (Type::Double, _) if self.schema_type == Json => Datum::Float(self.double(datum)?).put_json(self.out)?,
            (Type::Double, _) => self.out.extend_from_slice(&self.double(datum)?.to_le_bytes()),
            (Type::Float, _) if self.coercion != TypeCoercion::None => {
                let float = self.float(datum)?;
                self.out.extend_from_slice(&float.to_le_bytes());
            }
            (Type::Null, Datum::Null) => {}
            (Type::Bool, Datum::Bool(is_true)) => self.out.push(is_true.into()),
            (Type::Any, Datum::Float(number)) if number.is_nan() => Datum::Null.put_json(self.out)?,
            (Type::Any, _) => datum.put_json(self.out)?,
            (Type::Choice(plain, values), _) if values.iter().any(|value| is_equal(value, datum)) => {
                self.scalar(&self.declared.types.nodes[*plain], datum)?;
            }
            (Type::Temporal(kind), _) => self.time(kind, datum)?,
            (Type::Enum(_), Datum::Constant(number)) => self.integer(node, i32::try_from(number).ok()?.into()),
            (Type::Enum(symbols), _) => {
                let is_named = |(name, number): &&(String, i32)| match datum {
                    Datum::Text(text) => name == text,
                    Datum::Int(given) => self.schema_type == Protobuf && given == i128::from(*number),
                    _ => false,
                };
                let (_, number) = symbols.iter().find(is_named)?;
                self.integer(node, (*number).into());
            }
            (Type::Decimal(precision, scale, size), _) => {
                let digits = match datum {
                    Datum::Digits(digits) => digits.to_owned(),
                    Datum::Text(digits) if allows_conversion => digits.to_owned(),
                    Datum::Int(number) if allows_conversion => number.to_string(),
                    Datum::Float(number) if allows_conversion => format!("{number:e}"),
                    _ => return None,
                };

                // A 256-bit decimal holds at most 76 digits.
                let digits = NumberParts::parse(digits.as_bytes())?.scaled(*scale, (*precision).min(76))?;
                let bytes = i256::from_string(&digits)?.to_be_bytes();
                match self.schema_type {
                    Json | Protobuf => self.out.extend_from_slice(decimal(&bytes, *scale).ok()?.as_bytes()),
                    Avro => put_decimal(&bytes, *size, self.out).ok()?,
                }
            }
            (Type::Bytes(size), Datum::Bytes(bytes)) => self.bytes(*size, bytes)?,
            _ if !allows_conversion => return None,
            (Type::Bytes(size), Datum::Uuid(bytes)) => self.bytes(*size, bytes)?,
            // Bytes in JSON are hexadecimal strings.
            (Type::Bytes(size), Datum::Text(text)) if self.is_from_json => {
                let digit = |digit: u8| char::from(digit).to_digit(16);
                let byte = |pair: &[u8]| Some((digit(pair[0])? * 16 + digit(*pair.get(1)?)?) as u8);
                let bytes = text.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?;
                self.bytes(*size, &bytes)?;
            }
            (Type::Bytes(size), Datum::Text(text)) => self.bytes(*size, text.as_bytes())?,
            (Type::Uuid, Datum::Uuid(bytes) | Datum::Bytes(bytes)) => self.bytes(Some(16), bytes)?,
            (Type::Uuid, Datum::Text(text)) => self.bytes(Some(16), &guid_bytes(text)?)?,
            // Protobuf has no decimal type, so a decimal is written to a string field.
            (Type::Text, Datum::Digits(digits)) if self.schema_type == Protobuf && !self.is_from_json => {
                self.write_length_prefixed(digits.as_bytes())
            }
            (Type::Text, Datum::Uuid(bytes)) => {
                self.scalar(node, Datum::Text(&Uuid(bytes.try_into().ok()?).hyphenated()))?
            }
            _ => return None,
        }

        Some(())
    }

    #[inline]
    fn write_length_prefixed(&mut self, bytes: &[u8]) {
        if self.schema_type == Avro {
            long(self.out, bytes.len() as i64);
        }
        self.out.extend_from_slice(bytes);
    }

    fn bytes(&mut self, size: Option<usize>, bytes: &[u8]) -> Option<()> {
        match size {
            Some(size) => (size == bytes.len()).then(|| self.out.extend_from_slice(bytes)),
            None if self.schema_type == Json => Datum::Bytes(bytes).put_json(self.out),
            None => {
                self.write_length_prefixed(bytes);
                Some(())
            }
        }
    }

    /// Writes an integer that is already known to be in range for its type.
    #[inline]
    pub(super) fn integer(&mut self, node: &Node, number: i128) {
        match node.scalar {
            None if self.schema_type == Json => strandline_json::write::integer(number, self.out),
            None | Some(Scalar::Sint32 | Scalar::Sint64) => put_varint(self.out, zigzag(number as i64)),
            Some(Scalar::Fixed32 | Scalar::Sfixed32) => self.out.extend_from_slice(&(number as u32).to_le_bytes()),
            Some(Scalar::Fixed64 | Scalar::Sfixed64) => self.out.extend_from_slice(&(number as u64).to_le_bytes()),
            Some(_) => put_varint(self.out, number as u64),
        }
    }

    /// Converts a number to 32 bits. A floating-point number is rounded, unless it overflows. An integer or a decimal
    /// must keep its digits, as 9.99 does.
    fn float(&self, datum: Datum<'_>) -> Option<f32> {
        let number = self.double(datum)?;
        let float = number as f32;

        let is_floating_point = match datum {
            Datum::Float(_) => true,
            Datum::Digits(digits) => self.is_from_json && digits.contains(['.', 'e', 'E']),
            _ => false,
        };
        let may_round = is_floating_point && self.coercion == TypeCoercion::Lossless && float.is_finite();
        let is_exact = f64::from(float) == number || number.is_nan();
        (may_round || is_exact || float.to_string().parse() == Ok(number)).then_some(float)
    }

    /// Converts a number to a double. A decimal is accepted only if its digits round-trip, as 9.99 does.
    #[inline]
    fn double(&self, datum: Datum<'_>) -> Option<f64> {
        match datum {
            Datum::Float(number) => (self.coercion != TypeCoercion::AsInferred || !number.is_nan()).then_some(number),
            Datum::Int(number) if self.coercion != TypeCoercion::None => {
                // The cast back saturates, so `i128::MAX` would appear to round-trip although it is rounded.
                Some(number as f64).filter(|double| *double as i128 == number && number != i128::MAX)
            }
            Datum::Digits(digits) if self.is_from_json => number::exact(digits.as_bytes()),
            Datum::Digits(digits) if self.coercion == TypeCoercion::Lossless => number::nearest(digits.as_bytes())
                .or_else(|| digits.parse().ok().filter(|double: &f64| double.is_finite()))
                .filter(|double| {
                    NumberParts::parse(format!("{double:e}").as_bytes()) == NumberParts::parse(digits.as_bytes())
                }),
            _ => None,
        }
    }

    /// Returns whether a number written to a temporal field probably uses another unit or epoch than the field.
    fn is_suspicious_time(&self, number: i128, kind: &DataType) -> bool {
        match kind {
            DataType::Date32 if self.is_from_json => true,
            DataType::Timestamp(..) | DataType::Date32 => mistaken_unit(number, kind, "").is_some(),
            _ => false,
        }
    }

    /// Writes a date, time, timestamp or duration. A naive timestamp is treated as UTC.
    fn time(&mut self, kind: &DataType, datum: Datum<'_>) -> Option<()> {
        use DataType::{Date32, Duration, Time32, Time64, Timestamp};
        let time_unit = match kind {
            Timestamp(unit, _) | Time32(unit) | Time64(unit) | Duration(unit) => Some(*unit),
            _ => None,
        };
        let unit_nanos = time_unit.map_or(DAY, |unit| nanos(1, unit));

        let nanos = match (kind, datum) {
            (Timestamp(_, None), Datum::Timestamp { has_zone: true, .. })
                if self.schema_type == Avro && self.coercion != TypeCoercion::Lossless =>
            {
                return None;
            }
            (Timestamp(..), Datum::Timestamp { nanos, .. })
            | (Date32, Datum::Date(nanos))
            | (Time32(_) | Time64(_), Datum::Time(nanos))
            | (Duration(_), Datum::Duration(nanos)) => nanos,
            _ if self.coercion != TypeCoercion::Lossless => return None,
            (Timestamp(..), Datum::Date(nanos)) | (Date32, Datum::Timestamp { nanos, .. }) => nanos,
            (Timestamp(..) | Date32, Datum::Text(text)) => datetime::parse_nanos(text)?,
            (Duration(_), Datum::Text(text)) => datetime::parse_duration_nanos(text)?,
            (_, Datum::Text(text)) if text.contains(':') && !text.contains(['+', '-', 'Z', 'z']) => {
                datetime::parse_nanos(&format!("1970-01-01T{text}"))?
            }
            // An integer is read in the field's unit. This is allowed for an Avro schema that was not generated from a
            // model, and for any field whose unit is milliseconds.
            (_, Datum::Int(number))
                if self.schema_type == Avro && self.declared.declaration.defaults.is_none()
                    || time_unit == Some(TimeUnit::Millisecond) =>
            {
                if self.suspicious_time.is_none() && self.is_suspicious_time(number, kind) {
                    self.suspicious_time = Some(SuspiciousTime { number, written_as: kind.clone() });
                }
                number.checked_mul(unit_nanos)?
            }
            _ => return None,
        };

        // Reject a value that is finer than the field's unit, rather than truncate it.
        if nanos % unit_nanos != 0 {
            return None;
        }

        match (self.schema_type, kind) {
            (Avro, Date32 | Time32(_)) => long(self.out, i32::try_from(nanos / unit_nanos).ok()?.into()),
            (Avro, _) => long(self.out, (nanos / unit_nanos).try_into().ok()?),
            (Protobuf, _) => {
                // In Protobuf, a timestamp's nanoseconds are never negative, while a duration's have the sign of its
                // seconds.
                let seconds = if let Timestamp(..) = kind { nanos.div_euclid(SECOND) } else { nanos / SECOND };
                // Field 1 is `seconds`, and field 2 is `nanos`.
                put_number(self.out, 1, i64::try_from(seconds).ok()? as u64);
                put_number(self.out, 2, (nanos - seconds * SECOND) as u64);
            }
            (Json, Timestamp(_, zone)) => Datum::Timestamp { nanos, has_zone: zone.is_some() }.put_json(self.out)?,
            (Json, Date32) => Datum::Date(nanos).put_json(self.out)?,
            (Json, Duration(_)) => Datum::Duration(nanos).put_json(self.out)?,
            (Json, _) => Datum::Time(nanos).put_json(self.out)?,
        }
        Some(())
    }
}
