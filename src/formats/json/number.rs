//! Parses JSON numbers without loss.
//!
//! Conversions return `None` instead of truncating, clamping or rounding to an integer. The exception is conversion to
//! a double, where `0.1` becomes the nearest double. See [`exact`].

use std::cmp::Ordering;

/// Parses `NaN`, `Infinity` or `-Infinity`, which some applications write although JSON does not allow them.
#[inline]
pub fn not_finite(text: &[u8]) -> Option<f64> {
    match text {
        b"NaN" => Some(f64::NAN),
        b"Infinity" => Some(f64::INFINITY),
        b"-Infinity" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

/// The largest number of digits that always fit an i128.
const I128_DIGITS: i64 = 38;

/// A decimal number, normalized to significant digits (no leading or trailing zeros) times a power of ten.
#[derive(Debug, PartialEq, Eq)]
pub struct NumberParts {
    /// -1, 0 or 1.
    sign: i8,
    digits: String,
    exponent: i64,
}

impl NumberParts {
    /// Parses a number. Returns `None` if it is not valid JSON.
    pub fn parse(text: &[u8]) -> Option<NumberParts> {
        if !is_number(text) {
            return None;
        }
        let text = str::from_utf8(text).ok()?;
        let (negative, rest) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
        let (mantissa, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent = exponent.parse::<i32>().ok()?;

        let digits = format!("{whole}{fraction}");
        // Normalize, so that equal numbers have equal parts: trailing zeros move into the exponent.
        let kept = digits.trim_end_matches('0');
        let exponent = i64::from(exponent) - fraction.len() as i64 + (digits.len() - kept.len()) as i64;
        let digits = kept.trim_start_matches('0').to_owned();
        let (sign, exponent) = if digits.is_empty() { (0, 0) } else { (if negative { -1 } else { 1 }, exponent) };
        Some(NumberParts { sign, digits, exponent })
    }

    /// Returns whether the number is an integer of any size, including forms such as `1.0e22`.
    pub fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    /// Compares two numbers exactly.
    pub fn compare(&self, other: &NumberParts) -> Ordering {
        let [own, others] =
            [self, other].map(|number| (number.exponent + number.digits.len() as i64, number.digits.as_str()));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { others.cmp(&own) } else { own.cmp(&others) })
    }

    /// Returns whether the number is an integer multiple of `step`. Returns `None` if `step` is 0 or has more than 37
    /// digits.
    pub fn is_multiple_of(&self, step: &NumberParts) -> Option<bool> {
        if step.digits.len() > 37 {
            return None;
        }
        let divisor = step.digits.parse::<u128>().ok()?;
        let Ok(zeros) = usize::try_from(self.exponent - step.exponent) else { return Some(self.sign == 0) };
        // The divisor has fewer than 128 factors of 2 or 5, so additional zeros cannot change the result.
        let digits = self.digits.bytes().chain(std::iter::repeat_n(b'0', zeros.min(128)));
        Some(digits.fold(0, |rest, digit| (rest * 10 + u128::from(digit - b'0')) % divisor) == 0)
    }

    /// Returns the number multiplied by 10^`scale`, as a digit string. Returns `None` unless the result is an integer
    /// with at most `max_digits` digits.
    pub fn scaled(&self, scale: i64, max_digits: i64) -> Option<String> {
        if self.digits.is_empty() {
            return Some("0".to_owned());
        }
        let zeros = self.exponent.checked_add(scale).filter(|zeros| *zeros >= 0)?;
        if zeros + self.digits.len() as i64 > max_digits {
            return None;
        }
        let sign = if self.sign < 0 { "-" } else { "" };
        Some(format!("{sign}{}{}", self.digits, "0".repeat(zeros as usize)))
    }
}

/// Returns whether `text` looks like a printed double: the shortest round-trip digits, with an exponent.
pub fn is_printed_double(text: &[u8]) -> bool {
    let is_shortest = |value: f64| NumberParts::parse(format!("{value:e}").as_bytes()) == NumberParts::parse(text);
    text.iter().any(|byte| matches!(byte, b'e' | b'E')) && nearest(text).is_some_and(is_shortest)
}

/// Parses an integer, including forms such as `2.0` or `1e3`.
#[inline]
pub fn integer(text: &[u8]) -> Option<i128> {
    if let Some(number) = short_integer(text) {
        return Some(i128::from(number));
    }
    match short_decimal(text) {
        Some(ShortDecimal { unscaled, scale }) => {
            (unscaled % POWERS[scale] as i64 == 0).then(|| (unscaled / POWERS[scale] as i64).into())
        }
        None => NumberParts::parse(text)?.scaled(0, I128_DIGITS)?.parse().ok(),
    }
}

/// The powers of ten needed to scale a number with up to 15 digits.
const POWERS: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// The number `unscaled / 10^scale`.
struct ShortDecimal {
    unscaled: i64,
    scale: usize,
}

/// Parses a decimal with a point and at most 15 digits into its unscaled value and scale. Both that value and the power
/// of ten are exact as doubles, so their quotient is correctly rounded.
#[inline]
fn short_decimal(text: &[u8]) -> Option<ShortDecimal> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    // JSON forbids leading zeros, and requires digits on both sides of the point.
    if digits.len() > 16 || matches!(digits, [b'0', b'0'..=b'9', ..] | [b'.', ..] | [.., b'.'] | []) {
        return None;
    }

    let mut number = 0i64;
    let mut point = None;
    for (at, byte) in digits.iter().enumerate() {
        let digit = byte.wrapping_sub(b'0');
        if digit <= 9 {
            number = number * 10 + i64::from(digit);
        } else if *byte == b'.' && point.is_none() {
            point = Some(at);
        } else {
            return None;
        }
    }
    Some(ShortDecimal { unscaled: if negative { -number } else { number }, scale: digits.len() - 1 - point? })
}

/// Parses an integer of at most 18 plain digits, the most common case.
#[inline]
fn short_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 18 || (digits[0] == b'0' && digits.len() > 1) {
        return None;
    }

    let mut number = 0i64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number * 10 + i64::from(digit);
    }
    Some(if negative { -number } else { number })
}

