//! The schemas of a topic's keys or values, requested from a registry when the first record with one is read.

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

/// The topic in which a registry has its schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// What the columns show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ColumnForm {
    /// The fields of the value.
    #[default]
    Value,
    /// The row after a change that Debezium has recorded, the operation and the time of the change.
    Debezium,
    /// The key, as one column.
    Key,
}

impl ColumnForm {
    /// Returns the header that has the id of the schema, if it is not in front of the data.
    pub fn header(self) -> &'static [u8] {
        match self {
            ColumnForm::Value | ColumnForm::Debezium => framing::VALUE_HEADER,
            ColumnForm::Key => framing::KEY_HEADER,
        }
    }

    /// Returns the subject of a topic's schema, as most serializers name it.
    pub(crate) fn subject(self, topic: &str) -> String {
        match self {
            ColumnForm::Value | ColumnForm::Debezium => format!("{topic}-value"),
            ColumnForm::Key => format!("{topic}-key"),
        }
    }
}

/// Where the schemas are.
#[derive(Debug)]
enum Catalog {
    /// In a registry. Requests run on this runtime.
    Registry(Arc<RegistryClient>, Handle),
    /// In a topic that was read whole.
    Topic(Box<RegistryImage>),
    /// Nowhere: the values are JSON without schemas.
    Nowhere,
}

/// The schemas of a topic; see the module.
#[derive(Debug)]
pub struct ValueSchemas {
    catalog: Catalog,
    form: ColumnForm,
    /// The subject of the topic, which decides in which context ids are meant.
    subject: OnceLock<String>,
    /// Ids whose schema the registry does not have, or that cannot be used.
    missing: Mutex<HashMap<SchemaKey, RegistryError>>,
    /// The schemas that were downloaded since [`ValueSchemas::take_download_count`].
    downloads: AtomicUsize,
}

impl PartialEq for ValueSchemas {
    fn eq(&self, other: &ValueSchemas) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ValueSchemas {}

impl ValueSchemas {
    /// Creates it for a registry. Requests run on this runtime.
    pub fn new(client: Arc<RegistryClient>, runtime: Handle, form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::of(Catalog::Registry(client, runtime), form)
    }

    /// Creates it for changes in JSON, which need no registry.
    pub fn of_plain_changes() -> Arc<ValueSchemas> {
        ValueSchemas::of(Catalog::Nowhere, ColumnForm::Debezium)
    }

    /// Creates it for the content of a registry.
    pub fn of_image(image: RegistryImage, form: ColumnForm) -> Arc<ValueSchemas> {
        ValueSchemas::of(Catalog::Topic(Box::new(image)), form)
    }

    fn of(catalog: Catalog, form: ColumnForm) -> Arc<ValueSchemas> {
        Arc::new(ValueSchemas {
            catalog,
            form,
            subject: OnceLock::new(),
            missing: Mutex::default(),
            downloads: AtomicUsize::new(0),
        })
    }

    /// Returns what the columns show.
    pub fn form(&self) -> ColumnForm {
        self.form
    }

    /// Returns the columns for the fields that a user has declared. Changes get the operation and the time too.
    pub fn declared(&self, fields: Schema) -> Schema {
        match self.form {
            ColumnForm::Debezium => Schema::new(crate::debezium::with_own(fields.fields())),
            ColumnForm::Key | ColumnForm::Value => fields,
        }
    }

    /// Sets the topic whose records are read; only the first call counts.
    pub fn set_topic(&self, topic: &str) {
        self.subject.get_or_init(|| self.form.subject(topic));
    }

    /// Returns whether there is no registry.
    pub(crate) fn is_nowhere(&self) -> bool {
        matches!(self.catalog, Catalog::Nowhere)
    }

    fn subject(&self) -> &str {
        self.subject.get().map_or("", String::as_str)
    }

    /// Returns a schema. If it is not known yet, this blocks until the registry has answered, so it must not be called on
    /// the runtime's own threads.
    ///
    /// # Errors
    /// The registry does not answer, or lacks the schema.
    pub fn get(&self, key: &SchemaKey) -> Result<RegisteredSchema, RegistryError> {
        if let Some(error) = self.missing.lock().get(key) {
            return Err(error.clone());
        }
        let wanted = *key;
        let found = match &self.catalog {
            Catalog::Registry(client, runtime) => {
                if let Some(known) = client.known_of(key, self.subject()) {
                    return Ok(known);
                }
                let (client, subject) = (client.clone(), self.subject().to_owned());
                blocking(runtime, async move { client.schema_of(&wanted, &subject).await })
            }
            Catalog::Topic(image) => image
                .schema_of(key, self.subject())
                .map(|(id, parsed)| RegisteredSchema { id, parsed })
                .map_err(refused),
            Catalog::Nowhere => Err(RegistryError::Schema(format!(
                "the values reference registered schemas, such as {key}: specify their registry with connect(..., \
                 schema_registry=...)"
            ))),
        };
        self.record_lookup(key, found)
    }

