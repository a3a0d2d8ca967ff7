//! Writes Arrow record batches to stdout as a human-readable table, JSON, CSV, Arrow or Parquet.
//!
//! In the text formats, bytes are shown as text, with replacement characters for invalid UTF-8. Timestamps are in UTC,
//! with milliseconds. All text formats are derived from the JSON of a row, so that nested values look the same
//! everywhere.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{Array, ArrayRef, ListArray, RecordBatch, StringArray, StructArray};
use arrow_cast::cast;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, DataType, Field, Fields, SchemaRef, TimeUnit};
use serde_json::Value;

use super::Failure;
use super::output::Output;
use super::parquet;
use super::scan::Format;
use super::table::Table;
use strandline_columns::encoder::ObjectEncoder;
use strandline_common::datetime;
use strandline_common::text::escape_controls;
use strandline_json::write::Style;
use strandline_load::render;

/// Maximum number of characters in a table cell.
const MAX_CELL_CHARS: usize = 60;
/// The standard record columns. A table with only these columns gets uppercase headings, like the other commands'
/// tables.
const RECORD_COLUMNS: [&str; 6] = ["partition", "offset", "timestamp", "key", "value", "headers"];

/// Writes record batches in one of the output formats.
pub(super) struct RowWriter {
    format: Format,
    schema: SchemaRef,
    /// Buffered rows for the table format, which is written at the end.
    table: Table,
    /// Maximum number of rows in a table; `None` for no limit.
    max_rows: Option<u64>,
    rows: u64,
    stream: Option<StreamWriter<Vec<u8>>>,
    parquet: Option<parquet::Writer>,
}

impl RowWriter {
    /// Creates a writer for rows of this schema.
    pub(super) fn new(format: Format, schema: &SchemaRef, max_rows: Option<u64>) -> RowWriter {
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let is_record = names.iter().all(|name| RECORD_COLUMNS.contains(name));
        let table = if is_record { Table::new(&names) } else { Table::verbatim(&names) };
        RowWriter { format, schema: schema.clone(), table, max_rows, rows: 0, stream: None, parquet: None }
    }

    /// Writes the rows of a `RecordBatch`.
    pub(super) fn write(&mut self, output: &mut Output, batch: &RecordBatch) -> Result<(), Failure> {
        match self.format {
            Format::Arrow => {
                let stream = self.stream()?;
                stream.write(batch)?;
                return output.bytes(&std::mem::take(stream.get_mut()));
            }
            Format::Parquet => {
                let mut file = self.parquet.take().map_or_else(|| parquet::Writer::new(&self.schema), Ok)?;
                output.bytes(&file.write(batch)?)?;
                self.parquet = Some(file);
            }
            Format::Json => output.bytes(&to_json_lines(batch)?)?,
            Format::Csv => {
                if self.rows == 0 {
                    self.write_names(output)?;
                }
                output.bytes(render::csv_rows(&to_json_lines(batch)?).as_bytes())?;
            }
            Format::Table => {
                for row in render::parse_rows(&to_json_lines(batch)?) {
                    let values = row.into_iter().map(clip_cell);
                    if self.max_rows.is_none_or(|max_rows| self.rows < max_rows) {
                        self.table.row(values);
                    }
                    self.rows += 1;
                }
                return Ok(());
            }
        }

        self.rows += batch.num_rows() as u64;
        output.flush()
    }

    /// Finishes the output, and returns whether the table was truncated at its row limit.
    pub(super) fn finish(mut self, output: &mut Output) -> Result<bool, Failure> {
        match self.format {
            Format::Arrow => {
                let stream = self.stream()?;
                stream.finish()?;
                output.bytes(&std::mem::take(stream.get_mut()))?;
            }
            Format::Parquet => {
                let file = self.parquet.take().map_or_else(|| parquet::Writer::new(&self.schema), Ok)?;
                output.bytes(&file.finish()?)?;
            }
            Format::Csv if self.rows == 0 => self.write_names(output)?,
            Format::Table => self.table.write_text(output)?,
            Format::Csv | Format::Json => {}
        }
        Ok(self.max_rows.is_some_and(|max_rows| self.rows > max_rows))
    }

    /// Returns the Arrow IPC stream writer, creating it (which writes the schema) on first use.
    fn stream(&mut self) -> Result<&mut StreamWriter<Vec<u8>>, ArrowError> {
        match &mut self.stream {
            Some(stream) => Ok(stream),
            none => Ok(none.insert(StreamWriter::try_new(Vec::new(), &self.schema)?)),
        }
    }

