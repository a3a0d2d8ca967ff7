//! Tests for replication, leader election and recovery with three brokers in one process. They use Strandline's own
//! producer and the system clock, and always wait for a response or a state, never for a fixed time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use strandline_admin::{Admin, topics::NewTopic};
use strandline_client::ConnectionFactory;
use strandline_client::consumer::Consumer;
use strandline_client::producer::{Producer, ProducerRecord};
use strandline_cluster::{BrokerSettings, BrokerState, LinkFaults, LocalCluster, LocalError};
use strandline_common::clock::{SharedClock, SystemClock};
use strandline_common::ids::NodeId;
use strandline_common::transport::TcpTransport;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_controller::MetadataUpdate;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::MetadataRecord;
use strandline_network::MetadataRequestScope;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_record::batches;
use strandline_security::ClientSecurity;

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Three brokers that share an in-memory disk.
pub(crate) struct ClusterFixture {
    pub(crate) cluster: LocalCluster,
    pub(crate) disk: Arc<MemoryFs>,
    pub(crate) connector: ConnectionFactory,
}

impl ClusterFixture {
    pub(crate) async fn new() -> ClusterFixture {
        ClusterFixture::with(&[]).await
    }

    /// Starts the cluster with additional broker settings.
    pub(crate) async fn with(overrides: &[(&str, &str)]) -> ClusterFixture {
        ClusterFixture::on_clock(SystemClock::shared(), overrides).await
    }

    /// Starts the cluster with the given clock, which drives everything except socket timeouts.
    pub(crate) async fn on_clock(clock: SharedClock, overrides: &[(&str, &str)]) -> ClusterFixture {
        let disk = Arc::new(MemoryFs::new());
        let mut settings = BrokerSettings::new().with_file_system(disk.clone()).without_sync().with_moved_clock(clock);
        settings.set("broker.session.timeout.ms", "3000");
        settings.set("replica.lag.time.max.ms", "2000");
        overrides.iter().for_each(|(key, value)| settings.set(key, value));
        let cluster = LocalCluster::start(&settings, 3, "127.0.0.1", 0, Path::new("/data")).await.unwrap();
        let runtime = tokio::runtime::Handle::current();
        let connector = ConnectionFactory {
            transport: TcpTransport::shared(),
            clock: SystemClock::shared(),
            runtime,
            tokens: None,
            security: ClientSecurity::default(),
        };
        ClusterFixture { cluster, disk, connector }
    }

    pub(crate) fn values(&self, scope: ConfigScope, overrides: &[(&str, &str)]) -> ConfigValues {
        let bootstrap = self.cluster.bootstrap_servers();
        let all = [("bootstrap.servers", bootstrap.as_str())];
        ConfigValues::client(scope, all.into_iter().chain(overrides.iter().copied())).unwrap().0
    }

    pub(crate) async fn create(&self, topic: &str, replicas: i16) {
        self.make(NewTopic { replication_factor: Some(replicas), ..NewTopic::new(topic, 1) }).await;
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new(self.connector.clone(), &self.values(ConfigScope::Admin, &[])).unwrap()
    }

    pub(crate) async fn make(&self, topic: NewTopic) {
        let admin = self.admin();
        let [(_, made)] = self.cluster.create_topics(&admin, &[topic]).await.unwrap().try_into().ok().unwrap();
        made.unwrap();
        admin.close();
        self.cluster.wait_healthy(PATIENCE).await.unwrap();
    }

    pub(crate) fn producer(&self) -> Producer {
        self.producer_with(&[("acks", "all"), ("linger.ms", "0")])
    }

    pub(crate) fn producer_with(&self, overrides: &[(&str, &str)]) -> Producer {
        Producer::new(self.connector.clone(), &self.values(ConfigScope::Producer, overrides)).unwrap()
    }

    pub(crate) fn consumer_with(&self, overrides: &[(&str, &str)]) -> Consumer {
        Consumer::new(self.connector.clone(), &self.values(ConfigScope::Consumer, overrides)).unwrap()
    }

    pub(crate) async fn send(&self, producer: &Producer, topic: &str, numbers: std::ops::Range<u32>) {
        for number in numbers {
            let value = number.to_string();
            let record = ProducerRecord {
                topic,
                partition: Some(0),
                value: Some(value.as_bytes()),
                ..ProducerRecord::default()
            };
            producer.send_async(&record).await.unwrap().await.unwrap();
        }
    }

    pub(crate) fn leader(&self, topic: &str) -> NodeId {
        let broker = self.cluster.running().remove(0);
        broker.controller().read(|image| image.partition(topic, 0).unwrap().leader)
    }

