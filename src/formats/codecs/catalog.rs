//! Looks up the schemas of a topic's keys or values. Each schema is fetched from the registry on first use.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arrow_schema::Schema;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use strandline_record::RecordView;
use strandline_registry::client::{RegisteredSchema, RegistryClient, RegistryError, concurrency};
use strandline_registry::framing::{self, SchemaKey};
use strandline_registry::{RegistryApiError, RegistryImage};
use tokio::runtime::Handle;

use crate::plain::PlainSchema;

/// The topic in which a schema registry stores its schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// Which part of a record the columns represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ColumnForm {
    /// The fields of the value.
    #[default]
    Value,
    /// A Debezium change event: the row after the change, the operation and the time of the change.
    Debezium,
    /// The key, as one column.
    Key,
}

impl ColumnForm {
    /// Returns the name of the header that contains the schema ID when the payload is not prefixed with it.
    pub fn header(self) -> &'static [u8] {
        match self {
            ColumnForm::Value | ColumnForm::Debezium => framing::VALUE_HEADER,
            ColumnForm::Key => framing::KEY_HEADER,
        }
    }

    /// Returns the topic's subject name under the default topic name strategy.
    pub(crate) fn subject(self, topic: &str) -> String {
        match self {
            ColumnForm::Value | ColumnForm::Debezium => format!("{topic}-value"),
            ColumnForm::Key => format!("{topic}-key"),
        }
    }
}

/// The source of the schemas.
#[derive(Debug)]
enum Catalog {
    /// A registry client, and the runtime that runs its requests.
    Registry(Arc<RegistryClient>, Handle),
    /// A registry's state, loaded from its entire schemas topic.
    Topic(Box<RegistryImage>),
    /// No registry: the values are JSON without registered schemas.
    Nowhere,
    /// One schema for all payloads, which have no schema ID.
    Plain(PlainSchema),
    /// Each payload is a Kafka Connect JSON envelope, which contains its schema.
    Connect,
}

/// Resolves and caches the schemas of a topic's keys or values.
#[derive(Debug)]
pub struct ValueSchemas {
    catalog: Catalog,
    form: ColumnForm,
    /// The topic's subject, which determines the registry context in which schema IDs are resolved.
    subject: OnceLock<String>,
    /// The errors of the current read, for IDs whose schema is missing from the registry or is unusable.
    lookup_errors: Mutex<HashMap<SchemaKey, RegistryError>>,
    /// The number of schemas downloaded since the last [`ValueSchemas::take_download_count`].
    downloads: AtomicUsize,
}

impl PartialEq for ValueSchemas {
    fn eq(&self, other: &ValueSchemas) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ValueSchemas {}

/// A record's key or value.
#[derive(Debug, Clone, Copy)]
pub struct RecordPayload<'a> {
    /// The raw bytes.
    pub data: &'a [u8],
    /// The header that may contain the schema ID.
    pub id_header: Option<&'a [u8]>,
}

impl ValueSchemas {
    /// Creates a resolver that queries a registry, running the requests on `runtime`.
    pub fn new(client: Arc<RegistryClient>, runtime: Handle, form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::with_catalog(Catalog::Registry(client, runtime), form)
    }

    /// Creates a resolver for Debezium change events in plain JSON, which need no registry.
    pub fn of_plain_changes() -> Arc<ValueSchemas> {
        ValueSchemas::with_catalog(Catalog::Nowhere, ColumnForm::Debezium)
    }

    /// Creates a resolver backed by an in-memory copy of a registry.
    pub fn of_image(image: RegistryImage, form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::with_catalog(Catalog::Topic(Box::new(image)), form)
    }

    /// Creates a resolver for payloads without a schema ID that were all written with `schema`.
    pub fn of_plain(schema: PlainSchema, form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::with_catalog(Catalog::Plain(schema), form)
    }

    /// Creates a resolver for Kafka Connect's JSON envelopes.
    pub fn of_connect(form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::with_catalog(Catalog::Connect, form)
    }

    /// Returns the schema of all payloads, if they have no schema ID.
    #[inline]
    pub fn plain(&self) -> Option<&PlainSchema> {
        if let Catalog::Plain(schema) = &self.catalog { Some(schema) } else { None }
    }

    /// Returns whether the payloads are Kafka Connect's JSON envelopes.
    #[inline]
    pub fn is_connect(&self) -> bool {
        matches!(self.catalog, Catalog::Connect)
    }