    fn write_names(&self, output: &mut Output) -> Result<(), Failure> {
        let names: Vec<String> = self.schema.fields().iter().map(|field| render::csv_quoted(field.name())).collect();
        output.bytes((names.join(",") + "\n").as_bytes())
    }
}

/// Returns the rows as JSON, one object per line.
fn to_json_lines(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let columns: Vec<ArrayRef> = batch.columns().iter().map(to_readable).collect::<Result<_, _>>()?;
    let fields = batch
        .schema()
        .fields()
        .iter()
        .zip(&columns)
        .map(|(field, column)| readable_type(field, column))
        .collect::<Fields>();
    let objects = ObjectEncoder::new(&fields, &columns, Style::Arrow.into());
    let objects = objects.ok_or_else(|| ArrowError::JsonError("a column type is missing".into()))?;

    let mut lines = Vec::new();
    for row in 0..batch.num_rows() {
        objects.write(row, &mut lines).map_err(ArrowError::JsonError)?;
        lines.push(b'\n');
    }
    Ok(lines)
}

fn readable_type(field: &Arc<Field>, column: &ArrayRef) -> Field {
    field.as_ref().clone().with_data_type(column.data_type().clone())
}

/// Converts binary values and millisecond timestamps to strings, at any nesting depth.
fn to_readable(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    Ok(match column.data_type() {
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => {
            let column = cast(column, &DataType::LargeBinary)?;
            let texts = column.as_binary::<i64>().iter().map(|value| value.map(String::from_utf8_lossy));
            Arc::new(texts.collect::<StringArray>())
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            let moments = column.as_primitive::<TimestampMillisecondType>().iter();
            Arc::new(moments.map(|moment| moment.map(datetime::show)).collect::<StringArray>())
        }
        DataType::Utf8View | DataType::LargeUtf8 => cast(column, &DataType::Utf8)?,
        DataType::Struct(fields) => {
            let parts = column.as_struct();
            let columns: Vec<ArrayRef> = parts.columns().iter().map(to_readable).collect::<Result<_, _>>()?;
            let fields = fields.iter().zip(&columns).map(|(field, column)| readable_type(field, column)).collect();
            Arc::new(StructArray::try_new_with_length(fields, columns, parts.nulls().cloned(), parts.len())?)
        }
        DataType::List(item) => {
            let list = column.as_list::<i32>();
            let values = to_readable(list.values())?;
            let item = Arc::new(readable_type(item, &values));
            Arc::new(ListArray::try_new(item, list.offsets().clone(), values, list.nulls().cloned())?)
        }
        _ => column.clone(),
    })
}

/// Truncates a value to the maximum cell width, and escapes control characters so that it fits on one line.
fn clip_cell(value: Value) -> Value {
    let text = match &value {
        Value::String(text) => text.clone(),
        Value::Array(_) | Value::Object(_) => value.to_string(),
        _ => return value,
    };
    let shown = match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => escape_controls(&text[..end], &[]) + "…",
        None => escape_controls(&text, &[]),
    };
    Value::String(shown)
}

#[cfg(test)]
mod tests {
    use arrow_array::{BinaryViewArray, Float64Array, Int32Array, TimestampMillisecondArray};

    use super::*;
    use crate::output::tests::Shared;

    fn batch() -> RecordBatch {
        let headers = StructArray::from(vec![
            (Arc::new(Field::new("key", DataType::Utf8, false)), Arc::new(StringArray::from(vec!["a"])) as ArrayRef),
            (
                Arc::new(Field::new("value", DataType::Binary, true)),
                cast(&StringArray::from(vec!["é"]), &DataType::Binary).unwrap(),
            ),
        ]);
        let item = Arc::new(Field::new("item", headers.data_type().clone(), false));
        let offsets = arrow_buffer::OffsetBuffer::new(vec![0, 1, 1].into());
        RecordBatch::try_from_iter([
            ("partition", Arc::new(Int32Array::from(vec![0, 11])) as ArrayRef),
            ("at", Arc::new(TimestampMillisecondArray::from(vec![1_357_017_300_250, 0]).with_timezone("UTC"))),
            ("value", Arc::new(BinaryViewArray::from(vec![Some(&b"a \"long\",\nvalue \xff"[..]), None]))),
            ("mean", Arc::new(Float64Array::from(vec![Some(2.5), None]))),
            ("headers", Arc::new(ListArray::try_new(item, offsets, Arc::new(headers), None).unwrap())),
        ])
        .unwrap()
    }

