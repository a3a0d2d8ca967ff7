//! Converts between JSON values and Arrow columns.
//!
//! | module | purpose |
//! |---|---|
//! | `infer`, `dates` | schema inference for JSON values: [`Inference`] |
//! | [`join`] | type promotion for a column with values of two types |
//! | [`types`] | helpers for building and transforming column types |
//! | `decoder`, `cells` | decoding JSON values into columns: [`JsonBuilder`] |
//! | [`lists`] | values with several objects, as lines or as an array |
//! | `scalars`, `moment` | lossless parsing of numbers, dates and times |
//! | `values` | stripping serializer prefixes, and explaining invalid values |
//! | [`encoder`] | encoding columns as JSON |
//! | `arrays` | string, binary and map array construction, shared by all column builders |
//! | [`model`] | aliases, defaults and allowed values of a model's fields |
//! | `modes` | the binary layout and schema origin options |

mod arrays;
mod cells;
mod dates;
mod decoder;
pub mod encoder;
mod infer;
pub mod join;
pub mod lists;
pub mod model;
mod modes;
mod moment;
mod scalars;
pub mod types;
mod values;

pub use arrays::{byte_array, byte_array_as, map_array};
pub use dates::DateFields;
pub use decoder::{
    BadValue, DecodedJson, JsonBuilder, MAX_LEFT_OUT, MismatchReason, TypeMismatch, check, count, decode,
};
pub use infer::{Inference, InferredSchema, JsonColumnsError, MANY_FIELDS, WITHOUT_STRINGS, settled};
pub use modes::{Binary, SchemaOrigin};
pub use values::{column_name, data, explained};

#[cfg(test)]
mod tests;
