//! Converts the values of a record batch to the columns of a table. A value's column depends only on the value itself.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, ListArray, RecordBatch, StructArray, UInt32Array};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, Field, Fields, Schema, TimeUnit};
use arrow_select::filter::filter;
use arrow_select::take::take;
use strandline_codecs::alone::{Group, by_schema};
use strandline_columns as json;
use strandline_scan::ScanError;
use strandline_scan::schema::ScanColumn;

use super::classes::{MAX_DEPTH, list_depth_limit};
use super::fill::{DataFileSet, Uploads, ValueColumns};
use super::router::{RouteError, Router};
use super::table_dir::Result;

/// Maximum number of cells to decode in one chunk (a soft limit).
const CELLS_PER_CHUNK: usize = 1 << 23;

/// Invalid rows, as `(row index, reason)`.
pub(super) type InvalidRows = Vec<(u32, String)>;

/// Objects are written again after the columns that the first attempt lacked have been added.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Last,
}

/// Writes one record batch, whose keys and values are raw bytes, to a table's data files.
pub(super) struct BatchWriter<'a> {
    pub(super) files: &'a mut DataFileSet,
    pub(super) uploads: &'a Uploads,
    pub(super) batch: &'a RecordBatch,
}

impl BatchWriter<'_> {
    /// Writes the valid rows, and returns the invalid rows.
    pub(super) fn write(&mut self, kind: &ValueColumns) -> Result<InvalidRows> {
        let column = |column: ScanColumn| self.batch.column_by_name(column.name());
        let (Some(values), Some(headers)) = (column(ScanColumn::Value), column(ScanColumn::Headers)) else {
            return Err(ScanError::Invalid("the scan of a table lacks the values".to_owned()).into());
        };

        let bytes = values.as_binary::<i32>();
        let mut bad = InvalidRows::new();
        match kind {
            ValueColumns::Bytes => {
                let field = Field::new(ScanColumn::Value.name(), DataType::Binary, true);
                self.write_typed(
                    &(0..bytes.len() as u32).collect::<Vec<_>>(),
                    &vec![field].into(),
                    vec![values.clone()],
                )?;
            }
            // A tombstone is treated as an empty object, so its value columns are null.
            ValueColumns::Json => {
                let objects: Vec<_> =
                    (0..).zip(bytes.iter().map(|value| value.map_or(&b"{}"[..], json::data))).collect();
                self.write_objects(&objects, &mut bad)?;
            }
            ValueColumns::WithSchemas(schemas) => {
                let lists = list_depth_limit(&self.files.columns.schema.fields);
                let groups = by_schema(schemas, bytes, headers.as_list(), MAX_DEPTH, lists).map_err(ScanError::from)?;
                for group in groups {
                    match group {
                        Group::Bad(row, reason) => bad.push((row, reason)),
                        Group::Typed(rows, fields, columns) => self.write_typed(&rows, &fields, columns)?,
                        Group::Json(objects, declared) => {
                            self.columns_of(&declared);
                            let objects: Vec<_> = objects.iter().map(|(row, object)| (*row, &**object)).collect();
                            self.write_objects(&objects, &mut bad)?;
                        }
                    }
                }
            }
        }

        bad.sort_by_key(|(row, _)| *row);
        bad.dedup_by_key(|(row, _)| *row);
        Ok(bad)
    }

    /// Returns the column id of each field, adding columns as necessary.
    fn columns_of(&mut self, fields: &Fields) -> Vec<Option<i32>> {
        fields.iter().map(|field| self.files.columns.column(field.name(), field.data_type())).collect()
    }

    fn write_typed(&mut self, rows: &[u32], fields: &Fields, columns: Vec<ArrayRef>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let all = StructArray::try_new_with_length(fields.clone(), columns, None, rows.len());
        let (fields, columns, _) = all.and_then(|all| with_nanos(&all)).map_err(ScanError::from)?.into_parts();
        let found = self.columns_of(&fields).into_iter().zip(columns);
        self.write_rows(rows, found.filter_map(|(id, column)| Some((id?, column))).collect())
    }

    /// Writes JSON objects, given with their row numbers, adding columns as needed. Invalid rows are appended to
    /// `invalid_rows`.
    fn write_objects(&mut self, objects: &[(u32, &[u8])], invalid_rows: &mut InvalidRows) -> Result<()> {
        let mut router = Router::new(&self.files.columns);
        let mut out = Vec::new();
        let mut write_all = |router: &mut Router, attempt: Attempt| -> Vec<_> {
            let is_final_pass = attempt == Attempt::Last;
            out.clear();
            let write = |(_, json): &(u32, &[u8])| {
                let start = out.len();
                let json = if json.trim_ascii() == b"null" { b"{}" } else { *json };
                router.write(json, is_final_pass, &mut out).map(|cells| (start..out.len(), cells))
            };
            objects.iter().map(write).collect()
        };

        // Rewrite each object with column IDs as its keys. If any field lacks a column, extend the schema and start
        // again.
        let mut written = write_all(&mut router, Attempt::First);
        if written.contains(&Err(RouteError::NoColumn)) {
            let unrouted = objects.iter().zip(&written).filter(|(_, result)| **result == Err(RouteError::NoColumn));
            router.grow(unrouted.map(|(object, _)| object.1));
            written = write_all(&mut router, Attempt::Last);
        }

        let schema = Arc::new(Schema::new(router.fields()));
        router.store(&mut self.files.columns);

        // Decode the rewritten objects into Arrow in chunks, to bound memory use.
        let mut chunk = Vec::new();
        let mut cells = 0;
        for (index, ((row, json), written)) in objects.iter().zip(written).enumerate() {
            match written {
                Ok((range, row_cells)) => {
                    chunk.push((*row, &out[range]));
                    cells += row_cells;
                }
                Err(_) => invalid_rows.push((*row, why_no_json(json))),
            }
            let can_grow = cells < CELLS_PER_CHUNK && index + 1 < objects.len();
            if chunk.is_empty() || can_grow {
                continue;
            }

            let (mut columns, rejected) =
                json::decode(schema.clone(), chunk.iter().map(|entry| entry.1)).map_err(ScanError::from)?;
            if !rejected.is_empty() {
                let mut is_good = vec![true; chunk.len()];
                for (position, reason) in rejected {
                    is_good[position] = false;
                    invalid_rows.push((chunk[position].0, reason));
                }
                chunk =
                    chunk.into_iter().zip(&is_good).filter(|(_, is_good)| **is_good).map(|(entry, _)| entry).collect();
                let is_good = BooleanArray::from(is_good);
                let kept: std::result::Result<_, _> = columns.iter().map(|column| filter(column, &is_good)).collect();
                columns = kept.map_err(ScanError::from)?;
            }

            let ids = schema.fields().iter().filter_map(|field| field.name().parse().ok());
            self.write_rows(&chunk.drain(..).map(|(row, _)| row).collect::<Vec<_>>(), ids.zip(columns).collect())?;
            cells = 0;
        }
        Ok(())
    }

    /// Writes the given rows of the batch, combining their record metadata with the decoded value `columns`.
    fn write_rows(&mut self, rows: &[u32], mut columns: Vec<(i32, ArrayRef)>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }

        // If `rows` is the whole batch in order, the columns need no copy.
        let selection =
            (rows.len() < self.batch.num_rows() || !rows.is_sorted()).then(|| UInt32Array::from(rows.to_vec()));
        for scan_column in ScanColumn::ALL.into_iter().filter(|scan_column| *scan_column != ScanColumn::Value) {
            if let (Some(id), Some(whole_column)) =
                (self.files.top_level_column_id(scan_column.name()), self.batch.column_by_name(scan_column.name()))
            {
                let column =
                    selection.as_ref().map_or_else(|| Ok(whole_column.clone()), |rows| take(whole_column, rows, None));
                columns.push((id, column.map_err(ScanError::from)?));
            }
        }
        self.files.write(columns, self.uploads)
    }
}

