//! Python's objects as JSON, and back, without a call of Python code for the usual types.

mod read;
mod write;

pub use read::read;
pub use write::{_json_texts, write};