    pub(crate) fn controller(&self) -> NodeId {
        self.controllers()[0]
    }

    /// Returns the brokers that believe they are the active controller.
    fn controllers(&self) -> Vec<NodeId> {
        let leads = |broker: &&Arc<strandline_broker::Broker>| broker.controller().leader().borrow().is_us;
        self.cluster.running().iter().filter(leads).map(|broker| broker.node().id).collect()
    }

    /// Returns the record values in partition 0 of a topic on one broker, up to its high watermark.
    pub(crate) async fn values_at(&self, id: NodeId, topic: &str) -> Vec<String> {
        let partition = self.cluster.broker(id).unwrap().open_partition(topic, 0).await.unwrap();
        let reader = partition.log_reader();
        let end = partition.high_watermark();
        let mut values = Vec::new();
        let mut offset = 0;
        while offset < end {
            let read = reader.read(offset, 1 << 20, end, true).unwrap();
            for batch in batches(&read.records) {
                let batch = batch.unwrap();
                offset = batch.next_offset();
                for record in batch.body(1 << 20).unwrap().iter() {
                    values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
                }
            }
        }
        values
    }
}

pub(crate) fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(3 * PATIENCE, test).await.unwrap() });
}

#[test]
fn acknowledged_records_are_on_all_replicas() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..100).await;
        producer.close(PATIENCE).await;
        for id in fixture.cluster.ids() {
            let partition = fixture.cluster.broker(id).unwrap().open_partition("t", 0).await.unwrap();
            assert_eq!(partition.log_end_offset(), 100, "broker {id}");
        }
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn killing_the_leader_loses_no_records() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..50).await;
        let first = fixture.leader("t");
        fixture.cluster.kill_broker(first).await.unwrap();
        fixture.send(&producer, "t", 50..100).await;
        let second = fixture.leader("t");
        assert_ne!(second, first);
        assert_eq!(fixture.values_at(second, "t").await, numbers(0..100));
        fixture.cluster.start_broker(first).await.unwrap();
        fixture.cluster.wait_healthy(PATIENCE).await.unwrap();
        fixture.send(&producer, "t", 100..110).await;
        producer.close(PATIENCE).await;
        for id in fixture.cluster.ids() {
            let partition = fixture.cluster.broker(id).unwrap().open_partition("t", 0).await.unwrap();
            assert_eq!(partition.log_end_offset(), 110, "broker {id}");
        }
        assert_eq!(fixture.values_at(fixture.leader("t"), "t").await, numbers(0..110));
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn rolling_restart_loses_no_records() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let producer = fixture.producer();
        for (round, id) in (0..).zip(fixture.cluster.ids()) {
            fixture.cluster.stop_broker(id).await.unwrap();
            fixture.send(&producer, "t", round * 10..round * 10 + 10).await;
            fixture.cluster.start_broker(id).await.unwrap();
            fixture.cluster.wait_healthy(PATIENCE).await.unwrap();
        }
        producer.close(PATIENCE).await;
        assert_eq!(fixture.values_at(fixture.leader("t"), "t").await, numbers(0..30));
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn new_controller_is_elected_after_a_kill() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let first = fixture.controller();
        fixture.cluster.kill_broker(first).await.unwrap();
        fixture.create("u", 2).await;
        assert_ne!(fixture.controller(), first);
        let producer = fixture.producer();
        fixture.send(&producer, "u", 0..10).await;
        producer.close(PATIENCE).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}

/// Stops a partition leader, and returns whether it announced a controlled shutdown to the controller first.
async fn announces_controlled_shutdown(enabled: &str) -> bool {
    let fixture = ClusterFixture::with(&[("controlled.shutdown.enable", enabled)]).await;
    fixture.create("t", 3).await;
    let stopped = fixture.leader("t");
    let witness = fixture.cluster.ids().into_iter().find(|id| *id != stopped).unwrap();
    let mut news = fixture.cluster.broker(witness).unwrap().controller().subscribe();
    fixture.cluster.stop_broker(stopped).await.unwrap();
    let mut is_listed = false;
    let mut note = |news: MetadataUpdate| {
        if let MetadataUpdate::Records { records, .. } = news {
            is_listed |= records.iter().any(|record| {
                matches!(record, MetadataRecord::BrokerRegistrationChange(change) if change.in_controlled_shutdown == 1)
            });
        }
    };
    let broker = fixture.cluster.broker(witness).unwrap();
    while broker.controller().read(|image| image.partition("t", 0).unwrap().leader) == stopped {
        note(news.recv().await.unwrap());
    }
    while let Some(Some(news)) = news.recv().now_or_never() {
        note(news);
    }
    fixture.cluster.stop_all().await.unwrap();
    is_listed
}

