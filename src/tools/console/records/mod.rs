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
//! Records of open and aborted transactions are omitted, as with `isolation.level=read_committed`.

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
use super::{Console, OPTIONAL_TIMEOUT, topics};
use plan::Plan;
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
    /// Return only records with this key. By default, only the partition that the producer's partitioner assigns to the
    /// key is read.
    key: Option<String>,
    /// Search all partitions for the key, because producers may use different partitioners.
    everywhere: Option<bool>,
    /// Return only records that contain this string, ignoring case.
    text: Option<String>,
    /// The cursor from the previous response.
    next: Option<String>,
    /// The maximum number of records to return.
    rows: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Found {
    records: Vec<Record>,
    /// The cursor for the next request, or `None` if there is nothing more to read. An oldest-first search always has a
    /// cursor, because new records may arrive.
    next: Option<String>,
    /// The number of records scanned for this response.
    searched: u64,
    /// The number of offsets that remain to be read in these partitions.
    left: i64,
    /// The number of partitions read for this response, out of `all_partitions`.
    partitions: usize,
    all_partitions: usize,
    /// The key's partition, if the search was restricted to it.
    key_partition: Option<i32>,
    /// Partitions whose leaders did not respond.
    unavailable: Vec<i32>,
}

/// Handles `GET /api/topics/{name}/records`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(search): Params<Search>,
) -> Result<Json<Found>, Problem> {
    let topic = topics::find(&console, &name).await?;
    let clock = &console.admin().network().connector().clock;
    let deadline = clock.monotonic() + SEARCH_BUDGET;

    let Plan { scans, order, next_group_start, key_partition, unavailable } =
        Plan::new(&console, &topic, &search).await?;
    let partitions = scans.len();
    let filter = filter::Filter::new(&search, &name, console.catalog())?;
    let mut reader = reader::Reader::new(&console, &topic, order, filter, PREVIEW, scans);

    let rows = search.rows.unwrap_or(ROWS).clamp(1, MAX_ROWS) as usize;
    let mut records = reader.read(rows, deadline).await?;
    if let Some(registry) = &console.options.registry {
        // If the registry does not respond in time, return the records undecoded.
        tokio::select! {
            () = record::decode(&mut records, &topic.name, registry, PREVIEW) => {}
            () = clock.sleep(OPTIONAL_TIMEOUT) => {}
        }
    }

    Ok(Json(Found {
        records,
        next: cursor::Cursor::after(&reader, next_group_start).map(|cursor| cursor.to_string()),
        searched: reader.searched(),
        left: reader.remaining_offsets(),
        partitions,
        all_partitions: topic.partitions.len(),
        key_partition,
        unavailable,
    }))
}
