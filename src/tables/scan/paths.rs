//! Columns that select a nested field of the value by a dotted path, such as `meta.at`.
//!
//! At each level, the longest matching field name wins, so a field whose name contains a dot takes precedence.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray};
use arrow_schema::{ArrowError, DataType, Fields};
use arrow_select::nullif::nullif;

/// The path to a nested field of a record's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath {
    /// The index of the top-level field in [`ScanSchema::json`](super::ScanSchema::json).
    pub field: usize,
    /// The names of the nested fields, from outermost to innermost.
    pub names: Vec<String>,
}

impl FieldPath {
    /// Resolves the dotted path `text` against `fields`. The path may have a `value.` prefix.
    pub fn find(fields: &Fields, text: &str) -> Option<FieldPath> {
        FieldPath::resolve_dotted(fields, text)
            .or_else(|| FieldPath::resolve_dotted(fields, text.strip_prefix("value.")?))
    }

    fn resolve_dotted(fields: &Fields, text: &str) -> Option<FieldPath> {
        if let Some((field, _)) = fields.find(text) {
            return Some(FieldPath { field, names: Vec::new() });
        }
        text.rmatch_indices('.').find_map(|(dot, _)| {
            let (field, outer) = fields.find(&text[..dot])?;
            let DataType::Struct(inner) = outer.data_type() else { return None };
            let mut rest = FieldPath::resolve_dotted(inner, &text[dot + 1..])?;
            rest.names.insert(0, inner[rest.field].name().clone());
            Some(FieldPath { field, names: rest.names })
        })
    }

    /// Returns the type of the nested field, given the type of the top-level field.
    pub(super) fn data_type(&self, outer: &DataType) -> Option<DataType> {
        let found = self.names.iter().try_fold(outer, |kind, name| match kind {
            DataType::Struct(fields) => fields.find(name).map(|(_, field)| field.data_type()),
            _ => None,
        });
        found.cloned()
    }

    /// Extracts the nested field from the top-level column `outer`. A value is null if any enclosing struct is null.
    pub(super) fn values(&self, outer: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        self.names.iter().try_fold(outer.clone(), |objects, name| {
            let inner = objects.as_struct_opt().and_then(|objects| objects.column_by_name(name));
            let inner = inner.ok_or_else(|| ArrowError::SchemaError(format!("the objects have no field {name:?}")))?;
            match objects.nulls() {
                Some(nulls) if !inner.data_type().is_null() => nullif(inner, &BooleanArray::new(!nulls.inner(), None)),
                _ => Ok(inner.clone()),
            }
        })
    }
}
