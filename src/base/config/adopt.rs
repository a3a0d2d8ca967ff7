//! What a client does with the settings that people bring: a `client.properties` for several programs, the dict of another
//! client, or keywords of its own.
//!
//! | setting | result |
//! |---|---|
//! | a key of this client, by the name that any client has for it | it counts |
//! | a key of another kind of client: a producer's at a consumer | a notice |
//! | for the client of a schema registry | it counts there |
//! | for another program: serializers, interceptors | a notice |
//! | one that would change what the user gets, such as a proxy | an error that says what to do instead |
//! | a misspelt key | an error with the right name |
//! | any other name | a notice; an error if it was written for this client alone |

use std::borrow::Cow;

use super::error::{ConfigError, ConfigOwner};
use super::key::{ConfigScope, ConfigType, KeyDef};
use super::values::ConfigWarning;
use super::{find, misspelt, nearest};

/// Where a setting comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSettingOrigin {
    /// A file or a dict, which may also be for other programs.
    Shared,
    /// Written for this client.
    Own,
}

/// The settings that count, by Kafka's names, and notices about the others.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NormalizedClientSettings {
    /// Names and values, in their order.
    pub pairs: Vec<(&'static str, String)>,
    /// Those for the schema registry.
    pub registry: Vec<(String, String)>,
    /// Sentences for the user.
    pub notices: Vec<ConfigWarning>,
}

/// The kinds of clients that have keys of their own.
const KINDS: [ConfigScope; 3] = [ConfigScope::Producer, ConfigScope::Consumer, ConfigScope::Admin];

const REGISTRY: &str = "they are for schema registry serializers";
const SERIALIZERS: &str = "this client treats keys and values as bytes";
const PLUGINS: &str = "they are for plugins that this client does not load";
const TUNING: &str = "they are specific to another client library";
const KERBEROS: &str = "they are for brokers, or for the Kerberos binding of another client";
const STREAMS: &str = "they are for Kafka Streams, Connect or a framework";

/// The settings of other programs, with the reason why they have no effect. A name that ends with a dot means all
/// names that begin so, and one that begins with a dot for all that end so.
const FOREIGN: &[(&str, &[&str])] = &[
    (
        REGISTRY,
        &[
            "apicurio.",
            "specific.avro.",
            "specific.protobuf.",
            "use.latest.version",
            "use.schema.id",
            "normalize.schemas",
            "latest.compatibility.strict",
            "avro.",
            "json.fail.invalid.schema",
        ],
    ),
    (SERIALIZERS, &[".serializer", ".deserializer", ".serde", ".converter", ".encoding"]),
    (PLUGINS, &["plugin.library.paths", "confluent.", "auto.include.jmx.reporter"]),
    (
        TUNING,
        &[
            "api.version",
            "api.version.",
            "broker.address.",
            "broker.version.fallback",
            "socket.nagle.disable",
            "socket.send.buffer.bytes",
            "socket.receive.buffer.bytes",
            "socket.max.fails",
            "socket.options",
            "socket.blocking.max.ms",
            "sock.chunk.",
            "topic.metadata.",
            "topic.blacklist",
            "statistics.interval.ms",
            "log.level",
            "log.queue",
            "log.thread.name",
            "log.connection.close",
            "debug",
            "logger",
            "opaque",
            ".cb",
            "on.delivery",
            "on.commit",
            "default.offset.commit.callback",
            "loop",
            "selector",
            "kafka.client",
            "metrics.enabled",
            "metric.group.prefix",
            "bootstrap.topics.filter",
            "receive.message.max.bytes",
            "message.copy.max.bytes",
            "queue.buffering.max.messages",
            "queue.buffering.backpressure.threshold",
            "queued.",
            "fetch.queue.backoff.ms",
            "fetch.error.backoff.ms",
            "batch.num.messages",
            "compression.level",
            "sticky.partitioning.linger.ms",
            "rebalance.timeout.ms",
            "coordinator.query.interval.ms",
            "group.protocol.type",
            "enable.random.seed",
            "enable.partition.eof",
            "enable.gapless.guarantee",
            "offset.store.",
            "sasl.oauthbearer.method",
            "enable.sasl.oauthbearer.unsecure.jwt",
            "ssl.ca.certificate.stores",
            "ssl.curves.list",
            "ssl.sigalgs.list",
            "client.software.",
            "builtin.features",
            "legacy.iterator",
        ],
    ),
    ("TCP keepalive is always enabled", &["socket.keepalive.enable"]),
    (KERBEROS, &["sasl.kerberos.name", "sasl.kerberos.principal.to.local.rules"]),
    (
        STREAMS,
        &[
            "application.id",
            "application.server",
            "processing.guarantee",
            "state.dir",
            "num.stream.threads",
            "producer.",
            "consumer.",
            "admin.",
            "spring.",
            "quarkus.",
            "mp.messaging.",
            "camel.",
        ],
    ),
];

