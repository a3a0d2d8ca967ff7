//! Record timestamps for `load --timestamp`, and the warning for records that have already expired.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, Int64Array, RecordBatch, RecordBatchIterator, RecordBatchReader, TimestampMillisecondArray,
    make_array,
};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, Field, Schema, TimeUnit};
use clap::ValueEnum;
use strandline_admin::Admin;
use strandline_common::datetime;
use strandline_common::ids::Timestamp;
use strandline_json::raw;

/// The name of the appended column. The NUL byte keeps it from colliding with a real column.
pub(super) const COLUMN: &str = "timestamp\0";

/// The unit of a number since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum EpochUnit {
    S,
    Ms,
    Us,
    Ns,
}

impl EpochUnit {
    /// Converts a number in this unit to milliseconds. Returns `None` for other text.
    fn to_millis(self, number: &str) -> Option<Timestamp> {
        let nanos_per_unit = match self {
            EpochUnit::S => 1_000_000_000,
            EpochUnit::Ms => 1_000_000,
            EpochUnit::Us => 1_000,
            EpochUnit::Ns => 1,
        };
        let nanos = match number.parse::<i64>() {
            Ok(whole) => i128::from(whole) * nanos_per_unit,
            Err(_) => {
                let fractional = number.parse::<f64>().ok().filter(|number| number.abs() < i64::MAX as f64)?;
                // A double resolves about a microsecond, so 0.123 s must not become 122 ms.
                (fractional * nanos_per_unit as f64 / 1_000.0).round() as i128 * 1_000
            }
        };
        nanos.div_euclid(1_000_000).try_into().ok()
    }
}

/// Where the rows of a file store their record timestamps.
#[derive(Debug, Clone)]
pub(super) struct TimestampSource {
    /// A column's name, or the dotted path of a nested field.
    pub(super) path: String,
    pub(super) unit: Option<EpochUnit>,
}

impl TimestampSource {
    /// Returns the field of the appended column. Without a unit, it has plain integers, so that the producer rejects those
    /// that do not look like milliseconds.
    pub(super) fn field(&self) -> Field {
        let data_type =
            if self.unit.is_some() { DataType::Timestamp(TimeUnit::Millisecond, None) } else { DataType::Int64 };
        Field::new(COLUMN, data_type, true)
    }

    /// Appends the timestamp column to a batch of keys and JSON values. It is null where the field is missing or empty.
    pub(super) fn append_from_json(&self, batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let values = batch.column(1).as_string::<i64>().iter();
        let texts = values.map(|value| {
            let json = json_field(value?.as_bytes(), &self.path)?;
            Some(raw::string(json).unwrap_or_else(|| String::from_utf8_lossy(json)))
        });
        self.append(batch, texts)
    }

    /// Returns whether a table's own column can be the timestamp column, without conversion.
    pub(super) fn is_plain_column_of(&self, schema: &Schema) -> bool {
        self.unit.is_none() && (schema.index_of(&self.path).is_ok() || !self.path.contains('.'))
    }

    /// Appends the timestamp column to each batch of a table.
    pub(super) fn append_to_table(self, reader: Box<dyn RecordBatchReader>) -> Box<dyn RecordBatchReader> {
        let schema = reader.schema();
        let fields: Vec<_> = schema.fields().iter().cloned().chain([Arc::new(self.field())]).collect();
        let batches = reader.map(move |batch| {
            let batch = batch?;
            let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
            let Some(mut column) = arrow_field(&names, batch.columns(), &self.path) else {
                return Err(ArrowError::ParseError(format!("--timestamp: the file has no column {:?}", self.path)));
            };
            // Arrow is built without the time zone database, and the stored numbers are UTC in any zone.
            if let DataType::Timestamp(unit, Some(_)) = column.data_type() {
                let without_zone = column.to_data().into_builder().data_type(DataType::Timestamp(*unit, None));
                column = make_array(without_zone.build()?);
            }
            self.append(&batch, cast(&column, &DataType::LargeUtf8)?.as_string::<i64>().iter())
        });
        Box::new(RecordBatchIterator::new(batches, Arc::new(Schema::new(fields))))
    }

    fn append(
        &self,
        batch: &RecordBatch,
        texts: impl Iterator<Item = Option<impl AsRef<str>>>,
    ) -> Result<RecordBatch, ArrowError> {
        let millis = texts.map(|text| text.map_or(Ok(None), |text| self.parse(text.as_ref())));
        let millis = millis.collect::<Result<Int64Array, _>>()?;
        let timestamps: ArrayRef = if self.unit.is_some() {
            Arc::new(TimestampMillisecondArray::new(millis.values().clone(), millis.nulls().cloned()))
        } else {
            Arc::new(millis)
        };
        let columns = batch.columns().iter().cloned().chain([timestamps]);
        RecordBatch::try_from_iter(columns.map(|column| ("", column)))
    }

    fn parse(&self, text: &str) -> Result<Option<Timestamp>, ArrowError> {
        if text.is_empty() {
            return Ok(None);
        }
        let in_unit = self.unit.and_then(|unit| unit.to_millis(text));
        let millis = in_unit.or_else(|| Some(datetime::parse_micros(text)?.div_euclid(1_000)));
        millis.map(Some).ok_or_else(|| {
            ArrowError::ParseError(format!(
                "--timestamp: column {:?} contains {text:?}: expected ISO 8601, or milliseconds since 1970. For another \
                 unit, pass --timestamp-unit",
                self.path
            ))
        })
    }
}

/// Returns a field of a JSON object. A name that contains a dot takes precedence over a nested field.
fn json_field<'a>(object: &'a [u8], path: &str) -> Option<&'a [u8]> {
    let members = raw::members(object)?;
    raw::get(&members, path).or_else(|| {
        let (parent, rest) = path.split_once('.')?;
        json_field(raw::get(&members, parent)?, rest)
    })
}

/// Like [`json_field`], for the columns of a batch or a struct.
fn arrow_field(names: &[&str], columns: &[ArrayRef], path: &str) -> Option<ArrayRef> {
    let column = |name: &str| Some(&columns[names.iter().position(|known| *known == name)?]);
    column(path).cloned().or_else(|| {
        let (parent, rest) = path.split_once('.')?;
        let parent = column(parent)?.as_struct_opt()?;
        // Flattening applies the struct's own nulls to its fields.
        arrow_field(&parent.column_names(), &parent.flatten().1, rest)
    })
}

/// Warns if a record with this timestamp is already past the topic's retention period.
pub(super) async fn warn_if_expired(admin: &Admin, topic: &str, timestamp: Timestamp) {
    let retention = admin.topic_retention(topic).await;
    let max_age = retention.map_or(i64::MAX, |retention| retention.max_age_ms);
    let age = admin.network().connector().clock.now().saturating_sub(timestamp);
    if age > max_age {
        eprintln!(
            "strandline: a record for topic {topic} is dated {}, so retention may delete it within minutes. To keep \
             such records, run: strandline topics alter {topic} --config retention.ms=-1",
            datetime::show(timestamp)
        );
    }
}
