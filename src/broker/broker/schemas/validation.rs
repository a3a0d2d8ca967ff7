//! Broker-side schema validation: `confluent.key.schema.validation` and `confluent.value.schema.validation`.
//!
//! Each non-null key or value must have a schema ID, in its prefix or in a header, that is registered for the topic.
//! As in Confluent Server, the payload itself is not decoded. Only the Produce handler validates records, so followers,
//! mirrors and restores are never affected.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use strandline_config::topic as topic_key;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchError, RecordView};
use strandline_registry::client::settings::SubjectNames;
use strandline_registry::framing::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};
use strandline_registry::validation::SchemaUse;

use super::SchemaRegistry;

/// Why schema validation did not accept a batch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaValidationError {
    /// The batch's first record without a registered schema ID.
    #[error(
        "the {part} of record {index} in the batch was rejected, because topic {topic:?} sets \
         confluent.{part}.schema.validation: {cause}"
    )]
    InvalidRecord { topic: String, index: i32, part: &'static str, cause: String },
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("schema IDs cannot be validated, because the leader of _schemas is unavailable")]
    RegistryUnavailable,
}

impl SchemaValidationError {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            SchemaValidationError::InvalidRecord { .. } => ErrorCode::INVALID_RECORD,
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

    fn rejection(self, topic: &str, index: i32, cause: String) -> SchemaValidationError {
        let part = if self.is_key { "key" } else { "value" };
        SchemaValidationError::InvalidRecord { topic: topic.to_owned(), index, part, cause }
    }
}

/// The first record of a batch that uses a schema ID, or that has none.
struct FirstUse {
    index: i32,
    part: ValidatedPart,
    schema: Result<SchemaKey, &'static str>,
}

/// The maximum number of distinct schema IDs in a batch, which bounds the memory and the lookups for one request.
const MAX_SCHEMAS_PER_BATCH: usize = 10_000;
const TOO_MANY_SCHEMAS: &str = "its batch has more than 10000 different schema IDs: send smaller batches";

/// Returns the first use of each schema ID in record order, up to the first record without an ID.
fn first_uses(batch: &Batch<'_>, parts: &[ValidatedPart]) -> Result<Vec<FirstUse>, BatchError> {
    let body = batch.body(DECOMPRESSED_LIMIT)?;
    let mut uses = Vec::new();
    let mut seen = HashSet::new();
    // Consecutive records almost always share a schema, which avoids hashing it.
    let mut previous = [None; 2];

    for (index, record) in (0..).zip(body.iter()) {
        let record = record?;
        for (&part, previous) in parts.iter().zip(&mut previous) {
            let Some(mut schema) = part.schema_of(&record) else { continue };
            if schema.is_ok_and(|schema| previous.replace(schema) == Some(schema) || !seen.insert((part, schema))) {
                continue;
            }
            if uses.len() == MAX_SCHEMAS_PER_BATCH {
                schema = Err(TOO_MANY_SCHEMAS);
            }
            uses.push(FirstUse { index, part, schema });
            if schema.is_err() {
                return Ok(uses);
            }
        }
    }
    Ok(uses)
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

        for FirstUse { index, part, schema } in first_uses(batch, &parts)? {
            let schema = schema.map_err(|cause| part.rejection(topic, index, cause.to_owned()))?;
            let schema_use =
                SchemaUse { topic: topic.to_owned(), is_key: part.is_key, strategy: part.strategy, schema };

            let Some(verdict) = self.check_use(&schema_use).await else {
                tracing::warn!(topic, "could not validate schema IDs: the leader of _schemas is unavailable");
                return Err(SchemaValidationError::RegistryUnavailable);
            };
            verdict.map_err(|cause| part.rejection(topic, index, cause.to_string()))?;
        }
        Ok(())
    }
}
