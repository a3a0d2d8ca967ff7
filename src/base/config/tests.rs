//! Tests for the consistency of the key tables, and for the message of each config error.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::alter::{AlterConfigOp, apply};
use super::key::SupportLevel;
use super::security::SecurityConfigReader;
use super::*;

const SCOPES: [ConfigScope; 8] = [
    ConfigScope::Broker,
    ConfigScope::Topic,
    ConfigScope::Group,
    ConfigScope::ClientMetrics,
    ConfigScope::Client,
    ConfigScope::Producer,
    ConfigScope::Consumer,
    ConfigScope::Admin,
];

fn broker_with(pairs: &[(&str, &str)]) -> ConfigValues {
    ConfigValues::broker(pairs.iter().copied()).unwrap().0
}

fn topic_with(pairs: &[(&str, &str)]) -> Result<ConfigValues, ConfigError> {
    ConfigValues::topic("flights", Arc::new(broker_with(&[])), pairs.iter().copied())
}

fn topic_error(name: &str, value: &str) -> String {
    topic_with(&[(name, value)]).unwrap_err().to_string()
}

fn broker_error(pairs: &[(&str, &str)]) -> String {
    ConfigValues::broker(pairs.iter().copied()).unwrap_err().to_string()
}

#[test]
fn every_default_is_valid_for_its_key() {
    for scope in SCOPES {
        for def in all(scope) {
            if let Some(text) = def.default_text() {
                let value = def.parse(&text);
                assert_eq!(value.as_ref(), Ok(&def.default_value()), "{} {}", scope, def.name);
                values::check(&ConfigOwner::new(scope, ""), def.name, &text).unwrap();
            }
        }
    }
}

#[test]
fn setting_either_session_timer_restores_kafkas_default_for_the_other() {
    let timers = |pairs: &[(&str, &str)]| {
        let values = broker_with(pairs);
        (values.get(broker::BROKER_HEARTBEAT_INTERVAL_MS), values.get(broker::BROKER_SESSION_TIMEOUT_MS))
    };
    assert_eq!(timers(&[]), (250, 2_000));
    assert_eq!(timers(&[("broker.heartbeat.interval.ms", "3000")]), (3_000, 9_000));
    assert_eq!(timers(&[("broker.session.timeout.ms", "30000")]), (2_000, 30_000));
    assert_eq!(timers(&[("broker.heartbeat.interval.ms", "250")]), timers(&[]));
    assert_eq!(timers(&[("broker.session.timeout.ms", "2000")]), timers(&[]));
}

#[test]
fn key_names_are_unique_within_scope() {
    for scope in SCOPES {
        let mut seen = HashSet::new();
        for def in all(scope) {
            assert!(seen.insert(def.name), "{} comes twice", def.name);
        }
    }
}

#[test]
fn topic_has_36_kafka_keys_and_synonyms_are_broker_keys() {
    // DescribeConfigs omits the restore, mirror and schema validation keys unless they are set.
    let restored = crate::topic::REMOTE_LOG_RESTORE_FROM.name();
    let is_hidden = |def: &&KeyDef| {
        def.name == restored || crate::mirror::is_own_key(def.name) || def.name.starts_with("confluent.")
    };
    let own = |def: &&KeyDef| def.name.starts_with("iceberg.") || def.name == "write.caching" || is_hidden(def);
    assert_eq!(all(ConfigScope::Topic).filter(|def| !own(def)).count(), 36);
    for def in all(ConfigScope::Topic).filter(|def| !is_hidden(def)) {
        for synonym in def.synonyms {
            let known = find(ConfigScope::Broker, synonym.name).unwrap();
            assert_eq!(known.support == SupportLevel::NotYet, def.support == SupportLevel::NotYet, "{}", def.name);
        }
        let topic = topic_with(&[]).unwrap();
        assert_eq!(topic.describe(def.name).unwrap().value, def.default_text(), "{}", def.name);
    }
}

#[test]
fn every_supported_key_has_a_description() {
    for def in SCOPES.into_iter().flat_map(all) {
        assert!(def.support != SupportLevel::Honoured || def.text.trim().ends_with(['.', ',', ')']), "{}", def.name);
    }
}

