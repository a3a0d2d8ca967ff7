//! Decodes each value using only the schema that it was written with. Used to display a single value in an error
//! message or the console, and to group values by schema for a table whose columns must not depend on other records.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow_array::{ArrayRef, BinaryArray, BooleanArray, ListArray};
use arrow_schema::{DataType, Fields, Schema, TimeUnit};
use arrow_select::filter::filter;
use strandline_registry::ParsedSchema;
use strandline_registry::framing::{self, FramedPayload, ProtobufPayload, SchemaKey};

use crate::Error;
use crate::ValueMismatch;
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

/// Decodes an Avro or Protobuf value into a one-row array, which is a struct array if the value is a record. Returns
/// `None` for JSON.
///
/// # Errors
/// Returns the reason the value cannot be decoded.
pub fn single(schema: &ParsedSchema, framed: FramedPayload<'_>) -> Result<Option<ArrayRef>, ValueMismatch> {
    let ProtobufPayload { indexes, data } = match schema {
        ParsedSchema::Protobuf(_) => framed.message().map_err(|reason| ValueMismatch(reason.to_owned()))?,
        ParsedSchema::Avro(_) => ProtobufPayload { indexes: &[], data: framed.data },
        ParsedSchema::Json(_) => return Ok(None),
    };
    Ok(single_message(schema, indexes, data)?)
}

/// Like [`single`], for data without framing. `indexes` select the Protobuf message.
pub(crate) fn single_message(schema: &ParsedSchema, indexes: &[u8], data: &[u8]) -> Result<Option<ArrayRef>, String> {
    // The key form puts the whole value in a single column.
    let mut fields = columns::columns(schema, indexes, ColumnForm::Key).ok_or(NO_MESSAGE)?;
    loop {
        let mut cells = new_cells(&fields);
        let plan = Read::compile(schema, ColumnForm::Key, indexes, &fields, &mut cells, &mut Vec::new())?;
        let decoded = plan.decode(schema, data, &mut cells, 0);
        let column = cells.pop();

        // If a number or a time does not fit its type, decode the value again with wider types.
        if matches!(decoded, Err(OVERFLOW))
            && let Some(mut column) = column
        {
            let mut overflows = HashSet::new();
            column.collect_overflows(&mut vec![0], &mut overflows);
            fields = widened(&fields, &overflows, &wider_for_display);
            continue;
        }

        decoded?;
        return column.map(Cells::finish).transpose().map_err(|error| error.to_string());
    }
}

/// Like [`wider`], but widens the largest 128-bit decimal to a 256-bit decimal.
fn wider_for_display(kind: &DataType) -> DataType {
    match kind {
        DataType::Decimal128(MAX_DIGITS, scale) => DataType::Decimal256(76, *scale),
        kind => wider(kind),
    }
}

/// Returns the Arrow type that a scan uses for the values of a JSON Schema, or `Null` for Avro and Protobuf.
pub fn json_type(schema: &ParsedSchema) -> DataType {
    if let ParsedSchema::Json(schema) = schema {
        columns::resolved(&crate::json_schema::column_type(schema))
    } else {
        DataType::Null
    }
}

/// Formats a date or timestamp as a string if it falls outside the years 1 to 9999, the range that Python supports.
pub fn distant_time(kind: &DataType, number: i64) -> Option<String> {
    let (logical, per_day) = match kind {
        DataType::Date32 => (Logical::Date, 1),
        DataType::Timestamp(unit, zone) => {
            (Logical::Timestamp { unit: *unit, is_utc: zone.is_some() }, 86_400 * per_second(*unit))
        }
        _ => return None,
    };
    let is_near = (-719_162..=2_932_896).contains(&number.div_euclid(per_day));
    if is_near { None } else { logical.shown(number).ok() }
}

