//! A schema registry client that works with Confluent Schema Registry, Karapace, Apicurio and Strandline's built-in
//! registry.
//!
//! The client's [`settings`] use the same config keys as the Java and Python clients.
//!
//! The schema for an ID never changes, so lookups by ID are cached per subject, in parsed form and with references
//! resolved.

mod requests;
pub mod settings;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use strandline_common::clock::SharedClock;
use strandline_common::transport::SharedTransport;
use strandline_security::http::HttpClient;

use super::definition::{Definition, ParsedSchema, Reference, SchemaType, guid};
use super::framing::SchemaKey;
use super::image::{AMBIGUOUS_SUBJECTS_FIELD, ambiguous};
use super::percent;
use super::subject::{DEFAULT_CONTEXT, Subject};
use crate::error::SchemaParseError;
use settings::Settings;

/// Maximum number of schemas that one schema may reference, directly or transitively.
const MAX_REFERENCES: usize = 1000;
/// Open one connection per this many requests, to amortize the handshake, up to `MAX_CONNECTIONS` per call.
const REQUESTS_PER_CONNECTION: usize = 5;
const MAX_CONNECTIONS: usize = 8;

/// Returns how many of these independent requests to send concurrently.
pub fn concurrency(requests: usize) -> usize {
    requests.div_ceil(REQUESTS_PER_CONNECTION).clamp(1, MAX_CONNECTIONS)
}

/// An error from a schema registry request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RegistryError {
    /// No server was reachable, or the response was not a valid registry response.
    #[error("the schema registry did not respond: {0}")]
    Unreachable(String),
    /// The registry rejected the request.
    #[error("schema registry at {url}: {message} (error {code})")]
    Refused {
        /// The server's address.
        url: String,
        /// The registry's error code, or the HTTP status.
        code: i64,
        /// The error message.
        message: String,
    },
    /// The registry returned a schema that this client cannot use.
    #[error("{0}")]
    Schema(String),
}

impl RegistryError {
    /// Returns whether the requested resource does not exist. A plain 404 does not count, because it indicates a wrong
    /// URL.
    pub fn is_missing(&self) -> bool {
        matches!(self, RegistryError::Refused { code: 40401..=40499, .. })
    }

    /// Returns whether the error concerns a single schema instead of the registry as a whole.
    pub fn is_schema_error(&self) -> bool {
        self.is_missing() || matches!(self, RegistryError::Schema(_))
    }
}

/// The result of a request.
pub type Result<T> = std::result::Result<T, RegistryError>;

/// A parsed schema from the registry.
#[derive(Debug, Clone)]
pub struct RegisteredSchema {
    /// The schema ID, or 0 if only the GUID is known.
    pub id: i32,
    /// The schema.
    pub parsed: Arc<ParsedSchema>,
}

/// The latest version of a subject, including everything needed to derive a new version.
#[derive(Debug, Clone)]
pub struct LatestVersion {
    /// The schema ID.
    pub id: i32,
    /// The schema.
    pub parsed: Arc<ParsedSchema>,
    definition: Definition,
    /// The schemas that this version references.
    referenced: Vec<(String, Arc<Definition>)>,
}

impl LatestVersion {
    /// Derives a new version from `text`, keeping the references, metadata and rules.
    ///
    /// # Errors
    /// Fails if `text` is not a valid schema.
    pub fn changed(&self, text: String) -> std::result::Result<(Definition, ParsedSchema), SchemaParseError> {
        let parsed = ParsedSchema::read(self.definition.kind, &text, &self.referenced)?;
        Ok((Definition { text, ..self.definition.clone() }, parsed))
    }
}

/// Identifies a schema in a subject.
#[derive(PartialEq, Eq, Hash)]
struct RegistrationKey {
    subject: String,
    schema_hash: [u8; 16],
}

/// A caching schema registry client.
pub struct RegistryClient {
    settings: Settings,
    transport: SharedTransport,
    http: HttpClient,
    clock: SharedClock,
    /// Cached schemas by subject and ID. IDs are only unique within a context, and the subject selects the context.
    cached_schemas: Mutex<HashMap<String, HashMap<SchemaKey, RegisteredSchema>>>,
    /// Cached IDs of the schemas that this client registered.
    registered_ids: Mutex<HashMap<RegistrationKey, i32>>,
}

impl fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryClient").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// Where a subject contains a schema.
#[derive(Debug, Clone, Copy)]
pub struct SchemaRegistration {
    /// The schema ID.
    pub id: i32,
    /// The version number in the subject.
    pub version: i32,
}

struct LatestVersionResponse {
    schema_id: i32,
    body: Value,
}

