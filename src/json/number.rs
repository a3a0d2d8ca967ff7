//! Parses JSON numbers without loss.
//!
//! Each function returns `None` for a number that its type cannot represent exactly; nothing is truncated, rounded to
//! an integer or clamped. Doubles are the usual exception: `0.1` is the nearest double. See [`double`].

/// The replacements of `NaN`, `Infinity` and `-Infinity`, which are written where only numbers are allowed: see
/// [`super::text::mended`].
pub(super) const NOT_FINITE: [(&str, &str, f64); 3] =
    [("NaN", "-+1", f64::NAN), ("-Infinity", "-+3", f64::NEG_INFINITY), ("Infinity", "-+2", f64::INFINITY)];

/// The largest number of digits that always fit an i128.
const I128_DIGITS: i64 = 38;

/// The components of a number: its digits without zeros at either end, times a power of ten.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parts {
    negative: bool,
    digits: String,
    exponent: i64,
}

impl Parts {
    /// Parses a number; returns `None` if JSON does not allow it.
    pub(super) fn of(text: &str) -> Option<Parts> {
        let (negative, rest) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
        let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
            None => (rest, 0),
            Some((mantissa, exponent)) => {
                let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
                (mantissa, if all_digits(digits) { exponent.parse::<i32>().ok()? } else { return None })
            }
        };
        let (whole, fraction) = match mantissa.split_once('.') {
            None => (mantissa, ""),
            Some((whole, fraction)) if all_digits(fraction) => (whole, fraction),
            Some(_) => return None,
        };
        if !all_digits(whole) || (whole.len() > 1 && whole.starts_with('0')) {
            return None;
        }
        let digits = format!("{whole}{fraction}");
        let kept = digits.trim_end_matches('0');
        let exponent = i64::from(exponent) - fraction.len() as i64 + (digits.len() - kept.len()) as i64;
        let digits = kept.trim_start_matches('0').to_owned();
        let exponent = if digits.is_empty() { 0 } else { exponent };
        Some(Parts { negative, digits, exponent })
    }

    /// Returns the digits of the number times ten to the power of `scale`; `None` if that is not an integer of at most
    /// `most` digits.
    pub(super) fn scaled(&self, scale: i64, most: i64) -> Option<String> {
        if self.digits.is_empty() {
            return Some("0".to_owned());
        }
        let zeros = self.exponent.checked_add(scale).filter(|zeros| *zeros >= 0)?;
        if zeros + self.digits.len() as i64 > most {
            return None;
        }
        let sign = if self.negative { "-" } else { "" };
        Some(format!("{sign}{}{}", self.digits, "0".repeat(zeros as usize)))
    }
}

/// Returns whether a text is an integer of any size, also in the form `1.0e22`.
pub(crate) fn is_integer(text: &str) -> bool {
    Parts::of(text).is_some_and(|parts| parts.exponent >= 0)
}

/// Returns whether a text is a double as programs print a large one: its shortest digits, with an exponent.
pub(super) fn is_printed_double(text: &str) -> bool {
    text.contains(['e', 'E']) && nearest(text).is_some_and(|value| Parts::of(&format!("{value:e}")) == Parts::of(text))
}

fn all_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses an integer, also in the form `2.0` or `1e3`.
#[inline]
pub(super) fn integer(text: &str) -> Option<i128> {
    if let Some(number) = short(text.as_bytes()) {
        return Some(i128::from(number));
    }
    match tenths(text.as_bytes()) {
        Some((number, decimals)) => {
            (number % POWERS[decimals] as i64 == 0).then(|| (number / POWERS[decimals] as i64).into())
        }
        None => Parts::of(text)?.scaled(0, I128_DIGITS)?.parse().ok(),
    }
}

/// The powers of ten that a number of 15 digits may be divided by.
const POWERS: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Parses a number with a point and at most 15 digits: returns the digits, and how many of them are after the point. A
/// double represents such digits and the power of ten exactly, so their quotient is the nearest double.
#[inline]
fn tenths(text: &[u8]) -> Option<(i64, usize)> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.len() > 16 || matches!(digits, [b'0', b'0'..=b'9', ..] | [b'.', ..] | [.., b'.'] | []) {
        return None;
    }
    let (mut number, mut point) = (0i64, None);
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
    Some((if negative { -number } else { number }, digits.len() - 1 - point?))
}

