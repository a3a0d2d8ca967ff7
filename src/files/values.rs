//! Splits a text into its JSON values: one per line, or the elements of one list, also over several lines.

use std::io::{BufRead, BufReader, Read};

use serde::de::IgnoredAny;

/// The length from which an incomplete value is checked, because a missing bracket would make the rest of the file part
/// of it. The next check is at twice the length.
const CHECKED: usize = 64 << 10;

/// The values of a text in UTF-8.
pub(super) struct Values<R> {
    source: BufReader<R>,
    /// The line of the next byte, and whether the last byte was a CR, which may end a line alone.
    line: u64,
    after_cr: bool,
    /// The line in which the file's list begins, while it is open.
    list: Option<u64>,
}

/// A value, and the line in which it begins.
pub(super) struct Found {
    pub(super) line: u64,
    pub(super) text: String,
}

/// The state of the value that is being read.
#[derive(Default)]
struct Open {
    bytes: Vec<u8>,
    line: u64,
    /// The number of open brackets.
    depth: usize,
    quoted: bool,
    escaped: bool,
    /// The length at which it is checked next.
    check: usize,
}

/// How a byte continues a value.
enum Step {
    /// It belongs to the value.
    More,
    /// It is the last byte of the value.
    Last,
    /// The value ended before it.
    Ended,
}

impl Open {
    fn step(&mut self, byte: u8, in_list: bool) -> Step {
        if self.quoted {
            (self.quoted, self.escaped) = (self.escaped || byte != b'"', !self.escaped && byte == b'\\');
            return if !self.quoted && self.depth == 0 { Step::Last } else { Step::More };
        }
        match byte {
            b'"' => self.quoted = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' if self.depth > 0 => {
                self.depth -= 1;
                return if self.depth == 0 { Step::Last } else { Step::More };
            }
            b']' | b',' if self.depth == 0 && in_list => return Step::Ended,
            b'\n' | b'\r' if self.depth == 0 => return Step::Ended,
            _ => {}
        }
        Step::More
    }
}

impl<R: Read> Values<R> {
    pub(super) fn new(source: R) -> Values<R> {
        Values { source: BufReader::new(source), line: 1, after_cr: false, list: None }
    }

    /// Returns the next value; `None` at the end.
    ///
    /// # Errors
    /// The errors of the source, and a sentence about a text that is no JSON.
    pub(super) fn next(&mut self) -> Result<Option<Found>, String> {
        let mut open = Open { check: CHECKED, ..Open::default() };
        loop {
            let block = self.source.fill_buf().map_err(|error| error.to_string())?;
            if block.is_empty() {
                return self.end(open);
            }
            let (mut used, mut is_done) = (0, false);
            for byte in block {
                if open.bytes.is_empty() {
                    match byte {
                        b'[' if self.list.is_none() => self.list = Some(self.line),
                        b']' if self.list.is_some() => self.list = None,
                        // Some programs write lines of JSON with commas at their ends.
                        b',' | b' ' | b'\t' | b'\r' | b'\n' | 0x1E => {}
                        _ => open.line = self.line,
                    }
                }
                if !open.bytes.is_empty() || open.line > 0 {
                    let step = open.step(*byte, self.list.is_some());
                    if !matches!(step, Step::Ended) {
                        open.bytes.push(*byte);
                    }
                    is_done = !matches!(step, Step::More);
                    if matches!(step, Step::Ended) {
                        break;
                    }
                }
                used += 1;
                // CRLF is one end of a line.
                self.line += u64::from(*byte == b'\r' || (*byte == b'\n' && !self.after_cr));
                self.after_cr = *byte == b'\r';
                if is_done {
                    break;
                }
            }
            self.source.consume(used);
            if is_done {
                return found(open).map(Some);
            }
            if open.bytes.len() >= open.check {
                open.check = 2 * open.bytes.len();
                check(&open, true)?;
            }
        }
    }

    fn end(&self, open: Open) -> Result<Option<Found>, String> {
        match (open.bytes.is_empty(), self.list) {
            (false, _) => found(open).map(Some),
            (true, Some(line)) => Err(format!(
                "the list that begins in line {line} has no end: the file is \
                                               incomplete"
            )),
            (true, None) => Ok(None),
        }
    }
}

/// Checks that the value is JSON, or may become JSON if it `continues`.
fn check(open: &Open, continues: bool) -> Result<(), String> {
    let Err(error) = serde_json::from_slice::<IgnoredAny>(&open.bytes) else { return Ok(()) };
    // Too many programs write these, which the column parser accepts.
    let has = |word: &[u8]| open.bytes.windows(word.len()).any(|window| window == word);
    if (continues && error.is_eof()) || has(b"NaN") || has(b"Infinity") {
        return Ok(());
    }
    let text = error.to_string();
    let what = text.split(" at line ").next().unwrap_or(&text);
    let line = open.line + error.line().max(1) as u64 - 1;
    Err(format!("line {line} is not a JSON object: {what} at character {}", error.column()))
}

fn found(open: Open) -> Result<Found, String> {
    check(&open, false)?;
    let text = String::from_utf8(open.bytes).map_err(|error| error.to_string())?;
    let text = text.trim();
    // Valid JSON has line breaks only between its parts.
    let text =
        if text.contains(['\n', '\r']) { text.split(['\n', '\r']).map(str::trim).collect() } else { text.to_owned() };
    Ok(Found { line: open.line, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Result<Vec<(u64, String)>, String> {
        let mut values = Values::new(text.as_bytes());
        let next = || values.next().map(|found| found.map(|found| (found.line, found.text))).transpose();
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn the_objects_of_a_file_are_found_in_each_layout() {
        let expected = |lines: [u64; 2]| {
            let texts = [r#"{"a": "x, \"}[\"", "b":[1.50,{}]}"#, r#"{"a":2}"#];
            Ok(lines.into_iter().zip(texts.map(str::to_owned)).collect::<Vec<_>>())
        };
        let (one, two) = (r#"{"a": "x, \"}[\"", "b":[1.50,{}]}"#, r#"{"a":2}"#);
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
    fn an_error_has_the_line_of_its_cause() {
        let missing = format!("{{\"a\":1\n{}", "{\"a\":2}\n".repeat(100_000));
        for (text, expected) in [
            ("{\"a\":1}\n\n{\"a\":1,}\n", "line 3 is not a JSON object: key must be a string at character 8"),
            ("{\"a\":1}\nhello\n", "line 2 is not a JSON object: expected value at character 1"),
            (&missing, "line 2 is not a JSON object: expected `,` or `}` at character 1"),
            ("[\n{\"a\":1},\n{\"a\":", "line 3 is not a JSON object: EOF while parsing a value"),
            ("[{\"a\":1}", "the list that begins in line 1 has no end"),
        ] {
            let error = values(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
