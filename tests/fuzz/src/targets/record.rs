//! Parses, validates, decompresses, iterates over and recompresses arbitrary record batches.
//!
//! The CRC is not checked first, because almost no input would pass.

use strandline_record::{Batch, Codec, Compression, EndTxnMarker, TimestampType, batches};

use crate::within;

/// The limit for the decompressed size of a batch.
const LIMIT: usize = 1 << 20;
/// The codecs' own working memory. lz4 uses blocks of up to 4 MiB, or 8 MiB in its legacy format.
const CODEC: usize = 24 << 20;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    within(2 * LIMIT + CODEC, || {
        let mut scratch = Vec::new();
        let mut all = batches(bytes);
        let mut end = 0;
        while let Some(Ok(batch)) = all.next() {
            end += batch.size_in_bytes();
            exercise(&batch, &mut scratch);
        }
        assert_eq!(end, all.position());
    })
}

fn exercise(batch: &Batch<'_>, scratch: &mut Vec<u8>) {
    let shown = format!("{batch:?}");
    assert!(shown.len() < 1000);
    let _ = (batch.verify_crc(), batch.next_offset(), batch.last_sequence(), batch.delete_horizon());
    let _ = EndTxnMarker::read(batch);
    let summary = batch.validate(LIMIT, scratch);
    let Ok(body) = batch.body(LIMIT) else {
        assert!(summary.is_err(), "it cannot be read, and was taken for good");
        return;
    };
    assert!(body.as_bytes().len() <= LIMIT.max(batch.size_in_bytes()));
    let mut read = 0;
    let mut failed = false;
    for record in body.iter() {
        match record {
            Ok(record) => {
                read += 1;
                assert!(record.offset >= batch.base_offset() && record.offset <= batch.last_offset());
                let headers: usize =
                    record.headers.map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len)).sum();
                assert!(headers <= body.as_bytes().len());
            }
            Err(_) => failed = true,
        }
    }
    if let Ok(summary) = summary {
        assert!(!failed, "a good batch has a bad record");
        assert_eq!(read, summary.record_count);
        assert!(summary.min_timestamp <= summary.max_timestamp);
        assert!((0..summary.record_count).contains(&summary.index_of_max_timestamp));
    }

    // The rewrites that a broker applies must leave a valid CRC, and recompression must preserve the records.
    let codec = Codec::ALL[usize::from(batch.as_bytes().last().copied().unwrap_or(0)) % Codec::ALL.len()];
    let packed = batch.recompressed(Compression::new(codec), LIMIT).expect("what can be read can be packed");
    let packed = Batch::parse(&packed).expect("what we packed can be parsed");
    packed.verify_crc().expect("what we packed has a good CRC");
    assert_eq!(packed.body(LIMIT.max(body.as_bytes().len())).expect("it unpacks").as_bytes(), body.as_bytes());
    let stamped = batch.with_timestamps(TimestampType::LogAppendTime, 7);
    Batch::parse(&stamped).and_then(|batch| batch.verify_crc()).expect("a good CRC");
    let with_producer = batch.with_producer(1, 2, 3);
    Batch::parse(&with_producer).and_then(|batch| batch.verify_crc()).expect("a good CRC");
}
