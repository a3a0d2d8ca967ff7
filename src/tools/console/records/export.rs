//! `/api/topics/{name}/export`: downloads all records that match a search, oldest first.
//!
//! The file is streamed while the topic is read, so its size is not limited. It contains the records that exist when
//! the export reaches their partition. CSV has the columns partition, offset, timestamp, key, value and headers. JSON
//! Lines has one object per record. Binary data is written as `base64:...` in CSV, and as `{"base64": "..."}` in JSON.
//!
//! Spreadsheets evaluate a cell that starts with `=` as a formula. To prevent CSV injection, such cells are prefixed
//! with an apostrophe.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Deserialize;
use serde_json::{Value, json};
use strandline_common::datetime;
use strandline_network::metadata::CachedTopicMetadata;

use super::cursor::Cursor;
use super::filter::Filter;
use super::plan::Plan;
use super::reader::Reader;
use super::record::{Data, Record, TruncationLimits, decode};
use super::{Search, Start};
use crate::answer::{Params, Problem, content_disposition};
use crate::{Console, topics};

/// The number of records per chunk of the response.
const ROWS: usize = 500;
/// Limits that truncate nothing.
const UNTRUNCATED: TruncationLimits = TruncationLimits { bytes: usize::MAX, headers: usize::MAX, is_readable: false };
const HEADINGS: &str = "partition,offset,timestamp,key,value,headers\n";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Csv,
    #[default]
    Jsonl,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Selection {
    #[serde(default)]
    format: Format,
    /// Whether to decode keys and values that have a schema into JSON.
    #[serde(default)]
    decoded: bool,
}

/// An export in progress.
struct Export {
    console: Arc<Console>,
    topic: Arc<CachedTopicMetadata>,
    search: Search,
    format: Format,
    is_decoded: bool,
    reader: Reader,
    /// The first partition of the next group.
    next_group_start: Option<i32>,
}

/// Handles `GET /api/topics/{name}/export`.
pub(crate) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(mut search): Params<Search>,
    Params(Selection { format, decoded: is_decoded }): Params<Selection>,
) -> Result<Response, Problem> {
    let topic = topics::find(&console, &name).await?;
    // An export is not paginated, and runs from the oldest record to the newest.
    search.next = None;
    if search.start == Start::Newest {
        search.start = Start::Beginning;
    }
    // An empty search string matches everything, but makes the plan read all partitions group by group, as for a
    // filter.
    search.text.get_or_insert_default();

    let GroupReader { reader, next_group_start } = Export::reader(&console, &topic, &search).await?;
    let export = Export { console, topic, search, format, is_decoded, reader, next_group_start };

    let (content_type, extension, headings) = match format {
        Format::Csv => ("text/csv; charset=utf-8", "csv", HEADINGS),
        Format::Jsonl => ("application/x-ndjson", "jsonl", ""),
    };
    let disposition = content_disposition(&format!("{name}.{extension}"));

    let lines = stream::try_unfold(export, |mut export| async move {
        let next = export.next().await.map_err(|problem| std::io::Error::other(format!("{problem:?}")))?;
        Ok::<_, std::io::Error>(next.map(|lines| (lines, export)))
    });
    let headings = stream::iter([Ok(Bytes::from_static(headings.as_bytes()))]);
    let body = Body::from_stream(futures_util::StreamExt::chain(headings, lines));
    Ok(([(CONTENT_TYPE, content_type.to_owned()), (CONTENT_DISPOSITION, disposition)], body).into_response())
}

/// A reader for one group of partitions.
struct GroupReader {
    reader: Reader,
    /// The first partition of the next group, if there is one.
    next_group_start: Option<i32>,
}

impl Export {
    async fn reader(console: &Console, topic: &CachedTopicMetadata, search: &Search) -> Result<GroupReader, Problem> {
        let plan = Plan::new(console, topic, search).await?;
        if let Some(partition) = plan.unavailable.first() {
            let message =
                format!("the leader of {}-{partition} is not responding: the export would be incomplete", topic.name);
            return Err(Problem::failed(message));
        }

        let filter = Filter::new(search, &topic.name, console.catalog())?;
        let reader = Reader::new(console, topic, plan.order, filter, UNTRUNCATED, plan.scans);
        Ok(GroupReader { reader, next_group_start: plan.next_group_start })
    }

