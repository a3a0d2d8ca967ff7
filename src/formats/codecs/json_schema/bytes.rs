//! Keeps the strings of JSON out of columns of bytes, unless their own schema says that they are bytes.
//!
//! The decoder of JSON reads each string in such a column as hexadecimal digits. The column may have its type from another
//! version, so a text such as `cafe` is found here first, and the column becomes text.

use std::collections::HashSet;

use arrow_schema::{DataType, FieldRef, Fields};

use crate::budget::OVERFLOW;
use crate::decoded::Decoded;
use strandline_columns::types::{Path, content_of, field_of};
use strandline_json::raw;

/// The columns with bytes in them, each with its index.
pub(crate) struct ByteColumns(Vec<(usize, FieldRef)>);

impl ByteColumns {
    pub(crate) fn of(columns: &Fields) -> ByteColumns {
        let all = columns.iter().cloned().enumerate();
        ByteColumns(all.filter(|(_, column)| has_other_bytes(column.data_type(), &DataType::Null)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks an object whose schema declares the fields `own`.
    ///
    /// # Errors
    /// [`OVERFLOW`] if it has text in columns of bytes, which are added to `overflows`.
    pub(crate) fn check(&self, object: &[u8], own: &Fields, overflows: &mut HashSet<Path>) -> Decoded {
        let (mut members, mut found) = (None, Vec::new());
        for (index, column) in &self.0 {
            let own = own.find(column.name()).map_or(&DataType::Null, |(_, own)| own.data_type());
            if has_other_bytes(column.data_type(), own) {
                let members =
                    members.get_or_insert_with(|| raw::members(strandline_columns::data(object).trim_ascii()));
                for (_, value) in members.iter().flatten().filter(|(name, _)| name == column.name()) {
                    find_text(value, column.data_type(), own, &mut vec![*index], &mut found);
                }
            }
        }
        let checked = if found.is_empty() { Ok(()) } else { Err(OVERFLOW) };
        overflows.extend(found);
        checked
    }
}

/// Returns whether a column has bytes in a place in which the type `own` has none.
fn has_other_bytes(column: &DataType, own: &DataType) -> bool {
    match column {
        DataType::Struct(fields) => {
            fields.iter().any(|field| has_other_bytes(field.data_type(), field_of(own, field.name())))
        }
        DataType::List(_) | DataType::Map(..) => has_other_bytes(content_of(column), content_of(own)),
        column => column.is_binary() && !own.is_binary(),
    }
}

/// Adds the paths of the columns of bytes in which a value has something else.
fn find_text(value: &[u8], column: &DataType, own: &DataType, path: &mut Path, found: &mut Vec<Path>) {
    let mut inner = |index: usize, value: &[u8], column: &DataType, own: &DataType| {
        path.push(index);
        find_text(value, column, own, path, found);
        path.pop();
    };
    match column {
        DataType::Struct(fields) => {
            for (name, value) in raw::members(value).unwrap_or_default() {
                if let Some((index, field)) = fields.find(&name) {
                    inner(index, value, field.data_type(), field_of(own, &name));
                }
            }
        }
        DataType::List(item) => {
            raw::items(value)
                .into_iter()
                .flatten()
                .for_each(|element| inner(0, element, item.data_type(), content_of(own)));
        }
        DataType::Map(..) => {
            let values = raw::members(value).into_iter().flatten();
            values.for_each(|(_, value)| inner(1, value, content_of(column), content_of(own)));
        }
        column if column.is_binary() && !own.is_binary() && value != b"null" && !found.contains(path) => {
            found.push(path.clone());
        }
        _ => {}
    }
}
