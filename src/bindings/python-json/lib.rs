//! Conversion between Python objects and JSON. Common types are converted without calling any Python code.

mod read;
mod write;

pub use read::read;
pub use write::{_json_texts, write};
