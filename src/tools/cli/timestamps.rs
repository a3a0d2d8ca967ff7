//! Record timestamps for `load --timestamp`, and the warning for records that have already expired.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::ArrowError;
use strandline_admin::Admin;
use strandline_common::datetime;
use strandline_common::ids::Timestamp;
use strandline_json::raw;

/// Appends a timestamp column to a batch of keys and JSON values. It is null where `field` is missing or empty.
pub(super) fn with_timestamps(batch: &RecordBatch, field: &str) -> Result<RecordBatch, ArrowError> {
    let values = batch.column(1).as_string::<i64>();
    let timestamps = values.iter().map(|value| timestamp_of(value.unwrap_or_default(), field));
    let timestamps: ArrayRef = Arc::new(timestamps.collect::<Result<Int64Array, _>>()?);
    let columns = batch.columns().iter().cloned().chain([timestamps]);
    RecordBatch::try_from_iter(columns.map(|column| ("", column)))
}

fn timestamp_of(object: &str, field: &str) -> Result<Option<Timestamp>, ArrowError> {
    let members = raw::members(object.as_bytes()).unwrap_or_default();
    let Some(json) = raw::get(&members, field) else { return Ok(None) };
    let text = raw::string(json).unwrap_or_else(|| String::from_utf8_lossy(json));
    match datetime::parse_micros(&text) {
        Some(micros) => Ok(Some(micros.div_euclid(1_000))),
        None if text.is_empty() => Ok(None),
        None => Err(ArrowError::ParseError(format!(
            "--timestamp: column {field:?} contains {text:?}: expected ISO 8601, or milliseconds since 1970"
        ))),
    }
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
