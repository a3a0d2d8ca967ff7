//! Removes the blanks around quoted cells of a CSV table: `1, "Lee, Ann"` has two cells.
//!
//! A CSV parser knows a quotation mark only as the first byte of a cell. After blanks it starts a quoted cell here if its
//! closing mark ends the cell. Otherwise the marks are text, as in `1, "Hello" she said`.

use std::io::{self, Read};

/// How far ahead the end of a quoted cell is searched, in bytes.
const LONGEST_CELL: usize = 1 << 20;
/// How many bytes are read at once.
const BLOCK: u64 = 64 << 10;

#[derive(Clone, Copy)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    /// After a quotation mark in a quoted cell: its end, or the first of two.
    AfterMark,
}

/// A table without blanks around its quoted cells.
pub(crate) struct Unpadded<R> {
    source: R,
    separator: u8,
    input: Vec<u8>,
    /// The index of the next byte of `input`.
    at: usize,
    state: State,
    line: u64,
    /// The first line with text directly after the closing quotation mark of a cell.
    pub(crate) stray_mark: Option<u64>,
}

impl<R: Read> Unpadded<R> {
    pub(crate) fn new(source: R, separator: u8) -> Unpadded<R> {
        Unpadded { source, separator, input: Vec::new(), at: 0, state: State::CellStart, line: 1, stray_mark: None }
    }

    /// Returns whether the text has ended within a quoted cell.
    pub(crate) fn lacks_closing_mark(&self) -> bool {
        matches!(self.state, State::Quoted)
    }

    /// Returns the byte at this distance from the next one; `None` after the end.
    #[inline]
    fn peek(&mut self, ahead: usize) -> io::Result<Option<u8>> {
        while self.at + ahead >= self.input.len() {
            self.input.drain(..std::mem::take(&mut self.at));
            if self.source.by_ref().take(BLOCK).read_to_end(&mut self.input)? == 0 {
                return Ok(None);
            }
        }
        Ok(Some(self.input[self.at + ahead]))
    }

    /// Returns the distance of the first byte from `ahead` on that is no blank.
    fn after_blanks(&mut self, mut ahead: usize) -> io::Result<usize> {
        while ahead < LONGEST_CELL && self.peek(ahead)?.is_some_and(|it| b" \t".contains(&it) && it != self.separator) {
            ahead += 1;
        }
        Ok(ahead)
    }

    /// Returns the distance of the end of the cell, if there are only blanks from `ahead` to there.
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
}

impl<R: Read> Read for Unpadded<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        for (written, slot) in output.iter_mut().enumerate() {
            let skipped = match self.state {
                State::CellStart => self.padding()?,
                State::AfterMark => self.cell_end(0)?.unwrap_or(0),
                State::Unquoted | State::Quoted => 0,
            };
            self.at += skipped;
            let Some(mut byte) = self.peek(0)? else { return Ok(written) };
            self.at += 1;
            // The parser ends a row at CR, but counts a line only at LF.
            if byte == b'\r' && !matches!(self.state, State::Quoted) {
                self.at += usize::from(self.peek(0)? == Some(b'\n'));
                byte = b'\n';
            }
            *slot = byte;
            self.line += u64::from(byte == b'\n');
            self.state = match (self.state, byte) {
                (State::Quoted, b'"') => State::AfterMark,
                (State::Quoted, _) | (State::CellStart | State::AfterMark, b'"') => State::Quoted,
                _ if self.ends_cell(byte) => State::CellStart,
                (State::AfterMark, _) => {
                    self.stray_mark.get_or_insert(self.line);
                    State::Unquoted
                }
                _ => State::Unquoted,
            };
        }
        Ok(output.len())
    }
}
