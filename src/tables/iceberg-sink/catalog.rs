//! A read-only subset of the Iceberg REST catalog API, which lets query engines find and read the tables.
//!
//! | route | response | permission |
//! |---|---|---|
//! | `/v1/config` | the supported routes | - |
//! | `/v1/namespaces` | the only namespace: `topics` | - |
//! | `/v1/namespaces/topics/tables` | the topics' tables and their dead-letter tables | Describe on each |
//! | `/v1/namespaces/topics/tables/T` | the table's current metadata | Read on the topic |
//!
//! Tables change only through their topics, so all other requests are rejected.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};
use strandline_common::ids::Uuid;
use strandline_common::principal::Principal;
use strandline_config::{broker as broker_key, topic as key};
use strandline_iceberg::metadata::Partitioning;
use strandline_protocol::acl::Operation;
use strandline_registry::percent;

use super::committer::open_table;
use super::table_dir::{Result, TableDir, TableError, metadata_name, stored_name};
use super::{BAD_DIR_SUFFIX, BAD_TABLE, IcebergTables, options, table_dir_name};

/// The namespace of all tables.
const NAMESPACE: &str = "topics";
/// The supported routes, in the notation of the REST catalog specification.
const ROUTES: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

/// An HTTP response from the catalog.
#[derive(Debug, Clone, PartialEq)]
pub struct CatalogResponse {
    /// The HTTP status.
    pub status: u16,
    /// The JSON body.
    pub body: Value,
}

impl CatalogResponse {
    fn ok(body: Value) -> CatalogResponse {
        CatalogResponse { status: 200, body }
    }

    /// Returns an error response in the format of the REST catalog specification.
    pub fn error(status: u16, kind: &str, message: &str) -> CatalogResponse {
        CatalogResponse { status, body: json!({"error": {"message": message, "type": kind, "code": status}}) }
    }
}

impl IcebergTables {
    /// Handles a catalog request. `path` may include a query string.
    pub async fn answer(&self, method: &str, path: &str, client: (&Principal, IpAddr)) -> CatalogResponse {
        if !matches!(method, "GET" | "HEAD") {
            let message = "tables change only with their topics: this catalog is read-only";
            return CatalogResponse::error(406, "UnsupportedOperationException", message);
        }

        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let parent = query.split('&').find_map(|pair| percent::decode(pair.strip_prefix("parent=")?));
        let parts: Option<Vec<_>> = path.trim_matches('/').split('/').map(percent::decode).collect();
        let parts = parts.unwrap_or_default();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();

        let no_namespace = |name: &str| {
            let message = format!("there is no namespace {name}: all tables are in {NAMESPACE}");
            CatalogResponse::error(404, "NoSuchNamespaceException", &message)
        };
        match parts.as_slice() {
            ["v1", "config"] => CatalogResponse::ok(json!({"defaults": {}, "overrides": {}, "endpoints": ROUTES})),
            ["v1", "namespaces"] => match parent.as_deref() {
                None | Some("") => CatalogResponse::ok(json!({"namespaces": [[NAMESPACE]]})),
                Some(NAMESPACE) => CatalogResponse::ok(json!({"namespaces": []})),
                Some(other) => no_namespace(other),
            },
            // Engines first try to load `topics.orders.snapshots` as an ordinary table, and fall back to the metadata
            // table only after this error.
            ["v1", "namespaces", namespace, "tables", name] if *namespace != NAMESPACE => {
                let message = format!("there is no table {name} in this namespace: all tables are in {NAMESPACE}");
                CatalogResponse::error(404, "NoSuchTableException", &message)
            }
            ["v1", "namespaces", name, ..] if *name != NAMESPACE => no_namespace(name),
            ["v1", "namespaces", _] => CatalogResponse::ok(json!({"namespace": [NAMESPACE], "properties": {}})),
            ["v1", "namespaces", _, "tables"] => {
                let names = match self.names(client).await {
                    Ok(names) => names,
                    Err(error) => return failed("the list of tables", &error),
                };
                let names = names.into_iter().map(|name| json!({"namespace": [NAMESPACE], "name": name}));
                CatalogResponse::ok(json!({"identifiers": names.collect::<Vec<_>>()}))
            }
            ["v1", "namespaces", _, "tables", name] => self.load(name, client).await,
            _ => CatalogResponse::error(404, "NotFoundException", &format!("there is no route {path}")),
        }
    }

