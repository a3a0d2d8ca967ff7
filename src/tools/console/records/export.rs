//! `/api/topics/{name}/export`: downloads all records that match a search, oldest first.
//!
//! The file is streamed while the topic is read, so its size is not limited. It contains the records that exist when
//! the export begins. CSV has the columns partition, offset, timestamp, key, value and headers. JSON
//! Lines has one object per record. Binary data is written as `base64:...` in CSV, and as `{"base64": "..."}` in JSON.
//!
//! Spreadsheets evaluate a cell that starts with `=` as a formula. To prevent CSV injection, such cells are prefixed
//! with an apostrophe.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Deserialize;
use serde_json::{Value, json};
use strandline_common::datetime;
use strandline_common::ids::Offset;

use super::filter::Filter;
use super::plan::Plan;
use super::reader::{PartitionRange, Reader};
use super::record::{Data, Record, TruncationLimits, decode};
use super::{SEARCH_BUDGET, Search, Start};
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
    /// Export only these offsets: `partition:first:last`, separated by commas.
    ranges: Option<String>,
    /// The id of the topic that `ranges` refers to.
    topic_id: Option<String>,
}

/// An export in progress.
struct Export {
    console: Arc<Console>,
    topic: String,
    format: Format,
    is_decoded: bool,
    reader: Reader,
}

/// Handles `GET /api/topics/{name}/export`.
pub(crate) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(mut search): Params<Search>,
    Params(selection): Params<Selection>,
) -> Result<Response, Problem> {
    let topic = topics::find(&console, &name).await?;
    if selection.topic_id.is_some_and(|id| id != topic.id.to_string()) {
        return Err(Problem::failed(format!("{name} was deleted and recreated, so these records no longer exist")));
    }

    // An export runs from the oldest record to the newest, so only an oldest-first search can begin at a cursor.
    search.back = false;
    if search.start == Start::Newest {
        search.start = Start::Beginning;
        search.next = None;
    }
    let plan = Plan::new(&console, &topic, &search).await?;
    let ranges = match (&selection.ranges, plan.unavailable.first()) {
        (Some(ranges), _) => selected_ranges(ranges, &plan, &name)?,
        (None, Some(partition)) => return Err(unavailable(&name, *partition)),
        (None, None) => plan.ranges,
    };

    let format = selection.format;
    let (content_type, extension, headings) = match format {
        Format::Csv => ("text/csv; charset=utf-8", "csv", HEADINGS),
        Format::Jsonl => ("application/x-ndjson", "jsonl", ""),
    };
    let disposition = content_disposition(&format!("{name}.{extension}"));

    let filter = Filter::new(&search, &name, console.catalog())?;
    let reader = Reader::new(&console, &topic, plan.order, filter, UNTRUNCATED, ranges);
    let mut export = Export { console, topic: name, format, is_decoded: selection.decoded, reader };
    // The first chunk is read before the status is sent, because a later failure can only break the connection.
    let first_lines = export.next().await?.unwrap_or_default();

    let lines = stream::try_unfold(export, |mut export| async move {
        let next = export.next().await.map_err(|problem| std::io::Error::other(format!("{problem:?}")))?;
        Ok::<_, std::io::Error>(next.map(|lines| (lines, export)))
    });
    let beginning = stream::iter([Ok(Bytes::from_static(headings.as_bytes())), Ok(first_lines)]);
    let body = Body::from_stream(futures_util::StreamExt::chain(beginning, lines));
    Ok(([(CONTENT_TYPE, content_type.to_owned()), (CONTENT_DISPOSITION, disposition)], body).into_response())
}

fn unavailable(topic: &str, partition: i32) -> Problem {
    Problem::failed(format!("the leader of {topic}-{partition} is not responding: the export would be incomplete"))
}

/// Parses the `ranges` parameter, and checks that its offsets can still be read.
fn selected_ranges(text: &str, plan: &Plan, topic: &str) -> Result<Vec<PartitionRange>, Problem> {
    let parse = |range: &str| -> Option<(i32, Offset, Offset)> {
        let (partition, offsets) = range.split_once(':')?;
        let (first, last) = offsets.split_once(':')?;
        Some((partition.parse().ok()?, first.parse().ok()?, last.parse().ok()?))
    };

    let mut ranges = Vec::new();
    for range in text.split_terminator(',') {
        let invalid = || Problem::invalid(format!("ranges contains {range:?}: expected partition:first:last"));
        let (partition, first, last) = parse(range).filter(|(_, first, last)| first <= last).ok_or_else(invalid)?;
        let log = plan.ranges.iter().find(|log| log.partition == partition);
        let log = log.ok_or_else(|| unavailable(topic, partition))?;
        if !log.offsets.contains(&first) || !log.offsets.contains(&last) {
            return Err(Problem::failed(format!("{topic}-{partition} no longer contains offsets {first} to {last}")));
        }
        ranges.push(PartitionRange { offsets: first..last + 1, ..log.clone() });
    }
    ranges.sort_by_key(|range| range.partition);
    Ok(ranges)
}

impl Export {
    /// Returns the next chunk of lines, which may be empty, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        if self.reader.remaining_offsets() == 0 {
            return Ok(None);
        }

        let undecodable = |error: &str| Problem::failed(format!("the records cannot be decoded: {error}"));
        let mut records = self.reader.read(ROWS, self.console.now() + SEARCH_BUDGET).await?;
        if let Some(error) = self.reader.filter().registry_failure() {
            return Err(undecodable(error));
        }
        if self.is_decoded {
            decode(&self.console, &mut records, &self.topic, UNTRUNCATED).await.map_err(|error| undecodable(&error))?;
        }
        Ok(Some(self.format.lines(&records)))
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
