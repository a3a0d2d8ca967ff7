//! Builds S3, GCS and Azure clients from a URL and options.

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredential, GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};

use super::aws::S3Client;
use super::http::StoreHttpConnector;
use super::settings::{AZURE, CloudClientSettings, GOOGLE, S3};
use super::tokens::ReplaceableTokens;
use super::{ObjectStoreOptions, OpenStoreError, gcloud};

/// The supported cloud object stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloudProvider {
    S3,
    Google,
    Azure,
}

/// A cloud store client, and the options that it was created with.
#[derive(Debug)]
pub(super) struct CloudClient {
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) options: ObjectStoreOptions,
    pub(super) s3: Option<Arc<S3Client>>,
    /// The path of the `gcloud` login file, if the client uses one that no option names as application credentials.
    pub(super) gcloud_login: Option<String>,
}

impl CloudProvider {
    /// Returns a store's URL in the form that pyiceberg and Iceberg's Java library accept. For Azure, this includes the
    /// account name.
    pub(super) fn url_in_tables(self, url: &str, options: &ObjectStoreOptions) -> Result<String, OpenStoreError> {
        if self != CloudProvider::Azure {
            return Ok(url.to_owned());
        }
        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(url.to_owned());
        };
        let (container, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // The URL already has the form `container@account`.
        if container.contains('@') {
            return Ok(if scheme == "abfs" { url.to_owned() } else { format!("abfss://{rest}") });
        }

        let settings = AZURE.settings(url, options)?;
        let get = |key| settings.get(key);
        // An emulator needs no account.
        let Some(account) = get(AzureConfigKey::AccountName) else { return Ok(url.to_owned()) };

        let endpoint_domain =
            get(AzureConfigKey::Endpoint).and_then(|url| url.split_once(".blob.")?.1.split('/').next());
        let is_fabric = settings.is_true(AzureConfigKey::UseFabricEndpoint);
        let domain = endpoint_domain.unwrap_or(if is_fabric { "fabric.microsoft.com" } else { "core.windows.net" });
        Ok(format!("abfss://{container}@{account}.dfs.{domain}/{prefix}"))
    }

    /// Returns the provider for a URL scheme.
    pub(super) fn from_scheme(scheme: &str) -> Option<CloudProvider> {
        match scheme {
            "s3" | "s3a" => Some(CloudProvider::S3),
            "gs" => Some(CloudProvider::Google),
            "az" | "azure" | "abfs" | "abfss" => Some(CloudProvider::Azure),
            _ => None,
        }
    }

    /// Returns whether the option with this name is part of the credentials.
    pub(super) fn is_credential(self, name: &str) -> bool {
        match self {
            CloudProvider::S3 => S3.is_credential(name),
            CloudProvider::Google => GOOGLE.is_credential(name),
            CloudProvider::Azure => AZURE.is_credential(name),
        }
    }

    /// Creates a client. Sends no request.
    pub(super) fn client(self, url: &str, options: &ObjectStoreOptions) -> Result<CloudClient, OpenStoreError> {
        use_ring();
        let mut s3 = None;
        let mut gcloud_login = None;
        let objects: Arc<dyn ObjectStore> = match self {
            CloudProvider::S3 => s3.insert(Arc::new(S3Client::new(url, options)?)).objects.clone(),
            CloudProvider::Google => {
                let mut settings = GOOGLE.settings(url, options)?;
                gcloud_login = if has_google_credentials(&settings) {
                    gcloud::user_login_given_as_service_account(&settings)
                } else {
                    gcloud::login_file(options)
                };
                if let Some(path) = &gcloud_login {
                    // A user login is not a service account key, so it must be passed as application credentials
                    // instead.
                    settings.set(GoogleConfigKey::ServiceAccount, "");
                    settings.set(GoogleConfigKey::ApplicationCredentials, path);
                }
                Arc::new(google_client(url, options, &settings)?)
            }
            CloudProvider::Azure => Arc::new(azure_client(url, options)?),
        };
        Ok(CloudClient { objects, options: options.clone(), s3, gcloud_login })
    }
}

