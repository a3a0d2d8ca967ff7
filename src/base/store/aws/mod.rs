//! The S3 client and its credentials.

mod ca_bundle;
mod cli_login;
mod container;
mod profile;
mod refresh;
mod sdk_client;
mod signing;
mod source;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use strandline_common::clock::SystemClock;

use crate::http::StoreHttpConnector;
use crate::settings::{CloudClientSettings, S3};
use crate::tokens::ReplaceableTokens;
use crate::{ObjectStoreOptions, OpenStoreError};
use ca_bundle::CaBundle;
use profile::{AwsConfigPaths, AwsProfile};
use refresh::{CredentialReloadPolicy, LoadedCredentials, RefreshingCredentials};
use source::CredentialSource;

/// An S3 client, with the settings that it was built from.
pub(crate) struct S3Client {
    pub(crate) objects: Arc<AmazonS3>,
    settings: CloudClientSettings<Key>,
    source: CredentialSource,
}

impl S3Client {
    /// Creates a client. Sends no request, and starts no process.
    pub(crate) fn new(url: &str, options: &ObjectStoreOptions) -> Result<S3Client, OpenStoreError> {
        let no_keys = |advice| OpenStoreError::NoKeys { url: url.to_owned(), advice };
        let mut settings = S3.settings(url, options)?;

        let files =
            if options.uses_environment() { AwsConfigPaths::from_environment() } else { AwsConfigPaths::default() };
        let requested_profile = options.profile().or_else(|| options.variable("AWS_PROFILE"));
        let requested_profile = requested_profile.or_else(|| options.variable("AWS_DEFAULT_PROFILE"));
        let profile_name = requested_profile.as_deref().unwrap_or("default");

        let profile = files.read(profile_name);
        let source = choose_source(&mut settings, options, requested_profile.as_deref(), &profile).map_err(no_keys)?;
        let ca_bundle = read_ca_bundle(url, options, profile.ok().flatten().as_ref())?;
        complete_endpoint_settings(&mut settings, url);

        let provider = match source.clone() {
            CredentialSource::AccessKey => Some(access_key_provider(url, options).map_err(no_keys)?),
            CredentialSource::Profile => Some(profile_provider(files, profile_name.to_owned())),
            CredentialSource::ProfileProvider => {
                let name = profile_name.to_owned();
                let region = settings.get(Key::Region).unwrap_or_default().to_owned();
                let options = options.clone();
                let ca_bundle = ca_bundle.clone();
                let load = move || {
                    let profile = files.read(&name)?.ok_or_else(|| format!("AWS profile {name:?} was removed"))?;
                    // The profile may have changed since the store was opened.
                    profile.check_machine_identity(&options)?;
                    profile.log_in(&region, &ca_bundle)
                };
                Some(RefreshingCredentials::new(CredentialReloadPolicy::WhenRejected, SystemClock::shared(), load))
            }
            CredentialSource::ContainerEndpoint(uri) => {
                let uri = container::parse_uri(&uri).map_err(no_keys)?;
                let token = options.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN");
                let ca_bundle = ca_bundle.clone();
                let load = move || container::load(&uri, token.as_deref(), &ca_bundle);
                Some(RefreshingCredentials::new(CredentialReloadPolicy::WhenRejected, SystemClock::shared(), load))
            }
            // `object_store` implements these.
            CredentialSource::Anonymous
            | CredentialSource::WebIdentity
            | CredentialSource::Container
            | CredentialSource::InstanceMetadata => None,
        };

        let refused = |source| OpenStoreError::Refused { url: url.to_owned(), source };
        let mut builder = AmazonS3Builder::new()
            .with_url(url)
            .with_retry(options.retries())
            .with_client_options(ca_bundle.add_to_store(options.client_options()))
            .with_http_connector(StoreHttpConnector::new(options));
        for (key, value) in settings.iter() {
            builder = builder.with_config(key, value);
        }

        let mut connector = StoreHttpConnector::new(options).with_region(settings.get(Key::Region));
        if let Some(provider) = provider {
            let provider = Arc::new(provider);
            builder = builder.with_credentials(provider.clone());
            connector = connector.with_credentials(provider);
        } else if !matches!(source, CredentialSource::Anonymous) {
            // `object_store` cannot discard a cached token, so a rejected one is replaced by building a new client and
            // taking its credential provider.
            let template = builder.clone();
            let create_provider = move || Ok(template.clone().build()?.credentials().clone());
            let tokens = ReplaceableTokens::<AwsCredential>::new(create_provider).map_err(refused)?;
            builder = builder.with_credentials(tokens.clone());
            connector = connector.with_credentials(tokens);
        }
        let objects = builder.with_http_connector(connector).build().map_err(refused)?;
        Ok(S3Client { objects: Arc::new(objects), settings, source })
    }

    /// Runs the profile's provider, if there is one and its credentials are not cached.
    pub(crate) async fn log_in(&self) -> object_store::Result<()> {
        if self.source == CredentialSource::ProfileProvider {
            self.objects.credentials().get_credential().await?;
        }
        Ok(())
    }

    /// Returns the settings, including the current access key unless it comes from instance metadata.
    pub(crate) async fn resolved_options(&self) -> object_store::Result<BTreeMap<String, String>> {
        let mut settings = self.settings.clone();
        if !matches!(self.source, CredentialSource::Anonymous | CredentialSource::InstanceMetadata) {
            let credential = self.objects.credentials().get_credential().await?;
            settings.set(Key::AccessKeyId, &credential.key_id);
            settings.set(Key::SecretAccessKey, &credential.secret_key);
            settings.set(Key::Token, credential.token.as_deref().unwrap_or_default());
        }
        Ok(settings.iter().map(|(key, value)| (key.as_ref().to_owned(), value.to_owned())).collect())
    }
}

