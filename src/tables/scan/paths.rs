//! Columns that are named by a path into the objects of a value, such as `meta.at`.
//!
//! At each level, the field with the longest matching name is taken, so a field whose name has a dot comes first.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray};
use arrow_schema::{ArrowError, DataType, Fields};
use arrow_select::nullif::nullif;

/// The path to a field within the objects of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath {
    /// The outermost field, by its index in [`ScanSchema::json`](super::ScanSchema::json).
    pub field: usize,
    /// The names of the fields within it, from the outside in.
    pub names: Vec<String>,
}

impl FieldPath {
    /// Returns the path that `text` spells in these fields, with or without the prefix `value.`.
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

    /// Returns the type at the end of the path, if the outermost field has the type `outer`.
    pub(super) fn data_type(&self, outer: &DataType) -> Option<DataType> {
        let found = self.names.iter().try_fold(outer, |kind, name| match kind {
            DataType::Struct(fields) => fields.find(name).map(|(_, field)| field.data_type()),
            _ => None,
        });
        found.cloned()
    }

    /// Returns the values at the end of the path. They are null if an object on the way is null.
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
