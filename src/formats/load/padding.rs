//! Removes the whitespace around quoted CSV cells, so that `1, "Lee, Ann"` has two cells.
//!
//! A CSV parser recognizes a quote only as the first byte of a cell. This filter also treats a quote after whitespace
//! as the start of a quoted cell, provided that the closing quote ends the cell. Otherwise the quotes are literal text,
//! as in `1, "Hello" she said`.

use std::io::{self, Read};

use memchr::{memchr, memchr_iter, memchr2};

/// The maximum lookahead when searching for the end of a quoted cell, in bytes.
const LONGEST_CELL: usize = 1 << 20;
/// The read size, in bytes.
const BLOCK: u64 = 64 << 10;

#[derive(Clone, Copy)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    /// Just after a quote in a quoted cell, which either closes the cell or starts an escaped `""`.
    AfterMark,
}

/// A reader that strips the whitespace around quoted CSV cells.
pub(crate) struct Unpadded<R> {
    source: R,
    separator: u8,
    input: Vec<u8>,
    /// The index of the next byte of `input`.
    position: usize,
    state: State,
    line: u64,
    /// The first line that has text directly after a cell's closing quote.
    pub(crate) stray_quote_line: Option<u64>,
}

impl<R: Read> Unpadded<R> {
    pub(crate) fn new(source: R, separator: u8) -> Unpadded<R> {
        Unpadded {
            source,
            separator,
            input: Vec::new(),
            position: 0,
            state: State::CellStart,
            line: 1,
            stray_quote_line: None,
        }
    }

    /// Returns whether the input ended inside a quoted cell.
    pub(crate) fn lacks_closing_mark(&self) -> bool {
        matches!(self.state, State::Quoted)
    }

    /// Returns the byte at lookahead offset `ahead`, or `None` past the end of the input.
    #[inline]
    fn peek(&mut self, ahead: usize) -> io::Result<Option<u8>> {
        while self.position + ahead >= self.input.len() {
            self.input.drain(..std::mem::take(&mut self.position));
            if self.source.by_ref().take(BLOCK).read_to_end(&mut self.input)? == 0 {
                return Ok(None);
            }
        }
        Ok(Some(self.input[self.position + ahead]))
    }

    /// Returns the lookahead offset of the first non-blank byte at or after `ahead`.
    fn after_blanks(&mut self, mut ahead: usize) -> io::Result<usize> {
        while ahead < LONGEST_CELL
            && self.peek(ahead)?.is_some_and(|byte| b" \t".contains(&byte) && byte != self.separator)
        {
            ahead += 1;
        }
        Ok(ahead)
    }

    /// Returns the lookahead offset of the cell's end, if only blanks lie between `ahead` and that end.
    fn cell_end(&mut self, ahead: usize) -> io::Result<Option<usize>> {
        let end = self.after_blanks(ahead)?;
        Ok(self.peek(end)?.is_none_or(|byte| self.ends_cell(byte)).then_some(end))
    }

    fn ends_cell(&self, byte: u8) -> bool {
        byte == self.separator || byte == b'\n' || byte == b'\r'
    }

    /// Returns the number of blanks before a quoted cell; 0 if the cell is not quoted.
    fn padding(&mut self) -> io::Result<usize> {
        let blanks = self.after_blanks(0)?;
        if blanks == 0 || self.peek(blanks)? != Some(b'"') {
            return Ok(0);
        }

        // The cell is quoted only if its closing quote also ends the cell. A doubled quote is an escape.
        let mut ahead = blanks + 1;
        while ahead < LONGEST_CELL
            && let Some(byte) = self.peek(ahead)?
        {
            ahead += 1;
            if byte == b'"' {
                if self.peek(ahead)? != Some(b'"') {
                    return Ok(self.cell_end(ahead)?.map_or(0, |_| blanks));
                }
                ahead += 1;
            }
        }
        Ok(0)
    }

