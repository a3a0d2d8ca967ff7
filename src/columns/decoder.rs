//! Decodes values that are JSON objects to typed columns.
//!
//! | file | what is in it |
//! |---|---|
//! | [`kind`] | the rules for the type of a column |
//! | [`number`], [`moment`], [`text`] | parsing single values without loss |
//! | [`cells`], [`object`], [`factory`] | the decoders of columns |
//! | [`notes`] | the decoders' notes about values that do not fit |
//! | [`raw`] | the values of an object as they were written |
//! | [`plain`], [`tokens`] | a faster decoder of plain objects |
//!
//! Each record's value must be one object. Plain objects are decoded one by one. After a value that is none, one decoder
//! (arrow-json's tape) processes a thousand values at once. If the parser rejects them, they are parsed one by one to find
//! the invalid one, and the reason.

mod cells;
mod factory;
mod kind;
mod moment;
mod notes;
mod number;
mod object;
mod plain;
pub mod raw;
mod text;
mod tokens;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow_json::ReaderBuilder;
use arrow_json::reader::Decoder;
use arrow_schema::{ArrowError, DataType, Fields, Schema, SchemaRef};
use arrow_select::concat::concat;
use parking_lot::Mutex;

use self::factory::{Factory, Purpose};
use self::kind::Kind;
pub(super) use self::kind::settled;
pub use self::kind::{Number, number_of};
use self::notes::Notes;
pub(super) use self::notes::{Misfit, count};
pub(super) use self::number::{is_integer, is_number};
use self::plain::Plain;
pub(super) use self::text::column_name;
pub use self::text::data;
use super::modes::Inferred;

/// The number of values, and of their bytes, that are decoded at once: the decoder's tape should stay in the cache.
const PIECE_ROWS: usize = 1024;
const PIECE_BYTES: usize = 1 << 20;
/// For wide tables, because each piece costs some time for each column.
const PIECE_BYTES_PER_COLUMN: usize = 1 << 10;

/// Collects values, and decodes them piece by piece.
pub(super) struct JsonBuilder {
    schema: SchemaRef,
    purpose: Purpose,
    notes: Notes,
    /// Decodes plain objects; `None` if a column needs the other decoders.
    plain: Option<Plain>,
    /// The decoder, and the number of rows it was created for.
    decoder: Option<(usize, Decoder)>,
    /// Whether a value had something that [`text::mended`] replaces: then it processes all values.
    mends: bool,
    /// The pending values that were changed, as they were sent, each with its row.
    originals: Vec<(usize, Vec<u8>)>,
    /// Values that are not decoded yet, one after the other.
    bytes: Vec<u8>,
    /// The end of each value in `bytes`, and whether it exists: a record's value may be null.
    ends: Vec<(usize, bool)>,
    /// The number of bytes that are decoded at once.
    piece_bytes: usize,
    /// The decoded values, and their number of rows and bytes.
    pieces: Vec<RecordBatch>,
    rows: usize,
    size: usize,
    bad: Vec<BadValue>,
    left_out: BTreeMap<String, u64>,
    /// The first error that does not belong to a value.
    failed: Option<ArrowError>,
}

/// A value that is not a JSON object, which is null in every column; or one invalid field, which alone is null.
pub(super) struct BadValue {
    pub(super) row: usize,
    pub(super) bytes: Vec<u8>,
    pub(super) reason: Reason,
}

/// Why a value is invalid.
#[derive(Debug)]
pub(super) enum Reason {
    /// It is not a JSON object.
    Value(String),
    /// A field does not fit its column.
    Field(Misfit),
}

/// Decoded columns, and the invalid values, in the order of their rows.
pub(super) struct DecodedJson {
    pub(super) columns: Vec<ArrayRef>,
    pub(super) bad: Vec<BadValue>,
    /// If all fields are wanted: the fields without a column, and the number of records that have them.
    pub(super) left_out: BTreeMap<String, u64>,
}

/// Infers the schema of values: their fields in the order in which they first occur, with types that fit all values.
/// Values that are not JSON objects are skipped.
pub(super) struct Inference {
    builder: JsonBuilder,
    kind: Arc<Mutex<Kind>>,
}

impl Inference {
    /// Creates it; fields with these names come first.
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Inference {
        let kind = Arc::new(Mutex::new(Kind::named(names)));
        let builder = JsonBuilder::with_purpose(Arc::new(Schema::empty()), Purpose::Kinds(kind.clone()));
        Inference { builder, kind }
    }

