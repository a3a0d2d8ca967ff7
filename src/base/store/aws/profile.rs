//! Profiles in AWS's shared credentials and config files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use object_store::aws::AwsCredential;

/// The settings in one section of a file. A nested setting is named `parent.child`.
type AwsProfileSection = BTreeMap<String, String>;

/// The locations of the shared files.
#[derive(Debug, Clone, Default)]
pub(super) struct AwsConfigPaths {
    pub(super) credentials: Option<PathBuf>,
    pub(super) config: Option<PathBuf>,
}

impl AwsConfigPaths {
    /// Locates the files the way the AWS CLI does.
    pub(super) fn from_environment() -> AwsConfigPaths {
        let locate = |variable: &str, default: &str| {
            let configured = std::env::var_os(variable).filter(|path| !path.is_empty());
            let path = configured.map_or_else(|| PathBuf::from(default), PathBuf::from);
            match path.strip_prefix("~") {
                Ok(relative) => Some(std::env::home_dir()?.join(relative)),
                Err(_) => Some(path),
            }
        };
        AwsConfigPaths {
            credentials: locate("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
            config: locate("AWS_CONFIG_FILE", "~/.aws/config"),
        }
    }

    /// Reads a profile. Returns `None` if neither file defines it.
    pub(super) fn read(&self, name: &str) -> Result<Option<AwsProfile>, String> {
        let credentials = read_optional(self.credentials.as_deref())?;
        let config = read_optional(self.config.as_deref())?;
        Ok(AwsProfile::parse(name, &credentials, &config))
    }
}

fn read_optional(path: Option<&Path>) -> Result<String, String> {
    let Some(path) = path else { return Ok(String::new()) };
    match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// One profile. It has no `Debug`, because it contains secrets.
pub(super) struct AwsProfile {
    credentials: AwsProfileSection,
    config: AwsProfileSection,
    /// The `[services NAME]` section that the profile refers to.
    services: AwsProfileSection,
}

impl AwsProfile {
    /// Extracts a profile from the contents of both files.
    pub(super) fn parse(name: &str, credentials_file: &str, config_file: &str) -> Option<AwsProfile> {
        let credentials = sections(credentials_file).remove(name);
        let mut config_sections = sections(config_file);
        // The config file titles a profile `[profile NAME]`, but also accepts a plain `[default]`.
        let mut config = config_sections.remove(&format!("profile {name}"));
        if name == "default" {
            config = config.or_else(|| config_sections.remove(name));
        }
        if credentials.is_none() && config.is_none() {
            return None;
        }

        let config = config.unwrap_or_default();
        let services = config.get("services").and_then(|name| config_sections.remove(&format!("services {name}")));
        Some(AwsProfile {
            credentials: credentials.unwrap_or_default(),
            config,
            services: services.unwrap_or_default(),
        })
    }

    /// Returns a setting. The credentials file overrides the config file.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.credentials.get(name).or_else(|| self.config.get(name)).map(String::as_str)
    }

    /// Returns the S3 endpoint.
    pub(super) fn endpoint(&self) -> Option<&str> {
        self.services.get("s3.endpoint_url").map(String::as_str).or_else(|| self.get("endpoint_url"))
    }

    /// Returns the access key. All its parts come from the same file.
    pub(super) fn access_key(&self) -> Option<AwsCredential> {
        access_key(&self.credentials).or_else(|| access_key(&self.config))
    }

    /// Returns `credential_process`, unless an access key in the credentials file takes precedence.
    pub(super) fn process(&self) -> Option<&str> {
        if access_key(&self.credentials).is_some() { None } else { self.get("credential_process") }
    }
}

fn access_key(section: &AwsProfileSection) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: section.get("aws_access_key_id")?.clone(),
        secret_key: section.get("aws_secret_access_key")?.clone(),
        token: section.get("aws_session_token").cloned(),
    })
}

/// Parses AWS's INI dialect, in which a setting without a value is followed by indented nested settings.
fn sections(text: &str) -> BTreeMap<String, AwsProfileSection> {
    let mut sections: BTreeMap<String, AwsProfileSection> = BTreeMap::new();
    let mut title = String::new();
    // The name and indentation of the setting whose nested settings are being read.
    let mut parent: Option<(String, usize)> = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let content = line.trim();
        if content.starts_with(['#', ';']) {
            continue;
        }

        if let Some((header, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            title = header.replace(['"', '\''], "").split_whitespace().collect::<Vec<_>>().join(" ");
            sections.entry(title.clone()).or_default();
            parent = None;
            continue;
        }

        let Some((name, value)) = content.split_once('=') else { continue };
        let indent = line.len() - line.trim_start().len();
        parent = parent.filter(|(_, parent_indent)| indent > *parent_indent);

        let mut name = name.trim().to_ascii_lowercase();
        if let Some((parent_name, _)) = &parent {
            name = format!("{parent_name}.{name}");
        }
        if value.is_empty() {
            parent.get_or_insert((name, indent));
        } else {
            sections.entry(title.clone()).or_default().insert(name, value.trim().to_owned());
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_combines_both_files_without_mixing_their_keys() {
        let credentials = "\u{feff}[my work]\r\nAWS_ACCESS_KEY_ID=id\r\naws_secret_access_key = a=b\r\n";
        let config = "[profile \"my work\"] # comment\nregion = outer\n; region = no\ns3 =\n  region = inner\n\
                      aws_session_token = other\nservices = local\n[services local]\ns3 =\n  endpoint_url = url\n";
        let profile = AwsProfile::parse("my work", credentials, config).unwrap();
        let expected = AwsCredential { key_id: "id".to_owned(), secret_key: "a=b".to_owned(), token: None };
        assert_eq!(profile.access_key(), Some(expected));
        assert_eq!(profile.get("region"), Some("outer"));
        assert_eq!(profile.endpoint(), Some("url"));
    }

    #[test]
    fn only_the_default_profile_may_omit_the_prefix_in_the_config_file() {
        assert!(AwsProfile::parse("default", "", "[default]").is_some());
        assert!(AwsProfile::parse("work", "", "[work]").is_none());
    }
}