    /// Returns the next chunk of lines, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        loop {
            let mut records = self.reader.read(ROWS, Duration::MAX).await?;
            if self.is_decoded
                && let Some(registry) = &self.console.options.registry
            {
                decode(&mut records, &self.topic.name, registry, UNTRUNCATED).await;
            }
            if !records.is_empty() {
                return Ok(Some(self.format.lines(&records)));
            }

            // Partitions are read in groups. This group is exhausted, so continue with the next one, if any.
            let Some(next_group) = self.next_group_start else { return Ok(None) };
            self.search.next = Some(Cursor { positions: Vec::new(), next_group_start: Some(next_group) }.to_string());
            let group = Export::reader(&self.console, &self.topic, &self.search).await?;
            self.reader = group.reader;
            self.next_group_start = group.next_group_start;
        }
    }
}

impl Format {
    fn lines(self, records: &[Record]) -> Bytes {
        match self {
            Format::Csv => csv_lines(records),
            Format::Jsonl => records.iter().map(json_line).collect::<String>().into(),
        }
    }
}

/// Returns one CSV row per record.
fn csv_lines(records: &[Record]) -> Bytes {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for record in records {
        let cells = [
            record.partition.to_string(),
            record.offset.to_string(),
            datetime::show(record.timestamp),
            cell(record.key.as_ref()),
            cell(record.value.as_ref()),
            if record.headers.is_empty() { String::new() } else { headers(record).to_string() },
        ];
        // Writing to memory cannot fail, and all rows have the same number of cells.
        let _ = writer.write_record(cells);
    }
    writer.into_inner().unwrap_or_default().into()
}

/// Returns a record as one line of JSON.
fn json_line(record: &Record) -> String {
    let line = json!({
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": value(record.key.as_ref()),
        "value": value(record.value.as_ref()),
        "headers": headers(record),
    });
    format!("{line}\n")
}

fn headers(record: &Record) -> Value {
    record.headers.iter().map(|(key, data)| json!([value(Some(key)), value(data.as_ref())])).collect()
}

fn value(data: Option<&Data>) -> Value {
    match data {
        None => Value::Null,
        Some(Data { text: Some(text), .. }) => text.as_str().into(),
        Some(Data { base64, .. }) => json!({"base64": base64}),
    }
}

fn cell(data: Option<&Data>) -> String {
    match data {
        None => String::new(),
        Some(Data { text: Some(text), .. }) if is_formula(text) => format!("'{text}"),
        Some(Data { text: Some(text), .. }) => text.clone(),
        Some(Data { base64, .. }) => format!("base64:{}", base64.as_deref().unwrap_or_default()),
    }
}

/// Returns whether a spreadsheet would evaluate this cell as a formula.
fn is_formula(text: &str) -> bool {
    text.starts_with(['=', '+', '-', '@', '\t', '\r']) && text.parse::<f64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_escape_spreadsheet_formulas() {
        let shown = |text: &str| cell(Some(&Data::new(text.as_bytes(), usize::MAX)));
        for text in ["=1+1", "+cmd", "-a", "@SUM(A1)", "\t=1"] {
            assert_eq!(shown(text), format!("'{text}"));
        }
        for text in ["-5", "+3.2", "a=1", ""] {
            assert_eq!(shown(text), text);
        }
    }

    #[test]
    fn records_serialize_as_csv_and_json_lines() {
        let data = |bytes: &[u8]| Data::new(bytes, usize::MAX);
        let record = Record {
            partition: 1,
            offset: 7,
            timestamp: 1_357_017_300_000,
            key: Some(data(b"\xff")),
            value: Some(data(b"a,\"b\"\n")),
            headers: vec![(data(b"h"), None)],
            schema: None,
            key_schema: None,
            problem: None,
            encoded: None,
            encoded_key: None,
        };
        let lines = |format: Format| String::from_utf8(format.lines(std::slice::from_ref(&record)).to_vec()).unwrap();
        let csv = "1,7,2013-01-01T05:15:00.000Z,base64:/w==,\"a,\"\"b\"\"\n\",\"[[\"\"h\"\",null]]\"\n";
        assert_eq!(lines(Format::Csv), csv);
        let json = r#"{"partition":1,"offset":7,"timestamp":1357017300000,"key":{"base64":"/w=="},"#;
        assert_eq!(lines(Format::Jsonl), format!("{json}\"value\":\"a,\\\"b\\\"\\n\",\"headers\":[[\"h\",null]]}}\n"));
    }
}