/// Returns the double nearest to `text`, or `None` if the conversion would lose digits.
///
/// An integer must be exact, and a number with up to six decimal places, such as a monetary amount, must keep all its
/// digits. Applications print doubles with up to 17 digits, so any other number of that length is accepted. A longer
/// number must match its double digit for digit.
#[inline]
pub fn exact(text: &[u8]) -> Option<f64> {
    // Fast path: any number with at most 15 significant digits round-trips through a double.
    nearest(text).filter(|value| text.len() <= 16 || keeps_digits(text, *value))
}

/// Returns whether `value`, the double nearest to `text`, preserves the digits of `text`.
fn keeps_digits(text: &[u8], value: f64) -> bool {
    let is_digit = |byte: &&u8| byte.is_ascii_digit();
    let sign_len = usize::from(text.starts_with(b"-"));
    let whole_end = sign_len + text[sign_len..].iter().take_while(is_digit).count();
    let point_len = usize::from(text.get(whole_end) == Some(&b'.'));
    let decimals = text[whole_end + point_len..].iter().take_while(is_digit).count();

    // A fixed-point number with few decimals, or with a long whole part, must print back exactly.
    if point_len == 1 && whole_end + point_len + decimals == text.len() && (decimals <= 6 || whole_end > 15) {
        return decimals < 1_100 && format!("{value:.decimals$}").as_bytes() == text;
    }

    // Leading zeros are not significant.
    let zeros = if text[sign_len] == b'0' {
        1 + text[whole_end + point_len..].iter().take_while(|digit| **digit == b'0').count()
    } else {
        0
    };
    // A printed double has up to 17 significant digits, so accept that many.
    if (whole_end - sign_len + decimals).saturating_sub(zeros) <= 17 {
        return true;
    }

    let Some(parts) = NumberParts::parse(text) else { return false };
    let count = parts.digits.len();
    // The exact decimal expansion of a double has at most 767 significant digits.
    count <= 17 || count < 800 && NumberParts::parse(format!("{value:.*e}", count - 1).as_bytes()) == Some(parts)
}

/// Returns the double nearest to `text`; an integer must be exact. Returns `None` for a number that is too large for a
/// double, or so small that it would become 0.
#[inline]
pub fn nearest(text: &[u8]) -> Option<f64> {
    if let Some(number) = short_integer(text)
        && number != 0
    {
        let value = number as f64;
        return (value as i64 == number).then_some(value);
    }
    if let Some(decimal) = short_decimal(text).filter(|decimal| decimal.unscaled != 0) {
        return Some(decimal.unscaled as f64 / POWERS[decimal.scale]);
    }

    if !is_number(text) {
        return not_finite(text);
    }

    let value: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let has_underflowed =
        || value == 0.0 && text.iter().take_while(|byte| !b"eE".contains(byte)).any(|byte| *byte > b'0');
    let keeps_value = || text.iter().any(|byte| b".eE".contains(byte)) || integer(text) == Some(value as i128);
    (value.is_finite() && !has_underflowed() && keeps_value()).then_some(value)
}