    fn written(format: Format) -> (Vec<u8>, bool) {
        let shared = Shared::default();
        let batch = batch();
        let mut output = Output::to(shared.clone());
        let mut rows = RowWriter::new(format, &batch.schema(), Some(1));
        rows.write(&mut output, &batch).unwrap();
        let more = rows.finish(&mut output).unwrap();
        output.flush().unwrap();
        (shared.taken(), more)
    }

    fn text(format: Format) -> String {
        String::from_utf8(written(format).0).unwrap()
    }

    #[test]
    fn json_output_has_an_object_per_row() {
        insta::assert_snapshot!(text(Format::Json), @r#"
        {"partition":0,"at":"2013-01-01T05:15:00.250Z","value":"a \"long\",\nvalue �","mean":2.5,"headers":[{"key":"a","value":"é"}]}
        {"partition":11,"at":"1970-01-01T00:00:00.000Z","value":null,"mean":null,"headers":[]}
        "#);
    }

    fn cells_of(column: ArrayRef) -> Vec<String> {
        let lines = to_json_lines(&RecordBatch::try_from_iter([("x", column)]).unwrap()).unwrap();
        render::parse_rows(&lines).flatten().map(|cell| render::cell_text(&cell)).collect()
    }

    #[test]
    fn cells_keep_full_numeric_precision() {
        let doubles: Vec<f64> = (1..1000).map(|exponent| 1.7f64.powi(exponent - 500)).collect();
        let expected: Vec<String> = doubles.iter().map(|value| Value::from(*value).to_string()).collect();
        assert_eq!(cells_of(Arc::new(Float64Array::from(doubles))), expected);
        let texts = ["1.5", "-12345678901234567890.25"];
        let decimals = cast(&StringArray::from(texts.to_vec()), &DataType::Decimal128(38, 2)).unwrap();
        assert_eq!(cells_of(decimals.clone()), texts);
        let inner = StructArray::try_from(vec![("a", decimals)]).unwrap();
        assert_eq!(cells_of(Arc::new(inner)), texts.map(|text| format!("{{\"a\":{text}}}")));
    }

    #[test]
    fn empty_struct_is_rendered_as_an_empty_object() {
        assert_eq!(cells_of(Arc::new(StructArray::new_empty_fields(1, None))), ["{}"]);
    }

    #[test]
    fn csv_output_quotes_cells_with_special_characters() {
        insta::assert_snapshot!(text(Format::Csv), @r#"
        partition,at,value,mean,headers
        0,2013-01-01T05:15:00.250Z,"a ""long"",
        value �",2.5,"[{""key"":""a"",""value"":""é""}]"
        11,1970-01-01T00:00:00.000Z,,,[]
        "#);
    }

    #[test]
    fn a_table_has_one_line_per_row_and_reports_its_limit() {
        assert!(written(Format::Table).1);
        insta::assert_snapshot!(text(Format::Table), @r#"
        partition  at                        value               mean  headers
                0  2013-01-01T05:15:00.250Z  a "long",\nvalue �   2.5  [{"key":"a","value":"é"}]
        "#);
        let Value::String(shown) = clip_cell(Value::String("x".repeat(200))) else { panic!("a text stays one") };
        assert_eq!(shown.chars().count(), MAX_CELL_CHARS + 1);
    }

    #[test]
    fn an_arrow_file_is_read_back_unchanged() {
        let (bytes, _) = written(Format::Arrow);
        let mut reader = arrow_ipc::reader::StreamReader::try_new(&bytes[..], None).unwrap();
        assert_eq!(reader.next().unwrap().unwrap(), batch());
        assert!(reader.next().is_none());
    }

    #[test]
    fn csv_without_rows_has_a_header() {
        let shared = Shared::default();
        let schema = batch().schema();
        let mut output = Output::to(shared.clone());
        RowWriter::new(Format::Csv, &schema, None).finish(&mut output).unwrap();
        output.flush().unwrap();
        assert_eq!(shared.taken(), b"partition,at,value,mean,headers\n");
    }
}