/// The schema of a subject's version, unparsed.
#[derive(Debug, Clone)]
pub struct VersionDefinition {
    /// The schema ID.
    pub id: i32,
    /// The schema's text and references.
    pub definition: Definition,
}

impl RegistryClient {
    /// Creates a client. The first request opens the first connection.
    pub fn new(settings: Settings, transport: SharedTransport, clock: SharedClock) -> RegistryClient {
        let transport = match &settings.socks5_proxy {
            Some(proxy) => proxy.transport(transport, clock.clone()),
            None => transport,
        };
        let http = HttpClient::new(transport.clone(), settings.tls.clone(), settings.proxy.clone());
        RegistryClient {
            settings,
            transport,
            http,
            clock,
            cached_schemas: Mutex::default(),
            registered_ids: Mutex::default(),
        }
    }

    /// Returns a client of the same registry that waits at most `timeout` for a server, and does not retry after that.
    pub fn with_timeout(&self, timeout: Duration) -> RegistryClient {
        let mut settings = self.settings.clone();
        settings.timeout = settings.timeout.min(timeout);
        settings.retries.budget = settings.retries.budget.min(timeout);
        settings.retries.max_backoff = settings.retries.max_backoff.min(timeout);

        let http = HttpClient::new(self.transport.clone(), settings.tls.clone(), settings.proxy.clone());
        RegistryClient {
            settings,
            transport: self.transport.clone(),
            http,
            clock: self.clock.clone(),
            cached_schemas: Mutex::default(),
            registered_ids: Mutex::default(),
        }
    }

    /// Returns the settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the cached schema for this ID and subject, without making a request.
    pub fn known_of(&self, key: &SchemaKey, subject: &str) -> Option<RegisteredSchema> {
        self.cached_schemas.lock().get(subject)?.get(key).cloned()
    }

    /// Returns the schema with this ID, using `subject` to select the context. The subject does not have to exist.
    ///
    /// # Errors
    /// Fails if the request fails, or if the ID is ambiguous because the subject uses it in several contexts.
    pub async fn schema_of(&self, key: &SchemaKey, subject: &str) -> Result<RegisteredSchema> {
        let is_version = false;
        self.lookup_schema(key, subject, is_version).await
    }

    /// Implements [`RegistryClient::schema_of`]. With `is_version`, the ID is known to belong to a version of
    /// `subject`, so it is not ambiguous.
    async fn lookup_schema(&self, key: &SchemaKey, subject: &str, is_version: bool) -> Result<RegisteredSchema> {
        if let Some(known) = self.known_of(key, subject) {
            return Ok(known);
        }

        let response = match key {
            SchemaKey::Guid(hash) => self.send("GET", &format!("/schemas/guids/{}", guid(hash)), None).await?,
            SchemaKey::Id(id) if subject.is_empty() => self.send("GET", &format!("/schemas/ids/{id}"), None).await?,
            SchemaKey::Id(id) => {
                match self.send("GET", &format!("/schemas/ids/{id}?subject={}", percent::encode(subject)), None).await {
                    // Some registries reject the request if the subject does not contain the ID, or if the user may not
                    // read the subject.
                    Err(RegistryError::Refused { .. }) => self.send("GET", &format!("/schemas/ids/{id}"), None).await?,
                    response => response?,
                }
            }
        };

        let id = if let SchemaKey::Id(id) = key { *id } else { 0 };
        // IDs are unique only within a context, so a URL that names a context removes any ambiguity.
        let names_context = self.settings.urls.iter().any(|url| url.path.contains("/contexts/"));
        let ambiguous_subjects = match response[AMBIGUOUS_SUBJECTS_FIELD].as_array() {
            Some(subjects) if !names_context => subjects.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            _ => Vec::new(),
        };
        if !ambiguous_subjects.is_empty() && !is_version {
            return Err(RegistryError::Schema(ambiguous(id, &ambiguous_subjects)));
        }

        let registered = RegisteredSchema { id, parsed: self.parse(id, &response, key).await?.parsed };
        // Never cache an ambiguous ID, or a later lookup would skip the check above.
        if ambiguous_subjects.is_empty() {
            self.cached_schemas.lock().entry(subject.to_owned()).or_default().insert(*key, registered.clone());
        }
        Ok(registered)
    }

    /// Returns every usable schema in a subject's history, including soft-deleted versions, which records may still
    /// use.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn history(&self, subject: &str) -> Result<Vec<Arc<ParsedSchema>>> {
        let path = format!("/subjects/{}/versions", percent::encode(subject));
        let numbers = self.send("GET", &format!("{path}?deleted=true"), None).await?;
        let numbers: Vec<i64> = numbers.as_array().into_iter().flatten().filter_map(Value::as_i64).collect();