#[test]
fn out_of_range_error_describes_valid_values() {
    assert_eq!(
        topic_error("retention.bytes", "-5"),
        "retention.bytes for topic \"flights\" is -5: it must be -1 (no limit) or at least 0 bytes"
    );
    assert_eq!(
        topic_error("segment.bytes", "1000"),
        "segment.bytes for topic \"flights\" is 1000: it must be at least 1048576 bytes"
    );
    assert_eq!(
        topic_error("segment.bytes", "1g"),
        "segment.bytes for topic \"flights\" is 1g: it must be a whole number of bytes: at least 1048576 bytes, and \
         at most 2147483647"
    );
    assert_eq!(
        topic_error("cleanup.policy", "delete,shred"),
        "cleanup.policy for topic \"flights\" is delete,shred: it must be one or more of compact, delete"
    );
    assert_eq!(topic_error("preallocate", "yes"), "preallocate for topic \"flights\" is yes: it must be true or false");
    assert_eq!(
        topic_error("min.cleanable.dirty.ratio", "1.1"),
        "min.cleanable.dirty.ratio for topic \"flights\" is 1.1: it must be from 0 to 1"
    );
    assert_eq!(broker_error(&[("num.partitions", "0")]), "num.partitions for the broker is 0: it must be at least 1");
}

#[test]
fn unknown_key_error_suggests_nearest_key() {
    assert_eq!(
        topic_error("retention_ms", "1"),
        "retention_ms is not a valid setting for topic \"flights\": did you mean retention.ms?"
    );
    assert_eq!(topic_error("zzz", "1"), "zzz is not a valid setting for topic \"flights\"");
    assert_eq!(
        broker_error(&[("auto.create.topic.enable", "true")]),
        "auto.create.topic.enable is not a valid setting for the broker: did you mean auto.create.topics.enable?"
    );
}

#[test]
fn unsupported_key_is_rejected_unless_set_to_default() {
    assert_eq!(
        topic_error("preallocate", "true"),
        "preallocate for topic \"flights\" is true: this broker does not support it yet; remove it or use the default \
         (false)"
    );
    topic_with(&[("preallocate", "false")]).unwrap();
    assert_eq!(
        broker_error(&[("sasl.oauthbearer.assertion.private.key.passphrase", "hush")]),
        "sasl.oauthbearer.assertion.private.key.passphrase for the broker is ***: this broker does not support it \
         yet; remove it or use the default (not set)"
    );
}

#[test]
fn per_listener_key_overrides_global_key() {
    let plain = ("listener.name.OUTSIDE.plain.sasl.jaas.config", "P required;");
    let own = ("listener.name.outside.ssl.keystore.location", "own");
    let values = broker_with(&[("ssl.keystore.location", "all"), ("sasl.jaas.config", "ignored"), plain, own]);
    let location =
        |listener: &str| SecurityConfigReader::of_listener(&values, listener).get(security::SSL_KEYSTORE_LOCATION);
    assert_eq!((location("OUTSIDE").as_deref(), location("inside").as_deref()), (Some("own"), Some("all")));
    let outside = SecurityConfigReader::of_listener(&values, "outside");
    assert_eq!(outside.get(security::SASL_JAAS_CONFIG), None);
    assert_eq!(outside.of_mechanism("PLAIN").get(security::SASL_JAAS_CONFIG).as_deref(), Some("P required;"));
    assert!(broker_error(&[("listener.name.x.log.dirs", "k")]).contains("is not a valid setting"));
    assert!(broker_error(&[("listener.name.x.ssl.client.auth", "maybe")]).contains("must be one of"));
}

#[test]
fn a_key_without_effect_is_accepted_with_a_notice() {
    let (_, notices) = ConfigValues::broker([("num.io.threads", "16"), ("num.network.threads", "3")]).unwrap();
    assert_eq!(notices, ["num.io.threads for the broker has no effect: thread counts are based on the number of CPUs"]);
}