/// Settings of other clients that would change what the user gets: the values that would not, and what to do instead.
const REJECTED: &[(&str, &[&str], &str)] = &[
    (
        "enable.auto.offset.store",
        &["true"],
        "this client commits the offsets of all returned messages: set enable.auto.commit=false, and commit \
         processed messages",
    ),
    ("consumer.timeout.ms", &["inf"], "iteration does not time out: use stop_at_end, or poll with a timeout"),
    ("ssl.crl.location", &[], "certificate revocation lists are not supported"),
    ("ssl.crlfile", &[], "certificate revocation lists are not supported"),
    ("socks5.proxy", &[], "connections through a proxy are not supported"),
];

/// Returns the settings of a client of this scope; [`ConfigScope::Client`] means all clients together.
///
/// # Errors
/// A setting is misspelt, or would change what the user gets.
pub fn adopt<P, K, V>(
    scope: ConfigScope,
    origin: ClientSettingOrigin,
    pairs: P,
) -> Result<NormalizedClientSettings, ConfigError>
where
    P: IntoIterator<Item = (K, V)>,
    K: AsRef<str>,
    V: AsRef<str>,
{
    let owner = ConfigOwner::new(scope, "");
    let mut adopted = NormalizedClientSettings::default();
    let mut without_effect: Vec<(&str, Vec<String>)> = Vec::new();
    let mut ignore = |name: &str, why: &'static str| match without_effect.iter_mut().find(|(known, _)| *known == why) {
        Some((_, names)) => names.push(name.to_owned()),
        None => without_effect.push((why, vec![name.to_owned()])),
    };
    for (name, text) in pairs {
        // Python's clients have underscores for the dots.
        let (name, text) = (&*name.as_ref().replace('_', "."), text.as_ref());
        let kinds = || KINDS.iter().filter_map(|kind| find(*kind, name));
        if let Some(def) = find(scope, name).or_else(|| kinds().next().filter(|_| scope == ConfigScope::Client)) {
            adopted.pairs.push((def.name, translate_value(name, def, text).into_owned()));
        } else if kinds().next().is_some() {
            ignore(name, "they are for another kind of client");
        } else if let Some((_, harmless, instead)) = REJECTED.iter().find(|(known, ..)| *known == name) {
            if !harmless.iter().any(|value| value.eq_ignore_ascii_case(text.trim())) {
                return Err(ConfigError::Foreign { owner, name: name.to_owned(), instead });
            }
        } else if is_for_registry(name) {
            adopted.registry.push((name.to_owned(), text.to_owned()));
        } else if let Some(why) = is_foreign(name) {
            ignore(name, why);
        } else {
            let similar = scopes(scope).find_map(|scope| match origin {
                ClientSettingOrigin::Own => nearest(scope, name),
                ClientSettingOrigin::Shared => misspelt(scope, name),
            });
            // An unknown setting of security may matter, even if it looks like nothing that is known.
            let matters = ["security.", "ssl.", "sasl."].iter().any(|start| name.starts_with(start));
            if origin == ClientSettingOrigin::Own || similar.is_some() || matters {
                let nearest = similar.or_else(|| scopes(scope).find_map(|scope| nearest(scope, name)));
                return Err(ConfigError::Unknown { owner, name: name.to_owned(), nearest });
            }
            ignore(name, "no Kafka client has such a setting");
        }
    }
    let sentence = |(why, names): (&str, Vec<String>)| match names.as_slice() {
        [name] => format!("{name} has no effect on {owner}: {}", why.replacen("they are", "it is", 1)),
        names => format!("{} have no effect on {owner}: {why}", names.join(", ")),
    };
    adopted.notices = without_effect.into_iter().map(sentence).collect();
    Ok(adopted)
}

/// Returns the scopes whose keys a setting may mean.
fn scopes(scope: ConfigScope) -> impl Iterator<Item = ConfigScope> {
    KINDS.into_iter().filter(move |kind| scope == ConfigScope::Client || scope == *kind)
}

/// Returns whether a setting is for the client of a schema registry.
pub fn is_for_registry(name: &str) -> bool {
    ["schema.registry.", "basic.auth.", "bearer.auth."].iter().any(|start| name.starts_with(start))
        || name == "auto.register.schemas"
        || name.ends_with(".subject.name.strategy")
}

/// Returns why a setting of another program has no effect; `None` if it is not known as one.
pub fn is_foreign(name: &str) -> Option<&'static str> {
    let matches_pattern = |known: &str| match (known.strip_prefix('.'), known.ends_with('.')) {
        (Some(_), _) => name.ends_with(known),
        (None, true) => name.starts_with(known),
        (None, false) => name == known,
    };
    FOREIGN.iter().find(|(_, names)| names.iter().any(|known| matches_pattern(known))).map(|(why, _)| *why)
}

