//! Converts between Arrow columns and keys or values that use an Avro, Protobuf or JSON schema.
//!
//! | module | contents |
//! |---|---|
//! | `avro`, `protobuf`, [`json_schema`] | one per format: column types (`types`), decoding (`plan`), and schemas for DataFrames (`schema_proposal`, `evolve`) |
//! | `debezium` | database change events: the row, the operation and the source time |
//! | [`declared`] | the encoder for Avro, Protobuf, and JSON with a declared schema |
//! | [`catalog`] | schema lookup, fetching each schema on first use |
//! | [`plain`] | Avro and Protobuf without a schema ID |
//! | `columns`, [`infer`] | the columns for one schema, and for all schemas in a topic |
//! | `builder`, `plan`, `cells` | decoding a record batch's values into columns: [`SchemaBuilder`] |
//! | `decoded`, `budget` | definitions shared by the decoders, and per-value resource limits |
//! | `logical`, `texts`, `json_text` | dates, times and decimals; rendering values as JSON |
//! | [`alone`] | decoding values using only their own schema |
//! | [`column_hints`], `write_cells` | hints and casts for the columns of a DataFrame being sent |
//! | `presets` | a model's defaults for fields that a schema is missing |
//! | `results` | pipeline result columns that have contained only nulls |

pub mod alone;
mod avro;
mod budget;
mod builder;
pub mod catalog;
mod cells;
pub mod column_hints;
mod columns;
mod debezium;
pub mod declared;
mod decoded;
pub mod infer;
pub mod json_schema;
mod json_text;
mod logical;
pub mod plain;
mod plan;
mod presets;
mod protobuf;
mod results;
mod texts;
mod write_cells;

use arrow_schema::ArrowError;
use strandline_columns::encoder::EncodeResult;
use strandline_registry::client::{RegistryClient, RegistryError};

pub use self::alone::single;
pub use self::avro::schema_proposal::avro_rows;
pub use self::builder::{DecodedColumns, SchemaBuilder};
pub use self::decoded::KEY;
pub use self::json_text::json_text;
pub use self::protobuf::schema_proposal::{RecentSchemas, protobuf_rows};
pub use self::results::written_columns;
pub use self::write_cells::recast;

/// An error that affects a whole operation instead of a single value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The columns and schemas are incompatible.
    #[error("{0}")]
    Invalid(String),
    /// The schema registry is unavailable or rejected a request.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// An Arrow error.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

impl From<strandline_registry::SchemaParseError> for Error {
    fn from(error: strandline_registry::SchemaParseError) -> Error {
        Error::Invalid(error.0)
    }
}

/// A value does not match its schema, and so cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueMismatch(pub String);

impl From<String> for ValueMismatch {
    fn from(message: String) -> ValueMismatch {
        ValueMismatch(message)
    }
}

impl From<ValueMismatch> for String {
    fn from(error: ValueMismatch) -> String {
        error.0
    }
}

/// Checks that the client may register a new version of `subject`. `misfit` explains why the columns do not match the
/// latest version.
fn check_can_register(registry: &RegistryClient, subject: &str, misfit: &str) -> Result<(), Error> {
    if registry.settings().auto_register {
        Ok(())
    } else {
        Err(Error::Invalid(format!(
            "the columns do not match the schema of subject {subject}, and auto.register.schemas is false: {misfit}"
        )))
    }
}

#[cfg(test)]
mod tests;

/// Returns whether the topic's subject rejects versions that widen types. A producer may lack permission to read the
/// compatibility level, so any failure to read it is treated as the default level, `BACKWARD`, which allows widening.
async fn rejects_widening(registry: &RegistryClient, topic: &str) -> bool {
    let subject = registry.settings().value_subjects.subject(topic, &avro::schema_proposal::record_name(topic));
    registry.checks_forward(&subject).await.unwrap_or(false)
}
