//! Values and keys with a schema in a registry as Arrow columns, and back: Avro, Protobuf and JSON Schema.
//!
//! | folder or file | what is in it |
//! |---|---|
//! | `avro`, `protobuf`, [`json_schema`] | one format each: its columns (`types`), reading (`plan`), its schema for a frame (`schema_proposal`, `evolve`) |
//! | `debezium` | changes of a database: the row, the operation and the time |
//! | [`declared`] | the one writer of Avro and Protobuf, and that of JSON under a declared schema |
//! | [`catalog`] | the schemas, which are requested when the first value with one is read |
//! | `columns`, [`infer`] | the columns of one schema, and of a topic: those of all its schemas |
//! | `builder`, `plan`, `cells` | from the values of a record batch to these columns: [`SchemaBuilder`] |
//! | `decoded`, `budget` | what all decoders share, and what a value may cost |
//! | `logical`, `texts`, `json_text` | dates, times and decimals; values as JSON |
//! | [`alone`] | one value, or the values of each schema, in the columns of that schema alone |
//! | [`column_hints`], `write_cells` | the columns of a frame that is sent, and their casts |
//! | `presets` | the defaults of a model, for the fields that a schema lacks |
//! | `results` | the columns of a pipeline that have had no value |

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

/// An error that concerns more than one value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The columns and the schemas do not go together.
    #[error("{0}")]
    Invalid(String),
    /// The schema registry did not answer, or refused a request.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// An Arrow error.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

/// Checks that the client may register a new version of a subject. `misfit` is the reason why the columns do not fit the
/// latest one.
fn check_registers(registry: &RegistryClient, subject: &str, misfit: &str) -> Result<(), Error> {
    match registry.settings().registers {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "the columns do not match the schema of subject {subject}, and auto.register.schemas is false: {misfit}"
        ))),
    }
}

#[cfg(test)]
mod tests;

/// Returns whether the subject of a topic refuses a version with wider types. A writer needs no right to read its
/// compatibility, so a registry that does not show it counts as one with the default, `BACKWARD`.
async fn fixes_types(registry: &RegistryClient, topic: &str) -> bool {
    let subject = registry.settings().subjects.subject(topic, &avro::schema_proposal::record_name(topic));
    registry.checks_forward(&subject).await.unwrap_or(false)
}