    pub(super) fn push(&mut self, value: &[u8]) {
        self.builder.push(Some(value));
        self.builder.forget();
    }

    /// Returns the fields in which values other than strings become text, because `declared` has no type for them.
    pub(super) fn others_as_text(&mut self, declared: &Fields) -> HashSet<String> {
        self.builder.decode();
        let known: HashMap<&str, _> = declared.iter().map(|it| (it.name().as_str(), it.data_type())).collect();
        let all = self.kind.lock();
        let found = all
            .named_kinds()
            .filter(|(name, kind)| kind.has_others_as_text(known.get(name).copied().unwrap_or(&DataType::Null)));
        found.map(|(name, _)| name.to_owned()).collect()
    }

    /// Returns the schema of all values; a field that is always null has the type null.
    ///
    /// # Errors
    /// An error if there are more fields than a table can have.
    pub(super) fn finish(mut self) -> Result<Schema, String> {
        self.builder.decode();
        let kind = self.kind.lock();
        if kind.is_crowded() {
            return Err(format!(
                "the values have more than {} different fields, and each value has only a few of them: give a schema \
                 with the fields to read, or read the value as utf8",
                kind::MANY_FIELDS
            ));
        }
        Ok(Schema::new(kind.struct_fields()))
    }
}

impl JsonBuilder {
    /// Creates a builder of the columns in `schema`, each nullable. Without columns, values are only checked.
    pub(super) fn new(schema: SchemaRef, inferred: Inferred) -> JsonBuilder {
        JsonBuilder::with_purpose(schema, Purpose::Columns(inferred))
    }

    /// Creates such a builder for values with a schema.
    pub(super) fn exact(schema: SchemaRef, inferred: Inferred) -> JsonBuilder {
        JsonBuilder::with_purpose(schema, Purpose::Exact(inferred))
    }

    fn with_purpose(schema: SchemaRef, purpose: Purpose) -> JsonBuilder {
        let plain = match purpose {
            Purpose::Columns(inferred) => Plain::new(&schema, inferred),
            Purpose::Exact(inferred) => Plain::exact(&schema, inferred),
            Purpose::Kinds(_) => None,
        };
        JsonBuilder {
            plain,
            piece_bytes: PIECE_BYTES.max(schema.fields().len() * PIECE_BYTES_PER_COLUMN),
            schema,
            purpose,
            notes: Notes::default(),
            decoder: None,
            mends: false,
            originals: Vec::new(),
            bytes: Vec::new(),
            ends: Vec::new(),
            pieces: Vec::new(),
            rows: 0,
            size: 0,
            bad: Vec::new(),
            left_out: BTreeMap::new(),
            failed: None,
        }
    }

    /// Returns about how many bytes the values have used so far.
    pub(super) fn copied(&self) -> usize {
        self.size + self.bytes.len() + self.plain.as_ref().map_or(0, Plain::size)
    }

    #[inline]
    pub(super) fn push(&mut self, value: Option<&[u8]>) {
        let data = text::data(value.unwrap_or_default());
        if self.ends.is_empty()
            && let Some(plain) = &mut self.plain
        {
            if plain.push(value.map(|_| data)) {
                return;
            }
            self.take_plain();
        }
        match self.mends {
            true => self.push_mended(data),
            false => self.bytes.extend_from_slice(data),
        }
        self.ends.push((self.bytes.len(), value.is_some()));
        if self.ends.len() >= PIECE_ROWS || self.bytes.len() >= self.piece_bytes {
            self.decode();
        }
    }

    /// Adds a value if it is a plain object in which each field has the type of its column. Returns whether it is.
    #[inline]
    pub(super) fn push_plain(&mut self, value: &[u8]) -> bool {
        self.ends.is_empty() && self.plain.as_mut().is_some_and(|plain| plain.push(Some(value)))
    }

    /// Adds the plain objects so far to the decoded values.
    fn take_plain(&mut self) {
        let Some(plain) = &mut self.plain else { return };
        let size = plain.size();
        match plain.take() {
            Some(Ok(piece)) => {
                self.rows += piece.num_rows();
                self.size += size;
                self.pieces.push(piece);
            }
            Some(Err(error)) => self.failed = Some(error),
            None => {}
        }
    }

