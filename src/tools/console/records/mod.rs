//! `/api/topics/{name}/records`: returns a topic's newest records, or records starting at an offset or time, optionally
//! filtered.
//!
//! | file | contents |
//! |---|---|
//! | `plan` | choosing the partitions and offset ranges to read |
//! | `cursor` | the pagination cursor |
//! | `reader` | merging several partitions by timestamp |
//! | `filter` | matching records by key and substring |
//! | `record` | a record's JSON representation |
//! | `one`, `export` | fetching a single record; downloading all matching records |
//!
//! Records of open and aborted transactions are omitted, as with `isolation.level=read_committed`. A response
//! reports everything that it skipped.

mod cursor;
pub(super) mod export;
mod filter;
pub(super) mod one;
mod plan;
mod reader;
mod record;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};

use super::answer::{Params, Problem};
use super::{Console, topics};
use plan::Plan;
use reader::{Order, Reader, ScanCounts};
use record::{Record, TruncationLimits};

/// The default number of records in a response.
const ROWS: u64 = 50;
/// The maximum number of records in a response.
const MAX_ROWS: u64 = 500;
/// The time budget of one request, after which it returns the records found so far.
const SEARCH_BUDGET: Duration = Duration::from_secs(1);
/// The truncation limits for records in a list.
const PREVIEW: TruncationLimits = TruncationLimits { bytes: 300, headers: 10, is_readable: true };

/// The position at which a search starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Start {
    /// The newest record, continuing with older records.
    #[default]
    Newest,
    /// The first record of each partition.
    Beginning,
    /// The record with the offset `at`.
    Offset,
    /// The first record with a timestamp at or after `at`, in milliseconds since the Unix epoch.
    Time,
    /// The next record to be written.
    End,
}

/// The parameters of a search.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Search {
    #[serde(default)]
    start: Start,
    at: Option<i64>,
    /// Read only this partition.
    partition: Option<i32>,
    /// Return only records whose key is displayed as this text.
    key: Option<String>,
    /// Return only records that contain this string, ignoring case.
    text: Option<String>,
    /// The cursor from the previous response.
    next: Option<String>,
    /// Whether to read from the cursor in the opposite direction.
    #[serde(default)]
    back: bool,
    /// The maximum number of records to return.
    rows: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Found {
    records: Vec<Record>,
    /// The cursor for the next request, or `None` if there is nothing more to read. An oldest-first search always has a
    /// cursor, because new records may arrive.
    next: Option<String>,
    /// The cursor at which this response begins.
    previous: String,
    /// Whether there are offsets on the other side of `previous`.
    has_previous: bool,
    topic_id: String,
    #[serde(flatten)]
    counts: ScanCounts,
    /// The number of offsets that remain to be read.
    left: i64,
    /// Partitions whose leaders did not respond.
    unavailable: Vec<i32>,
    /// Partitions in which an open transaction hides the newest records.
    open_transactions: Vec<i32>,
    /// Any other reason that records are missing or undecoded.
    notes: Vec<String>,
}

/// Handles `/api/topics/{name}/records`. A cursor that is too long for a URL can be sent as the body of a POST request.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(mut search): Params<Search>,
    body: String,
) -> Result<Json<Found>, Problem> {
    if !body.is_empty() {
        search.next = Some(body);
    }
    let topic = topics::find(&console, &name).await?;
    let Plan { ranges, order, origin, has_previous, unavailable, open_transactions, mut notes } =
        Plan::new(&console, &topic, &search).await?;
    let filter = filter::Filter::new(&search, &name, console.catalog())?;
    let mut reader = Reader::new(&console, &topic, order, filter, PREVIEW, ranges);

    let rows = search.rows.unwrap_or(ROWS).clamp(1, MAX_ROWS) as usize;
    let mut records = reader.read(rows, console.now() + SEARCH_BUDGET).await?;
    notes.extend(reader.filter().warning());
    if let Err(error) = record::decode(&console, &mut records, &name, PREVIEW).await {
        notes.push(format!("Records are shown without their schemas: {error}"));
    }

    let left = reader.remaining_offsets();
    Ok(Json(Found {
        records,
        next: (left > 0 || order == Order::Ascending).then(|| origin.moved(reader.positions()).to_string()),
        previous: origin.to_string(),
        has_previous,
        topic_id: origin.topic_id,
        counts: reader.counts(),
        left,
        unavailable,
        open_transactions,
        notes,
    }))
}
