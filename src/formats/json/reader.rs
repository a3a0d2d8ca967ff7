//! A pull parser: the caller requests the token that it expects next.
//!
//! Besides standard JSON, the parser accepts common extensions that are unambiguous:
//!
//! | input | parsed as | rejected starting at |
//! |---|---|---|
//! | `NaN`, `Infinity`, `-Infinity` | numbers | [`Strictness::Standard`] |
//! | a comma before `]` or `}` | no comma | [`Strictness::Python`] |
//! | a control character in a string | that character | [`Strictness::Python`] |
//! | half of a surrogate pair | U+FFFD | [`Strictness::Python`], unless the string is skipped |
//! | a malformed number such as `007` | its text, which no parser in [`number`] accepts | [`Strictness::Python`] |
//!
//! Strings are returned as bytes, so the caller decides how to handle invalid UTF-8.

use std::borrow::Cow;
use std::fmt;

use crate::number;
use crate::search::{Digits, FieldPrefix, quote_or_backslash};

/// Maximum nesting depth of a value that is parsed into a tree. Values of any depth can be skipped.
pub const MAX_DEPTH: usize = 320;

/// Which JSON extensions a reader accepts. Use a stricter level than [`Strictness::Lenient`] to validate JSON that is
/// passed on to other applications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strictness {
    /// Accepts every extension listed in the module documentation.
    Lenient,
    /// Accepts `NaN` and `Infinity`, like Python's `json` module, and rejects the other extensions.
    Python,
    /// Like `Python`, but also rejects `NaN` and `Infinity`, as RFC 8259 requires.
    Standard,
}

/// A JSON syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Error {
    /// The offset of the first invalid byte, or `None` if the input ended early.
    pub position: Option<usize>,
    /// What is wrong.
    pub problem: &'static str,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(at) => write!(f, "{} at byte {}", self.problem, at + 1),
            None => f.write_str(self.problem),
        }
    }
}

/// Checks that `text` is exactly one JSON value.
///
/// # Errors
/// Returns the first syntax error.
pub fn check(text: &[u8], strictness: Strictness) -> Result<(), Error> {
    let mut json = Reader::with(text, strictness);
    json.skip().and_then(|_| json.end()).ok_or_else(|| json.error())
}

/// A cursor over JSON text. Each method returns `None` on unexpected input, and [`Reader::error`] then describes the
/// problem.
#[derive(Debug)]
pub struct Reader<'a> {
    text: &'a [u8],
    position: usize,
    strictness: Strictness,
    problem: &'static str,
}

/// The bytes of a string up to the next quote or backslash.
struct StringRun {
    length: usize,
    /// Whether the run ends at the closing quote.
    is_last: bool,
}

