//! Encodes the rows of Arrow columns with a declared or inferred schema.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, StructArray};
use arrow_schema::{ArrowError, DataType, Field, Fields};
use parking_lot::Mutex;

use super::cells::Cells;
use super::types::{Record, Type};
use super::view::View;
use super::{DeclaredSchema, FieldWarnings, TypeCoercion, described, write};
use crate::ValueMismatch;
use crate::decoded::VALUE;
use crate::write_cells::{recast, widest};

#[derive(Debug)]
struct SourceColumn {
    /// The column's index in the table.
    index: usize,
    cast_to: DataType,
}

/// A plan for encoding rows as keys or values with a schema.
#[derive(Debug)]
pub struct DeclaredRows {
    declared: Arc<DeclaredSchema>,
    columns: Vec<SourceColumn>,
    /// The view of the single column if `is_single_column` is set, otherwise the view of a struct of all columns.
    view: View,
    is_single_column: bool,
    /// With `is_single_column`, whether a null cell is encoded with the schema instead of producing a null record
    /// value.
    writes_null: bool,
    warnings: Mutex<FieldWarnings>,
}

impl DeclaredRows {
    /// Creates a plan for `columns`, each paired with its index in the table. With `is_whole_value`, the single column
    /// is the whole value, unless the schema is a record that has a field with the column's name.
    pub fn new(declared: Arc<DeclaredSchema>, columns: &[(usize, &Field)], is_whole_value: bool) -> DeclaredRows {
        let is_field = |column: &Field| declared.fields().is_some_and(|names| names.contains(column.name()));
        let (whole, is_single_column) = match columns {
            [(_, only)] if is_whole_value && !is_field(only) => (Field::clone(only), true),
            _ => {
                let fields: Fields = columns.iter().map(|(_, field)| Field::clone(field)).collect();
                (Field::new(VALUE, DataType::Struct(fields), false), false)
            }
        };
        let view = View::for_field(&whole, declared.is_json());
        DeclaredRows::from_view(declared, columns, view, is_single_column)
    }

    /// Creates a plan from an existing view: of the single column if `is_single_column` is set, otherwise of a struct
    /// of all columns.
    pub(crate) fn from_view(
        declared: Arc<DeclaredSchema>,
        columns: &[(usize, &Field)],
        view: View,
        is_single_column: bool,
    ) -> DeclaredRows {
        let columns = columns
            .iter()
            .map(|(index, field)| SourceColumn { index: *index, cast_to: widest(field.data_type()) })
            .collect();
        DeclaredRows { declared, columns, view, is_single_column, writes_null: false, warnings: Mutex::default() }
    }

    /// Sets whether a null in a single-column value is encoded with the schema.
    pub(crate) fn writing_null(self, writes_null: bool) -> DeclaredRows {
        DeclaredRows { writes_null, ..self }
    }

    /// Returns warnings about values that were encoded but may have been misinterpreted.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.view.warnings(VALUE);
        warnings.extend(self.warnings.lock().values().cloned());
        warnings.sort_unstable();
        warnings.dedup();
        warnings
    }

    /// Casts the plan's columns from `batch` and combines them into one array for [`DeclaredRows::writer`].
    ///
    /// # Errors
    /// Fails if the batch's columns differ from the columns that the plan was created for.
    pub fn prepared(&self, batch: &RecordBatch) -> Result<ArrayRef, ArrowError> {
        let cast = self.columns.iter().map(|column| recast(batch.column(column.index), &column.cast_to));
        let columns: Vec<ArrayRef> = cast.collect::<Result<_, _>>()?;
        if let ([only], true) = (&columns[..], self.is_single_column) {
            return Ok(only.clone());
        }
        let fields = columns.iter().map(|column| Field::new("", column.data_type().clone(), true)).collect();
        Ok(Arc::new(StructArray::try_new_with_length(fields, columns, None, batch.num_rows())?))
    }

    /// Returns a writer for an array from [`prepared`](DeclaredRows::prepared).
    pub fn writer<'a>(&'a self, prepared: &'a ArrayRef) -> RowWriter<'a> {
        let cells = Cells::new(&self.view, prepared);
        let types = &self.declared.types;
        let field_order = match (&types.nodes[types.root].kind, cells.fields()) {
            (Type::Record(record), Some(columns)) if !self.declared.is_json() => {
                columns_by_field(record, columns).map(|column_indexes| FieldOrder { record, column_indexes })
            }
            _ => None,
        };
        RowWriter { rows: self, cells, field_order, out: Vec::new() }
    }
}

/// Maps each record field to its column index, for the fast path. Returns `None` if a column has no field, shares a
/// field with another column, or belongs to a `oneof`.
fn columns_by_field(record: &Record, columns: &[(&str, Cells<'_>)]) -> Option<Vec<Option<usize>>> {
    let mut order = vec![None; record.fields.len()];
    for (index, (name, _)) in columns.iter().enumerate() {
        let field_index = *record.by_name.get(*name)?;
        let is_duplicate = order[field_index].replace(index).is_some();
        if is_duplicate || record.fields[field_index].oneof.is_some() {
            return None;
        }
    }
    Some(order)
}

/// A record whose fields were matched to the columns in advance.
struct FieldOrder<'a> {
    record: &'a Record,
    /// The column of each field, if it has one.
    column_indexes: Vec<Option<usize>>,
}

/// Writes the rows of one batch.
pub struct RowWriter<'a> {
    rows: &'a DeclaredRows,
    cells: Cells<'a>,
    /// Enables the fast path. If `None`, fields are matched by name in every row.
    field_order: Option<FieldOrder<'a>>,
    out: Vec<u8>,
}

impl RowWriter<'_> {
    /// Encodes a row. Returns `None` for a null record value.
    ///
    /// # Errors
    /// Returns a message that names the mismatched field, its value and its type.
    pub fn write(&mut self, row: usize) -> Result<Option<&[u8]>, ValueMismatch> {
        let DeclaredRows { declared, is_single_column, writes_null, warnings, .. } = self.rows;
        if *is_single_column && !writes_null && self.cells.is_null(row) {
            return Ok(None);
        }

        let out = &mut self.out;
        out.clear();
        out.extend_from_slice(declared.prefix());

        let mut row_warnings = FieldWarnings::new();
        match (&self.field_order, self.cells.fields()) {
            (Some(FieldOrder { record, column_indexes }), Some(columns)) => {
                let cells = column_indexes.iter().map(|index| index.map(|index| &columns[index].1));
                write::write_row(declared, record, cells, row, out, &mut row_warnings).map_err(described)?;
            }
            _ => self.cells.cell(row, |datum| declared.write(datum, TypeCoercion::Lossless, out, &mut row_warnings))?,
        }

        if !row_warnings.is_empty() {
            let mut all_warnings = warnings.lock();
            for (field, warning) in row_warnings {
                all_warnings.entry(field).or_insert(warning);
            }
        }
        Ok(Some(&self.out))
    }
}
