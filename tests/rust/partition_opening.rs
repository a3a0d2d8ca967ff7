//! Tests that a partition applies every metadata change that arrives while its log is being opened.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::ids::Uuid;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::{DirEntry, File, FileLock, FileStat, FileSystem, OpenMode, VolumeSpace};
use strandline_metadata::records::{
    ConfigRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
};
use strandline_metadata::{MetadataRecord, ResourceType};
use tokio::sync::oneshot;

use crate::nodes::until;

const OLD: Uuid = Uuid([7; 16]);
const NEW: Uuid = Uuid([8; 16]);

/// A file system that blocks the first creation of the directory `tide-0`. It signals the call, and waits to be
/// released.
#[derive(Debug)]
struct HeldFs {
    under: MemoryFs,
    hold: Mutex<Option<(oneshot::Sender<()>, mpsc::Receiver<()>)>>,
}

macro_rules! unchanged {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> io::Result<$result> { self.under.$name($($argument),*) })*
    };
}

impl FileSystem for HeldFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let hold = self.hold.lock().unwrap().take_if(|_| dir.ends_with("tide-0"));
        if let Some((reached, released)) = hold {
            reached.send(()).unwrap();
            released.recv().unwrap();
        }
        self.under.create_dir_all(dir)
    }

    unchanged! {
        open(path: &Path, mode: OpenMode) -> Arc<dyn File>;
        list(dir: &Path) -> Vec<DirEntry>;
        stat(path: &Path) -> Option<FileStat>;
        rename(from: &Path, to: &Path) -> ();
        reflink(file: &Path, name: &Path) -> ();
        link(file: &Path, name: &Path) -> ();
        remove_file(path: &Path) -> ();
        remove_dir_all(dir: &Path) -> ();
        sync_dir(dir: &Path) -> ();
        volume(dir: &Path) -> VolumeSpace;
        lock(path: &Path) -> Box<dyn FileLock>;
        lock_holder(path: &Path) -> Option<String>;
    }
}

/// A broker that is blocked opening `tide-0` for a request that has since been cancelled.
struct Opening {
    running: RunningBroker,
    fs: MemoryFs,
    release: mpsc::Sender<()>,
}

impl Opening {
    async fn begin() -> Opening {
        let (reached, is_reached) = oneshot::channel();
        let (release, released) = mpsc::channel();
        let fs = MemoryFs::new();
        let held = HeldFs { under: fs.clone(), hold: Mutex::new(Some((reached, released))) };
        let mut settings = BrokerSettings::new().with_file_system(Arc::new(held));
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("log.dirs", "/data");
        settings.set("node.id", "1");
        let running = RunningBroker::start(settings).await.unwrap();
        let opening = Opening { running, fs, release };
        opening.change(creation("tide", OLD)).await;
        opening.running.broker().wait_until_published().await;
        tokio::select! {
            opened = opening.running.broker().open_partition("tide", 0) => panic!("the disk did not hold up {opened:?}"),
            reached = is_reached => reached.unwrap(),
        }
        opening
    }

    /// Commits metadata records. The runtime is single-threaded, so the yield lets the broker start applying them.
    async fn change(&self, records: Vec<MetadataRecord>) {
        self.running.broker().controller().propose(|_| Ok(((), records))).await.unwrap();
        tokio::task::yield_now().await;
    }

    /// Unblocks the disk, and waits until the log is open and the changes are applied.
    async fn release(&self) {
        self.release.send(()).unwrap();
        self.running.broker().wait_until_published().await;
    }
}

/// Returns the metadata records that create a topic with broker 1 as leader and broker 2 as follower.
fn creation(name: &str, topic_id: Uuid) -> Vec<MetadataRecord> {
    let partition = PartitionRecord {
        topic_id,
        partition_id: 0,
        replicas: vec![1, 2],
        isr: vec![1, 2],
        leader: 1,
        leader_epoch: 0,
        partition_epoch: 0,
        ..Default::default()
    };
    vec![MetadataRecord::Topic(TopicRecord { name: name.into(), topic_id }), MetadataRecord::Partition(partition)]
}

