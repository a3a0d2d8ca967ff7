//! The type of a JSON value.

use crate::number;

/// The type of a value, or of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Type {
    /// Null, or the items of an empty list.
    #[default]
    Unknown,
    /// `true` or `false`.
    Boolean,
    /// An int64 that a double can also represent exactly.
    Small,
    /// Any other int64.
    Long,
    /// A uint64 that is too large for an int64.
    Unsigned,
    /// A double, written with a point or an exponent.
    Double,
    /// A string.
    Text,
    /// A list.
    List,
    /// An object.
    Object,
    /// A value that can only be preserved as JSON text, such as a number with too many digits.
    Json,
    /// A column type that no JSON value maps to.
    Other,
}

impl Type {
    /// Returns the type of a raw value skipped by a [`Reader`](crate::Reader), or `None` for a malformed number.
    #[inline]
    pub fn of_value(value: &[u8]) -> Option<Type> {
        Some(match value.first()? {
            b'"' => Type::Text,
            b'{' => Type::Object,
            b'[' => Type::List,
            b'n' => Type::Unknown,
            b't' | b'f' => Type::Boolean,
            _ if !number::is_number(value) => return number::not_finite(value).map(|_| Type::Double),
            _ if value.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E')) => {
                number::exact(value).map_or(Type::Json, |_| Type::Double)
            }
            _ => number::integer(value).map_or(Type::Json, Type::of_integer),
        })
    }

    /// Returns the type of an integer.
    #[inline]
    pub fn of_integer(number: i128) -> Type {
        match i64::try_from(number) {
            Ok(own) if own.unsigned_abs() <= 1 << 53 || own as f64 as i128 == number => Type::Small,
            Ok(_) => Type::Long,
            Err(_) if u64::try_from(number).is_ok() => Type::Unsigned,
            Err(_) => Type::Json,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Type::{self, *};

    #[test]
    fn number_gets_narrowest_lossless_type() {
        for (text, expected) in [
            ("-7", Some(Small)),
            ("9007199254740993", Some(Long)),
            ("9223372036854775807", Some(Long)),
            ("9223372036854775808", Some(Unsigned)),
            ("18446744073709551616", Some(Json)),
            ("2.0", Some(Double)),
            ("-Infinity", Some(Double)),
            ("1234.123456789012345678", Some(Json)),
            ("007", None),
        ] {
            assert_eq!(Type::of_value(text.as_bytes()), expected, "{text}");
        }
    }
}