    /// Returns the names of the tables that the client may describe.
    async fn names(&self, client: (&Principal, IpAddr)) -> Result<Vec<String>> {
        let Some(store) = &self.store else { return Ok(Vec::new()) };
        let mut topics: Vec<_> = self.broker.read(|image| {
            let tables = image.topics().filter(|topic| self.topic_configs(image, &topic.name).is_some());
            tables.map(|topic| (topic.name.clone(), topic.id)).collect()
        });
        topics.retain(|(name, _)| self.broker.allows(client, Operation::Describe, name));
        topics.sort_unstable();

        // List a topic's main and dead-letter tables only if their directories exist in the store.
        let dir_names = TableDir::names(store, &self.node.cluster_id).await?;
        let mut names = Vec::new();
        for (topic, id) in topics {
            for suffix in ["", BAD_TABLE] {
                let name = format!("{topic}{suffix}");
                if dir_names.iter().any(|dir_name| dir_name == stored_name(store, &dir_name_for_table(&name, id))) {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }

    /// Handles a request to load table `name`, which is a topic's main table or its dead-letter table.
    async fn load(&self, name: &str, client: (&Principal, IpAddr)) -> CatalogResponse {
        let missing = |reason: &str| CatalogResponse::error(404, "NoSuchTableException", &format!("{name}: {reason}"));
        let topic = name.strip_suffix(BAD_TABLE).unwrap_or(name);
        if !self.broker.allows(client, Operation::Read, topic) {
            let message = format!("{} is denied operation Read on topic {topic}", client.0);
            return CatalogResponse::error(403, "ForbiddenException", &message);
        }

        let found = self.broker.read(|image| {
            let found = image.topic(topic)?;
            Some((found.id, self.topic_configs(image, topic)))
        });
        let (Some((id, Some(values))), Some(store)) = (&found, &self.store) else {
            return missing(match &found {
                None => "there is no such topic",
                Some(_) => "this topic is not a table: set its iceberg.mode",
            });
        };

        let dir = TableDir::new(store, &self.node.cluster_id, &dir_name_for_table(name, *id));
        let mut newest = self.newest_metadata(*id, &dir).await;
        if matches!(newest, Ok(None)) && name == topic {
            // The topic is new and has no table yet. Create the table here; the topic's leader will open the same one.
            let partitioning = Partitioning::parse(&values.get(key::ICEBERG_PARTITION_SPEC));
            let mode = values.get(key::ICEBERG_MODE);
            newest = open_table(dir.clone(), &mode, partitioning, self.node.clock.now())
                .await
                .map(|table| Some(table.read()));
        }

        match newest {
            Ok(None) => missing("the topic has had no invalid records"),
            Ok(Some((version, mut metadata))) => {
                // DuckDB compares the metadata log's timestamps with its own clock, which may be behind this broker's.
                metadata.metadata_log.clear();
                // The options were validated when they were set, so a parse error can be ignored.
                let for_readers = options(&self.node.values(), broker_key::ICEBERG_CATALOG_CLIENT_OPTIONS);
                CatalogResponse::ok(json!({
                    "metadata-location": dir.url_of(&metadata_name(version)),
                    "metadata": serde_json::to_value(&metadata).unwrap_or_default(),
                    "config": BTreeMap::from_iter(for_readers.unwrap_or_default()),
                }))
            }
            Err(error) => failed(name, &error),
        }
    }
}

/// Returns the name of a table's directory.
fn dir_name_for_table(table: &str, id: Uuid) -> String {
    match table.strip_suffix(BAD_TABLE) {
        Some(topic) => format!("{}{BAD_DIR_SUFFIX}", table_dir_name(topic, id)),
        None => table_dir_name(table, id),
    }
}

fn failed(what: &str, error: &TableError) -> CatalogResponse {
    tracing::warn!(what, %error, "the catalog could not read the object store");
    CatalogResponse::error(503, "ServiceUnavailableException", &format!("{what}: {error}"))
}