#[test]
fn dynamically_set_key_without_effect_produces_notice() {
    let key = broker::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND.name();
    let set = broker_with(&[]).with_dynamic(ConfigSource::DynamicBroker, [(key, "5")]).unwrap();
    let notices: Vec<String> = set.without_effect().collect();
    assert_eq!(notices, [format!("{key} for the broker has no effect: a broker has one data directory")]);
    assert_eq!(broker_with(&[]).without_effect().count(), 0);
}

#[test]
fn is_foreign_accepts_legacy_and_vendor_keys_but_not_misspellings() {
    for name in ["zookeeper.connect", "inter.broker.protocol.version", "confluent.license", "port", "com.example.x"] {
        assert!(is_foreign(ConfigScope::Broker, name), "{name}");
    }
    for name in ["log.retention.hour", "num_partitions", "auto.create.topic.enable", "log.dirs", "listener.name.x.y"] {
        assert!(!is_foreign(ConfigScope::Broker, name), "{name}");
    }
    let (_, notices) = ConfigValues::broker([("unstable.api.versions.enable", "true")]).unwrap();
    assert_eq!(notices.len(), 1);
}

#[test]
fn kafkas_sample_server_properties_are_accepted() {
    let text = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
        listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ninter.broker.listener.name=PLAINTEXT\n\
        advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\ncontroller.listener.names=CONTROLLER\n\
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL\n\
        num.network.threads=3\nnum.io.threads=8\nsocket.send.buffer.bytes=102400\nsocket.receive.buffer.bytes=102400\n\
        socket.request.max.bytes=104857600\nlog.dirs=/tmp/kraft-combined-logs\nnum.partitions=1\n\
        num.recovery.threads.per.data.dir=1\noffsets.topic.replication.factor=1\n\
        share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n\
        transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\nlog.retention.hours=168\n\
        log.segment.bytes=1073741824\nlog.retention.check.interval.ms=300000\n";
    let (values, _) = ConfigValues::broker(properties::parse(text).unwrap()).unwrap();
    assert_eq!(rules::node_id(&values), 1);
    assert_eq!(listener::bound(&values, listener::ListenerRole::Client).unwrap().len(), 1);
    assert_eq!(listener::advertised(&values).unwrap()[0].to_string(), "PLAINTEXT://localhost:9092");
    assert_eq!(rules::data_dirs(&values), ["/tmp/kraft-combined-logs"]);
}

#[test]
fn a_broker_needs_no_configuration() {
    let values = broker_with(&[]);
    assert_eq!((rules::node_id(&values), values.get(broker::NUM_PARTITIONS)), (1, 1));
    assert_eq!(rules::node_id(&broker_with(&[("broker.id", "7")])), 7);
}

