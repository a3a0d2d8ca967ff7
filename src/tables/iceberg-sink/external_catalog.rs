//! Replicates table commits to an external Iceberg REST catalog (`iceberg.rest.catalog.url`).
//!
//! | option | meaning |
//! |---|---|
//! | `warehouse` | the warehouse to use, if the catalog has several |
//! | `namespace` | the namespace of the tables; `topics` if it is not set |
//! | `token` | a bearer token sent with each request |
//! | `credential` | `id:secret`, exchanged for OAuth2 tokens |
//! | `scope`, `oauth2-server-uri` | the OAuth2 scope and token endpoint |
//! | `replaces` | the id of a cluster whose tables in the catalog this cluster may replace |
//! | `ssl.*` | TLS settings, as for Kafka clients |
//!
//! Each commit is sent after it succeeds in the object store. If the external catalog is unavailable, the missed
//! commits are sent together later.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use strandline_common::checksum::crc32c;
use strandline_common::text::redact_url;
use strandline_config::security::SecurityConfigReader;
use strandline_config::{ConfigScope, ConfigValues, broker as key};
use strandline_connection::ConnectionFactory;
use strandline_iceberg::metadata::TableMetadata;
use strandline_iceberg::rest::{self, TableOwner};
use strandline_registry::percent;
use strandline_security::Secret;
use strandline_security::http::{HttpClient, HttpRequestSpec, HttpUrl};
use strandline_security::tls::{TlsClient, TlsSettings};
use strandline_security::token::{ClientAuthentication, OAuthTokenEndpoint, OAuthTokenSource};
use strandline_store::cluster_tables_dir;
use tokio::sync::OnceCell;

use super::IcebergTables;
use super::catalog::CatalogResponse;

/// The supported options, other than `ssl.*`.
const OPTIONS: [&str; 7] = ["warehouse", "namespace", "token", "credential", "scope", "oauth2-server-uri", "replaces"];
/// Timeout for each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum response size, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A client for the external REST catalog.
pub(crate) struct ExternalCatalog {
    url: HttpUrl,
    options: Vec<(String, String)>,
    tls: Option<TlsClient>,
    connector: ConnectionFactory,
    http: HttpClient,
    /// The path prefix specified by the catalog's config. It is set once the namespace is known to exist.
    prefix: OnceCell<String>,
}

impl fmt::Debug for ExternalCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExternalCatalog").field("url", &self.url).finish_non_exhaustive()
    }
}

