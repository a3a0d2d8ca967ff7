//! Finds values that became text because their field had no value when the types were inferred.

use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch};
use arrow_schema::DataType;

use super::schema::{Column, Inferred, Shape};

impl Shape {
    /// Returns the columns of a batch in which a number, a list or the like may have become text.
    pub fn untyped<'a>(&'a self, batch: &'a RecordBatch) -> impl Iterator<Item = &'a String> {
        let json = self.json.as_ref().filter(|_| self.inferred != Inferred::No && self.schemas.is_none());
        self.columns.iter().zip(batch.columns()).filter_map(move |((name, column), array)| match column {
            Column::Field(index) => has_untyped(json?.fields().get(*index)?.data_type(), array).then_some(name),
            _ => None,
        })
    }
}

fn has_untyped(inferred: &DataType, array: &dyn Array) -> bool {
    let is_json = |text: &str| strandline_json::raw::is_json(text.as_bytes());
    match inferred {
        DataType::Null => array.as_string_opt::<i32>().is_some_and(|texts| texts.iter().flatten().any(is_json)),
        DataType::List(item) => array.as_list_opt::<i32>().is_some_and(|it| has_untyped(item.data_type(), it.values())),
        DataType::Struct(fields) => array.as_struct_opt().is_some_and(|structs| {
            fields.iter().zip(structs.columns()).any(|(field, array)| has_untyped(field.data_type(), array))
        }),
        _ => false,
    }
}
