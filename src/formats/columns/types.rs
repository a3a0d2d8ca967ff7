//! Builds and changes the types of columns.
//!
//! A type may be too small for some values of its schema, such as nanoseconds for the year 9999. If a topic has such a
//! value, the column gets the next type that [`wider`] names.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Fields, TimeUnit};
use strandline_json::time::likely_unit;

use crate::modes::Binary;

/// The largest precision of a decimal with 128 bits.
pub const MAX_DIGITS: u8 = 38;
/// The last day of the year 9999, counted from 1970.
const LAST_DAY: i128 = 2_932_896;

/// How deep columns may contain each other: pyarrow imports 64 levels. What is deeper becomes text.
const MAX_DEPTH: usize = 58;
/// How many columns a schema gets by using types again, and what a type within itself counts for.
const MAX_REPEATED: usize = 20_000;
const RECURSION: usize = 100;

/// The types around the one whose column is being made. A type within itself has no end, and types that each contain
/// several others can have very many columns: both become text.
pub struct EnclosingTypes<T> {
    types: Vec<T>,
    seen: HashSet<T>,
    depth: usize,
    left: usize,
}

impl<T: Eq + Hash + Copy> EnclosingTypes<T> {
    /// Creates it for the top of a schema.
    #[allow(clippy::new_without_default)]
    pub fn new() -> EnclosingTypes<T> {
        EnclosingTypes { types: Vec::new(), seen: HashSet::new(), depth: 0, left: MAX_REPEATED }
    }

    /// Returns the column that `make` makes for a type with this many fields.
    pub fn column(&mut self, id: T, fields: usize, make: impl FnOnce(&mut EnclosingTypes<T>) -> DataType) -> DataType {
        if self.types.contains(&id) {
            self.left = self.left.saturating_sub(RECURSION);
            return DataType::Utf8;
        }
        if !self.seen.insert(id) {
            let Some(left) = self.left.checked_sub(fields + 1) else { return DataType::Utf8 };
            self.left = left;
        }
        self.types.push(id);
        let kind = self.inside(1, make);
        self.types.pop();
        kind
    }

    /// Returns the column that `make` makes for a type that takes this many levels in Arrow.
    pub fn inside(&mut self, levels: usize, make: impl FnOnce(&mut EnclosingTypes<T>) -> DataType) -> DataType {
        if self.depth + levels > MAX_DEPTH {
            return DataType::Utf8;
        }
        self.depth += levels;
        let kind = make(self);
        self.depth -= levels;
        kind
    }
}

/// Returns a field with a note in its metadata about what it holds.
pub fn marked(name: &str, kind: DataType, key: &str, note: &str) -> FieldRef {
    Arc::new(Field::new(name, kind, true).with_metadata(HashMap::from([(key.to_owned(), note.to_owned())])))
}

/// Returns the same field with another type.
pub fn retyped(field: &FieldRef, kind: DataType) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(kind))
}

/// Returns the type id of the cells whose dicts lack this field, if a column has any.
pub fn absent_id(kind: &DataType) -> Option<i8> {
    let DataType::Union(kinds, _) = kind else { return None };
    kinds.iter().find(|(_, variant)| variant.name() == "absent" && variant.data_type().is_null()).map(|(id, _)| id)
}

/// Returns the fields directly within a type.
pub fn children(kind: &DataType) -> Vec<FieldRef> {
    match kind {
        DataType::Struct(fields) => fields.to_vec(),
        DataType::Union(fields, _) => fields.iter().map(|(_, field)| field.clone()).collect(),
        DataType::Map(entry, _) => vec![entry.clone()],
        kind => item_of(kind).cloned().into_iter().collect(),
    }
}