#[test]
fn stopping_broker_uses_controlled_shutdown_unless_disabled() {
    run(async {
        assert!(announces_controlled_shutdown("true").await);
        assert!(!announces_controlled_shutdown("false").await);
    });
}

#[test]
fn each_broker_advertises_itself_as_controller_and_forwards() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let admin = fixture.admin();
        admin.network().refresh(MetadataRequestScope::All).await.unwrap();
        let controller_of = async |id| {
            let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
            admin.network().call(id, &request).await.unwrap().controller_id
        };
        for id in fixture.cluster.ids() {
            assert_eq!(controller_of(id).await, id);
        }
        // This holds even before the other brokers detect that the active controller is gone.
        let gone = fixture.controller();
        fixture.cluster.kill_broker(gone).await.unwrap();
        for id in fixture.cluster.ids().into_iter().filter(|id| *id != gone) {
            assert_eq!(controller_of(id).await, id);
        }
        fixture.create("t", 2).await;
        admin.close();
        fixture.cluster.stop_all().await.unwrap();
    });
}

/// librdkafka does not retry after `NOT_CONTROLLER`, so the request must be forwarded instead.
#[test]
fn a_former_controller_forwards_requests() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let first = fixture.controller();
        let others: BTreeSet<NodeId> = fixture.cluster.ids().into_iter().filter(|id| *id != first).collect();
        let admin = fixture.admin();
        admin.network().refresh(MetadataRequestScope::All).await.unwrap();
        let connection = admin.network().connection(first).await.unwrap();
        fixture.cluster.change_links(|links| links.partition(&[BTreeSet::from([first]), others])).await;
        let topic =
            CreatableTopic { name: "t".into(), num_partitions: 1, replication_factor: 3, ..CreatableTopic::default() };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..CreateTopicsRequest::default() };
        let asking = tokio::spawn(async move { connection.call(&request).await });
        // Wait until another node leads. The former controller learns of it while the request is in flight.
        while fixture.controllers().iter().all(|id| *id == first) {
            tokio::task::yield_now().await;
        }
        fixture.cluster.change_links(LinkFaults::heal).await;
        let response = asking.await.unwrap().unwrap();
        assert_eq!(response.topics[0].error_code, ErrorCode::NONE, "{:?}", response.topics[0].error_message);
        admin.close();
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn deletion_succeeds_if_the_controller_dies_between_its_commit_and_its_response() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let controller = fixture.controller();
        let others: Vec<NodeId> = fixture.cluster.ids().into_iter().filter(|id| *id != controller).collect();
        let [forwarder, isolated] = others.try_into().unwrap();
        let admin = fixture.admin();
        admin.network().refresh(MetadataRequestScope::All).await.unwrap();
        let connection = admin.network().connection(forwarder).await.unwrap();

        // The controller delays its response while it waits for the isolated broker to apply the deletion.
        fixture.cluster.change_links(|links| links.block(controller, isolated)).await;
        let by_name = |name: &str| DeleteTopicState { name: Some(name.into()), ..DeleteTopicState::default() };
        let topics = vec![by_name("t"), by_name("never-created")];
        let request = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..DeleteTopicsRequest::default() };
        let asking = tokio::spawn(async move { connection.call(&request).await });
        while fixture.cluster.broker(forwarder).unwrap().controller().read(|image| image.topic("t").is_some()) {
            tokio::task::yield_now().await;
        }
        fixture.cluster.change_links(|links| links.block(controller, forwarder)).await;
        fixture.cluster.kill_broker(controller).await.unwrap();

        let response = asking.await.unwrap().unwrap();
        let codes: Vec<ErrorCode> = response.responses.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
        admin.close();
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn create_topics_waits_for_every_reachable_broker() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let admin = fixture.admin();
        let topics = ["terns", "gulls", "terns"].map(|name| NewTopic::new(name, 1));
        let known = |name: &str| {
            let running = fixture.cluster.running();
            running.iter().filter(|broker| broker.controller().read(|image| image.topic(name).is_some())).count()
        };
        let made = fixture.cluster.create_topics(&admin, &topics[..2]).await.unwrap();
        assert!(made.iter().all(|(_, made)| made.is_ok()), "{made:?}");
        assert_eq!((known("terns"), known("gulls")), (3, 3));
        let again = fixture.cluster.create_topics(&admin, &topics[2..]).await.unwrap();
        assert_eq!(again[0].1.as_ref().unwrap_err().code(), Some(ErrorCode::TOPIC_ALREADY_EXISTS));
        // Topic creation must neither wait for nor query a paused broker, even if the client is already connected to
        // it.
        admin.network().refresh(MetadataRequestScope::All).await.unwrap();
        let paused = fixture.cluster.ids().into_iter().find(|id| *id != fixture.controller()).unwrap();
        admin.network().connection(paused).await.unwrap();
        fixture.cluster.pause_broker(paused).unwrap();
        let cluster = &fixture.cluster;
        let topics = [NewTopic::new("skuas", 1)];
        // The call must return before a request to the paused broker would time out.
        let made =
            tokio::time::timeout(PATIENCE * 9 / 10, cluster.create_topics(&admin, &topics)).await.unwrap().unwrap();
        assert!(made[0].1.is_ok(), "{made:?}");
        fixture.cluster.resume_broker(paused).unwrap();
        admin.close();
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn unknown_broker_id_and_wrong_broker_state_are_errors() {
    run(async {
        let fixture = ClusterFixture::new().await;
        assert!(matches!(fixture.cluster.kill_broker(7).await, Err(LocalError::Unknown { id: 7, .. })));
        assert!(matches!(fixture.cluster.start_broker(1).await, Err(LocalError::State { .. })));
        fixture.cluster.kill_broker(1).await.unwrap();
        assert!(matches!(fixture.cluster.stop_broker(1).await, Err(LocalError::State { .. })));
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn every_replica_reports_its_log_end_offset() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..10).await;
        producer.close(PATIENCE).await;
        let admin = fixture.admin();
        let [(_, view)] = admin.describe_topics(&["t".to_owned()]).await.unwrap().try_into().ok().unwrap();
        let [reach] = admin.replica_offsets(&view.unwrap()).await.try_into().ok().unwrap();
        assert_eq!(reach.log_ends, BTreeMap::from([(0, 10), (1, 10), (2, 10)]));
        assert_eq!((reach.earliest, reach.latest), (Some(0), Some(10)));
        admin.close();
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn cluster_can_run_brokers_in_separate_processes() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let command = [env!("CARGO_BIN_EXE_strandline"), "serve", "--for-parent"].map(Into::into);
        let mut settings = BrokerSettings::new().in_processes(command.to_vec());
        settings.set("broker.session.timeout.ms", "3000");
        let cluster = LocalCluster::start(&settings, 3, "127.0.0.1", 0, data.path()).await.unwrap();
        cluster.wait_healthy(PATIENCE).await.unwrap();
        assert!(cluster.is_apart() && cluster.running().is_empty());
        let pid = cluster.pid(1).unwrap().unwrap();
        cluster.kill_broker(1).await.unwrap();
        assert_eq!((cluster.state(1).unwrap(), cluster.exit_code(1).unwrap()), (BrokerState::Stopped, Some(-9)));
        cluster.change_links(|links| links.partition(&[BTreeSet::from([1]), BTreeSet::from([0, 2])])).await;
        cluster.change_links(LinkFaults::heal).await;
        cluster.start_broker(1).await.unwrap();
        assert_ne!(cluster.pid(1).unwrap(), Some(pid));
        cluster.wait_healthy(PATIENCE).await.unwrap();
        cluster.stop_all().await.unwrap();
        assert_eq!(cluster.pid(0).unwrap(), None);
    });
}

