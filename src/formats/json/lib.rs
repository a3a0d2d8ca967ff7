//! Strandline's JSON reader and writer. Independent of Arrow and Python.
//!
//! | module | contents |
//! |---|---|
//! | `reader` | a pull parser and the JSON extensions it accepts: [`Reader`] |
//! | `search` | finding digits, quotes and names several bytes at a time |
//! | [`raw`] | splitting objects and arrays into the raw text of their values |
//! | [`number`] | lossless number parsing |
//! | `types` | the type of a value: [`Type`] |
//! | [`write`](mod@write) | writing numbers, strings and bytes |
//! | [`time`] | writing dates, times and durations; guessing a timestamp's unit |

pub mod number;
pub mod raw;
mod reader;
mod search;
pub mod time;
mod types;
pub mod write;

pub use reader::{Error, MAX_DEPTH, Reader, Strictness, check};
pub use search::FieldPrefix;
pub use types::Type;
