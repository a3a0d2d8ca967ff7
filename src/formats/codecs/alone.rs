//! Values in the columns of their own schema alone: one value for a message or the console, and the values of each schema
//! for a table whose columns must not depend on other records.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow_array::{ArrayRef, BinaryArray, BooleanArray, ListArray};
use arrow_schema::{DataType, Fields, Schema, TimeUnit};
use arrow_select::filter::filter;
use strandline_registry::ParsedSchema;
use strandline_registry::framing::{self, FramedPayload, SchemaKey};

use crate::Error;
use crate::budget::OVERFLOW;
use crate::builder::new_cells;
use crate::catalog::{ColumnForm, ValueSchemas};
use crate::cells::Cells;
use crate::debezium::connect::Changes;
use crate::decoded::NO_MESSAGE;
use crate::logical::Logical;
use crate::plan::{AsJson, Read};
use crate::{SchemaBuilder, columns, infer};
use strandline_columns::SchemaOrigin;
use strandline_columns::types::{MAX_DIGITS, per_second, widened, wider, with_children};

/// Returns a value in Avro or Protobuf as an array with one row: a struct, unless the value is no record. Returns `None` for
/// JSON.
///
/// # Errors
/// Why it cannot be read.
pub fn single(schema: &ParsedSchema, framed: FramedPayload<'_>) -> Result<Option<ArrayRef>, String> {
    let (indexes, data) = match schema {
        ParsedSchema::Protobuf(_) => framed.message()?,
        ParsedSchema::Avro(_) => (&[][..], framed.data),
        ParsedSchema::Json(_) => return Ok(None),
    };
    // The column of a key has the whole value.
    let mut fields = columns::columns(schema, indexes, ColumnForm::Key).ok_or(NO_MESSAGE)?;
    loop {
        let (mut cells, mut overflows) = (new_cells(&fields), HashSet::new());
        let read = Read::compile(schema, ColumnForm::Key, indexes, &fields, &mut cells, &mut Vec::new())?;
        match (read.decode(schema, data, &mut cells, 0), cells.pop()) {
            (Err(OVERFLOW), Some(mut cells)) => cells.overflows(&mut vec![0], &mut overflows),
            (read, cells) => {
                return read
                    .map_err(str::to_owned)
                    .and(cells.map(Cells::finish).transpose().map_err(|error| error.to_string()));
            }
        }
        fields = widened(&fields, &overflows, &|kind| match kind {
            DataType::Decimal128(MAX_DIGITS, scale) => DataType::Decimal256(76, *scale),
            kind => wider(kind),
        });
    }
}

/// Returns the type that a scan has for whole values of a JSON Schema; null for another language.
pub fn json_type(schema: &ParsedSchema) -> DataType {
    if let ParsedSchema::Json(schema) = schema {
        columns::resolved(&crate::json_schema::column_type(schema))
    } else {
        DataType::Null
    }
}

/// Returns a date or a timestamp as text if it is outside the years 1 to 9999, which Python's types have.
pub fn distant_time(kind: &DataType, number: i64) -> Option<String> {
    let (logical, per_day) = match kind {
        DataType::Date32 => (Logical::Date, 1),
        DataType::Timestamp(unit, zone) => (Logical::Timestamp(*unit, zone.is_some()), 86_400 * per_second(*unit)),
        _ => return None,
    };
    let is_near = (-719_162..=2_932_896).contains(&number.div_euclid(per_day));
    if is_near { None } else { logical.shown(number).ok() }
}

