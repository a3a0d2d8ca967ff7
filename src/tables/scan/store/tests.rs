//! Tests for scans of segments in an in-memory object store.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::{AppendOrigin, FileCache, Log, LogConfig, LogOptions};
use strandline_record::control::EndTxnMarker;
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};
use strandline_store::Store;
use strandline_tiered::RemotePartitionDir;
use strandline_tiered::object::SegmentUploadPayload;
use tokio::runtime::Runtime;

use super::*;
use crate::scan::{ScanBound, ScanOptions, TopicScan};

const NOW: i64 = 1_700_000_000_000;

fn log(segment_bytes: u64) -> Log {
    let options = LogOptions {
        partition: TopicPartition::new("flights", 0),
        dir: "/flights-0".into(),
        config: LogConfig { segment_bytes, max_message_bytes: 16 << 20, ..LogConfig::default() },
        file_cache: FileCache::new(Arc::new(MemoryFs::new()), 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: false,
        now: NOW,
    };
    Log::open(options).unwrap().0
}

fn append(log: &mut Log, size: usize, options: BatchOptions) {
    let mut builder = BatchBuilder::new(options);
    builder.append(NOW, None, Some(&vec![b'x'; size]), std::iter::empty());
    log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
}

/// Uploads the closed segments up to offset `end` to a new store, and returns a source that reads them.
fn uploaded_source(log: &Log, end: Offset, runtime: &Runtime) -> ObjectStoreSource {
    let files = RemoteSegmentStore::new(Store::open("memory://", &Default::default()).unwrap());
    let name =
        RemotePartitionDir { cluster_id: "c".into(), topic: "flights".into(), topic_id: Uuid::ZERO, partition: 0 };
    let mut state = RemoteLogState::default();
    while state.end().unwrap_or(0) < end {
        let closed = log.copy_job(state.end().unwrap_or(0)).unwrap().read().unwrap();
        let object = SegmentUploadPayload::new(name.segment(closed.start, closed.end, 0), &closed).unwrap();
        runtime.block_on(files.upload(&object, |_| std::future::ready(()))).unwrap();
        state.segments.push(object.segment);
    }
    state.end_at(end);
    ObjectStoreSource::new(files, runtime.handle().clone(), "flights", Uuid::ZERO, BTreeMap::from([(0, state)]))
}

fn offsets(source: &ObjectStoreSource, read_committed: bool) -> Vec<Offset> {
    let scan =
        TopicScan::new(Arc::new(source.clone()), ScanOptions { read_committed, ..ScanOptions::default() }).unwrap();
    let batches = scan.reader().map(Result::unwrap);
    let offsets = |batch: arrow_array::RecordBatch| {
        batch.column_by_name("offset").unwrap().as_primitive::<Int64Type>().values().to_vec()
    };
    batches.flat_map(offsets).collect()
}

#[test]
fn read_committed_skips_aborted_records_before_marker_is_uploaded() {
    // Each batch has a segment of its own.
    let mut log = log(300);
    let runtime = Runtime::new().unwrap();
    let producer = BatchProducerFields { id: 7, epoch: 0, base_sequence: 0 };
    append(&mut log, 150, BatchOptions::default());
    append(&mut log, 150, BatchOptions { producer, transactional: true, ..BatchOptions::default() });
    let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 };
    append(&mut log, 150, BatchOptions::default());
    log.append(marker.build(NOW, 7, 0).unwrap(), 0, AppendOrigin::Coordinator, NOW).unwrap();
    append(&mut log, 150, BatchOptions::default());
    let source = uploaded_source(&log, 3, &runtime);
    assert_eq!([offsets(&source, true), offsets(&source, false)], [vec![0, 2], vec![0, 1, 2]]);
}

#[test]
fn scan_omits_records_past_end_of_truncated_segment() {
    let mut log = log(15 << 20);
    let runtime = Runtime::new().unwrap();
    (0..6).for_each(|_| append(&mut log, 3 << 20, BatchOptions::default()));
    // The third batch spans two range requests.
    for end in [1, 2, 3, 4] {
        assert_eq!(offsets(&uploaded_source(&log, end, &runtime), true), (0..end).collect::<Vec<_>>());
    }
}

#[test]
fn corrupt_segment_fails_scan_instead_of_changing_rows() {
    let mut log = log(1_000);
    let runtime = Runtime::new().unwrap();
    (0..9).for_each(|_| append(&mut log, 150, BatchOptions::default()));
    let source = uploaded_source(&log, 8, &runtime);
    let segment = &source.partitions[&0].segments[0];
    let objects = source.files.store().objects();
    let path = Path::from(&*segment.object);
    let whole = runtime.block_on(async { objects.get(&path).await?.bytes().await }).unwrap();
    // Corrupt each byte of the batches in turn, except the leader epochs, which do not affect any row.
    let size = segment.bytes as usize / 4;
    for at in (0..4 * size).filter(|at| !(12..16).contains(&(at % size))) {
        let mut damaged = whole.to_vec();
        damaged[at] ^= 0x10;
        runtime.block_on(objects.put(&path, damaged.into())).unwrap();
        let scan = TopicScan::new(Arc::new(source.clone()), ScanOptions::default()).unwrap();
        let error = scan.reader().find_map(Result::err).unwrap_or_else(|| panic!("no error for byte {at}"));
        assert!(error.to_string().contains(&segment.object), "byte {at}: {error}");
    }
}

#[test]
fn cursor_requests_only_the_bytes_in_the_offset_range() {
    let mut log = log(30 << 20);
    let runtime = Runtime::new().unwrap();
    (0..31).for_each(|_| append(&mut log, 1 << 20, BatchOptions::default()));
    let source = uploaded_source(&log, 29, &runtime);
    for (start, end) in [(0, 1), (12, 15), (28, 29)] {
        let mut cursor =
            ObjectStoreCursor::new(source.clone(), PartitionOffsetRange { partition: 0, start, end }, true);
        cursor.request().unwrap();
        let requested: usize =
            cursor.requests.drain(..).map(|part| runtime.block_on(part.bytes).unwrap().unwrap().len()).sum();
        assert!(requested >> 20 <= (end - start + 1) as usize, "{requested} bytes for offsets {start} to {end}");
        let options =
            ScanOptions { start: ScanBound::Offset(start), end: ScanBound::Offset(end), ..ScanOptions::default() };
        let batches = TopicScan::new(Arc::new(source.clone()), options).unwrap().reader();
        assert_eq!(batches.map(|batch| batch.unwrap().num_rows() as Offset).sum::<Offset>(), end - start);
    }
}
