//! The clients of S3, GCS and Azure, from a URL and options.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientConfigKey, ObjectStore};

use super::{Options, StoreError};

/// The kinds of stores in the cloud.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cloud {
    S3,
    Google,
    Azure,
}

impl Cloud {
    /// Returns the kind for the scheme of a URL.
    pub(super) fn of(scheme: &str) -> Option<Cloud> {
        match scheme {
            "s3" | "s3a" => Some(Cloud::S3),
            "gs" => Some(Cloud::Google),
            "az" | "azure" | "abfs" | "abfss" => Some(Cloud::Azure),
            _ => None,
        }
    }

    /// Creates a client. Sends no request.
    pub(super) fn client(self, url: &str, options: &Options) -> Result<Arc<dyn ObjectStore>, StoreError> {
        use_ring();
        let refused = |source| StoreError::Refused { url: url.to_owned(), source };
        Ok(match self {
            Cloud::S3 => {
                let mut builder = AmazonS3Builder::new().with_url(url);
                for (name, value) in options.of("AWS_") {
                    let key = known::<AmazonS3ConfigKey>(url, &name, "S3", "aws_region, aws_endpoint")?;
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    AmazonS3ConfigKey::AccessKeyId,
                    AmazonS3ConfigKey::SkipSignature,
                    AmazonS3ConfigKey::WebIdentityTokenFile,
                    AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
                    AmazonS3ConfigKey::ContainerCredentialsFullUri,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "aws_access_key_id and aws_secret_access_key")?;
                if builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_some_and(|url| url.starts_with("http://"))
                {
                    let plain = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
                    builder = builder.with_config(plain, "true");
                }
                Arc::new(builder.build().map_err(refused)?)
            }
            Cloud::Google => {
                let mut builder = GoogleCloudStorageBuilder::new().with_url(url);
                for (name, value) in options.of("GOOGLE_") {
                    let key = known::<GoogleConfigKey>(url, &name, "GCS", "google_service_account")?;
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    GoogleConfigKey::ServiceAccount,
                    GoogleConfigKey::ServiceAccountKey,
                    GoogleConfigKey::ApplicationCredentials,
                    GoogleConfigKey::BearerToken,
                    GoogleConfigKey::SkipSignature,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "google_service_account")?;
                Arc::new(builder.build().map_err(refused)?)
            }
            Cloud::Azure => {
                let mut builder = MicrosoftAzureBuilder::new().with_url(url);
                for (name, value) in options.of("AZURE_") {
                    let examples = "azure_storage_account_name, azure_storage_account_key";
                    let key = known::<AzureConfigKey>(url, &name, "Azure store", examples)?;
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    AzureConfigKey::AccessKey,
                    AzureConfigKey::SasKey,
                    AzureConfigKey::Token,
                    AzureConfigKey::ClientSecret,
                    AzureConfigKey::FederatedTokenFile,
                    AzureConfigKey::SkipSignature,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "azure_storage_account_name and azure_storage_account_key")?;
                Arc::new(builder.build().map_err(refused)?)
            }
        })
    }
}

/// Returns the option with this name, in upper or lower case.
fn known<K: std::str::FromStr>(
    url: &str,
    name: &str,
    kind: &'static str,
    examples: &'static str,
) -> Result<K, StoreError> {
    let unknown = |_| StoreError::Option { url: url.to_owned(), name: name.to_owned(), kind, examples };
    name.to_ascii_lowercase().parse().map_err(unknown)
}

/// Returns whether a value is more than a default.
fn is_set(value: &str) -> bool {
    !["", "false"].contains(&value)
}

/// Makes the HTTP client use the TLS of the rest of this program. The first call counts.
// rustls prefers a provider with post-quantum algorithms, whose C library is far larger.
#[allow(deprecated)]
fn use_ring() {
    let _already = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
}