    #[cold]
    fn push_mended(&mut self, value: &[u8]) {
        let mended = text::mended(value);
        if matches!(mended, Cow::Owned(_)) {
            self.originals.push((self.ends.len(), value.to_vec()));
        }
        self.bytes.extend_from_slice(&mended);
    }

    /// Drops the decoded values, which only an inference needed.
    fn forget(&mut self) {
        self.pieces.clear();
        self.bad.clear();
    }

    pub(super) fn finish(mut self) -> Result<DecodedJson, ArrowError> {
        self.decode();
        self.take_plain();
        if let Some(error) = self.failed {
            return Err(error);
        }
        let columns = self.schema.fields().iter().enumerate().map(|(index, field)| {
            let pieces: Vec<&dyn Array> = self.pieces.iter().map(|piece| piece.column(index).as_ref()).collect();
            match &pieces[..] {
                [] => Ok(new_null_array(field.data_type(), 0)),
                [_] => Ok(self.pieces[0].column(index).clone()),
                pieces => concat(pieces),
            }
        });
        let columns = columns.collect::<Result<_, _>>()?;
        self.bad.sort_by_key(|bad| bad.row);
        Ok(DecodedJson { columns, bad: self.bad, left_out: self.left_out })
    }

    /// Decodes the pending values.
    fn decode(&mut self) {
        if self.ends.is_empty() || self.failed.is_some() {
            return;
        }
        let decoded = match self.decode_without(&[]) {
            Ok(piece) => Ok(piece),
            Err(_) => self.decode_good(),
        };
        match decoded {
            Ok(piece) => self.pieces.push(piece),
            Err(error) => self.failed = Some(error),
        }
        self.note();
        self.rows += self.ends.len();
        self.size += self.bytes.len();
        self.bytes.clear();
        self.ends.clear();
        self.originals.clear();
    }

    /// Decodes the pending values, except those that the parser rejects.
    fn decode_good(&mut self) -> Result<RecordBatch, ArrowError> {
        if !self.mends && self.mend() {
            self.mends = true;
            self.notes.set_mended();
            if let Ok(piece) = self.decode_without(&[]) {
                return Ok(piece);
            }
        }
        let bad = self.bad_rows()?;
        let piece = self.decode_without(&bad)?;
        for (row, reason) in bad {
            let bytes = self.sent(row);
            self.bad.push(BadValue { row: self.rows + row, bytes, reason: Reason::Value(reason) });
        }
        Ok(piece)
    }

    /// Replaces what the parser rejects in the pending values, if that is possible. Returns whether it was.
    fn mend(&mut self) -> bool {
        let (values, ends) = (std::mem::take(&mut self.bytes), std::mem::take(&mut self.ends));
        let mut start = 0;
        for (end, exists) in ends {
            self.push_mended(&values[start..end]);
            self.ends.push((self.bytes.len(), exists));
            start = end;
        }
        !self.originals.is_empty()
    }

    /// Collects the decoders' notes.
    fn note(&mut self) {
        let Some(noted) = self.notes.take() else { return };
        for mut misfit in noted.misfits {
            let row = misfit.at;
            let bytes = self.sent(row);
            misfit.at += self.rows;
            let reason = match misfit.field.is_empty() {
                true => Reason::Value(text::explained(&bytes, format!("it is {}, not an object", misfit.value))),
                false => Reason::Field(misfit),
            };
            self.bad.push(BadValue { row: self.rows + row, bytes, reason });
        }
        for (field, count) in noted.left_out {
            notes::count(&mut self.left_out, field, count);
        }
    }