/// The values of some rows of a record batch.
#[derive(Debug)]
pub enum Group<'a> {
    /// Rows with the same columns.
    Typed(Vec<u32>, Fields, Vec<ArrayRef>),
    /// Objects in JSON with their rows, and the fields that their schema declares.
    Json(Vec<(u32, Cow<'a, [u8]>)>, Fields),
    /// A row that cannot be read, and the reason.
    Bad(u32, String),
}

/// Returns the values of a record batch, each in the columns of its own schema. No column is nested deeper than `depth`, or
/// has more than `lists` lists and maps within each other. Times have no coarser unit than microseconds.
///
/// # Errors
/// The registry does not answer.
pub fn by_schema<'a>(
    schemas: &Arc<ValueSchemas>,
    (values, headers): (&'a BinaryArray, &'a ListArray),
    depth: usize,
    lists: usize,
) -> Result<Vec<Group<'a>>, Error> {
    let (mut groups, mut nulls) = (Vec::new(), Vec::new());
    let mut by_key: BTreeMap<SchemaKey, Vec<(u32, FramedPayload<'a>)>> = BTreeMap::new();
    let header = |row: u32| infer::header(headers, row as usize, ColumnForm::Value.header());
    for (row, value) in (0..).zip(values) {
        let Some(value) = value else {
            nulls.push(row);
            continue;
        };
        match framing::split(value, header(row)) {
            Ok((key, framed)) => by_key.entry(key).or_default().push((row, framed)),
            Err(reason) => groups.push(Group::Bad(row, reason.to_owned())),
        }
    }
    groups.push(Group::Typed(nulls, Fields::empty(), Vec::new()));
    for (key, rows) in by_key {
        let schema = match schemas.get(&key) {
            Ok(schema) => schema.parsed,
            Err(error) if error.is_of_schema() => {
                groups.extend(rows.iter().map(|(row, _)| Group::Bad(*row, error.to_string())));
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let mut by_message: BTreeMap<&[u8], Vec<(u32, FramedPayload<'a>)>> = BTreeMap::new();
        for (row, framed) in rows {
            match if let ParsedSchema::Protobuf(_) = *schema {
                framed.message().map(|message| message.0)
            } else {
                Ok(&[][..])
            } {
                Ok(indexes) => by_message.entry(indexes).or_default().push((row, framed)),
                Err(reason) => groups.push(Group::Bad(row, reason.to_owned())),
            }
        }
        for (indexes, rows) in by_message {
            let fields = columns::columns(&schema, indexes, ColumnForm::Value).unwrap_or_default();
            let row = DataType::Struct(fields);
            let row = if let ParsedSchema::Json(_) = *schema { crate::json_schema::without_exact(&row) } else { row };
            let DataType::Struct(fields) = for_table(&row, depth + 1, lists) else { continue };
            if let Some(mut as_json) = AsJson::of(&schema, ColumnForm::Value, indexes) {
                if let AsJson::Value(preparer) = &mut as_json {
                    preparer.set_for_table();
                }
                let object =
                    |(row, framed)| Some((row, as_json.object(&schema, framed, &mut Changes::default()).ok()??));
                groups.push(Group::Json(rows.into_iter().filter_map(object).collect(), fields));
                continue;
            }
            let mut pending = vec![(rows.into_iter().map(|(row, _)| row).collect::<Vec<u32>>(), fields)];
            while let Some((mut rows, fields)) = pending.pop() {
                let mut builder =
                    SchemaBuilder::new(schemas, Arc::new(Schema::new(fields.clone())), SchemaOrigin::Types);
                let mut count = 0;
                while count < rows.len() && builder.size() < infer::PIECE {
                    builder.push_with(Some(values.value(rows[count] as usize)), header(rows[count]));
                    count += 1;
                }
                if count < rows.len() {
                    pending.push((rows.split_off(count), fields.clone()));
                }
                let finished = builder.finish()?;
                let (mut is_good, mut overflowed) = (vec![true; rows.len()], Vec::new());
                for bad in finished.bad {
                    is_good[bad.row] = false;
                    match bad.reason.to_string() {
                        reason if reason == OVERFLOW => overflowed.push(rows[bad.row]),
                        reason => groups.push(Group::Bad(rows[bad.row], reason)),
                    }
                }
                match (&overflowed[..], finished.overflows.len()) {
                    ([], _) => {}
                    // Only the columns that a value itself needs get wider.
                    ([_], _) if rows.len() == 1 => {
                        pending.push((overflowed, widened(&fields, &finished.overflows, &wider)))
                    }
                    (_, 1) => pending.push((overflowed, widened(&fields, &finished.overflows, &wider))),
                    _ => pending.extend(overflowed.into_iter().map(|row| (vec![row], fields.clone()))),
                }
                let rows =
                    rows.into_iter().zip(&is_good).filter(|(_, is_good)| **is_good).map(|(row, _)| row).collect();
                let is_good = BooleanArray::from(is_good);
                let columns = finished.columns.iter().map(|column| filter(column, &is_good));
                groups.push(Group::Typed(rows, fields, columns.collect::<Result<_, _>>()?));
            }
        }
    }
    Ok(groups)
}

/// Returns a type without milliseconds, and with text for what is deeper than this many levels or lists.
fn for_table(kind: &DataType, levels: usize, lists: usize) -> DataType {
    let list_levels = usize::from(matches!(kind, DataType::List(_) | DataType::Map(..)));
    match kind {
        DataType::Timestamp(TimeUnit::Millisecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        kind if kind.is_nested() && levels == 0 || list_levels > lists => DataType::Utf8,
        kind => with_children(kind, |_, field| for_table(field.data_type(), levels - 1, lists - list_levels)),
    }
}