/// Returns whether `text` is a valid JSON number.
#[inline]
pub fn is_number(text: &[u8]) -> bool {
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut rest = text.strip_prefix(b"-").unwrap_or(text);
    let whole = digits(rest);
    if whole == 0 || (whole > 1 && rest[0] == b'0') {
        return false;
    }
    rest = &rest[whole..];

    if let [b'.', fraction @ ..] = rest {
        let count = digits(fraction);
        if count == 0 {
            return false;
        }
        rest = &fraction[count..];
    }

    if let [b'e' | b'E', exponent @ ..] = rest {
        let exponent = exponent.strip_prefix(b"+").or_else(|| exponent.strip_prefix(b"-")).unwrap_or(exponent);
        return !exponent.is_empty() && digits(exponent) == exponent.len();
    }
    rest.is_empty()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integer_parses_any_exact_notation() {
        for (text, number) in [
            ("7", Some(7)),
            ("-0", Some(0)),
            ("2.0", Some(2)),
            ("1.50e1", Some(15)),
            ("1e3", Some(1000)),
            ("18446744073709551615", Some(18_446_744_073_709_551_615)),
            ("1.5", None),
            ("1e-1", None),
            ("1e99", None),
            ("1e999999999999", None),
            ("007", None),
            ("1-2", None),
            ("1.", None),
            ("-", None),
        ] {
            assert_eq!(integer(text.as_bytes()), number, "{text}");
        }
    }

    #[test]
    fn exact_rejects_numbers_that_lose_digits() {
        for (text, value) in [
            ("0.1", Some(0.1)),
            ("-0", Some(-0.0)),
            ("0.14285714285714285", Some(1.0 / 7.0)),
            ("0.33333333333333331483", Some(1.0 / 3.0)),
            ("9007199254740992", Some(9_007_199_254_740_992.0)),
            ("1700000000.123456", Some(1_700_000_000.123_456)),
            ("1e22", Some(1e22)),
            ("NaN", Some(f64::NAN)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            // The last digit would change.
            ("9007199254740993", None),
            ("90071992547409.93", None),
            ("12345678901234567.1234567", None),
            ("0.33333333333333333333", None),
            ("1e400", None),
            ("1e-400", None),
            ("01.5", None),
            ("1.e5", None),
        ] {
            assert_eq!(exact(text.as_bytes()).map(f64::to_bits), value.map(f64::to_bits), "{text}");
        }
        assert_eq!(nearest(b"90071992547409.93"), Some(90_071_992_547_409.94));
        assert_eq!(nearest(b"9007199254740993"), None);
    }

    #[test]
    fn number_parts_compare_and_divide_exactly() {
        let parse = |text: &str| NumberParts::parse(text.as_bytes()).unwrap();
        let rising = ["-1e3", "-99.5", "-0.1", "0", "0.05", "0.5", "9007199254740992", "9007199254740993"].map(parse);
        assert!(rising.is_sorted_by(|one, other| one.compare(other).is_lt()));
        for (number, step, expected) in
            [("0.3", "0.1", true), ("7", "5", false), ("1e300", "8", true), ("0", "50", true)]
        {
            assert_eq!(parse(number).is_multiple_of(&parse(step)), Some(expected), "{number} {step}");
        }
    }

    proptest! {
        #[test]
        fn printed_numbers_round_trip(number: i64, value: f64) {
            prop_assert_eq!(integer(number.to_string().as_bytes()), Some(i128::from(number)));
            if value.is_finite() {
                // Use plain digits or an exponent depending on magnitude, as most languages do.
                let written = if value.abs() < 1e15 && value.abs() > 1e-6 { value.to_string() } else { format!("{value:e}") };
                prop_assert_eq!(nearest(written.as_bytes()).map(f64::to_bits), Some(value.to_bits()), "{}", written);
            }
        }

        #[test]
        fn the_fast_path_returns_the_nearest_double(text in "-?(0|[1-9][0-9]{0,8})\\.[0-9]{1,9}") {
            prop_assert_eq!(nearest(text.as_bytes()).map(f64::to_bits), text.parse().ok().map(f64::to_bits));
            prop_assert_eq!(integer(text.as_bytes()), NumberParts::parse(text.as_bytes()).unwrap().scaled(0, 38).map(|n| n.parse().unwrap()));
        }

        #[test]
        fn is_number_agrees_with_serde_json(text in "-?[0-9.eE+-]{0,4}") {
            prop_assert_eq!(is_number(text.as_bytes()), serde_json::from_str::<f64>(&text).is_ok(), "{}", text);
        }

        #[test]
        fn exact_amount_prints_with_original_digits(whole in 0u64..10u64.pow(17), decimals in 0usize..7, cents in 0u64..1_000_000) {
            let cents = &format!("{cents:06}")[..decimals];
            let text = if decimals == 0 { whole.to_string() } else { format!("{whole}.{cents}") };
            if let Some(value) = exact(text.as_bytes()) {
                prop_assert_eq!(format!("{value:.decimals$}"), text);
            }
        }
    }
}
