//! Default values of a model's fields, used for records whose schema is missing the field.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field};
use strandline_columns::model;

use crate::cells::{Cells, Store};

/// A default value, in one of the types that a model supports.
#[derive(Debug)]
pub(crate) enum Preset {
    Null,
    Bool(bool),
    Int32(i32),
    Int64(i64),
    Float64(f64),
    Decimal(i128),
    Bytes(Vec<u8>),
    List(Vec<Preset>),
    Map(Vec<[Preset; 2]>),
    Struct(Vec<Preset>),
}

impl Preset {
    /// Returns a column's default, or `Null` if it has none.
    pub(crate) fn for_column(column: &Field) -> Preset {
        model::default_cell(column).map_or(Preset::Null, |cell| Preset::from_cell(&cell, 0))
    }

    fn from_cell(cells: &ArrayRef, row: usize) -> Preset {
        use DataType::*;
        match cells.data_type() {
            _ if cells.is_null(row) => Preset::Null,
            Boolean => Preset::Bool(cells.as_boolean().value(row)),
            Date32 => Preset::Int32(cells.to_data().buffer(0)[row]),
            Int64 | Time64(_) | Timestamp(..) | Duration(_) => Preset::Int64(cells.to_data().buffer(0)[row]),
            Float64 => Preset::Float64(cells.to_data().buffer(0)[row]),
            Decimal128(..) => Preset::Decimal(cells.to_data().buffer(0)[row]),
            Utf8 => Preset::Bytes(cells.as_string::<i32>().value(row).into()),
            Binary => Preset::Bytes(cells.as_binary::<i32>().value(row).into()),
            List(_) => {
                let items = cells.as_list::<i32>().value(row);
                Preset::List((0..items.len()).map(|index| Preset::from_cell(&items, index)).collect())
            }
            Map(..) => {
                let entries = cells.as_map().value(row);
                let entry =
                    |index| [Preset::from_cell(entries.column(0), index), Preset::from_cell(entries.column(1), index)];
                Preset::Map((0..entries.len()).map(entry).collect())
            }
            Struct(_) => {
                Preset::Struct(cells.as_struct().columns().iter().map(|child| Preset::from_cell(child, row)).collect())
            }
            _ => Preset::Null,
        }
    }

    /// Appends this default to `cells`.
    pub(crate) fn push(&self, cells: &mut Cells) {
        match (self, &mut cells.store) {
            (Preset::Bool(value), Store::Bool(values)) => values.append(*value),
            (Preset::Int32(value), Store::I32(values)) => values.push(*value),
            (Preset::Int64(value), Store::I64(values)) => values.push(*value),
            (Preset::Float64(value), Store::F64(values)) => values.push(*value),
            (Preset::Decimal(value), Store::I128(values)) => values.push(*value),
            (Preset::Bytes(bytes), Store::Text(run) | Store::Binary(run)) => run.push(bytes),
            (Preset::List(all), Store::List(_, items)) => all.iter().for_each(|item| item.push(items)),
            (Preset::Map(all), Store::Map(_, keys, values)) => {
                for [key, value] in all {
                    key.push(keys);
                    value.push(values);
                }
            }
            (Preset::Struct(all), Store::Struct(fields)) => {
                all.iter().zip(fields).for_each(|(preset, child)| preset.push(child))
            }
            _ => return cells.push_null(),
        }
        // `complete_list` also completes cells that are not lists.
        cells.complete_list();
    }
}
