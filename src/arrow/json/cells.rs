//! Decoders of single values: numbers, texts, times, bytes. Each value is decoded exactly, or becomes null with a note.

use std::sync::Arc;

use arrow_array::builder::{BinaryBuilder, BooleanBuilder, PrimitiveBuilder, StringLikeArrayBuilder};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, ArrowPrimitiveType, NullArray};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_json::reader::{ArrayDecoder, Tape, TapeElement};
use arrow_schema::{ArrowError, DataType};

use super::notes::Notes;
use super::number::NOT_FINITE;
use super::text;
use crate::maps::with_unique_keys;

/// Decodes numbers, and strings that contain numbers. `number` and `text` parse them, or return `None`.
pub(super) struct Numbers<P: ArrowPrimitiveType, N, T> {
    pub(super) data_type: DataType,
    pub(super) number: N,
    pub(super) text: T,
    pub(super) notes: Notes,
    pub(super) of: std::marker::PhantomData<fn() -> P>,
}

impl<P, N, T> ArrayDecoder for Numbers<P, N, T>
where
    P: ArrowPrimitiveType,
    N: Fn(&str) -> Option<P::Native> + Send,
    T: Fn(&str) -> Option<P::Native> + Send,
{
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let mut cells = PrimitiveBuilder::<P>::with_capacity(pos.len()).with_data_type(self.data_type.clone());
        for at in pos {
            let value = match tape.get(*at) {
                TapeElement::Number(index) if !self.notes.is_forged(tape.get_string(index)) => {
                    (self.number)(tape.get_string(index))
                }
                TapeElement::Null => {
                    cells.append_null();
                    continue;
                }
                TapeElement::String(index) => (self.text)(tape.get_string(index)),
                _ => None,
            };
            if value.is_none() {
                self.notes.misfit(tape, *at, &self.data_type);
            }
            cells.append_option(value);
        }
        Ok(Arc::new(cells.finish()))
    }
}

/// Decodes to text: a string as it is, and any other value as JSON.
pub(super) struct Texts<B> {
    pub(super) data_type: DataType,
    pub(super) notes: Notes,
    pub(super) of: std::marker::PhantomData<fn() -> B>,
}

impl<B: StringLikeArrayBuilder> ArrayDecoder for Texts<B> {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let mut cells = B::with_capacity(pos.len());
        let mut json = String::new();
        for at in pos {
            match tape.get(*at) {
                TapeElement::String(index) => cells.append_value(tape.get_string(index)),
                TapeElement::Null => cells.append_null(),
                TapeElement::Number(index)
                    if !is_number(tape.get_string(index)) || self.notes.is_forged(tape.get_string(index)) =>
                {
                    self.notes.misfit(tape, *at, &self.data_type);
                    cells.append_null();
                }
                _ => {
                    json.clear();
                    text::write(&mut json, tape, *at);
                    cells.append_value(&json);
                }
            }
        }
        Ok(Arc::new(cells.finish()))
    }
}

/// Returns whether JSON allows the number, or it is one of the replaced words.
fn is_number(number: &str) -> bool {
    super::number::is_number(number.as_bytes()) || NOT_FINITE.iter().any(|(_, mended, _)| *mended == number)
}

/// Decodes `true` and `false`.
pub(super) struct Booleans(pub(super) Notes);

impl ArrayDecoder for Booleans {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let mut cells = BooleanBuilder::with_capacity(pos.len());
        for at in pos {
            match tape.get(*at) {
                TapeElement::True => cells.append_value(true),
                TapeElement::False => cells.append_value(false),
                TapeElement::Null => cells.append_null(),
                _ => {
                    self.0.misfit(tape, *at, &DataType::Boolean);
                    cells.append_null();
                }
            }
        }
        Ok(Arc::new(cells.finish()))
    }
}

/// Decodes a column that has only nulls.
pub(super) struct Nulls(pub(super) Notes);

impl ArrayDecoder for Nulls {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        for at in pos.iter().filter(|at| tape.get(**at) != TapeElement::Null) {
            self.0.misfit(tape, *at, &DataType::Null);
        }
        Ok(Arc::new(NullArray::new(pos.len())))
    }
}

/// Decodes bytes from hexadecimal digits; 16 bytes also from a UUID with dashes.
pub(super) struct Bytes {
    pub(super) data_type: DataType,
    pub(super) notes: Notes,
}

impl Bytes {
    fn read(&self, text: &str) -> Option<Vec<u8>> {
        let uuid = text.len() == 36 && [8, 13, 18, 23].iter().all(|dash| text.as_bytes()[*dash] == b'-');
        let digits = if uuid { text.replace('-', "") } else { text.to_owned() };
        let bytes = hex::decode(digits).ok().filter(|bytes| !uuid || bytes.len() == 16)?;
        let fits = !matches!(self.data_type, DataType::FixedSizeBinary(width) if bytes.len() != width as usize);
        fits.then_some(bytes)
    }
}

impl ArrayDecoder for Bytes {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let mut cells = BinaryBuilder::new();
        for at in pos {
            let value = match tape.get(*at) {
                TapeElement::String(index) => self.read(tape.get_string(index)),
                _ => None,
            };
            if value.is_none() && tape.get(*at) != TapeElement::Null {
                self.notes.misfit(tape, *at, &self.data_type);
            }
            cells.append_option(value);
        }
        exactly(&(Arc::new(cells.finish()) as ArrayRef), &self.data_type)
    }
}

/// Decodes values as another type and casts them: the values of a dictionary.
pub(super) struct Cast {
    pub(super) data_type: DataType,
    pub(super) inner: Box<dyn ArrayDecoder>,
}

impl ArrayDecoder for Cast {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        exactly(&self.inner.decode(tape, pos)?, &self.data_type)
    }
}

/// Casts an array to another type; a value that does not fit is an error.
fn exactly(array: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(array, data_type, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Decodes lists and maps with arrow-json's decoder, which would read a value of another type as null.
pub(super) struct Only {
    pub(super) data_type: DataType,
    pub(super) inner: Box<dyn ArrayDecoder>,
    pub(super) notes: Notes,
}

impl Only {
    fn fits(&self, tape: &Tape<'_>, at: u32) -> bool {
        match (&self.data_type, tape.get(at)) {
            (_, TapeElement::Null) | (DataType::Map(..), TapeElement::StartObject(_)) => true,
            (DataType::Map(..), _) => false,
            (DataType::FixedSizeList(_, size), TapeElement::StartList(end)) => {
                let (mut next, mut count) = (at + 1, 0);
                while next < end {
                    (next, count) = (super::kind::after(tape, next), count + 1);
                }
                count == *size
            }
            (_, element) => matches!(element, TapeElement::StartList(_)),
        }
    }

    fn decode_fitting(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        if pos.iter().all(|at| self.fits(tape, *at)) {
            return self.inner.decode(tape, pos);
        }
        // The tape begins with a null.
        let fitting = |at: &u32| {
            if self.fits(tape, *at) {
                return *at;
            }
            self.notes.misfit(tape, *at, &self.data_type);
            0
        };
        let fitting: Vec<u32> = pos.iter().map(fitting).collect();
        self.inner.decode(tape, &fitting)
    }
}

impl ArrayDecoder for Only {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let cells = self.decode_fitting(tape, pos)?;
        match cells.as_map_opt() {
            Some(maps) => Ok(Arc::new(with_unique_keys(maps.clone())?)),
            None => Ok(cells),
        }
    }
}
