//! Reads the schemas of a registry from its topic.

use std::sync::Arc;

use arrow_array::Array;
use arrow_array::cast::AsArray;
use strandline_registry::{Image, Record};

use super::catalog::{Form, ValueSchemas};
use crate::ScanError;
use crate::scan::{Scan, ScanOptions};
use crate::schema::{Column, Shape};
use crate::source::SharedSource;

impl ValueSchemas {
    /// Creates it for the schemas in `_schemas`, the topic of a registry.
    ///
    /// # Errors
    /// The errors of a scan.
    pub fn of_topic(source: SharedSource, form: Form) -> Result<Arc<ValueSchemas>, ScanError> {
        let columns = [Column::Key, Column::Value].map(|column| (column.name().to_owned(), column)).into();
        let shape = Shape { columns, ..Shape::default() };
        let mut image = Image::default();
        let mut reader = Scan::new(source, ScanOptions { shape, ..ScanOptions::default() })?.reader();
        while let Some(batch) = reader.next_batch()? {
            let (keys, values) = (batch.column(0).as_binary_view(), batch.column(1).as_binary_view());
            for row in (0..batch.num_rows()).filter(|row| keys.is_valid(*row)) {
                let value = values.is_valid(row).then(|| values.value(row));
                // A damaged record is that of one schema, which is then missing.
                if let Ok(Some(record)) = Record::decode(keys.value(row), value) {
                    image.replay(record);
                }
            }
        }
        Ok(ValueSchemas::of_image(image, form))
    }
}
