//! The names that the Java client, librdkafka and the Python clients use for the same settings.
//!
//! A client accepts all of these names. The documentation includes the table of TLS and SASL names.

use std::fmt::Write;

/// One setting and its names. An empty name means that the client has no such key.
#[derive(Debug, Clone, Copy)]
pub struct SettingAliases {
    /// A short description of the setting.
    pub what: &'static str,
    /// The key in this project: Java's name, or librdkafka's if Java has none.
    pub key: &'static str,
    /// Java's name, or where Java configures the setting.
    pub java: &'static str,
    /// librdkafka's name (confluent-kafka).
    pub librdkafka: &'static str,
    /// The argument of kafka-python and aiokafka.
    pub python: &'static str,
}

macro_rules! names {
    ($($what:literal: $key:literal, $java:literal, $librdkafka:literal, $python:literal;)+) => {
        /// All settings.
        pub const NAMES: &[SettingAliases] = &[$(SettingAliases {
            what: $what, key: $key, java: $java, librdkafka: $librdkafka, python: $python,
        }),+];
    };
}

names! {
    "Protocol": "security.protocol", "security.protocol", "security.protocol", "security_protocol";
    "CA certificates": "ssl.truststore.location", "ssl.truststore.location", "ssl.ca.location", "ssl_cafile";
    "Truststore password": "ssl.truststore.password", "ssl.truststore.password", "", "";
    "CA certificates (PEM text)": "ssl.truststore.certificates", "ssl.truststore.certificates", "ssl.ca.pem", "";
    "Keystore": "ssl.keystore.location", "ssl.keystore.location", "ssl.keystore.location", "";
    "Keystore password": "ssl.keystore.password", "ssl.keystore.password", "ssl.keystore.password", "";
    "Client certificate": "ssl.certificate.location", "ssl.keystore.location", "ssl.certificate.location", "ssl_certfile";
    "Private key": "ssl.key.location", "ssl.keystore.location", "ssl.key.location", "ssl_keyfile";
    "Client certificate (PEM text)": "ssl.keystore.certificate.chain", "ssl.keystore.certificate.chain", "ssl.certificate.pem", "";
    "Private key (PEM text)": "ssl.keystore.key", "ssl.keystore.key", "ssl.key.pem", "";
    "Private key password": "ssl.key.password", "ssl.key.password", "ssl.key.password", "ssl_password";
    "Hostname verification": "ssl.endpoint.identification.algorithm", "ssl.endpoint.identification.algorithm",
        "ssl.endpoint.identification.algorithm", "";
    "Certificate verification": "enable.ssl.certificate.verification", "", "enable.ssl.certificate.verification", "";
    "Cipher suites": "ssl.cipher.suites", "ssl.cipher.suites", "ssl.cipher.suites", "ssl_ciphers";
    "SASL mechanism": "sasl.mechanism", "sasl.mechanism", "sasl.mechanisms", "sasl_mechanism";
    "Username": "sasl.username", "username in sasl.jaas.config", "sasl.username", "sasl_plain_username";
    "Password": "sasl.password", "password in sasl.jaas.config", "sasl.password", "sasl_plain_password";
    "Delegation token login": "sasl.tokenauth", "tokenauth in sasl.jaas.config", "", "";
    "OAuth token endpoint": "sasl.oauthbearer.token.endpoint.url", "sasl.oauthbearer.token.endpoint.url",
        "sasl.oauthbearer.token.endpoint.url", "";
    "OAuth client ID": "sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.credentials.client.id",
        "sasl.oauthbearer.client.id", "";
    "OAuth client secret": "sasl.oauthbearer.client.credentials.client.secret",
        "sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret", "";
    "OAuth scope": "sasl.oauthbearer.scope", "sasl.oauthbearer.scope", "sasl.oauthbearer.scope", "";
    "SASL extensions": "sasl.oauthbearer.extensions", "extension_NAME in sasl.jaas.config", "sasl.oauthbearer.extensions", "";
    "Kerberos service": "sasl.kerberos.service.name", "sasl.kerberos.service.name", "sasl.kerberos.service.name",
        "sasl_kerberos_service_name";
    "Kerberos hostname": "sasl.kerberos.domain.name", "", "", "sasl_kerberos_domain_name";
    "Keytab": "sasl.kerberos.keytab", "keyTab in sasl.jaas.config", "sasl.kerberos.keytab", "";
    "Client principal": "sasl.kerberos.principal", "principal in sasl.jaas.config", "sasl.kerberos.principal", "";
}

