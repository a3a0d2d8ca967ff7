//! Tests of committers that crash at each step or race with each other.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use async_trait::async_trait;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult,
};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_common::shutdown::Shutdown;
use strandline_iceberg::manifest::{Status, read_list, read_manifest};
use strandline_iceberg::metadata::{Partitioning, TableMetadata};
use strandline_log::fs::memory::MemoryFs;
use strandline_log::{FileCache, Log, LogConfig, LogOptions};
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_scan::LocalLogSource;
use strandline_scan::source::{LocalPartition, ScanSource};
use strandline_store::Store;

use super::committer::{TopicTables, open_table};
use super::fill::ValueColumns;
use super::source::ReadablePartition;
use super::table_dir::{Result, TableDir, TableError};

const NOW: i64 = 1_700_000_000_000;

/// A store that fails after a set number of writes, simulating a broker crash.
#[derive(Debug)]
struct CrashingStore {
    inner: Arc<InMemory>,
    /// The number of writes that will still succeed.
    writes: AtomicI64,
    /// Whether the first failing write is applied anyway, as if only its response had been lost.
    answer_is_lost: bool,
}

impl fmt::Display for CrashingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a store that fails")
    }
}

fn killed_error() -> object_store::Error {
    object_store::Error::Generic { store: "test", source: "the broker was killed".into() }
}

type StoreResult<T> = std::result::Result<T, object_store::Error>;

#[async_trait]
impl ObjectStore for CrashingStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> StoreResult<PutResult> {
        match self.writes.fetch_sub(1, Ordering::Relaxed) {
            1.. => self.inner.put_opts(location, payload, options).await,
            0 if self.answer_is_lost => {
                self.inner.put_opts(location, payload, options).await?;
                Err(killed_error())
            }
            _ => Err(killed_error()),
        }
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> StoreResult<Box<dyn MultipartUpload>> {
        Err(killed_error())
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, StoreResult<Path>>) -> BoxStream<'static, StoreResult<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// A two-partition topic and the store that holds its tables.
struct Topic {
    logs: Vec<Log>,
    objects: Arc<InMemory>,
}

impl Topic {
    fn new() -> Topic {
        let log = |partition| {
            let options = LogOptions {
                partition: TopicPartition::new("t", partition),
                dir: format!("/t-{partition}").into(),
                config: LogConfig::default(),
                file_cache: FileCache::new(Arc::new(MemoryFs::new()), 64),
                recovery_point: 0,
                log_start_offset: 0,
                cleaned_to: 0,
                was_clean: false,
                now: NOW,
            };
            Log::open(options).unwrap().0
        };
        Topic { logs: (0..2).map(log).collect(), objects: Arc::default() }
    }

    /// Appends records with these values to each partition.
    fn send(&mut self, values: &[&str]) {
        for log in &mut self.logs {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for value in values {
                builder.append(NOW, None, Some(value.as_bytes()), std::iter::empty());
            }
            log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
        }
    }

    fn readable(&self) -> Vec<ReadablePartition> {
        let readable = |log: &Log| {
            let local = LocalPartition { reader: log.reader(), end: log.log_end_offset() };
            let source = LocalLogSource::new("t", [(log.partition().partition, local)].into());
            let range = source.bounds(true).unwrap()[0];
            ReadablePartition::new(Arc::new(source), range)
        };
        self.logs.iter().map(readable).collect()
    }

    /// Returns a view of the store that fails after `writes` writes.
    fn store(&self, writes: i64, answer_is_lost: bool) -> Store {
        let objects = CrashingStore { inner: self.objects.clone(), writes: writes.into(), answer_is_lost };
        Store::over(Arc::new(objects), Path::from("w"), "memory:///w")
    }

    async fn open(&self, writes: i64, answer_is_lost: bool) -> Result<TopicTables> {
        let store = self.store(writes, answer_is_lost);
        let [dir, bad] = ["t-1", "t-1-dlq"].map(|name| TableDir::new(&store, "c", name));
        TopicTables::new(open_table(dir, "json", Partitioning::Day, NOW).await?, Some(bad), NOW).await
    }