#[test]
fn conflicting_keys_are_rejected() {
    let conflict = topic_with(&[("min.compaction.lag.ms", "20"), ("max.compaction.lag.ms", "10")]).unwrap_err();
    assert_eq!(
        conflict.to_string(),
        "topic \"flights\": min.compaction.lag.ms is 20 and max.compaction.lag.ms is 10: the first must not be larger"
    );
    assert!(broker_error(&[("node.id", "1"), ("broker.id", "2")]).contains("make them equal"));
    assert!(broker_error(&[("process.roles", "broker")]).contains("needs the controller addresses"));
    let controller = ("process.roles", "controller");
    assert!(broker_error(&[controller]).contains("requires a controller listener"));
    let both = ("listeners", "PLAINTEXT://:1,CONTROLLER://:2");
    let names = ("controller.listener.names", "CONTROLLER");
    assert!(broker_error(&[controller, both, names]).contains("without the broker role"));
    broker_with(&[controller, ("listeners", "CONTROLLER://:2"), names]);
    let voters = ("controller.quorum.voters", "1@a:9093,2@b:9093,3@c:9093");
    assert!(broker_error(&[voters, ("node.id", "7")]).contains("is not among controller.quorum.voters"));
    assert!(broker_error(&[voters, ("process.roles", "broker")]).contains("it must include controller"));
    assert!(broker_error(&[voters]).contains("requires a controller listener"));
    assert!(broker_error(&[("controller.quorum.voters", "a:9093")]).contains("it must be id@host:port"));
    assert!(broker_error(&[("log.dirs", "/a,/b")]).contains("it must be one directory"));
    let queued = broker_error(&[("queued.max.request.bytes", "1000")]);
    assert!(queued.contains("socket.request.max.bytes is 104857600: the first must not be smaller"), "{queued}");
    assert!(
        broker_error(&[("security.inter.broker.protocol", "SSL")])
            .contains("must include a listener with this protocol")
    );
    assert!(broker_error(&[("listeners", "INSIDE://:1")]).contains("add INSIDE:PLAINTEXT"));
    assert!(broker_error(&[("listeners", "PLAINTEXT://a:1,PLAINTEXT://b:2")]).contains("different names"));
    assert!(
        broker_error(&[("advertised.listeners", "X://a:1")]).contains("must include a listener with the same name")
    );
    assert!(broker_error(&[("advertised.listeners", "PLAINTEXT://0.0.0.0:1")]).contains("that clients can connect to"));
    let among = ("inter.broker.listener.name", "inside");
    assert!(broker_error(&[among]).contains("is INSIDE: it must be one of the advertised listeners, PLAINTEXT"));
    assert!(broker_error(&[both, names, ("inter.broker.listener.name", "CONTROLLER")]).contains("is CONTROLLER"));
    let mapped = ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT");
    let name = |pairs: &[(&str, &str)]| listener::inter_broker(&broker_with(pairs)).unwrap();
    let several = ("listeners", "OUTSIDE://:1,PLAINTEXT://:2,INSIDE://:3");
    assert_eq!([name(&[mapped, several, among]), name(&[mapped, several])], ["INSIDE", "PLAINTEXT"]);
    assert_eq!(name(&[mapped, ("listeners", "OUTSIDE://:1,INSIDE://:3")]), "OUTSIDE");
}

#[test]
fn topic_inherits_unset_keys_from_broker() {
    let topic = |pairs: &[(&str, &str)]| {
        ConfigValues::topic("t", Arc::new(broker_with(pairs)), [("flush.messages", "5")]).unwrap()
    };
    assert_eq!(topic(&[]).get(topic::RETENTION_MS), -1);
    assert_eq!(topic(&[("log.retention.hours", "2")]).get(topic::RETENTION_MS), 7_200_000);
    assert_eq!(topic(&[("log.retention.hours", "2"), ("log.retention.minutes", "1")]).get(topic::RETENTION_MS), 60_000);
    assert_eq!(topic(&[("log.retention.hours", "-1")]).get(topic::RETENTION_MS), -1);
    assert_eq!(topic(&[("log.retention.minutes", "3"), ("log.retention.ms", "-1")]).get(topic::RETENTION_MS), -1);
    assert_eq!(topic(&[]).get(topic::FLUSH_MESSAGES), 5);
    assert_eq!(topic(&[]).get(topic::CLEANUP_POLICY), ["delete"]);
}

#[test]
fn describe_reports_source_and_synonyms() {
    let broker = broker_with(&[("message.max.bytes", "100")])
        .with_dynamic(ConfigSource::DynamicDefaultBroker, [("message.max.bytes", "200")])
        .unwrap()
        .with_dynamic(ConfigSource::DynamicBroker, [("message.max.bytes", "300")])
        .unwrap();
    let described = broker.describe("message.max.bytes").unwrap();
    assert_eq!((described.value.as_deref(), described.source), (Some("300"), ConfigSource::DynamicBroker));
    let topic = ConfigValues::topic("t", Arc::new(broker), [("max.message.bytes", "400")]).unwrap();
    let described = topic.describe("max.message.bytes").unwrap();
    let chain: Vec<_> =
        described.synonyms.iter().map(|s| (&*s.name, s.value.as_deref().unwrap_or(""), s.source.code())).collect();
    let broker_key = "message.max.bytes";
    assert_eq!(
        chain,
        [
            ("max.message.bytes", "400", 1),
            (broker_key, "300", 2),
            (broker_key, "200", 3),
            (broker_key, "100", 4),
            (broker_key, "1048588", 5)
        ]
    );
    // Kafka's 36 keys, `write.caching`, and four for Iceberg tables.
    assert_eq!(topic.describe_all().len(), 36 + 1 + 4);
    assert!(topic.describe("nothing").is_none());
}