    /// Returns the user-facing name of the format.
    pub fn format(&self) -> &'static str {
        match &self.catalog {
            Catalog::Plain(schema) => schema.format(),
            Catalog::Connect => "connect",
            _ if self.form == ColumnForm::Debezium => "debezium",
            _ => "schema",
        }
    }

    /// Returns a text that is equal for two resolvers only if they decode alike, given the same registered schemas.
    pub fn format_identity(&self) -> String {
        let declaration = self.plain().map(PlainSchema::declaration);
        format!("{:?}", (self.format(), self.form, self.has_no_registry(), declaration))
    }

    fn with_catalog(catalog: Catalog, form: ColumnForm) -> Arc<ValueSchemas> {
        Arc::new(ValueSchemas {
            catalog,
            form,
            subject: OnceLock::new(),
            lookup_errors: Mutex::default(),
            downloads: AtomicUsize::new(0),
        })
    }

    /// Returns which part of a record the columns represent.
    pub fn form(&self) -> ColumnForm {
        self.form
    }

    /// Returns the columns for user-declared fields. For Debezium, adds the operation and source time columns.
    pub fn declared(&self, fields: Schema) -> Schema {
        match self.form {
            ColumnForm::Debezium => Schema::new(crate::debezium::with_metadata_columns(fields.fields())),
            ColumnForm::Key | ColumnForm::Value => fields,
        }
    }

    /// Sets the topic being read. Later calls have no effect.
    pub fn set_topic(&self, topic: &str) {
        self.subject.get_or_init(|| self.form.subject(topic));
    }

    /// Makes the next lookup of each failed ID query the registry again. Called before each scan and each micro-batch,
    /// because a missing schema may have been registered or restored since.
    pub fn forget_failed_lookups(&self) {
        self.lookup_errors.lock().clear();
    }

    /// Returns whether there is no registry.
    pub(crate) fn has_no_registry(&self) -> bool {
        matches!(self.catalog, Catalog::Nowhere)
    }

    fn subject(&self) -> &str {
        self.subject.get().map_or("", String::as_str)
    }

    /// Returns a schema, blocking on a registry request if it is not cached. Must not be called from the runtime's own
    /// threads.
    ///
    /// # Errors
    /// Fails if the registry is unavailable or does not contain the schema.
    pub fn get(&self, key: &SchemaKey) -> Result<RegisteredSchema, RegistryError> {
        if let Some(error) = self.lookup_errors.lock().get(key) {
            return Err(error.clone());
        }

        let wanted = *key;
        let found = match &self.catalog {
            Catalog::Registry(client, runtime) => {
                if let Some(known) = client.known_of(key, self.subject()) {
                    return Ok(known);
                }
                let client = client.clone();
                let subject = self.subject().to_owned();
                blocking(runtime, async move { client.schema_of(&wanted, &subject).await })
            }
            Catalog::Topic(image) => image.schema_of(key, self.subject()).map_err(refused),
            Catalog::Nowhere | Catalog::Plain(_) | Catalog::Connect => Err(RegistryError::Schema(format!(
                "the values reference registered schemas, such as {key}: specify their registry with connect(..., \
                 schema_registry=...)"
            ))),
        };

        self.record_lookup(key, found)
    }

    /// Returns the latest version of a subject. Blocks like [`ValueSchemas::get`].
    pub(crate) fn latest(&self, subject: &str) -> Result<Option<RegisteredSchema>, RegistryError> {
        match &self.catalog {
            Catalog::Registry(client, runtime) => {
                let client = client.clone();
                let subject = subject.to_owned();
                match blocking(runtime, async move { client.latest(&subject).await }) {
                    // The client may only be authorized to read schemas by ID.
                    Err(RegistryError::Refused { .. }) => Ok(None),
                    // An unusable schema is reported later, when a record that uses it is decoded.
                    Err(RegistryError::Schema(_)) => Ok(None),
                    latest => latest,
                }
            }
            Catalog::Topic(image) => Ok(image.latest(subject).and_then(Result::ok)),
            Catalog::Nowhere | Catalog::Plain(_) | Catalog::Connect => Ok(None),
        }
    }

    /// Fetches the schemas of these records, so that decoding them does not block.
    ///
    /// # Errors
    /// Fails if the registry is unavailable. An unknown ID is not reported until its record is decoded.
    pub async fn load<'a>(&self, records: impl Iterator<Item = RecordView<'a>>) -> Result<(), RegistryError> {
        self.forget_failed_lookups();
        let keys = self.uncached_keys(self.keys_of(records));
        for keys in keys.chunks(concurrency(keys.len())) {
            self.request(keys).await?;
        }
        Ok(())
    }

    /// Fetches these schemas concurrently, blocking like [`ValueSchemas::get`]. Stops once an ID is missing, because
    /// arbitrary bytes can look like thousands of IDs.
    ///
    /// # Errors
    /// Fails if the registry is unavailable.
    pub fn prefetch(self: &Arc<Self>, keys: impl IntoIterator<Item = SchemaKey>) -> Result<(), RegistryError> {
        let Catalog::Registry(_, runtime) = &self.catalog else { return Ok(()) };
        let keys = self.uncached_keys(keys);
        for keys in keys.chunks(concurrency(keys.len())) {
            if !self.lookup_errors.lock().is_empty() {
                break;
            }
            let schemas = self.clone();
            let keys = keys.to_vec();
            blocking(runtime, async move { schemas.request(&keys).await })?;
        }
        Ok(())
    }

    /// Returns how many schemas were downloaded since the last call.
    pub fn take_download_count(&self) -> usize {
        self.downloads.swap(0, Ordering::Relaxed)
    }

    /// Returns the schema IDs of these records.
    pub fn keys_of<'a>(&self, records: impl Iterator<Item = RecordView<'a>>) -> BTreeSet<SchemaKey> {
        let mut keys = BTreeSet::new();
        let mut last = None;
        for record in records {
            let Some(payload) = self.payload(&record) else { continue };
            let Ok((key, _)) = framing::split(payload.data, payload.id_header) else { continue };
            if last.replace(key) != Some(key) {
                keys.insert(key);
            }
        }
        keys
    }

    /// Returns the distinct IDs that are not cached yet.
    fn uncached_keys(&self, keys: impl IntoIterator<Item = SchemaKey>) -> Vec<SchemaKey> {
        let Catalog::Registry(client, _) = &self.catalog else { return Vec::new() };
        let mut keys = BTreeSet::from_iter(keys);
        keys.retain(|key| {
            client.known_of(key, self.subject()).is_none() && !self.lookup_errors.lock().contains_key(key)
        });
        keys.into_iter().collect()
    }

    /// Fetches schemas concurrently into the cache. A missing or invalid schema is recorded, but is not an error here.
    fn request<'a>(&'a self, keys: &'a [SchemaKey]) -> BoxFuture<'a, Result<(), RegistryError>> {
        Box::pin(async move {
            let Catalog::Registry(client, _) = &self.catalog else { return Ok(()) };
            let mut requests = Vec::new();
            for key in keys {
                requests.push(client.schema_of(key, self.subject()));
            }
            let results = join_all(requests).await;
            for (key, result) in keys.iter().zip(results) {
                match self.record_lookup(key, result) {
                    Err(error) if !error.is_schema_error() => return Err(error),
                    _ => {}
                }
            }
            Ok(())
        })
    }

    /// Returns the record's key or value, whichever these schemas describe, or `None` if it is null.
    pub fn payload<'a>(&self, record: &RecordView<'a>) -> Option<RecordPayload<'a>> {
        let data = if self.form == ColumnForm::Key { record.key } else { record.value };
        Some(RecordPayload { data: data?, id_header: framing::id_header(record.headers, self.form.header()) })
    }

    /// Counts a successful download, or caches a schema error so that the lookup is not repeated. Returns `found`.
    fn record_lookup(
        &self,
        key: &SchemaKey,
        found: Result<RegisteredSchema, RegistryError>,
    ) -> Result<RegisteredSchema, RegistryError> {
        if found.is_ok() && matches!(self.catalog, Catalog::Registry(..)) {
            self.downloads.fetch_add(1, Ordering::Relaxed);
        }
        if let Err(error) = &found
            && error.is_schema_error()
        {
            self.lookup_errors.lock().insert(*key, error.clone());
        }
        found
    }
}

/// Runs a request on `runtime` and blocks until it completes.
fn blocking<T: Send + 'static>(
    runtime: &Handle,
    request: impl Future<Output = Result<T, RegistryError>> + Send + 'static,
) -> Result<T, RegistryError> {
    let joined = runtime.block_on(runtime.spawn(request));
    joined.unwrap_or_else(|_| Err(RegistryError::Unreachable("the client is closed".to_owned())))
}

/// Converts an error from a topic-backed registry into a client error.
fn refused(problem: RegistryApiError) -> RegistryError {
    if problem.code == 42201 {
        return RegistryError::Schema(problem.message);
    }
    RegistryError::Refused { url: SCHEMAS_TOPIC.to_owned(), code: problem.code.into(), message: problem.message }
}
