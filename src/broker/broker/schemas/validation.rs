//! Broker-side schema validation: `confluent.key.schema.validation` and `confluent.value.schema.validation`.
//!
//! Each non-null key or value must have a schema ID, in its prefix or in a header, that is registered for the topic.
//! As in Confluent Server, the payload itself is not decoded. Only the Produce handler validates records, so followers,
//! mirrors and restores are never affected.

use std::collections::{HashMap, HashSet};

use futures_util::future::BoxFuture;
use strandline_config::topic as topic_key;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchError, RecordView};
use strandline_registry::client::settings::SubjectNames;
use strandline_registry::framing::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};
use strandline_registry::validation::{SchemaUse, UnregisteredSchema};

use super::SchemaRegistry;

/// Why schema validation did not accept a batch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaValidationError {
    /// Every record of the batch that has no registered schema ID, in order, so that the producer can resend the others
    /// in one request (KIP-467).
    #[error("{}", .0.first().map_or("", |record| record.message.as_str()))]
    InvalidRecords(Vec<InvalidRecord>),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("schema IDs cannot be validated, because the leader of _schemas is unavailable")]
    RegistryUnavailable,
}

/// A record that schema validation rejects.
#[derive(Debug)]
pub(crate) struct InvalidRecord {
    /// The record's index in its batch.
    pub(crate) index: i32,
    pub(crate) message: String,
}

impl SchemaValidationError {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            SchemaValidationError::InvalidRecords(_) => ErrorCode::INVALID_RECORD,
            SchemaValidationError::Batch(_) => ErrorCode::CORRUPT_MESSAGE,
            SchemaValidationError::RegistryUnavailable => ErrorCode::REQUEST_TIMED_OUT,
        }
    }
}

/// A validated part of a topic's records: the key or the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ValidatedPart {
    is_key: bool,
    strategy: SubjectNames,
}

impl ValidatedPart {
    fn all_of(image: &MetadataImage, topic: &str) -> Vec<ValidatedPart> {
        let settings = [
            (true, topic_key::KEY_SCHEMA_VALIDATION, topic_key::KEY_SUBJECT_NAME_STRATEGY),
            (false, topic_key::VALUE_SCHEMA_VALIDATION, topic_key::VALUE_SUBJECT_NAME_STRATEGY),
        ];
        // Read the stored text, because resolving all of a topic's configs is too slow for every batch.
        let stored = |name| image.topic_config(topic, name).map(str::trim);

        let mut parts = Vec::new();
        for (is_key, validation, strategy) in settings {
            if stored(validation.name()).is_some_and(|text| text.eq_ignore_ascii_case("true")) {
                let strategy = stored(strategy.name()).and_then(|text| SubjectNames::parse(strategy.name(), text).ok());
                parts.push(ValidatedPart { is_key, strategy: strategy.unwrap_or_default() });
            }
        }
        parts
    }

    /// Returns the schema ID of this part of a record, or `None` if the part is null.
    fn schema_of(self, record: &RecordView<'_>) -> Option<Result<SchemaKey, &'static str>> {
        let payload = if self.is_key { record.key } else { record.value }?;
        let header_name = if self.is_key { KEY_HEADER } else { VALUE_HEADER };
        Some(framing::split(payload, framing::id_header(record.headers, header_name)).map(|(schema, _)| schema))
    }

    fn rejection(self, topic: &str, index: i32, cause: &str) -> InvalidRecord {
        let part = if self.is_key { "key" } else { "value" };
        let message = format!(
            "the {part} of record {index} in the batch was rejected, because topic {topic:?} sets \
             confluent.{part}.schema.validation: {cause}"
        );
        InvalidRecord { index, message }
    }
}

/// The schema IDs in a batch.
struct BatchSchemas {
    /// The distinct IDs of each part, in order of first use.
    used_schemas: Vec<(ValidatedPart, SchemaKey)>,
    /// Whether every record has an ID, and `used_schemas` contains them all.
    is_complete: bool,
}

/// The maximum number of distinct schema IDs in a batch, which bounds the memory and the lookups for one request.
const MAX_SCHEMAS_PER_BATCH: usize = 10_000;
const TOO_MANY_SCHEMAS: &str = "its batch has more than 10000 different schema IDs: send smaller batches";
/// The maximum number of records that one response names, which bounds its size for a highly compressed batch.
const MAX_REPORTED_RECORDS: usize = 50_000;

/// Collects the distinct schemas of a batch's keys and values. The result is marked incomplete if a schema ID cannot be
/// read, or if there are too many schemas.
fn batch_schemas<'a>(
    records: impl Iterator<Item = Result<RecordView<'a>, BatchError>>,
    parts: &[ValidatedPart],
) -> Result<BatchSchemas, BatchError> {
    let mut schemas = BatchSchemas { used_schemas: Vec::new(), is_complete: true };
    let mut seen = HashSet::new();
    // Consecutive records almost always share a schema, which avoids hashing it.
    let mut previous = [None; 2];

    for record in records {
        let record = record?;
        for (&part, previous) in parts.iter().zip(&mut previous) {
            match part.schema_of(&record) {
                None => {}
                Some(Ok(schema)) if previous.replace(schema) == Some(schema) || seen.contains(&(part, schema)) => {}
                Some(Ok(schema)) if seen.len() < MAX_SCHEMAS_PER_BATCH => {
                    seen.insert((part, schema));
                    schemas.used_schemas.push((part, schema));
                }
                Some(_) => schemas.is_complete = false,
            }
        }
    }
    Ok(schemas)
}

