//! Reads broker settings from environment variables, following the `apache/kafka` container image.
//!
//! `KAFKA_NUM_PARTITIONS` sets `num.partitions`: `_` maps to `.`, `__` to `_`, and `___` to `-`. Bitnami's `KAFKA_CFG_`
//! prefix also works. A variable that is not a broker setting is logged and ignored, because Kubernetes injects
//! variables such as `KAFKA_PORT`.
//!
//! The image writes each variable to a properties file, so values use that format's escapes and may be empty. This
//! parser is more lenient in two cases where the image fails: a value may span several lines, and an empty value is
//! ignored if its key cannot be empty.

use std::collections::BTreeMap;
use std::path::Path;

use strandline_broker::has_started_before;
use strandline_config::listener::{self, ListenerRole};
use strandline_config::security::{self as key, SecurityConfigReader};
use strandline_config::{ConfigScope, ConfigValues, find, properties, rules};
use strandline_metadata::plan::CreateTopic;
use strandline_security::jaas;

use super::providers::PROVIDERS;
use super::settings::{BrokerSettings, SettingsError};

/// The directory in which the image expects key stores and their password files.
const SECRETS: &str = "/etc/kafka/secrets";
/// The image's default cluster id, used if `CLUSTER_ID` is not set.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";
/// Prefixes of keys that configure the JVM or the image's scripts. These keys are silently ignored.
const JVM_KEY_PREFIXES: [&str; 7] = ["version", "heap.", "jvm.", "jmx.", "gc.", "log4j.", "tools."];
/// The JVM option that specifies a JAAS file.
const JAAS_OPTION: &str = "-Djava.security.auth.login.config=";
/// Prefixes of keys that have a default, but whose empty value would prevent the node from starting.
const NEVER_EMPTY: [&str; 8] = [
    "listener",
    "log.dir",
    "process.roles",
    "sasl.enabled.",
    "sasl.mechanism.",
    "ssl.keystore.",
    "ssl.principal.",
    "ssl.truststore.",
];

impl BrokerSettings {
    /// Applies the settings in these environment variables, overriding settings from a file.
    ///
    /// # Errors
    /// Fails if a password file cannot be read.
    pub fn with_variables(mut self, variables: impl Iterator<Item = (String, String)>) -> Result<Self, SettingsError> {
        let variables: BTreeMap<String, String> = variables.collect();
        for (name, value) in &variables {
            let Some(key) = key_of(name).filter(|key| !value.is_empty() || may_be_empty(key)) else { continue };
            let value = value.clone();
            let secret = Path::new(SECRETS).join(&value);
            let ssl =
                key.rsplit_once('.').filter(|(store, _)| ["ssl.keystore", "ssl.key", "ssl.truststore"].contains(store));

            match (key.as_str(), ssl) {
                ("cluster.id" | "kraft.cluster.id", _) => self.cluster_id = Some(value),
                ("opts", _) => {
                    let file = value.split_whitespace().rev().find_map(|option| option.strip_prefix(JAAS_OPTION));
                    self.jaas_file = file.map(|file| file.trim_matches(['=', '"', '\'']).into());
                }
                ("create.topics", _) => {
                    let separator = variables.get("KAFKA_CREATE_TOPICS_SEPARATOR").filter(|text| !text.is_empty());
                    self.first_topics =
                        value.split(separator.map_or(",", String::as_str)).filter_map(parse_topic).collect();
                }
                // The separator is read together with `create.topics`, above.
                ("create.topics.separator", _) => {}
                // As in Kafka's Docker image, these variables name files in the secrets directory.
                (_, Some((store, "filename"))) => self.set(&format!("{store}.location"), &secret.to_string_lossy()),
                (_, Some((store, "credentials"))) => {
                    let contents = self.read(&secret)?;
                    let password = String::from_utf8_lossy(&contents);
                    self.set(&format!("{store}.password"), password.trim_end_matches(['\r', '\n']));
                }
                _ if BrokerSettings::is_known_key(&key)
                    || key.starts_with("listener.name.")
                    || key.starts_with(PROVIDERS) =>
                {
                    self.set(&key, &unescape_property(value));
                }
                _ if JVM_KEY_PREFIXES.iter().any(|start| key.starts_with(start)) => {}
                _ => tracing::warn!("the variable {name} has no effect because {key} is not a broker setting"),
            }
        }

        if !self.is_set("listeners") {
            let advertised = self.get("advertised.listeners").unwrap_or("PLAINTEXT://localhost:9092").to_owned();
            let listeners: Vec<_> = advertised.split(',').map(on_all_addresses).collect();
            self.set("listeners", &listeners.join(","));
            self.set("advertised.listeners", &advertised);
        }
        Ok(self)
    }

