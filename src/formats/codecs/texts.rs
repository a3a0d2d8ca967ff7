//! Formats scalar values as JSON without losing precision.

use arrow_schema::TimeUnit;
use strandline_common::datetime;

use crate::decoded::Decoded;
use strandline_columns::types::per_second;

/// Limit on a decimal's size in bytes and on its scale. Formatting time is quadratic in the size.
const MAX_DECIMAL: usize = 1024;

/// Validates an Avro or Protobuf string as UTF-8.
#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Decoded<&str> {
    str::from_utf8(bytes).map_err(|_| "a string is not UTF-8")
}

/// Writes a string, quoted unless `depth` is 0.
pub(crate) fn text(text: &str, out: &mut Vec<u8>, depth: usize) {
    if depth == 0 {
        return out.extend_from_slice(text.as_bytes());
    }
    strandline_json::write::text(text, out);
}

/// Writes a floating-point number. Non-finite values are written as strings, as in Protobuf's JSON mapping.
pub(crate) fn number<T: Into<f64> + Copy + serde::Serialize>(number: T, out: &mut Vec<u8>, depth: usize) {
    match number.into() {
        // Writing to a Vec cannot fail.
        double if double.is_finite() => drop(serde_json::to_writer(out, &number)),
        double if double.is_nan() => text("NaN", out, depth),
        double => text(if double > 0.0 { "Infinity" } else { "-Infinity" }, out, depth),
    }
}

/// Formats bytes as hex, which is how all tables represent bytes in JSON.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Formats a decimal from its unscaled value, a big-endian two's complement integer.
pub(crate) fn decimal(bytes: &[u8], scale: i64) -> Decoded<String> {
    if bytes.len() > MAX_DECIMAL || scale.unsigned_abs() > MAX_DECIMAL as u64 {
        return Err("a decimal has more than 1024 bytes, or a scale above 1024");
    }

    let is_negative = bytes.first().is_some_and(|first| first & 0x80 != 0);
    // Compute the magnitude in base 10^9, least significant group first. For a negative number, invert the bits and add
    // one.
    let mut groups = vec![0u64];
    let steps = bytes.iter().map(|byte| (256, if is_negative { !byte } else { *byte }));
    for (factor, byte) in steps.chain([(1, u8::from(is_negative))]) {
        let mut carry = u64::from(byte);
        for group in &mut groups {
            let sum = *group * factor + carry;
            *group = sum % 1_000_000_000;
            carry = sum / 1_000_000_000;
        }
        groups.extend((carry > 0).then_some(carry));
    }

    let mut digits = groups.iter().rev().map(|group| format!("{group:09}")).collect::<Vec<_>>().concat();
    // A negative scale appends zeros. A positive scale needs at least one digit before the point.
    digits.push_str(&"0".repeat(usize::try_from(-scale).unwrap_or(0)));
    let scale = usize::try_from(scale).unwrap_or(0);
    let digits = format!("{:0>width$}", digits.trim_start_matches('0'), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if is_negative { "-" } else { "" };
    let point = if scale > 0 { "." } else { "" };
    Ok(format!("{sign}{whole}{point}{fraction}"))
}

/// Formats a fraction of a second with three, six or nine digits, whichever is the shortest exact form.
pub(crate) fn fraction(nanos: u64) -> String {
    let digits = format!("{nanos:09}");
    let needed = digits.trim_end_matches('0').len().max(1).next_multiple_of(3);
    digits[..needed].to_owned()
}

/// Formats nanoseconds since the Unix epoch as a UTC date and time, without a zone suffix.
pub(crate) fn moment(nanos: i128) -> Decoded<String> {
    let millis = i64::try_from(nanos.div_euclid(1_000_000)).map_err(|_| "a time is out of range")?;
    // `datetime::show` only supports years up to about 260,000, so reduce the time modulo the calendar's 400-year
    // cycle.
    const CYCLE: i64 = 146_097 * 86_400_000;
    let shown = datetime::show(millis % CYCLE);
    let (year, rest) = shown.split_once('-').unwrap_or_default();
    let year = year.parse::<i64>().unwrap_or_default() + millis / CYCLE * 400;
    let (seconds, _) = rest.rsplit_once('.').unwrap_or_default();
    Ok(format!("{year:04}-{seconds}.{}", fraction(nanos.rem_euclid(1_000_000_000) as u64)))
}

/// Formats a time of day. MySQL times may be negative or longer than a day.
pub(crate) fn time_of_day(nanos: i128) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let seconds = nanos.unsigned_abs() / 1_000_000_000;
    let fraction = fraction((nanos.unsigned_abs() % 1_000_000_000) as u64);
    format!("{sign}{:02}:{:02}:{:02}.{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Converts `number` from `unit` to nanoseconds.
pub(crate) fn nanos(number: i64, unit: TimeUnit) -> i128 {
    i128::from(number) * i128::from(1_000_000_000 / per_second(unit))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn decimal_is_formatted_with_its_scale() {
        for (bytes, scale, expected) in
            [(&[4, 8][..], 2, "10.32"), (&[0xfb], 3, "-0.005"), (&[], 0, "0"), (&[0], 1, "0.0"), (&[7], -2, "700")]
        {
            assert_eq!(decimal(bytes, scale).unwrap(), expected);
        }
    }

    proptest! {
        #[test]
        fn decimal_with_scale_zero_matches_integer(number: i128) {
            prop_assert_eq!(decimal(&number.to_be_bytes(), 0).unwrap(), number.to_string());
        }
    }
}