type Verdicts = HashMap<(ValidatedPart, SchemaKey), Result<(), UnregisteredSchema>>;

/// Returns the first rejected part of a record, and the cause.
fn rejected_part<'a>(
    record: &RecordView<'_>,
    parts: &[ValidatedPart],
    verdicts: &'a Verdicts,
) -> Option<(ValidatedPart, &'a str)> {
    parts.iter().find_map(|&part| {
        let cause = match part.schema_of(record)?.map(|schema| verdicts.get(&(part, schema))) {
            Ok(Some(verdict)) => verdict.as_ref().err()?.0.as_str(),
            Ok(None) => TOO_MANY_SCHEMAS,
            Err(cause) => cause,
        };
        Some((part, cause))
    })
}

impl SchemaRegistry {
    /// Checks that all records of a batch have schema IDs that are registered for `topic`.
    pub(crate) fn validate<'a>(
        &'a self,
        topic: &'a str,
        batch: &'a [u8],
    ) -> BoxFuture<'a, Result<(), SchemaValidationError>> {
        Box::pin(async move {
            let batch = Batch::parse(batch)?;
            let result = self.check_records(topic, &batch).await;
            if result.is_err() {
                // A batch that was corrupted in transit is retriable, whatever its records appear to contain.
                batch.verify_crc()?;
            }
            result
        })
    }

    async fn check_records(&self, topic: &str, batch: &Batch<'_>) -> Result<(), SchemaValidationError> {
        let parts = self.partitions.metadata.read(|image| ValidatedPart::all_of(image, topic));

        let body = batch.body(DECOMPRESSED_LIMIT)?;
        let schemas = batch_schemas(body.iter(), &parts)?;

        let mut uses = Vec::with_capacity(schemas.used_schemas.len());
        for &(part, schema) in &schemas.used_schemas {
            uses.push(SchemaUse { topic: topic.to_owned(), is_key: part.is_key, strategy: part.strategy, schema });
        }
        let Some(verdicts) = self.check_uses(&uses).await else {
            tracing::warn!(topic, "could not validate schema IDs: the leader of _schemas is unavailable");
            return Err(SchemaValidationError::RegistryUnavailable);
        };
        if schemas.is_complete && verdicts.iter().all(Result::is_ok) {
            return Ok(());
        }

        // The batch is rejected. Scan it again to report which records are at fault.
        let verdicts: Verdicts = schemas.used_schemas.into_iter().zip(verdicts).collect();
        let mut invalid_records = Vec::new();
        for (index, record) in (0..).zip(body.iter()) {
            if let Some((part, cause)) = rejected_part(&record?, &parts, &verdicts) {
                invalid_records.push(part.rejection(topic, index, cause));
            }
            if invalid_records.len() == MAX_REPORTED_RECORDS {
                break;
            }
        }
        Err(SchemaValidationError::InvalidRecords(invalid_records))
    }
}
