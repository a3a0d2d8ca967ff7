//! Tests for partition reassignment among three brokers, with concurrent writes: new replicas catch up, and old
//! replicas are deleted.

use std::path::Path;

use strandline_admin::reassign::Reassignment;
use strandline_admin::topics::NewTopic;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_log::fs::FileSystem;
use strandline_metadata::image::PartitionImage;
use strandline_protocol::ErrorCode;

use crate::cluster::{PATIENCE, Shore, numbers, run};

impl Shore {
    /// Starts three brokers, and creates the partition `t-0` on `replicas`.
    async fn placed(replicas: &[NodeId], overrides: &[(&str, &str)]) -> Shore {
        let shore = Shore::with(overrides).await;
        let assignments = [(0, replicas.to_vec())].into();
        shore.make(NewTopic { assignments, ..NewTopic::new("t", 1) }).await;
        shore
    }

    /// Reassigns the partition to `target`, or cancels the reassignment if `target` is `None`.
    async fn reassign(&self, target: Option<&[NodeId]>) -> Result<(), ErrorCode> {
        let admin = self.admin();
        let moves = [(TopicPartition::new("t", 0), target.map(<[NodeId]>::to_vec))];
        let [(_, done)] = admin.alter_reassignments(&moves).await.unwrap().try_into().ok().unwrap();
        admin.close();
        done.map_err(|error| error.code().unwrap())
    }

    async fn moving(&self) -> Vec<Reassignment> {
        let admin = self.admin();
        let moving = admin.list_reassignments(None).await.unwrap();
        admin.close();
        moving
    }

    /// Waits until the partition's metadata on the first running broker satisfies a condition.
    async fn until(&self, condition: impl Fn(&PartitionImage) -> bool) {
        let broker = self.cluster.running().remove(0);
        let mut news = broker.controller().subscribe();
        let waiting = async {
            while !broker.controller().read(|image| condition(image.partition("t", 0).unwrap())) {
                news.recv().await.unwrap();
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.unwrap();
    }

    async fn until_at(&self, replicas: &[NodeId]) {
        self.until(|now| now.replicas == replicas && !now.is_reassigning()).await;
        self.cluster.wait_healthy(PATIENCE).await.unwrap();
    }

    /// Returns whether the partition's directory exists on a broker.
    fn lies_at(&self, id: NodeId) -> bool {
        let entries = self.disk.list(Path::new(&format!("/data/broker-{id}"))).unwrap();
        entries.iter().any(|entry| entry.name == "t-0")
    }

    /// Waits until a broker has deleted the partition's directory, which happens shortly after the metadata change.
    async fn until_gone_from(&self, id: NodeId) {
        let waiting = async {
            while self.lies_at(id) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.unwrap();
    }
}

#[test]
fn reassignment_during_writes_loses_no_records() {
    run(async {
        let shore = Shore::placed(&[0, 1], &[]).await;
        let producer = shore.producer();
        shore.send(&producer, "t", 0..50).await;
        shore.reassign(Some(&[2, 1])).await.unwrap();
        shore.send(&producer, "t", 50..100).await;
        shore.until_at(&[2, 1]).await;
        assert!(shore.moving().await.is_empty());
        shore.send(&producer, "t", 100..120).await;
        producer.close(PATIENCE).await;
        let leader = shore.leader("t");
        assert_ne!(leader, 0);
        assert_eq!(shore.values_at(leader, "t").await, numbers(0..120));
        shore.until_gone_from(0).await;
        shore.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassignment_can_raise_and_lower_the_replication_factor() {
    run(async {
        let shore = Shore::placed(&[0], &[]).await;
        let producer = shore.producer();
        shore.send(&producer, "t", 0..20).await;
        shore.reassign(Some(&[0, 1, 2])).await.unwrap();
        shore.until_at(&[0, 1, 2]).await;
        shore.send(&producer, "t", 20..40).await;
        shore.cluster.kill_broker(0).await.unwrap();
        shore.send(&producer, "t", 40..60).await;
        shore.cluster.start_broker(0).await.unwrap();
        shore.cluster.wait_healthy(PATIENCE).await.unwrap();
        shore.reassign(Some(&[0])).await.unwrap();
        shore.until_at(&[0]).await;
        shore.send(&producer, "t", 60..70).await;
        producer.close(PATIENCE).await;
        assert_eq!(shore.values_at(0, "t").await, numbers(0..70));
        shore.until_gone_from(1).await;
        shore.until_gone_from(2).await;
        shore.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassignment_to_a_stopped_broker_waits_and_can_be_cancelled() {
    run(async {
        let shore = Shore::placed(&[0, 1], &[]).await;
        shore.cluster.kill_broker(2).await.unwrap();
        shore.reassign(Some(&[0, 2])).await.unwrap();
        let [moving] = shore.moving().await.try_into().unwrap();
        assert_eq!((moving.target(), moving.adding, moving.removing), (vec![0, 2], vec![2], vec![1]));
        shore.reassign(None).await.unwrap();
        assert!(shore.moving().await.is_empty());
        assert_eq!(shore.reassign(None).await, Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
        shore.until(|now| now.replicas == [0, 1]).await;
        shore.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn replica_reassigned_while_broker_is_down_is_deleted_on_restart() {
    run(async {
        let shore = Shore::placed(&[0, 1], &[]).await;
        let producer = shore.producer();
        shore.send(&producer, "t", 0..10).await;
        producer.close(PATIENCE).await;
        shore.cluster.kill_broker(1).await.unwrap();
        shore.reassign(Some(&[0, 2])).await.unwrap();
        shore.until(|now| now.replicas == [0, 2]).await;
        assert!(shore.lies_at(1));
        shore.cluster.start_broker(1).await.unwrap();
        shore.until_gone_from(1).await;
        shore.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassigned_replica_survives_metadata_replay_on_restart() {
    run(async {
        let shore = Shore::placed(&[0], &[]).await;
        let producer = shore.producer();
        shore.send(&producer, "t", 0..30).await;
        producer.close(PATIENCE).await;
        shore.reassign(Some(&[2])).await.unwrap();
        shore.until_at(&[2]).await;
        shore.until_gone_from(0).await;
        // The restarted broker replays its metadata log, whose early records place the partition on another broker.
        shore.cluster.kill_broker(2).await.unwrap();
        shore.cluster.start_broker(2).await.unwrap();
        shore.until(|now| now.leader == 2).await;
        assert_eq!(shore.values_at(2, "t").await, numbers(0..30));
        shore.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn preferred_leader_regains_leadership_after_a_restart() {
    run(async {
        let shore = Shore::placed(&[0, 1, 2], &[("leader.imbalance.check.interval.seconds", "1")]).await;
        shore.cluster.kill_broker(0).await.unwrap();
        shore.until(|now| now.leader > 0).await;
        shore.cluster.start_broker(0).await.unwrap();
        shore.until(|now| now.leader == 0).await;
        shore.cluster.stop_all().await.unwrap();
    });
}
