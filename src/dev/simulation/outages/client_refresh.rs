//! After a silent broker is fenced, the other brokers disconnect librdkafka's consumers and idempotent producers.

use std::time::Duration;

use strandline_common::clock::SystemClock;
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;

use super::clients::Client;
use super::wires::{Wires, pass};
use super::{Cluster, NodeConfig, simulate};
use crate::{REPLICAS, TOPIC};

/// The broker that fails. It is the last one, so that removing it leaves the indexes of the others unchanged.
const FAULTY: NodeId = 2;
const SURVIVORS: [NodeId; 2] = [0, 1];

impl Cluster {
    async fn start_healed(config: NodeConfig) -> Cluster {
        let cluster = Cluster::start_with(Wires::new(0), &REPLICAS, |_| config).await;
        cluster.until_healed("the start").await;
        cluster
    }

    /// Returns a partition that `node` leads.
    fn partition_led_by(&self, node: NodeId) -> i32 {
        self.views()[0].iter().position(|partition| partition.leader == node).unwrap() as i32
    }

    async fn connect_librdkafka(&self, node: NodeId) -> Client {
        Client::connect_as(&self.wires, node, "librdkafka", "2.10.0").await
    }

    /// Writes to `node` for 15 s as an idempotent librdkafka producer, and checks that no request is executed without
    /// a response. Returns the time of each disconnect.
    async fn write_as_librdkafka(&self, node: NodeId) -> Vec<Duration> {
        let clock = SystemClock::shared();
        let index = self.partition_led_by(node);
        let partition = self.brokers[node as usize].broker().open_partition(TOPIC, index).await.unwrap();
        let mut producer = self.connect_librdkafka(node).await;
        let mut disconnects = Vec::new();
        let mut acknowledged = 0;

        while clock.monotonic() < Duration::from_secs(15) {
            match producer.produce_idempotently(index, acknowledged).await {
                ErrorCode::NONE => acknowledged += 1,
                code => {
                    assert_eq!(code, ErrorCode::NETWORK_EXCEPTION);
                    disconnects.push(clock.monotonic());
                    producer = self.connect_librdkafka(node).await;
                }
            }
            pass(100).await;
            assert_eq!(partition.log_end_offset(), i64::from(acknowledged));
        }
        disconnects
    }

    /// Returns the time of each disconnect from either survivor, in order.
    async fn disconnects_from_survivors(&self) -> Vec<Duration> {
        let (first, second) = tokio::join!(self.write_as_librdkafka(0), self.write_as_librdkafka(1));
        let mut disconnects = [first, second].concat();
        disconnects.sort();
        disconnects
    }
}

#[test]
fn the_survivors_close_librdkafka_connections_eight_times_without_duplicating_a_record() {
    simulate(async {
        let cluster = Cluster::start_healed(&[]).await;
        cluster.wires.paused.set(&[FAULTY]);

        let disconnects = cluster.disconnects_from_survivors().await;
        assert_eq!(disconnects.len(), 8, "{disconnects:?}");
        assert!(disconnects[0] < Duration::from_secs(3), "{disconnects:?}");
        assert!(disconnects.windows(2).all(|pair| pair[1] - pair[0] > Duration::from_millis(800)), "{disconnects:?}");

        cluster.wires.paused.set(&[]);
        cluster
    });
}

#[test]
fn no_connection_is_closed_after_a_clean_stop_or_a_kill() {
    for is_clean in [true, false] {
        simulate(async {
            let mut cluster = Cluster::start_healed(&[]).await;
            let faulty = cluster.brokers.remove(FAULTY as usize);
            if is_clean {
                faulty.stop().await.unwrap();
            } else {
                faulty.kill().await;
            }

            assert!(cluster.disconnects_from_survivors().await.is_empty());
            cluster
        });
    }
}

#[test]
fn no_connection_is_closed_without_slow_broker_detection() {
    simulate(async {
        let cluster = Cluster::start_healed(&[("slow.broker.detection.enable", "false")]).await;
        cluster.wires.paused.set(&[FAULTY]);
        assert!(cluster.disconnects_from_survivors().await.is_empty());
        cluster.wires.paused.set(&[]);
        cluster
    });
}

#[test]
fn a_connection_stays_open_if_closing_it_is_unsafe_or_useless() {
    simulate(async {
        let cluster = Cluster::start_healed(&[]).await;
        let index = cluster.partition_led_by(0);

        let mut consumer = cluster.connect_librdkafka(0).await;
        consumer.fetch(index, 0).await;
        let mut group_member = cluster.connect_librdkafka(0).await;
        let mut non_idempotent_producer = cluster.connect_librdkafka(0).await;
        non_idempotent_producer.produce(index, -1).await;
        let mut java_producer = Client::connect_as(&cluster.wires, 0, "apache-kafka-java", "4.4.0").await;
        java_producer.produce_idempotently(index, 0).await;

        cluster.wires.paused.set(&[FAULTY]);
        pass(3_000).await;
        let mut informed_consumer = cluster.connect_librdkafka(0).await;
        informed_consumer.listed_brokers().await;
        informed_consumer.fetch(index, 0).await;
        pass(12_000).await;

        assert!(consumer.is_closed());
        assert!(!group_member.is_closed());
        assert!(!non_idempotent_producer.is_closed());
        assert!(!java_producer.is_closed());
        assert!(!informed_consumer.is_closed());
        cluster.wires.paused.set(&[]);
        cluster
    });
}

#[test]
fn a_silent_broker_stays_unlisted_when_the_fetches_from_it_time_out() {
    simulate(async {
        let cluster = Cluster::start_healed(&[]).await;
        let leaders = cluster.until_healed("the start").await;
        cluster.write(&leaders, -1).await;
        cluster.wires.paused.set(&[FAULTY]);
        pass(3_000).await;

        let mut client = Client::connect(&cluster.wires, 0).await;
        for _ in 0..80 {
            assert_eq!(client.listed_brokers().await, SURVIVORS);
            pass(500).await;
        }
        cluster.wires.paused.set(&[]);
        cluster
    });
}