        let mut schemas = Vec::new();
        for numbers in numbers.chunks(concurrency(numbers.len())) {
            let mut requests = Vec::new();
            for number in numbers {
                requests.push(self.parsed_version(format!("{path}/{number}?deleted=true")));
            }
            for version in join_all(requests).await {
                match version {
                    Err(error) if error.is_schema_error() => {}
                    version => schemas.push(version?),
                }
            }
        }
        Ok(schemas)
    }

    async fn parsed_version(&self, path: String) -> Result<Arc<ParsedSchema>> {
        let response = self.send("GET", &path, None).await?;
        Ok(self.parse(0, &response, &SchemaKey::Id(0)).await?.parsed)
    }

    /// Returns the names of the subjects in all contexts.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn subjects(&self) -> Result<Vec<String>> {
        let names = self.send("GET", "/subjects", None).await?;
        Ok(names.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// Returns a subject's version numbers, oldest first. Empty if the subject does not exist.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn version_numbers(&self, subject: &str) -> Result<Vec<i64>> {
        match self.send("GET", &format!("/subjects/{}/versions", percent::encode(subject)), None).await {
            Err(error) if error.is_missing() => Ok(Vec::new()),
            numbers => Ok(numbers?.as_array().into_iter().flatten().filter_map(Value::as_i64).collect()),
        }
    }

    /// Returns a version's schema ID and unparsed definition.
    ///
    /// # Errors
    /// Fails if the request fails or the version does not exist.
    pub async fn version(&self, subject: &str, number: i64) -> Result<VersionDefinition> {
        let response =
            self.send("GET", &format!("/subjects/{}/versions/{number}", percent::encode(subject)), None).await?;
        let id = response.get("id").and_then(Value::as_i64).and_then(|id| i32::try_from(id).ok());
        let id = id.ok_or_else(|| RegistryError::Unreachable("a version has no id".to_owned()))?;
        Ok(VersionDefinition { id, definition: read(&response)? })
    }

    /// Returns the latest version of a subject, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if a request fails or the schema is unusable.
    pub async fn latest(&self, subject: &str) -> Result<Option<RegisteredSchema>> {
        let Some(latest) = self.fetch_latest(subject).await? else { return Ok(None) };
        let is_version = true;
        self.lookup_schema(&SchemaKey::Id(latest.schema_id), subject, is_version).await.map(Some)
    }

    /// Like [`RegistryClient::latest`], but includes what is needed to derive a new version.
    ///
    /// # Errors
    /// Fails if a request fails or the schema is unusable.
    pub async fn latest_version(&self, subject: &str) -> Result<Option<LatestVersion>> {
        let Some(LatestVersionResponse { schema_id, body }) = self.fetch_latest(subject).await? else {
            return Ok(None);
        };
        self.parse(schema_id, &body, &SchemaKey::Id(schema_id)).await.map(Some)
    }

    async fn fetch_latest(&self, subject: &str) -> Result<Option<LatestVersionResponse>> {
        let path = format!("/subjects/{}/versions/latest", percent::encode(subject));
        let response = match self.send("GET", &path, None).await {
            // A plain 404 may mean a wrong URL, which the next request will report.
            Err(RegistryError::Refused { code: 404 | 40401..=40499, .. }) => return Ok(None),
            response => response?,
        };
        let id = response.get("id").and_then(Value::as_i64).and_then(|id| i32::try_from(id).ok());
        let schema_id = id.ok_or_else(|| RegistryError::Unreachable("a version has no id".to_owned()))?;
        Ok(Some(LatestVersionResponse { schema_id, body: response }))
    }

    /// Returns whether a subject requires forward compatibility, so that earlier versions must be able to read new
    /// values.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn checks_forward(&self, subject: &str) -> Result<bool> {
        let path = format!("/config/{}?defaultToGlobal=true", percent::encode(subject));
        let config = self.send("GET", &path, None).await?;
        Ok(config["compatibilityLevel"]
            .as_str()
            .is_some_and(|level| level.starts_with("FORWARD") || level.starts_with("FULL")))
    }

    /// Registers a schema, and returns its id.
    ///
    /// # Errors
    /// Fails if the request fails, for example because the schema is incompatible with earlier versions.
    pub async fn register(&self, subject: &str, schema: &Definition) -> Result<i32> {
        let key = RegistrationKey { subject: subject.to_owned(), schema_hash: schema.hash() };
        if let Some(id) = self.registered_ids.lock().get(&key) {
            return Ok(*id);
        }
        let path = format!("/subjects/{}/versions", percent::encode(subject));
        let response = self.send("POST", &path, Some(body(schema))).await?;
        let id = response.get("id").and_then(Value::as_i64).and_then(|id| i32::try_from(id).ok());
        let id = id.ok_or_else(|| RegistryError::Unreachable("the registered schema has no id".to_owned()))?;
        self.registered_ids.lock().insert(key, id);
        Ok(id)
    }

    /// Looks up a schema's ID and version number in a subject.
    ///
    /// # Errors
    /// Fails if the request fails, for example because the subject does not contain the schema.
    pub async fn look_up(&self, subject: &str, schema: &Definition) -> Result<SchemaRegistration> {
        let response =
            self.send("POST", &format!("/subjects/{}", percent::encode(subject)), Some(body(schema))).await?;
        let number = |key: &str| response[key].as_i64().and_then(|number| i32::try_from(number).ok());
        match (number("id"), number("version")) {
            (Some(id), Some(version)) => Ok(SchemaRegistration { id, version }),
            _ => Err(RegistryError::Unreachable("a version has no id".to_owned())),
        }
    }

    /// Parses the schema in a response, fetching the schemas that it references.
    async fn parse(&self, id: i32, response: &Value, key: &SchemaKey) -> Result<LatestVersion> {
        let unusable = |problem: String| RegistryError::Schema(format!("{key} cannot be used: {problem}"));
        let definition = read(response)?;
        let subject = response.get("subject").and_then(Value::as_str).unwrap_or_default();
        let mut found: Vec<(String, Arc<Definition>)> = Vec::new();

        // Depth-first traversal: each fetched schema is pushed back on the stack, and completes after its own
        // references.
        let mut pending = pending_references(&definition, subject);
        while let Some(PendingReference { name, fetched, reference }) = pending.pop() {
            if found.iter().any(|(known, _)| *known == name) {
                continue;
            }
            if let Some(schema) = fetched {
                found.push((name, schema));
                continue;
            }
            if found.len() + pending.len() > MAX_REFERENCES {
                return Err(unusable(format!("it refers to more than {MAX_REFERENCES} schemas")));
            }

            let path = format!(
                "/subjects/{}/versions/{}?deleted=true",
                percent::encode(&reference.subject),
                reference.version
            );
            let schema = match self.send("GET", &path, None).await {
                Err(error) if error.is_missing() => return Err(unusable(error.to_string())),
                response => Arc::new(read(&response?)?),
            };

            let references = pending_references(&schema, &reference.subject);
            pending.push(PendingReference { name, fetched: Some(schema), reference });
            pending.extend(references);
        }

        let parsed =
            ParsedSchema::read(definition.kind, &definition.text, &found).map_err(|error| unusable(error.0))?;
        Ok(LatestVersion { id, parsed: Arc::new(parsed), definition, referenced: found })
    }
}

