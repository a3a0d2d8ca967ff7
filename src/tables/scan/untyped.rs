//! Detects values that were read as text because their field was all null during inference, or had mixed types.

use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch};
use arrow_schema::DataType;
use strandline_columns::WITHOUT_STRINGS;

use super::schema::{ScanColumn, ScanSchema};

impl ScanSchema {
    /// Returns a warning for each mixed-type column that is read as text although none of its values are strings.
    pub(super) fn text_warnings(&self) -> impl Iterator<Item = String> {
        self.columns.iter().filter_map(|(name, column)| {
            let ScanColumn::Field(index) = column else { return None };
            self.json.as_ref()?.fields().get(*index)?.metadata().get(WITHOUT_STRINGS)?;
            Some(format!(
                "column {name} has mixed types, so it is read as JSON text, and sending the DataFrame back writes \
                 that text as strings: pass a schema that declares its type"
            ))
        })
    }

    /// Returns the columns of `batch` in which a non-string value, such as a number or a list, may have been read as
    /// text.
    pub(super) fn untyped<'a>(&'a self, batch: &'a RecordBatch) -> impl Iterator<Item = &'a String> {
        self.untyped_with(batch, |text| strandline_json::raw::is_json(text.as_bytes()))
    }

    /// Returns whether `batch` has a value in a field for which inference saw only nulls.
    pub(super) fn has_first_values(&self, batch: &RecordBatch) -> bool {
        self.untyped_with(batch, |_| true).next().is_some()
    }

    /// Returns the columns of `batch` in which a field without a type has a value that `matches`.
    fn untyped_with<'a>(
        &'a self,
        batch: &'a RecordBatch,
        matches: fn(&str) -> bool,
    ) -> impl Iterator<Item = &'a String> {
        self.columns.iter().zip(batch.columns()).filter_map(move |((name, column), array)| {
            let field = self.json.as_ref()?.fields().get(self.field_of(*column)?)?;
            let inferred = match column {
                ScanColumn::Path(index) => self.paths.get(*index)?.data_type(field.data_type())?,
                _ => field.data_type().clone(),
            };
            (self.exposes_untyped_as_text(field) && has_untyped(&inferred, array, matches)).then_some(name)
        })
    }
}

fn has_untyped(inferred: &DataType, array: &dyn Array, matches: fn(&str) -> bool) -> bool {
    match inferred {
        DataType::Null if array.null_count() < array.len() => arrow_cast::cast(array, &DataType::LargeUtf8)
            .is_ok_and(|texts| texts.as_string::<i64>().iter().flatten().any(matches)),
        DataType::List(item) => {
            array.as_list_opt::<i32>().is_some_and(|lists| has_untyped(item.data_type(), lists.values(), matches))
        }
        DataType::Struct(fields) => array.as_struct_opt().is_some_and(|structs| {
            let mut children = fields.iter().zip(structs.columns());
            children.any(|(field, array)| has_untyped(field.data_type(), array, matches))
        }),
        _ => false,
    }
}