/// Parses an integer of at most 18 plain digits, the most common case.
#[inline]
fn short(text: &[u8]) -> Option<i64> {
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

/// Returns the double nearest to `text`, if it is an acceptable representation.
///
/// An integer must be exact. A number with up to six decimals, such as an amount of money, must keep all its digits. A
/// number with more decimals is probably a measurement or a printed double, for which the nearest double is right.
/// Returns `None` for a number that is too large for a double, or so small that it would become 0.
#[inline]
pub(super) fn double(text: &str) -> Option<f64> {
    if let Some((number, decimals)) = tenths(text.as_bytes()).filter(|(number, _)| *number != 0) {
        return Some(number as f64 / POWERS[decimals]);
    }
    let value = nearest(text)?;
    let exact = match text.split_once('.') {
        // 15 digits always fit.
        _ if text.len() <= 16 || text.contains(['e', 'E']) => true,
        // An integer is exact already.
        None => true,
        Some((whole, decimals)) if decimals.len() <= 6 || whole.len() > 15 => {
            format!("{value:.*}", decimals.len()) == text
        }
        Some(_) => true,
    };
    exact.then_some(value)
}

/// Returns a double like [`double`], unless digits are lost. Programs print doubles with up to 17 digits, so a longer number
/// must have the digits of its double.
#[inline]
pub(super) fn exact(text: &str) -> Option<f64> {
    let value = double(text)?;
    if text.len() <= 17 {
        return Some(value);
    }
    let mantissa = text.bytes().take_while(|byte| !matches!(byte, b'e' | b'E')).filter(u8::is_ascii_digit);
    if mantissa.skip_while(|digit| *digit == b'0').count() <= 17 {
        return Some(value);
    }
    let parts = Parts::of(text)?;
    // The longest double has 767 digits.
    let is_printed =
        |count: usize| count < 800 && Parts::of(&format!("{value:.*e}", count - 1)).as_ref() == Some(&parts);
    (parts.digits.len() <= 17 || is_printed(parts.digits.len())).then_some(value)
}

/// Returns the double nearest to `text`; an integer must be exact.
#[inline]
pub(super) fn nearest(text: &str) -> Option<f64> {
    if let Some(number) = short(text.as_bytes())
        && number != 0
    {
        let value = number as f64;
        return (value as i64 == number).then_some(value);
    }
    if let Some((number, decimals)) = tenths(text.as_bytes()).filter(|(number, _)| *number != 0) {
        return Some(number as f64 / POWERS[decimals]);
    }
    if let Some((_, _, value)) = NOT_FINITE.iter().find(|(_, written, _)| *written == text) {
        return Some(*value);
    }
    if !is_number(text.as_bytes()) {
        return None;
    }
    let value: f64 = text.parse().ok()?;
    let vanished = || value == 0.0 && text.bytes().take_while(|byte| !b"eE".contains(byte)).any(|b| b > b'0');
    let kept = || text.contains(['.', 'e', 'E']) || integer(text) == Some(value as i128);
    (value.is_finite() && !vanished() && kept()).then_some(value)
}

/// Returns whether JSON allows this number.
#[inline]
pub(crate) fn is_number(text: &[u8]) -> bool {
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
    fn integers_are_exact_however_they_are_written() {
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
            assert_eq!(integer(text), number, "{text}");
        }
    }

    #[test]
    fn a_double_is_used_only_if_it_keeps_the_number() {
        for (text, value) in [
            ("0.1", Some(0.1)),
            ("-0", Some(-0.0)),
            ("0.14285714285714285", Some(1.0 / 7.0)),
            ("0.33333333333333333333", Some(1.0 / 3.0)),
            ("9007199254740992", Some(9_007_199_254_740_992.0)),
            ("1700000000.123456", Some(1_700_000_000.123_456)),
            ("1e22", Some(1e22)),
            ("-+1", Some(f64::NAN)),
            ("-+3", Some(f64::NEG_INFINITY)),
            // The last digit would change.
            ("9007199254740993", None),
            ("90071992547409.93", None),
            ("12345678901234567.1234567", None),
            ("1e400", None),
            ("1e-400", None),
            ("01.5", None),
            ("1.e5", None),
        ] {
            assert_eq!(double(text).map(f64::to_bits), value.map(f64::to_bits), "{text}");
        }
        assert_eq!(nearest("90071992547409.93"), Some(90_071_992_547_409.94));
        assert_eq!(nearest("9007199254740993"), None);
    }

    proptest! {
        #[test]
        fn printed_numbers_are_read_back_exactly(number: i64, value: f64) {
            prop_assert_eq!(integer(&number.to_string()), Some(i128::from(number)));
            if value.is_finite() {
                // In plain digits or with an exponent, like most languages.
                let written = if value.abs() < 1e15 && value.abs() > 1e-6 { value.to_string() } else { format!("{value:e}") };
                prop_assert_eq!(nearest(&written).map(f64::to_bits), Some(value.to_bits()), "{}", written);
            }
        }

        #[test]
        fn the_fast_path_returns_the_nearest_double(text in "-?(0|[1-9][0-9]{0,8})\\.[0-9]{1,9}") {
            prop_assert_eq!(nearest(&text).map(f64::to_bits), text.parse().ok().map(f64::to_bits));
            prop_assert_eq!(integer(&text), Parts::of(&text).unwrap().scaled(0, 38).map(|n| n.parse().unwrap()));
        }

        #[test]
        fn both_number_checks_agree(text in "-?[0-9.eE+-]{0,8}") {
            prop_assert_eq!(is_number(text.as_bytes()), Parts::of(&text).is_some(), "{}", text);
        }

        #[test]
        fn an_amount_read_as_a_double_prints_the_same_digits(whole in 0u64..10u64.pow(17), decimals in 0usize..7, cents in 0u64..1_000_000) {
            let cents = &format!("{cents:06}")[..decimals];
            let text = if decimals == 0 { whole.to_string() } else { format!("{whole}.{cents}") };
            if let Some(value) = double(&text) {
                prop_assert_eq!(format!("{value:.decimals$}"), text);
            }
        }
    }
}
