//! Checks snapshots of the simulated cluster, taken at arbitrary points. Each must contain only complete transactions,
//! including every confirmed one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use strandline_broker::{BrokerSnapshot, SnapshotRecoveryInput, finalize};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::ConfigValues;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::{FileSystem, OpenMode, SharedFs, read_file};
use strandline_log::testing::committed;
use strandline_log::{FileCache, Log, LogConfig, LogOptions};

use super::programs::Outcome;
use super::{DATA, Simulation};
use crate::cluster::image;

const COPY: &str = "/copy";

impl Simulation {
    /// Takes a snapshot of the cluster and checks it, if all brokers are running.
    pub(super) fn check_copy(&self) {
        let managers: Option<Vec<_>> = self.cluster.brokers.iter().map(|broker| broker.manager()).collect();
        let Some(managers) = managers else { return };

        let copy: SharedFs = Arc::new(MemoryFs::new());
        let mut open = Vec::new();
        let mut epochs = BTreeMap::new();
        let mut ends = BTreeMap::new();
        for (broker, cut) in self.cluster.brokers.iter().zip(BrokerSnapshot::capture_all(&managers)) {
            let disk = broker.disk();
            for partition in cut.write(disk.as_ref(), Path::new(COPY), None, None).unwrap() {
                epochs.insert(partition.id(), partition.leader_epoch);
                ends.insert(partition.id(), partition.log_end);
                open.extend(partition.has_open_transaction.then(|| partition.id()));
                copy_partition_files(disk.as_ref(), copy.as_ref(), &Path::new(COPY).join(partition.id().to_string()));
            }
            disk.remove_dir_all(Path::new(COPY)).unwrap();
        }

        let epoch = |topic: &str, index: i32| epochs.get(&TopicPartition::new(topic, index)).copied();
        let image = image(&self.cluster.brokers, 2).copy(|_| true, None, epoch).unwrap();
        let now = self.cluster.now();
        let values = ConfigValues::broker(std::iter::empty::<(&str, &str)>()).unwrap().0;
        let unsettled = SnapshotRecoveryInput {
            root: Path::new(COPY),
            image: &image,
            end_offsets: &ends,
            unchecked_partitions: &open,
            as_of: None,
        };
        finalize(copy.clone(), &unsettled, &values, now).unwrap();

        let seen = DATA.map(|broker| transactions(&copy, self.cluster.brokers[broker].id(), now));
        for (number, written) in self.written.iter().enumerate() {
            let seen = seen.each_ref().map(|seen| seen.iter().filter(|other| **other == number).count() as i32);
            match written.outcome {
                Outcome::NotCommitted => assert_eq!(seen, [0; 2], "the copy has transaction {number}, which is open"),
                Outcome::Unknown if seen == [0; 2] => {}
                _ => assert_eq!(seen, written.records, "transaction {number} is torn in a copy: {written:?}"),
            }
        }
    }
}

/// Copies the files of a partition to another disk.
fn copy_partition_files(from: &dyn FileSystem, to: &dyn FileSystem, dir: &Path) {
    to.create_dir_all(dir).unwrap();
    for entry in from.list(dir).unwrap() {
        let path = dir.join(entry.name);
        let bytes = read_file(from, &path, usize::MAX).unwrap().unwrap();
        to.open(&path, OpenMode::Fresh).unwrap().write_at(0, &mut [std::io::IoSlice::new(&bytes)]).unwrap();
    }
}

/// Returns the transaction number of each record that a `read_committed` consumer would see.
fn transactions(fs: &SharedFs, partition: &TopicPartition, now: i64) -> Vec<usize> {
    let options = LogOptions {
        partition: partition.clone(),
        dir: Path::new(COPY).join(partition.to_string()),
        config: LogConfig::default(),
        file_cache: FileCache::new(fs.clone(), 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: true,
        now,
    };

    let log = Log::open(options).unwrap().0;
    assert_eq!(log.last_stable_offset(), log.log_end_offset(), "a transaction hangs in the copy of {partition}");

    let reader = log.reader();
    let mut offset = 0;
    let mut numbers = Vec::new();
    while offset < log.log_end_offset() {
        let read = reader.read(offset, 1 << 20, Offset::MAX, true).unwrap();
        let found = committed(&read.records, read.aborted_transactions());
        numbers.extend(found.records.into_iter().map(|(_, value)| value.parse::<usize>().unwrap()));
        offset = found.next.unwrap();
    }
    numbers
}