    /// Returns the configured properties, and the topics to create at startup.
    pub fn into_parts(self) -> (Vec<(String, String)>, Vec<CreateTopic>) {
        (self.properties.0, self.first_topics)
    }

    /// Applies the image's remaining behavior: the login modules in the JAAS file, and a default cluster id that new
    /// nodes share. Call this after all other settings are in place. Invalid settings are left for startup to report.
    pub fn with_defaults_of_image(mut self) -> BrokerSettings {
        let Ok(values) = self.values() else { return self };
        let id = rules::node_id(&values);
        let has_voters = listener::voters(&values).is_ok_and(|voters| voters.iter().any(|voter| voter.id != id));
        let has_servers = listener::bootstrap_servers(&values).is_ok_and(|servers| !servers.is_empty())
            && listener::names_itself_alone(&values) == Ok(None);
        // A sole voter cannot know whether brokers will join it, but a controller-only node always needs some.
        let has_other_nodes = has_voters || has_servers || !listener::has_role(&values, "broker");

        if self.cluster_id.is_none() && has_other_nodes && !has_started_before(&values, &*self.file_system) {
            self.cluster_id = Some(DEFAULT_CLUSTER_ID.to_owned());
        }

        match self.jaas_file.as_deref().map(|file| self.read(file)) {
            Some(Ok(file)) => self.add_logins(&values, &jaas::modules(&String::from_utf8_lossy(&file))),
            Some(Err(error)) => tracing::warn!("the JAAS file in KAFKA_OPTS has no effect: {error}"),
            None => {}
        }
        self
    }

    /// Assigns each listener's SASL mechanisms their login modules from a JAAS file, unless they set their own
    /// `sasl.jaas.config`.
    fn add_logins(&mut self, values: &ConfigValues, modules: &[jaas::JaasFileEntry]) {
        let bound = [ListenerRole::Client, ListenerRole::Controller]
            .map(|role| listener::bound(values, role).unwrap_or_default());
        let bound = bound.into_iter().flatten().map(|spec| spec.endpoint.name);

        // Include the controller listeners: a broker authenticates to the controllers even if it does not bind such a
        // listener.
        for name in bound.chain(values.get(strandline_config::broker::CONTROLLER_LISTENER_NAMES)) {
            if !listener::protocol_of(values, &name).is_ok_and(|protocol| protocol.has_login()) {
                continue;
            }
            let listener_section = format!("{}.KafkaServer", name.to_ascii_lowercase());
            let section = if modules.iter().any(|module| module.section == listener_section) {
                &listener_section
            } else {
                "KafkaServer"
            };

            let keys = SecurityConfigReader::of_listener(values, &name);
            let between_nodes = [key::SASL_MECHANISM_CONTROLLER_PROTOCOL, key::SASL_MECHANISM_INTER_BROKER_PROTOCOL];
            let enabled = keys.get(key::SASL_ENABLED_MECHANISMS).into_iter();
            for mechanism in enabled.chain(between_nodes.map(|config_key| values.get(config_key))) {
                let keys = keys.of_mechanism(&mechanism);
                let module =
                    modules.iter().find(|module| module.section == section && is_module_of(&module.text, &mechanism));
                if let Some(module) = module
                    && keys.prefixed_value(key::SASL_JAAS_CONFIG).flatten().is_none()
                {
                    self.set(&keys.name_of(key::SASL_JAAS_CONFIG), &module.text);
                }
            }
        }
    }
}

/// Returns whether the login module in `text` has the class that `mechanism` uses.
fn is_module_of(text: &str, mechanism: &str) -> bool {
    let class = match mechanism.to_ascii_uppercase().as_str() {
        "PLAIN" => ".PlainLoginModule",
        "GSSAPI" => ".Krb5LoginModule",
        "OAUTHBEARER" => ".OAuthBearerLoginModule",
        _ => ".ScramLoginModule",
    };
    text.split_whitespace().next().is_some_and(|name| name.ends_with(class))
}

