//! Reads and skips the tokens of a JSON value, for the decoder of plain objects.

use memchr::memchr2;

/// The deepest nesting of a field that is skipped. The other decoders check deeper ones.
const MAX_DEPTH: usize = 16;

/// A record's value, and the position in it. Each method returns `None` if something else follows.
pub(super) struct Value<'a> {
    pub(super) text: &'a str,
    pub(super) at: usize,
}

impl<'a> Value<'a> {
    #[inline]
    pub(super) fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    /// Skips whitespace, and returns the next byte.
    #[inline]
    pub(super) fn token(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\n' | b'\r' | b'\t' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline]
    pub(super) fn take(&mut self, byte: u8) -> Option<()> {
        let is_next = self.token()? == byte;
        self.at += 1;
        is_next.then_some(())
    }

    pub(super) fn literal(&mut self, literal: &str) -> Option<()> {
        let is_next = self.rest().starts_with(literal.as_bytes());
        self.at += literal.len();
        is_next.then_some(())
    }

    #[inline]
    pub(super) fn number(&mut self) -> Option<&'a str> {
        let start = self.at;
        self.at += self.rest().iter().take_while(|byte| is_part_of_number(**byte)).count();
        let number = self.text.get(start..self.at)?;
        // Only the other decoders use such a form, for words like NaN.
        (number.as_bytes().get(1) != Some(&b'+')).then_some(number)
    }

    /// Appends a text without its quotes.
    #[inline(always)]
    pub(super) fn text(&mut self, into: &mut Vec<u8>) -> Option<()> {
        self.at += 1;
        loop {
            let rest = self.rest();
            let end = quote_or_backslash(rest)?;
            match rest.first_chunk::<32>() {
                // A copy of a fixed size needs no call.
                Some(short) if end <= short.len() => {
                    into.extend_from_slice(short);
                    into.truncate(into.len() - short.len() + end);
                }
                _ => into.extend_from_slice(&rest[..end]),
            }
            self.at += end + 1;
            if rest[end] == b'"' {
                return Some(());
            }
            let character = self.escaped()?;
            into.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }

    /// Returns the character of an escape sequence, without its backslash.
    fn escaped(&mut self) -> Option<char> {
        let kind = *self.rest().first()?;
        self.at += 1;
        Some(match kind {
            b'"' | b'\\' | b'/' => kind.into(),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.unit()?;
                let second = match first {
                    0xD800..0xDC00 => {
                        self.literal("\\u")?;
                        Some(self.unit()?)
                    }
                    _ => None,
                };
                char::decode_utf16([first].into_iter().chain(second)).next()?.ok()?
            }
            _ => return None,
        })
    }

