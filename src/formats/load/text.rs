//! Converts text in any encoding to UTF-8, and finds delimiters in it.
//!
//! A byte order mark determines the encoding. Otherwise the text is UTF-8, unless the user specifies another encoding.
//! Encodings such as Windows-1252 cannot be detected reliably, and a wrong guess would corrupt characters.

use std::io::{self, Error, ErrorKind, Read};

use encoding_rs::Encoding;
use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

use super::InputError;

/// The read size, in bytes.
const BLOCK: u64 = 64 << 10;
const ADVICE: &str = "if it is text, pass its encoding, such as --encoding windows-1252 or --encoding utf-16le. Otherwise, \
                      unpack it or save it as CSV, or use --format for Parquet and Arrow";

/// A reader that transcodes its source to UTF-8, strips any byte order mark, and fails at invalid text.
pub struct Utf8Reader<'a> {
    source: DecodeReaderBytes<Box<dyn Read + 'a>, Vec<u8>>,
    /// The encoding that the user specified, unless it is UTF-8.
    encoding: Option<&'static Encoding>,
    block: Vec<u8>,
    /// The length of the block without a final incomplete character.
    valid_bytes: usize,
    returned_bytes: usize,
    /// The line number at the start of the next block.
    line: u64,
}

/// Returns the encoding with this name, such as `windows-1252`.
///
/// # Errors
/// Fails if the name is not a known encoding.
pub fn encoding(name: &str) -> Result<&'static Encoding, InputError> {
    Encoding::for_label(name.as_bytes()).ok_or_else(|| {
        InputError(format!(
            "unknown encoding {name:?}: expected a name such as utf-8, utf-16, windows-1252, iso-8859-2 or shift_jis"
        ))
    })
}

impl<'a> Utf8Reader<'a> {
    /// Creates a reader for a source in `encoding` (UTF-8 by default). A byte order mark takes precedence.
    pub fn new(source: impl Read + 'a, encoding: Option<&'static Encoding>) -> Utf8Reader<'a> {
        let encoding = encoding.filter(|encoding| *encoding != encoding_rs::UTF_8);
        let source: Box<dyn Read + 'a> = Box::new(source);
        Utf8Reader {
            source: transcoded(source, encoding),
            encoding,
            block: Vec::new(),
            valid_bytes: 0,
            returned_bytes: 0,
            line: 1,
        }
    }

    /// Reads and checks the next block.
    fn fill(&mut self) -> io::Result<()> {
        self.block.drain(..self.valid_bytes);
        self.returned_bytes = 0;
        self.valid_bytes = 0;
        let is_at_end = (&mut self.source).take(BLOCK).read_to_end(&mut self.block)? == 0;

        let (valid_bytes, mut invalid_position) = match str::from_utf8(&self.block) {
            Ok(text) => (text.len(), None),
            Err(error) if error.error_len().is_none() && !is_at_end => (error.valid_up_to(), None),
            Err(error) => (error.valid_up_to(), Some(error.valid_up_to())),
        };
        let text = &self.block[..valid_bytes];
        if self.encoding.is_some() {
            // The decoder substitutes this character for invalid bytes.
            invalid_position = find(text, "\u{fffd}".as_bytes()).or(invalid_position);
        }
        if self.line == 1 {
            // UTF-16 and many binary formats are valid UTF-8, but start with zero bytes.
            invalid_position = memchr::memchr2(0, b'\n', text).filter(|first| text[*first] == 0).or(invalid_position);
        }

        self.line += memchr::memchr_iter(b'\n', &text[..invalid_position.unwrap_or(valid_bytes)]).count() as u64;
        if invalid_position.is_some() {
            let name = self.encoding.map_or("UTF-8", Encoding::name);
            return Err(Error::new(ErrorKind::InvalidData, format!("line {} is not {name}: {ADVICE}", self.line)));
        }
        self.valid_bytes = valid_bytes;
        Ok(())
    }
}

impl Read for Utf8Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.returned_bytes == self.valid_bytes {
            self.fill()?;
            if self.block.is_empty() {
                break;
            }
        }
        let len = (&self.block[self.returned_bytes..self.valid_bytes]).read(buffer)?;
        self.returned_bytes += len;
        Ok(len)
    }
}

impl std::fmt::Debug for Utf8Reader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Utf8Reader").field("line", &self.line).finish_non_exhaustive()
    }
}