    /// The general path: returns the next output byte, or `None` at the end.
    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let skipped = match self.state {
            State::CellStart => self.padding()?,
            State::AfterMark => self.cell_end(0)?.unwrap_or(0),
            State::Unquoted | State::Quoted => 0,
        };
        self.position += skipped;

        let Some(mut byte) = self.peek(0)? else { return Ok(None) };
        self.position += 1;
        // The parser ends a row at CR, but counts lines only at LF, so normalize CR and CRLF to LF.
        if byte == b'\r' && !matches!(self.state, State::Quoted) {
            self.position += usize::from(self.peek(0)? == Some(b'\n'));
            byte = b'\n';
        }

        self.line += u64::from(byte == b'\n');
        self.state = match (self.state, byte) {
            (State::Quoted, b'"') => State::AfterMark,
            (State::Quoted, _) | (State::CellStart | State::AfterMark, b'"') => State::Quoted,
            _ if self.ends_cell(byte) => State::CellStart,
            (State::AfterMark, _) => {
                self.stray_quote_line.get_or_insert(self.line);
                State::Unquoted
            }
            _ => State::Unquoted,
        };
        Ok(Some(byte))
    }

    /// The fast path: copies buffered bytes up to the first byte that may need [`Unpadded::next_byte`]. Returns the
    /// number of bytes copied.
    fn copy_plain(&mut self, output: &mut [u8]) -> usize {
        let buffered = &self.input[self.position..];
        let buffered = &buffered[..buffered.len().min(output.len())];
        let length = match (self.state, buffered.first()) {
            (State::Quoted, _) => memchr(b'"', buffered).unwrap_or(buffered.len()),
            (State::AfterMark, _) | (_, Some(b'"' | b' ' | b'\t')) => 0,
            (State::CellStart | State::Unquoted, _) => {
                let end = memchr2(b'"', b'\r', buffered).unwrap_or(buffered.len());
                // Trailing blanks may be the padding of a quoted cell.
                buffered[..end].iter().rposition(|byte| !matches!(byte, b' ' | b'\t')).map_or(0, |last| last + 1)
            }
        };
        let plain = &buffered[..length];
        let Some(last) = plain.last() else { return 0 };

        output[..length].copy_from_slice(plain);
        self.position += length;
        self.line += memchr_iter(b'\n', plain).count() as u64;
        if !matches!(self.state, State::Quoted) {
            self.state = if self.ends_cell(*last) { State::CellStart } else { State::Unquoted };
        }
        length
    }
}

impl<R: Read> Read for Unpadded<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let mut written = self.copy_plain(output);
        while written < output.len()
            && let Some(byte) = self.next_byte()?
        {
            output[written] = byte;
            written += 1;
            written += self.copy_plain(&mut output[written..]);
        }
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fast_path_matches_general_path(
            text in "([a,;\" \t\r\n]|abc|, \"|\" ,|\r\n){0,200}",
            separator in prop::sample::select(b",;\t \"".to_vec()),
            read_size in 1..40usize,
            buffered in any::<prop::sample::Index>(),
        ) {
            let mut general = Unpadded::new(text.as_bytes(), separator);
            // The first block may end anywhere.
            let (first_block, rest) = text.as_bytes().split_at(buffered.index(text.len() + 1));
            let mut fast = Unpadded { input: first_block.to_vec(), ..Unpadded::new(rest, separator) };

            let mut output = vec![0; read_size];
            loop {
                let length = fast.read(&mut output).unwrap();
                let expected: Vec<u8> = std::iter::from_fn(|| general.next_byte().unwrap()).take(read_size).collect();
                prop_assert_eq!(&output[..length], &expected[..]);
                prop_assert_eq!(fast.line, general.line);
                prop_assert_eq!(fast.stray_quote_line, general.stray_quote_line);
                prop_assert_eq!(fast.lacks_closing_mark(), general.lacks_closing_mark());
                if length == 0 {
                    break;
                }
            }
        }
    }
}
