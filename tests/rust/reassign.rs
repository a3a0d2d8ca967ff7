//! Tests for partition reassignment among three brokers, with concurrent writes: new replicas catch up, and old
//! replicas are deleted.

use std::path::Path;

use strandline_admin::reassign::Reassignment;
use strandline_admin::topics::NewTopic;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_log::fs::FileSystem;
use strandline_metadata::image::PartitionImage;
use strandline_protocol::ErrorCode;

use crate::cluster::{ClusterFixture, PATIENCE, numbers, run};

impl ClusterFixture {
    /// Starts three brokers, and creates the partition `t-0` on `replicas`.
    async fn placed(replicas: &[NodeId], overrides: &[(&str, &str)]) -> ClusterFixture {
        let fixture = ClusterFixture::with(overrides).await;
        let assignments = [(0, replicas.to_vec())].into();
        fixture.make(NewTopic { assignments, ..NewTopic::new("t", 1) }).await;
        fixture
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
    fn has_partition_dir(&self, id: NodeId) -> bool {
        let entries = self.disk.list(Path::new(&format!("/data/broker-{id}"))).unwrap();
        entries.iter().any(|entry| entry.name == "t-0")
    }

    /// Waits until a broker has deleted the partition's directory, which happens shortly after the metadata change.
    async fn until_gone_from(&self, id: NodeId) {
        let waiting = async {
            while self.has_partition_dir(id) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.unwrap();
    }
}

#[test]
fn reassignment_during_writes_loses_no_records() {
    run(async {
        let fixture = ClusterFixture::placed(&[0, 1], &[]).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..50).await;
        fixture.reassign(Some(&[2, 1])).await.unwrap();
        fixture.send(&producer, "t", 50..100).await;
        fixture.until_at(&[2, 1]).await;
        assert!(fixture.moving().await.is_empty());
        fixture.send(&producer, "t", 100..120).await;
        producer.close(PATIENCE).await;
        let leader = fixture.leader("t");
        assert_ne!(leader, 0);
        assert_eq!(fixture.values_at(leader, "t").await, numbers(0..120));
        fixture.until_gone_from(0).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassignment_can_raise_and_lower_the_replication_factor() {
    run(async {
        let fixture = ClusterFixture::placed(&[0], &[]).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..20).await;
        fixture.reassign(Some(&[0, 1, 2])).await.unwrap();
        fixture.until_at(&[0, 1, 2]).await;
        fixture.send(&producer, "t", 20..40).await;
        fixture.cluster.kill_broker(0).await.unwrap();
        fixture.send(&producer, "t", 40..60).await;
        fixture.cluster.start_broker(0).await.unwrap();
        fixture.cluster.wait_healthy(PATIENCE).await.unwrap();
        fixture.reassign(Some(&[0])).await.unwrap();
        fixture.until_at(&[0]).await;
        fixture.send(&producer, "t", 60..70).await;
        producer.close(PATIENCE).await;
        assert_eq!(fixture.values_at(0, "t").await, numbers(0..70));
        fixture.until_gone_from(1).await;
        fixture.until_gone_from(2).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassignment_to_a_stopped_broker_waits_and_can_be_cancelled() {
    run(async {
        let fixture = ClusterFixture::placed(&[0, 1], &[]).await;
        fixture.cluster.kill_broker(2).await.unwrap();
        fixture.reassign(Some(&[0, 2])).await.unwrap();
        let [moving] = fixture.moving().await.try_into().unwrap();
        assert_eq!((moving.target(), moving.adding, moving.removing), (vec![0, 2], vec![2], vec![1]));
        fixture.reassign(None).await.unwrap();
        assert!(fixture.moving().await.is_empty());
        assert_eq!(fixture.reassign(None).await, Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
        fixture.until(|now| now.replicas == [0, 1]).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn replica_reassigned_while_broker_is_down_is_deleted_on_restart() {
    run(async {
        let fixture = ClusterFixture::placed(&[0, 1], &[]).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..10).await;
        producer.close(PATIENCE).await;
        fixture.cluster.kill_broker(1).await.unwrap();
        fixture.reassign(Some(&[0, 2])).await.unwrap();
        fixture.until(|now| now.replicas == [0, 2]).await;
        assert!(fixture.has_partition_dir(1));
        fixture.cluster.start_broker(1).await.unwrap();
        fixture.until_gone_from(1).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn reassigned_replica_survives_metadata_replay_on_restart() {
    run(async {
        let fixture = ClusterFixture::placed(&[0], &[]).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..30).await;
        producer.close(PATIENCE).await;
        fixture.reassign(Some(&[2])).await.unwrap();
        fixture.until_at(&[2]).await;
        fixture.until_gone_from(0).await;
        // The restarted broker replays its metadata log, whose early records place the partition on another broker.
        fixture.cluster.kill_broker(2).await.unwrap();
        fixture.cluster.start_broker(2).await.unwrap();
        fixture.until(|now| now.leader == 2).await;
        assert_eq!(fixture.values_at(2, "t").await, numbers(0..30));
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn preferred_leader_regains_leadership_after_a_restart() {
    run(async {
        let fixture = ClusterFixture::placed(&[0, 1, 2], &[("leader.imbalance.check.interval.seconds", "1")]).await;
        fixture.cluster.kill_broker(0).await.unwrap();
        fixture.until(|now| now.leader > 0).await;
        fixture.cluster.start_broker(0).await.unwrap();
        fixture.until(|now| now.leader == 0).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}