/// Returns whether the empty string is a meaningful value for `key`, rather than equivalent to an unset variable.
fn may_be_empty(key: &str) -> bool {
    let key = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')).map_or(key, |(_, key)| key);
    let accepts = find(ConfigScope::Broker, key).is_some_and(|definition| definition.default_text().is_some());
    accepts && ConfigValues::broker([(key, "")]).is_ok() && !NEVER_EMPTY.iter().any(|start| key.starts_with(start))
}

/// Unescapes a value as a properties file would. Windows has no image, and backslashes there are path separators, so
/// the value is left unchanged.
fn unescape_property(value: String) -> String {
    match properties::parse(&format!("key={value}")) {
        Ok(mut pairs) if pairs.len() == 1 && !cfg!(windows) => pairs.remove(0).1,
        _ => value,
    }
}

/// Parses one entry of `KAFKA_CREATE_TOPICS`.
fn parse_topic(text: &str) -> Option<CreateTopic> {
    let mut parts = text.trim().splitn(4, ':').map(Some).chain(std::iter::repeat(None));
    let name = parts.next()?.filter(|name| !name.is_empty())?.to_owned();
    // As in CreateTopics, -1 selects the broker's default.
    let partitions = parts.next()?.map_or(Ok(-1), str::parse);
    let factor = parts.next()?.map_or(Ok(-1), str::parse);
    let (Ok(partitions), Ok(replication_factor)) = (partitions, factor) else {
        tracing::warn!(
            "skipping invalid KAFKA_CREATE_TOPICS entry {text}: it must be NAME:PARTITIONS:REPLICAS[:compact]"
        );
        return None;
    };

    let configs = parts.next()?.map(|policy| ("cleanup.policy".to_owned(), policy.to_owned())).into_iter().collect();
    Some(CreateTopic { name, partitions, replication_factor, configs, ..CreateTopic::default() })
}

fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("KAFKA_CFG_").or_else(|| variable.strip_prefix("KAFKA_"));
    let name = name.or(Some(variable).filter(|name| *name == "CLUSTER_ID"))?;
    Some(name.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_"))
}

/// Returns a listener with the same name and port that binds to `0.0.0.0`.
fn on_all_addresses(listener: &str) -> String {
    match (listener.split_once("://"), listener.rsplit_once(':')) {
        (Some((name, _)), Some((_, port))) => format!("{name}://0.0.0.0:{port}"),
        _ => listener.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> BrokerSettings {
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        BrokerSettings::new().with_variables(variables).unwrap()
    }

    #[test]
    fn variable_underscores_map_to_dots_underscores_and_dashes() {
        assert_eq!(key_of("KAFKA_LISTENER_NAME_A__B_SCRAM___SHA_X").unwrap(), "listener.name.a_b.scram-sha.x");
        assert_eq!(key_of("KAFKA_CFG_NODE_ID").unwrap(), "node.id");
        assert_eq!(key_of("NODE_ID"), None);
    }

    #[test]
    fn listeners_default_to_advertised_ports_on_all_addresses() {
        let settings = read(&[("KAFKA_ADVERTISED_LISTENERS", "A://kafka:1,B://[::1]:2"), ("KAFKA_LISTENERS", "")]);
        assert_eq!(settings.get("listeners"), Some("A://0.0.0.0:1,B://0.0.0.0:2"));
        assert_eq!(read(&[]).get("advertised.listeners"), Some("PLAINTEXT://localhost:9092"));
    }

    #[test]
    fn empty_variable_is_applied_only_if_key_allows_empty() {
        for (name, key, counts) in [
            ("KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "ssl.endpoint.identification.algorithm", true),
            (
                "KAFKA_LISTENER_NAME_A_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM",
                "listener.name.a.ssl.endpoint.identification.algorithm",
                true,
            ),
            ("KAFKA_SUPER_USERS", "super.users", true),
            ("KAFKA_NUM_PARTITIONS", "num.partitions", false),
            ("KAFKA_LOG_DIRS", "log.dirs", false),
            ("KAFKA_SSL_KEYSTORE_TYPE", "ssl.keystore.type", false),
        ] {
            assert_eq!(read(&[(name, "")]).get(key), counts.then_some(""), "{name}");
        }
    }

    #[test]
    fn keystore_filename_resolves_in_secrets_directory() {
        let settings = read(&[("KAFKA_SSL_KEYSTORE_FILENAME", "a.jks")]);
        assert_eq!(settings.get("ssl.keystore.location"), Some("/etc/kafka/secrets/a.jks"));
    }
}
