//! The additional certificate authorities that `AWS_CA_BUNDLE` or a profile's `ca_bundle` names.

use object_store::ClientOptions;

/// The contents of a PEM file with at least one certificate, or nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct CaBundle {
    /// The same certificates, for `object_store`'s client and for ours.
    for_store: Vec<object_store::Certificate>,
    for_credentials: Vec<reqwest::Certificate>,
}

impl CaBundle {
    pub(super) fn read(path: &str) -> Result<CaBundle, String> {
        let pem = std::fs::read(path).map_err(|error| format!("cannot read the CA bundle {path}: {error}"))?;
        match (object_store::Certificate::from_pem_bundle(&pem), reqwest::Certificate::from_pem_bundle(&pem)) {
            (Ok(for_store), Ok(for_credentials)) if !for_store.is_empty() => {
                Ok(CaBundle { for_store, for_credentials })
            }
            _ => Err(format!("the CA bundle {path} is not a PEM file of certificates")),
        }
    }

    pub(super) fn add_to_store(&self, options: ClientOptions) -> ClientOptions {
        self.for_store.iter().cloned().fold(options, ClientOptions::with_root_certificate)
    }

    /// Returns a builder for a client that requests credentials.
    pub(super) fn client_builder(&self) -> reqwest::ClientBuilder {
        let builder = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        builder.tls_certs_merge(self.for_credentials.iter().cloned())
    }
}