/// Returns the same type with `change` applied to the fields directly within it, each with its index.
pub fn with_children(kind: &DataType, mut change: impl FnMut(usize, &FieldRef) -> DataType) -> DataType {
    match kind {
        DataType::List(item) => DataType::List(retyped(item, change(0, item))),
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().enumerate().map(|(at, field)| retyped(field, change(at, field))).collect())
        }
        DataType::Map(entry, sorted) => {
            DataType::Map(retyped(entry, with_children(entry.data_type(), change)), *sorted)
        }
        kind => kind.clone(),
    }
}

/// The largest scale that leaves room for each integer of 64 bits.
const FINE_SCALE: i8 = 18;

/// Returns the type for a column that has a value which this type cannot hold. Text holds every value.
pub fn wider(kind: &DataType) -> DataType {
    match kind {
        DataType::Timestamp(TimeUnit::Nanosecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::Duration(TimeUnit::Nanosecond) => DataType::Duration(TimeUnit::Microsecond),
        DataType::Decimal128(..MAX_DIGITS, scale) => DataType::Decimal128(MAX_DIGITS, *scale),
        // A JSON Schema allows more digits after the point than its mark says.
        DataType::Decimal128(_, ..FINE_SCALE) => DataType::Decimal128(MAX_DIGITS, FINE_SCALE),
        _ => DataType::Utf8,
    }
}

/// The days of 250,000 years before and after 1970. polars panics at dates that are a little further away.
const DAYS: RangeInclusive<i64> = -91_310_625..=91_310_625;

/// Returns the numbers that a column of dates or timestamps may have; all numbers for another type.
pub fn range_of(kind: &DataType) -> RangeInclusive<i64> {
    match kind {
        DataType::Date32 => DAYS,
        // For pandas the smallest number means a missing time.
        DataType::Timestamp(TimeUnit::Nanosecond, _) => i64::MIN + 1..=i64::MAX,
        DataType::Timestamp(unit, _) => {
            let day = 86_400 * per_second(*unit);
            DAYS.start() * day..=DAYS.end() * day + (day - 1)
        }
        _ => i64::MIN..=i64::MAX,
    }
}

/// The indexes that lead from a table to a column within others.
pub type Path = Vec<usize>;

/// Returns the fields with `wider` applied to the columns at these paths.
pub fn widened(fields: &Fields, paths: &HashSet<Path>, wider: &dyn Fn(&DataType) -> DataType) -> Fields {
    fn at(kind: &DataType, path: &mut Path, paths: &HashSet<Path>, wider: &dyn Fn(&DataType) -> DataType) -> DataType {
        if paths.contains(path) {
            return wider(kind);
        }
        with_children(kind, |index, child| {
            path.push(index);
            let kind = at(child.data_type(), path, paths, wider);
            path.pop();
            kind
        })
    }
    let fields = fields.iter().enumerate();
    fields.map(|(index, field)| retyped(field, at(field.data_type(), &mut vec![index], paths, wider))).collect()
}

/// Returns the index of each field by its name.
pub fn by_name(fields: &Fields) -> HashMap<&str, usize> {
    fields.iter().map(|field| field.name().as_str()).zip(0..).collect()
}

/// Returns a field of a table: any value may lack it.
pub fn field(name: &str, kind: DataType) -> FieldRef {
    Arc::new(Field::new(name, kind, true))
}

/// Returns the value type of a dictionary or run-end encoded type.
pub fn flat(kind: &DataType) -> DataType {
    match kind {
        DataType::Dictionary(_, value) => flat(value),
        DataType::RunEndEncoded(_, value) => flat(value.data_type()),
        kind => kind.clone(),
    }
}

/// Returns the field of the items, if a type is a list.
pub fn item_of(kind: &DataType) -> Option<&FieldRef> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    match kind {
        List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _) => Some(item),
        _ => None,
    }
}

/// Returns the types of the keys and the values, if a type is a map.
pub fn pair_of(kind: &DataType) -> Option<(&DataType, &DataType)> {
    let DataType::Map(entry, _) = kind else { return None };
    let DataType::Struct(pair) = entry.data_type() else { return None };
    Some((pair.first()?.data_type(), pair.get(1)?.data_type()))
}