/// Transcodes a source that has a UTF-16 byte order mark or an `encoding`, and passes any other through.
fn transcoded<R: Read>(source: R, encoding: Option<&'static Encoding>) -> DecodeReaderBytes<R, Vec<u8>> {
    DecodeReaderBytesBuilder::new()
        .encoding(encoding)
        .bom_override(true)
        .utf8_passthru(encoding.is_none())
        .strip_bom(true)
        .build(source)
}

/// Strips the byte order mark from an arbitrary byte source, and transcodes UTF-16 to UTF-8. It never reads past the
/// mark, because the source may be a terminal.
///
/// # Errors
/// Fails if the source cannot be read.
pub fn without_mark(mut source: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    const MARKS: [&[u8]; 3] = [b"\xEF\xBB\xBF", b"\xFF\xFE", b"\xFE\xFF"];
    let mut beginning = Vec::new();
    while MARKS.iter().any(|mark| mark.len() > beginning.len() && mark.starts_with(&beginning)) {
        let mut byte = [0];
        match source.read(&mut byte) {
            Ok(0) => break,
            Ok(_) => beginning.push(byte[0]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    Ok(match MARKS.iter().position(|mark| **mark == beginning) {
        // The UTF-8 mark is dropped. A UTF-16 mark is put back, so that the decoder can detect the byte order.
        Some(0) => source,
        Some(_) => Box::new(transcoded(io::Cursor::new(beginning).chain(source), None)),
        None => Box::new(io::Cursor::new(beginning).chain(source)),
    })
}

/// Returns the position of the first `delimiter` in `bytes`.
pub fn find(bytes: &[u8], delimiter: &[u8]) -> Option<usize> {
    memchr::memchr_iter(*delimiter.first()?, bytes).find(|start| bytes[*start..].starts_with(delimiter))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], name: Option<&str>) -> Result<String, String> {
        let mut text = String::new();
        let encoding = name.map(|name| encoding(name).unwrap());
        Utf8Reader::new(bytes, encoding).read_to_string(&mut text).map_err(|error| error.to_string())?;
        Ok(text)
    }

    fn utf16(text: &str, mark: &str) -> Vec<u8> {
        format!("{mark}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn all_encodings_decode_to_the_same_text() {
        let text = "na\u{ef}ve \u{20ac}\n".repeat(40_000);
        let windows = encoding("windows-1252").unwrap().encode(&text).0.into_owned();
        assert_eq!(read(text.as_bytes(), None).unwrap(), text);
        assert_eq!(read(format!("\u{feff}{text}").as_bytes(), Some("latin1")).unwrap(), text);
        assert_eq!(read(&utf16(&text, "\u{feff}"), None).unwrap(), text);
        assert_eq!(read(&utf16(&text, ""), Some("utf-16le")).unwrap(), text);
        assert_eq!(read(&windows, Some("windows-1252")).unwrap(), text);
        assert_eq!(read(b"", None).unwrap(), "");
    }

    #[test]
    fn invalid_text_is_reported_with_its_line_and_advice() {
        let late = ["\u{e4}\n".repeat(40_000).as_bytes(), b"\xC3"].concat();
        for (bytes, name, expected) in [
            (&b"a\nb\xE4c"[..], None, "line 2 is not UTF-8"),
            (&late, None, "line 40001 is not UTF-8"),
            (&utf16("a\nb", ""), None, "line 1 is not UTF-8"),
            (b"SQLite format 3\0", Some("windows-1252"), "line 1 is not windows-1252"),
            (b"a\n\x81", Some("shift_jis"), "line 2 is not Shift_JIS"),
        ] {
            assert_eq!(read(bytes, name).unwrap_err(), format!("{expected}: {ADVICE}"));
        }
    }

    #[test]
    fn only_the_byte_order_mark_is_removed() {
        let pass = |bytes: &[u8]| {
            let mut read = Vec::new();
            without_mark(Box::new(io::Cursor::new(bytes.to_vec()))).unwrap().read_to_end(&mut read).unwrap();
            read
        };
        assert_eq!(pass(b"\xEF\xBB\xBFa"), b"a");
        assert_eq!(pass(&utf16("a\n", "\u{feff}")), b"a\n");
        for bytes in [&b""[..], b"a", b"\xEF\xBBa", b"\xFF", b"\x00\x01\xFF"] {
            assert_eq!(pass(bytes), bytes);
        }
    }
}