    /// Reads four hexadecimal digits.
    fn unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| u16::from_str_radix(digits, 16).ok())?
    }

    /// Reads an integer of up to 18 digits in its usual form. Otherwise it reads nothing.
    #[inline(always)]
    pub(super) fn short_integer(&mut self) -> Option<i64> {
        let rest = self.rest();
        let sign = usize::from(rest.first() == Some(&b'-'));
        let digits = Digits::of(&rest[sign..]);
        let (mut end, mut number) = (sign + digits.count, digits.number());
        while let Some(digit @ 0..=9) = rest.get(end).map(|byte| byte.wrapping_sub(b'0')) {
            number = number.wrapping_mul(10).wrapping_add(i64::from(digit));
            end += 1;
        }
        let is_usual = (1..=18).contains(&(end - sign)) && ((end == 1) | (rest[sign] != b'0'));
        (is_usual && matches!(rest.get(end), Some(b',' | b'}' | b']'))).then(|| {
            self.at += end;
            if sign == 1 { -number } else { number }
        })
    }

    #[inline(always)]
    fn skip_number(&mut self) -> Option<()> {
        let rest = self.rest();
        // The first byte is a digit or the sign.
        let end = 1 + Digits::of(rest.get(1..)?).count;
        if rest.get(end) == Some(&b',') {
            self.at += end;
            return Some(());
        }
        self.number().map(drop)
    }

    /// Checks and skips a value that is inside `depth` lists and objects of a field.
    #[inline(always)]
    pub(super) fn skip(&mut self, depth: usize) -> Option<()> {
        match self.token()? {
            b'"' => self.skip_text(),
            b'-' | b'0'..=b'9' => self.skip_number(),
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            b'{' if depth < MAX_DEPTH => self.skip_nested(b'}', depth + 1),
            b'[' if depth < MAX_DEPTH => self.skip_nested(b']', depth + 1),
            _ => None,
        }
    }

    #[inline(always)]
    fn skip_text(&mut self) -> Option<()> {
        self.take(b'"')?;
        loop {
            let rest = self.rest();
            let end = quote_or_backslash(rest)?;
            self.at += end + 1;
            if rest[end] == b'"' {
                return Some(());
            }
            self.escaped()?;
        }
    }

    /// Skips an object or a list, which ends with `close`.
    #[inline(never)]
    fn skip_nested(&mut self, close: u8, depth: usize) -> Option<()> {
        self.at += 1;
        let mut is_open = self.token()? != close;
        while is_open {
            if close == b'}' {
                self.skip_text()?;
                self.take(b':')?;
            }
            self.skip(depth)?;
            is_open = self.token()? != close;
            if is_open {
                self.take(b',')?;
            }
        }
        self.take(close)
    }
}

/// Returns whether the values in each list and object have one comma between them, which arrow-json does not check: it reads
/// `[12 500]` as two numbers. A comma at the end is allowed, because it has only one meaning.
pub(super) fn has_its_commas(mut rest: &[u8]) -> bool {
    let mut is_after_value = false;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => {}
            b']' | b'}' => is_after_value = true,
            b',' | b':' if is_after_value => is_after_value = false,
            b',' | b':' => return false,
            _ if is_after_value => return false,
            b'[' | b'{' => {}
            b'"' => {
                is_after_value = true;
                while let Some(end) = quote_or_backslash(rest) {
                    let is_escape = rest[end] == b'\\';
                    rest = rest.get(end + 1 + usize::from(is_escape)..).unwrap_or_default();
                    if !is_escape {
                        break;
                    }
                }
            }
            _ => {
                is_after_value = true;
                let length = match byte {
                    b't' | b'n' => 3,
                    b'f' => 4,
                    _ => rest.iter().take_while(|byte| is_part_of_number(**byte)).count(),
                };
                rest = rest.get(length..).unwrap_or_default();
            }
        }
    }
    true
}

#[inline]
fn is_part_of_number(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'+' | b'e' | b'E')
}

/// The digits at the start of eight bytes. They are read as one number, because the processor cannot predict where a loop over
/// them would end.
struct Digits {
    /// The value of each digit in a byte, the first one in the lowest.
    values: u64,
    count: usize,
}

impl Digits {
    const ONES: u64 = u64::MAX / 0xFF;

    /// Finds none in fewer than eight bytes.
    #[inline]
    fn of(bytes: &[u8]) -> Digits {
        let values = bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first)) ^ (Self::ONES * 0x30);
        // The lowest bit that is set is in the first byte above 9.
        let others = (values.wrapping_add(Self::ONES * 0x76) | values) & (Self::ONES << 7);
        Digits { values, count: others.trailing_zeros() as usize / 8 }
    }

    /// Joins the digits to pairs, those to groups of four, and those to the number.
    #[inline]
    fn number(&self) -> i64 {
        let digits = self.values.unbounded_shl(64 - 8 * self.count as u32);
        let pairs = (digits * 10 + (digits >> 8)) & 0x00FF_00FF_00FF_00FF;
        let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_FFFF_0000_FFFF;
        ((fours & 0xFFFF) * 10_000 + (fours >> 32)) as i64
    }
}