/// The response is sent only after every live broker knows the topic, because the client may contact any of them next.
#[test]
fn all_brokers_know_a_topic_when_create_topics_responds() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let admin = fixture.admin();
        for number in 0..60 {
            let name = format!("tide-{number}");
            let made = admin.create_topics(&[NewTopic::new(&name, 1)]).await.unwrap();
            assert!(made.iter().all(|(_, made)| made.is_ok()), "{made:?}");
            for broker in fixture.cluster.running() {
                let known = broker.controller().read(|image| image.topic(&name).is_some());
                assert!(known, "broker {} does not know {name}", broker.node().id);
            }
        }
        admin.close();
    });
}

#[test]
fn new_topic_can_have_replicas_on_an_offline_broker() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let gone = (0..3).find(|id| *id != fixture.controller()).unwrap();
        fixture.cluster.kill_broker(gone).await.unwrap();
        let admin = fixture.admin();
        let topic = NewTopic { replication_factor: Some(3), ..NewTopic::new("tide", 3) };
        let made = admin.create_topics(&[topic]).await.unwrap();
        assert!(made.iter().all(|(_, made)| made.is_ok()), "{made:?}");
        admin.close();
        fixture.cluster.start_broker(gone).await.unwrap();
        fixture.cluster.wait_healthy(PATIENCE).await.unwrap();
        let broker = fixture.cluster.running().remove(0);
        let in_sync = broker.controller().read(|image| image.partition("tide", 0).unwrap().isr.len());
        assert_eq!(in_sync, 3);
    });
}
