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
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'+' | b'e' | b'E');
        let start = self.at;
        self.at += self.rest().iter().take_while(is_part).count();
        let number = self.text.get(start..self.at)?;
        // Only the other decoders use such a form, for words like NaN.
        (number.as_bytes().get(1) != Some(&b'+')).then_some(number)
    }

    /// Appends a text without its quotes.
    #[inline]
    pub(super) fn text(&mut self, into: &mut Vec<u8>) -> Option<()> {
        self.at += 1;
        loop {
            let rest = self.rest();
            let end = quote_or_backslash(rest)?;
            into.extend_from_slice(&rest[..end]);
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
    #[inline]
    pub(super) fn short_integer(&mut self) -> Option<i64> {
        let rest = self.rest();
        let sign = usize::from(rest.first() == Some(&b'-'));
        let (mut end, mut number) = (sign, 0i64);
        while let Some(digit @ 0..=9) = rest.get(end).map(|byte| byte.wrapping_sub(b'0')) {
            number = number.wrapping_mul(10).wrapping_add(i64::from(digit));
            end += 1;
        }
        let is_usual = (1..=18).contains(&(end - sign)) && (end == 1 || rest[sign] != b'0');
        (is_usual && matches!(rest.get(end), Some(b',' | b'}'))).then(|| {
            self.at += end;
            if sign == 1 { -number } else { number }
        })
    }

    /// Checks and skips a value that is inside `depth` lists and objects of a field.
    #[inline]
    pub(super) fn skip(&mut self, depth: usize) -> Option<()> {
        match self.token()? {
            b'"' => self.skip_text(),
            b'-' | b'0'..=b'9' => self.number().map(drop),
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            b'{' if depth < MAX_DEPTH => self.skip_nested(b'}', depth + 1),
            b'[' if depth < MAX_DEPTH => self.skip_nested(b']', depth + 1),
            _ => None,
        }
    }

    #[inline]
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

/// Returns the position of the first quote or backslash. Most texts are so short that calling `memchr2` costs more than
/// its search, so the first 16 bytes are searched as one number.
#[inline]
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
    /// The first 16 of them as a number, and the mask of its bits.
    first: (u128, u128),
}

impl Lead {
    pub(super) fn set(&mut self, bytes: &[u8]) {
        let (mut first, mut mask) = ([0; 16], [0; 16]);
        let length = bytes.len().min(first.len());
        first[..length].copy_from_slice(&bytes[..length]);
        mask[..length].fill(0xFF);
        self.first = (u128::from_le_bytes(first), u128::from_le_bytes(mask));
        bytes.clone_into(&mut self.bytes);
    }

    /// Skips these bytes if they are the next ones. Returns whether they are.
    #[inline]
    pub(super) fn skip(&self, value: &mut Value<'_>) -> bool {
        let rest = value.rest();
        let is_next = match rest.first_chunk::<16>() {
            Some(next) if self.bytes.len() <= next.len() => u128::from_le_bytes(*next) & self.first.1 == self.first.0,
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
        fn a_short_integer_is_what_rust_parses(text in "-?[0-9]{0,20}[,}.e]") {
            if let Some(number) = (Value { text: &text, at: 0 }).short_integer() {
                prop_assert_eq!(number.to_string(), &text[..text.len() - 1]);
                prop_assert!(!text.ends_with(['.', 'e']));
            }
        }

        #[test]
        fn only_valid_json_is_skipped(text in r#"([\[\]{},:]|"a"|"\\n"|"\\x"|null| ){1,12}"#) {
            let mut value = Value { text: &text, at: 0 };
            let is_skipped = value.skip(0).is_some() && value.token().is_none();
            prop_assert_eq!(is_skipped, serde_json::from_str::<serde_json::Value>(&text).is_ok());
        }
    }
}