fn google_client(
    url: &str,
    options: &ObjectStoreOptions,
    settings: &CloudClientSettings<GoogleConfigKey>,
) -> Result<GoogleCloudStorage, OpenStoreError> {
    let no_keys = |advice| OpenStoreError::NoKeys { url: url.to_owned(), advice };
    options.check_keys(has_google_credentials(settings), "google_service_account").map_err(|advice| {
        no_keys(format!(
            "{advice}. You can also run `gcloud auth application-default login`, or set GOOGLE_APPLICATION_CREDENTIALS"
        ))
    })?;

    let mut builder = GoogleCloudStorageBuilder::new()
        .with_url(url)
        .with_retry(options.retries())
        .with_client_options(options.client_options())
        .with_http_connector(StoreHttpConnector::new(options));
    for (key, value) in settings.iter() {
        builder = builder.with_config(key, value);
    }

    // The user may never have named this file, and the errors of `object_store` omit its path.
    let refused = |source| {
        let url = match settings.get(GoogleConfigKey::ApplicationCredentials) {
            Some(path) => format!("{url}, with the credentials in {path}"),
            None => url.to_owned(),
        };
        OpenStoreError::Refused { url, source }
    };
    // A rejected token stays cached in its provider, so it is replaced by taking the provider of a new client.
    let template = builder.clone();
    let create_provider = move || Ok(template.clone().build()?.credentials().clone());
    let tokens = ReplaceableTokens::<GcpCredential>::new(create_provider).map_err(refused)?;
    let connector = StoreHttpConnector::new(options).with_credentials(tokens.clone());
    builder.with_credentials(tokens).with_http_connector(connector).build().map_err(refused)
}

fn azure_client(url: &str, options: &ObjectStoreOptions) -> Result<MicrosoftAzure, OpenStoreError> {
    let settings = AZURE.settings(url, options)?;
    let names = "azure_storage_account_name and azure_storage_account_key (or azure_client_id, azure_tenant_id and \
                 azure_client_secret)";
    let no_keys = |advice| OpenStoreError::NoKeys { url: url.to_owned(), advice };
    options.check_keys(has_azure_credentials(&settings), names).map_err(no_keys)?;

    let mut builder = MicrosoftAzureBuilder::new()
        .with_url(url)
        .with_retry(options.retries())
        .with_client_options(options.client_options())
        .with_http_connector(StoreHttpConnector::new(options));
    for (key, value) in settings.iter() {
        builder = builder.with_config(key, value);
    }

    let refused = |source| OpenStoreError::Refused { url: url.to_owned(), source };
    // A rejected token stays cached in its provider, so it is replaced by taking the provider of a new client.
    let template = builder.clone();
    let create_provider = move || Ok(template.clone().build()?.credentials().clone());
    let tokens = ReplaceableTokens::<AzureCredential>::new(create_provider).map_err(refused)?;
    let connector = StoreHttpConnector::new(options).with_credentials(tokens.clone());
    builder.with_credentials(tokens).with_http_connector(connector).build().map_err(refused)
}

/// Returns whether `object_store` can use these settings without falling back to instance metadata.
fn has_google_credentials(settings: &CloudClientSettings<GoogleConfigKey>) -> bool {
    use GoogleConfigKey as K;
    let sources = [K::ServiceAccount, K::ServiceAccountKey, K::ApplicationCredentials, K::BearerToken];
    settings.is_true(K::SkipSignature) || sources.into_iter().any(|key| settings.has(key))
}

/// Returns whether `object_store` can use these settings without falling back to instance metadata.
fn has_azure_credentials(settings: &CloudClientSettings<AzureConfigKey>) -> bool {
    use AzureConfigKey as K;
    let sources: [&[K]; 5] = [
        &[K::AccessKey],
        &[K::SasKey],
        &[K::Token],
        &[K::ClientSecret, K::ClientId, K::AuthorityId],
        &[K::FederatedTokenFile, K::ClientId, K::AuthorityId],
    ];
    let has_source = settings.is_true(K::UseAzureCli) || sources.iter().any(|keys| settings.has_all(keys));
    let uses_metadata = !has_source || settings.get(K::CredentialType) == Some("managed_identity");
    settings.is_true(K::SkipSignature) || !uses_metadata
}

/// Installs `ring` as the process-wide rustls provider, so that the HTTP client uses the same TLS backend as the rest
/// of Strandline. Only the first call has an effect.
// By default, rustls prefers a provider with post-quantum algorithms, whose C library is far larger.
#[allow(deprecated)]
fn use_ring() {
    let _already = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_azure_credentials_are_treated_as_missing() {
        for (options, expected) in [
            ("access_key=k", true),
            ("client_secret=s,client_id=c,tenant_id=t", true),
            ("federated_token_file=f,client_id=c,tenant_id=t", true),
            ("client_secret=s,client_id=c", false),
            ("federated_token_file=f", false),
            ("access_key=k,credential_type=managed_identity", false),
            ("skip_signature=no", false),
        ] {
            assert_eq!(has_azure_credentials(&CloudClientSettings::parse(options)), expected, "{options}");
        }
    }
}
