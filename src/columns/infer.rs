//! Chooses the type of a column; no other module does.
//!
//! A [`Kind`] is the set of the values' properties in a field, and the type follows from that set. So it depends
//! neither on the order of the records nor on how often a value occurs:
//!
//! | values, besides nulls | type |
//! |---|---|
//! | none | null, which [`settled`] turns into text |
//! | true, false | bool |
//! | integers | int64; uint64 if one needs it and none is negative |
//! | numbers of which some have a fraction, or a point | float64, if it holds every integer among them |
//! | strings | text |
//! | lists, objects | list, struct, of the combined types of their contents |
//! | anything else | text: a string as it is, any other value as JSON with its original digits |
//!
//! The last line applies to a number that does not fit the types above, to different kinds of values in different
//! records, and to an object that is really a map: its names are data, such as ids of users. It has many of them, and few
//! in each record. If a name occurs twice in an object, only its last value counts, as for most JSON parsers.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arrow_json::reader::{Tape, TapeElement};
use arrow_schema::{DataType, Field, FieldRef, Fields};

use super::{number, text};

/// An object with more names is a map, unless one of the objects has at least a fourth of them.
pub(super) const MANY_FIELDS: usize = 2_000;
const FOURTH: usize = 4;
/// An object with more names is a map in any case.
const MAX_FIELDS: usize = 100_000;
/// The number of fields from which their names are looked up in a hash table.
const INDEXED: usize = 16;
/// The largest nesting depth of objects and lists; deeper values are text.
const MAX_DEPTH: usize = 60;

const BOOLEAN: u16 = 1;
/// An integer.
const INTEGER: u16 = 1 << 1;
const NEGATIVE: u16 = 1 << 2;
/// An integer that a double cannot represent.
const NO_DOUBLE: u16 = 1 << 3;
/// An integer from 2^63 to 2^64 - 1.
const UNSIGNED: u16 = 1 << 4;
/// A number that is not an integer, or not finite.
const FRACTION: u16 = 1 << 5;
/// A number that neither an integer type nor a double can represent.
const NO_NUMBER: u16 = 1 << 6;
const TEXT: u16 = 1 << 7;
const LIST: u16 = 1 << 8;
const OBJECT: u16 = 1 << 9;
/// An object that is a map.
const CROWDED: u16 = 1 << 10;
/// An integer that is written as `2.0` or `1e3`, as most programs write doubles.
const POINT: u16 = 1 << 11;

const NUMBERS: u16 = INTEGER | NEGATIVE | NO_DOUBLE | UNSIGNED | FRACTION | NO_NUMBER | POINT;

/// The properties of a field's values; see the module.
#[derive(Debug, Clone, Default)]
pub(super) struct Kind {
    seen: u16,
    /// The kind of the items of lists.
    item: Option<Box<Kind>>,
    /// The kinds of the fields of objects.
    fields: Option<Box<FieldKinds>>,
}

/// The kinds of the fields of objects, in the order in which they first occurred.
#[derive(Debug, Clone, Default)]
struct FieldKinds {
    list: Vec<FieldKind>,
    /// The index of each name in the list, if there are many.
    by_name: HashMap<String, usize>,
    /// The number of objects so far.
    objects: u64,
    /// The largest number of fields in one of them.
    widest: usize,
    /// The fields of the current object: the index in the list, and the position of the value.
    current: Vec<(usize, u32)>,
}

#[derive(Debug, Clone, Default)]
struct FieldKind {
    name: String,
    kind: Kind,
    /// The last object that has it, and its index in `current`.
    last: (u64, usize),
}

impl FieldKinds {
    /// Returns the index of the field with this name, which is probably at `guess`.
    fn index(&mut self, name: &str, guess: usize) -> usize {
        let known = match self.list.get(guess) {
            Some(field) if field.name == name => Some(guess),
            _ if self.list.len() < INDEXED => self.list.iter().position(|field| field.name == name),
            _ => self.by_name.get(name).copied(),
        };
        known.unwrap_or_else(|| match text::column_name(name) {
            Cow::Owned(name) => self.index(&name, guess),
            Cow::Borrowed(name) => self.add(name),
        })
    }

