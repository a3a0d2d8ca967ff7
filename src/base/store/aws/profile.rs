//! Profiles in AWS's shared credentials and config files. `aws-config` parses them, and obtains their credentials.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_config::Region;
use aws_config::profile::{Profile, ProfileFileCredentialsProvider, ProfileSet};
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::provider::ProvideCredentials;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_runtime::env_config::property::PropertiesKey;
use aws_smithy_types::DateTime;
use aws_types::os_shim_internal::{Env, Fs};
use futures_util::FutureExt;
use object_store::aws::AwsCredential;
use strandline_common::clock::SystemClock;

use super::ca_bundle::CaBundle;
use super::cli_login;
use super::refresh::LoadedCredentials;
use super::sdk_client::sdk_client;
use crate::ObjectStoreOptions;

/// How long obtaining credentials may take. A `credential_process` may have to wait for an interactive login.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The settings with which a profile obtains credentials instead of containing them.
const PROVIDERS: [&str; 5] = ["role_arn", "sso_session", "sso_start_url", "login_session", "credential_process"];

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
        AwsProfile::parse(name, &credentials, &config)
    }
}

fn read_optional(path: Option<&Path>) -> Result<String, String> {
    let Some(path) = path else { return Ok(String::new()) };
    match std::fs::read(path) {
        Ok(bytes) => Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// Removes the indentation that the AWS CLI ignores, but `aws-config` rejects. Nested settings keep theirs.
fn unindented(text: &str) -> String {
    // The indentation of the last setting, if it has no value and can therefore contain others.
    let mut parent_indent = None;
    let lines = text.lines().map(|line| {
        let content = line.trim();
        let indent = line.len() - line.trim_start().len();
        if content.is_empty() || content.starts_with(['#', ';']) {
            return "";
        }
        if parent_indent.is_some_and(|parent| indent > parent) {
            return line;
        }
        parent_indent = content.split_once('=').filter(|(_, value)| value.is_empty()).map(|_| indent);
        content
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// One profile. It has no `Debug`, because it contains secrets.
pub(super) struct AwsProfile {
    name: String,
    files: EnvConfigFiles,
    profiles: ProfileSet,
}

impl AwsProfile {
    /// Extracts a profile from the contents of both files. Returns `None` if neither defines it.
    pub(super) fn parse(name: &str, credentials_file: &str, config_file: &str) -> Result<Option<AwsProfile>, String> {
        let files = EnvConfigFiles::builder()
            .with_contents(EnvConfigFileKind::Config, unindented(config_file))
            .with_contents(EnvConfigFileKind::Credentials, unindented(credentials_file))
            .build();

        // The files are already in memory, so loading them never waits.
        let file_system = Fs::from_slice(&[]);
        let environment = Env::from_slice(&[]);
        let loaded = aws_config::profile::load(&file_system, &environment, &files, Some(name.to_owned().into()));
        let loaded = loaded.now_or_never().ok_or("the AWS profiles were not loaded")?;
        let profiles =
            loaded.map_err(|error| format!("cannot read AWS's config or credentials file: {}", describe(&error)))?;
        Ok(profiles.get_profile(name).is_some().then(|| AwsProfile { name: name.to_owned(), files, profiles }))
    }

    /// Returns a setting. The credentials file overrides the config file.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.profiles.get(name).filter(|value| !value.is_empty())
    }

    /// Returns the S3 endpoint.
    pub(super) fn endpoint(&self) -> Option<&str> {
        let for_s3 = self.get("services").and_then(|services| {
            let section = PropertiesKey::builder().section_key("services").section_name(services);
            self.profiles
                .other_sections()
                .get(&section.property_name("s3").sub_property_name("endpoint_url").build().ok()?)
        });
        for_s3.map(String::as_str).or_else(|| self.get("endpoint_url"))
    }

    /// Returns whether the profile uses a role, SSO, `aws login` or a process.
    pub(super) fn has_provider(&self) -> bool {
        PROVIDERS.iter().any(|setting| self.get(setting).is_some())
    }

    /// Returns the access key that the profile contains.
    pub(super) fn access_key(&self) -> Option<AwsCredential> {
        Some(AwsCredential {
            key_id: self.get("aws_access_key_id")?.to_owned(),
            secret_key: self.get("aws_secret_access_key")?.to_owned(),
            token: self.get("aws_session_token").map(str::to_owned),
        })
    }

    /// Returns the profile at the end of the chain of `source_profile` settings, which supplies the first credentials.
    /// Returns `None` if the chain is broken, or ends at an access key.
    fn base_profile(&self) -> Option<&Profile> {
        let mut profile = self.profiles.get_profile(&self.name)?;
        // The bound ends a cycle, which `aws-config` reports.
        for _ in self.profiles.profiles() {
            let Some(source) = profile.get("role_arn").and(profile.get("source_profile")) else { break };
            profile = self.profiles.get_profile(source)?;
            if profile.get("aws_access_key_id").is_some() && profile.get("aws_secret_access_key").is_some() {
                return None;
            }
        }
        Some(profile)
    }

    /// Returns whether the profile assumes a role with credentials from instance metadata.
    pub(super) fn uses_instance_metadata(&self) -> bool {
        let source = self.base_profile().and_then(|base| base.get("credential_source"));
        source.is_some_and(|source| source.eq_ignore_ascii_case("Ec2InstanceMetadata"))
    }

    /// Fails if the profile uses instance metadata, but `options` do not allow that.
    pub(super) fn check_machine_identity(&self, options: &ObjectStoreOptions) -> Result<(), String> {
        if self.uses_instance_metadata() && !options.allows_machine_identity() {
            return Err(format!(
                "AWS profile {:?} has credential_source = Ec2InstanceMetadata: set machine_identity=true to use \
                 instance metadata",
                self.name
            ));
        }
        Ok(())
    }

    /// Obtains credentials from the profile's provider. Must be called on one of the runtime's blocking threads.
    pub(super) fn log_in(&self, region: &str, ca_bundle: &CaBundle) -> Result<LoadedCredentials, String> {
        let name = &self.name;
        let login_profile = self.base_profile().filter(|base| base.get("login_session").is_some());
        let loading = async {
            match login_profile {
                Some(_) => cli_login::export_credentials(name).await,
                None => self.load_with_sdk(region, ca_bundle).await,
            }
        };
        let loaded = tokio::runtime::Handle::current().block_on(async {
            tokio::select! {
                loaded = loading => loaded,
                () = SystemClock::shared().sleep(TIMEOUT) => Err(format!("no result within {} s", TIMEOUT.as_secs())),
            }
        });

        let advice = if let Some(profile) = login_profile {
            format!("; run `aws login --profile {}`", profile.name())
        } else if self.get("sso_session").or(self.get("sso_start_url")).is_some() {
            format!("; run `aws sso login --profile {name}`")
        } else {
            String::new()
        };
        loaded.map_err(|reason| format!("cannot get the credentials of AWS profile {name:?}: {reason}{advice}"))
    }

    async fn load_with_sdk(&self, region: &str, ca_bundle: &CaBundle) -> Result<LoadedCredentials, String> {
        let region = Some(Region::new(region.to_owned()));
        let config =
            ProviderConfig::without_region().with_region(region).with_http_client(sdk_client(ca_bundle.clone()));
        let provider = ProfileFileCredentialsProvider::builder()
            .configure(&config)
            .profile_files(self.files.clone())
            .profile_name(&self.name)
            .build();
        let credentials = provider.provide_credentials().await.map_err(|error| describe(&error))?;

        let credential = AwsCredential {
            key_id: credentials.access_key_id().to_owned(),
            secret_key: credentials.secret_access_key().to_owned(),
            token: credentials.session_token().map(str::to_owned),
        };
        let expires_at = credentials.expiry().and_then(|expiry| DateTime::from(expiry).to_millis().ok());
        Ok(LoadedCredentials { credential, expires_at })
    }
}

/// Formats an error with its causes, omitting repetitions.
fn describe(error: &dyn std::error::Error) -> String {
    let mut causes: Vec<String> =
        std::iter::successors(Some(error), |cause| cause.source()).map(ToString::to_string).collect();
    causes.dedup();
    causes.join(": ").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_combines_both_files() {
        let credentials = "[work]\r\nAWS_ACCESS_KEY_ID=id\r\naws_secret_access_key = a=b\r\n";
        let config = "[profile work] # comment\nregion = outer\n; region = no\ns3 =\n  region = inner\n\
                      services = local\n[services local]\ns3 =\n  endpoint_url = url\n";
        let profile = AwsProfile::parse("work", credentials, config).unwrap().unwrap();
        let expected = AwsCredential { key_id: "id".to_owned(), secret_key: "a=b".to_owned(), token: None };
        assert_eq!(profile.access_key(), Some(expected));
        assert_eq!(profile.get("region"), Some("outer"));
        assert_eq!(profile.endpoint(), Some("url"));
    }

    #[test]
    fn settings_may_be_indented() {
        let config = "[default]\n  s3 =\n    region = inner\n  region = outer\n\toutput = json\n";
        assert_eq!(AwsProfile::parse("default", "", config).unwrap().unwrap().get("region"), Some("outer"));
    }

    #[test]
    fn only_the_default_profile_may_omit_the_prefix_in_the_config_file() {
        assert!(AwsProfile::parse("default", "", "[default]").unwrap().is_some());
        assert!(AwsProfile::parse("work", "", "[work]").unwrap().is_none());
    }
}
