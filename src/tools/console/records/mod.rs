//! `/api/topics/{name}/records`: the newest records of a topic, or records from an offset or a time on, with a filter.
//!
//! | file | what is in it |
//! |---|---|
//! | `plan` | which partitions are read, and from where |
//! | `cursor` | where the next page continues |
//! | `reader` | reads several partitions as one list, ordered by time |
//! | `filter` | which records match |
//! | `record` | a record as JSON, with its bytes as text if they are text |
//! | `one`, `export` | one record with all its bytes; all records of a search as a file |
//!
//! Records of open and aborted transactions are left out, as for consumers with `isolation.level=read_committed`.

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
use super::{Console, SOON, topics};
use plan::Plan;
use record::{Cut, Record};

/// The number of records in an answer, unless the request has another.
const ROWS: u64 = 50;
/// The largest number of records in an answer.
const MAX_ROWS: u64 = 500;
/// How long a search may take before it answers with what it has found.
const SEARCH_BUDGET: Duration = Duration::from_secs(1);
/// The part of a record that a list shows.
const PREVIEW: Cut = Cut { bytes: 300, headers: 10, is_readable: true };

/// The first record of a search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Start {
    /// The newest record; older ones follow.
    #[default]
    Newest,
    /// The first record of each partition.
    Beginning,
    /// The record with the offset `at`.
    Offset,
    /// The first record that is not older than `at`, in milliseconds since 1970.
    Time,
    /// The next record that is written.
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
    /// Return only records with this key. Only the partition is read to which Kafka's producers send the key.
    key: Option<String>,
    /// Look for the key in all partitions, because not all producers choose the partition in the same way.
    everywhere: Option<bool>,
    /// Return only records that contain this text, in any case.
    text: Option<String>,
    /// The position after an earlier answer, which the search continues.
    next: Option<String>,
    /// The largest number of records to return.
    rows: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Found {
    records: Vec<Record>,
    /// Where the next answer continues; missing if there is nothing more to read. A search with rising offsets always
    /// continues, because new records may arrive.
    next: Option<String>,
    /// The number of records that this answer has read.
    searched: u64,
    /// The number of offsets that are still to be read in these partitions.
    left: i64,
    /// The number of partitions that this answer has read, and of all partitions.
    partitions: usize,
    all_partitions: usize,
    /// The partition of the key, if only that one was read.
    key_partition: Option<i32>,
    /// Partitions whose leaders do not answer.
    unavailable: Vec<i32>,
}

/// Answers `GET /api/topics/{name}/records`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(search): Params<Search>,
) -> Result<Json<Found>, Problem> {
    let topic = topics::find(&console, &name).await?;
    let clock = &console.admin().network().connector().clock;
    let until = clock.monotonic() + SEARCH_BUDGET;
    let Plan { lanes, order, rest, key_partition, unavailable } = Plan::new(&console, &topic, &search).await?;
    let partitions = lanes.len();
    let mut reader = reader::Reader::new(
        &console,
        &topic,
        order,
        filter::Filter::new(&search, &name, console.catalog())?,
        PREVIEW,
        lanes,
    );
    let rows = search.rows.unwrap_or(ROWS).clamp(1, MAX_ROWS) as usize;
    let mut records = reader.read(rows, until).await?;
    if let Some(registry) = &console.options.registry {
        // A registry that does not answer delays the records for a moment only.
        tokio::select! {
            () = record::decode(&mut records, &topic.name, registry, PREVIEW) => {}
            () = clock.sleep(SOON) => {}
        }
    }
    Ok(Json(Found {
        records,
        next: cursor::Cursor::after(&reader, rest).map(|cursor| cursor.to_string()),
        searched: reader.searched(),
        left: reader.left(),
        partitions,
        all_partitions: topic.partitions.len(),
        key_partition,
        unavailable,
    }))
}
