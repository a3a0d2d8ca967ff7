//! Settings from variables, as the container image `apache/kafka` reads them.
//!
//! `KAFKA_NUM_PARTITIONS` is `num.partitions`: `_` is a point, `__` is `_`, and `___` is `-`. Bitnami's prefix `KAFKA_CFG_`
//! works too. A variable that is no setting is named in the log and has no effect, because Kubernetes adds such as
//! `KAFKA_PORT`.

use std::path::Path;

use super::providers::PROVIDERS;
use super::settings::{BrokerSettings, SettingsError};

/// The folder in which the image has key stores and their passwords.
const SECRETS: &str = "/etc/kafka/secrets";
/// How the keys begin that are for the JVM or the image's scripts.
const OF_JAVA: [&str; 8] = ["version", "opts", "heap.", "jvm.", "jmx.", "gc.", "log4j.", "tools."];

impl BrokerSettings {
    /// Adds the settings in these variables. They replace those of a file.
    ///
    /// # Errors
    /// A file with a password cannot be read.
    pub fn with_variables(mut self, variables: impl Iterator<Item = (String, String)>) -> Result<Self, SettingsError> {
        for (name, value) in variables.filter(|(_, value)| !value.is_empty()) {
            let Some(key) = key_of(&name) else { continue };
            let secret = Path::new(SECRETS).join(&value);
            let ssl =
                key.rsplit_once('.').filter(|(store, _)| ["ssl.keystore", "ssl.key", "ssl.truststore"].contains(store));
            match (key.as_str(), ssl) {
                ("cluster.id" | "kraft.cluster.id", _) => self.cluster_id = Some(value),
                (_, Some((store, "filename"))) => self.set(&format!("{store}.location"), &secret.to_string_lossy()),
                (_, Some((store, "credentials"))) => {
                    let password =
                        String::from_utf8_lossy(&self.read(&secret)?).trim_end_matches(['\r', '\n']).to_owned();
                    self.set(&format!("{store}.password"), &password);
                }
                _ if BrokerSettings::knows(&key) || key.starts_with("listener.name.") || key.starts_with(PROVIDERS) => {
                    self.set(&key, &value);
                }
                _ if OF_JAVA.iter().any(|start| key.starts_with(start)) => {}
                _ => tracing::warn!("the variable {name} has no effect, because {key} is no setting of a broker"),
            }
        }
        if !self.is_set("listeners") {
            let advertised = self.get("advertised.listeners").unwrap_or("PLAINTEXT://localhost:9092").to_owned();
            self.set("listeners", &advertised.split(',').map(on_all_addresses).collect::<Vec<_>>().join(","));
            self.set("advertised.listeners", &advertised);
        }
        Ok(self)
    }
}

fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("KAFKA_CFG_").or_else(|| variable.strip_prefix("KAFKA_"));
    let name = name.or(Some(variable).filter(|name| *name == "CLUSTER_ID"))?;
    Some(name.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_"))
}

/// Returns a listener with the same name and port on all addresses of the machine.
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
    fn underscores_are_points_underscores_and_dashes() {
        assert_eq!(key_of("KAFKA_LISTENER_NAME_A__B_SCRAM___SHA_X").unwrap(), "listener.name.a_b.scram-sha.x");
        assert_eq!(key_of("KAFKA_CFG_NODE_ID").unwrap(), "node.id");
        assert_eq!(key_of("NODE_ID"), None);
    }

    #[test]
    fn listeners_follow_from_the_advertised_ones() {
        let settings = read(&[("KAFKA_ADVERTISED_LISTENERS", "A://kafka:1,B://[::1]:2"), ("KAFKA_LISTENERS", "")]);
        assert_eq!(settings.get("listeners"), Some("A://0.0.0.0:1,B://0.0.0.0:2"));
        assert_eq!(read(&[]).get("advertised.listeners"), Some("PLAINTEXT://localhost:9092"));
    }

    #[test]
    fn a_key_store_is_in_the_folder_of_secrets() {
        let settings = read(&[("KAFKA_SSL_KEYSTORE_FILENAME", "a.jks")]);
        assert_eq!(settings.get("ssl.keystore.location"), Some("/etc/kafka/secrets/a.jks"));
    }
}