/// Python argument names and their keys. Underscores are replaced with dots, because keyword arguments are looked up in
/// that form.
const DOTTED: &[(&str, &str)] = &[
    ("ssl.cafile", "ssl.truststore.location"),
    ("ssl.certfile", "ssl.certificate.location"),
    ("ssl.keyfile", "ssl.key.location"),
    ("ssl.password", "ssl.key.password"),
    ("ssl.ciphers", "ssl.cipher.suites"),
    ("sasl.plain.username", "sasl.username"),
    ("sasl.plain.password", "sasl.password"),
];

/// librdkafka and Python client aliases that the documented table omits.
const UNDOCUMENTED_ALIASES: &[(&str, &str)] = &[
    ("metadata.broker.list", "bootstrap.servers"),
    ("socket.timeout.ms", "request.timeout.ms"),
    ("ssl.check.hostname", "ssl.endpoint.identification.algorithm"),
    ("queue.buffering.max.ms", "linger.ms"),
    ("queue.buffering.max.kbytes", "buffer.memory"),
    ("message.max.bytes", "max.request.size"),
    ("message.send.max.retries", "retries"),
    ("message.timeout.ms", "delivery.timeout.ms"),
    ("request.required.acks", "acks"),
    ("compression.codec", "compression.type"),
    ("max.in.flight", "max.in.flight.requests.per.connection"),
    ("max.batch.size", "batch.size"),
    ("fetch.wait.max.ms", "fetch.max.wait.ms"),
    ("fetch.message.max.bytes", "max.partition.fetch.bytes"),
    ("auto.commit.enable", "enable.auto.commit"),
];

/// Returns every alias as an (alias, key) pair.
pub fn all_aliases() -> impl Iterator<Item = (&'static str, &'static str)> {
    let librdkafka = NAMES.iter().map(|names| (names.librdkafka, names.key));
    let librdkafka = librdkafka.filter(|(other, key)| !other.is_empty() && other != key);
    librdkafka.chain(DOTTED.iter().copied()).chain(UNDOCUMENTED_ALIASES.iter().copied())
}

/// Returns the table as Markdown.
pub fn markdown() -> String {
    let mut page = String::from(
        "| Setting | Strandline in Python | Java | librdkafka | kafka-python, aiokafka |\n|---|---|---|---|---|\n",
    );
    let code = |name: &str| match name.split_once(' ') {
        _ if name.is_empty() => "—".to_owned(),
        Some((option, rest)) => format!("`{option}` {}", rest.replace("sasl.jaas.config", "`sasl.jaas.config`")),
        None => format!("`{name}`"),
    };

    for names in NAMES {
        let strandline = names.key.replace('.', "_");
        let java = code(names.java);
        let librdkafka = code(names.librdkafka);
        let python = code(names.python);
        // Writing to a String cannot fail.
        let _ = writeln!(page, "| {} | `{strandline}` | {java} | {librdkafka} | {python} |", names.what);
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigScope, find};

    #[test]
    fn all_aliases_resolve_to_their_key() {
        for names in NAMES {
            let key = find(ConfigScope::Client, names.key).unwrap_or_else(|| panic!("{} is no key", names.key));
            assert_eq!(key.name, names.key);
            for other in [names.librdkafka, &names.python.replace('_', ".")] {
                assert!(other.is_empty() || find(ConfigScope::Producer, other) == Some(key), "{other}");
            }
        }
        for (other, key) in all_aliases() {
            let has = |scope| find(scope, other).is_some_and(|def| def.name == key);
            assert!(has(ConfigScope::Producer) || has(ConfigScope::Consumer), "{other}");
        }
    }
}
