//! Writes numbers, strings and bytes as JSON. Shared by the encoders for Python objects and Arrow cells.

use crate::search::needs_escape;

/// Selects the formatting of values that have more than one JSON representation. A key's bytes determine its partition,
/// so [`Style::Stable`] must never change.
///
/// | | [`Style::Value`] | [`Style::Stable`] | [`Style::Arrow`] |
/// |---|---|---|---|
/// | large and small floats | `1e+16`, `1e-07` | the same | `1.0e10`, `1.0e-7` |
/// | UTC | `+00:00` | `Z` | `Z` |
/// | zero duration | `PT0S` | the same | `P0D` |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Record values. Times are equal and ordered as text exactly as they are as times, whatever their unit, because
    /// `+` sorts before the digits of a longer fraction.
    Value,
    /// Keys, and text that may become a key: the rows of views, and cells that are written with a declared schema.
    Stable,
    /// Command output.
    Arrow,
}

/// How values are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// The formatting style.
    pub style: Style,
    /// Whether to write non-finite numbers as `NaN` and `Infinity`, like Python's `json` module. Otherwise, NaN is null,
    /// and infinity is a number that is too large for a double.
    pub allow_nan: bool,
}

impl From<Style> for Options {
    fn from(style: Style) -> Options {
        Options { style, allow_nan: false }
    }
}

/// The error message of a writer that rejects infinite numbers.
pub const INFINITE: &str =
    "a number is infinite, which JSON does not support: replace it with null, or send Avro or Protobuf";

/// Appends an integer of up to 64 bits.
#[inline(always)]
pub fn long(number: i64, out: &mut Vec<u8>) {
    if !short_integer(number, out) {
        out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }
}

/// Appends any integer.
pub fn integer(number: i128, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends a double with the fewest digits that round-trip.
pub fn double(number: f64, options: Options, out: &mut Vec<u8>) {
    if !number.is_finite() {
        let [nan, positive, negative] =
            if options.allow_nan { ["NaN", "Infinity", "-Infinity"] } else { ["null", "1e999", "-1e999"] };
        let infinity = if number < 0.0 { negative } else { positive };
        return out.extend_from_slice(if number.is_nan() { nan } else { infinity }.as_bytes());
    }
    if options.style == Style::Arrow {
        return out.extend_from_slice(lexical_core::write(number, &mut [0; lexical_core::BUFFER_SIZE]));
    }

    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(number).as_bytes();
    if number.abs() >= 1e-4 || number == 0.0 {
        return out.extend_from_slice(text);
    }

    // Like Python, write smaller numbers with an exponent of at least two digits.
    let (sign, text) = text.split_at(usize::from(number < 0.0));
    let parts: [&[u8]; 5] = match text {
        [b'0', b'.', b'0', b'0', b'0', b'0', digits @ ..] => {
            [sign, &digits[..1], if digits.len() > 1 { b"." } else { b"" }, &digits[1..], b"e-05"]
        }
        // Pad a one-digit exponent with a zero.
        [.., b'-', _] => [sign, &text[..text.len() - 1], b"0", &text[text.len() - 1..], b""],
        _ => [sign, text, b"", b"", b""],
    };
    parts.into_iter().for_each(|part| out.extend_from_slice(part));
}

/// Appends an `f32` with the fewest digits that round-trip as an `f32`. Widening 1.1 to a double would add digits.
pub fn float(number: f32, options: Options, out: &mut Vec<u8>) {
    if options.style == Style::Arrow && number.is_finite() {
        return out.extend_from_slice(lexical_core::write(number, &mut [0; lexical_core::BUFFER_SIZE]));
    }
    let mut buffer = zmij::Buffer::new();
    match buffer.format(number) {
        text if (1e-3..1e9).contains(&number.abs()) || number == 0.0 => out.extend_from_slice(text.as_bytes()),
        text => double(text.parse().unwrap_or(f64::NAN), options, out),
    }
}

/// Appends bytes as a string of hexadecimal digits.
pub fn bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    hex(bytes, out);
    out.push(b'"');
}

/// Appends the 16 bytes of a UUID as a string with dashes.
pub fn uuid(bytes: &[u8], out: &mut Vec<u8>) {
    for (before, part) in b"\"----".iter().zip([0..4, 4..6, 6..8, 8..10, 10..16]) {
        out.push(*before);
        hex(bytes.get(part).unwrap_or_default(), out);
    }
    out.push(b'"');
}

fn hex(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend(bytes.iter().flat_map(|byte| [byte >> 4, byte & 15].map(|half| b"0123456789abcdef"[usize::from(half)])));
}

/// Turns the value in `out[start..]` into an object key, quoting it if it is not a string, and appends the colon.
#[inline]
pub fn end_name(start: usize, out: &mut Vec<u8>) {
    if out.get(start) != Some(&b'"') {
        let value = out.split_off(start);
        text(&String::from_utf8_lossy(&value), out);
    }
    out.push(b':');
}