    fn add(&mut self, name: &str) -> usize {
        let index = self.list.len();
        self.list.push(FieldKind { name: name.to_owned(), ..FieldKind::default() });
        if index + 1 == INDEXED {
            self.by_name = self.list.iter().enumerate().map(|(index, field)| (field.name.clone(), index)).collect();
        } else if index >= INDEXED {
            self.by_name.insert(name.to_owned(), index);
        }
        index
    }

    /// Adds an object, whose fields are at these positions.
    fn see(&mut self, tape: &Tape<'_>, mut next: u32, end: u32, depth: usize) {
        self.objects += 1;
        let mut current = std::mem::take(&mut self.current);
        let mut guess = 0;
        while next < end {
            if let TapeElement::String(name) = tape.get(next) {
                let index = self.index(tape.get_string(name), guess);
                let (object, place) = self.list[index].last;
                if object == self.objects {
                    current[place].1 = next + 1;
                } else {
                    self.list[index].last = (self.objects, current.len());
                    current.push((index, next + 1));
                }
                guess = index + 1;
            }
            next = after(tape, next + 1);
        }
        self.widest = self.widest.max(current.len());
        current.drain(..).for_each(|(index, at)| self.list[index].kind.see(tape, at, depth + 1));
        self.current = current;
    }

    fn is_map(&self) -> bool {
        let names = self.list.len();
        names > MANY_FIELDS && names > FOURTH * self.widest
    }
}

impl Kind {
    /// Returns the kind of objects with these fields, without any values yet.
    pub(super) fn named<'a>(names: impl Iterator<Item = &'a str>) -> Kind {
        let mut fields = Box::<FieldKinds>::default();
        for name in names {
            fields.add(name);
        }
        Kind { seen: OBJECT, item: None, fields: Some(fields) }
    }

    /// Adds the value at `at`, whose nesting depth is `depth`.
    pub(super) fn see(&mut self, tape: &Tape<'_>, at: u32, depth: usize) {
        self.seen |= match tape.get(at) {
            TapeElement::Null => 0,
            TapeElement::True | TapeElement::False => BOOLEAN,
            // It replaces a text that is not UTF-8, which says nothing about the other values.
            TapeElement::Number(index) if text::is_unreadable(tape.get_string(index)) => 0,
            TapeElement::Number(index) => of_number(tape.get_string(index)),
            TapeElement::StartList(end) if depth < MAX_DEPTH => {
                let item = self.item.get_or_insert_default();
                let mut next = at + 1;
                while next < end {
                    item.see(tape, next, depth + 1);
                    next = after(tape, next);
                }
                LIST
            }
            TapeElement::StartObject(_) if self.seen & CROWDED != 0 => OBJECT,
            TapeElement::StartObject(end) if depth < MAX_DEPTH => {
                let fields = self.fields.get_or_insert_default();
                fields.see(tape, at + 1, end, depth);
                if fields.list.len() > MAX_FIELDS {
                    self.fields = None;
                    self.seen |= CROWDED;
                }
                OBJECT
            }
            _ => TEXT,
        };
    }

    /// Returns the type that represents every value exactly.
    pub(super) fn data_type(&self) -> DataType {
        let has = |seen: u16| self.seen & seen != 0;
        let numbers = u16::from(has(NUMBERS));
        let crowded = if self.is_crowded() { CROWDED } else { 0 };
        match ((self.seen | crowded) & !NUMBERS, numbers) {
            (0, 0) => DataType::Null,
            (BOOLEAN, 0) => DataType::Boolean,
            (0, _) if has(NO_NUMBER) => DataType::Utf8,
            (0, _) if has(FRACTION | POINT) && !has(NO_DOUBLE) => DataType::Float64,
            (0, _) if has(FRACTION) || (has(NEGATIVE) && has(UNSIGNED)) => DataType::Utf8,
            (0, _) if has(UNSIGNED) => DataType::UInt64,
            (0, _) => DataType::Int64,
            (LIST, 0) => {
                let item = self.item.as_ref().map_or(DataType::Null, |item| item.data_type());
                DataType::List(Arc::new(Field::new_list_field(item, true)))
            }
            (OBJECT, 0) => DataType::Struct(self.struct_fields()),
            _ => DataType::Utf8,
        }
    }

    /// Returns the fields of an object.
    pub(super) fn struct_fields(&self) -> Fields {
        let fields = self.fields.iter().flat_map(|fields| &fields.list);
        fields.map(|field| Field::new(&field.name, field.kind.data_type(), true)).collect()
    }

    /// Returns the kinds of the fields of an object, with their names.
    pub(super) fn named_kinds(&self) -> impl Iterator<Item = (&str, &Kind)> {
        self.fields.iter().flat_map(|fields| &fields.list).map(|field| (field.name.as_str(), &field.kind))
    }

    /// Returns whether values other than strings become text, at any depth where the type `declared` has no type.
    pub(super) fn has_others_as_text(&self, declared: &DataType) -> bool {
        let item = |declared: &DataType| self.item.as_ref().is_some_and(|item| item.has_others_as_text(declared));
        match declared {
            DataType::Struct(fields) => {
                let known: HashMap<&str, _> = fields.iter().map(|it| (it.name().as_str(), it.data_type())).collect();
                self.named_kinds()
                    .any(|(name, kind)| kind.has_others_as_text(known.get(name).copied().unwrap_or(&DataType::Null)))
            }
            DataType::List(inner) => item(inner.data_type()),
            DataType::Null if self.data_type() == DataType::Utf8 => self.seen != TEXT,
            DataType::Null => item(declared) || self.named_kinds().any(|(_, kind)| kind.has_others_as_text(declared)),
            _ => false,
        }
    }

    /// Returns whether the objects are maps.
    pub(super) fn is_crowded(&self) -> bool {
        self.seen & CROWDED != 0 || self.fields.as_ref().is_some_and(|fields| fields.is_map())
    }
}

