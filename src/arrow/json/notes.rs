//! The decoders' notes about values that do not fit their columns.
//!
//! A decoder returns one array for many rows and cannot return which of them were invalid. It writes a null, and adds a
//! note here, which is read when the rows are finished.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow_json::reader::{Tape, TapeElement};
use arrow_schema::DataType;
use parking_lot::Mutex;

use super::number::is_number;
use super::text;

/// A value that does not fit its column.
#[derive(Debug, Clone)]
pub(crate) struct Misfit {
    /// The position of the value on the tape, which is later replaced by its row.
    pub(super) at: usize,
    /// The path of the field: `order.price`. Empty for the record's value itself.
    pub(crate) field: String,
    /// The value as JSON, or its beginning.
    pub(crate) value: String,
    /// Why it does not fit.
    pub(crate) problem: String,
    /// Whether no column can have the value, because it is a text that is not UTF-8.
    pub(crate) is_unreadable: bool,
}

/// The notes.
#[derive(Debug, Default)]
pub(super) struct Noted {
    pub(super) misfits: Vec<Misfit>,
    /// Fields without a column, and the number of records that have them.
    pub(super) left_out: Vec<(String, u64)>,
}

/// The largest number of fields without a column that are counted.
const MAX_LEFT_OUT: usize = 1_000;

/// Counts a field without a column that `count` records have.
pub(crate) fn count(left_out: &mut BTreeMap<String, u64>, field: String, count: u64) {
    if left_out.len() < MAX_LEFT_OUT || left_out.contains_key(&field) {
        *left_out.entry(field).or_default() += count;
    }
}

/// The notes, shared by the decoders of all columns.
#[derive(Clone, Default)]
pub(super) struct Notes(Arc<(AtomicBool, Mutex<Noted>)>, Arc<AtomicBool>);

impl Notes {
    /// Records that from now on [`text::mended`] has processed the values.
    pub(super) fn set_mended(&self) {
        self.1.store(true, Ordering::Relaxed);
    }

    /// Returns whether a number has a form that only [`text::mended`] may produce, but did not.
    #[inline]
    pub(super) fn is_forged(&self, number: &str) -> bool {
        number.as_bytes().get(1) == Some(&b'+') && !self.1.load(Ordering::Relaxed)
    }

    /// Notes that the value at `at` does not fit a column of type `wanted`.
    #[cold]
    pub(super) fn misfit(&self, tape: &Tape<'_>, at: u32, wanted: &DataType) {
        let mut value = String::new();
        match tape.get(at) {
            // Only the beginning of a large value would be shown.
            TapeElement::StartList(end) if end - at > 1000 => value.push_str("a long list"),
            TapeElement::StartObject(end) if end - at > 1000 => value.push_str("a large object"),
            _ => text::write(&mut value, tape, at),
        }
        let number = if let TapeElement::Number(index) = tape.get(at) { Some(tape.get_string(index)) } else { None };
        let is_unreadable = number.is_some_and(text::is_unreadable);
        let is_malformed =
            number.is_some_and(|number| text::written(number) == number && !is_number(number.as_bytes()));
        let problem = match wanted {
            _ if is_unreadable => "which is not UTF-8: errors='null' leaves out only this field".to_owned(),
            _ if is_malformed => "which is not a valid number in JSON".to_owned(),
            DataType::Struct(_) | DataType::Map(..) => "which is not an object".to_owned(),
            wanted if wanted.is_nested() => "which is not a list".to_owned(),
            wanted => format!("which is not {}", wanted.to_string().to_lowercase()),
        };
        let value = text::shortened(value);
        let misfit = Misfit { at: at as usize, field: String::new(), value, problem, is_unreadable };
        self.noted(|noted| noted.misfits.push(misfit));
    }

    /// Notes fields without a column.
    pub(super) fn left_out(&self, fields: BTreeMap<String, u64>) {
        self.noted(|noted| noted.left_out.extend(fields));
    }

    fn noted(&self, note: impl FnOnce(&mut Noted)) {
        note(&mut self.0.1.lock());
        self.0.0.store(true, Ordering::Relaxed);
    }

    /// Returns the current number of notes, for [`Notes::inside`].
    #[inline]
    pub(super) fn mark(&self) -> (usize, usize) {
        if !self.0.0.load(Ordering::Relaxed) {
            return (0, 0);
        }
        let noted = self.0.1.lock();
        (noted.misfits.len(), noted.left_out.len())
    }

    /// Adds the name of the enclosing field to all notes since `mark`.
    #[inline]
    pub(super) fn inside(&self, (misfits, left_out): (usize, usize), field: &str) {
        if !self.0.0.load(Ordering::Relaxed) {
            return;
        }
        let mut noted = self.0.1.lock();
        for misfit in &mut noted.misfits[misfits..] {
            misfit.field = if misfit.field.is_empty() { field.to_owned() } else { format!("{field}.{}", misfit.field) };
        }
        for (name, _) in &mut noted.left_out[left_out..] {
            *name = format!("{field}.{name}");
        }
    }

    /// Replaces positions on the tape by row numbers; `rows` has the position of each row.
    #[inline]
    pub(super) fn find_rows(&self, rows: &[u32]) {
        if self.0.0.load(Ordering::Relaxed) {
            for misfit in &mut self.0.1.lock().misfits {
                misfit.at = rows.partition_point(|row| *row as usize <= misfit.at).saturating_sub(1);
            }
        }
    }

    /// Takes the notes, if there are any.
    #[inline]
    pub(super) fn take(&self) -> Option<Noted> {
        self.0.0.swap(false, Ordering::Relaxed).then(|| std::mem::take(&mut *self.0.1.lock()))
    }
}

impl fmt::Debug for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Notes").finish_non_exhaustive()
    }
}
