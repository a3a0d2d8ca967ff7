//! The schemas that were registered after the moment of a restore.
//!
//! A record with an old timestamp stays although it was sent later, and has the id of such a schema. So they stay too, as
//! deleted versions: their ids mean what they meant and are not assigned again, and each subject is as it was at the moment.

use std::collections::BTreeMap;

use strandline_common::ids::{Offset, Timestamp};
use strandline_log::{Log, LogReader, TruncateToTimeError};
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_registry::Record;

use super::as_of::walk_records;

/// Returns the records that keep the schemas from offset `cut` on in a log of `_schemas`.
pub(super) fn read(reader: &LogReader, cut: Offset) -> Result<Vec<Record>, TruncateToTimeError> {
    // The id of each version.
    let (mut ids, mut later) = (BTreeMap::new(), Vec::new());
    walk_records(reader, reader.log_start_offset(), |record| {
        // A registry skips what it cannot read too.
        let decoded = Record::decode(record.key.unwrap_or_default(), record.value);
        let Ok(Some(Record::Schema { subject, mut version, schema })) = decoded else { return };
        match (schema, record.offset < cut) {
            (Some(schema), true) => _ = ids.insert((subject, version), schema.id),
            (None, true) => _ = ids.remove(&(subject, version)),
            (Some(mut schema), false) => {
                // The number of a version that was deleted for good is used again.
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

/// Appends records to a log of `_schemas`.
pub(super) fn append(
    log: &mut Log,
    records: &[Record],
    timestamp: Timestamp,
    now: Timestamp,
) -> Result<(), TruncateToTimeError> {
    for (key, value) in records.iter().map(Record::encode) {
        let (base_offset, leader_epoch) = (log.log_end_offset(), log.leader_epochs().latest().unwrap_or(0));
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, leader_epoch, ..BatchOptions::default() });
        builder.append(timestamp, Some(&key), value.as_deref(), std::iter::empty());
        log.append_as_follower(builder.build()?, now)?;
    }
    Ok(())
}
