//! Kafka's config providers, which read values such as passwords from environment variables and files.
//!
//! | reference | resolves to | class |
//! |---|---|---|
//! | `${env:NAME}` | the environment variable | `EnvVarConfigProvider` |
//! | `${file:PATH:KEY}` | the value of the key in a properties file | `FileConfigProvider` |
//! | `${directory:PATH:NAME}` | the contents of a file in a directory | `DirectoryConfigProvider` |
//!
//! As in Kafka, only the providers listed in `config.providers` are resolved, and any other text is left unchanged.
//! These three names do not need a `config.providers.NAME.class`.

use std::collections::HashMap;
use std::path::Path;

use strandline_config::properties;

use super::settings::{BrokerSettings, SettingsError};

/// The key that lists the providers. It is also the prefix of their settings.
pub(super) const PROVIDERS: &str = "config.providers";

#[derive(Debug, Clone, Copy)]
enum Provider {
    Env,
    File,
    Directory,
}

impl BrokerSettings {
    /// Resolves the provider references in all values. `variable` looks up an environment variable.
    ///
    /// # Errors
    /// Fails if a provider is unknown, or a reference cannot be resolved.
    pub fn resolve_providers(
        mut self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<BrokerSettings, SettingsError> {
        let providers = self.providers()?;
        self.properties.retain(|(key, _)| !key.starts_with(PROVIDERS));

        for index in 0..self.properties.len() {
            let (key, value) = &self.properties[index];
            let replaced = replace(value, |name, reference| {
                providers.get(name).map(|provider| self.provide(*provider, reference, &variable))
            });
            self.properties[index].1 =
                replaced.map_err(|problem| SettingsError::Provider { key: key.clone(), problem })?;
        }
        Ok(self)
    }

    /// Returns the config providers that `config.providers` declares, by name.
    fn providers(&self) -> Result<HashMap<String, Provider>, SettingsError> {
        let invalid =
            |key: &str, problem: &str| SettingsError::Provider { key: key.to_owned(), problem: problem.to_owned() };
        if let Some((key, _)) =
            self.properties.iter().find(|(key, _)| key.starts_with(PROVIDERS) && key.contains(".param."))
        {
            return Err(invalid(key, "config provider parameters are not supported: remove this setting"));
        }

        let names = self.get(PROVIDERS).unwrap_or_default().split(',').map(str::trim).filter(|name| !name.is_empty());
        let provider = |name: &str| {
            let key = format!("{PROVIDERS}.{name}.class");
            let class = self.get(&key).unwrap_or(name);
            let provider = match class.strip_prefix("org.apache.kafka.common.config.provider.").unwrap_or(class) {
                "env" | "EnvVarConfigProvider" => Provider::Env,
                "file" | "FileConfigProvider" => Provider::File,
                "directory" | "DirectoryConfigProvider" => Provider::Directory,
                _ => return Err(invalid(&key, "it must be Kafka's provider for variables, files or directories")),
            };
            Ok((name.to_owned(), provider))
        };
        names.map(provider).collect()
    }

    fn provide(
        &self,
        provider: Provider,
        reference: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<String, String> {
        let parts = || reference.rsplit_once(':').ok_or_else(|| format!("{reference:?} must be PATH:KEY"));
        let read = |path: &Path| self.read(path).map_err(|error| error.to_string());
        match provider {
            Provider::Env => variable(reference).ok_or_else(|| format!("the variable {reference} is not set")),
            Provider::File => {
                let (path, key) = parts()?;
                let pairs = properties::read(&read(Path::new(path))?).map_err(|error| format!("{path}: {error}"))?;
                // In a properties file, the last occurrence of a key wins.
                let found = pairs.into_iter().rfind(|(known, _)| known == key);
                found.map(|(_, value)| value).ok_or_else(|| format!("{path} does not contain the key {key}"))
            }
            Provider::Directory => {
                let (dir, name) = parts()?;
                String::from_utf8(read(&Path::new(dir).join(name))?).map_err(|_| format!("{name} is not UTF-8"))
            }
        }
    }
}

/// Replaces each `${NAME:REFERENCE}` that `provide` resolves. Substitution is not recursive.
fn replace(text: &str, provide: impl Fn(&str, &str) -> Option<Result<String, String>>) -> Result<String, String> {
    let mut parts = text.split("${");
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let provided = part.split_once('}').and_then(|(inside, rest)| {
            let (name, reference) = inside.split_once(':')?;
            Some((provide(name, reference)?, rest))
        });
        match provided {
            Some((value, rest)) => replaced.extend([&value?, rest]),
            None => replaced.extend(["${", part]),
        }
    }
    Ok(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_references_to_providers_are_replaced() {
        let provide = |name: &str, reference: &str| (name == "env").then(|| Ok(format!("${{env:<{reference}>}}")));
        for (text, expected) in [
            ("a${env:X}b${env:Y}", "a${env:<X>}b${env:<Y>}"),
            ("${vault:X} ${env} ${env:X", "${vault:X} ${env} ${env:X"),
            ("${${env:X}}", "${${env:<X>}}"),
        ] {
            assert_eq!(replace(text, provide).unwrap(), expected);
        }
    }
}
