//! Values and keys with a schema in a registry as Arrow columns, and back: Avro, Protobuf and JSON Schema.
//!
//! | folder or file | what is in it |
//! |---|---|
//! | `avro`, `protobuf`, [`json_schema`] | one format each: its columns (`types`), reading (`plan`), writing (`write`), its next version (`evolve`) |
//! | `debezium` | changes of a database: the row, the operation and the time |
//! | [`declared`] | writing objects, rows and JSON under a schema that is known; all other writing infers one |
//! | [`catalog`] | the schemas, which are requested when the first value with one is read |
//! | `columns`, [`infer`] | the columns of one schema, and of a topic: those of all its schemas |
//! | `builder`, `plan`, `cells` | from the values of a record batch to these columns: [`SchemaBuilder`] |
//! | `decoded`, `budget` | what all decoders share, and what a value may cost |
//! | `logical`, `texts`, `json_text` | dates, times and decimals; values as JSON |
//! | [`alone`] | one value, or the values of each schema, in the columns of that schema alone |
//! | [`given`], `write_cells` | the columns of a frame that is sent, and their cells as the types of fields |
//! | `results` | the columns of a pipeline that have had no value |

pub mod alone;
mod avro;
mod budget;
mod builder;
pub mod catalog;
mod cells;
mod columns;
mod debezium;
pub mod declared;
mod decoded;
pub mod given;
pub mod infer;
pub mod json_schema;
mod json_text;
mod logical;
mod plan;
mod protobuf;
mod results;
mod texts;
mod write_cells;

use std::collections::BTreeSet;

use arrow_array::ArrayRef;
use arrow_schema::{ArrowError, DataType};
use strandline_columns::encoder::Written;
use strandline_registry::client::{RegistryClient, RegistryError};

pub use self::alone::single;
pub use self::avro::recipe::AvroRecipe;
pub use self::builder::{Finished, SchemaBuilder};
pub use self::decoded::KEY;
pub use self::json_text::json_text;
pub use self::protobuf::recipe::{Newest, ProtobufRecipe};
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

/// How rows become values with a schema.
pub trait WritesRows: std::fmt::Debug + Send + Sync {
    /// The indexes of the columns in the table.
    fn columns(&self) -> &[usize];

    /// The types to which the columns are [`recast`].
    fn kinds(&self) -> &[DataType];

    /// Writes the value of a row from columns that were cast. Returns `false` if the record has no value.
    ///
    /// # Errors
    /// Why it cannot be written.
    fn write(&self, columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<bool, String>;

    /// Returns the warnings about values that may be meant otherwise than they were written.
    fn warnings(&self) -> BTreeSet<String>;
}

/// Checks that the client may register a new version of a subject. `misfit` is the reason why the columns do not fit the
/// latest one.
fn check_registers(registry: &RegistryClient, subject: &str, misfit: &str) -> Result<(), Error> {
    match registry.settings().registers {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "the columns do not fit the schema of subject {subject}, and auto.register.schemas is false: {misfit}"
        ))),
    }
}

#[cfg(test)]
mod tests;

/// Returns whether the subject of a topic refuses a version with wider types. A writer needs no right to read its
/// compatibility, so a registry that does not show it counts as one with the default, `BACKWARD`.
async fn fixes_types(registry: &RegistryClient, topic: &str) -> bool {
    let subject = registry.settings().subjects.subject(topic, &avro::recipe::record_name(topic));
    registry.checks_forward(&subject).await.unwrap_or(false)
}
