//! Requests the schemas of many records concurrently. A decoder would request each one when it reaches its first record.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_codecs::catalog::ValueSchemas;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::batches;

use crate::parallel::PartitionBatchRange;

/// Requests the schemas of these records. This takes an extra pass, so it runs only while the scan keeps finding new schemas.
pub(crate) fn prefetch_schemas<'a>(schemas: &Arc<ValueSchemas>, slices: impl Iterator<Item = &'a PartitionBatchRange>) {
    if schemas.take_download_count() < 2 {
        return;
    }

    let mut keys = BTreeSet::new();
    for slice in slices {
        for batch in batches(&slice.bytes).map_while(Result::ok).filter(|batch| !batch.is_control()) {
            let Ok(body) = batch.body(DECOMPRESSED_LIMIT) else { break };
            let records = body.iter().map_while(Result::ok).filter(|record| slice.range.contains(&record.offset));
            keys.extend(schemas.keys_of(records));
        }
    }
    // The decoder reports damaged batches and registry errors, after the rows that precede them.
    drop(schemas.prefetch(keys));
}
