//! Converts between JSON values and Arrow columns.
//!
//! | file | what is in it |
//! |---|---|
//! | `infer`, `dates` | the columns for JSON values: [`Inference`] |
//! | [`join`] | the one rule for two types in a column |
//! | [`types`] | builds and changes the types of columns |
//! | `decoder`, `cells` | from values to columns: [`JsonBuilder`] |
//! | `scalars`, `moment` | the exact numbers, dates and times in such values |
//! | `values` | what is in front of a value, and why one is no object |
//! | [`encoder`] | from columns to values |
//! | `arrays` | the arrays of text, bytes and maps, for all builders of columns |
//! | [`model`] | the aliases, the defaults and the choices of a model's fields |
//! | `modes` | the layout of bytes, and the origin of the types |

mod arrays;
mod cells;
mod dates;
mod decoder;
pub mod encoder;
mod infer;
pub mod join;
pub mod model;
mod modes;
mod moment;
mod scalars;
pub mod types;
mod values;

pub use arrays::{byte_array, byte_array_as, map_array};
pub use dates::DateFields;
pub use decoder::{BadValue, DecodedJson, JsonBuilder, MismatchReason, TypeMismatch, check, count, decode};
pub use infer::{Inference, MANY_FIELDS, WITHOUT_STRINGS, settled};
pub use modes::{Binary, SchemaOrigin};
pub use values::{column_name, data, explained};

#[cfg(test)]
mod tests;
