//! Converts text in any encoding to UTF-8, and finds delimiters in it.
//!
//! The encoding is detected from a byte order mark, or from the zero bytes of UTF-16 without one. Otherwise the text is
//! UTF-8, unless the user specifies another encoding. Encodings such as Windows-1252 cannot be detected reliably, and a
//! wrong guess would corrupt characters.

use std::io::{self, Error, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::InputError;

/// The read size, in bytes.
const BLOCK: usize = 64 << 10;

/// A reader that transcodes its source to UTF-8, and strips any byte order mark.
pub struct Utf8Reader<'a> {
    source: Box<dyn Read + 'a>,
    encoding: &'static Encoding,
    decoder: Option<Decoder>,
    decoded: Vec<u8>,
    returned_bytes: usize,
    /// The line number of the next byte.
    line: u64,
    is_at_end: bool,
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

/// Detects the encoding from the first bytes of a text. Also returns the length of the byte order mark.
fn detect_encoding(beginning: &[u8]) -> Option<(&'static Encoding, usize)> {
    let zeros = beginning.first_chunk::<4>().map(|first| first.map(|byte| byte == 0));
    Encoding::for_bom(beginning).or(match zeros {
        Some([false, true, false, true]) => Some((UTF_16LE, 0)),
        Some([true, false, true, false]) => Some((UTF_16BE, 0)),
        _ => None,
    })
}

impl<'a> Utf8Reader<'a> {
    /// Creates a reader for a source in `encoding` (UTF-8 by default). An encoding detected from the first bytes takes
    /// precedence.
    pub fn new(source: impl Read + 'a, encoding: Option<&'static Encoding>) -> Utf8Reader<'a> {
        let source = Box::new(source);
        let encoding = encoding.unwrap_or(UTF_8);
        Utf8Reader {
            source,
            encoding,
            decoder: None,
            decoded: Vec::new(),
            returned_bytes: 0,
            line: 1,
            is_at_end: false,
        }
    }

    /// Reads the next block, and replaces the buffer with its UTF-8 form. The first block determines the encoding.
    fn fill(&mut self) -> io::Result<()> {
        let mut block = vec![0; BLOCK];
        let mut len = 0;
        // Read at least 4 bytes, which encoding detection needs.
        while len < 4 && !self.is_at_end {
            match self.source.read(&mut block[len..]) {
                Ok(0) => self.is_at_end = true,
                Ok(read) => len += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        let mut rest = &block[..len];
        let decoder = self.decoder.get_or_insert_with(|| {
            let (encoding, mark_len) = detect_encoding(rest).unwrap_or((self.encoding, 0));
            rest = &rest[mark_len..];
            encoding.new_decoder_without_bom_handling()
        });

        self.decoded.clear();
        self.returned_bytes = 0;
        loop {
            let written = self.decoded.len();
            self.decoded.resize(written + BLOCK, 0);
            let (result, read, decoded_len) =
                decoder.decode_to_utf8_without_replacement(rest, &mut self.decoded[written..], self.is_at_end);
            self.decoded.truncate(written + decoded_len);
            self.line += memchr::memchr_iter(b'\n', &self.decoded[written..]).count() as u64;
            rest = &rest[read..];

            match result {
                DecoderResult::InputEmpty => return Ok(()),
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => {
                    let line = self.line;
                    let name = decoder.encoding().name();
                    let hint = if decoder.encoding() == UTF_8 {
                        ": the file uses a different encoding; for files from older Windows programs, try \
                             --encoding windows-1252"
                    } else {
                        ""
                    };
                    return Err(Error::new(ErrorKind::InvalidData, format!("line {line} is not {name}{hint}")));
                }
            }
        }
    }
}

impl Read for Utf8Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.returned_bytes == self.decoded.len() && !self.is_at_end {
            self.fill()?;
        }
        let waiting = &self.decoded[self.returned_bytes..];
        let len = waiting.len().min(buffer.len());
        buffer[..len].copy_from_slice(&waiting[..len]);
        self.returned_bytes += len;
        Ok(len)
    }
}

impl std::fmt::Debug for Utf8Reader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Utf8")
            .field("encoding", &self.encoding.name())
            .field("line", &self.line)
            .finish_non_exhaustive()
    }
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
        Some(_) => Box::new(Utf8Reader::new(io::Cursor::new(beginning).chain(source), None)),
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
        assert_eq!(read(&utf16(&text, ""), None).unwrap(), text);
        assert_eq!(read(&windows, Some("windows-1252")).unwrap(), text);
        assert_eq!(read(b"", None).unwrap(), "");
        let error = read(b"a\nb\xE4c", None).unwrap_err();
        assert!(error.starts_with("line 2 is not UTF-8: the file uses a different encoding"), "{error}");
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