    /// Returns the value of a pending row.
    fn value(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1].0 };
        &self.bytes[start..self.ends[row].0]
    }

    /// Returns the value of a pending row, as it was sent.
    fn sent(&self, row: usize) -> Vec<u8> {
        let original = self.originals.binary_search_by_key(&row, |(row, _)| *row);
        original.map_or_else(|_| self.value(row), |at| &self.originals[at].1).to_vec()
    }

    /// Returns the pending rows that the parser rejects, with the reasons.
    fn bad_rows(&self) -> Result<Vec<(usize, String)>, ArrowError> {
        let mut bad = Vec::new();
        let mut decoder = self.new_decoder(1)?;
        for row in 0..self.ends.len() {
            let decoded = self.decode_row(&mut decoder, row).and_then(|()| decoder.flush().map_err(|e| reason(&e)));
            if let Err(reason) = decoded {
                bad.push((row, text::explained(&self.sent(row), reason)));
                // The decoder may have a part of the row.
                decoder = self.new_decoder(1)?;
            }
        }
        // The valid rows are decoded again, with their notes.
        self.notes.take();
        Ok(bad)
    }

    fn new_decoder(&self, rows: usize) -> Result<Decoder, ArrowError> {
        let factory = Factory { purpose: self.purpose.clone(), notes: self.notes.clone() };
        let builder = ReaderBuilder::new(self.schema.clone()).with_decoder_factory(Arc::new(factory));
        builder.with_batch_size(rows + 1).build_decoder()
    }

    /// Decodes all pending rows at once, except those that are known to be invalid.
    fn decode_without(&mut self, bad: &[(usize, String)]) -> Result<RecordBatch, ArrowError> {
        let rows = self.ends.len();
        // After an error the decoder may have a part of a row, so it is kept only after a success.
        let (room, mut decoder) = match self.decoder.take().filter(|(room, _)| rows <= *room) {
            Some(known) => known,
            None => (rows, self.new_decoder(rows)?),
        };
        let mut bad = bad.iter().map(|(row, _)| *row).peekable();
        for row in 0..rows {
            if bad.next_if_eq(&row).is_some() {
                decoder.decode(b"{}")?;
            } else {
                self.decode_row(&mut decoder, row).map_err(ArrowError::JsonError)?;
            }
        }
        let decoded = decoder.flush();
        if decoded.is_err() {
            self.notes.take();
        }
        let decoded = decoded?.ok_or_else(|| ArrowError::JsonError("no rows".to_owned()))?;
        self.decoder = Some((room, decoder));
        Ok(decoded)
    }

    /// Decodes one value, which must be exactly one row: an incomplete value, or more than one, would affect the next
    /// rows.
    fn decode_row(&self, decoder: &mut Decoder, row: usize) -> Result<(), String> {
        let before = decoder.len();
        let value = if self.ends[row].1 { self.value(row) } else { b"{}" };
        let read = decoder.decode(value).map_err(|error| reason(&error))?;
        if decoder.has_partial_record() || decoder.len() == before {
            return Err("it is incomplete".to_owned());
        }
        // The decoder stops after the number of rows that it was created for.
        if decoder.len() > before + 1 || read < value.trim_ascii_end().len() {
            return Err("it is more than one object".to_owned());
        }
        if !tokens::has_its_commas(value) {
            return Err("a comma is missing, or is one too many".to_owned());
        }
        Ok(())
    }
}

/// The columns of values, and the rows that are invalid or do not fit, each with the reason.
pub(crate) type Exactly = (Vec<ArrayRef>, Vec<(usize, String)>);

/// Decodes objects to these columns; other fields are only checked.
///
/// # Errors
/// A type has no decoder.
pub fn decode<'a>(schema: SchemaRef, values: impl Iterator<Item = &'a [u8]>) -> Result<Exactly, ArrowError> {
    let mut builder = JsonBuilder::new(schema, Inferred::Types);
    values.for_each(|value| builder.push(Some(value)));
    let decoded = builder.finish()?;
    let bad = decoded.bad.into_iter().map(|bad| match bad.reason {
        Reason::Value(reason) => (bad.row, reason),
        Reason::Field(misfit) if misfit.is_unreadable => (bad.row, format!("{} is not UTF-8", misfit.value)),
        Reason::Field(misfit) => (bad.row, format!("it has {}, which is no JSON", misfit.value)),
    });
    Ok((decoded.columns, bad.collect()))
}

/// Checks whether values can be decoded to these columns.
///
/// # Errors
/// The reason: one of the types has no decoder.
pub(super) fn check(schema: &Schema) -> Result<(), String> {
    for field in schema.fields() {
        let alone = Arc::new(Schema::new(vec![field.clone()]));
        let built = JsonBuilder::new(alone, Inferred::No).new_decoder(1);
        built.map_err(|error| {
            format!("JSON cannot be read into column {:?} of type {}: {error}", field.name(), field.data_type())
        })?;
    }
    Ok(())
}

/// Returns the decoder's message, without the name of its error.
fn reason(error: &ArrowError) -> String {
    let text = error.to_string();
    text.strip_prefix("Json error: ").unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests;