/// Returns the position of the first quote or backslash. Most texts are so short that calling `memchr2` costs more than
/// its search, so the first 16 bytes are searched as one number.
#[inline(always)]
fn quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const ONES: u128 = u128::MAX / 0xFF;
    let Some((first, rest)) = bytes.split_first_chunk() else { return memchr2(b'"', b'\\', bytes) };
    // The lowest bit that is set is in the first byte that equals `byte`.
    let equal = |byte: u8| {
        let difference = u128::from_le_bytes(*first) ^ (ONES * u128::from(byte));
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    match equal(b'"') | equal(b'\\') {
        0 => memchr2(b'"', b'\\', rest).map(|at| first.len() + at),
        found => Some(found.trailing_zeros() as usize / 8),
    }
}

/// The bytes between two values of an object: the separator, the name and the colon.
#[derive(Default)]
pub(super) struct Lead {
    bytes: Vec<u8>,
    /// The first 32 of them, and 0xFF for each.
    first: [u8; 32],
    mask: [u8; 32],
}

impl Lead {
    pub(super) fn set(&mut self, bytes: &[u8]) {
        let length = bytes.len().min(self.first.len());
        self.first[..length].copy_from_slice(&bytes[..length]);
        self.mask = [0; 32];
        self.mask[..length].fill(0xFF);
        bytes.clone_into(&mut self.bytes);
    }

    /// Skips these bytes if they are the next ones. Returns whether they are.
    #[inline]
    pub(super) fn skip(&self, value: &mut Value<'_>) -> bool {
        let rest = value.rest();
        let is_next = match rest.first_chunk::<32>() {
            // The compiler makes a few vector instructions of this.
            Some(next) if self.bytes.len() <= next.len() => {
                (0..next.len()).fold(0, |differs, at| differs | ((next[at] ^ self.first[at]) & self.mask[at])) == 0
            }
            _ => rest.starts_with(&self.bytes),
        };
        value.at += if is_next { self.bytes.len() } else { 0 };
        is_next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_first_quote_or_backslash_is_found(text in r#"[!#\[\]a\x00é]{0,40}["\\]?[!#"\\]{0,20}"#) {
            prop_assert_eq!(quote_or_backslash(text.as_bytes()), text.find(['"', '\\']));
        }

        #[test]
        fn a_short_integer_is_what_rust_parses(digits in "-?[0-9]{0,20}", after in "[,}.e/:é][0-9,é]{0,9}") {
            let is_short = digits.trim_start_matches('-').len() <= 18 && after.starts_with([',', '}']);
            let expected = digits.parse::<i64>().ok().filter(|number| is_short && number.to_string() == digits);
            prop_assert_eq!((Value { text: &format!("{digits}{after}"), at: 0 }).short_integer(), expected);
        }

        #[test]
        fn a_number_is_skipped_as_far_as_it_is_read(text in "[-0-9][0-9]{0,10}[-+.e,/:é0-9]{0,12}") {
            let (mut skipping, mut reading) = (Value { text: &text, at: 0 }, Value { text: &text, at: 0 });
            prop_assert_eq!((skipping.skip(0), skipping.at), (reading.number().map(drop), reading.at));
        }

        #[test]
        fn a_lead_is_skipped_only_if_it_is_next(lead in "a{0,40}b?", before in "b{0,40}", text in "a{0,40}b?a{0,40}") {
            let mut known = Lead::default();
            known.set(before.as_bytes());
            known.set(lead.as_bytes());
            prop_assert_eq!(known.skip(&mut Value { text: &text, at: 0 }), text.starts_with(&lead));
        }

        #[test]
        fn only_valid_json_is_skipped(text in r#"([\[\]{},:]|"a"|"\\n"|"\\x"|null| ){1,12}"#) {
            let mut value = Value { text: &text, at: 0 };
            let is_skipped = value.skip(0).is_some() && value.token().is_none();
            prop_assert_eq!(is_skipped, serde_json::from_str::<serde_json::Value>(&text).is_ok());
        }
    }
}
