//! Fetches the schemas of many records concurrently. Otherwise the decoder would fetch them one at a time, as it
//! encounters them.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_codecs::catalog::ValueSchemas;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_record::batches;

use crate::parallel::PartitionBatchRange;

/// Fetches the schemas used by the records in `slices`. This costs an extra pass, so it runs only while the scan keeps
/// finding new schemas.
pub(crate) fn prefetch_schemas<'a>(schemas: &Arc<ValueSchemas>, slices: impl Iterator<Item = &'a PartitionBatchRange>) {
    // The count covers the downloads since the previous call. A single one does not justify the extra pass.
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
    // Ignore errors: the decoder reports corrupt batches and registry errors after the rows that precede them.
    drop(schemas.prefetch(keys));
}