/// Returns a value as Kafka writes it: other clients have other words for some, and other units.
fn translate_value<'a>(name: &str, def: &KeyDef, text: &'a str) -> Cow<'a, str> {
    let word = text.trim().to_ascii_lowercase();
    let other = match (name, word.as_str()) {
        ("auto.offset.reset", "smallest" | "beginning") => "earliest",
        ("auto.offset.reset", "largest" | "end") => "latest",
        ("auto.offset.reset", "error") => "none",
        ("ssl.check.hostname", "false") => "none",
        ("ssl.check.hostname", _) => "https",
        ("ssl.ca.location", "probe") => "",
        ("client.dns.lookup", "default") => "use_all_dns_ips",
        ("partitioner.class", "org.apache.kafka.clients.producer.internals.defaultpartitioner") => "",
        ("queue.buffering.max.kbytes", _) => {
            let kilobytes = word.parse::<i64>().ok().and_then(|number| number.checked_mul(1024));
            return kilobytes.map_or(Cow::Borrowed(text), |bytes| Cow::Owned(bytes.to_string()));
        }
        _ => match (def.config_type, word.as_str()) {
            (ConfigType::Boolean, "1" | "yes" | "t" | "on") => "true",
            (ConfigType::Boolean, "0" | "no" | "f" | "off") => "false",
            (ConfigType::Int | ConfigType::Long | ConfigType::Short, _) => {
                // Python has fractions where Kafka has whole numbers: 30_000.0.
                let whole = word.parse::<f64>().ok().filter(|number| word.contains('.') && number.fract() == 0.0);
                return whole.map_or(Cow::Borrowed(text), |number| Cow::Owned(format!("{number:.0}")));
            }
            _ => return Cow::Borrowed(text),
        },
    };
    Cow::Borrowed(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adopted(scope: ConfigScope, pairs: &[(&str, &str)]) -> Result<NormalizedClientSettings, String> {
        adopt(scope, ClientSettingOrigin::Shared, pairs.iter().copied()).map_err(|error| error.to_string())
    }

    #[test]
    fn other_clients_setting_names_map_to_kafka_keys() {
        for (scope, name, value, expected) in [
            (ConfigScope::Producer, "queue.buffering.max.ms", "5", ("linger.ms", "5")),
            (ConfigScope::Producer, "queue.buffering.max.kbytes", "1024", ("buffer.memory", "1048576")),
            (ConfigScope::Producer, "request.required.acks", "-1", ("acks", "-1")),
            (ConfigScope::Producer, "message.timeout.ms", "30000", ("delivery.timeout.ms", "30000")),
            (ConfigScope::Producer, "max.batch.size", "9", ("batch.size", "9")),
            (ConfigScope::Consumer, "auto.offset.reset", "smallest", ("auto.offset.reset", "earliest")),
            (ConfigScope::Consumer, "enable.auto.commit", "0", ("enable.auto.commit", "false")),
            (ConfigScope::Consumer, "request.timeout.ms", "30000.0", ("request.timeout.ms", "30000")),
            (ConfigScope::Admin, "metadata.broker.list", "a:1", ("bootstrap.servers", "a:1")),
            (ConfigScope::Admin, "ssl.check.hostname", "False", ("ssl.endpoint.identification.algorithm", "none")),
        ] {
            let found = adopted(scope, &[(name, value)]).unwrap();
            assert_eq!(found.pairs, [(expected.0, expected.1.to_owned())], "{name}");
            assert!(found.notices.is_empty(), "{name}");
        }
    }

    #[test]
    fn ignored_settings_produce_one_notice_per_reason() {
        let pairs = [
            ("schema.registry.url", "http://a"),
            ("key.deserializer", "StringDeserializer"),
            ("normalize.schemas", "false"),
            ("use.latest.version", "true"),
            ("linger.ms", "5"),
            ("com.example.team", "x"),
        ];
        let found = adopted(ConfigScope::Consumer, &pairs).unwrap();
        assert!(found.pairs.is_empty());
        assert_eq!(found.registry, [("schema.registry.url".to_owned(), "http://a".to_owned())]);
        assert_eq!(
            found.notices,
            [
                "key.deserializer has no effect on the consumer: this client treats keys and values as bytes",
                "normalize.schemas, use.latest.version have no effect on the consumer: they are for \
                 schema registry serializers",
                "linger.ms has no effect on the consumer: it is for another kind of client",
                "com.example.team has no effect on the consumer: no Kafka client has such a setting",
            ]
        );
        assert_eq!(adopted(ConfigScope::Client, &pairs[4..5]).unwrap().pairs, [("linger.ms", "5".to_owned())]);
    }

    #[test]
    fn misspelled_and_behavior_changing_settings_are_rejected() {
        for (name, value, expected) in [
            ("max.poll.record", "5", "did you mean max.poll.records?"),
            ("ssl.truststore.path", "x", "is not a valid setting"),
            ("socks5.proxy", "a:1", "proxy are not supported"),
            ("enable.auto.offset.store", "False", "enable.auto.commit=false"),
        ] {
            let error = adopted(ConfigScope::Consumer, &[(name, value)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(
            adopted(ConfigScope::Consumer, &[("enable.auto.offset.store", "true")]),
            Ok(NormalizedClientSettings::default())
        );
        let own = adopt(ConfigScope::Consumer, ClientSettingOrigin::Own, [("polling", "5")]).unwrap_err();
        assert_eq!(own.to_string(), "polling is not a valid setting for the consumer");
    }
}
