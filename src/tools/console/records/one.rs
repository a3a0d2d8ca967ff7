//! `/api/topics/{name}/record`: returns a single record as JSON, or its raw key or value as a download.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::fetch::FetchBatchesRequest;
use strandline_record::batches;

use super::record::{Record, TruncationLimits, decode};
use crate::answer::{Params, Problem, content_disposition};
use crate::{Console, REQUEST_TIMEOUT, topics};

/// The truncation limits for the JSON response. A larger value can be downloaded as a file.
const DETAIL_LIMITS: TruncationLimits = TruncationLimits { bytes: 1 << 20, headers: 1_000, is_readable: false };
/// The maximum decompressed size of the record's batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

#[derive(Debug, Deserialize)]
pub(crate) struct Selection {
    partition: i32,
    offset: Offset,
    /// If set, return the raw bytes of this part instead of JSON.
    part: Option<Part>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Part {
    Key,
    Value,
}

#[derive(Debug, Serialize)]
struct RecordDetail {
    #[serde(flatten)]
    record: Record,
    /// For a transactional record: `committed`, `aborted`, or `pending` if it is not before the first open transaction.
    transaction: Option<&'static str>,
}

/// Handles `GET /api/topics/{name}/record`.
pub(crate) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(Selection { partition, offset, part }): Params<Selection>,
) -> Result<Response, Problem> {
    let missing = || Problem::missing(format!("{name}-{partition} has no record at offset {offset}"));
    let topic = topics::find(&console, &name).await?;
    if usize::try_from(partition).map_or(true, |index| index >= topic.partitions.len()) || offset < 0 {
        return Err(missing());
    }

    // A broker always returns at least one whole batch, so a one-byte limit fetches only the record's batch.
    let fetch = FetchBatchesRequest {
        partition: TopicPartition::new(&*name, partition),
        offset,
        max_bytes: 1,
        read_committed: false,
        check_crcs: true,
    };
    let fetched = console.with_timeout(fetch.fetch(console.admin().network(), REQUEST_TIMEOUT)).await?;

    let batch_error = |error: strandline_record::BatchError| Problem::failed(format!("{name}-{partition}: {error}"));
    let Some(batch) = batches(&fetched.batches).next().transpose().map_err(batch_error)? else { return Err(missing()) };
    if batch.is_control() {
        return Err(missing());
    }

    let body = batch.body(MAX_DECOMPRESSED_BYTES).map_err(batch_error)?;
    let Some(record) = body.iter().flatten().find(|record| record.offset == offset) else { return Err(missing()) };

    // Without `part`, return the record as JSON. With it, download the raw key or value.
    let Some(part) = part else {
        let mut shown = [Record::new(partition, &record, DETAIL_LIMITS)];
        let decoded = decode(&console, &mut shown, &name, DETAIL_LIMITS).await;
        let [mut record] = shown;
        record.problem = decoded.err().or(record.problem);

        let mut transaction = None;
        if batch.is_transactional() {
            transaction = Some(transaction_state(&console, fetch).await?);
        }
        return Ok(Json(RecordDetail { record, transaction }).into_response());
    };

    let (bytes, extension) = match part {
        Part::Key => (record.key, "key"),
        Part::Value => (record.value, "value"),
    };
    let disposition = content_disposition(&format!("{name}-{partition}-{offset}.{extension}"));
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_DISPOSITION, disposition)];
    Ok((headers, bytes.unwrap_or_default().to_vec()).into_response())
}

/// Repeats the fetch of a transactional batch as a `read_committed` consumer, to learn how its transaction ended.
async fn transaction_state(console: &Console, fetch: FetchBatchesRequest) -> Result<&'static str, Problem> {
    let fetch = FetchBatchesRequest { read_committed: true, ..fetch };
    let fetched = console.with_timeout(fetch.fetch(console.admin().network(), REQUEST_TIMEOUT)).await?;
    let Some(batch) = batches(&fetched.batches).flatten().next() else { return Ok("pending") };

    let is_aborted = AbortedProducers::new(fetched.aborted).is_batch_aborted(&batch);
    let is_aborted = is_aborted.map_err(|error| Problem::failed(format!("{}: {error}", fetch.partition)))?;
    Ok(if is_aborted { "aborted" } else { "committed" })
}
