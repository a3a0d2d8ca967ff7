//! Decodes objects, and the records' values themselves.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow_array::{ArrayRef, StructArray};
use arrow_buffer::NullBufferBuilder;
use arrow_json::reader::{ArrayDecoder, DecoderContext, Tape, TapeElement};
use arrow_schema::{ArrowError, DataType, Fields};
use parking_lot::Mutex;

use super::kind::{Kind, after};
use super::notes::{self, Notes};
use super::text::column_name;

/// The number of fields from which their names are looked up in a hash table.
const MANY: usize = 16;

/// The decoder of objects with known fields.
pub(super) struct Objects {
    data_type: DataType,
    fields: Fields,
    by_name: HashMap<String, usize>,
    decoders: Vec<Box<dyn ArrayDecoder>>,
    /// Whether these are the records' values.
    root: bool,
    /// Whether fields without a column are noted.
    notes_others: bool,
    notes: Notes,
    /// The position of each field's value on the tape: one field after the other, 0 for a row that lacks it.
    places: Vec<u32>,
}

impl Objects {
    pub(super) fn new(
        context: &DecoderContext,
        fields: &Fields,
        nullable: bool,
        root: bool,
        notes_others: bool,
        notes: Notes,
    ) -> Result<Objects, ArrowError> {
        let decoders = fields.iter().map(|field| context.make_decoder(field, field.is_nullable() || nullable));
        let mut by_name = HashMap::new();
        if fields.len() >= MANY {
            by_name.extend(fields.iter().enumerate().rev().map(|(index, field)| (field.name().clone(), index)));
        }
        Ok(Objects {
            data_type: DataType::Struct(fields.clone()),
            decoders: decoders.collect::<Result<_, _>>()?,
            fields: fields.clone(),
            by_name,
            root,
            notes_others,
            notes,
            places: Vec::new(),
        })
    }

    #[inline]
    fn find(&self, name: &str, guess: usize) -> Option<usize> {
        // Fields are usually in the same order.
        match self.fields.get(guess) {
            Some(field) if field.name() == name => Some(guess),
            _ if self.fields.len() >= MANY => self.by_name.get(name).copied(),
            _ => self.fields.iter().position(|field| field.name() == name),
        }
    }

    /// Returns the column of a field whose name no column can have.
    fn find_renamed(&self, name: &str) -> Option<usize> {
        name.contains('\0').then(|| self.find(&column_name(name), 0)).flatten()
    }
}

impl ArrayDecoder for Objects {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let rows = pos.len();
        let mut places = std::mem::take(&mut self.places);
        places.clear();
        places.resize(self.fields.len() * rows, 0);
        let mut nulls = NullBufferBuilder::new(rows);
        let mut left_out = BTreeMap::new();
        for (row, at) in pos.iter().enumerate() {
            let end = match tape.get(*at) {
                TapeElement::StartObject(end) => end,
                element => {
                    // A record's value may be null, like any other.
                    if element != TapeElement::Null {
                        self.notes.misfit(tape, *at, &self.data_type);
                    }
                    nulls.append_null();
                    continue;
                }
            };
            nulls.append_non_null();
            let (mut next, mut guess) = (at + 1, 0);
            while next < end {
                let TapeElement::String(name) = tape.get(next) else { return Err(tape.error(next, "field name")) };
                let name = tape.get_string(name);
                match self.find(name, guess).or_else(|| self.find_renamed(name)) {
                    Some(index) => {
                        places[index * rows + row] = next + 1;
                        guess = index + 1;
                    }
                    None if self.notes_others => notes::count(&mut left_out, name.to_owned(), 1),
                    None => {}
                }
                next = after(tape, next + 1);
            }
        }
        if !left_out.is_empty() {
            self.notes.left_out(left_out);
        }
        let mut columns = Vec::with_capacity(self.fields.len());
        for (index, (field, decoder)) in self.fields.iter().zip(&mut self.decoders).enumerate() {
            let mark = self.notes.mark();
            columns.push(decoder.decode(tape, &places[index * rows..(index + 1) * rows])?);
            self.notes.inside(mark, field.name());
        }
        self.places = places;
        if self.root {
            self.notes.find_rows(pos);
        }
        let nulls = nulls.finish().filter(|_| !self.root);
        Ok(Arc::new(StructArray::try_new_with_length(self.fields.clone(), columns, nulls, rows)?))
    }
}

/// A decoder that only records the fields of the values and their kinds.
pub(super) struct Watch(pub(super) Arc<Mutex<Kind>>);

impl ArrayDecoder for Watch {
    fn decode(&mut self, tape: &Tape<'_>, pos: &[u32]) -> Result<ArrayRef, ArrowError> {
        let mut kind = self.0.lock();
        for at in pos.iter().filter(|at| matches!(tape.get(**at), TapeElement::StartObject(_))) {
            kind.see(tape, *at, 0);
        }
        Ok(Arc::new(StructArray::new_empty_fields(pos.len(), None)))
    }
}
