//! Converts a cell to a JSON number. Common forms take a fast path, which a property test compares with the general
//! path.

use std::borrow::Cow;

use strandline_json::number::is_number;

/// The character that separates a number's integer and fractional parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalSeparator {
    /// A decimal point, as in `1.5` or `1,234.5`.
    Point,
    /// A decimal comma, as in `1,5` or `1.234,5`.
    Comma,
}

struct NumberSeparators {
    decimal: char,
    thousands: char,
}

impl DecimalSeparator {
    fn separators(self) -> NumberSeparators {
        match self {
            DecimalSeparator::Point => NumberSeparators { decimal: '.', thousands: ',' },
            DecimalSeparator::Comma => NumberSeparators { decimal: ',', thousands: '.' },
        }
    }

    /// Converts a cell to a JSON number with the same digits. Returns `None` if the cell is not a number with this
    /// decimal separator.
    #[inline]
    pub(crate) fn number(self, cell: &str) -> Option<Cow<'_, str>> {
        let SplitDigits { digits: whole, rest } = split_digits(cell);
        match rest {
            [] => is_whole_part(whole).then_some(Cow::Borrowed(cell)),
            [separator @ (b'.' | b','), fraction @ ..]
                if is_whole_part(whole) && !fraction.is_empty() && fraction.iter().all(u8::is_ascii_digit) =>
            {
                let (before, after) = cell.split_at(cell.len() - rest.len());
                // The other separator is valid only as a thousands separator, as in `1,234`.
                let may_be_grouped = fraction.len() == 3 && whole.len() <= 3 && whole != b"0";
                match (self, *separator) {
                    (DecimalSeparator::Point, b'.') => Some(Cow::Borrowed(cell)),
                    (DecimalSeparator::Comma, b',') => Some(Cow::Owned([before, ".", &after[1..]].concat())),
                    _ => may_be_grouped.then(|| Cow::Owned([before, &after[1..]].concat())),
                }
            }
            // A non-ASCII byte may start a non-breaking space, which groups thousands.
            [b'.' | b',' | b'e' | b'E' | 0x80..=0xFF, ..] => self.any_number(cell).map(Cow::Owned),
            _ => None,
        }
    }

    /// The general path of [`DecimalSeparator::number`].
    #[inline(never)]
    fn any_number(self, cell: &str) -> Option<String> {
        let NumberSeparators { decimal, thousands } = self.separators();
        // In some locales, spreadsheets group thousands with non-breaking spaces. Ordinary spaces are not accepted,
        // because they occur in plain text.
        let has_spaces = cell.contains(['\u{a0}', '\u{202f}']) && !cell.contains(thousands);
        let unspaced =
            if has_spaces { cell.replace(['\u{a0}', '\u{202f}'], &thousands.to_string()) } else { String::new() };
        let cell = if has_spaces { &unspaced } else { cell };

        let (sign, digits) = cell.strip_prefix('-').map_or(("", cell), |digits| ("-", digits));
        let (whole, fraction) =
            digits.split_once(decimal).map_or((digits, None), |(whole, fraction)| (whole, Some(fraction)));
        let whole = match whole.split_once(thousands) {
            None if whole.is_empty() && fraction.is_some() => "0".to_owned(),
            None => whole.to_owned(),
            Some((first, groups)) => {
                let is_valid_first_group = (1..=3).contains(&first.len()) && !first.starts_with('0');
                if !is_valid_first_group || !groups.split(thousands).all(|group| group.len() == 3) {
                    return None;
                }
                whole.replace(thousands, "")
            }
        };

        let number = fraction.map_or_else(|| format!("{sign}{whole}"), |fraction| format!("{sign}{whole}.{fraction}"));
        is_number(number.as_bytes()).then_some(number)
    }
}

/// A cell, split after its leading digits.
struct SplitDigits<'a> {
    /// The leading digits, without a minus sign.
    digits: &'a [u8],
    rest: &'a [u8],
}

#[inline]
fn split_digits(cell: &str) -> SplitDigits<'_> {
    let unsigned = cell.as_bytes().strip_prefix(b"-").unwrap_or(cell.as_bytes());
    let (digits, rest) = unsigned.split_at(unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count());
    SplitDigits { digits, rest }
}

/// Returns whether JSON allows these digits before a decimal point.
#[inline]
fn is_whole_part(digits: &[u8]) -> bool {
    !matches!(digits, [] | [b'0', _, ..])
}

/// Returns whether a cell is a JSON integer, which has the same value with either decimal separator.
#[inline]
pub(crate) fn is_integer(cell: &str) -> bool {
    let SplitDigits { digits, rest } = split_digits(cell);
    rest.is_empty() && is_whole_part(digits)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fast_path_matches_general_path(
            cells in prop::collection::vec("-?[019]{0,4}(([.,]|[-+eE x:\u{a0}\u{202f}é])[019]{0,4}){0,3}", 40),
        ) {
            for cell in &cells {
                for separator in [DecimalSeparator::Point, DecimalSeparator::Comma] {
                    let fast = separator.number(cell).map(Cow::into_owned);
                    prop_assert_eq!(fast, separator.any_number(cell), "{:?}", cell);
                }
            }
        }
    }
}
