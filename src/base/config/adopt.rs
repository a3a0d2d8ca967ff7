//! Normalizes user-supplied client settings: a `client.properties` shared by several applications, a dict written for
//! another client library, or this client's own keyword arguments.
//!
//! | setting | result |
//! |---|---|
//! | a key of this client, under any client library's name for it | applied |
//! | a key of another kind of client, such as a producer key passed to a consumer | a notice |
//! | a schema registry setting | passed to the schema registry client |
//! | a setting for other software, such as serializers or interceptors | a notice |
//! | an unsupported setting that would change behavior, such as `ssl.crlfile` | an error that explains why |
//! | a misspelled key | an error that suggests the correct name |
//! | any other name | a notice, or an error if the settings were written for this client alone |

use std::borrow::Cow;

use super::error::{ConfigError, ConfigOwner};
use super::key::{ConfigScope, ConfigType, KeyDef};
use super::values::ConfigWarning;
use super::{find, misspelt, nearest};

/// Where a setting comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSettingOrigin {
    /// A file or dict that other applications may also use.
    Shared,
    /// Written specifically for this client.
    Own,
}

/// The settings that apply, under their Kafka names, plus notices about ignored settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NormalizedClientSettings {
    /// Names and values, in input order.
    pub pairs: Vec<(&'static str, String)>,
    /// Settings for the schema registry client.
    pub registry: Vec<(String, String)>,
    /// Messages that tell the user which settings have no effect.
    pub notices: Vec<ConfigWarning>,
}

/// The client types that have their own keys.
const KINDS: [ConfigScope; 3] = [ConfigScope::Producer, ConfigScope::Consumer, ConfigScope::Admin];

const REGISTRY: &str = "they are for schema registry serializers";
const SERIALIZERS: &str = "this client treats keys and values as bytes";
const PLUGINS: &str = "they are for plugins that this client does not load";
const TUNING: &str = "they are specific to another client library";
const KERBEROS: &str = "they are for brokers, or for the Kerberos binding of another client";
const STREAMS: &str = "they are for Kafka Streams, Connect or a framework";

/// Settings for other software, grouped by the reason they have no effect. A name that ends with a dot is a prefix
/// pattern, and a name that starts with a dot is a suffix pattern.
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

/// Unsupported settings of other clients that would change behavior, as (name, harmless values, explanation).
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
];

/// Normalizes settings for a client of type `scope`. [`ConfigScope::Client`] accepts the keys of every client type.
///
/// # Errors
/// A setting is misspelled, or is unsupported and would change behavior.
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
    let mut ignore =
        |name: &str, reason: &'static str| match without_effect.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, names)) => names.push(name.to_owned()),
            None => without_effect.push((reason, vec![name.to_owned()])),
        };

    for (name, text) in pairs {
        // Python clients use underscores instead of dots.
        let name = &*name.as_ref().replace('_', ".");
        let text = text.as_ref();
        let other_definition = KINDS.iter().find_map(|kind| find(*kind, name));
        let fallback = if scope == ConfigScope::Client { other_definition } else { None };
        let definition = find(scope, name).or(fallback);

        if let Some(def) = definition {
            adopted.pairs.push((def.name, translate_value(name, def, text).into_owned()));
        } else if other_definition.is_some() {
            ignore(name, "they are for another kind of client");
        } else if let Some((_, harmless_values, instead)) = REJECTED.iter().find(|(known, ..)| *known == name) {
            if !harmless_values.iter().any(|value| value.eq_ignore_ascii_case(text.trim())) {
                return Err(ConfigError::Foreign { owner, name: name.to_owned(), instead });
            }
        } else if is_for_registry(name) {
            adopted.registry.push((name.to_owned(), text.to_owned()));
        } else if let Some(reason) = is_foreign(name) {
            ignore(name, reason);
        } else {
            // Settings that are shared with other software may contain unrelated keys, so only likely misspellings are
            // rejected there.
            let similar = scopes(scope).find_map(|scope| match origin {
                ClientSettingOrigin::Own => nearest(scope, name),
                ClientSettingOrigin::Shared => misspelt(scope, name),
            });
            // Never ignore an unknown security setting, even if it does not resemble any known key.
            let is_security_setting = ["security.", "ssl.", "sasl."].iter().any(|start| name.starts_with(start));
            if origin == ClientSettingOrigin::Own || similar.is_some() || is_security_setting {
                let nearest = similar.or_else(|| scopes(scope).find_map(|scope| nearest(scope, name)));
                return Err(ConfigError::Unknown { owner, name: name.to_owned(), nearest });
            }
            ignore(name, "no Kafka client has such a setting");
        }
    }

    let message = |(reason, names): (&str, Vec<String>)| match names.as_slice() {
        [name] => format!("{name} has no effect on {owner}: {}", reason.replacen("they are", "it is", 1)),
        names => format!("{} have no effect on {owner}: {reason}", names.join(", ")),
    };
    adopted.notices = without_effect.into_iter().map(message).collect();
    Ok(adopted)
}

/// Returns the client types that `scope` covers.
fn scopes(scope: ConfigScope) -> impl Iterator<Item = ConfigScope> {
    KINDS.into_iter().filter(move |kind| scope == ConfigScope::Client || scope == *kind)
}

/// Returns whether `name` is a schema registry client setting.
pub fn is_for_registry(name: &str) -> bool {
    ["schema.registry.", "basic.auth.", "bearer.auth."].iter().any(|start| name.starts_with(start))
        || name == "auto.register.schemas"
        || name.ends_with(".subject.name.strategy")
}

/// Returns why a setting meant for other software has no effect, or `None` if `name` is not a known foreign setting.
pub fn is_foreign(name: &str) -> Option<&'static str> {
    let matches_pattern = |known: &str| match (known.strip_prefix('.'), known.ends_with('.')) {
        (Some(_), _) => name.ends_with(known),
        (None, true) => name.starts_with(known),
        (None, false) => name == known,
    };
    FOREIGN.iter().find(|(_, names)| names.iter().any(|known| matches_pattern(known))).map(|(why, _)| *why)
}

/// Converts a value from another client's spelling or unit to Kafka's.
fn translate_value<'a>(name: &str, def: &KeyDef, text: &'a str) -> Cow<'a, str> {
    let word = text.trim().to_ascii_lowercase();
    let translated = match (name, word.as_str()) {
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
                // Python callers may pass a float such as 30_000.0 where Kafka expects an integer.
                let whole = word.parse::<f64>().ok().filter(|number| word.contains('.') && number.fract() == 0.0);
                return whole.map_or(Cow::Borrowed(text), |number| Cow::Owned(format!("{number:.0}")));
            }
            _ => return Cow::Borrowed(text),
        },
    };
    Cow::Borrowed(translated)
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
            ("ssl.crlfile", "a.crl", "revocation lists are not supported"),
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
