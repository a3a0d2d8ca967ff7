//! Tests of topic incarnations that share objects.

use strandline_common::ids::Uuid;
use strandline_store::{ObjectStoreOptions, Store};

use super::*;
use crate::RemoteSegment;
use crate::topics::{RemoteTopicCatalog, RemoteTopicLookupError};

struct TestStore {
    dir: tempfile::TempDir,
    files: RemoteSegmentStore,
}

fn new_incarnation(cluster_id: &str) -> RemotePartitionDir {
    RemotePartitionDir {
        cluster_id: cluster_id.into(),
        topic: "flights".into(),
        topic_id: Uuid::random(),
        partition: 0,
    }
}

fn origin(parent: &RemotePartitionDir, end: Offset, is_fork: bool) -> TopicOrigin {
    TopicOrigin {
        folder: parent.topic_prefix(),
        epoch: 1,
        ends: Some(vec![end]),
        is_fork,
        is_complete: false,
        earlier: None,
        undone: Default::default(),
    }
}

impl TestStore {
    fn new() -> TestStore {
        let dir = tempfile::tempdir().unwrap();
        TestStore {
            files: RemoteSegmentStore::new(
                Store::open(dir.path().to_str().unwrap(), &ObjectStoreOptions::default()).unwrap(),
            ),
            dir,
        }
    }

    /// Applies `change` to an incarnation's latest state, and writes the result as the next state.
    async fn change(&self, name: &RemotePartitionDir, change: impl FnOnce(&mut RemoteLogState)) {
        let (number, mut state) = self.files.newest_state(name).await.unwrap().unwrap_or_default();
        change(&mut state);
        assert!(self.files.create_state(name, number + 1, &state).await.unwrap());
    }

    /// Adds a segment of five records.
    async fn upload(&self, name: &RemotePartitionDir, start: Offset) {
        let object = name.segment(start, start + 5, 0);
        let path = self.dir.path().join(&object);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
        let end = start + 5;
        let epochs = vec![(0, start)];
        let segment = RemoteSegment {
            object,
            start,
            end,
            bytes: 1,
            tail: 1,
            max_timestamp: 7,
            min_timestamp: None,
            aborted_from: None,
            epochs,
        };
        self.change(name, |state| state.segments.push(segment)).await;
    }

    /// Applies retention, and returns how many objects it deletes.
    async fn expire(&self, name: &RemotePartitionDir, log_start: Offset) -> usize {
        let mut gone = Vec::new();
        self.change(name, |state| gone = state.advance_log_start(log_start)).await;
        self.files.release(name, &gone).await.unwrap()
    }

    async fn delete(&self, name: &RemotePartitionDir) {
        while self.files.delete_incarnation(&name.topic_prefix()).await.unwrap() > 0 {}
    }

    async fn newest(&self) -> Result<Uuid, RemoteTopicLookupError> {
        let topics =
            RemoteTopicCatalog::list(self.dir.path().to_str().unwrap(), &ObjectStoreOptions::default(), None).await?;
        Ok(topics.topic("flights").await?.unwrap().topic_id)
    }
}

#[tokio::test]
async fn shared_object_is_deleted_with_its_last_reference() {
    let store = TestStore::new();
    let one = new_incarnation("one");
    let fork = new_incarnation("fork");
    for start in [0, 5, 10] {
        store.upload(&one, start).await;
    }
    let (_, state) = store.files.adopt(&fork, &origin(&one, 12, true), true).await.unwrap();
    assert_eq!(state.end(), Some(10));
    assert_eq!(store.expire(&one, 5).await, 0);
    assert_eq!(store.expire(&fork, 5).await, 1);
    assert_eq!(store.newest().await.unwrap(), one.topic_id);
    store.delete(&one).await;
    assert_eq!(store.files.list("one").await.unwrap(), [state.segments[1].object.clone()]);
    store.files.delete_cluster("fork").await.unwrap();
    assert_eq!(std::fs::read_dir(store.dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn replaced_incarnation_keeps_objects_only_if_it_writes_again() {
    for writes_again in [false, true] {
        let store = TestStore::new();
        let first = new_incarnation("one");
        let second = new_incarnation("one");
        store.upload(&first, 0).await;
        store.upload(&first, 5).await;
        store.files.adopt(&second, &origin(&first, 10, false), false).await.unwrap();
        if writes_again {
            store.upload(&first, 10).await;
        }
        assert_eq!(store.expire(&second, 5).await, usize::from(!writes_again));
        store.delete(&second).await;
        assert_eq!(store.files.list("one").await.unwrap().is_empty(), !writes_again);
    }
}

#[tokio::test]
async fn lookup_is_ambiguous_when_the_origin_writes_after_a_restore() {
    let store = TestStore::new();
    let first = new_incarnation("one");
    let second = new_incarnation("two");
    store.upload(&first, 0).await;
    store.files.adopt(&second, &origin(&first, 5, false), false).await.unwrap();
    assert_eq!(store.newest().await.unwrap(), second.topic_id);
    store.upload(&first, 5).await;
    let error = store.newest().await.unwrap_err().to_string();
    assert!(error.contains("one") && error.contains("two (restored from one)"), "{error}");
}