impl fmt::Debug for S3Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Client").finish_non_exhaustive()
    }
}

/// Chooses the source of the credentials, and merges the profile into `settings`. Credentials in the settings take
/// precedence, and the profile then supplies only a missing region.
fn choose_source(
    settings: &mut CloudClientSettings<Key>,
    options: &ObjectStoreOptions,
    requested_profile: Option<&str>,
    profile: &Result<Option<AwsProfile>, String>,
) -> Result<CredentialSource, String> {
    let selected = source::from_settings(settings, options.allows_machine_identity());
    let assumes_role = selected == Some(CredentialSource::InstanceMetadata)
        && matches!(profile, Ok(Some(profile)) if profile.uses_instance_metadata());

    let Some(source) = selected.filter(|_| !assumes_role) else {
        let profile = profile.as_ref().map_err(String::clone)?.as_ref();
        profile.map_or(Ok(()), |profile| profile.check_machine_identity(options))?;
        return source::from_profile(settings, requested_profile, profile);
    };

    if !settings.has(Key::Region) && !settings.has(Key::DefaultRegion) {
        match profile {
            Ok(profile) => {
                settings.set_default(Key::Region, profile.as_ref().and_then(|profile| profile.get("region")))
            }
            Err(error) => tracing::warn!(error, "ignoring the AWS profile's region: set aws_region"),
        }
    }
    Ok(source)
}

fn read_ca_bundle(
    url: &str,
    options: &ObjectStoreOptions,
    profile: Option<&AwsProfile>,
) -> Result<CaBundle, OpenStoreError> {
    let path = options.variable("AWS_CA_BUNDLE").or_else(|| Some(profile?.get("ca_bundle")?.to_owned()));
    let Some(path) = path else { return Ok(CaBundle::default()) };
    CaBundle::read(&path).map_err(|problem| {
        let message = format!("{problem}: correct AWS_CA_BUNDLE, or ca_bundle in the AWS profile");
        let source = object_store::Error::Generic { store: "S3", source: message.into() };
        OpenStoreError::Refused { url: url.to_owned(), source }
    })
}

/// Derives the endpoint and region settings that `object_store` needs from those that were given.
fn complete_endpoint_settings(settings: &mut CloudClientSettings<Key>, url: &str) {
    if let Some(endpoint) = settings.get(Key::S3Endpoint).map(str::to_owned) {
        settings.set(Key::Endpoint, &endpoint);
    }
    if settings.get(Key::Endpoint).is_some_and(|endpoint| endpoint.starts_with("http://")) {
        settings.set(Key::Client(ClientConfigKey::AllowHttp), "true");
    }

    let region = settings.get(Key::DefaultRegion).unwrap_or("us-east-1").to_owned();
    settings.set_default(Key::Region, Some(&region));
    set_china_endpoints(settings, url);
}

/// Sets the default endpoints of China's regions, whose domain `object_store` does not know.
fn set_china_endpoints(settings: &mut CloudClientSettings<Key>, url: &str) {
    let Some(region) = settings.get(Key::Region).filter(|region| region.starts_with("cn-")) else { return };
    let domain = format!("{region}.amazonaws.com.cn");
    let mut host = format!("s3.{domain}");
    if settings.is_true(Key::VirtualHostedStyleRequest) {
        let bucket = url.split('/').nth(2).unwrap_or_default();
        host = format!("{bucket}.{host}");
    }
    settings.set_default(Key::Endpoint, Some(&format!("https://{host}")));
    settings.set_default(Key::StsEndpoint, Some(&format!("https://sts.{domain}")));
}

/// Returns a provider for the access key in the options or the environment. The environment is only reread after the
/// store rejects a request, because an application may change it to open another store.
fn access_key_provider(url: &str, options: &ObjectStoreOptions) -> Result<RefreshingCredentials, String> {
    let url = url.to_owned();
    let options = options.clone();
    let load = move || {
        let settings = S3.settings(&url, &options).map_err(|error| error.to_string())?;
        let required = |key: Key| settings.get(key).ok_or_else(|| format!("{} is not set", key.as_ref()));
        let credential = AwsCredential {
            key_id: required(Key::AccessKeyId)?.to_owned(),
            secret_key: required(Key::SecretAccessKey)?.to_owned(),
            token: settings.get(Key::Token).map(str::to_owned),
        };
        Ok(LoadedCredentials { credential, expires_at: None })
    };

    let provider = RefreshingCredentials::new(CredentialReloadPolicy::WhenRejected, SystemClock::shared(), load);
    provider.refresh()?;
    Ok(provider)
}

/// Returns a provider for the access key in a profile. The files do not record when a key expires, so they are reread
/// for every request.
fn profile_provider(files: AwsConfigPaths, name: String) -> RefreshingCredentials {
    let load = move || {
        let credential = files.read(&name)?.and_then(|profile| profile.access_key());
        let credential = credential.ok_or_else(|| format!("AWS profile {name:?} has no access key"))?;
        Ok(LoadedCredentials { credential, expires_at: None })
    };
    RefreshingCredentials::new(CredentialReloadPolicy::ForEachRequest, SystemClock::shared(), load)
}