/// A subset of a record batch's values, with their row indexes.
#[derive(Debug)]
pub enum Group<'a> {
    /// Decoded rows that share the same columns.
    Typed(Vec<u32>, Fields, Vec<ArrayRef>),
    /// JSON objects with their row indexes, and the fields that their schema declares.
    Json(Vec<(u32, Cow<'a, [u8]>)>, Fields),
    /// A row that cannot be decoded, and the reason.
    Bad(u32, String),
}

/// Groups the values of a record batch by schema, and decodes each group into that schema's columns. Columns nest at
/// most `depth` levels deep, of which at most `lists` are lists or maps. Millisecond timestamps become microseconds.
///
/// # Errors
/// Fails if the schema registry is unavailable.
pub fn by_schema<'a>(
    schemas: &Arc<ValueSchemas>,
    values: &'a BinaryArray,
    headers: &'a ListArray,
    depth: usize,
    lists: usize,
) -> Result<Vec<Group<'a>>, Error> {
    let mut groups = Vec::new();
    let mut nulls = Vec::new();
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
    // Tombstones are valid rows without value columns.
    groups.push(Group::Typed(nulls, Fields::empty(), Vec::new()));

    for (key, rows) in by_key {
        let schema = match schemas.get(&key) {
            Ok(schema) => schema.parsed,
            Err(error) if error.is_schema_error() => {
                groups.extend(rows.iter().map(|(row, _)| Group::Bad(*row, error.to_string())));
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        // A Protobuf schema may define several messages, each with its own columns. Other formats have one group.
        let mut by_message: BTreeMap<&[u8], Vec<(u32, FramedPayload<'a>)>> = BTreeMap::new();
        for (row, framed) in rows {
            let indexes = match *schema {
                ParsedSchema::Protobuf(_) => framed.message().map(|message| message.indexes),
                _ => Ok(&[][..]),
            };
            match indexes {
                Ok(indexes) => by_message.entry(indexes).or_default().push((row, framed)),
                Err(reason) => groups.push(Group::Bad(row, reason.to_owned())),
            }
        }

        for (indexes, rows) in by_message {
            let fields = columns::columns(&schema, indexes, ColumnForm::Value).unwrap_or_default();
            let mut row_type = DataType::Struct(fields);
            if let ParsedSchema::Json(_) = *schema {
                row_type = crate::json_schema::without_exact(&row_type);
            }
            let DataType::Struct(fields) = for_table(&row_type, depth + 1, lists) else { continue };

            if let Some(mut as_json) = AsJson::for_schema(&schema, ColumnForm::Value, indexes) {
                if let AsJson::Value(preparer) = &mut as_json {
                    preparer.set_for_table();
                }
                let object =
                    |(row, framed)| Some((row, as_json.object(&schema, framed, &mut Changes::default()).ok()??));
                groups.push(Group::Json(rows.into_iter().filter_map(object).collect(), fields));
                continue;
            }

            let rows = rows.into_iter().map(|(row, _)| row).collect();
            push_typed_groups(schemas, values, headers, rows, fields, &mut groups)?;
        }
    }

    Ok(groups)
}

/// Decodes `rows` into `fields` and appends the results to `groups`. Rows that overflow are retried with wider columns.
fn push_typed_groups(
    schemas: &Arc<ValueSchemas>,
    values: &BinaryArray,
    headers: &ListArray,
    rows: Vec<u32>,
    fields: Fields,
    groups: &mut Vec<Group<'_>>,
) -> Result<(), Error> {
    let mut pending = vec![(rows, fields)];
    while let Some((mut rows, fields)) = pending.pop() {
        let mut builder = SchemaBuilder::new(schemas, Arc::new(Schema::new(fields.clone())), SchemaOrigin::Types);
        // Decode about `PIECE` bytes at a time to bound memory use, and queue the remaining rows.
        let mut count = 0;
        while count < rows.len() && builder.size() < infer::PIECE {
            let row = rows[count] as usize;
            builder.push_with(Some(values.value(row)), infer::header(headers, row, ColumnForm::Value.header()));
            count += 1;
        }
        if count < rows.len() {
            pending.push((rows.split_off(count), fields.clone()));
        }
        let finished = builder.finish()?;

        let mut is_good = vec![true; rows.len()];
        let mut overflowed = Vec::new();
        for bad_value in finished.bad_values {
            is_good[bad_value.row] = false;
            match bad_value.reason.to_string() {
                reason if reason == OVERFLOW => overflowed.push(rows[bad_value.row]),
                reason => groups.push(Group::Bad(rows[bad_value.row], reason)),
            }
        }

        match (&overflowed[..], finished.overflows.len()) {
            ([], _) => {}
            // Retry each row separately if several columns overflowed, so that a value widens only the columns it
            // needs.
            ([_], _) if rows.len() == 1 => pending.push((overflowed, widened(&fields, &finished.overflows, &wider))),
            (_, 1) => pending.push((overflowed, widened(&fields, &finished.overflows, &wider))),
            _ => pending.extend(overflowed.into_iter().map(|row| (vec![row], fields.clone()))),
        }

        let good_rows = rows.into_iter().zip(&is_good).filter(|(_, is_good)| **is_good).map(|(row, _)| row).collect();
        let mask = BooleanArray::from(is_good);
        let columns = finished.columns.iter().map(|column| filter(column, &mask));
        groups.push(Group::Typed(good_rows, fields, columns.collect::<Result<_, _>>()?));
    }

    Ok(())
}

/// Converts a type for storage in a table. Millisecond timestamps become microseconds. A nested type becomes a string
/// once the nesting depth exceeds `levels`, or the number of nested lists and maps exceeds `lists`.
fn for_table(kind: &DataType, levels: usize, lists: usize) -> DataType {
    let list_levels = usize::from(matches!(kind, DataType::List(_) | DataType::Map(..)));
    match kind {
        DataType::Timestamp(TimeUnit::Millisecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        kind if kind.is_nested() && levels == 0 || list_levels > lists => DataType::Utf8,
        kind => with_children(kind, |_, field| for_table(field.data_type(), levels - 1, lists - list_levels)),
    }
}