/// The ASCII digits of each number below 10,000, starting in the lowest byte. Unused bytes are zero.
static DIGITS: [u32; 10_000] = {
    let mut table = [b'0' as u32; 10_000];
    let mut number = 1;
    while number < table.len() {
        let mut rest = number as u32;
        let mut digits = 0;
        while rest > 0 {
            digits = (digits << 8) | (b'0' as u32 + rest % 10);
            rest /= 10;
        }
        table[number] = digits;
        number += 1;
    }
    table
};

/// Appends a number of up to eight digits. Returns false, and appends nothing, for a larger one.
#[inline(always)]
fn short_integer(number: i64, out: &mut Vec<u8>) -> bool {
    match number.unsigned_abs() {
        magnitude @ ..10_000 => signed_digits(number < 0, DIGITS[magnitude as usize], out),
        magnitude @ 10_000..100_000_000 => {
            signed_digits(number < 0, DIGITS[magnitude as usize / 10_000], out);
            let low_digits = DIGITS[magnitude as usize % 10_000];
            let unused_bits = low_digits.leading_zeros() / 8 * 8;
            let padded = (low_digits << unused_bits) | u32::from_le_bytes(*b"0000");
            out.extend_from_slice(&padded.to_le_bytes());
        }
        _ => return false,
    }
    true
}

/// Appends a sign and an entry of [`DIGITS`] in one fixed-size copy, because signs and lengths are hard to predict.
#[inline(always)]
fn signed_digits(is_negative: bool, digits: u32, out: &mut Vec<u8>) {
    let digits = u64::from(digits);
    let text = if is_negative { (digits << 8) | u64::from(b'-') } else { digits };
    let end = out.len() + 8 - text.leading_zeros() as usize / 8;
    out.extend_from_slice(&text.to_le_bytes());
    out.truncate(end);
}

/// Appends a quoted and escaped string.
#[inline]
pub fn text(text: &str, out: &mut Vec<u8>) {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    out.push(b'"');
    let mut rest = text.as_bytes();
    loop {
        let plain = 32 * rest.as_chunks().0.iter().take_while(|chunk| !needs_escape(chunk)).count();
        let end = plain + rest[plain..].iter().take_while(|byte| !is_special(**byte)).count();
        out.extend_from_slice(&rest[..end]);
        let Some((special, after)) = rest[end..].split_first() else { break };
        escape(*special, out);
        rest = after;
    }
    out.push(b'"');
}

fn escape(byte: u8, out: &mut Vec<u8>) {
    let letter = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        0x0C => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => return out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
    };
    out.extend_from_slice(&[b'\\', letter]);
}

/// A constant byte sequence that is written for every row.
#[derive(Debug)]
pub enum ConstantBytes {
    /// Up to 32 bytes and their length. Padded, because a fixed-size copy is inlined instead of calling `memcpy`.
    Short([u8; 32], usize),
    /// More than 32 bytes.
    Long(Vec<u8>),
}

impl ConstantBytes {
    /// Copies `bytes`, storing them inline if they are short enough.
    pub fn new(bytes: &[u8]) -> ConstantBytes {
        let mut padded = [0; 32];
        let Some(start) = padded.get_mut(..bytes.len()) else { return ConstantBytes::Long(bytes.to_vec()) };
        start.copy_from_slice(bytes);
        ConstantBytes::Short(padded, bytes.len())
    }

    /// Appends the bytes.
    #[inline(always)]
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            ConstantBytes::Short(padded, length) => {
                let end = out.len() + length;
                out.extend_from_slice(padded);
                out.truncate(end);
            }
            ConstantBytes::Long(bytes) => out.extend_from_slice(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = b"[".to_vec();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn short_integer_matches_std_formatting() {
        for number in (0..10_000).flat_map(|group| [group, -group, -group * 10_000, group * 10_000 + 9_999 - group]) {
            assert_eq!(written(|out| assert!(short_integer(number, out))), format!("[{number}"));
        }
        for number in [100_000_000, -100_000_000, i64::MIN, i64::MAX] {
            assert_eq!(written(|out| assert!(!short_integer(number, out))), "[");
        }
    }

    proptest! {
        #[test]
        fn string_escaping_matches_serde_json(given in r#"([aé]{0,70}[\x00-\x20"\\/\x7f]{0,3}){0,4}"#) {
            prop_assert_eq!(written(|out| text(&given, out)), format!("[{}", serde_json::to_string(&given).unwrap()));
        }

        #[test]
        fn constant_bytes_are_written_unchanged(given in "a{0,40}") {
            prop_assert_eq!(written(|out| ConstantBytes::new(given.as_bytes()).write(out)), format!("[{given}"));
        }
    }
}