fn deletion(topic_id: Uuid) -> Vec<MetadataRecord> {
    vec![MetadataRecord::RemoveTopic(RemoveTopicRecord { topic_id })]
}

fn assignment(replicas: &[i32], leader: i32) -> Vec<MetadataRecord> {
    let replicas = Some(replicas.to_vec());
    let isr = Some(vec![leader]);
    let change = PartitionChangeRecord { topic_id: OLD, partition_id: 0, replicas, isr, leader, ..Default::default() };
    vec![MetadataRecord::PartitionChange(change)]
}

fn config(kind: ResourceType, resource: &str, name: &str, value: &str) -> Vec<MetadataRecord> {
    let resource_name = resource.into();
    let name = name.into();
    let value = Some(value.into());
    vec![MetadataRecord::Config(ConfigRecord { resource_type: kind as i8, resource_name, name, value })]
}

#[tokio::test]
async fn isr_shrink_while_the_log_opens_is_applied() {
    let opening = Opening::begin().await;
    opening.change(assignment(&[1, 2], 1)).await;
    opening.release.send(()).unwrap();
    // The request must find the partition already open, instead of opening it.
    until("the log exists", || opening.fs.stat(Path::new("/data/tide-0/partition.metadata")).unwrap().is_some());
    opening.change(creation("other", NEW)).await;
    opening.running.broker().wait_until_published().await;
    assert_eq!(opening.running.broker().open_partition("tide", 0).await.unwrap().isr(), [1]);
    opening.running.stop().await.unwrap();
}

#[tokio::test]
async fn retention_change_while_the_log_opens_is_applied() {
    for (kind, resource, key) in
        [(ResourceType::Topic, "tide", "retention.ms"), (ResourceType::Broker, "", "log.retention.ms")]
    {
        let opening = Opening::begin().await;
        opening.change(config(kind, resource, key, "9000000000")).await;
        opening.release().await;
        let partition = opening.running.broker().open_partition("tide", 0).await.unwrap();
        assert_eq!(partition.with_log(|log| log.config().retention_ms), Some(9_000_000_000), "{key}");
        opening.running.stop().await.unwrap();
    }
}

#[tokio::test]
async fn log_deleted_or_reassigned_while_opening_leaves_no_directory() {
    for change in [deletion(OLD), assignment(&[2], 2)] {
        let opening = Opening::begin().await;
        opening.change(change.clone()).await;
        opening.release().await;
        opening.running.stop().await.unwrap();
        assert!(opening.fs.stat(Path::new("/data/tide-0")).unwrap().is_none(), "{change:?}");
    }
}

#[tokio::test]
async fn topic_recreated_while_opening_does_not_reuse_the_old_log() {
    let opening = Opening::begin().await;
    opening.change(deletion(OLD)).await;
    opening.change(creation("tide", NEW)).await;
    let (found, ()) = tokio::join!(opening.running.broker().open_partition("tide", 0), opening.release());
    assert_eq!(found.unwrap().topic_id(), NEW);
    opening.running.stop().await.unwrap();
}

#[tokio::test]
async fn topic_created_and_deleted_while_changes_are_queued_leaves_no_log() {
    const BRIEF: Uuid = Uuid([9; 16]);
    let opening = Opening::begin().await;
    opening.change(assignment(&[1, 2], 2)).await;
    opening.change(creation("other", BRIEF)).await;
    opening.running.broker().open_partition("other", 0).await.unwrap();
    opening.change(deletion(BRIEF)).await;
    opening.change(creation("other", NEW)).await;
    opening.release().await;
    assert_eq!(opening.running.broker().open_partition("other", 0).await.unwrap().topic_id(), NEW);
    opening.running.stop().await.unwrap();
}