fn why_no_json(value: &[u8]) -> String {
    let refused =
        json::decode(Arc::new(Schema::empty()), std::iter::once(value)).ok().and_then(|(_, mut bad)| bad.pop());
    refused.map_or_else(|| "it is not valid JSON".to_owned(), |(_, reason)| reason)
}

/// Converts a struct's nanosecond times to microseconds, Iceberg's unit. If any value has sub-microsecond digits, the
/// remainders (0 to 999) go in a sibling `.nanos` field.
fn with_nanos(array: &StructArray) -> std::result::Result<StructArray, ArrowError> {
    fn convert_nested(column: &ArrayRef) -> std::result::Result<ArrayRef, ArrowError> {
        Ok(match column.data_type() {
            DataType::Struct(_) => Arc::new(with_nanos(column.as_struct())?),
            DataType::List(_) => {
                let lists = column.as_list::<i32>();
                let items = convert_nested(lists.values())?;
                let item = Arc::new(Field::new_list_field(items.data_type().clone(), true));
                Arc::new(ListArray::try_new(item, lists.offsets().clone(), items, lists.nulls().cloned())?)
            }
            _ => column.clone(),
        })
    }

    let mut named: Vec<(String, ArrayRef)> = Vec::new();
    for (field, column) in array.fields().iter().zip(array.columns()) {
        let coarser = match column.data_type() {
            DataType::Timestamp(TimeUnit::Nanosecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
            DataType::Time64(TimeUnit::Nanosecond) => DataType::Time64(TimeUnit::Microsecond),
            _ => {
                named.push((field.name().clone(), convert_nested(column)?));
                continue;
            }
        };

        let nanos = cast(column, &DataType::Int64)?;
        let nanos = nanos.as_primitive::<Int64Type>();
        let micros = nanos.unary::<_, Int64Type>(|value| value.div_euclid(1000));
        named.push((field.name().clone(), cast(&micros, &coarser)?));
        if nanos.iter().flatten().any(|value| value % 1000 != 0) {
            let extra_nanos = nanos.unary::<_, Int32Type>(|value| value.rem_euclid(1000) as i32);
            named.push((format!("{}.nanos", field.name()), Arc::new(extra_nanos)));
        }
    }

    let fields: Fields =
        named.iter().map(|(name, column)| Field::new(name, column.data_type().clone(), true)).collect();
    let columns = named.into_iter().map(|(_, column)| column).collect();
    StructArray::try_new_with_length(fields, columns, array.nulls().cloned(), array.len())
}
