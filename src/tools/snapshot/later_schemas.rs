//! Preserves the schemas that were registered after the restore point.
//!
//! A record sent after the restore point survives if its timestamp is older, and it may reference such a schema. These
//! schemas are therefore kept as soft-deleted versions. Their ids keep their meaning and are never reassigned, while
//! each subject appears as it was at the restore point.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, Timestamp};
use strandline_log::{Log, LogReader, TruncateToTimeError};
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_registry::Record;

use super::as_of::walk_records;

/// Returns soft-deleted registry records for the schemas at or after offset `cut` in the `_schemas` log.
pub(super) fn read(reader: &LogReader, cut: Offset) -> Result<Vec<Record>, TruncateToTimeError> {
    // `ids` maps each subject and version to its schema id.
    let mut ids = BTreeMap::new();
    let mut later = Vec::new();
    walk_records(reader, reader.log_start_offset(), |record| {
        // Skip undecodable records, as the registry does.
        let decoded = Record::decode(record.key.unwrap_or_default(), record.value);
        let Ok(Some(Record::Schema { subject, mut version, schema })) = decoded else { return };

        match (schema, record.offset < cut) {
            (Some(schema), true) => _ = ids.insert((subject, version), schema.id),
            (None, true) => _ = ids.remove(&(subject, version)),
            (Some(mut schema), false) => {
                // A permanently deleted version's number can be reused, so find one that is free.
                while version < i32::MAX && ids.get(&(subject.clone(), version)).is_some_and(|id| *id != schema.id) {
                    version += 1;
                }
                if ids.insert((subject.clone(), version), schema.id).is_none() {
                    schema.is_deleted = true;
                    later.push(Record::Schema { subject, version, schema: Some(schema) });
                }
            }
            (None, false) => {}
        }
    })?;
    Ok(later)
}

/// Appends records to the `_schemas` log.
pub(super) fn append(
    log: &mut Log,
    records: &[Record],
    timestamp: Timestamp,
    now: Timestamp,
) -> Result<(), TruncateToTimeError> {
    for (key, value) in records.iter().map(Record::encode) {
        let base_offset = log.log_end_offset();
        let leader_epoch = log.leader_epochs().latest().unwrap_or(0);
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, leader_epoch, ..BatchOptions::default() });
        builder.append(timestamp, Some(&key), value.as_deref(), std::iter::empty());
        log.append_as_follower(builder.build()?, now)?;
    }
    Ok(())
}
