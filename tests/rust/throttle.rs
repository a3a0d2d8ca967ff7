//! Tests for throttled partition reassignment (KIP-73) among three in-process brokers, with a manual clock.

use std::sync::Arc;
use std::time::Duration;

use strandline_admin::configs::{ConfigChange, ConfigResource};
use strandline_admin::topics::NewTopic;
use strandline_client::producer::{Producer, ProducerRecord};
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{NodeId, Offset, TopicPartition};

use crate::cluster::{ClusterFixture, PATIENCE, run};

/// The replica fetch size, which fits two records.
const FETCH: &str = "100000";
/// The throttle rate in bytes per second. One second's quota can be used in a single burst.
const RATE: u64 = 150_000;
const RECORD: usize = 45_000;
/// The time after which all earlier bytes have left the quota window.
const QUOTA_EXPIRY: Duration = Duration::from_secs(12);

struct Throttled {
    fixture: ClusterFixture,
    clock: Arc<ManualClock>,
    producer: Producer,
}

impl Throttled {
    /// Starts a cluster with `t-0` on brokers 0 and 1, and writes `records` records.
    async fn with(records: usize) -> Throttled {
        let clock = ManualClock::new(1_700_000_000_000);
        // With this long wait, a replica fetch completes in time only if the clock or a change wakes it.
        let overrides = [
            ("replica.fetch.max.bytes", FETCH),
            ("replica.fetch.response.max.bytes", FETCH),
            ("replica.fetch.wait.max.ms", "120000"),
            ("replica.lag.time.max.ms", "120000"),
        ];
        let fixture = ClusterFixture::on_clock(clock.clone(), &overrides).await;
        let assignments = [(0, vec![0, 1])].into();
        fixture.make(NewTopic { assignments, ..NewTopic::new("t", 1) }).await;
        let producer = fixture.producer();
        let throttled = Throttled { fixture, clock, producer };
        throttled.send(records).await;
        throttled
    }

    /// Writes records one at a time, waiting for all in-sync replicas to acknowledge each.
    async fn send(&self, records: usize) {
        let value = vec![b'v'; RECORD];
        for _ in 0..records {
            let value = Some(&value[..]);
            let timestamp = Some(self.clock.now());
            let record =
                ProducerRecord { topic: "t", partition: Some(0), value, timestamp, ..ProducerRecord::default() };
            self.producer.send_async(&record).await.unwrap().await.unwrap();
        }
    }

    async fn configure(&self, changes: &[(ConfigResource, Vec<ConfigChange>)]) {
        let admin = self.fixture.admin();
        for (_, changed) in admin.alter_configs(changes).await.unwrap() {
            changed.unwrap();
        }
        admin.close();
    }

    /// Starts reassigning the partition, without waiting for completion.
    async fn begin_move(&self, target: &[NodeId]) {
        let admin = self.fixture.admin();
        let moves = [(TopicPartition::new("t", 0), Some(target.to_vec()))];
        for (_, begun) in admin.alter_reassignments(&moves).await.unwrap() {
            begun.unwrap();
        }
        admin.close();
    }

    fn is_at(&self, replicas: &[NodeId]) -> bool {
        let broker = self.fixture.cluster.running().remove(0);
        broker.controller().read(|image| {
            let partition = image.partition("t", 0).unwrap();
            partition.replicas == replicas && !partition.is_reassigning()
        })
    }

    /// Returns the log end offset of broker 2.
    async fn reach(&self) -> Offset {
        let broker = self.fixture.cluster.broker(2).unwrap();
        match broker.open_partition("t", 0).await {
            Ok(partition) => partition.log_end_offset(),
            // The broker has not learned of its new replica yet.
            Err(_) => 0,
        }
    }