impl<'a> Reader<'a> {
    /// Creates a lenient reader.
    #[inline]
    pub fn new(text: &'a [u8]) -> Reader<'a> {
        Reader::with(text, Strictness::Lenient)
    }

    /// Creates a reader with the given strictness.
    #[inline]
    pub fn with(text: &'a [u8], strictness: Strictness) -> Reader<'a> {
        Reader { text, position: 0, strictness, problem: "the value cannot be read" }
    }

    /// Returns the reason the last method returned `None`.
    pub fn error(&self) -> Error {
        if self.position < self.text.len() {
            Error { position: Some(self.position), problem: self.problem }
        } else {
            Error { position: None, problem: "it is incomplete" }
        }
    }

    #[cold]
    fn fail<T>(&mut self, problem: &'static str) -> Option<T> {
        self.problem = problem;
        None
    }

    /// Returns the number of bytes consumed.
    #[inline]
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the bytes consumed since position `start`.
    #[inline]
    pub fn since(&self, start: usize) -> &'a [u8] {
        self.text.get(start..self.position).unwrap_or_default()
    }

    #[inline]
    fn rest(&self) -> &'a [u8] {
        self.text.get(self.position..).unwrap_or_default()
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.get(self.position)? {
                b' ' | b'\n' | b'\r' | b'\t' => self.position += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Checks that only whitespace is left.
    #[inline]
    pub fn end(&mut self) -> Option<()> {
        if self.peek().is_none() { Some(()) } else { self.fail("the value is followed by more text") }
    }

    /// Consumes an opening bracket and returns whether an element follows. If none does, also consumes `close`.
    #[inline]
    pub fn open(&mut self, close: u8) -> Option<bool> {
        self.position += 1;
        Some(!self.closes(close)?)
    }

    /// Consumes `close` if it is the next token, and returns whether it was.
    #[inline]
    pub fn closes(&mut self, close: u8) -> Option<bool> {
        let is_next = self.peek()? == close;
        self.position += usize::from(is_next);
        Some(is_next)
    }

    /// Consumes a comma or `close`, and returns whether another element follows.
    #[inline]
    pub fn more(&mut self, close: u8) -> Option<bool> {
        if self.closes(close)? {
            return Some(false);
        }
        if !self.closes(b',')? {
            return self.fail("a comma or a closing bracket is missing");
        }
        Some(self.strictness != Strictness::Lenient || !self.closes(close)?)
    }

    /// Consumes the field prefix `lead` if it comes next, and returns whether it did.
    #[inline]
    pub fn lead(&mut self, lead: &FieldPrefix) -> bool {
        lead.length_in(self.rest()).inspect(|length| self.position += length).is_some()
    }

    /// Checks that a field name comes next.
    #[inline]
    pub fn before_name(&mut self) -> Option<()> {
        if self.peek()? == b'"' { Some(()) } else { self.fail("a name in double quotes is missing") }
    }

    /// Reads the colon after a name.
    #[inline]
    pub fn after_name(&mut self) -> Option<()> {
        if self.closes(b':')? { Some(()) } else { self.fail("a colon is missing") }
    }

    /// Reads a field name and the following colon.
    #[inline]
    pub fn name(&mut self) -> Option<Cow<'a, [u8]>> {
        self.before_name()?;
        let name = self.string()?;
        self.after_name().map(|()| name)
    }

    /// Consumes a literal such as `null`.
    #[inline]
    pub fn literal(&mut self, word: &[u8]) -> Option<()> {
        if self.rest().starts_with(word) {
            self.position += word.len();
            return Some(());
        }
        if word.starts_with(self.rest()) {
            self.position = self.text.len();
        }
        self.fail("a value is missing")
    }

    /// Reads a number, and returns its text.
    #[inline(always)]
    pub fn number(&mut self) -> Option<&'a [u8]> {
        let start = self.position;
        let allows_words = self.strictness != Strictness::Standard;
        match self.rest() {
            [b'N', ..] if allows_words => self.literal(b"NaN")?,
            [b'I', ..] if allows_words => self.literal(b"Infinity")?,
            [b'-', b'I', ..] if allows_words => self.literal(b"-Infinity")?,
            rest @ [b'-' | b'0'..=b'9', ..] => {
                let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'+' | b'e' | b'E');
                self.position += rest.iter().take_while(is_part).count();
                if self.strictness != Strictness::Lenient && !number::is_number(self.since(start)) {
                    return self.fail("a number is malformed");
                }
            }
            _ => return self.fail("a value is missing"),
        }
        Some(self.since(start))
    }

    /// Fast path: reads a plain integer of up to 18 digits that is directly followed by `,`, `}` or `]`. Otherwise
    /// returns `None` and consumes nothing.
    #[inline(always)]
    pub fn short_integer(&mut self) -> Option<i64> {
        let rest = self.rest();
        let sign_len = usize::from(rest.first() == Some(&b'-'));
        let digits = Digits::scan(&rest[sign_len..]);
        let mut end = sign_len + digits.count;
        let mut number = digits.number();

        while let Some(digit @ 0..=9) = rest.get(end).map(|byte| byte.wrapping_sub(b'0')) {
            number = number.wrapping_mul(10).wrapping_add(i64::from(digit));
            end += 1;
        }

        // 18 digits cannot overflow. A leading zero is valid only in `0` itself, which also excludes `-0`.
        let is_plain_integer = (1..=18).contains(&(end - sign_len)) && ((end == 1) | (rest[sign_len] != b'0'));
        (is_plain_integer && matches!(rest.get(end), Some(b',' | b'}' | b']'))).then(|| {
            self.position += end;
            if sign_len == 1 { -number } else { number }
        })
    }

    /// Consumes string bytes up to and including the next quote or backslash.
    #[inline(always)]
    fn scan_to_delimiter(&mut self) -> Option<StringRun> {
        let rest = self.rest();
        let Some(end) = quote_or_backslash(rest) else {
            self.position = self.text.len();
            return None;
        };

        if self.strictness != Strictness::Lenient
            && rest[..end].iter().fold(false, |found, byte| found | (*byte < b' '))
        {
            self.position += rest.iter().take_while(|byte| **byte >= b' ').count();
            return self.fail("a string has a line break or another control character");
        }

        self.position += end + 1;
        Some(StringRun { length: end, is_last: rest[end] == b'"' })
    }

    /// Reads the next string and appends its unescaped content to `into`.
    #[inline(always)]
    pub fn text(&mut self, into: &mut Vec<u8>) -> Option<()> {
        self.position += 1;
        loop {
            let rest = self.rest();
            let StringRun { length: end, is_last } = self.scan_to_delimiter()?;
            match rest.first_chunk::<32>() {
                // A fixed-size copy is inlined instead of calling `memcpy`.
                Some(short) if end <= short.len() => {
                    into.extend_from_slice(short);
                    into.truncate(into.len() - short.len() + end);
                }
                _ => into.extend_from_slice(&rest[..end]),
            }
            if is_last {
                return Some(());
            }

            let character = match self.escaped()? {
                None if self.strictness != Strictness::Lenient => return self.fail("a surrogate pair is incomplete"),
                character => character.unwrap_or(char::REPLACEMENT_CHARACTER),
            };
            into.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }

    /// Reads the next string and returns its unescaped content.
    #[inline]
    pub fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        let start = self.position;
        self.position += 1;
        match self.scan_to_delimiter()? {
            StringRun { length, is_last: true } => Some(Cow::Borrowed(&self.text[start + 1..][..length])),
            StringRun { is_last: false, .. } => self.unescaped(start).map(Cow::Owned),
        }
    }

    #[inline(never)]
    fn unescaped(&mut self, start: usize) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        self.position = start;
        self.text(&mut content).map(|()| content)
    }

    /// Reads the escape sequence after a backslash. The inner value is `None` for an unpaired surrogate.
    fn escaped(&mut self) -> Option<Option<char>> {
        let character = match *self.rest().first()? {
            literal @ (b'"' | b'\\' | b'/') => literal.into(),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let mut code = self.utf16_code_unit()?;
                // Combine a high surrogate with the escaped low surrogate (DC00 to DFFF) that follows it.
                if let (0xD800..0xDC00, [b'\\', b'u', b'd' | b'D', b'c'..=b'f' | b'C'..=b'F', ..]) = (code, self.rest())
                {
                    self.position += 1;
                    code = 0x1_0000 + ((code - 0xD800) << 10) + (self.utf16_code_unit()? - 0xDC00);
                }
                return Some(char::from_u32(code));
            }
            _ => return self.fail("an escape sequence is invalid"),
        };
        self.position += 1;
        Some(Some(character))
    }

    /// Reads `u` and four hexadecimal digits.
    fn utf16_code_unit(&mut self) -> Option<u32> {
        let mut unit = 0;
        for _ in 0..4 {
            self.position += 1;
            let digit = char::from(*self.rest().first()?).to_digit(16);
            unit = unit * 16 + digit.or_else(|| self.fail("an escape sequence is invalid"))?;
        }
        self.position += 1;
        Some(unit)
    }

    /// Validates and skips a value, and returns its raw text.
    #[inline(always)]
    pub fn skip(&mut self) -> Option<&'a [u8]> {
        let first = self.peek()?;
        let start = self.position;
        match first {
            b'{' | b'[' => self.skip_nested()?,
            _ => self.skip_single(first)?,
        }
        Some(self.since(start))
    }

    /// Skips a scalar whose first byte is `first`.
    #[inline(always)]
    fn skip_single(&mut self, first: u8) -> Option<()> {
        match first {
            b'"' => self.skip_string(),
            b't' => self.literal(b"true"),
            b'f' => self.literal(b"false"),
            b'n' => self.literal(b"null"),
            _ => {
                // Fast path: a short positive integer that is directly followed by a delimiter needs no validation.
                let digits = Digits::scan(self.rest()).count;
                if matches!(first, b'1'..=b'9') && matches!(self.rest().get(digits), Some(b',' | b'}' | b']')) {
                    self.position += digits;
                    return Some(());
                }
                self.number().map(drop)
            }
        }
    }

    #[inline(always)]
    fn skip_string(&mut self) -> Option<()> {
        self.position += 1;
        while !self.scan_to_delimiter()?.is_last {
            self.escaped()?;
        }
        Some(())
    }

    /// Skips an object or array without recursion.
    #[inline(never)]
    fn skip_nested(&mut self) -> Option<()> {
        // The stack of open brackets uses one bit per level, set for an object. The first 64 levels need no allocation.
        let mut open_brackets = 0u64;
        let mut depth = 0usize;
        let mut spilled_brackets = Vec::new();
        let closing_bracket = |open_brackets: u64| if open_brackets & 1 == 1 { b'}' } else { b']' };

        loop {
            let mut has_more = match self.peek()? {
                first @ (b'{' | b'[') => {
                    if depth > 0 && depth.is_multiple_of(64) {
                        spilled_brackets.push(open_brackets);
                    }
                    open_brackets = open_brackets << 1 | u64::from(first == b'{');
                    depth += 1;
                    self.open(closing_bracket(open_brackets))?
                }
                first => self.skip_single(first).and_then(|()| self.more(closing_bracket(open_brackets)))?,
            };

            while !has_more {
                depth -= 1;
                if depth == 0 {
                    return Some(());
                }
                open_brackets = if depth.is_multiple_of(64) { spilled_brackets.pop()? } else { open_brackets >> 1 };
                has_more = self.more(closing_bracket(open_brackets))?;
            }

            if open_brackets & 1 == 1 {
                self.before_name()?;
                self.skip_string()?;
                self.after_name()?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Strictness::{Lenient, Python, Standard};
    use super::*;

    #[test]
    fn strictness_levels_reject_documented_extensions() {
        let deep = format!("{}1{}", "[{\"a\":[".repeat(10_000), "],\"b\":2}]".repeat(10_000));
        for (text, accepted) in [
            (&*deep, 3),
            ("[NaN,-Infinity]", 2),
            ("{\"a\":[1,],}", 1),
            ("\"\n\"", 1),
            ("[007]", 1),
            ("[,]", 0),
            ("1 2", 0),
        ] {
            let found = [Lenient, Python, Standard].map(|strictness| check(text.as_bytes(), strictness).is_ok());
            assert_eq!(found, [0, 1, 2].map(|level| level < accepted), "{text:.40}");
        }
        let text = Reader::new(br#""\udc4d\ud83d\ud83d\udc4d\\ud83d""#).string().unwrap();
        assert_eq!(str::from_utf8(&text).unwrap(), "\u{fffd}\u{fffd}\u{1f44d}\\ud83d");
    }

    #[test]
    fn truncated_value_is_reported_as_incomplete() {
        let text = br#"{"a\ud83d\udc4d\n" : [true, -Infinity, -1.5e+7, null, {}]}"#;
        (0..text.len()).for_each(|end| assert_eq!(check(&text[..end], Python).unwrap_err().position, None, "{end}"));
    }

    proptest! {
        #[test]
        fn short_integer_matches_std_parse(digits in "-?[0-9]{0,20}", after in "[,}.e/:é][0-9,é]{0,9}") {
            let is_short = digits.trim_start_matches('-').len() <= 18 && after.starts_with([',', '}']);
            let expected = digits.parse::<i64>().ok().filter(|number| is_short && number.to_string() == digits);
            prop_assert_eq!(Reader::new(format!("{digits}{after}").as_bytes()).short_integer(), expected);
        }

        #[test]
        fn standard_strictness_agrees_with_serde_json(text in r#"([\[\]{},:]|"a"|"\\n"|"\\x"|null|-?[01]{1,9}(\.5)?| ){1,12}"#) {
            let expected = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(check(text.as_bytes(), Standard).is_ok(), expected);
        }
    }
}