/// The expected values come from Kafka 4.3.1 with log.retention.hours=100 and log.roll.ms=3600000 in its properties.
#[test]
fn synonym_chain_matches_kafka() {
    let broker = Arc::new(broker_with(&[("log.retention.hours", "100"), ("log.roll.ms", "3600000")]));
    let topic = ConfigValues::topic("t", broker.clone(), [("segment.ms", "5000")]).unwrap();
    let shown = |values: &ConfigValues, name: &str| {
        let described = values.describe(name).unwrap();
        let chain: Vec<_> = described
            .synonyms
            .iter()
            .map(|synonym| {
                format!("{}:{}={}", synonym.source.code(), synonym.name, synonym.value.clone().unwrap_or_default())
            })
            .collect();
        format!("{}={} {}", described.source.code(), described.value.unwrap_or_default(), chain.join(" "))
    };
    assert_eq!(shown(&topic, "retention.ms"), "5=360000000 ");
    assert_eq!(shown(&topic, "segment.ms"), "1=5000 1:segment.ms=5000 4:log.roll.ms=3600000 5:log.roll.hours=168");
    assert_eq!(shown(&topic, "flush.ms"), "5=9223372036854775807 ");
    assert_eq!(shown(&topic, "remote.storage.enable"), "5=false ");
    assert_eq!(shown(&broker, "log.roll.ms"), "4=3600000 4:log.roll.ms=3600000 5:log.roll.hours=168");
    assert_eq!(shown(&broker, "log.roll.hours"), "5=168 5:log.roll.hours=168");
    assert_eq!(shown(&broker, "log.retention.hours"), "4=100 4:log.retention.hours=100 5:log.retention.hours=-1");
    assert_eq!(shown(&broker, "log.retention.ms"), "5= ");
    assert_eq!(shown(&broker, "log.flush.interval.ms"), "5= ");
    let own = "log.flush.scheduler.interval.ms";
    assert_eq!(shown(&broker, own), format!("5=9223372036854775807 5:{own}=9223372036854775807"));
}

#[test]
fn read_only_key_cannot_be_updated_dynamically() {
    let error = broker_with(&[]).with_dynamic(ConfigSource::DynamicBroker, [("num.partitions", "3")]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "num.partitions for the broker cannot change while the broker is running: set it in the properties file and \
         restart"
    );
    assert!(broker_with(&[]).describe("num.partitions").unwrap().read_only);
    assert!(!broker_with(&[]).describe("message.max.bytes").unwrap().read_only);
}

#[test]
fn dynamic_only_key_is_described_only_if_set() {
    let key = broker::LEADER_REPLICATION_THROTTLED_RATE;
    let (alone, notices) = ConfigValues::broker([(key.name(), "5")]).unwrap();
    assert!(notices[0].starts_with("leader.replication.throttled.rate for the broker has no effect in its properties"));
    assert_eq!(alone.get(key), i64::MAX);
    let shown = |values: &ConfigValues| {
        values.describe(key.name()).map(|described| (described.value, described.source, described.synonyms.len()))
    };
    assert_eq!(shown(&broker_with(&[])), None);
    assert_eq!(shown(&alone), Some((Some("5".to_owned()), ConfigSource::StaticBroker, 1)));
    for source in [ConfigSource::DynamicDefaultBroker, ConfigSource::DynamicBroker] {
        let set = alone.with_dynamic(source, [(key.name(), "7")]).unwrap();
        assert_eq!((set.get(key), shown(&set)), (7, Some((Some("7".to_owned()), source, 2))));
    }
}