impl ExternalCatalog {
    /// Builds the client from a broker's configs. Returns `None` if no external catalog is configured.
    ///
    /// # Errors
    /// An error message that names the invalid config key.
    pub(crate) fn from_config(
        values: &ConfigValues,
        connector: &ConnectionFactory,
    ) -> Result<Option<ExternalCatalog>, String> {
        let Some(url) = url(values)? else { return Ok(None) };
        let options = options(values)?;
        let tls = if url.is_secure { Some(tls(&url, &options)?) } else { None };
        let http = HttpClient::new(connector.transport.clone(), tls.clone(), None);
        Ok(Some(ExternalCatalog { url, options, tls, connector: connector.clone(), http, prefix: OnceCell::new() }))
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn namespace(&self) -> &str {
        self.option("namespace").unwrap_or("topics")
    }

    /// Updates the catalog's copy of table `name` to match `local`. The name is normalized, because many catalogs allow
    /// only lowercase letters, digits and `_`.
    ///
    /// # Errors
    /// An error message that describes why the catalog could not be updated.
    pub(super) async fn send(&self, name: &str, local: &TableMetadata) -> Result<(), String> {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let normalized: String =
            name.chars().map(|letter| if is_allowed(letter) { letter.to_ascii_lowercase() } else { '_' }).collect();

        let token = self.token().await?;
        let prefix = self.prefix.get_or_try_init(|| self.prepare_namespace(token.as_deref())).await?;
        let token = token.as_deref();
        let tables = format!("{prefix}/namespaces/{}/tables", percent::encode(self.namespace()));

        let mut catalog_name = normalized;
        let replaced = self.option("replaces").map(cluster_tables_dir);
        let mut copy = self.load_or_create_table(&tables, &catalog_name, local, token).await?;
        if rest::origin(local, &copy, replaced.as_deref()) == TableOwner::OtherTopic {
            // Another topic's name normalizes to the same table name, so append a hash of the original name.
            catalog_name = format!("{catalog_name}_{:08x}", crc32c(name.as_bytes()));
            copy = self.load_or_create_table(&tables, &catalog_name, local, token).await?;
        }

        let path = format!("{tables}/{catalog_name}");
        match rest::origin(local, &copy, replaced.as_deref()) {
            TableOwner::EarlierTopic => {
                // Drop the earlier topic's table from the catalog, but keep its files.
                self.require_success(
                    self.request("DELETE", &format!("{path}?purgeRequested=false"), None, token).await?,
                )?;
                copy = self.load_or_create_table(&tables, &catalog_name, local, token).await?;
            }
            TableOwner::OtherCluster(id) => {
                return Err(format!(
                    "table {catalog_name} there belongs to cluster {id}: if this cluster takes its place, add \
                     replaces={id} to {}",
                    key::ICEBERG_REST_CATALOG_OPTIONS.name()
                ));
            }
            TableOwner::Other | TableOwner::OtherTopic => {}
        }

        if let Some(request) = rest::update(local, &copy)? {
            self.require_success(self.request("POST", &path, Some(&request), token).await?)?;
        }
        Ok(())
    }

    /// Loads table `name` from the catalog path `tables`, creating it from `local` if it does not exist.
    async fn load_or_create_table(
        &self,
        tables: &str,
        name: &str,
        local: &TableMetadata,
        token: Option<&str>,
    ) -> Result<TableMetadata, String> {
        let path = format!("{tables}/{name}");
        let copy = match self.request("GET", &path, None, token).await? {
            CatalogResponse { status: 404, .. } => {
                let staged = self.request("POST", tables, Some(&rest::stage(name, local)), token).await;
                let staged = staged.and_then(|response| self.require_success(response));
                // A catalog that does not support staged creation may still accept the commit on its own.
                let uuid = staged.as_ref().ok().and_then(|staged| staged["metadata"]["table-uuid"].as_str());
                let request = rest::create(local, uuid.unwrap_or(&local.table_uuid));
                self.require_success(self.request("POST", &path, Some(&request), token).await?).map_err(|error| {
                    match &staged {
                        Ok(_) => error,
                        Err(earlier) => format!("{error}. The table could not be staged before: {earlier}"),
                    }
                })?
            }
            response => self.require_success(response)?,
        };
        TableMetadata::parse(copy["metadata"].to_string().as_bytes()).map_err(|error| error.to_string())
    }

    /// Fetches the catalog's path prefix, and creates the namespace if it does not exist.
    async fn prepare_namespace(&self, token: Option<&str>) -> Result<String, String> {
        let warehouse = self.option("warehouse").map(|name| format!("?warehouse={}", percent::encode(name)));
        let path = format!("/v1/config{}", warehouse.unwrap_or_default());
        let config = self.require_success(self.request("GET", &path, None, token).await?)?;
        let configured = ["overrides", "defaults"].iter().find_map(|part| config[part]["prefix"].as_str());
        let prefix = configured.map_or("/v1".to_owned(), |prefix| format!("/v1/{prefix}"));

        let path = format!("{prefix}/namespaces/{}", percent::encode(self.namespace()));
        let status = self.request("GET", &path, None, token).await?.status;
        if status == 200 {
            return Ok(prefix);
        }

        let body = json!({"namespace": [self.namespace()], "properties": {}});
        match self.request("POST", &format!("{prefix}/namespaces"), Some(&body), token).await? {
            // The namespace already exists.
            CatalogResponse { status: 409, .. } => {}
            // The user may have permissions only on the tables, not on the namespace.
            CatalogResponse { status: 403, .. } if status == 403 => {}
            response => drop(self.require_success(response)?),
        }
        Ok(prefix)
    }

    /// Returns the token for requests, if the catalog needs one.
    async fn token(&self) -> Result<Option<String>, String> {
        let Some(credential) = self.option("credential") else { return Ok(self.option("token").map(str::to_owned)) };
        let (id, secret) = credential.split_once(':').unwrap_or(("", credential));
        let url = match self.option("oauth2-server-uri") {
            Some(text) => HttpUrl::parse(text)
                .ok_or_else(|| format!("oauth2-server-uri is {}: it must be a URL", redact_url(text)))?,
            None => self.url_for("/v1/oauth/tokens"),
        };

        let endpoint = OAuthTokenEndpoint {
            url,
            tls: self.tls.clone(),
            proxy: None,
            client_id: id.to_owned(),
            client_secret: Secret::new(secret),
            scope: Some(self.option("scope").unwrap_or("catalog").to_owned()),
            authentication: ClientAuthentication::Form,
            timeout: REQUEST_TIMEOUT,
        };
        let token = endpoint.fetch(&self.connector.transport, &self.connector.clock).await;
        Ok(Some(token.map_err(|error| error.message)?.value.reveal().to_owned()))
    }

    fn url_for(&self, path: &str) -> HttpUrl {
        HttpUrl { path: format!("{}{path}", self.url.path.trim_end_matches('/')), ..self.url.clone() }
    }

    async fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        token: Option<&str>,
    ) -> Result<CatalogResponse, String> {
        let text = body.map(Value::to_string);
        let body = text.as_ref().map(|text| ("application/json", text.as_bytes()));
        let headers: Vec<_> = token.map(|token| ("authorization", format!("Bearer {token}"))).into_iter().collect();
        let request = HttpRequestSpec { method, headers: &headers, body, max_response_bytes: MAX_RESPONSE_BYTES };

        let url = &self.url_for(path);
        let response = tokio::select! {
            response = self.http.send(url, request) => response?,
            () = self.connector.clock.sleep(REQUEST_TIMEOUT) => {
                return Err(format!("{}:{}: no response within {REQUEST_TIMEOUT:?}", url.host, url.port));
            }
        };
        let body = serde_json::from_slice(&response.body).unwrap_or_default();
        Ok(CatalogResponse { status: response.status, body })
    }

