//! Helpers for building and transforming Arrow column types.
//!
//! A type may be too narrow for some values that its schema allows, such as nanosecond timestamps in the year 9999. If
//! a topic contains such a value, the column is widened to the type that [`wider`] returns.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Fields, TimeUnit};
use strandline_json::time::likely_unit;

use crate::modes::Binary;

/// The maximum precision of a 128-bit decimal.
pub const MAX_DIGITS: u8 = 38;
/// The last day of the year 9999, in days since the Unix epoch.
const LAST_DAY: i128 = 2_932_896;

/// The maximum nesting depth of columns, chosen because pyarrow imports at most 64 levels. Deeper values become
/// strings.
const MAX_DEPTH: usize = 58;
/// The budget for columns created by reusing named types in one schema. Each recursive reference costs `RECURSION`.
const MAX_REPEATED: usize = 20_000;
const RECURSION: usize = 100;

/// Tracks the enclosing named types while a schema is converted to columns. A recursive type would expand forever, and
/// repeatedly reused types can expand to a huge number of columns, so both fall back to strings.
pub struct EnclosingTypes<T> {
    types: Vec<T>,
    seen: HashSet<T>,
    depth: usize,
    remaining_budget: usize,
}

impl<T: Eq + Hash + Copy> EnclosingTypes<T> {
    /// Creates an empty tracker for the root of a schema.
    #[allow(clippy::new_without_default)]
    pub fn new() -> EnclosingTypes<T> {
        EnclosingTypes { types: Vec::new(), seen: HashSet::new(), depth: 0, remaining_budget: MAX_REPEATED }
    }

    /// Calls `make` to build the column type for the named type `id`, which has `fields` fields. Returns the string
    /// type instead if the type is recursive or exceeds a limit.
    pub fn column(&mut self, id: T, fields: usize, make: impl FnOnce(&mut EnclosingTypes<T>) -> DataType) -> DataType {
        if self.types.contains(&id) {
            self.remaining_budget = self.remaining_budget.saturating_sub(RECURSION);
            return DataType::Utf8;
        }
        if !self.seen.insert(id) {
            let Some(left) = self.remaining_budget.checked_sub(fields + 1) else { return DataType::Utf8 };
            self.remaining_budget = left;
        }
        self.types.push(id);
        let kind = self.inside(1, make);
        self.types.pop();
        kind
    }

    /// Calls `make` to build a column type that adds `levels` levels of Arrow nesting. Returns the string type instead
    /// if that exceeds the maximum depth.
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

/// Returns a nullable field with one metadata entry, which maps `key` to `note`.
pub fn marked(name: &str, kind: DataType, key: &str, note: &str) -> FieldRef {
    Arc::new(Field::new(name, kind, true).with_metadata(HashMap::from([(key.to_owned(), note.to_owned())])))
}

/// Returns a copy of `field` with a different type.
pub fn retyped(field: &FieldRef, kind: DataType) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(kind))
}

/// Returns the union type ID that marks a field as absent from its source dict, if the type has such a variant.
pub fn absent_id(kind: &DataType) -> Option<i8> {
    let DataType::Union(kinds, _) = kind else { return None };
    kinds.iter().find(|(_, variant)| variant.name() == "absent" && variant.data_type().is_null()).map(|(id, _)| id)
}

/// Returns the direct child fields of a type.
pub fn children(kind: &DataType) -> Vec<FieldRef> {
    match kind {
        DataType::Struct(fields) => fields.to_vec(),
        DataType::Union(fields, _) => fields.iter().map(|(_, field)| field.clone()).collect(),
        DataType::Map(entry, _) => vec![entry.clone()],
        kind => item_of(kind).cloned().into_iter().collect(),
    }
}

/// Returns a copy of a type in which each direct child has the type that `change` returns for its index and field.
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

/// The largest decimal scale that leaves room for every 64-bit integer.
const FINE_SCALE: i8 = 18;

/// Returns the next wider type, for a column with a value that `kind` cannot hold. The string type is the last resort,
/// and holds every value.
pub fn wider(kind: &DataType) -> DataType {
    match kind {
        DataType::Timestamp(TimeUnit::Nanosecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::Duration(TimeUnit::Nanosecond) => DataType::Duration(TimeUnit::Microsecond),
        DataType::Decimal128(..MAX_DIGITS, scale) => DataType::Decimal128(MAX_DIGITS, *scale),
        // A JSON Schema can allow more fractional digits than the scale in its annotation.
        DataType::Decimal128(_, ..FINE_SCALE) => DataType::Decimal128(MAX_DIGITS, FINE_SCALE),
        _ => DataType::Utf8,
    }
}

/// The supported date range in days: 250,000 years on either side of 1970. polars panics on dates slightly beyond this
/// range.
const DAYS: RangeInclusive<i64> = -91_310_625..=91_310_625;

/// Returns the range of raw values allowed in a date or timestamp column, or the full `i64` range for any other type.
pub fn range_of(kind: &DataType) -> RangeInclusive<i64> {
    match kind {
        DataType::Date32 => DAYS,
        // pandas reserves `i64::MIN` for `NaT`.
        DataType::Timestamp(TimeUnit::Nanosecond, _) => i64::MIN + 1..=i64::MAX,
        DataType::Timestamp(unit, _) => {
            let day = 86_400 * per_second(*unit);
            DAYS.start() * day..=DAYS.end() * day + (day - 1)
        }
        _ => i64::MIN..=i64::MAX,
    }
}

/// The child indexes that lead from a table's root to a nested column.
pub type Path = Vec<usize>;

/// Returns the fields with `wider` applied to the columns at these paths.
pub fn widened(fields: &Fields, paths: &HashSet<Path>, wider: &dyn Fn(&DataType) -> DataType) -> Fields {
    fn widen_at(
        kind: &DataType,
        path: &mut Path,
        paths: &HashSet<Path>,
        wider: &dyn Fn(&DataType) -> DataType,
    ) -> DataType {
        if paths.contains(path) {
            return wider(kind);
        }
        with_children(kind, |index, child| {
            path.push(index);
            let kind = widen_at(child.data_type(), path, paths, wider);
            path.pop();
            kind
        })
    }
    let fields = fields.iter().enumerate();
    fields.map(|(index, field)| retyped(field, widen_at(field.data_type(), &mut vec![index], paths, wider))).collect()
}

/// Returns a map from field name to index.
pub fn by_name(fields: &Fields) -> HashMap<&str, usize> {
    fields.iter().map(|field| field.name().as_str()).zip(0..).collect()
}

/// Returns a nullable field, because any record may omit it.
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

/// Returns the item field of a list type, or `None` for any other type.
pub fn item_of(kind: &DataType) -> Option<&FieldRef> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    match kind {
        List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _) => Some(item),
        _ => None,
    }
}

