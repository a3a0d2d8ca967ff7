//! Compares two records, and reports the parts in which they differ.

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, RecordBatch};
use strandline_common::ids::{Offset, Timestamp};

use super::{DiffOptions, Difference};
use crate::json;

/// The column indexes in a scan's default schema.
const PARTITION: usize = 0;
pub(super) const OFFSET: usize = 1;
const TIMESTAMP: usize = 2;
const KEY: usize = 3;
const VALUE: usize = 4;
const HEADERS: usize = 5;
/// The prefix that marks a part name as a header.
const HEADER: &str = "header:";

/// A record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) partition: i32,
    pub(super) offset: Offset,
    timestamp: Option<Timestamp>,
    pub(super) key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

fn bytes(column: &dyn Array, row: usize) -> Option<Vec<u8>> {
    let large = || column.as_binary_opt::<i64>().map(|column| column.value(row));
    let small = || column.as_binary_opt::<i32>().map(|column| column.value(row));
    let view = || column.as_binary_view_opt().map(|column| column.value(row));
    if column.is_valid(row) { large().or_else(small).or_else(view).map(<[u8]>::to_vec) } else { None }
}

/// Formats bytes as text. Invalid UTF-8 is escaped, so that different bytes look different.
fn text(bytes: Option<&Vec<u8>>) -> String {
    bytes.map_or("null".to_owned(), |bytes| {
        std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
    })
}

impl Record {
    /// Reads one row of a scan batch.
    pub(super) fn from_row(batch: &RecordBatch, row: usize) -> Record {
        let times = batch.column(TIMESTAMP);
        let headers = batch.column(HEADERS).as_list::<i32>().value(row);
        let names = headers.as_struct().column(0).as_string::<i32>();
        let values = headers.as_struct().column(1);
        Record {
            partition: batch.column(PARTITION).as_primitive::<Int32Type>().value(row),
            offset: batch.column(OFFSET).as_primitive::<Int64Type>().value(row),
            timestamp: times.is_valid(row).then(|| times.as_primitive::<TimestampMillisecondType>().value(row)),
            key: bytes(batch.column(KEY), row),
            value: bytes(batch.column(VALUE), row),
            headers: (0..headers.len()).map(|at| (names.value(at).to_owned(), bytes(values, at))).collect(),
        }
    }

    /// Returns the values of all headers named `name`, or `None` if there are none.
    fn header(&self, name: &str) -> Option<Vec<Option<&Vec<u8>>>> {
        let values = self.headers.iter().filter(|(own, _)| own == name).map(|(_, value)| value.as_ref());
        Some(values.collect::<Vec<_>>()).filter(|values| !values.is_empty())
    }
}

/// A differing part of two records: its name, and its value in each record.
type Part = (String, [Option<String>; 2]);

impl DiffOptions {
    pub(super) fn ignores(&self, name: &str) -> bool {
        self.ignore.iter().any(|ignored| ignored == name)
    }

    fn has_equal_values(&self, ours: &Record, theirs: &Record) -> bool {
        let is_field = |name: &&String| {
            !["timestamp", "offset", "key", "value"].contains(&name.as_str()) && !name.starts_with(HEADER)
        };
        let fields = self.ignore.iter().filter(is_field).map(|name| name.strip_prefix("value.").unwrap_or(name));
        let fields: Vec<json::Field<'_>> = fields.enumerate().collect();
        if ours.value == theirs.value || fields.is_empty() {
            return ours.value == theirs.value;
        }

        let [ours, theirs] = [ours, theirs].map(|record| json::tokens_without(record.value.as_deref()?, &fields));
        ours.is_some() && ours == theirs
    }

    /// Returns the parts in which two records differ, the most important one first.
    fn parts(&self, pair: [&Record; 2]) -> Vec<Part> {
        let [ours, theirs] = pair;
        let mut parts = Vec::new();
        if !self.has_equal_values(ours, theirs) {
            parts.push(("value".to_owned(), pair.map(|record| Some(text(record.value.as_ref())))));
        }
        if ours.key != theirs.key {
            parts.push(("key".to_owned(), pair.map(|record| Some(text(record.key.as_ref())))));
        }

        let [our_names, their_names] = pair.map(|record| {
            let names = record.headers.iter().map(|(name, _)| name.as_str());
            names.filter(|name| !self.ignores(&format!("{HEADER}{name}"))).collect::<Vec<_>>()
        });
        let count_before = parts.len();
        for name in our_names.iter().chain(&their_names).collect::<std::collections::BTreeSet<_>>() {
            if ours.header(name) != theirs.header(name) {
                let joined = |values: Vec<_>| values.into_iter().map(text).collect::<Vec<_>>().join(", ");
                parts.push((format!("{HEADER}{name}"), pair.map(|record| record.header(name).map(joined))));
            }
        }
        // The header order is reported only if no header's values differ.
        if parts.len() == count_before && our_names != their_names {
            parts.push(("header order".to_owned(), [our_names, their_names].map(|names| Some(names.join(", ")))));
        }

        if ours.timestamp != theirs.timestamp {
            parts.push(("timestamp".to_owned(), pair.map(|record| record.timestamp.map(|time| time.to_string()))));
        }

        parts.retain(|(name, _)| !self.ignores(name));
        parts
    }

    /// Returns the difference between two records, either of which may be missing. Returns `None` if they are
    /// considered equal.
    pub(super) fn compare(&self, ours: Option<&Record>, theirs: Option<&Record>) -> Option<Difference> {
        let (name, [here, there]) = match ours.zip(theirs) {
            Some(pair) => {
                let parts = self.parts(pair.into());
                let names = parts.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
                (Some(names), parts.into_iter().next()?.1)
            }
            None => (None, [ours, theirs].map(|record| record.map(|record| text(record.value.as_ref())))),
        };

        let (partition, offset) = ours.or(theirs).map(|record| (record.partition, record.offset)).unzip();
        Some(Difference { what: "record", partition, offset, name, here, there, ..Difference::default() })
    }
}