#[test]
fn a_list_is_appended_to_and_subtracted_from() {
    let owner = ConfigOwner::topic("t");
    let current = topic_with(&[]).unwrap();
    let mut given = BTreeMap::new();
    let mut change = |name: &str, change| apply(&owner, &mut given, &current, name, change).map(|()| given.clone());
    let policy = |given: &BTreeMap<String, String>| given["cleanup.policy"].clone();
    assert_eq!(policy(&change("cleanup.policy", AlterConfigOp::Append("compact".into())).unwrap()), "delete,compact");
    assert_eq!(policy(&change("cleanup.policy", AlterConfigOp::Subtract("delete".into())).unwrap()), "compact");
    assert!(change("cleanup.policy", AlterConfigOp::Delete).unwrap().is_empty());
    // Kafka's tools delete every key that they might have set, whether or not it is known.
    assert!(change("no.such.key", AlterConfigOp::Delete).unwrap().is_empty());
    assert!(change("no.such.key", AlterConfigOp::Append("1".into())).is_err());
    let error = change("retention.ms", AlterConfigOp::Append("1".into())).unwrap_err();
    assert!(error.to_string().contains("is not a list"));
}

#[test]
fn producer_cross_key_rules_match_kafka() {
    let producer = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().copied().chain([("bootstrap.servers", "a:1")]);
        ConfigValues::client(ConfigScope::Producer, pairs).map(|(values, _)| values).map_err(|error| error.to_string())
    };
    assert!(rules::idempotence(&producer(&[]).unwrap()));
    assert!(!rules::idempotence(&producer(&[("acks", "1")]).unwrap()));
    assert!(producer(&[("acks", "1"), ("enable.idempotence", "true")]).unwrap_err().contains("acks is 1"));
    assert!(producer(&[("max.in.flight.requests.per.connection", "6")]).unwrap_err().contains("at most 5"));
    assert!(producer(&[("delivery.timeout.ms", "10")]).unwrap_err().contains("must be at least linger.ms"));
    assert_eq!(rules::delivery_timeout_ms(&producer(&[("request.timeout.ms", "300000")]).unwrap()), 300_005);
    let missing = ConfigValues::client(ConfigScope::Consumer, [("group.id", "g")]).unwrap_err();
    assert_eq!(missing.to_string(), "bootstrap.servers for the consumer is required but not set");
}

#[test]
fn the_docs_have_a_row_for_each_key() {
    let page = docs::markdown(ConfigScope::Topic);
    let others = docs::without_effect();
    for def in all(ConfigScope::Topic) {
        let row = format!("| `{}` |", def.name);
        assert_ne!(page.contains(&row), others.contains(&row), "{row} is in one of both tables");
    }
    assert!(page.contains(
        "| `retention.bytes` | long (bytes) | `-1` | -1 (no limit) or at least 0 bytes | Maximum partition size"
    ));
    assert!(others.contains("| `preallocate` | topics | Whether to preallocate"));
}

#[test]
fn debug_output_redacts_passwords() {
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required password=\"hush\";";
    let pairs = [
        ("num.partitions", "4711"),
        ("ssl.key.password", "hush"),
        ("listener.name.outside.ssl.keystore.password", "hush"),
        ("listener.name.outside.plain.sasl.jaas.config", jaas),
    ];
    let values = broker_with(&pairs);
    let topic = ConfigValues::topic("t", Arc::new(values.clone()), [("retention.ms", "5")]).unwrap();
    for text in [format!("{values:?}"), format!("{topic:#?}")] {
        assert!(text.contains("num.partitions=4711") && text.contains("ssl.keystore.password=***"), "{text}");
        assert!(!text.contains("hush"), "{text}");
    }
    assert_eq!(redacted(ConfigScope::Broker, "vendor.secret", "hush"), "***");
}

#[test]
fn per_address_connection_limits_are_validated() {
    let key = "max.connections.per.ip.overrides";
    let limits = rules::connections_by_address(&broker_with(&[(key, "192.0.2.1:5, [::1]:7,::ffff:192.0.2.2:0")]));
    let address = |text: &str| text.parse::<std::net::IpAddr>().unwrap();
    let expected = [(address("192.0.2.1"), 5), (address("::1"), 7), (address("192.0.2.2"), 0)];
    assert_eq!(limits.unwrap(), expected.into());
    for wrong in ["home:5", "192.0.2.1", "192.0.2.1:-1"] {
        let error = broker_error(&[(key, wrong)]);
        assert!(error.contains(wrong) && error.contains("as in 192.0.2.1:100"), "{error}");
    }
}