/// The type that holds one number exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Number {
    /// An int64 that is a float64 too.
    Small,
    /// Any other int64.
    Long,
    /// A uint64 that is no int64.
    Unsigned,
    /// A float64, written with a point or an exponent.
    Double,
    /// Only its text.
    Text,
}

/// Returns the type of a number as it was written; `None` if it is none.
#[inline]
pub fn number_of(text: &[u8]) -> Option<Number> {
    if !number::is_number(text) {
        return number::NOT_FINITE.iter().any(|(word, ..)| word.as_bytes() == text).then_some(Number::Double);
    }
    if text.len() <= 15 && !text.iter().any(|byte| matches!(byte, b'e' | b'E')) {
        return Some(if text.contains(&b'.') { Number::Double } else { Number::Small });
    }
    let text = str::from_utf8(text).ok()?;
    let seen = of_number(text);
    Some(match (seen & (INTEGER | UNSIGNED | NO_DOUBLE), number::exact(text)) {
        (INTEGER, _) => Number::Small,
        (own, _) if own == INTEGER | NO_DOUBLE => Number::Long,
        (own, _) if own & INTEGER != 0 => Number::Unsigned,
        (_, Some(_)) if seen != NO_NUMBER => Number::Double,
        _ => Number::Text,
    })
}

/// Returns the properties of a number.
fn of_number(text: &str) -> u16 {
    if let Some(number) = number::integer(text) {
        let plain = !text.contains(['.', 'e', 'E']);
        let double = if number as f64 as i128 == number { 0 } else { NO_DOUBLE };
        let seen = if plain { INTEGER | double } else { POINT | double };
        let seen = if number < 0 { seen | NEGATIVE } else { seen };
        return match number {
            _ if double == NO_DOUBLE && number::is_printed_double(text) => FRACTION,
            _ if i64::try_from(number).is_ok() => seen,
            _ if u64::try_from(number).is_ok() => seen | UNSIGNED,
            _ if !plain && number::double(text).is_some() => FRACTION,
            _ => NO_NUMBER,
        };
    }
    if number::double(text).is_some() { FRACTION } else { NO_NUMBER }
}

/// Returns the index after the value at `at`.
#[inline]
pub(super) fn after(tape: &Tape<'_>, at: u32) -> u32 {
    match tape.get(at) {
        TapeElement::StartList(end) | TapeElement::StartObject(end) => end + 1,
        _ => at + 1,
    }
}

/// Returns the type of a column for readers that cannot start again when a field gets its first value: a field without
/// values is text, which fits any value.
pub(crate) fn settled(data_type: &DataType) -> DataType {
    let field = |field: &FieldRef| Arc::new(field.as_ref().clone().with_data_type(settled(field.data_type())));
    match data_type {
        DataType::Null => DataType::Utf8,
        DataType::List(item) => DataType::List(field(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}