    async fn until_reached(&self, offset: Offset) {
        let waiting = async {
            while self.reach().await < offset {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.unwrap();
    }

    async fn until_at(&self, replicas: &[NodeId]) {
        let waiting = async {
            while !self.is_at(replicas) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.unwrap();
    }

    async fn end(self) {
        self.producer.close(PATIENCE).await;
        self.fixture.cluster.stop_all().await.unwrap();
    }
}

/// Checks that a reassignment is throttled when only `side` (`leader` or `follower`) has a rate limit.
fn check_throttled_reassignment(side: &'static str) {
    run(async move {
        let throttled = Throttled::with(20).await;
        let set =
            |key: &str, value: String| vec![ConfigChange::Set(format!("{side}.replication.throttled.{key}"), value)];
        let changes = [
            (ConfigResource::Topic("t".to_owned()), set("replicas", "*".to_owned())),
            (ConfigResource::Broker(None), set("rate", RATE.to_string())),
        ];
        throttled.configure(&changes).await;
        throttled.begin_move(&[0, 2]).await;
        throttled.until_reached(2).await;
        // Broker 1 is in sync, so its fetches are not delayed, but they count toward the quota.
        throttled.send(20).await;
        let held_at = throttled.reach().await;
        assert!(held_at <= 6, "{held_at} records at once");
        throttled.send(20).await;
        assert_eq!(throttled.reach().await, held_at, "no time has passed");
        assert!(!throttled.is_at(&[0, 2]));

        let mut reached = held_at;
        while !throttled.is_at(&[0, 2]) {
            throttled.clock.advance(QUOTA_EXPIRY);
            let next = (reached + 1).min(60);
            throttled.until_reached(next).await;
            if throttled.reach().await == 60 {
                break;
            }
            reached = throttled.reach().await;
        }
        throttled.until_at(&[0, 2]).await;
        throttled.end().await;
    });
}

#[test]
fn leader_throttle_slows_a_reassignment() {
    check_throttled_reassignment("leader");
}

#[test]
fn follower_throttle_slows_a_reassignment() {
    check_throttled_reassignment("follower");
}

/// A fetch is waiting on the leader when the throttle is removed, and the config change must wake it.
#[test]
fn reassignment_resumes_when_the_leader_rate_is_deleted() {
    run(async {
        let throttled = Throttled::with(20).await;
        let rate = "leader.replication.throttled.rate".to_owned();
        let all = vec![ConfigChange::Set("leader.replication.throttled.replicas".to_owned(), "0:0".to_owned())];
        let slow = vec![ConfigChange::Set(rate.clone(), "1".to_owned())];
        throttled
            .configure(&[(ConfigResource::Topic("t".to_owned()), all), (ConfigResource::Broker(Some(0)), slow)])
            .await;
        throttled.begin_move(&[0, 2]).await;
        throttled.until_reached(1).await;
        throttled.send(10).await;
        assert!(throttled.reach().await < 20 && !throttled.is_at(&[0, 2]));
        throttled.configure(&[(ConfigResource::Broker(Some(0)), vec![ConfigChange::Delete(rate)])]).await;
        throttled.until_at(&[0, 2]).await;
        throttled.end().await;
    });
}

#[test]
fn reassignment_resumes_after_lift_throttles() {
    run(async {
        let throttled = Throttled::with(20).await;
        let admin = throttled.fixture.admin();
        let moves = [(TopicPartition::new("t", 0), vec![2, 1])];
        for (_, set) in admin.throttle_moves(&moves, 1).await.unwrap() {
            set.unwrap();
        }
        throttled.begin_move(&[2, 1]).await;
        throttled.until_reached(1).await;
        throttled.send(10).await;
        assert!(throttled.reach().await < 20 && !throttled.is_at(&[2, 1]));
        assert!(admin.is_throttled("t").await.unwrap());
        // Lifting the throttles must be enough, without advancing the clock.
        for (_, lifted) in admin.lift_throttles(&["t".to_owned()]).await.unwrap() {
            lifted.unwrap();
        }
        throttled.until_at(&[2, 1]).await;
        assert_eq!(throttled.reach().await, 30);
        assert!(!admin.is_throttled("t").await.unwrap());
        admin.close();
        throttled.end().await;
    });
}