    /// Returns the body of a 2xx response, or an error message for any other status.
    fn require_success(&self, response: CatalogResponse) -> Result<Value, String> {
        let CatalogResponse { status, body } = response;
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let reason = body["error"]["message"].as_str().or(body["error_description"].as_str()).unwrap_or_default();
        Err(format!("{}:{} returned HTTP status {status}: {reason}", self.url.host, self.url.port))
    }
}

/// Builds a TLS client from the `ssl.*` options, which are the same as for Kafka clients.
fn tls(url: &HttpUrl, options: &[(String, String)]) -> Result<TlsClient, String> {
    let server = format!("{}:{}", url.host, url.port);
    let tls_configs = options.iter().filter(|(name, _)| name.starts_with("ssl."));
    let tls_configs = tls_configs
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain([("bootstrap.servers", server.as_str())]);
    let name = key::ICEBERG_REST_CATALOG_OPTIONS.name();
    let (tls_configs, _) =
        ConfigValues::client(ConfigScope::Admin, tls_configs).map_err(|error| format!("{name}: {error}"))?;
    let settings = TlsSettings::from_config(&SecurityConfigReader::of_client(&tls_configs)).map_err(|error| error.0)?;
    TlsClient::new(&settings).map_err(|error| error.0)
}

/// Parses and validates the external catalog's options.
///
/// # Errors
/// An error message that names the invalid config key.
pub(super) fn options(values: &ConfigValues) -> Result<Vec<(String, String)>, String> {
    let key = key::ICEBERG_REST_CATALOG_OPTIONS;
    let options = super::options(values, key)?;
    for (name, value) in &options {
        if !OPTIONS.contains(&name.as_str()) && !name.starts_with("ssl.") {
            return Err(format!(
                "{}: the catalog has no option {name}: it has {}, ssl.*",
                key.name(),
                OPTIONS.join(", ")
            ));
        }
        if value.is_empty() {
            return Err(format!("{}: the option {name} is empty: give it a value, or omit it", key.name()));
        }
    }
    Ok(options)
}

/// Returns the URL of the catalog in a broker's configs.
fn url(values: &ConfigValues) -> Result<Option<HttpUrl>, String> {
    let name = key::ICEBERG_REST_CATALOG_URL.name();
    let parse = |text: String| {
        HttpUrl::parse(&text).ok_or_else(|| {
            format!("{name} is {}: it must be a URL such as https://host:8181/catalog", redact_url(&text))
        })
    };
    values.get(key::ICEBERG_REST_CATALOG_URL).map(parse).transpose()
}

/// Checks the URL and the options of the catalog, and reads its certificates.
pub(crate) fn check(values: &ConfigValues) -> Result<(), String> {
    let options = options(values)?;
    url(values)?.filter(|url| url.is_secure).map_or(Ok(()), |url| tls(&url, &options).map(drop))
}

impl IcebergTables {
    /// Sends a table to the external catalog, if one is configured. Returns `false` if that fails.
    pub(super) async fn send_to_external(&self, name: &str, own: &TableMetadata) -> bool {
        let sent = async {
            let Some(external) = self.external_catalog()? else { return Ok(()) };
            external.send(name, own).await
        };
        let warn = |error: &String| {
            tracing::warn!(table = name, error, "could not send a commit to the external catalog: retrying later");
        };
        sent.await.inspect_err(warn).is_ok()
    }

    /// Returns the external catalog client, rebuilding it if its options have changed (for example, to replace an
    /// expired token).
    fn external_catalog(&self) -> Result<Option<Arc<ExternalCatalog>>, String> {
        let values = self.node.values();
        let mut external = self.external_catalog.lock();
        if let Some(known) = &*external
            && known.options != options(&values)?
        {
            *external = ExternalCatalog::from_config(&values, &known.connector)?.map(Arc::new);
        }
        Ok(external.clone())
    }
}