/// The types of a map's entries.
#[derive(Debug, Clone, Copy)]
pub struct MapTypes<'a> {
    /// The type of the keys.
    pub key: &'a DataType,
    /// The type of the values.
    pub value: &'a DataType,
}

/// Returns the key and value types of a map type, or `None` for any other type.
pub fn map_types(kind: &DataType) -> Option<MapTypes<'_>> {
    let DataType::Map(entry, _) = kind else { return None };
    let DataType::Struct(pair) = entry.data_type() else { return None };
    Some(MapTypes { key: pair.first()?.data_type(), value: pair.get(1)?.data_type() })
}

/// Returns the type of a struct's named field, or the null type if there is no such field.
pub fn field_of<'a>(kind: &'a DataType, name: &str) -> &'a DataType {
    let DataType::Struct(fields) = kind else { return &DataType::Null };
    fields.find(name).map_or(&DataType::Null, |(_, field)| field.data_type())
}

/// Returns a list's item type or a map's value type, or the null type for any other type.
pub fn content_of(kind: &DataType) -> &DataType {
    match kind {
        DataType::List(item) => item.data_type(),
        kind => map_types(kind).map_or(&DataType::Null, |map| map.value),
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

/// Returns the dictionary-encoded string type, for repetitive strings such as enum symbols.
pub fn names() -> DataType {
    DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8))
}

/// Returns the number of units per second.
pub fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// Returns the problem if a number in a timestamp or date field looks like it uses a different time unit. The text
/// follows the field's name.
pub fn mistaken_unit(number: i128, kind: &DataType) -> Option<String> {
    let unit = match kind {
        DataType::Date32 if number <= LAST_DAY => return None,
        DataType::Date32 => {
            return Some(format!(
                "is read as days since 1970, so {number} is after the year 9999: convert its numbers to dates"
            ));
        }
        DataType::Timestamp(TimeUnit::Second, _) => "seconds",
        DataType::Timestamp(TimeUnit::Microsecond, _) => "microseconds",
        DataType::Timestamp(TimeUnit::Nanosecond, _) => "nanoseconds",
        _ => "milliseconds",
    };
    let likely = likely_unit(number.try_into().ok()?)?.name;
    (likely != unit).then(|| {
        format!("is read as {unit} since 1970, but its numbers look like {likely}: convert them, or declare that unit")
    })
}

/// Converts a type's strings and binary data to the given layout. Dictionary values are left unchanged. Views are not
/// used inside lists, maps and structs, because pandas cannot handle them.
pub fn laid_out(kind: &DataType, binary: Binary) -> DataType {
    let within = if binary == Binary::View { Binary::Small } else { binary };
    match kind {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => binary.text(),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => binary.bytes(),
        kind => with_children(kind, |_, field| laid_out(field.data_type(), within)),
    }
}

/// Returns the index path and type of the column with a dotted name such as `order.price`. The search descends through
/// lists into their items, and stops at a map, which is returned for any path inside it.
pub fn find(fields: &Fields, name: &str) -> Option<(Path, DataType)> {
    let mut kind = DataType::Struct(fields.clone());
    let mut remaining = format!(".{name}");
    let mut path = Path::new();

    loop {
        let (index, inner) = match &kind {
            DataType::List(item) => (0, item),
            DataType::Map(..) => return Some((path, kind)),
            _ if remaining.is_empty() => return Some((path, kind)),
            DataType::Struct(fields) => {
                let after = |field_name: &str| remaining.strip_prefix('.')?.strip_prefix(field_name);
                let is_prefix = |field_name: &str| {
                    after(field_name).is_some_and(|after| after.is_empty() || after.starts_with('.'))
                };
                let found = fields.iter().enumerate().filter(|(_, field)| is_prefix(field.name()));
                // Field names may contain dots, so prefer the longest match.
                let (index, field) = found.max_by_key(|(_, field)| field.name().len())?;
                remaining.drain(..=field.name().len());
                (index, field)
            }
            _ => return None,
        };

        path.push(index);
        kind = inner.data_type().clone();
    }
}