/// Builds the JSON request body for a schema.
fn body(schema: &Definition) -> String {
    let mut body = json!({"schema": schema.text, "schemaType": schema.kind.name(), "references": []});
    body.as_object_mut().into_iter().for_each(|body| schema.describe(body));
    body.to_string()
}

/// An entry on the stack of references to resolve.
struct PendingReference {
    name: String,
    /// The referenced schema, once it has been fetched.
    fetched: Option<Arc<Definition>>,
    reference: Reference,
}

/// Returns stack entries for a schema's references, with their subjects qualified by the context of `subject`.
fn pending_references(schema: &Definition, subject: &str) -> Vec<PendingReference> {
    let context = Subject::parse(subject, DEFAULT_CONTEXT).context;
    let waiting = schema.references.iter().rev().map(|reference| {
        let subject = if reference.subject.starts_with(":.") {
            reference.subject.clone()
        } else {
            Subject::parse(&reference.subject, &context).to_string()
        };
        PendingReference {
            name: reference.name.clone(),
            fetched: None,
            reference: Reference { subject, ..reference.clone() },
        }
    });
    waiting.collect()
}

fn read(response: &Value) -> Result<Definition> {
    let text = |key: &str| response.get(key).and_then(Value::as_str);
    let kind = text("schemaType").map_or(Some(SchemaType::Avro), SchemaType::named);
    let kind =
        kind.ok_or_else(|| RegistryError::Schema(format!("a schema has the type {}", response["schemaType"])))?;
    let schema =
        text("schema").ok_or_else(|| RegistryError::Unreachable("the response contains no schema".to_owned()))?;
    Ok(Definition::new(kind, schema).described_by(response))
}
