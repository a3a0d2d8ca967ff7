//! Test helpers that process fetch responses as a `read_committed` consumer does.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use strandline_common::ids::Offset;
use strandline_record::{EndTxnMarker, batches};

use super::transaction_index::AbortedTxn;

/// The contents of a fetch response, as seen by a `read_committed` consumer.
#[derive(Debug, Default)]
pub struct CommittedRecords {
    /// The key and value of each record that is not aborted.
    pub records: Vec<(String, String)>,
    /// The offsets of the markers.
    pub markers: Vec<Offset>,
    /// The offset of the next fetch; `None` if the response has no batch.
    pub next: Option<Offset>,
}

/// Drops the records of aborted transactions in the same way as Kafka's consumers.
pub fn committed(records: &[u8], mut aborted: Vec<AbortedTxn>) -> CommittedRecords {
    let mut found = CommittedRecords::default();
    let mut producers = BTreeSet::new();
    for batch in batches(records).map(Result::unwrap) {
        batch.verify_crc().unwrap();
        found.next = Some(batch.next_offset());

        aborted.retain(|txn| {
            let has_begun = txn.first_offset <= batch.last_offset();
            has_begun.then(|| producers.insert(txn.producer_id));
            !has_begun
        });

        if let Some(marker) = EndTxnMarker::read(&batch).unwrap() {
            found.markers.push(batch.base_offset());
            if !marker.committed {
                producers.remove(&batch.producer_id());
            }
        } else if !(batch.is_transactional() && producers.contains(&batch.producer_id())) {
            for record in batch.body(1 << 20).unwrap().iter().map(Result::unwrap) {
                let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
                found.records.push((text(record.key), text(record.value)));
            }
        }
    }
    found
}
