//! Reads the topic data that codecs need: a registry's schemas, and the Protobuf message types that a topic uses.

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::Array;
use arrow_array::cast::AsArray;
use strandline_codecs::catalog::{ColumnForm, ValueSchemas};
use strandline_protocol::ErrorCode;
use strandline_registry::framing::{self, SchemaKey};
use strandline_registry::{Record, RegistryImage};

use crate::scan::{ScanOptions, TopicScan};
use crate::schema::{ScanColumn, ScanSchema};
use crate::source::{PartitionOffsetRange, SharedScanSource};
use crate::{ArrowProduceError, ScanError};

/// The number of offsets to sample at the end of each non-empty partition, for up to `MAX_PARTITIONS` partitions.
const TAIL_OFFSETS: i64 = 20;
const MAX_PARTITIONS: usize = 8;

/// Loads the schemas from a schema registry's `_schemas` topic.
///
/// # Errors
/// Fails if scanning the topic fails.
pub fn stored_schemas(source: SharedScanSource, form: ColumnForm) -> Result<Arc<ValueSchemas>, ScanError> {
    let scan_schema = ScanSchema::from_columns(&[ScanColumn::Key, ScanColumn::Value]);
    let mut image = RegistryImage::default();
    let mut reader = TopicScan::new(source, ScanOptions { scan_schema, ..ScanOptions::default() })?.reader();

    while let Some(batch) = reader.next_batch()? {
        let keys = batch.column(0).as_binary_view();
        let values = batch.column(1).as_binary_view();
        for row in (0..batch.num_rows()).filter(|row| keys.is_valid(*row)) {
            let value = values.is_valid(row).then(|| values.value(row));
            // Skip a corrupt record. Only the schema that it describes is lost.
            if let Ok(Some(record)) = Record::decode(keys.value(row), value) {
                image.replay(record);
            }
        }
    }

    Ok(ValueSchemas::of_image(image, form))
}

/// Runs [`newest_indexes`] on a blocking thread. Returns an empty set if the topic does not exist or the client is not
/// authorized to read it.
pub(crate) async fn newest_messages(
    source: SharedScanSource,
) -> Result<HashSet<(SchemaKey, Vec<usize>)>, ArrowProduceError> {
    let read = tokio::task::spawn_blocking(move || newest_indexes(source)).await;
    match read.map_err(|_| ArrowProduceError::Invalid("the thread that read the topic failed".to_owned()))? {
        Err(ScanError::Client(error)) => match error.code() {
            Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Ok(HashSet::new()),
            _ => Err(error.into()),
        },
        // Ignore other errors: the records may be corrupt, or may have been deleted concurrently.
        found => Ok(found.unwrap_or_default()),
    }
}

/// Returns the distinct pairs of schema ID and Protobuf message indexes in the topic's newest records.
fn newest_indexes(source: SharedScanSource) -> Result<HashSet<(SchemaKey, Vec<usize>)>, ScanError> {
    let scan = TopicScan::new(source, ScanOptions { read_committed: false, ..ScanOptions::default() })?;
    let filled = scan.ranges().iter().filter(|range| range.start < range.end).take(MAX_PARTITIONS);
    let ends: Vec<_> = filled.map(|range| PartitionOffsetRange { start: range.end - TAIL_OFFSETS, ..*range }).collect();
    let mut found = HashSet::new();
    scan.within(&ends).for_each_payload(ColumnForm::Value, &mut |data, header| {
        if let Ok((key, framed)) = framing::split(data, header) {
            found.extend(framed.message().ok().map(|payload| (key, framing::path(payload.indexes))));
        }
        Ok(())
    })?;
    Ok(found)
}