/// Returns the type of a struct's field; null if there is none.
pub fn field_of<'a>(kind: &'a DataType, name: &str) -> &'a DataType {
    let DataType::Struct(fields) = kind else { return &DataType::Null };
    fields.find(name).map_or(&DataType::Null, |(_, field)| field.data_type())
}

/// Returns the type of a list's items or a map's values; null for another type.
pub fn content_of(kind: &DataType) -> &DataType {
    match kind {
        DataType::List(item) => item.data_type(),
        kind => pair_of(kind).map_or(&DataType::Null, |(_, value)| value),
    }
}

/// Returns the type of a list.
pub fn list(item: DataType) -> DataType {
    DataType::List(field("item", item))
}

/// Returns the type of a map.
pub fn map(key: DataType, value: DataType) -> DataType {
    let pair: Fields = vec![Arc::new(Field::new("key", key, false)), field("value", value)].into();
    DataType::Map(Arc::new(Field::new("entries", DataType::Struct(pair), false)), false)
}

/// Returns the type of texts that repeat.
pub fn names() -> DataType {
    DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8))
}

/// Returns how many of a unit a second has.
pub fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// Returns a warning if a number in a field of timestamps or dates looks like a time in another unit.
pub fn mistaken_unit(number: i128, kind: &DataType, path: &str) -> Option<String> {
    let unit = match kind {
        DataType::Date32 if number <= LAST_DAY => return None,
        DataType::Date32 => {
            return Some(format!(
                "field {path} is read as days since 1970, so {number} is after the year 9999: convert its numbers to dates"
            ));
        }
        DataType::Timestamp(TimeUnit::Second, _) => "seconds",
        DataType::Timestamp(TimeUnit::Microsecond, _) => "microseconds",
        DataType::Timestamp(TimeUnit::Nanosecond, _) => "nanoseconds",
        _ => "milliseconds",
    };
    let (likely, _) = likely_unit(number.try_into().ok()?)?;
    (likely != unit).then(|| {
        format!(
            "field {path} is read as {unit} since 1970, but its numbers look like {likely}: declare the column with \
             that unit"
        )
    })
}

/// Returns the same type with texts and bytes in this memory layout. The texts of dictionaries stay as they are, and there
/// are no views within lists, maps and structs, because pandas cannot use them.
pub fn laid_out(kind: &DataType, binary: Binary) -> DataType {
    let within = if binary == Binary::View { Binary::Small } else { binary };
    match kind {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => binary.text(),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => binary.bytes(),
        kind => with_children(kind, |_, field| laid_out(field.data_type(), within)),
    }
}

/// Returns the path and the type of the column with a name such as `order.price`. A list is passed for its items, and a
/// map is returned for everything within it.
pub fn find(fields: &Fields, name: &str) -> Option<(Path, DataType)> {
    let mut kind = DataType::Struct(fields.clone());
    let mut rest = format!(".{name}");
    let mut path = Path::new();
    loop {
        let (index, inner) = match &kind {
            DataType::List(item) => (0, item),
            DataType::Map(..) => return Some((path, kind)),
            _ if rest.is_empty() => return Some((path, kind)),
            DataType::Struct(fields) => {
                let after = |field_name: &str| rest.strip_prefix('.')?.strip_prefix(field_name);
                let leads = |field_name: &str| {
                    after(field_name).is_some_and(|after| after.is_empty() || after.starts_with('.'))
                };
                let found = fields.iter().enumerate().filter(|(_, field)| leads(field.name()));
                let (index, field) = found.max_by_key(|(_, field)| field.name().len())?;
                rest.drain(..=field.name().len());
                (index, field)
            }
            _ => return None,
        };
        path.push(index);
        kind = inner.data_type().clone();
    }
}
