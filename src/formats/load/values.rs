//! Splits text into JSON values, from either JSON Lines or a top-level array. A value may span several lines.

use std::io::Read;

use strandline_json::{Reader, Strictness};

/// The minimum read size, in bytes.
const BLOCK: usize = 64 << 10;

/// A streaming reader of the JSON values in a UTF-8 source.
pub(crate) struct Values<R> {
    source: R,
    /// The read buffer. The first `consumed_bytes` have been read.
    block: Vec<u8>,
    consumed_bytes: usize,
    is_at_end: bool,
    /// The line number of the next byte, and whether the previous byte was a CR, which can end a line on its own.
    line: u64,
    after_cr: bool,
    /// The line on which the top-level array starts, while that array is open.
    array_start_line: Option<u64>,
}

/// A JSON value, and the line on which it starts.
pub(crate) struct Found {
    pub(crate) line: u64,
    pub(crate) text: String,
}

impl<R: Read> Values<R> {
    pub(crate) fn new(source: R) -> Values<R> {
        Values {
            source,
            block: Vec::new(),
            consumed_bytes: 0,
            is_at_end: false,
            line: 1,
            after_cr: false,
            array_start_line: None,
        }
    }

    /// Returns the next value; `None` at the end.
    ///
    /// # Errors
    /// Fails if the source cannot be read, or contains invalid JSON.
    pub(crate) fn next(&mut self) -> Result<Option<Found>, String> {
        loop {
            match (self.block.get(self.consumed_bytes), self.array_start_line) {
                // A top-level array is unwrapped, so that its items are returned one by one.
                (Some(b'['), None) => self.array_start_line = Some(self.line),
                (Some(b']'), Some(_)) => self.array_start_line = None,
                // Some tools write JSON Lines with trailing commas.
                (Some(b',' | b' ' | b'\t' | b'\r' | b'\n' | 0x1E), _) => {}
                (None, None) if self.is_at_end => return Ok(None),
                (None, Some(line)) if self.is_at_end => {
                    return Err(format!("the list that begins in line {line} is never closed: the file is incomplete"));
                }
                _ => match self.value()? {
                    Some(found) => return Ok(Some(found)),
                    None => continue,
                },
            }
            self.advance(1);
        }
    }

    /// Parses the next value. If the buffer ends before the value does, this reads more input and returns `None`.
    fn value(&mut self) -> Result<Option<Found>, String> {
        let rest = &self.block[self.consumed_bytes..];
        let line = self.line;
        // The value is sent verbatim, so validate it strictly enough that other programs can parse it.
        let mut json = Reader::with(rest, Strictness::Python);
        match (json.skip(), json.error()) {
            // The parser reached the end of the buffer. Doubling the buffer keeps reparsing linear overall.
            (_, error) if error.position.is_none() && !self.is_at_end => {
                self.block.drain(..std::mem::take(&mut self.consumed_bytes));
                let read_len = self.block.len().max(BLOCK) as u64;
                let read = self.source.by_ref().take(read_len).read_to_end(&mut self.block);
                self.is_at_end = read.map_err(|error| error.to_string())? == 0;
                Ok(None)
            }
            (Some(value), _) => {
                let text = str::from_utf8(value).map_err(|error| error.to_string())?;
                if memchr::memchr2(b'\n', b'\r', value).is_none() {
                    self.consumed_bytes += value.len();
                    self.after_cr = false;
                    return Ok(Some(Found { line, text: text.to_owned() }));
                }

                // Valid JSON has line breaks only between tokens, so they can be removed safely.
                let text = text.split(['\n', '\r']).map(str::trim).collect();
                self.advance(value.len());
                Ok(Some(Found { line, text }))
            }
            (None, error) => {
                let Some(at) = error.position else { return Err(format!("line {line} is not a JSON object: {error}")) };
                let column = rest[..at].iter().rev().take_while(|byte| !b"\n\r".contains(byte)).count() + 1;
                self.advance(at);
                Err(format!("line {} is not a JSON object: {} at character {column}", self.line, error.problem))
            }
        }
    }

    fn advance(&mut self, bytes: usize) {
        for byte in &self.block[self.consumed_bytes..][..bytes] {
            // CRLF counts as a single line ending.
            self.line += u64::from(*byte == b'\r' || (*byte == b'\n' && !self.after_cr));
            self.after_cr = *byte == b'\r';
        }
        self.consumed_bytes += bytes;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn values(text: &str) -> Result<Vec<(u64, String)>, String> {
        let mut values = Values::new(text.as_bytes());
        let next = || values.next().map(|found| found.map(|found| (found.line, found.text))).transpose();
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn values_are_found_in_every_file_layout() {
        let expected = |lines: [u64; 2]| {
            let texts = [r#"{"a": "x, \"}[\"", "b":[1.50,{}]}"#, r#"{"a":2}"#];
            Ok(lines.into_iter().zip(texts.map(str::to_owned)).collect::<Vec<_>>())
        };
        let one = r#"{"a": "x, \"}[\"", "b":[1.50,{}]}"#;
        let two = r#"{"a":2}"#;
        assert_eq!(values(&format!("{one}\n\n {two} \n")), expected([1, 3]));
        assert_eq!(values(&format!("{one},\r\n{two},\r\n")), expected([1, 2]));
        assert_eq!(values(&format!("{one}\r{two}\r")), expected([1, 2]));
        assert_eq!(values(&format!("[{one},{two}]")), expected([1, 1]));
        assert_eq!(values(&format!("[\n  {one},\n  {two}\n]\n")), expected([2, 3]));
        assert_eq!(values(&format!("{one}{two}")), expected([1, 1]));
        assert_eq!(
            values("\n[\n  {\n    \"a\": 1,\r\n    \"b\": [\n      2\n    ]\n  }\n]"),
            Ok(vec![(3, "{\"a\": 1,\"b\": [2]}".to_owned())])
        );
        assert_eq!(values("[]"), Ok(vec![]));
        assert_eq!(values(""), Ok(vec![]));
        assert_eq!(values("{\"a\":NaN}\n"), Ok(vec![(1, "{\"a\":NaN}".to_owned())]));
    }

    #[test]
    fn errors_report_the_offending_line() {
        let missing = format!("{{\"a\":1\n{}", "{\"a\":2}\n".repeat(100_000));
        for (text, expected) in [
            (
                "{\"a\":1}\n\n{\"a\":1,}\n",
                "line 3 is not a JSON object: a name in double quotes is missing at character 8",
            ),
            ("{\"a\":1}\nhello\n", "line 2 is not a JSON object: a value is missing at character 1"),
            (&missing, "line 2 is not a JSON object: a comma or a closing bracket is missing at character 1"),
            ("[\n{\"a\":1},\n{\"a\":", "line 3 is not a JSON object: it is incomplete"),
            ("[{\"a\":1}", "the list that begins in line 1 is never closed"),
        ] {
            let error = values(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn single_line_values_match_multiline_ones(
            objects in prop::collection::vec(("[a é\u{a0}]{0,5}", "[\r\n]{0,2}", "[\r\n ,]{0,3}"), 0..20),
        ) {
            let mut text = String::new();
            let mut expected = Vec::new();
            for (name, line_breaks, after) in objects {
                let line = 1 + text.replace("\r\n", "\n").matches(['\r', '\n']).count() as u64;
                expected.push((line, format!("{{ \"{name}\":1}}")));
                text.push_str(&format!("{{ \"{name}\":{line_breaks}1}}{after}"));
            }
            prop_assert_eq!(values(&text), Ok(expected));
        }
    }
}
