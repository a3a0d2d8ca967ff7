//! Keeps JSON strings out of binary columns, unless the value's own schema declares them as bytes.
//!
//! The JSON decoder parses every string in a binary column as hex. The column's type may come from another schema
//! version, so a plain string such as `cafe` is detected here first, and the column is widened to a string column.

use std::collections::HashSet;

use arrow_schema::{DataType, FieldRef, Fields};

use crate::budget::OVERFLOW;
use crate::decoded::Decoded;
use strandline_columns::types::{Path, content_of, field_of};
use strandline_json::raw;

/// The columns that contain a binary type, with their indexes.
pub(crate) struct ByteColumns(Vec<(usize, FieldRef)>);

impl ByteColumns {
    pub(crate) fn from_columns(columns: &Fields) -> ByteColumns {
        let all = columns.iter().cloned().enumerate();
        ByteColumns(all.filter(|(_, column)| has_other_bytes(column.data_type(), &DataType::Null)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks a JSON object whose schema declares the fields `declared`.
    ///
    /// # Errors
    /// Returns [`OVERFLOW`] if the object has non-binary values in binary columns, and adds those columns to
    /// `overflows`.
    pub(crate) fn check(&self, object: &[u8], declared: &Fields, overflows: &mut HashSet<Path>) -> Decoded {
        // Parse the object lazily: it matters only if a binary column is not declared as bytes.
        let mut members = None;
        let mut found = Vec::new();
        for (index, column) in &self.0 {
            let declared = declared.find(column.name()).map_or(&DataType::Null, |(_, declared)| declared.data_type());
            if has_other_bytes(column.data_type(), declared) {
                let members =
                    members.get_or_insert_with(|| raw::members(strandline_columns::data(object).trim_ascii()));
                for (_, value) in members.iter().flatten().filter(|(name, _)| name == column.name()) {
                    find_text(value, column.data_type(), declared, &mut vec![*index], &mut found);
                }
            }
        }

        let checked = if found.is_empty() { Ok(()) } else { Err(OVERFLOW) };
        overflows.extend(found);
        checked
    }
}

/// Returns whether `column` has a binary type at a position where the declared type `own` does not.
fn has_other_bytes(column: &DataType, own: &DataType) -> bool {
    match column {
        DataType::Struct(fields) => {
            fields.iter().any(|field| has_other_bytes(field.data_type(), field_of(own, field.name())))
        }
        DataType::List(_) | DataType::Map(..) => has_other_bytes(content_of(column), content_of(own)),
        column => column.is_binary() && !own.is_binary(),
    }
}

/// Adds to `found` the paths of the binary columns for which `value` contains non-binary data.
fn find_text(value: &[u8], column: &DataType, declared: &DataType, path: &mut Path, found: &mut Vec<Path>) {
    let mut visit_child = |index: usize, value: &[u8], column: &DataType, declared: &DataType| {
        path.push(index);
        find_text(value, column, declared, path, found);
        path.pop();
    };

    match column {
        DataType::Struct(fields) => {
            for (name, value) in raw::members(value).unwrap_or_default() {
                if let Some((index, field)) = fields.find(&name) {
                    visit_child(index, value, field.data_type(), field_of(declared, &name));
                }
            }
        }
        DataType::List(item) => {
            for element in raw::items(value).unwrap_or_default() {
                visit_child(0, element, item.data_type(), content_of(declared));
            }
        }
        DataType::Map(..) => {
            for (_, value) in raw::members(value).unwrap_or_default() {
                visit_child(1, value, content_of(column), content_of(declared));
            }
        }
        column if column.is_binary() && !declared.is_binary() && value != b"null" && !found.contains(path) => {
            found.push(path.clone());
        }
        _ => {}
    }
}