    async fn advance(&self, tables: &mut TopicTables) -> Result<()> {
        while tables.advance(self.readable(), ValueColumns::Json, &Shutdown::new(), NOW).await? {}
        Ok(())
    }

    /// Returns the data files of a table.
    async fn files(&self, name: &str) -> Vec<String> {
        let dir = TableDir::new(&self.store(0, false), "c", name);
        let metadata = dir.newest_metadata().await.unwrap().map(|(_, metadata)| metadata);
        let Some(snapshot) = metadata.as_ref().and_then(TableMetadata::snapshot) else { return Vec::new() };
        let mut files = Vec::new();
        for manifest in read_list(&dir.get(&snapshot.manifest_list).await.unwrap()).unwrap() {
            let entries = read_manifest(&dir.get(&manifest.path).await.unwrap()).unwrap();
            let live = entries.into_iter().filter(|entry| entry.status != Status::Deleted);
            files.extend(live.map(|entry| entry.file.path));
        }
        files
    }

    /// Returns the offsets in a table, by partition.
    async fn rows(&self, name: &str) -> BTreeMap<i32, Vec<Offset>> {
        let dir = TableDir::new(&self.store(0, false), "c", name);
        let mut rows: BTreeMap<i32, Vec<Offset>> = BTreeMap::new();
        for path in self.files(name).await {
            let bytes = dir.get(&path).await.unwrap();
            for batch in ParquetRecordBatchReaderBuilder::try_new(bytes).unwrap().build().unwrap() {
                let batch = batch.unwrap();
                let partitions = batch.column_by_name("partition").unwrap().as_primitive::<Int32Type>();
                let offsets = batch.column_by_name("offset").unwrap().as_primitive::<Int64Type>();
                for (partition, offset) in partitions.values().iter().zip(offsets.values()) {
                    rows.entry(*partition).or_default().push(*offset);
                }
            }
        }
        rows.values_mut().for_each(|offsets| offsets.sort_unstable());
        rows
    }
}

/// Test values. Every third is not a JSON object, and the field `n` changes type.
const VALUES: [&str; 6] = [r#"{"n": 1}"#, r#"{"n": 2, "s": "x"}"#, "?", r#"{"n": 2.5}"#, r#"{"n": [1]}"#, "[]"];

/// Returns the expected offsets among the first `count` records: those of valid values if `good`, otherwise those of
/// invalid values.
fn sent(count: i64, good: bool) -> BTreeMap<i32, Vec<Offset>> {
    let offsets: Vec<_> = (0..count).filter(|offset| (offset % 3 == 2) != good).collect();
    if offsets.is_empty() {
        return BTreeMap::new();
    }
    (0..2).map(|partition| (partition, offsets.clone())).collect()
}

async fn check(topic: &Topic, count: i64, when: &str) {
    assert_eq!(topic.rows("t-1").await, sent(count, true), "{when}");
    assert_eq!(topic.rows("t-1-dlq").await, sent(count, false), "{when}");
}

#[tokio::test(flavor = "multi_thread")]
async fn committer_crash_at_any_step_loses_and_duplicates_no_rows() {
    for answer_is_lost in [false, true] {
        for writes in 0.. {
            let mut topic = Topic::new();
            topic.send(&VALUES[..3]);
            let killed = async {
                let mut tables = topic.open(writes, answer_is_lost).await?;
                topic.advance(&mut tables).await?;
                topic.send(&VALUES[3..]);
                topic.advance(&mut tables).await
            };
            let ended: Result<()> = killed.await;
            if topic.logs[0].log_end_offset() == 3 {
                topic.send(&VALUES[3..]);
            }
            let mut next = topic.open(i64::MAX, false).await.unwrap();
            topic.advance(&mut next).await.unwrap();
            let when = format!("killed after {writes} writes");
            check(&topic, 6, &when).await;
            let data = topic.objects.list(Some(&Path::from("w/tables/c/t-1/data")));
            let stored: Vec<_> = data.try_collect().await.unwrap();
            assert_eq!(stored.len(), topic.files("t-1").await.len(), "unused files: {when}");
            // Stop once a run succeeds. Only the final write, the version hint, can fail without failing the commit.
            if ended.is_ok() {
                assert!(writes > 15, "{writes}");
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_two_racing_committers_adds_each_record() {
    let mut topic = Topic::new();
    let mut old = topic.open(i64::MAX, false).await.unwrap();
    let mut new = topic.open(i64::MAX, false).await.unwrap();
    topic.send(&VALUES[..3]);
    topic.advance(&mut new).await.unwrap();
    assert!(matches!(topic.advance(&mut old).await, Err(TableError::Conflict)));
    check(&topic, 3, "after a conflict").await;
    let mut old = topic.open(i64::MAX, false).await.unwrap();
    topic.send(&VALUES[3..]);
    topic.advance(&mut old).await.unwrap();
    check(&topic, 6, "after the next leader").await;
    let names: Vec<_> = old.schema().fields.iter().skip(5).map(|field| field.name.clone()).collect();
    assert_eq!(names, ["n", "s", "n_double", "n_list"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn table_gets_replacement_records_after_an_unclean_election() {
    let mut topic = Topic::new();
    let mut tables = topic.open(i64::MAX, false).await.unwrap();
    VALUES.iter().for_each(|value| topic.send(&[value]));
    topic.advance(&mut tables).await.unwrap();
    for log in &mut topic.logs {
        log.truncate_to(2, NOW).unwrap();
    }
    topic.send(&VALUES[..3]);
    let cut =
        topic.readable().into_iter().map(|partition| ReadablePartition { epoch: 1, lost_from: Some(2), ..partition });
    tables.advance(cut.collect(), ValueColumns::Json, &Shutdown::new(), NOW).await.unwrap();
    assert_eq!(topic.rows("t-1").await[&0], [0, 1, 2, 3, 3, 4]);
    assert_eq!(topic.rows("t-1-dlq").await[&0], [2, 4, 5]);
    assert_eq!(tables.read_positions(), [(0, (5, 1)), (1, (5, 1))].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn small_files_are_merged_and_old_snapshots_expire() {
    let mut topic = Topic::new();
    let mut tables = topic.open(i64::MAX, false).await.unwrap();
    for _ in 0..150 {
        topic.send(&VALUES[..1]);
        topic.advance(&mut tables).await.unwrap();
    }
    let every = (0..2).map(|partition| (partition, (0..150).collect())).collect();
    assert_eq!(topic.rows("t-1").await, every);
    let dir = TableDir::new(&topic.store(0, false), "c", "t-1");
    let (_, metadata) = dir.newest_metadata().await.unwrap().unwrap();
    assert!(metadata.snapshots.len() <= 120, "{} snapshots", metadata.snapshots.len());
    let summary = &metadata.snapshot().unwrap().summary;
    assert_eq!(summary["total-records"], "300");
    assert!(summary["total-data-files"].parse::<i32>().unwrap() < 30, "{summary:?}");
    // Every remaining snapshot is still readable.
    for snapshot in &metadata.snapshots {
        for manifest in read_list(&dir.get(&snapshot.manifest_list).await.unwrap()).unwrap() {
            for entry in read_manifest(&dir.get(&manifest.path).await.unwrap()).unwrap() {
                if entry.status != Status::Deleted {
                    dir.get(&entry.file.path).await.unwrap();
                }
            }
        }
    }
    let data: Vec<_> = topic.objects.list(Some(&Path::from("w/tables/c/t-1/data"))).try_collect().await.unwrap();
    assert!(data.len() < 150, "{} data files are stored", data.len());
}
