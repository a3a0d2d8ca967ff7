//! Reads the marker that a pipeline writes when a reset deliberately deletes the records of its output topic.
//!
//! The marker is the last record with the key `(cleared)` in the compacted topic `OUTPUT-watermarks`. Its value is a JSON
//! object with the output topic's `id`, and the log start `offsets` of its partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use serde_json::Value;
use strandline_admin::Admin;
use strandline_common::ids::Offset;

use crate::schema::{ScanColumn, ScanSchema};
use crate::{KafkaFetchSource, ScanError, ScanOptions, TopicScan};

const MARKER_KEY: &[u8] = b"(cleared)";

impl TopicScan {
    /// Returns the offset in each partition up to which a reset has cleared the topic. Blocks.
    ///
    /// The result is empty if there is no marker or it cannot be read, so that the deleted records count as lost.
    pub fn cleared_offsets(&self, admin: &Admin) -> BTreeMap<i32, Offset> {
        let Ok(Some(marker)) = read_marker(admin, self.topic()) else { return BTreeMap::new() };
        if marker["id"] != self.source.topic_id().to_string() {
            return BTreeMap::new();
        }

        let offsets = marker["offsets"].as_array().into_iter().flatten();
        (0..).zip(offsets).filter_map(|(partition, offset)| Some((partition, offset.as_i64()?))).collect()
    }
}

fn read_marker(admin: &Admin, topic: &str) -> Result<Option<Value>, ScanError> {
    let source = KafkaFetchSource::new(admin.network().clone(), &format!("{topic}-watermarks"), admin.timeout());
    let scan_schema = ScanSchema::from_columns(&[ScanColumn::Key, ScanColumn::Value]);
    let mut reader = TopicScan::new(Arc::new(source), ScanOptions { scan_schema, ..ScanOptions::default() })?.reader();

    let mut marker = None;
    while let Some(batch) = reader.next_batch()? {
        let keys = batch.column(0).as_binary_view();
        let values = batch.column(1).as_binary_view();
        for (_, value) in keys.iter().zip(values).filter(|(key, _)| *key == Some(MARKER_KEY)) {
            marker = value.and_then(|json| serde_json::from_slice(json).ok());
        }
    }
    Ok(marker)
}