    /// Returns the latest version of a subject; blocks as [`ValueSchemas::get`] does.
    pub(crate) fn latest(&self, subject: &str) -> Result<Option<RegisteredSchema>, RegistryError> {
        match &self.catalog {
            Catalog::Registry(client, runtime) => {
                let (client, subject) = (client.clone(), subject.to_owned());
                match blocking(runtime, async move { client.latest(&subject).await }) {
                    // The client may read schemas by their ids only.
                    Err(RegistryError::Refused { .. }) => Ok(None),
                    // The records that have it are reported when they are read.
                    Err(RegistryError::Schema(_)) => Ok(None),
                    latest => latest,
                }
            }
            Catalog::Topic(image) => {
                let latest = image.latest(subject).and_then(Result::ok);
                Ok(latest.map(|(id, parsed)| RegisteredSchema { id, parsed }))
            }
            Catalog::Nowhere => Ok(None),
        }
    }

    /// Requests the schemas of these records, so that they can be decoded without waiting.
    ///
    /// # Errors
    /// The registry does not answer. An id that it does not have is no error yet.
    pub async fn load<'a>(&self, records: impl Iterator<Item = RecordView<'a>>) -> Result<(), RegistryError> {
        let keys = self.unknown(self.keys_of(records));
        for keys in keys.chunks(concurrency(keys.len())) {
            self.request(keys).await?;
        }
        Ok(())
    }

    /// Requests these schemas concurrently; blocks as [`ValueSchemas::get`] does. It stops once an ID is missing, because
    /// arbitrary bytes can look like thousands of IDs.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn prefetch(self: &Arc<Self>, keys: impl IntoIterator<Item = SchemaKey>) -> Result<(), RegistryError> {
        let Catalog::Registry(_, runtime) = &self.catalog else { return Ok(()) };
        let keys = self.unknown(keys);
        for keys in keys.chunks(concurrency(keys.len())) {
            if !self.missing.lock().is_empty() {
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
            let Some((data, header)) = self.data(&record) else { continue };
            let Ok((key, _)) = framing::split(data, header) else { continue };
            if last.replace(key) != Some(key) {
                keys.insert(key);
            }
        }
        keys
    }

    /// Returns the distinct IDs that need a request.
    fn unknown(&self, keys: impl IntoIterator<Item = SchemaKey>) -> Vec<SchemaKey> {
        let Catalog::Registry(client, _) = &self.catalog else { return Vec::new() };
        let mut keys = BTreeSet::from_iter(keys);
        keys.retain(|key| client.known_of(key, self.subject()).is_none() && !self.missing.lock().contains_key(key));
        keys.into_iter().collect()
    }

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
                    Err(error) if !error.is_of_schema() => return Err(error),
                    _ => {}
                }
            }
            Ok(())
        })
    }

    /// Returns the key or value of a record, and the header that may have the id of its schema.
    pub fn data<'a>(&self, record: &RecordView<'a>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let data = if self.form == ColumnForm::Key { record.key } else { record.value };
        let header = record.headers.into_iter().find(|header| header.key == self.form.header());
        Some((data?, header.and_then(|header| header.value)))
    }

    fn record_lookup(
        &self,
        key: &SchemaKey,
        found: Result<RegisteredSchema, RegistryError>,
    ) -> Result<RegisteredSchema, RegistryError> {
        if found.is_ok() && matches!(self.catalog, Catalog::Registry(..)) {
            self.downloads.fetch_add(1, Ordering::Relaxed);
        }
        if let Err(error) = &found
            && error.is_of_schema()
        {
            self.missing.lock().insert(*key, error.clone());
        }
        found
    }
}

/// Waits for a request on a runtime.
fn blocking<T: Send + 'static>(
    runtime: &Handle,
    request: impl Future<Output = Result<T, RegistryError>> + Send + 'static,
) -> Result<T, RegistryError> {
    let joined = runtime.block_on(runtime.spawn(request));
    joined.unwrap_or_else(|_| Err(RegistryError::Unreachable("the client is closed".to_owned())))
}

/// Returns the error of a registry that is only its topic.
fn refused(problem: RegistryApiError) -> RegistryError {
    if problem.code == 42201 {
        return RegistryError::Schema(problem.message);
    }
    RegistryError::Refused { url: SCHEMAS_TOPIC.to_owned(), code: problem.code.into(), message: problem.message }
}
